//! A writer of GNU tar archives, with extended attributes in PAX records. An ACL is also written as text,
//! which is all that `tar --acls` and bsdtar read.
//!
//! The builder of the `tar` crate normalizes names and link targets, pads no short file, and writes
//! an end marker when it is dropped after a failure. Only that crate's headers are used here.
//!
//! Invariant: a header states the size of what follows it, so no reader takes contents for entries.

use std::{
    io::{self, Read, Write},
    path::Component,
};

use rustix::fs::{self, FileType};
use tar::{EntryType, Header};

use crate::{
    acl,
    entry::{Entry, Kind, as_path},
    metadata::Attribute,
    reader::{ATTRIBUTE_PREFIX, BLOCK_BYTES, escaped_byte},
};

/// The size of the fields for a name and a link target in a header.
const NAME_BYTES: usize = 100;

/// The name that GNU tar gives to a header that describes the next one.
const EXTENSION_NAME: &[u8] = b"././@LongLink";

/// A failure to append an entry, after which the archive is unusable.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The contents end before the entry's size.
    #[error("the file shrank while it was being read")]
    Short,
    /// The contents or the output failed, or the entry is invalid.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<WriteError> for io::Error {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Short => Self::other(error),
            WriteError::Io(error) => error,
        }
    }
}

/// Writes an archive without buffering. Names and link targets are written as they are.
pub struct Writer<W> {
    output: W,
}

impl<W: Write> Writer<W> {
    /// Starts an archive.
    pub const fn new(output: W) -> Self {
        Self { output }
    }

    /// Appends an entry. Only for a file is `contents` read, and only up to its size.
    ///
    /// # Errors
    /// Fails if the name is empty, absolute or has `..`, if a link has no target, if the contents are
    /// too short, or on an I/O error.
    pub fn append(&mut self, entry: &Entry, contents: impl Read) -> Result<(), WriteError> {
        self.write_headers(entry)?;
        let Kind::File { size } = entry.kind else { return Ok(()) };
        if io::copy(&mut contents.take(size), &mut self.output)? < size {
            return Err(WriteError::Short);
        }
        Ok(self.pad(size)?)
    }

    /// Appends a file from memory, with the metadata of [`Entry::new`].
    ///
    /// # Errors
    /// Fails like [`Self::append`].
    pub fn append_file(&mut self, path: &str, mode: u32, contents: &[u8]) -> io::Result<()> {
        Ok(self.append(&Entry::new(path, Kind::File { size: contents.len() as u64 }, mode), contents)?)
    }

    /// Writes the end marker, and returns the flushed output.
    ///
    /// # Errors
    /// Fails if the output does.
    pub fn finish(mut self) -> io::Result<W> {
        self.output.write_all(&[0; 2 * BLOCK_BYTES])?;
        self.output.flush()?;
        Ok(self.output)
    }

    fn write_headers(&mut self, Entry { path, kind, metadata }: &Entry) -> io::Result<()> {
        let leaves_root = |component| matches!(component, Component::RootDir | Component::ParentDir);
        if path.is_empty() || as_path(path).components().any(leaves_root) {
            return Err(io::Error::other("paths in archives must be relative and must not have `..`"));
        }
        let mut header = Header::new_gnu();
        let (entry_type, target) = match kind {
            Kind::File { .. } => (EntryType::Regular, &[][..]),
            Kind::Directory => (EntryType::Directory, &[][..]),
            Kind::Symlink { target } | Kind::HardLink { target } if target.is_empty() => {
                return Err(io::Error::other("the link has no target"));
            }
            Kind::Symlink { target } => (EntryType::Symlink, target.as_slice()),
            Kind::HardLink { target } => (EntryType::Link, target.as_slice()),
            Kind::Fifo => (EntryType::Fifo, &[][..]),
            Kind::Device { file_type, number } => {
                header.set_device_major(fs::major(*number))?;
                header.set_device_minor(fs::minor(*number))?;
                (if *file_type == FileType::BlockDevice { EntryType::Block } else { EntryType::Char }, &[][..])
            }
            Kind::Unknown(flag) => {
                let message = format!("entries of the type {flag:?} are not supported; extract the archive first");
                return Err(io::Error::other(message));
            }
        };
        if !metadata.attributes.is_empty() {
            let records: Vec<u8> = metadata.attributes.iter().flat_map(attribute_records).collect();
            self.write_extension(Header::new_ustar(), EntryType::XHeader, &records)?;
        }
        header.as_old_mut().linkname = self.name_field(EntryType::GNULongLink, target)?;
        header.as_old_mut().name = self.name_field(EntryType::GNULongName, path)?;
        header.set_entry_type(entry_type);
        header.set_mode(metadata.mode);
        header.set_uid(metadata.uid.into());
        header.set_gid(metadata.gid.into());
        // The header cannot hold a time before 1970.
        header.set_mtime(u64::try_from(metadata.modified.tv_sec).unwrap_or_default());
        header.set_size(if let Kind::File { size } = kind { *size } else { 0 });
        header.set_cksum();
        self.output.write_all(header.as_bytes())
    }

