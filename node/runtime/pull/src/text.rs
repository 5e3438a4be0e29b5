//! Text files as editors save them (pure).

/// Decodes UTF-8, or UTF-16 with a byte order mark. Other encodings can differ only in comments and
/// paths, and a changed path is reported as missing.
pub(crate) fn decode(bytes: &[u8]) -> String {
    encoding_rs::UTF_8.decode(bytes).0.replace("\r\n", "\n").replace('\r', "\n")
}
