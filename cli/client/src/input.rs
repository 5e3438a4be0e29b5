//! Bounded reads of files and of standard input.

use std::io::{self, Read};

/// Reads at most one byte past `limit`, which is enough for the caller to detect an oversized input.
pub fn read_limited(source: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}
