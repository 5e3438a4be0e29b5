//! The streams through which commands print. They escape whatever could control a terminal, because
//! tenants, containers and registries choose much of the text.
//!
//! Invariant: nothing reaches the underlying stream unescaped, except through [`OutputStream::raw`].

use std::{
    fmt,
    io::{self, IsTerminal as _, Write},
    mem,
};

use super::{escape, progress::AboveProgress};

/// A command's output streams.
pub struct Console<'a> {
    /// Standard output, for results.
    pub out: &'a mut dyn OutputStream,
    /// Standard error, for diagnostics.
    pub err: &'a mut dyn OutputStream,
}

/// A stream of text that escapes control characters, bidirectional controls and invalid UTF-8.
///
/// One `write!` or `writeln!` prints one line: line feeds remain only at its start and its end, so
/// no argument can forge a line. [`super::lines`] and `write_all` print several.
pub trait OutputStream: Write {
    /// Returns the stream without escaping, for data that must arrive byte for byte.
    /// `tests/repo/checks/console.rs` lists the callers.
    fn raw(&mut self) -> &mut dyn Write;

    /// Returns whether the stream is a terminal.
    fn is_terminal(&self) -> bool;

    /// Returns whether its reader knows services and volumes, and not the objects behind them.
    fn is_for_compose(&self) -> bool;

    /// Sets that.
    fn set_for_compose(&mut self, is_for_compose: bool);
}

/// Returns this process's standard output, which stays locked.
pub fn stdout() -> impl OutputStream {
    let stdout = io::stdout().lock();
    Escaping { is_terminal: stdout.is_terminal(), ..Escaping::new(AboveProgress(stdout)) }
}

/// Returns this process's standard error.
pub fn stderr() -> impl OutputStream {
    let stderr = io::stderr();
    Escaping { is_terminal: stderr.is_terminal(), ..Escaping::new(AboveProgress(stderr)) }
}

/// The [`OutputStream`] around a writer.
pub struct Escaping<W> {
    inner: W,
    is_terminal: bool,
    is_for_compose: bool,
    /// The first bytes of a character whose rest may follow in the next write.
    incomplete: Vec<u8>,
}

impl<W: Write> Escaping<W> {
    /// Wraps a writer that is not a terminal.
    pub const fn new(inner: W) -> Self {
        Self { inner, is_terminal: false, is_for_compose: false, incomplete: Vec::new() }
    }

    /// Prints an incomplete character as invalid bytes.
    fn write_incomplete(&mut self) -> io::Result<()> {
        let escaped = mem::take(&mut self.incomplete).escape_ascii().to_string();
        self.inner.write_all(escaped.as_bytes())
    }
}

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut input = mem::take(&mut self.incomplete);
        input.extend_from_slice(bytes);
        let mut escaped = String::with_capacity(input.len());
        let mut chunks = input.utf8_chunks().peekable();
        while let Some(chunk) = chunks.next() {
            escaped.push_str(&escape::text(chunk.valid()));
            let lacks_bytes = str::from_utf8(chunk.invalid()).is_err_and(|error| error.error_len().is_none());
            if lacks_bytes && chunks.peek().is_none() {
                self.incomplete = chunk.invalid().to_vec();
            } else {
                escaped.push_str(&chunk.invalid().escape_ascii().to_string());
            }
        }
        self.inner.write_all(escaped.as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.write_incomplete()?;
        self.inner.flush()
    }

    fn write_fmt(&mut self, arguments: fmt::Arguments<'_>) -> io::Result<()> {
        self.write_incomplete()?;
        let text = arguments.to_string();
        let after_start = text.trim_start_matches('\n');
        let line = after_start.trim_end_matches('\n');
        let start = &text[..text.len() - after_start.len()];
        let end = &after_start[line.len()..];
        // The progress bar is erased only for formatted writes.
        write!(self.inner, "{start}{}{end}", escape::line(line))
    }
}

impl<W: Write> OutputStream for Escaping<W> {
    fn raw(&mut self) -> &mut dyn Write {
        &mut self.inner
    }

    fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    fn is_for_compose(&self) -> bool {
        self.is_for_compose
    }

    fn set_for_compose(&mut self, is_for_compose: bool) {
        self.is_for_compose = is_for_compose;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(print: impl FnOnce(&mut dyn OutputStream) -> io::Result<()>) -> String {
        let mut stream = Escaping::new(Vec::new());
        print(&mut stream).unwrap();
        stream.flush().unwrap();
        String::from_utf8(stream.inner).unwrap()
    }

    #[test]
    fn result_does_not_depend_on_how_writes_are_split() {
        let bytes = ["ü\u{1b}[2J\u{9b}\u{202e}🦀\n\t".as_bytes(), b"\x9b\xe2\x80!\xf0\x9f"].concat();
        let expected = "ü\\u001b[2J\\u009b\\u202e🦀\n\t\\x9b\\xe2\\x80!\\xf0\\x9f";
        for size in 1..=bytes.len() {
            let in_pieces = printed(|out| bytes.chunks(size).try_for_each(|piece| out.write_all(piece)));
            assert_eq!(in_pieces, expected, "{size}");
        }
    }

    #[test]
    fn flush_inside_a_character_does_not_let_it_through() {
        let flushed = printed(|out| {
            out.write_all(b"\xc2")?;
            out.flush()?;
            out.write_all(b"\x9b")
        });
        assert_eq!(flushed, r"\xc2\x9b");
    }

    #[test]
    fn argument_cannot_forge_a_line() {
        let cause = "a\nerror: b\r\u{7}";
        assert_eq!(printed(|out| writeln!(out, "\nnote: {cause}\n")), "\nnote: a\\nerror: b\\r\\u0007\n\n");
        assert_eq!(printed(|out| writeln!(out)), "\n");
    }

    #[test]
    fn raw_bytes_are_unchanged() {
        assert_eq!(printed(|out| out.raw().write_all(b"\x1b[1m\r\n")), "\u{1b}[1m\r\n");
    }
}
