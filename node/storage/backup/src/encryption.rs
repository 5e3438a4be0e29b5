//! Backup encryption in the age format, to X25519 recipients or to a passphrase.
//!
//! An encrypted backup is an ordinary binary age file whose payload is an unencrypted backup, so the
//! `age` tool reads and writes the same files.

use std::io::{self, BufReader, Cursor, Read, Write};

use quorate_age::{DecryptWith, EncryptTo, Header, Identity, Recipient, armor};
use quorate_proto::{
    error::{ApiError, Reason, chain},
    rpc::cluster::Passphrase,
};
use thiserror::Error;
use zeroize::Zeroizing;

/// The scrypt work factor that is written (256 MiB of memory) and the highest that is read, as in
/// the `age` tool. They do not depend on the machine's speed, so that a slow machine reads the
/// backup of a fast one.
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
    Identities(Vec<Identity>),
    Passphrase(Zeroizing<String>),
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

impl From<quorate_age::DecryptError> for DecryptError {
    fn from(error: quorate_age::DecryptError) -> Self {
        match error {
            quorate_age::DecryptError::Io(error) => Self::Io(error),
            error => Self::Header(error.to_string()),
        }
    }
}

/// Generates an identity. Returns the contents of its file, as `age-keygen` writes it, and its
/// recipient.
///
/// # Errors
/// Fails if the system has no random numbers.
pub fn generate_identity() -> Result<(Zeroizing<String>, Recipient), ApiError> {
    let identity = Identity::generate().map_err(|error| {
        ApiError::new(Reason::Internal, "failed to generate an identity", error.to_string())
            .hint("allow this program the system call getrandom")
    })?;
    let recipient = identity.recipient();
    let contents = format!("# public key: {recipient}\n{}\n", *identity.to_secret_text());
    Ok((Zeroizing::new(contents), recipient))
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
        let (text, ..) = encoding_rs::UTF_8.decode(contents);
        let mut identities = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.split('#').next().unwrap_or_default().trim();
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
            Secret::Identities(identities) => identities.iter().map(Identity::recipient).collect(),
            Secret::Passphrase(_) => Vec::new(),
        }
    }

    /// Decrypts a whole age file, which may be ASCII-armored.
    ///
    /// # Errors
    /// See [`DecryptError`].
    pub fn decrypt_file(&self, file: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let mut plain = Vec::new();
        decrypt(&*armor::remove(file)?, Some(self))?.read_to_end(&mut plain)?;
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
    source.by_ref().take(quorate_age::MAGIC.len() as u64).read_to_end(&mut start)?;
    if start.starts_with(armor::MAGIC) {
        return Err(DecryptError::Armored);
    }
    let is_encrypted = start == quorate_age::MAGIC;
    let source = Cursor::new(start).chain(source);
    if !is_encrypted {
        return if key.is_some() { Err(DecryptError::NotEncrypted) } else { Ok(Box::new(source)) };
    }
    let mut source = BufReader::new(source);
    let header = Header::read(&mut source)?;
    let (with, wrong_key) = match (header.needs_passphrase(), key.map(|key| &key.0)) {
        (true, Some(Secret::Passphrase(text))) => {
            (DecryptWith::Passphrase { text, max_work_factor: MAX_WORK_FACTOR }, DecryptError::WrongPassphrase)
        }
        (false, Some(Secret::Identities(identities))) => {
            (DecryptWith::Identities(identities), DecryptError::WrongIdentity)
        }
        (true, _) => return Err(DecryptError::NeedsPassphrase),
        (false, _) => return Err(DecryptError::NeedsIdentity),
    };
    match quorate_age::Reader::new(&header, source, with) {
        Ok(payload) => Ok(Box::new(payload)),
        Err(quorate_age::DecryptError::WrongKey) => Err(wrong_key),
        Err(error) => Err(error.into()),
    }
}

/// A writer that encrypts a backup if it has a key. The output is incomplete until [`Self::finish`].
pub struct EncryptingWriter<W>(Output<W>);

enum Output<W> {
    Plain(W),
    Encrypted(Box<quorate_age::Writer<W>>, DecryptionKey),
}

impl<W: Write> EncryptingWriter<W> {
    /// Writes the age header. It adds a temporary recipient to any others, so that the caller can
    /// verify the output without their identities.
    ///
    /// # Errors
    /// Fails if the write fails or the list of recipients is empty.
    pub fn new(output: W, key: Option<&EncryptionKey>) -> io::Result<Self> {
        let (stream, secret) = match key {
            None => return Ok(Self(Output::Plain(output))),
            Some(EncryptionKey::Recipients(recipients)) if recipients.is_empty() => {
                return Err(io::Error::new(io::ErrorKind::InvalidInput, "no recipient was specified"));
            }
            Some(EncryptionKey::Recipients(recipients)) => {
                let temporary = Identity::generate()?;
                let all = [recipients.as_slice(), &[temporary.recipient()]].concat();
                (quorate_age::Writer::new(output, EncryptTo::Recipients(&all))?, Secret::Identities(vec![temporary]))
            }
            Some(EncryptionKey::Passphrase(Passphrase(text))) => {
                let stream =
                    quorate_age::Writer::new(output, EncryptTo::Passphrase { text, work_factor: WORK_FACTOR })?;
                (stream, Secret::Passphrase(text.clone().into()))
            }
        };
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