    /// Returns a header's field for a name, after writing an extension if the name does not fit.
    fn name_field(&mut self, extension: EntryType, name: &[u8]) -> io::Result<[u8; NAME_BYTES]> {
        if name.len() > NAME_BYTES {
            self.write_extension(Header::new_gnu(), extension, &[name, b"\0"].concat())?;
        }
        let mut field = [0; NAME_BYTES];
        let length = name.len().min(NAME_BYTES);
        field[..length].copy_from_slice(&name[..length]);
        Ok(field)
    }

    fn write_extension(&mut self, mut header: Header, kind: EntryType, data: &[u8]) -> io::Result<()> {
        header.as_old_mut().name[..EXTENSION_NAME.len()].copy_from_slice(EXTENSION_NAME);
        header.set_entry_type(kind);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(data.len() as u64);
        header.set_cksum();
        self.output.write_all(header.as_bytes())?;
        self.output.write_all(data)?;
        self.pad(data.len() as u64)
    }

    fn pad(&mut self, size: u64) -> io::Result<()> {
        let padding = size.wrapping_neg() % BLOCK_BYTES as u64;
        self.output.write_all(&[0; BLOCK_BYTES][..padding as usize])
    }
}

fn attribute_records(attribute: &Attribute) -> Vec<u8> {
    let mut key = ATTRIBUTE_PREFIX.to_vec();
    for (index, byte) in attribute.name.iter().enumerate() {
        // Docker decodes no escape, so there are only those that a reader needs.
        match *byte {
            b'=' => key.extend_from_slice(b"%3D"),
            b'%' if escaped_byte(&attribute.name[index..]).is_some() => key.extend_from_slice(b"%25"),
            other => key.push(other),
        }
    }
    let mut records = pax_record(&key, &attribute.value);
    if let Some((key, text)) = acl::text_record(attribute) {
        records.extend(pax_record(key, text.as_bytes()));
    }
    records
}

/// Encodes `LENGTH KEY=VALUE` and a line feed. The length counts its own digits too.
fn pax_record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let field = [b" ".as_slice(), key, b"=", value, b"\n"].concat();
    let mut length = field.len();
    while length != field.len() + length.to_string().len() {
        length = field.len() + length.to_string().len();
    }
    [length.to_string().into_bytes(), field].concat()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;
    use crate::{Dialect, Reader};

    #[test]
    fn invalid_entry_or_short_file_is_an_error_and_ends_no_archive() {
        let file = |path: &str| Entry::new(path, Kind::File { size: 5 }, 0o644);
        for (entry, expected) in [
            (file("a"), "shrank"),
            (file(""), "must be relative"),
            (file("/a"), "must be relative"),
            (file("a/../../b"), "must not have `..`"),
            (Entry::new("a", Kind::Symlink { target: Vec::new() }, 0o777), "no target"),
            (Entry::new("a", Kind::Unknown('M'), 0o644), "type 'M'"),
        ] {
            let mut output = Vec::new();
            let error = Writer::new(&mut output).append(&entry, b"text".as_slice()).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
            assert!(!output.ends_with(&[0; BLOCK_BYTES]));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn entries_are_read_back_as_written(
            name in "[a-z\n é]{1,150}",
            target in vec(1..=255_u8, 1..200),
            attribute in r"user\.[a%=3D25 é]{1,12}",
            value in vec(any::<u8>(), 0..1100),
            contents in vec(any::<u8>(), 0..1100),
            uid in 0..u32::MAX,
        ) {
            let kinds = [
                Kind::File { size: contents.len() as u64 },
                Kind::Directory,
                Kind::Symlink { target: target.clone() },
                Kind::HardLink { target },
                Kind::Fifo,
                Kind::Device { file_type: FileType::BlockDevice, number: fs::makedev(8, 1 << 19) },
            ];
            let entries = kinds.map(|kind| {
                let mut entry = Entry::new(format!(".//{name}"), kind, 0o4751);
                entry.metadata.uid = uid;
                entry.metadata.attributes.push(Attribute { name: attribute.as_str().into(), value: value.clone() });
                entry
            });
            let mut writer = Writer::new(Vec::new());
            for entry in &entries {
                writer.append(entry, contents.as_slice()).unwrap();
            }
            let archive = writer.finish().unwrap();

            let mut reader = Reader::new(archive.as_slice(), Dialect::Gnu);
            let mut read = Vec::new();
            for entry in entries {
                prop_assert_eq!(reader.next_entry().unwrap(), Some(entry));
                reader.read_to_end(&mut read).unwrap();
            }
            prop_assert_eq!(read, contents);
            prop_assert!(reader.next_entry().unwrap().is_none() && reader.has_end_marker());
            // The library is an independent reader.
            let mut independent = tar::Archive::new(archive.as_slice());
            let names = independent.entries().unwrap().map(|entry| entry.unwrap().path_bytes().into_owned());
            prop_assert_eq!(names.collect::<Vec<_>>(), vec![format!(".//{name}").into_bytes(); 6]);
        }
    }
}
