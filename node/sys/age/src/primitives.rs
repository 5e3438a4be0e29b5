//! The key derivation, cipher and randomness that all parts of the format share.

use std::io;

use ring::{
    aead::{self, CHACHA20_POLY1305, LessSafeKey, UnboundKey},
    hkdf::{HKDF_SHA256, Salt},
    hmac,
    rand::{SecureRandom as _, SystemRandom},
};
use thiserror::Error;
use zeroize::Zeroizing;

/// The size of the tag that authenticates a ciphertext, in bytes.
pub(crate) const TAG_SIZE: usize = 16;

/// The size of a file key, in bytes.
pub(crate) const FILE_KEY_SIZE: usize = 16;

/// The secret from which the keys of one file's header and payload are derived.
pub(crate) type FileKey = Zeroizing<[u8; FILE_KEY_SIZE]>;

/// The operating system refused to provide random bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the system's random number generator failed")]
pub struct NoRandomness;

impl From<NoRandomness> for io::Error {
    fn from(error: NoRandomness) -> Self {
        Self::other(error)
    }
}

/// Returns bytes from the system's generator.
pub(crate) fn random<const SIZE: usize>() -> Result<Zeroizing<[u8; SIZE]>, NoRandomness> {
    let mut bytes = Zeroizing::new([0; SIZE]);
    SystemRandom::new().fill(&mut *bytes).map_err(|_| NoRandomness)?;
    Ok(bytes)
}

/// Derives a ChaCha20-Poly1305 key with HKDF-SHA-256.
pub(crate) fn derive_cipher(secret: &[u8], salt: &[u8], label: &str) -> io::Result<LessSafeKey> {
    let (extracted, info) = (Salt::new(HKDF_SHA256, salt).extract(secret), [label.as_bytes()]);
    let expanded = extracted.expand(&info, &CHACHA20_POLY1305).map_err(invalid_size)?;
    Ok(LessSafeKey::new(UnboundKey::from(expanded)))
}

/// Derives an HMAC-SHA-256 key with HKDF-SHA-256 and no salt.
pub(crate) fn derive_mac(secret: &[u8], label: &str) -> io::Result<hmac::Key> {
    let (extracted, info) = (Salt::new(HKDF_SHA256, &[]).extract(secret), [label.as_bytes()]);
    Ok(extracted.expand(&info, hmac::HMAC_SHA256).map_err(invalid_size)?.into())
}

/// Derives a ChaCha20-Poly1305 key with scrypt. It blocks for about a second at a work factor of 18.
pub(crate) fn stretch(passphrase: &str, salt: &[u8], work_factor: u8) -> io::Result<LessSafeKey> {
    let parameters = scrypt::Params::new(work_factor, 8, 1).map_err(invalid_size)?;
    let mut key = Zeroizing::new([0; 32]);
    scrypt::scrypt(passphrase.as_bytes(), salt, &parameters, &mut *key).map_err(invalid_size)?;
    Ok(LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &*key).map_err(invalid_size)?))
}

/// Encrypts `bytes` in place and appends the tag. A key must never be used twice with one nonce.
pub(crate) fn seal(key: &LessSafeKey, nonce: [u8; aead::NONCE_LEN], bytes: &mut Vec<u8>) -> io::Result<()> {
    let nonce = aead::Nonce::assume_unique_for_key(nonce);
    key.seal_in_place_append_tag(nonce, aead::Aad::empty(), bytes).map_err(invalid_size)
}

/// Decrypts `bytes` in place and returns the plaintext, or `None` if they are not authentic.
pub(crate) fn open<'a>(key: &LessSafeKey, nonce: [u8; aead::NONCE_LEN], bytes: &'a mut [u8]) -> Option<&'a [u8]> {
    let nonce = aead::Nonce::assume_unique_for_key(nonce);
    key.open_in_place(nonce, aead::Aad::empty(), bytes).ok().map(|plaintext| &*plaintext)
}

/// The primitives fail only for sizes outside their range, and their errors say no more than that.
fn invalid_size<E>(_: E) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "a size is outside the range of the cipher or the key derivation")
}
