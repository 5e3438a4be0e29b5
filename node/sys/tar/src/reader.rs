//! A streaming reader for V7, ustar, PAX and GNU tar archives, in bounded memory.
//!
//! The `tar` crate splits PAX records at line feeds, which binary attributes contain, and reads long
//! names without a limit.

mod header;
mod pax;
mod sparse;
#[cfg(test)]
mod tests;

use std::io::{self, BufReader, Read};

use rustix::fs::FileType;

pub use self::header::BLOCK_BYTES;
pub(crate) use self::pax::{ATTRIBUTE_PREFIX, escaped_byte};
use self::{
    header::Header,
    pax::Records,
    sparse::{Contents, Extent},
};
use crate::{
    entry::{Entry, Kind},
    error::{FormatError, UnpackError},
};

/// The largest PAX header, long name or sparse map.
const MAX_EXTENSION_BYTES: u64 = 1 << 20;

const BUFFER_BYTES: usize = 64 << 10;

/// The program with which the reader agrees where the formats leave a choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Go's library, so that an image has the same entries here as in Docker and in image scanners.
    /// Only files have data, an unknown type is an error, and the last file needs no padding.
    Go,
    /// GNU tar, with which users make their archives. Every entry has the data that it declares, an
    /// unknown type is [`Kind::Unknown`], and labels, the directories of incremental archives, escapes in
    /// the names of attributes, and [ACLs](crate::acl) are understood.
    Gnu,
}

/// The extended headers that precede an entry.
#[derive(Default)]
struct Extensions {
    records: Records,
    long_name: Vec<u8>,
    long_link: Vec<u8>,
}

/// Reads an untrusted archive. As a [`Read`], it yields the contents of the current file, with zeros
/// for its holes, and fails if they are truncated.
pub struct Reader<R> {
    source: BufReader<R>,
    dialect: Dialect,
    buffer: Vec<u8>,
    /// The number of bytes consumed.
    offset: u64,
    /// The offset at which the current entry's data ends.
    data_end: u64,
    max_bytes: u64,
    /// The layout of the current file, and the number of its bytes that have been read.
    contents: Contents,
    position: u64,
    has_end_marker: bool,
}

impl<R: Read> Reader<R> {
    /// Starts reading an uncompressed archive of any size.
    pub fn new(source: R, dialect: Dialect) -> Self {
        Self {
            source: BufReader::with_capacity(BUFFER_BYTES, source),
            dialect,
            buffer: vec![0; BUFFER_BYTES],
            offset: 0,
            data_end: 0,
            max_bytes: u64::MAX,
            contents: Contents::default(),
            position: 0,
            has_end_marker: false,
        }
    }

    /// Limits the size of the archive, with its headers and whatever follows its end marker.
    #[must_use]
    pub fn with_max_bytes(self, max_bytes: u64) -> Self {
        Self { max_bytes, ..self }
    }

    /// Skips the rest of the current entry, and returns the next one. The input may end between two
    /// entries, which [`Self::has_end_marker`] reveals.
    ///
    /// # Errors
    /// Fails if the archive is invalid, too large or unreadable.
    pub fn next_entry(&mut self) -> Result<Option<Entry>, UnpackError> {
        self.contents = Contents::default();
        self.position = 0;
        let mut extensions = Extensions::default();
        let mut expects_entry = false;
        while let Some(header) = self.next_header()? {
            match header.type_flag() {
                b'x' => {
                    let data = self.read_extension(&header)?;
                    extensions.records = self.check(Records::parse(&data, self.dialect))?;
                }
                b'L' => extensions.long_name = header::until_nul(&self.read_extension(&header)?).to_vec(),
                b'K' => extensions.long_link = header::until_nul(&self.read_extension(&header)?).to_vec(),
                // Docker does not apply global records, and they use up the extensions before them.
                b'g' => {
                    self.read_extension(&header)?;
                    extensions = Extensions::default();
                }
                // The label of `tar --label` only names the archive.
                b'V' if self.dialect == Dialect::Gnu && header.size() == Ok(0) => continue,
                _ => return self.read_entry(&header, &extensions).map(Some),
            }
            expects_entry = header.type_flag() != b'g';
        }
        if expects_entry { Err(self.invalid(FormatError::Truncated)) } else { Ok(None) }
    }

    /// Returns whether the current file is sparse. A short entry can then stand for any number of bytes.
    pub fn has_holes(&self) -> bool {
        self.contents.extents.iter().map(|extent| extent.length).sum::<u64>() < self.contents.size
    }

    /// Returns whether the entries have ended with the two blocks of zeros that a complete archive has.
    pub const fn has_end_marker(&self) -> bool {
        self.has_end_marker
    }

    /// Reads whatever follows the last entry. A sender blocks until then, and may still report a failure.
    ///
    /// # Errors
    /// Fails if the input fails, or exceeds the limit of the archive.
    pub fn drain(&mut self) -> Result<(), UnpackError> {
        while !self.read_up_to(BUFFER_BYTES)?.is_empty() {}
        Ok(())
    }

