//! Encryption and decryption of a whole file in one call.

use std::io::{self, Read as _, Write as _};

use zeroize::Zeroizing;

use crate::{
    access::{DecryptWith, EncryptTo},
    error::DecryptError,
    header::Header,
    stream::{Reader, Writer},
};

/// Encrypts a file that fits in memory.
///
/// # Errors
/// See [`Writer::new`].
pub fn encrypt(plaintext: &[u8], to: EncryptTo<'_>) -> io::Result<Vec<u8>> {
    let mut writer = Writer::new(Vec::new(), to)?;
    writer.write_all(plaintext)?;
    writer.finish()
}

/// Decrypts a binary file that fits in memory.
///
/// # Errors
/// See [`DecryptError`].
pub fn decrypt(mut file: &[u8], with: DecryptWith<'_>) -> Result<Zeroizing<Vec<u8>>, DecryptError> {
    let header = Header::read(&mut file)?;
    // A vector that grew would leave copies of the secret behind.
    let mut plaintext = Zeroizing::new(Vec::with_capacity(file.len()));
    Reader::new(&header, file, with)?.read_to_end(&mut plaintext)?;
    Ok(plaintext)
}
