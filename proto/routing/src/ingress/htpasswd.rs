//! The users of an `auth-secret`: htpasswd files and the formats of their password hashes.
//!
//! Invariant: a [`PasswordHash`] is well formed and within the cost limits, so verifying a password
//! against it takes bounded time and memory. An unusable entry affects only its own user.

use std::{collections::BTreeMap, fmt};

use data_encoding::BASE64;
use quorate_objects::object::Object;
use thiserror::Error;

use super::BasicAuth;

/// The key of a Secret that holds an htpasswd file.
const FILE_KEY: &str = "auth";
/// Maximum bcrypt cost, at which one verification takes about a second.
const MAX_BCRYPT_COST: u32 = 14;
/// Maximum number of rounds of SHA-crypt and extended DES, which also take about a second.
const MAX_ROUNDS: u64 = 1_000_000;
/// The yescrypt parameters of libxcrypt's costs 1 to 7, which take 1 to 64 MiB. `mkpasswd` uses 5.
const YESCRYPT_PARAMETERS: [&str; 7] = ["j75", "j85", "j7T", "j8T", "j9T", "jAT", "jBT"];
/// Maximum number of characters of a user name in a message.
const MAX_SHOWN_NAME: usize = 64;
const SHA1_LENGTH: usize = 20;
/// The digits of crypt(3)'s base 64, in the order of their values.
pub const CRYPT_ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// A password hash. The variants with a string hold the whole hash, including its prefix.
#[derive(Clone, PartialEq, Eq)]
pub enum PasswordHash {
    /// `{PLAIN}`: the password itself.
    Plain(Vec<u8>),
    /// `{SHA}` and `{SSHA}`: the SHA-1 digest of the password and a salt.
    Sha1 {
        /// The digest.
        digest: Vec<u8>,
        /// The salt, which is empty for `{SHA}`.
        salt: Vec<u8>,
    },
    /// MD5-crypt.
    Md5Crypt {
        /// `$1$`, or Apache's `$apr1$`. It is an input of the hash function.
        prefix: &'static str,
        /// The salt.
        salt: String,
        /// The encoded digest.
        checksum: String,
    },
    /// `$5$`.
    Sha256Crypt(ShaCrypt),
    /// `$6$`.
    Sha512Crypt(ShaCrypt),
    /// `$2a$`, `$2b$`, `$2x$` and `$2y$`.
    Bcrypt(String),
    /// `$y$`.
    Yescrypt(String),
    /// Traditional DES, or BSDi's extended form that starts with `_`.
    Des(String),
}

/// The fields of a SHA-crypt hash.
#[derive(Clone, PartialEq, Eq)]
pub struct ShaCrypt {
    /// The number of rounds.
    pub rounds: u64,
    /// The salt, of at most 16 bytes.
    pub salt: String,
    /// The encoded digest.
    pub checksum: String,
}

/// Omits the contents, so that no hash reaches a log.
impl fmt::Debug for ShaCrypt {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("ShaCrypt(..)")
    }
}

/// The reason why an entry admits nobody.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum EntryError {
    /// The Secret has no entry at all.
    #[error("lists no user; create its entries with `htpasswd -nB USER`")]
    NoUsers,
    /// The line lacks a user name or a colon.
    #[error("is not of the form `USER:HASH`")]
    NotAnEntry,
    /// A later line has the same user name.
    #[error("is replaced by a later line for the same user; remove one of them")]
    Replaced,
    /// The hash has no known prefix.
    #[error(
        "has no supported password hash (bcrypt, apr1, MD5-crypt, SHA-crypt, yescrypt, DES, {{SHA}}, {{SSHA}} or \
         {{PLAIN}}); create one with `htpasswd -nB USER`"
    )]
    UnknownFormat,
    /// The hash does not have the form that its prefix announces.
    #[error("has a truncated or malformed {0} hash; create it again, and keep shells from expanding its `$`")]
    Malformed(&'static str),
    /// The salt of a SHA-crypt hash is too long or not printable.
    #[error("has a SHA-crypt salt that is not at most 16 printable ASCII characters; create it with a random salt")]
    UnsupportedSalt,
    /// The bcrypt cost is too high.
    #[error("has a bcrypt cost above the limit of {MAX_BCRYPT_COST}; create it with a lower cost")]
    BcryptCost,
    /// The number of rounds is too high.
    #[error("has a hash with more than {MAX_ROUNDS} rounds; create it with fewer")]
    TooManyRounds,
    /// The yescrypt parameters are too costly, or not those of libxcrypt.
    #[error("has a yescrypt hash with custom parameters or a cost above the limit of 7; use the default cost")]
    YescryptCost,
}

