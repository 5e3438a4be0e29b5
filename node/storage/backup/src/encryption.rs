//! Backup encryption in the age format, to X25519 recipients or to a passphrase.
//!
//! An encrypted backup is an ordinary binary age file whose payload is an unencrypted backup, so the
//! `age` tool reads and writes the same files.

// The `age` crate deprecates X25519 for post-quantum keys, which the `age` tool reads only since 1.3.
#![allow(deprecated)]

use std::{
    io::{self, BufReader, Cursor, Read, Write},
    iter,
};

use age::{
    Decryptor, Encryptor,
    armor::ArmoredReader,
    scrypt,
    secrecy::{ExposeSecret as _, SecretString},
    stream::StreamWriter,
    x25519,
};
use quorate_options::recipient::Recipient;
use quorate_proto::{
    error::{ApiError, Reason, chain},
    rpc::cluster::Passphrase,
};
use thiserror::Error;
use zeroize::Zeroizing;

/// The first bytes of a binary age file, and of an ASCII-armored one.
const AGE_MAGIC: &[u8] = b"age-encryption.org/";
const ARMOR_MAGIC: &[u8] = b"-----BEGIN AGE";

/// The scrypt work factor that is written (256 MiB of memory) and the highest that is read, as in
/// the `age` tool. The crate's defaults depend on the machine's speed, so a slow machine could
/// refuse the backup of a fast one.
const WORK_FACTOR: u8 = if cfg!(test) { 10 } else { 18 };
const MAX_WORK_FACTOR: u8 = 22;

/// The keys to encrypt a backup to.
#[derive(Debug, Clone)]
pub enum EncryptionKey {
    /// The identity of any of these recipients decrypts the backup.
    Recipients(Vec<Recipient>),
    /// This passphrase decrypts the backup.
    Passphrase(Passphrase),
}

/// A passphrase, or the identities of an identity file.
pub struct DecryptionKey(Secret);

enum Secret {
    Identities(Vec<x25519::Identity>),
    Passphrase(SecretString),
}

/// An invalid identity file. The messages never repeat the input, which may be secret.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum KeyError {
    /// This line of an identity file is neither a comment nor an identity.
    #[error("line {0} is not an X25519 age identity (`AGE-SECRET-KEY-1` and 58 characters)")]
    Identity(usize),
    /// The identity file has only comments.
    #[error("the file contains no identity")]
    NoIdentity,
}

/// A failure to start decrypting a backup.
#[derive(Debug, Error)]
pub enum DecryptError {
    /// The file needs a passphrase.
    #[error("the backup is encrypted with a passphrase")]
    NeedsPassphrase,
    /// The file needs an identity.
    #[error("the backup is encrypted to age recipients")]
    NeedsIdentity,
    /// The passphrase does not decrypt the file.
    #[error("wrong passphrase")]
    WrongPassphrase,
    /// No identity decrypts the file.
    #[error("the identity does not match any recipient of the backup")]
    WrongIdentity,
    /// A key was specified for a file that is not an age file.
    #[error("the file is not encrypted")]
    NotEncrypted,
    /// The file is in age's text encoding.
    #[error("ASCII-armored age files are not supported")]
    Armored,
    /// The age header is corrupt, truncated or unsupported.
    #[error("invalid age header: {0}")]
    Header(String),
    /// An I/O error occurred.
    #[error("failed to read the file")]
    Io(#[from] io::Error),
}

impl DecryptError {
    /// Converts the error into an API error with a hint. `name` identifies the backup, and `what` is
    /// the summary line.
    #[must_use]
    pub fn to_api_error(&self, name: &str, what: &str) -> ApiError {
        let hint = match self {
            Self::NeedsPassphrase => "specify it with --passphrase-file FILE, or with --passphrase-file - to type it",
            Self::NeedsIdentity => "specify the identity file of one of them with --identity FILE",
            Self::WrongPassphrase => "use the passphrase with which the backup was saved",
            Self::WrongIdentity => "use the identity file of a recipient for which the backup was saved",
            Self::NotEncrypted => "omit --identity and --passphrase-file",
            Self::Armored => "decrypt the file with `age -d` first",
            Self::Header(_) => "use another copy, or an older backup",
            Self::Io(_) => "check the file and its disk",
        };
        ApiError::new(Reason::Invalid, what, format!("{name}: {}", chain(self))).hint(hint)
    }
}

/// Generates an identity. Returns the contents of its file, as `age-keygen` writes it, and its
/// recipient.
#[must_use]
pub fn generate_identity() -> (Zeroizing<String>, Recipient) {
    let identity = x25519::Identity::generate();
    let recipient = Recipient::from_identity(&identity);
    let contents = format!("# public key: {recipient}\n{}\n", identity.to_string().expose_secret());
    (Zeroizing::new(contents), recipient)
}

impl DecryptionKey {
    /// Creates a key from a passphrase.
    #[must_use]
    pub fn from_passphrase(passphrase: Passphrase) -> Self {
        Self(Secret::Passphrase(passphrase.0.into()))
    }

