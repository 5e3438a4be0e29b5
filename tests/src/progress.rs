//! Progress output of the test programs.
//!
//! Every line is flushed immediately, even when stdout is a file.

use std::io::{self, Write as _};

/// Prints a line to stdout and flushes it.
pub fn print_progress(text: &str) {
    let mut out = io::stdout().lock();
    // Ignore errors, because the reader may have closed the pipe.
    writeln!(out, "{text}").and_then(|()| out.flush()).unwrap_or_default();
}
