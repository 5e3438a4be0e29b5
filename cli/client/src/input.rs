//! Bounded reads of files and of standard input.

use std::io::{self, Read};

/// Reads at most one byte past `limit`, which is enough for the caller to detect an oversized input.
pub fn read_limited(source: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Decodes a file in UTF-8, or in UTF-16 with a byte order mark. Returns `None` if it has other bytes.
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<String> {
    let (text, _, has_invalid_bytes) = encoding_rs::UTF_8.decode(bytes);
    (!has_invalid_bytes).then(|| text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_windows_give_the_same_text() {
        for bytes in [&b"caf\xc3\xa9"[..], b"\xef\xbb\xbfcaf\xc3\xa9", b"\xff\xfec\0a\0f\0\xe9\0"] {
            assert_eq!(decode(bytes).as_deref(), Some("café"));
        }
        assert_eq!(decode(b"caf\xe9"), None);
    }
}