    /// Parses an identity file: one identity per line, with empty lines and `#` comments.
    ///
    /// # Errors
    /// Fails if a line is invalid or there is no identity.
    pub fn from_identity_file(contents: &[u8]) -> Result<Self, KeyError> {
        let text = String::from_utf8_lossy(contents);
        let mut identities = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.split('#').next().unwrap_or_default().trim_start_matches('\u{feff}').trim();
            if !line.is_empty() {
                identities.push(line.parse().map_err(|_| KeyError::Identity(number))?);
            }
        }
        if identities.is_empty() { Err(KeyError::NoIdentity) } else { Ok(Self(Secret::Identities(identities))) }
    }

    /// Returns the recipient of each identity.
    #[must_use]
    pub fn recipients(&self) -> Vec<Recipient> {
        match &self.0 {
            Secret::Identities(identities) => identities.iter().map(Recipient::from_identity).collect(),
            Secret::Passphrase(_) => Vec::new(),
        }
    }

    /// Decrypts a whole age file, which may be ASCII-armored.
    ///
    /// # Errors
    /// See [`DecryptError`].
    pub fn decrypt_file(&self, file: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let mut plain = Vec::new();
        decrypt(ArmoredReader::new(file), Some(self))?.read_to_end(&mut plain)?;
        Ok(plain)
    }
}

/// Returns a reader of the unencrypted backup in `source`. An encrypted backup needs `key`, and an
/// unencrypted one must come without.
///
/// # Errors
/// See [`DecryptError`]. The reader reports corruption after the header.
pub fn decrypt<'a>(
    mut source: impl Read + 'a,
    key: Option<&DecryptionKey>,
) -> Result<Box<dyn Read + 'a>, DecryptError> {
    let mut start = Vec::new();
    source.by_ref().take(AGE_MAGIC.len() as u64).read_to_end(&mut start)?;
    if start.starts_with(ARMOR_MAGIC) {
        return Err(DecryptError::Armored);
    }
    let is_encrypted = start == AGE_MAGIC;
    let source = Cursor::new(start).chain(source);
    if !is_encrypted {
        return if key.is_some() { Err(DecryptError::NotEncrypted) } else { Ok(Box::new(source)) };
    }
    let invalid = |error: age::DecryptError| DecryptError::Header(error.to_string());
    let decryptor = Decryptor::new_buffered(BufReader::new(source)).map_err(invalid)?;
    let payload = match (decryptor.is_scrypt(), key.map(|key| &key.0)) {
        (true, Some(Secret::Passphrase(passphrase))) => {
            let mut identity = scrypt::Identity::new(passphrase.clone());
            identity.set_max_work_factor(MAX_WORK_FACTOR);
            decryptor.decrypt(iter::once(&identity as &dyn age::Identity))
        }
        (false, Some(Secret::Identities(identities))) => {
            decryptor.decrypt(identities.iter().map(|identity| identity as &dyn age::Identity))
        }
        (true, _) => return Err(DecryptError::NeedsPassphrase),
        (false, _) => return Err(DecryptError::NeedsIdentity),
    };
    match payload {
        Ok(payload) => Ok(Box::new(PayloadReader(payload))),
        Err(age::DecryptError::DecryptionFailed) => Err(DecryptError::WrongPassphrase),
        Err(age::DecryptError::NoMatchingKeys) => Err(DecryptError::WrongIdentity),
        Err(age::DecryptError::ExcessiveWork { required, .. }) => {
            Err(DecryptError::Header(format!("scrypt work factor {required} exceeds the limit of {MAX_WORK_FACTOR}")))
        }
        Err(error) => Err(invalid(error)),
    }
}

