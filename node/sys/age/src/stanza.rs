//! Stanzas: the file key, wrapped for one X25519 recipient or with a passphrase.

use std::io;

use data_encoding::BASE64_NOPAD;
use ring::aead::{LessSafeKey, NONCE_LEN};
use zeroize::Zeroizing;

use crate::{
    error::DecryptError,
    key::{Identity, KEY_SIZE, Recipient},
    primitives::{self, FILE_KEY_SIZE, FileKey, TAG_SIZE},
};

/// The first argument of each kind of stanza, and the label of its key derivation.
const X25519: &str = "X25519";
const X25519_LABEL: &str = "age-encryption.org/v1/X25519";
const SCRYPT: &str = "scrypt";
const SCRYPT_LABEL: &str = "age-encryption.org/v1/scrypt";

/// The size of scrypt's salt, in bytes.
const SALT_SIZE: usize = 16;

/// A wrapping key encrypts only one message, so its nonce is constant.
const NONCE: [u8; NONCE_LEN] = [0; NONCE_LEN];

/// A file key with the tag that authenticates it.
type WrappedKey = [u8; FILE_KEY_SIZE + TAG_SIZE];

/// One entry of a header.
pub(crate) enum Stanza {
    /// For the recipient whose identity derives the wrapping key from this ephemeral public key.
    X25519 { share: [u8; KEY_SIZE], wrapped: WrappedKey },
    /// The file key, wrapped with a key derived from the passphrase.
    Scrypt { salt: [u8; SALT_SIZE], work_factor: u8, wrapped: WrappedKey },
}

impl Stanza {
    pub(crate) fn for_recipient(file_key: &FileKey, recipient: &Recipient) -> io::Result<Self> {
        let ephemeral = Identity::generate()?;
        let share = ephemeral.recipient().0;
        let secret =
            ephemeral.agree(recipient.0).ok_or_else(|| io::Error::other("the recipient is not a usable key"))?;
        let wrapped = wrap(&x25519_cipher(&*secret, share, recipient)?, file_key)?;
        Ok(Self::X25519 { share, wrapped })
    }

    pub(crate) fn for_passphrase(file_key: &FileKey, passphrase: &str, work_factor: u8) -> io::Result<Self> {
        let salt = *primitives::random()?;
        let wrapped = wrap(&scrypt_cipher(passphrase, salt, work_factor)?, file_key)?;
        Ok(Self::Scrypt { salt, work_factor, wrapped })
    }

    /// Interprets a stanza. Returns `None` for another kind, which is for other programs' keys.
    pub(crate) fn parse(arguments: &[&str], body: &[u8]) -> Result<Option<Self>, DecryptError> {
        let stanza = match arguments {
            [X25519, rest @ ..] => Self::parse_x25519(rest, body).ok_or("an X25519 stanza is malformed"),
            [SCRYPT, rest @ ..] => Self::parse_scrypt(rest, body).ok_or("the scrypt stanza is malformed"),
            _ => return Ok(None),
        };
        stanza.map(Some).map_err(DecryptError::Header)
    }

    fn parse_x25519(arguments: &[&str], body: &[u8]) -> Option<Self> {
        let [share] = arguments else { return None };
        Some(Self::X25519 { share: decode(share)?, wrapped: body.try_into().ok()? })
    }

    fn parse_scrypt(arguments: &[&str], body: &[u8]) -> Option<Self> {
        let [salt, work_factor] = arguments else { return None };
        let is_canonical = !work_factor.starts_with(['0', '+']);
        let work_factor = work_factor.parse().ok().filter(|_| is_canonical)?;
        Some(Self::Scrypt { salt: decode(salt)?, work_factor, wrapped: body.try_into().ok()? })
    }

    /// Returns the stanza's lines. A wrapped key is short enough for one line.
    pub(crate) fn to_text(&self) -> String {
        let (arguments, wrapped) = match self {
            Self::X25519 { share, wrapped } => (format!("{X25519} {}", BASE64_NOPAD.encode(share)), wrapped),
            Self::Scrypt { salt, work_factor, wrapped } => {
                (format!("{SCRYPT} {} {work_factor}", BASE64_NOPAD.encode(salt)), wrapped)
            }
        };
        format!("-> {arguments}\n{}\n", BASE64_NOPAD.encode(wrapped))
    }

    /// Returns the file key, or `None` if the stanza is not for this identity.
    pub(crate) fn open_with_identity(&self, identity: &Identity) -> Result<Option<FileKey>, DecryptError> {
        let Self::X25519 { share, wrapped } = self else { return Ok(None) };
        let secret = identity.agree(*share).ok_or(DecryptError::Header("an X25519 stanza has an unusable key"))?;
        Ok(unwrap_key(&x25519_cipher(&*secret, *share, &identity.recipient())?, wrapped))
    }

    /// Returns the file key, or `None` if the stanza is not for this passphrase.
    pub(crate) fn open_with_passphrase(&self, passphrase: &str, limit: u8) -> Result<Option<FileKey>, DecryptError> {
        let Self::Scrypt { salt, work_factor, wrapped } = self else { return Ok(None) };
        if *work_factor > limit {
            return Err(DecryptError::ExcessiveWork { required: *work_factor, limit });
        }
        Ok(unwrap_key(&scrypt_cipher(passphrase, *salt, *work_factor)?, wrapped))
    }
}

/// Decodes canonical Base64 without padding, of exactly this size.
pub(crate) fn decode<const SIZE: usize>(text: &str) -> Option<[u8; SIZE]> {
    BASE64_NOPAD.decode(text.as_bytes()).ok()?.try_into().ok()
}

fn x25519_cipher(secret: &[u8], share: [u8; KEY_SIZE], recipient: &Recipient) -> io::Result<LessSafeKey> {
    primitives::derive_cipher(secret, &[share, recipient.0].concat(), X25519_LABEL)
}

fn scrypt_cipher(passphrase: &str, salt: [u8; SALT_SIZE], work_factor: u8) -> io::Result<LessSafeKey> {
    primitives::stretch(passphrase, &[SCRYPT_LABEL.as_bytes(), &salt].concat(), work_factor)
}

fn wrap(cipher: &LessSafeKey, file_key: &FileKey) -> io::Result<WrappedKey> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(size_of::<WrappedKey>()));
    bytes.extend_from_slice(&**file_key);
    primitives::seal(cipher, NONCE, &mut bytes)?;
    bytes.as_slice().try_into().map_err(io::Error::other)
}

fn unwrap_key(cipher: &LessSafeKey, wrapped: &WrappedKey) -> Option<FileKey> {
    let mut bytes = Zeroizing::new(*wrapped);
    primitives::open(cipher, NONCE, &mut *bytes)?.try_into().ok().map(Zeroizing::new)
}
