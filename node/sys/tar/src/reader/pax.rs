//! The records of a PAX extended header.

use rustix::fs::Timespec;

use super::Dialect;
use crate::{acl, error::FormatError, metadata::Attribute};

/// The prefix of the records that hold extended attributes.
pub(crate) const ATTRIBUTE_PREFIX: &[u8] = b"SCHILY.xattr.";

const NANOSECOND_DIGITS: usize = 9;

/// The records that affect unpacking. Names are empty if they are absent.
#[derive(Default)]
pub(super) struct Records {
    pub(super) path: Vec<u8>,
    pub(super) link_path: Option<Vec<u8>>,
    pub(super) size: Option<u64>,
    pub(super) uid: Option<u64>,
    pub(super) gid: Option<u64>,
    pub(super) modified: Option<Timespec>,
    pub(super) attributes: Vec<Attribute>,
    pub(super) sparse: SparseRecords,
}

/// The records of GNU's sparse formats 0.0, 0.1 and 1.0.
#[derive(Default)]
pub(super) struct SparseRecords {
    pub(super) major_version: Option<u64>,
    pub(super) name: Vec<u8>,
    /// The size with holes.
    pub(super) size: Option<u64>,
    /// Offsets and lengths in turn.
    pub(super) map: Vec<u64>,
}

impl Records {
    /// Parses records of the form `LENGTH KEY=VALUE` and a line feed. The length counts all of that.
    pub(super) fn parse(mut data: &[u8], dialect: Dialect) -> Result<Self, FormatError> {
        const INVALID: FormatError = FormatError::Field("PAX record");
        let mut records = Self::default();
        while !data.is_empty() {
            let (digits, _) = split_once(data, b' ').ok_or(INVALID)?;
            let length = usize::try_from(decimal(digits, "PAX record")?).map_err(|_| INVALID)?;
            let (record, rest) = data.split_at_checked(length).ok_or(INVALID)?;
            let pair = record.get(digits.len() + 1..).and_then(|pair| pair.strip_suffix(b"\n")).ok_or(INVALID)?;
            let (key, value) = split_once(pair, b'=').ok_or(INVALID)?;
            // An empty value means that the record is unset, unless GNU tar gives it a meaning.
            let may_be_empty = dialect == Dialect::Gnu && (key == b"linkpath" || key.starts_with(ATTRIBUTE_PREFIX));
            if !value.is_empty() || may_be_empty {
                records.set(key, value, dialect)?;
            }
            data = rest;
        }
        Ok(records)
    }

    fn set(&mut self, key: &[u8], value: &[u8], dialect: Dialect) -> Result<(), FormatError> {
        match key {
            b"path" => self.path = name(value)?,
            b"linkpath" => self.link_path = Some(name(value)?),
            b"size" => self.size = Some(decimal(value, "size")?),
            b"uid" => self.uid = Some(decimal(value, "user ID")?),
            b"gid" => self.gid = Some(decimal(value, "group ID")?),
            b"mtime" => self.modified = Some(time(value)?),
            b"GNU.sparse.major" => self.sparse.major_version = Some(decimal(value, "sparse format version")?),
            b"GNU.sparse.name" => self.sparse.name = name(value)?,
            b"GNU.sparse.size" | b"GNU.sparse.realsize" => self.sparse.size = Some(decimal(value, "sparse size")?),
            b"GNU.sparse.offset" | b"GNU.sparse.numbytes" | b"GNU.sparse.map" => {
                for number in value.split(|byte| *byte == b',') {
                    self.sparse.map.push(decimal(number, "sparse map")?);
                }
            }
            _ if dialect == Dialect::Gnu && key.starts_with(acl::RECORD_PREFIX) => {
                self.attributes.push(Attribute { name: name(key)?, value: value.to_vec() });
            }
            _ => {
                if let Some(attribute) = key.strip_prefix(ATTRIBUTE_PREFIX) {
                    let attribute = if dialect == Dialect::Gnu { unescape(attribute) } else { attribute.to_vec() };
                    self.attributes.push(Attribute { name: name(&attribute)?, value: value.to_vec() });
                }
            }
        }
        Ok(())
    }
}

/// Returns the byte for which a leading `%XX` stands.
pub(crate) fn escaped_byte(text: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = text else { return None };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    u8::try_from(digit(*high)? * 16 + digit(*low)?).ok()
}

/// Decodes the name of an attribute. GNU tar escapes `%` and `=`, and bsdtar also all but printable ASCII.
fn unescape(mut text: &[u8]) -> Vec<u8> {
    let mut name = Vec::new();
    while let Some(first) = text.first() {
        let (byte, length) = escaped_byte(text).map_or((*first, 1), |byte| (byte, 3));
        name.push(byte);
        text = &text[length..];
    }
    name
}

pub(super) fn decimal(digits: &[u8], field: &'static str) -> Result<u64, FormatError> {
    str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).ok_or(FormatError::Field(field))
}

fn name(value: &[u8]) -> Result<Vec<u8>, FormatError> {
    if value.contains(&0) { Err(FormatError::Field("name, with a zero byte")) } else { Ok(value.to_vec()) }
}

/// Parses seconds with an optional fraction.
fn time(value: &[u8]) -> Result<Timespec, FormatError> {
    const INVALID: FormatError = FormatError::Field("time");
    let magnitude = value.strip_prefix(b"-");
    let unsigned = magnitude.unwrap_or(value);
    let (seconds, fraction) = split_once(unsigned, b'.').unwrap_or((unsigned, b""));
    let seconds = i64::try_from(decimal(seconds, "time")?).map_err(|_| INVALID)?;
    if !fraction.iter().all(u8::is_ascii_digit) {
        return Err(INVALID);
    }
    if magnitude.is_some() {
        return Ok(Timespec::default()); // Docker moves earlier times to the epoch.
    }
    let mut nanoseconds = fraction.to_vec();
    nanoseconds.resize(NANOSECOND_DIGITS, b'0');
    Ok(Timespec { tv_sec: seconds, tv_nsec: decimal(&nanoseconds, "time")?.try_into().map_err(|_| INVALID)? })
}

fn split_once(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let position = bytes.iter().position(|byte| *byte == separator)?;
    Some((&bytes[..position], &bytes[position + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_records_are_refused() {
        let cases = ["0 a=b\n", "1 a=b\n", "7 a=b\n", "6 a=bc", "6 abc\n", "a=b\n", "9 uid=-1\n", "12 path=a\0b\n"];
        for data in cases {
            assert!(Records::parse(data.as_bytes(), Dialect::Go).is_err(), "{data:?}");
        }
    }

    #[test]
    fn times_keep_nanoseconds_and_start_at_the_epoch() {
        for (text, tv_sec, tv_nsec) in [("5", 5, 0), ("5.25", 5, 250_000_000), ("5.0000000019", 5, 1), ("-5.5", 0, 0)] {
            assert_eq!(time(text.as_bytes()), Ok(Timespec { tv_sec, tv_nsec }));
        }
        assert!(time(b"5.x").is_err());
    }

    #[test]
    fn only_the_gnu_dialect_reads_acls_and_escaped_names() {
        let data = b"33 SCHILY.xattr.user.a%20%3D%=\0\n\n31 SCHILY.acl.access=user::rwx\n";
        let names = |dialect| {
            let attributes = Records::parse(data, dialect).unwrap().attributes;
            attributes.into_iter().map(|attribute| String::from_utf8(attribute.name).unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(names(Dialect::Gnu), ["user.a =%", "SCHILY.acl.access"]);
        assert_eq!(names(Dialect::Go), ["user.a%20%3D%"]);
    }
}