    /// Like [`Self::drain`], but permits only `limit` bytes after the last entry.
    ///
    /// # Errors
    /// Fails if the input fails, or exceeds the limit.
    pub fn drain_padding(&mut self, limit: u64) -> io::Result<()> {
        self.max_bytes = self.max_bytes.min(self.offset.saturating_add(limit));
        self.drain().map_err(|error| match error {
            UnpackError::TooManyBytes { .. } => {
                io::Error::new(io::ErrorKind::InvalidData, format!("the padding exceeds the limit of {limit} bytes"))
            }
            other => other.into(),
        })
    }

    /// Returns the layout of the current file, whose extents the caller reads with [`Self::read_contents`].
    pub(crate) fn take_layout(&mut self) -> Contents {
        std::mem::take(&mut self.contents)
    }

    /// Returns the next stored bytes of the current file: at least one, and at most `limit`.
    pub(crate) fn read_contents(&mut self, limit: u64) -> Result<&[u8], UnpackError> {
        self.read_exact(limit.min(BUFFER_BYTES as u64) as usize)
    }

    fn next_header(&mut self) -> Result<Option<Header>, UnpackError> {
        while self.offset < self.data_end {
            self.read_contents(self.data_end - self.offset)?;
        }
        let padding = (self.offset.wrapping_neg() % BLOCK_BYTES as u64) as usize;
        match self.dialect {
            // Some image builders omit the end marker, and even the padding of the last file.
            Dialect::Go => self.read_up_to(padding)?,
            Dialect::Gnu => self.read_exact(padding)?,
        };
        let block = self.read_up_to(BLOCK_BYTES)?;
        if !is_end(block) {
            let header = Header::parse(block);
            return self.check(header).map(Some);
        }
        // Other readers skip a single block of zeros, and would find more entries.
        let second = self.read_up_to(BLOCK_BYTES)?;
        if !is_end(second) {
            return Err(self.invalid(FormatError::EndMarker));
        }
        self.has_end_marker = !second.is_empty();
        Ok(None)
    }

    fn read_extension(&mut self, header: &Header) -> Result<Vec<u8>, UnpackError> {
        let size = self.check(header.size())?;
        self.check_extension_size(size)?;
        let mut data = Vec::new();
        while (data.len() as u64) < size {
            data.extend_from_slice(self.read_contents(size - data.len() as u64)?);
        }
        Ok(data)
    }

    fn read_entry(&mut self, header: &Header, extensions: &Extensions) -> Result<Entry, UnpackError> {
        let records = &extensions.records;
        let path = first_present(&[&records.sparse.name, &extensions.long_name, &records.path, &header.path()]);
        let target =
            first_present(&[&extensions.long_link, records.link_path.as_deref().unwrap_or(header.link_path())]);
        let metadata = self.check(header.metadata(records))?;
        let size = records.size.map_or_else(|| header.size(), Ok);
        let is_gnu = self.dialect == Dialect::Gnu;
        let device = |file_type| header.device().map(|number| Kind::Device { file_type, number });
        let kind = match header.type_flag() {
            // Before POSIX, only the final slash marked a directory.
            0 if !is_gnu && path.ends_with(b"/") => Kind::Directory,
            0 | b'0' if is_gnu && path.ends_with(b"/") && size == Ok(0) => Kind::Directory,
            0 | b'0' | b'7' | b'S' => {
                self.contents = self.start_file(header, records, self.check(size)?)?;
                return Ok(Entry { path, kind: Kind::File { size: self.contents.size }, metadata });
            }
            b'1' => Kind::HardLink { target },
            b'2' => Kind::Symlink { target },
            b'3' => self.check(device(FileType::CharacterDevice))?,
            b'4' => self.check(device(FileType::BlockDevice))?,
            b'5' => Kind::Directory,
            b'6' => Kind::Fifo,
            // The data of a directory from `tar --listed-incremental` is a list of names.
            b'D' if is_gnu => Kind::Directory,
            other if is_gnu => Kind::Unknown(char::from(other)),
            other => return Err(self.invalid(FormatError::EntryType(char::from(other)))),
        };
        if is_gnu {
            self.start_data(self.check(size)?)?;
        }
        Ok(Entry { path, kind, metadata })
    }

    /// Reads up to the first byte of a file's contents, and returns their layout.
    fn start_file(&mut self, header: &Header, records: &Records, stored_bytes: u64) -> Result<Contents, UnpackError> {
        if header.type_flag() == b'S' {
            let extents = self.read_gnu_map(header)?;
            self.start_data(stored_bytes)?;
            return self.check(header.sparse_size().and_then(|size| Contents::new(size, extents, stored_bytes)));
        }
        self.start_data(stored_bytes)?;
        let sparse = &records.sparse;
        let extents = match sparse.major_version {
            None | Some(0) if sparse.size.is_none() => vec![Extent { offset: 0, length: stored_bytes }],
            None | Some(0) => self.check(sparse::pair_up(&sparse.map))?,
            Some(1) => self.read_inline_map()?,
            Some(_) => return Err(self.invalid(FormatError::Field("sparse format version"))),
        };
        self.check(Contents::new(sparse.size.unwrap_or(stored_bytes), extents, self.data_end - self.offset))
    }