impl PasswordHash {
    /// Parses the second field of an htpasswd line.
    ///
    /// # Errors
    /// Fails if the hash is unknown, malformed or too costly to verify.
    pub fn parse(field: &[u8]) -> Result<Self, EntryError> {
        if let Some(password) = field.strip_prefix(b"{PLAIN}") {
            return Ok(Self::Plain(password.to_vec()));
        }
        let text = str::from_utf8(field).map_err(|_| EntryError::UnknownFormat)?;
        if let Some(encoded) = text.strip_prefix("{SHA}").or_else(|| text.strip_prefix("{SSHA}")) {
            return parse_sha1(encoded);
        }
        for prefix in ["$apr1$", "$1$"] {
            if let Some(rest) = text.strip_prefix(prefix) {
                return parse_md5_crypt(prefix, rest);
            }
        }
        let Some((id, rest)) = text.strip_prefix('$').and_then(|rest| rest.split_once('$')) else {
            return check_des(text).map(|()| Self::Des(text.to_owned()));
        };
        match id {
            "2a" | "2b" | "2x" | "2y" => check_bcrypt(rest).map(|()| Self::Bcrypt(text.to_owned())),
            "5" => parse_sha_crypt(rest, 43).map(Self::Sha256Crypt),
            "6" => parse_sha_crypt(rest, 86).map(Self::Sha512Crypt),
            "y" => check_yescrypt(rest).map(|()| Self::Yescrypt(text.to_owned())),
            _ => Err(EntryError::UnknownFormat),
        }
    }
}

/// Omits the contents, so that no hash reaches a log.
impl fmt::Debug for PasswordHash {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("PasswordHash(..)")
    }
}

fn digit_value(digit: u8) -> Option<usize> {
    CRYPT_ALPHABET.iter().position(|known| *known == digit)
}

fn is_crypt_base64(text: &str) -> bool {
    text.bytes().all(|digit| CRYPT_ALPHABET.contains(&digit))
}

fn has_digits(text: &str, count: usize) -> bool {
    text.len() == count && is_crypt_base64(text)
}

fn parse_sha1(encoded: &str) -> Result<PasswordHash, EntryError> {
    let decoded = BASE64.decode(encoded.as_bytes()).map_err(|_| EntryError::Malformed("SHA-1"))?;
    let (digest, salt) = decoded.split_at_checked(SHA1_LENGTH).ok_or(EntryError::Malformed("SHA-1"))?;
    Ok(PasswordHash::Sha1 { digest: digest.to_vec(), salt: salt.to_vec() })
}

fn parse_md5_crypt(prefix: &'static str, rest: &str) -> Result<PasswordHash, EntryError> {
    let fields = rest.split_once('$').filter(|(_, checksum)| has_digits(checksum, 22));
    let (salt, checksum) = fields.ok_or(EntryError::Malformed("MD5-crypt"))?;
    Ok(PasswordHash::Md5Crypt { prefix, salt: salt.to_owned(), checksum: checksum.to_owned() })
}

fn check_bcrypt(rest: &str) -> Result<(), EntryError> {
    const MIN_COST: u32 = 4;
    let fields = rest.split_once('$').filter(|(cost, digits)| cost.len() == 2 && has_digits(digits, 53));
    match fields.and_then(|(cost, _)| cost.parse::<u32>().ok()) {
        Some(MIN_COST..=MAX_BCRYPT_COST) => Ok(()),
        Some(cost) if cost > MAX_BCRYPT_COST => Err(EntryError::BcryptCost),
        _ => Err(EntryError::Malformed("bcrypt")),
    }
}

