//! Text decoding of manifest files, as in `kubectl`.
//!
//! A byte order mark selects UTF-16, which Windows PowerShell writes by default. Everything else is
//! UTF-8. An invalid sequence becomes U+FFFD, so a Latin-1 comment does not prevent an apply.

use std::borrow::Cow;

/// The byte order mark.
pub(super) const BOM: char = '\u{feff}';

/// The text of a file.
pub(super) struct Decoded<'a> {
    /// The text, which ends with a line break.
    pub(super) text: Cow<'a, str>,
    /// Whether an invalid sequence was replaced with U+FFFD.
    pub(super) lossy: bool,
}

/// Decodes a file.
pub(super) fn decode(bytes: &[u8]) -> Decoded<'_> {
    let (mut text, _, lossy) = encoding_rs::UTF_8.decode(bytes);
    // kubectl terminates the last line, which affects a block scalar at the end of the file.
    if !text.ends_with('\n') {
        text.to_mut().push('\n');
    }
    Decoded { text, lossy }
}
