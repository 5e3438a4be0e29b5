//! The text at the start of a file: a version line, the stanzas, and a MAC of both under the file key.

use std::io::{self, BufRead, Read as _};

use data_encoding::BASE64_NOPAD;
use ring::hmac;

use crate::{
    access::{DecryptWith, EncryptTo},
    error::DecryptError,
    primitives::{self, FileKey},
    stanza::{self, Stanza},
};

/// The first bytes of a binary age file of any version.
pub const MAGIC: &[u8] = b"age-encryption.org/";

const VERSION_LINE: &str = "age-encryption.org/v1";
const STANZA_PREFIX: &str = "-> ";

/// The MAC covers the header up to and including this mark.
const MAC_MARK: &str = "---";
const MAC_LABEL: &str = "header";
const MAC_SIZE: usize = 32;

/// The length of each line of a stanza's body, except the last, which is shorter.
const BODY_COLUMNS: usize = 64;

/// The size limit of a header, in bytes. It has room for 10,000 X25519 recipients.
const MAX_SIZE: usize = 1 << 20;

/// The header of a file that is being read. It is not authenticated until it has been opened.
pub struct Header {
    /// The stanzas of the kinds that are supported.
    stanzas: Vec<Stanza>,
    /// The bytes that `mac` covers.
    covered: Vec<u8>,
    mac: [u8; MAC_SIZE],
}

impl Header {
    /// Reads a header, and leaves `source` at the start of the payload.
    ///
    /// # Errors
    /// Fails if the header cannot be read or is malformed.
    pub fn read(source: &mut dyn BufRead) -> Result<Self, DecryptError> {
        let mut lines = Lines { source, consumed: Vec::new() };
        if lines.next_line()? != VERSION_LINE {
            return Err(DecryptError::Header("the file is not of version 1 of the format"));
        }
        let (mut stanzas, mut all_kinds) = (Vec::new(), 0);
        let mut line = lines.next_line()?;
        while let Some(arguments) = line.strip_prefix(STANZA_PREFIX) {
            let arguments: Vec<&str> = arguments.split(' ').collect();
            if arguments.contains(&"") {
                return Err(DecryptError::Header("a stanza has an empty argument"));
            }
            stanzas.extend(Stanza::parse(&arguments, &lines.next_body()?)?);
            all_kinds += 1;
            line = lines.next_line()?;
        }
        let after_mark = line.strip_prefix(MAC_MARK).filter(|_| all_kinds > 0);
        let after_mark = after_mark.ok_or(DecryptError::Header("a line is neither a stanza nor the MAC"))?;
        let mac = after_mark.strip_prefix(' ').and_then(stanza::decode);
        let mac = mac.ok_or(DecryptError::Header("the MAC is malformed"))?;
        let mut covered = lines.consumed;
        covered.truncate(covered.len() - after_mark.len() - "\n".len());
        let header = Self { stanzas, covered, mac };
        // Otherwise another recipient could forge a file that the passphrase seems to authenticate.
        if header.needs_passphrase() && all_kinds > 1 {
            return Err(DecryptError::Header("a passphrase is combined with other recipients"));
        }
        Ok(header)
    }

    /// Returns whether a passphrase decrypts the file, and not an identity.
    #[must_use]
    pub fn needs_passphrase(&self) -> bool {
        self.stanzas.iter().any(|stanza| matches!(stanza, Stanza::Scrypt { .. }))
    }

    /// Returns the file key, after authenticating the header with it.
    pub(crate) fn open(&self, with: DecryptWith<'_>) -> Result<FileKey, DecryptError> {
        let mut attempts = self.stanzas.iter().map(|stanza| match with {
            DecryptWith::Identities(identities) => {
                identities.iter().find_map(|identity| stanza.open_with_identity(identity).transpose()).transpose()
            }
            DecryptWith::Passphrase { text, max_work_factor } => stanza.open_with_passphrase(text, max_work_factor),
        });
        let file_key = attempts.find_map(Result::transpose).ok_or(DecryptError::WrongKey)??;
        let mac_key = primitives::derive_mac(&*file_key, MAC_LABEL)?;
        hmac::verify(&mac_key, &self.covered, &self.mac).map_err(|_| DecryptError::Header("the MAC does not match"))?;
        Ok(file_key)
    }
}

/// Returns the header of a new file.
pub(crate) fn write(file_key: &FileKey, to: EncryptTo<'_>) -> io::Result<String> {
    let stanzas = match to {
        EncryptTo::Recipients([]) => {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "no recipient was specified"));
        }
        EncryptTo::Recipients(recipients) => {
            recipients.iter().map(|recipient| Stanza::for_recipient(file_key, recipient)).collect::<io::Result<_>>()?
        }
        EncryptTo::Passphrase { text, work_factor } => vec![Stanza::for_passphrase(file_key, text, work_factor)?],
    };
    let stanzas: String = stanzas.iter().map(Stanza::to_text).collect();
    let covered = format!("{VERSION_LINE}\n{stanzas}{MAC_MARK}");
    let mac = hmac::sign(&primitives::derive_mac(&**file_key, MAC_LABEL)?, covered.as_bytes());
    let header = format!("{covered} {}\n", BASE64_NOPAD.encode(mac.as_ref()));
    if header.len() > MAX_SIZE {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the recipients do not fit in a header of 1 MiB"));
    }
    Ok(header)
}

/// Reads the lines of a header, and keeps their bytes for the MAC.
struct Lines<'a> {
    source: &'a mut dyn BufRead,
    consumed: Vec<u8>,
}

impl Lines<'_> {
    fn next_line(&mut self) -> Result<String, DecryptError> {
        let start = self.consumed.len();
        (&mut self.source).take((MAX_SIZE - start) as u64).read_until(b'\n', &mut self.consumed)?;
        let Some(line) = self.consumed[start..].strip_suffix(b"\n") else {
            let is_full = self.consumed.len() == MAX_SIZE;
            return Err(DecryptError::Header(if is_full {
                "it exceeds the limit of 1 MiB"
            } else {
                "it is truncated"
            }));
        };
        if !line.iter().all(|byte| (b' '..=b'~').contains(byte)) {
            return Err(DecryptError::Header("it has a character that is not printable ASCII"));
        }
        Ok(line.iter().copied().map(char::from).collect())
    }

    fn next_body(&mut self) -> Result<Vec<u8>, DecryptError> {
        let mut text = String::new();
        loop {
            let line = self.next_line()?;
            text.push_str(&line);
            if line.len() != BODY_COLUMNS {
                let body = BASE64_NOPAD.decode(text.as_bytes()).ok().filter(|_| line.len() < BODY_COLUMNS);
                return body.ok_or(DecryptError::Header("the body of a stanza is malformed"));
            }
        }
    }
}
