//! The text encoding of a file, as `age --armor` writes it.

use std::borrow::Cow;

use data_encoding::BASE64;

use crate::error::DecryptError;

/// The first bytes of an armored file.
pub const MAGIC: &[u8] = b"-----BEGIN AGE";

const BEGIN: &[u8] = b"-----BEGIN AGE ENCRYPTED FILE-----";
const END: &[u8] = b"-----END AGE ENCRYPTED FILE-----";

/// Returns the binary form of a file, which may already have it.
///
/// Editors and Git change line endings and add a byte order mark, so neither matters, nor does other
/// white space. The binary form is authenticated anyway.
///
/// # Errors
/// Fails if the file starts as an armored one, and is incomplete or not Base64.
pub fn remove(file: &[u8]) -> Result<Cow<'_, [u8]>, DecryptError> {
    let text = file.strip_prefix("\u{feff}".as_bytes()).unwrap_or(file).trim_ascii();
    let Some(rest) = text.strip_prefix(BEGIN) else { return Ok(Cow::Borrowed(file)) };
    let body = rest.strip_suffix(END).ok_or(DecryptError::Header("the armor does not end with its END line"))?;
    let symbols: Vec<u8> = body.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
    BASE64.decode(&symbols).map(Cow::Owned).map_err(|_| DecryptError::Header("the armor is not valid Base64"))
}