/// Reports a failed authentication of the payload as corruption.
struct PayloadReader<R>(R);

impl<R: Read> Read for PayloadReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                io::Error::other("the encrypted data is truncated or corrupt")
            }
            _ => error,
        })
    }
}

/// A writer that encrypts a backup if it has a key. The output is incomplete until [`Self::finish`].
pub struct EncryptingWriter<W>(Output<W>);

enum Output<W> {
    Plain(W),
    Encrypted(Box<StreamWriter<W>>, DecryptionKey),
}

impl<W: Write> EncryptingWriter<W> {
    /// Writes the age header. It adds a temporary recipient to any others, so that the caller can
    /// verify the output without their identities.
    ///
    /// # Errors
    /// Fails if the write fails or the list of recipients is empty.
    pub fn new(output: W, key: Option<&EncryptionKey>) -> io::Result<Self> {
        let (encryptor, secret) = match key {
            None => return Ok(Self(Output::Plain(output))),
            Some(EncryptionKey::Recipients(recipients)) if recipients.is_empty() => {
                return Err(io::Error::new(io::ErrorKind::InvalidInput, "no recipient was specified"));
            }
            Some(EncryptionKey::Recipients(recipients)) => {
                let temporary = x25519::Identity::generate();
                let verifier = temporary.to_public();
                let all = recipients.iter().map(Recipient::key).chain([&verifier]);
                let encryptor = Encryptor::with_recipients(all.map(|recipient| recipient as &dyn age::Recipient));
                (encryptor, Secret::Identities(vec![temporary]))
            }
            Some(EncryptionKey::Passphrase(passphrase)) => {
                let passphrase = SecretString::from(passphrase.0.clone());
                let mut recipient = scrypt::Recipient::new(passphrase.clone());
                recipient.set_work_factor(WORK_FACTOR);
                let encryptor = Encryptor::with_recipients(iter::once(&recipient as &dyn age::Recipient));
                (encryptor, Secret::Passphrase(passphrase))
            }
        };
        let stream = encryptor.map_err(|error| io::Error::other(error.to_string()))?.wrap_output(output)?;
        Ok(Self(Output::Encrypted(Box::new(stream), DecryptionKey(secret))))
    }

    /// Writes the last chunk. Returns the output, and a key that decrypts it if it is encrypted.
    ///
    /// # Errors
    /// Fails if the write fails.
    pub fn finish(self) -> io::Result<(W, Option<DecryptionKey>)> {
        let (mut output, key) = match self.0 {
            Output::Plain(output) => (output, None),
            Output::Encrypted(stream, key) => (stream.finish()?, Some(key)),
        };
        output.flush()?;
        Ok((output, key))
    }
}

impl<W: Write> Write for EncryptingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.0 {
            Output::Plain(output) => output.write(bytes),
            Output::Encrypted(stream, _) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.0 {
            Output::Plain(output) => output.flush(),
            Output::Encrypted(stream, _) => stream.flush(),
        }
    }
}

#[cfg(test)]
mod tests;
