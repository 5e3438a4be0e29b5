//! High-water mark: a small file next to the WAL and the database that records how far the log had
//! reached.
//!
//! A log that lost its tail looks like one that was never longer, and the mark distinguishes the
//! two. A store ahead of its mark is normal, while one behind it has lost data. The file has two
//! slots that are written alternately, each `crc32 | generation | length | envelope`.
//!
//! Invariant: the mark is raised only after the data it covers is durable, and is durably lowered
//! before the log is truncated.

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::Path,
};

use quorate_proto::ids::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::{
    fault::Fence,
    record::{self, LogId, Vote},
};

/// Size of a slot in bytes. Each slot has its own sector, so a torn write cannot affect the other.
const SLOT: usize = 512;
const SLOT_HEADER: usize = 16;

/// The contents of a high-water mark.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MarkRecord {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) vote: Option<Vote>,
    pub(crate) last: Option<LogId>,
}

/// The high-water mark file of an open store.
pub(crate) struct HighWaterMark {
    file: File,
    generation: u64,
    contents: MarkRecord,
    /// Whether the file has unsynced changes.
    dirty: bool,
    /// Raised when the file cannot be written.
    fence: Fence,
}

impl HighWaterMark {
    /// Creates the mark of a new store atomically, because an empty file would look corrupt.
    pub(crate) fn create(path: &Path, cluster: ClusterId, node: NodeId) -> io::Result<Self> {
        let directory =
            path.parent().ok_or_else(|| io::Error::other("the high-water mark path has no parent directory"))?;
        let (file, temporary) = NamedTempFile::new_in(directory)?.into_parts();
        let contents = MarkRecord { cluster, node, vote: None, last: None };
        let mut mark = Self { file, generation: 0, contents, dirty: false, fence: Fence::new() };
        mark.write()?;
        mark.sync()?;
        temporary.persist_noclobber(path)?;
        File::open(directory)?.sync_all()?;
        Ok(mark)
    }

    /// Reads the mark of a store.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let newest = (0..2).filter_map(|slot| read_slot(&file, slot)).max_by_key(|(generation, _)| *generation);
        let (generation, body) = newest
            .ok_or_else(|| record::corruption_error("both slots of the high-water mark are unreadable".to_owned()))?;
        // A killed process or a disk error may have left a lowered mark only in the page cache, and
        // after a power loss it would be ahead of the log. `fsync` skips pages whose writeback
        // failed, so rewrite the slot first.
        let (mut slot, at) = ([0; SLOT], slot_offset(generation));
        file.read_exact_at(&mut slot, at)?;
        file.write_all_at(&slot, at)?;
        file.sync_data()?;
        Ok(Self { file, generation, contents: record::decode(&body)?, dirty: false, fence: Fence::new() })
    }

    /// Attaches the store's fence, which is raised if the mark cannot be written.
    pub(crate) fn with_fence(self, fence: Fence) -> Self {
        Self { fence, ..self }
    }

    /// Returns the current contents.
    pub(crate) const fn contents(&self) -> &MarkRecord {
        &self.contents
    }

    /// Raises or lowers the last log ID. Durable after the next [`HighWaterMark::sync`].
    pub(crate) fn set_last(&mut self, last: Option<LogId>) -> io::Result<()> {
        if self.contents.last != last {
            self.contents.last = last;
            self.write()?;
        }
        Ok(())
    }

    /// Sets the vote, durably.
    pub(crate) fn set_vote(&mut self, vote: Vote) -> io::Result<()> {
        self.contents.vote = Some(vote);
        self.write()?;
        self.sync()
    }

    /// Makes the file durable.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        if self.dirty {
            self.fence.guard_write(self.file.sync_data())?;
            self.dirty = false;
        }
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        self.generation += 1;
        let body = record::encode(&self.contents)?;
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        let mut slot = vec![0; 4];
        slot.extend(self.generation.to_be_bytes());
        slot.extend(length.to_be_bytes());
        slot.extend_from_slice(&body);
        if slot.len() > SLOT {
            return Err(io::Error::other("the high-water mark does not fit in its slot"));
        }
        let crc = crc32fast::hash(&slot[4..]);
        slot[..4].copy_from_slice(&crc.to_be_bytes());
        slot.resize(SLOT, 0);
        self.fence.guard_write(self.file.write_all_at(&slot, slot_offset(self.generation)))?;
        self.dirty = true;
        Ok(())
    }
}

