//! Adds missing keys to the compact JSON text of an object.
//!
//! Lists and watches send stored text without parsing it, which would take many times as long. The
//! scanner looks only into the fields of the table, and allocates only its output.

use super::Field;

/// Returns the text with its missing keys. Returns `None` if there are none, or if the text is not
/// compact JSON.
pub(super) fn complete(fields: &[Field], text: &[u8]) -> Option<Vec<u8>> {
    let mut scanner = Scanner { text, position: 0, output: Vec::new(), copied: 0 };
    scanner.value(fields)?;
    if scanner.output.is_empty() {
        return None;
    }
    scanner.output.extend_from_slice(text.get(scanner.copied..)?);
    Some(scanner.output)
}

/// Room for added keys in bytes. It is enough for a typical pod, so the output is allocated once.
const HEADROOM: usize = 512;

struct Scanner<'a> {
    text: &'a [u8],
    position: usize,
    output: Vec<u8>,
    /// The length of the part of `text` that `output` has.
    copied: usize,
}

impl<'a> Scanner<'a> {
    fn peek(&self) -> Option<u8> {
        self.text.get(self.position).copied()
    }

    fn consume(&mut self, byte: u8) -> Option<()> {
        let found = self.peek()?;
        self.position += 1;
        (found == byte).then_some(())
    }

    /// Completes an object, or the objects of a list.
    fn value(&mut self, fields: &[Field]) -> Option<()> {
        match self.peek()? {
            b'{' => self.object(fields),
            b'[' => self.list(fields),
            _ => self.skip_value(),
        }
    }

    fn list(&mut self, fields: &[Field]) -> Option<()> {
        self.consume(b'[')?;
        let mut is_first = true;
        while self.peek()? != b']' {
            if !is_first {
                self.consume(b',')?;
            }
            is_first = false;
            match self.peek()? {
                b'{' => self.object(fields)?,
                _ => self.skip_value()?,
            }
        }
        self.consume(b']')
    }

    fn object(&mut self, fields: &[Field]) -> Option<()> {
        self.consume(b'{')?;
        let mut is_empty = true;
        // One bit for each of `fields`. A test ensures that there are at most 64.
        let mut present = 0_u64;
        while self.peek()? != b'}' {
            if !is_empty {
                self.consume(b',')?;
            }
            is_empty = false;
            let key = self.string()?;
            self.consume(b':')?;
            let Some(index) = fields.iter().position(|field| field.name.as_bytes() == key) else {
                self.skip_value()?;
                continue;
            };
            present |= 1 << index;
            match &fields[index].inner {
                Some(inner) => self.value(inner)?,
                None => self.skip_value()?,
            }
        }
        for (index, field) in fields.iter().enumerate() {
            if let Some(zero) = &field.zero
                && present & (1 << index) == 0
            {
                self.flush()?;
                if !is_empty {
                    self.output.push(b',');
                }
                self.output.extend_from_slice(zero.entry.as_bytes());
                is_empty = false;
            }
        }
        self.consume(b'}')
    }

    /// Copies the text up to the current position to the output.
    fn flush(&mut self) -> Option<()> {
        if self.output.is_empty() {
            self.output.reserve(self.text.len() + HEADROOM);
        }
        self.output.extend_from_slice(self.text.get(self.copied..self.position)?);
        self.copied = self.position;
        Some(())
    }

    /// Passes a string and returns its contents, with their escapes.
    fn string(&mut self) -> Option<&'a [u8]> {
        self.consume(b'"')?;
        let text = self.text;
        let start = self.position;
        let mut end = start;
        loop {
            end += text.get(end..)?.iter().position(|byte| matches!(byte, b'"' | b'\\'))?;
            if text[end] == b'"' {
                self.position = end + 1;
                return text.get(start..end);
            }
            end += 2;
        }
    }

    /// Advances to the comma or bracket after a value.
    fn skip_value(&mut self) -> Option<()> {
        let mut depth = 0_usize;
        loop {
            match self.peek()? {
                b'"' => {
                    self.string()?;
                    continue;
                }
                b',' | b'}' | b']' if depth == 0 => return Some(()),
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth -= 1,
                _ => {}
            }
            self.position += 1;
        }
    }
}