fn parse_sha_crypt(mut rest: &str, checksum_length: usize) -> Result<ShaCrypt, EntryError> {
    const MALFORMED: EntryError = EntryError::Malformed("SHA-crypt");
    const MIN_ROUNDS: u64 = 1000;
    const DEFAULT_ROUNDS: u64 = 5000;
    let mut rounds = DEFAULT_ROUNDS;
    if let Some(with_rounds) = rest.strip_prefix("rounds=") {
        let (number, remainder) = with_rounds.split_once('$').ok_or(MALFORMED)?;
        rounds = number.parse::<u64>().ok().filter(|rounds| *rounds >= MIN_ROUNDS).ok_or(MALFORMED)?;
        if rounds > MAX_ROUNDS {
            return Err(EntryError::TooManyRounds);
        }
        rest = remainder;
    }
    let fields = rest.split_once('$').filter(|(_, checksum)| has_digits(checksum, checksum_length));
    let (salt, checksum) = fields.ok_or(MALFORMED)?;
    if salt.len() > 16 || !salt.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(EntryError::UnsupportedSalt);
    }
    Ok(ShaCrypt { rounds, salt: salt.to_owned(), checksum: checksum.to_owned() })
}

fn check_yescrypt(rest: &str) -> Result<(), EntryError> {
    let fields: Vec<&str> = rest.split('$').collect();
    let [parameters, salt, checksum] = fields[..] else { return Err(EntryError::Malformed("yescrypt")) };
    if !(2..=86).contains(&salt.len()) || !is_crypt_base64(salt) || !has_digits(checksum, 43) {
        return Err(EntryError::Malformed("yescrypt"));
    }
    if !YESCRYPT_PARAMETERS.contains(&parameters) {
        return Err(EntryError::YescryptCost);
    }
    Ok(())
}

fn check_des(text: &str) -> Result<(), EntryError> {
    if has_digits(text, 13) {
        return Ok(());
    }
    let extended = text.strip_prefix('_').filter(|digits| has_digits(digits, 19)).ok_or(EntryError::UnknownFormat)?;
    // The first four digits are the number of rounds, with the least significant one first.
    let digits = extended.bytes().take(4).rev().filter_map(digit_value);
    match digits.fold(0_u64, |rounds, digit| rounds * 64 + digit as u64) {
        0 => Err(EntryError::Malformed("DES")),
        1..=MAX_ROUNDS => Ok(()),
        _ => Err(EntryError::TooManyRounds),
    }
}

/// An entry of an `auth-secret` that admits nobody. Its text never contains the hash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnusableEntry {
    /// The number of the line, if the Secret holds an htpasswd file.
    pub line: Option<usize>,
    /// The user's name, if the entry has one.
    pub user: Option<String>,
    /// The cause.
    pub error: EntryError,
}

impl UnusableEntry {
    fn of_user(line: Option<usize>, user: &[u8], error: EntryError) -> Self {
        let user = String::from_utf8_lossy(user).chars().take(MAX_SHOWN_NAME).collect();
        Self { line, user: Some(user), error }
    }
}

impl fmt::Display for UnusableEntry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let error = &self.error;
        match (self.user.as_deref().map(str::escape_debug), self.line) {
            (Some(user), Some(line)) => write!(formatter, "user `{user}` in line {line} {error}"),
            (Some(user), None) => write!(formatter, "user `{user}` {error}"),
            (None, Some(line)) => write!(formatter, "line {line} {error}"),
            (None, None) => write!(formatter, "it {error}"),
        }
    }
}

/// The contents of an `auth-secret`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Entries {
    /// The hashes by user name. Names are compared as bytes, because clients differ in their encoding.
    pub users: BTreeMap<Vec<u8>, PasswordHash>,
    /// The entries that admit nobody.
    pub unusable: Vec<UnusableEntry>,
}

impl Entries {
    /// Reads a Secret. Returns `None` if it should hold an htpasswd file and lacks the key `auth`.
    #[must_use]
    pub fn read(auth: &BasicAuth, secret: &Object) -> Option<Self> {
        if !auth.is_map {
            let file = BASE64.decode(secret.text(&["data", FILE_KEY])?.as_bytes()).ok()?;
            return Some(Self::parse_file(&file));
        }
        let mut entries = Self::default();
        for (user, encoded) in secret.strings(&["data"]) {
            // A value that is not base64 is reported like an empty one.
            let value = BASE64.decode(encoded.as_bytes()).unwrap_or_default();
            entries.add(None, user.as_bytes(), &without_byte_order_mark(&value));
        }
        Some(entries)
    }

