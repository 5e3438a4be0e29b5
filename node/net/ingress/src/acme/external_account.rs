//! External account binding: the key with which a CA ties an ACME account to one of its customers.

use data_encoding::BASE64URL_NOPAD;
use instant_acme::ExternalAccountKey;
use quorate_objects::{kinds::SECRETS, settings::NAMESPACE, snapshot::Snapshot};
use thiserror::Error;

use quorate_objects::secret::secret_value;

/// A fault of the Secret that `acme-eab-secret` names.
#[derive(Debug, Error)]
pub enum ExternalAccountError {
    /// It does not exist.
    #[error("the Secret {NAMESPACE}/{0} does not exist; create it, or correct `acme-eab-secret`")]
    MissingSecret(String),
    /// An entry is missing, empty or not text.
    #[error("the Secret {NAMESPACE}/{0} needs the entry `{1}`, as UTF-8 text")]
    MissingEntry(String, &'static str),
    /// The key cannot be decoded.
    #[error("`hmac-key` in the Secret {NAMESPACE}/{0} must be in base64, as the CA shows it")]
    InvalidKey(String),
}

/// The credentials of an external account.
pub struct ExternalAccount(ExternalAccountKey);

impl ExternalAccount {
    /// Reads the Secret `name` in `kube-system`.
    ///
    /// # Errors
    /// See [`ExternalAccountError`].
    pub fn read(snapshot: &Snapshot, name: &str) -> Result<Self, ExternalAccountError> {
        let stored = snapshot.find(&SECRETS, Some(NAMESPACE), name);
        let stored = stored.ok_or_else(|| ExternalAccountError::MissingSecret(name.to_owned()))?;
        let entry = |key: &'static str| {
            let text = secret_value(&stored.object, key).and_then(|value| String::from_utf8(value).ok());
            let text = text.map(|text| text.trim_start_matches('\u{feff}').trim().to_owned());
            text.filter(|text| !text.is_empty()).ok_or_else(|| ExternalAccountError::MissingEntry(name.to_owned(), key))
        };
        let key_id = entry("key-id")?;
        // CAs differ in the alphabet and the padding.
        let encoded = entry("hmac-key")?.trim_end_matches('=').replace('+', "-").replace('/', "_");
        let key = BASE64URL_NOPAD.decode(encoded.as_bytes()).ok();
        let key = key.ok_or_else(|| ExternalAccountError::InvalidKey(name.to_owned()))?;
        Ok(Self(ExternalAccountKey::new(key_id, &key)))
    }

    pub(super) const fn key(&self) -> &ExternalAccountKey {
        &self.0
    }
}