    /// Checks a declared size, so that an oversized file fails before it fills the disk.
    fn start_data(&mut self, size: u64) -> Result<(), UnpackError> {
        let end = self.offset.checked_add(size).filter(|end| *end <= self.max_bytes);
        self.data_end = end.ok_or(UnpackError::TooManyBytes { limit: self.max_bytes })?;
        Ok(())
    }

    /// Reads the map of a GNU sparse file, which starts in the header and continues in further blocks.
    fn read_gnu_map(&mut self, header: &Header) -> Result<Vec<Extent>, UnpackError> {
        let start = self.offset;
        let mut extents = Vec::new();
        let mut continues = self.check(sparse::parse_gnu_slots(header.sparse_slots(), &mut extents))?;
        while continues {
            self.check_extension_size(self.offset - start)?;
            let parsed = sparse::parse_gnu_slots(self.read_exact(BLOCK_BYTES)?, &mut extents);
            continues = self.check(parsed)?;
        }
        Ok(extents)
    }

    /// Reads the map of PAX sparse format 1.0, which fills the first blocks of the data. It has one
    /// number per line: the count of extents, then each offset and length.
    fn read_inline_map(&mut self) -> Result<Vec<Extent>, UnpackError> {
        let start = self.offset;
        let mut numbers = Vec::new();
        let mut line = Vec::new();
        while self.data_end - self.offset >= BLOCK_BYTES as u64 {
            self.check_extension_size(self.offset - start)?;
            for byte in self.read_exact(BLOCK_BYTES)?.to_vec() {
                if byte != b'\n' {
                    line.push(byte);
                    continue;
                }
                numbers.push(self.check(pax::decimal(&line, "sparse map"))?);
                line.clear();
                if let [count, map @ ..] = numbers.as_slice()
                    && count.checked_mul(2) == Some(map.len() as u64)
                {
                    return self.check(sparse::pair_up(map));
                }
            }
        }
        Err(self.invalid(sparse::INVALID_MAP))
    }

    fn read_exact(&mut self, length: usize) -> Result<&[u8], UnpackError> {
        if self.read_up_to(length)?.len() < length {
            return Err(self.invalid(FormatError::Truncated));
        }
        Ok(&self.buffer[..length])
    }

    /// Reads `length` bytes, which must fit into the buffer. Returns fewer only at the end of the input.
    fn read_up_to(&mut self, length: usize) -> Result<&[u8], UnpackError> {
        let mut filled = 0;
        while filled < length {
            match self.source.read(&mut self.buffer[filled..length]) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(UnpackError::Read(error)),
            }
        }
        self.offset += filled as u64;
        if self.offset > self.max_bytes {
            return Err(UnpackError::TooManyBytes { limit: self.max_bytes });
        }
        Ok(&self.buffer[..filled])
    }

    fn check_extension_size(&self, size: u64) -> Result<(), UnpackError> {
        if size > MAX_EXTENSION_BYTES {
            return Err(self.invalid(FormatError::HeaderTooLarge(MAX_EXTENSION_BYTES)));
        }
        Ok(())
    }

    /// Adds the current offset to a parser's error.
    fn check<T>(&self, parsed: Result<T, FormatError>) -> Result<T, UnpackError> {
        parsed.map_err(|defect| self.invalid(defect))
    }

    fn invalid(&self, defect: FormatError) -> UnpackError {
        UnpackError::Format { offset: self.offset, source: defect }
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Contents { size, extents } = &self.contents;
        let next = extents.get(extents.partition_point(|extent| extent.end() <= self.position));
        let length = match next {
            Some(extent) if extent.offset <= self.position => {
                let chunk = self.read_contents((extent.end() - self.position).min(buffer.len() as u64))?;
                buffer[..chunk.len()].copy_from_slice(chunk);
                chunk.len()
            }
            _ => {
                let hole_end = next.map_or(*size, |extent| extent.offset);
                let length = (hole_end - self.position).min(buffer.len() as u64) as usize;
                buffer[..length].fill(0);
                length
            }
        };
        self.position += length as u64;
        Ok(length)
    }
}

/// Returns whether [`BLOCK_BYTES`] bytes are a header, or the end marker of an empty archive.
#[must_use]
pub fn is_first_block(block: &[u8]) -> bool {
    block == [0; BLOCK_BYTES] || Header::parse(block).is_ok()
}

/// Returns whether the input has ended, or this is a whole block of the end marker.
fn is_end(block: &[u8]) -> bool {
    block.is_empty() || block == [0; BLOCK_BYTES]
}

/// Returns the first name that is not empty.
fn first_present(names: &[&[u8]]) -> Vec<u8> {
    names.iter().find(|name| !name.is_empty()).map(|name| name.to_vec()).unwrap_or_default()
}
