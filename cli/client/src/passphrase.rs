//! Passphrase input from a file, a pipe or a terminal prompt without echo.
//!
//! A passphrase is never a command-line argument, which other users could read.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Write as _},
    os::fd::AsFd as _,
    path::Path,
};

use quorate_proto::{
    error::{ApiError, Reason},
    rpc::cluster::Passphrase,
};

use crate::{
    error::CliError,
    input::{self, read_limited},
    output::console,
    terminal::RawModeGuard,
};

/// The source that stands for standard input.
pub const STDIN: &str = "-";

const READ_FAILED: &str = "failed to read the passphrase";

/// Maximum size of a passphrase in bytes.
const MAX_BYTES: usize = 4096;

/// The margin covers a byte order mark and a line ending.
const MAX_INPUT_BYTES: usize = MAX_BYTES + 5;

/// The control characters that a prompt interprets.
const INTERRUPT: u8 = 0x03;
const END_OF_INPUT: u8 = 0x04;
const BACKSPACE: u8 = 0x08;
const KILL_LINE: u8 = 0x15;
const DELETE: u8 = 0x7f;

/// Reads a passphrase from a file, or from standard input if `source` is `-`. On a terminal, prints
/// `prompt` and a colon, and with `confirm` requires the passphrase twice.
///
/// # Errors
/// Fails if the source is unreadable, or the passphrase is empty, too long or not UTF-8.
pub fn read(source: &Path, prompt: &str, confirm: bool) -> Result<Passphrase, CliError> {
    let empty = || invalid(source, "the passphrase is empty", "provide a passphrase of at least one character");
    read_optional(source, prompt, confirm)?.ok_or_else(empty)
}

/// Like [`read`], but returns `None` for an empty passphrase.
///
/// # Errors
/// See [`read`].
pub fn read_optional(source: &Path, prompt: &str, confirm: bool) -> Result<Option<Passphrase>, CliError> {
    let unreadable = |error: io::Error| match error.kind() {
        io::ErrorKind::Interrupted => CliError::Exit(130),
        _ => invalid(source, &error.to_string(), "check the file's name and permissions"),
    };
    if source != Path::new(STDIN) {
        let read = File::open(source).and_then(|file| read_limited(file, MAX_INPUT_BYTES));
        return parse(source, &read.map_err(unreadable)?);
    }
    if !io::stdin().is_terminal() {
        return parse(source, &read_limited(io::stdin(), MAX_INPUT_BYTES).map_err(unreadable)?);
    }
    let typed = prompt_without_echo(prompt).map_err(unreadable)?;
    if confirm && !typed.is_empty() && prompt_without_echo("Repeat the passphrase").map_err(unreadable)? != typed {
        return Err(invalid(source, "the passphrases do not match", "run the command again"));
    }
    parse(source, &typed)
}

/// Strips one line ending. All other whitespace is significant.
fn parse(source: &Path, bytes: &[u8]) -> Result<Option<Passphrase>, CliError> {
    let too_long = || {
        let because = format!("the passphrase exceeds the limit of {MAX_BYTES} bytes");
        invalid(source, &because, "check that the input contains only the passphrase")
    };
    if bytes.len() > MAX_INPUT_BYTES {
        return Err(too_long());
    }
    let hint = "save it as UTF-8, or encode random bytes with `base64`";
    let text = input::decode(bytes).ok_or_else(|| invalid(source, "the passphrase is not valid UTF-8", hint))?;
    let text = text.strip_suffix("\r\n").or_else(|| text.strip_suffix('\n')).unwrap_or(&text);
    if text.len() > MAX_BYTES {
        return Err(too_long());
    }
    Ok((!text.is_empty()).then(|| Passphrase(text.to_owned())))
}

/// Reads a line in raw mode, in which Ctrl-C cannot end the process while echo is disabled.
fn prompt_without_echo(prompt: &str) -> io::Result<Vec<u8>> {
    let raw_mode = RawModeGuard::enable(&io::stdin().as_fd().try_clone_to_owned()?)?;
    write!(console::stderr(), "{}: ", prompt.trim_end_matches([':', ' ']))?;
    let line = edit_line(io::stdin().lock());
    drop(raw_mode);
    writeln!(console::stderr())?;
    line
}

/// Reads keys up to Enter, and applies the editing keys.
fn edit_line(keys: impl io::BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    for key in keys.bytes() {
        match key? {
            b'\r' | b'\n' | END_OF_INPUT => break,
            INTERRUPT => return Err(io::ErrorKind::Interrupted.into()),
            KILL_LINE => line.clear(),
            // Remove a whole UTF-8 sequence.
            BACKSPACE | DELETE => line.truncate(line.iter().rposition(|byte| byte & 0xc0 != 0x80).unwrap_or(0)),
            byte => line.push(byte),
        }
    }
    Ok(line)
}

fn invalid(source: &Path, because: &str, hint: &str) -> CliError {
    let origin = if source == Path::new(STDIN) { "standard input".into() } else { source.to_string_lossy() };
    ApiError::new(Reason::Invalid, READ_FAILED, format!("{origin}: {because}")).hint(hint).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_file(contents: &[u8]) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), contents).unwrap();
        read(file.path(), "", false).map(|passphrase| passphrase.0).map_err(|error| error.cause())
    }

    #[test]
    fn byte_order_mark_and_one_line_ending_are_stripped() {
        for contents in [" a b ", " a b \n", " a b \r\n", "\u{feff} a b \r\n"] {
            assert_eq!(read_file(contents.as_bytes()).as_deref(), Ok(" a b "), "{contents:?}");
        }
        assert_eq!(read_file(b"a\n\n").as_deref(), Ok("a\n"));
    }

    #[test]
    fn empty_oversized_and_binary_input_is_rejected() {
        let long = [b'a'; MAX_BYTES + 1];
        for (contents, cause) in [(&b"\r\n"[..], "is empty"), (&long, "exceeds"), (b"caf\xe9", "not valid UTF-8")] {
            assert!(read_file(contents).unwrap_err().contains(cause), "{cause}");
        }
    }

    #[test]
    fn prompt_applies_editing_keys() {
        assert_eq!(edit_line("x\x15aü\x7fb\rignored".as_bytes()).unwrap(), b"ab");
        assert_eq!(edit_line(&b"a\x03"[..]).unwrap_err().kind(), io::ErrorKind::Interrupted);
    }
}