    /// Parses an htpasswd file. If it lists a user twice, the last line counts.
    #[must_use]
    pub fn parse_file(file: &[u8]) -> Self {
        let file = without_byte_order_mark(file);
        let mut entries = Self::default();
        let mut previous_lines: BTreeMap<&[u8], usize> = BTreeMap::new();
        // The classic Mac format ends lines with CR alone.
        let line_end = if file.contains(&b'\n') { b'\n' } else { b'\r' };
        for (index, line) in file.split(|byte| *byte == line_end).enumerate() {
            let number = index + 1;
            // Files that were joined have a byte order mark in the middle.
            let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line).trim_ascii();
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }
            let Some(colon) = line.iter().position(|byte| *byte == b':').filter(|colon| *colon > 0) else {
                entries.unusable.push(UnusableEntry { line: Some(number), user: None, error: EntryError::NotAnEntry });
                continue;
            };
            let user = line[..colon].trim_ascii();
            let previous = previous_lines.insert(user, number);
            if entries.users.remove(user).is_some() {
                entries.unusable.push(UnusableEntry::of_user(previous, user, EntryError::Replaced));
            }
            entries.add(Some(number), user, &line[colon + 1..]);
        }
        entries
    }

    /// Adds a user. `fields` is the hash, optionally followed by a colon and a comment.
    fn add(&mut self, line: Option<usize>, user: &[u8], fields: &[u8]) {
        let hash = fields.split(|byte| *byte == b':').next().unwrap_or_default();
        match PasswordHash::parse(hash.trim_ascii()) {
            Ok(hash) => {
                self.users.insert(user.to_vec(), hash);
            }
            Err(error) => self.unusable.push(UnusableEntry::of_user(line, user, error)),
        }
    }
}

/// Removes a byte order mark, and decodes UTF-16. Any other text is compared as bytes, which may be Latin-1.
fn without_byte_order_mark(bytes: &[u8]) -> Vec<u8> {
    match encoding_rs::Encoding::for_bom(bytes) {
        Some((encoding, length)) if encoding == encoding_rs::UTF_8 => bytes[length..].to_vec(),
        Some((encoding, _)) => encoding.decode(bytes).0.into_owned().into_bytes(),
        None => bytes.to_vec(),
    }
}

