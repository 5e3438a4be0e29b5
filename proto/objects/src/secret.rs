//! Access to the values of Secrets.

use data_encoding::BASE64;

use crate::object::Object;

/// Returns the decoded value of a key of a Secret.
#[must_use]
pub fn secret_value(secret: &Object, key: &str) -> Option<Vec<u8>> {
    BASE64.decode(secret.text(&["data", key])?.as_bytes()).ok()
}