/// Returns the file offset of a generation's slot.
const fn slot_offset(generation: u64) -> u64 {
    (generation % 2) * SLOT as u64
}

/// Returns a slot's generation and envelope, if its checksum is valid.
fn read_slot(file: &File, slot: u64) -> Option<(u64, Vec<u8>)> {
    let mut bytes = [0; SLOT];
    file.read_exact_at(&mut bytes, slot * SLOT as u64).ok()?;
    let (crc, rest) = bytes.split_first_chunk::<4>()?;
    let (generation, rest) = rest.split_first_chunk::<8>()?;
    let (length, rest) = rest.split_first_chunk::<4>()?;
    let length = u32::from_be_bytes(*length) as usize;
    let body = rest.get(..length)?;
    let intact = crc32fast::hash(&bytes[4..SLOT_HEADER + length]) == u32::from_be_bytes(*crc);
    intact.then(|| (u64::from_be_bytes(*generation), body.to_vec()))
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::fault::Fault;

    fn id(index: u64) -> Option<LogId> {
        Some(LogId { term: 1, node: NodeId(1), index })
    }

    #[test]
    fn torn_slot_falls_back_to_previous_value() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mark");
        let mut mark = HighWaterMark::create(&path, ClusterId(1), NodeId(1)).unwrap();
        mark.set_last(id(4)).unwrap();
        mark.set_last(id(5)).unwrap();
        let newest = slot_offset(mark.generation);
        drop(mark);
        assert_eq!(HighWaterMark::open(&path).unwrap().contents().last, id(5));
        OpenOptions::new().write(true).open(&path).unwrap().write_all_at(&[0xaa; 30], newest).unwrap();
        assert_eq!(HighWaterMark::open(&path).unwrap().contents().last, id(4));
    }

    #[test]
    fn open_rewrites_the_possibly_unsynced_slot() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mark");
        let mut mark = HighWaterMark::create(&path, ClusterId(1), NodeId(1)).unwrap();
        mark.set_last(id(5)).unwrap();
        mark.set_last(id(4)).unwrap();
        drop(mark);
        let bytes = std::fs::read(&path).unwrap();
        OpenOptions::new().write(true).open(&path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(HighWaterMark::open(&path).unwrap().contents().last, id(4));
        assert_ne!(std::fs::metadata(&path).unwrap().modified().unwrap(), SystemTime::UNIX_EPOCH);
        assert!(std::fs::read(&path).unwrap() == bytes, "the contents changed");
    }

    #[test]
    fn failed_sync_raises_the_fence() {
        let directory = tempfile::tempdir().unwrap();
        let fence = Fence::new();
        let mark = HighWaterMark::create(&directory.path().join("mark"), ClusterId(1), NodeId(1)).unwrap();
        let mut mark = mark.with_fence(fence.clone());
        // `/dev/null` accepts writes but cannot be synced.
        mark.file = OpenOptions::new().write(true).open("/dev/null").unwrap();
        mark.set_last(id(4)).unwrap();
        assert_eq!(fence.fault(), None);
        assert!(mark.sync().is_err());
        assert!(matches!(fence.fault(), Some(Fault::Disk(_))));
    }

    #[test]
    fn create_is_exclusive_and_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mark");
        HighWaterMark::create(&path, ClusterId(1), NodeId(1)).unwrap();
        assert_eq!(
            HighWaterMark::create(&path, ClusterId(1), NodeId(2)).err().unwrap().kind(),
            io::ErrorKind::AlreadyExists
        );
        assert_eq!(HighWaterMark::open(&path).unwrap().contents().node, NodeId(1));
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1, "a temporary file was left behind");
    }

    #[test]
    fn zeroed_mark_is_corrupt() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mark");
        std::fs::write(&path, [0; 2 * SLOT]).unwrap();
        assert_eq!(HighWaterMark::open(&path).err().map(|error| error.kind()), Some(io::ErrorKind::InvalidData));
    }
}