/// Returns the entries of a Secret that admit nobody. A Secret without any entry yields one that says so.
#[must_use]
pub fn unusable_entries(auth: &BasicAuth, secret: &Object) -> Vec<UnusableEntry> {
    let entries = Entries::read(auth, secret).unwrap_or_default();
    if entries.users.is_empty() && entries.unusable.is_empty() {
        return vec![UnusableEntry { line: None, user: None, error: EntryError::NoUsers }];
    }
    entries.unusable
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};
    use serde_json::{Value, json};

    use super::*;

    const SHA: &str = "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=";

    fn secret(data: &Value) -> Object {
        Object::from_value(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "users"}, "data": data}))
            .unwrap()
    }

    #[test]
    fn byte_order_mark_leaves_a_name_in_latin_1_as_it_is() {
        let file = [b"zo\xeb:", SHA.as_bytes()].concat();
        assert_eq!(Entries::parse_file(&["\u{feff}".as_bytes(), &file].concat()), Entries::parse_file(&file));
    }

    #[test]
    fn files_from_other_editors_equal_the_clean_one() {
        let clean = Entries::parse_file(format!("ada:{SHA}\nzoë:{SHA}\n").as_bytes());
        assert_eq!(clean.users.len(), 2);
        let untidy = format!("\u{feff}# staff\r\n\r\n  ada : {SHA} \r\n\u{feff}zoë:{SHA}:a comment");
        let little_endian: Vec<u8> = untidy.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big_endian: Vec<u8> = untidy.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let classic_mac = untidy.replace('\n', "").into_bytes();
        for file in [untidy.into_bytes(), little_endian, big_endian, classic_mac] {
            assert_eq!(Entries::parse_file(&file), clean);
        }
    }

    #[test]
    fn unusable_hashes_have_a_cause() {
        let digits = |count: usize| "a".repeat(count);
        for (hash, expected) in [
            ("hunter2".to_owned(), EntryError::UnknownFormat),
            (String::new(), EntryError::UnknownFormat),
            ("$argon2id$v=19$m=65536,t=3,p=4$c2FsdA$aGFzaA".to_owned(), EntryError::UnknownFormat),
            ("{SHA}c2hvcnQ=".to_owned(), EntryError::Malformed("SHA-1")),
            ("$apr1$salt$short".to_owned(), EntryError::Malformed("MD5-crypt")),
            (format!("$2y$03${}", digits(53)), EntryError::Malformed("bcrypt")),
            (format!("$2y$15${}", digits(53)), EntryError::BcryptCost),
            (format!("$5$rounds=1000001$salt${}", digits(43)), EntryError::TooManyRounds),
            (format!("$6$sa\u{7f}lt${}", digits(86)), EntryError::UnsupportedSalt),
            (format!("$y$jCT$salt${}", digits(43)), EntryError::YescryptCost),
            (format!("$y$j9T/z$salt${}", digits(43)), EntryError::YescryptCost),
            ("$y$j9T$salt$".to_owned(), EntryError::Malformed("yescrypt")),
            (format!("_zzzz{}", digits(15)), EntryError::TooManyRounds),
        ] {
            assert_eq!(PasswordHash::parse(hash.as_bytes()), Err(expected), "{hash}");
        }
        for hash in [
            format!("$2y$14${}", digits(53)),
            format!("$5$rounds=1000000$salt${}", digits(43)),
            format!("$y$jBT$salt${}", digits(43)),
        ] {
            assert!(PasswordHash::parse(hash.as_bytes()).is_ok(), "{hash} is at the limit");
        }
    }

    #[test]
    fn report_names_lines_and_users_but_no_password() {
        let file = format!("ada:{SHA}\nbob:hunter2\nhunter2\nada:{{PLAIN}}hunter2\n");
        let secret = secret(&json!({"auth": BASE64.encode(file.as_bytes())}));
        let entries = Entries::read(&BasicAuth::default(), &secret).unwrap();
        assert_eq!(entries.users, BTreeMap::from([(b"ada".to_vec(), PasswordHash::Plain(b"hunter2".to_vec()))]));
        let report: Vec<_> = unusable_entries(&BasicAuth::default(), &secret).iter().map(ToString::to_string).collect();
        let starts = ["user `bob` in line 2 has no supported", "line 3 is not", "user `ada` in line 1 is replaced"];
        assert_eq!(report.len(), starts.len());
        for (line, start) in report.iter().zip(starts) {
            assert!(line.starts_with(start) && !line.contains("hunter2"), "{line}");
        }
    }

    #[test]
    fn map_has_one_user_per_key() {
        let data = json!({"ada": BASE64.encode(format!("{SHA}\r\n").as_bytes()), "bob": BASE64.encode(b"x")});
        let as_map = BasicAuth { is_map: true, ..BasicAuth::default() };
        let entries = Entries::read(&as_map, &secret(&data)).unwrap();
        assert_eq!(entries.users.keys().collect::<Vec<_>>(), [&b"ada".to_vec()]);
        assert_eq!(entries.unusable, [UnusableEntry::of_user(None, b"bob", EntryError::UnknownFormat)]);
        assert_eq!(unusable_entries(&BasicAuth::default(), &secret(&data))[0].error, EntryError::NoUsers);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn other_line_never_affects_a_user(
            line in r"x?:?(\$(1|2y|5|6|y|apr1)\$|_|\{S?SHA\})?(\$|rounds=|j9T|[0-9]|a{11}|é| |:){0,12}"
        ) {
            let entries = Entries::parse_file(format!("{line}\nbob:{SHA}\n{line}").as_bytes());
            prop_assert!(entries.users.contains_key(b"bob".as_slice()));
        }
    }
}
