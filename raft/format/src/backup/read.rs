//! Streaming backup reader with checksum verification.
//!
//! Invariant: a summary is returned only after the last byte was read and every checksum matched.

use std::{
    collections::BTreeMap,
    io::{self, Read},
};

use bytes::Bytes;
use quorate_proto::kv::{
    key::Key,
    txn::{Revision, Versioned},
};
use ring::digest::{Context, SHA256};

use super::{BackupError, BackupOrigin, DIGEST_LEN, Header, MAGIC, VERSION, classify_error, fill};
use crate::{
    Column, KeyVersion, record,
    rows::{self, BLOCK, BLOCK_HEADER, Row, Rows},
    version,
};

/// A backup whose header has been read, but whose rows have not.
pub struct Backup<R> {
    origin: BackupOrigin,
    /// The rows of `sm_meta`, and one with the format version.
    pub meta: Vec<(Vec<u8>, Bytes)>,
    rows: Rows<BackupBlockReader<R>>,
}

/// Summary of a backup that was read completely.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupSummary {
    /// The source of the backup.
    pub origin: BackupOrigin,
    /// Total number of objects.
    pub objects: u64,
    /// Number of objects per resource, such as `pods` or `deployments.apps`.
    pub resources: BTreeMap<String, u64>,
    /// File size in bytes.
    pub bytes: u64,
    /// The trailing SHA-256 digest of all preceding bytes.
    pub sum: [u8; DIGEST_LEN],
}

impl<R: Read> Backup<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// Fails if the file is not a backup or its header is corrupt.
    pub fn open(source: R) -> Result<Self, BackupError> {
        let blocks = BackupBlockReader::begin(source)?;
        let (Header::V1(origin, meta), rows) = rows::read(blocks).map_err(classify_error)?;
        version::check_snapshot(&meta).map_err(|error| match error.kind() {
            io::ErrorKind::Unsupported => BackupError::OtherFormat(error.to_string()),
            _ => classify_error(error),
        })?;
        let revision = meta.iter().find(|(name, _)| name == b"rev").map(|(_, row)| record::decode::<Revision>(row));
        match revision.transpose().map_err(classify_error)? {
            Some(revision) if revision == origin.revision => Ok(Self { origin, meta, rows }),
            _ => Err(BackupError::Malformed("the header has inconsistent revisions".to_owned())),
        }
    }

    /// Returns the origin from the header. It is verified only once the whole file has been read.
    pub const fn origin(&self) -> &BackupOrigin {
        &self.origin
    }

    /// Reads the rest of the backup and calls `each` for every object.
    ///
    /// # Errors
    /// Fails if any part is corrupt or missing. The caller must then discard the objects it
    /// received.
    pub fn objects(self, mut each: impl FnMut(Key, Versioned)) -> Result<BackupSummary, BackupError> {
        self.rows(|rows, counter| {
            for row in rows {
                if let Some((key, versioned)) = counter.object(&row?)? {
                    each(key, versioned);
                }
            }
            Ok(())
        })
    }

    /// Passes the rows to `take`, then returns the summary.
    pub fn rows(
        mut self,
        take: impl FnOnce(&mut dyn Iterator<Item = io::Result<Row>>, &mut ObjectCounter) -> io::Result<()>,
    ) -> Result<BackupSummary, BackupError> {
        let mut counter = ObjectCounter::default();
        take(&mut self.rows, &mut counter).map_err(classify_error)?;
        let blocks = self.rows.into_blocks();
        let sum = blocks.sum.ok_or(BackupError::Truncated(blocks.at))?;
        let ObjectCounter { objects, resources } = counter;
        Ok(BackupSummary { origin: self.origin, objects, resources, bytes: blocks.at, sum })
    }
}

/// Counts objects.
#[derive(Default)]
pub struct ObjectCounter {
    objects: u64,
    resources: BTreeMap<String, u64>,
}

impl ObjectCounter {
    /// Counts and decodes a row if it holds the current version of an object.
    pub fn object(&mut self, row: &Row) -> io::Result<Option<(Key, Versioned)>> {
        if row.column != Column::Current {
            return Ok(None);
        }
        let key = record::stored_key(&row.key)?;
        let current: KeyVersion = record::decode(&row.value)?;
        let resource = match key.group() {
            "" => key.resource().to_owned(),
            group => format!("{}.{group}", key.resource()),
        };
        self.objects += 1;
        *self.resources.entry(resource).or_default() += 1;
        Ok(Some((key, current.versioned())))
    }
}

/// Reads the concatenated contents of a backup's blocks. Each block is verified before any of it is
/// returned.
struct BackupBlockReader<R> {
    source: R,
    digest: Context,
    /// Bytes read so far.
    at: u64,
    block: Bytes,
    /// The trailing digest, once it has been read and verified.
    sum: Option<[u8; DIGEST_LEN]>,
}

impl<R: Read> BackupBlockReader<R> {
    fn begin(source: R) -> Result<Self, BackupError> {
        let mut blocks = Self { source, digest: Context::new(&SHA256), at: 0, block: Bytes::new(), sum: None };
        let mut magic = [0; MAGIC.len()];
        let mut known = 0;
        // Compare byte by byte, so that a short unrelated file is not reported as a truncated
        // backup.
        while known < magic.len() {
            fill(&mut blocks.source, &mut magic[known..=known], known as u64)?;
            if magic[known] != MAGIC[known] {
                return Err(BackupError::NotABackup);
            }
            known += 1;
        }
        blocks.record_read(&magic);
        let mut version = [0];
        blocks.fill(&mut version)?;
        if version == [VERSION] { Ok(blocks) } else { Err(BackupError::Version(version[0])) }
    }

    fn record_read(&mut self, bytes: &[u8]) {
        self.digest.update(bytes);
        self.at += bytes.len() as u64;
    }

    fn fill(&mut self, buffer: &mut [u8]) -> Result<(), BackupError> {
        fill(&mut self.source, buffer, self.at)?;
        self.record_read(buffer);
        Ok(())
    }

    /// Reads the next block. Returns an empty block at the end.
    fn read_block(&mut self) -> Result<Bytes, BackupError> {
        let mut header = [0; BLOCK_HEADER];
        self.fill(&mut header)?;
        let [l0, l1, l2, l3, c0, c1, c2, c3] = header;
        let (length, crc) = (u32::from_be_bytes([l0, l1, l2, l3]) as usize, u32::from_be_bytes([c0, c1, c2, c3]));
        if length > BLOCK {
            return Err(BackupError::Corrupt(self.at));
        }
        if length == 0 {
            return self.read_trailer().map(|()| Bytes::new());
        }
        let mut block = vec![0; length];
        self.fill(&mut block)?;
        if crc32fast::hash(&block) == crc { Ok(block.into()) } else { Err(BackupError::Corrupt(self.at)) }
    }

    /// Verifies the digest and checks that no data follows it.
    fn read_trailer(&mut self) -> Result<(), BackupError> {
        let expected = self.digest.clone().finish();
        let mut sum = [0; DIGEST_LEN];
        self.fill(&mut sum)?;
        if sum != expected.as_ref() {
            return Err(BackupError::Corrupt(self.at));
        }
        match fill(&mut self.source, &mut [0], self.at) {
            Err(BackupError::Truncated(_)) => {}
            Err(error) => return Err(error),
            Ok(()) => return Err(BackupError::TrailingData(self.at)),
        }
        self.sum = Some(sum);
        Ok(())
    }
}

impl<R: Read> Read for BackupBlockReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.block.is_empty() && self.sum.is_none() {
            self.block = self.read_block().map_err(io::Error::other)?;
        }
        let count = buffer.len().min(self.block.len());
        buffer[..count].copy_from_slice(&self.block.split_to(count));
        Ok(count)
    }
}
