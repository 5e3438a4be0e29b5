//! The mark: a small file beside log and database that says how far the log had come.
//!
//! A log that was cut short looks like one that never was longer. The mark tells them apart: a store that is newer than its mark is normal,
//! one that is older has lost data. The file has two slots, written in turn, `crc32 | generation | length | envelope`.
//!
//! Invariant: the mark is raised only after what it speaks of is durable, and lowered, durably, before the log is cut.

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
    integrity::fault::Fence,
    record::{self, LogId, Vote},
};

/// Bytes of a slot. Each has a sector of its own, so that a torn write spares the other.
const SLOT: usize = 512;
const SLOT_HEADER: usize = 16;

/// What a mark says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Level {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) vote: Option<Vote>,
    pub(crate) last: Option<LogId>,
}

/// The mark of a store that is open.
pub(crate) struct Mark {
    file: File,
    generation: u64,
    level: Level,
    /// Whether the file holds something that is not durable.
    moved: bool,
    /// Is raised when the file cannot be written.
    fence: Fence,
}

impl Mark {
    /// Makes the mark of a new store. It is there whole or not at all: one that says nothing would pass for damage.
    pub(crate) fn create(path: &Path, cluster: ClusterId, node: NodeId) -> io::Result<Self> {
        let directory = path.parent().ok_or_else(|| io::Error::other("a mark is in a directory"))?;
        let (file, draft) = NamedTempFile::new_in(directory)?.into_parts();
        let level = Level { cluster, node, vote: None, last: None };
        let mut mark = Self { file, generation: 0, level, moved: false, fence: Fence::new() };
        mark.write()?;
        mark.sync()?;
        draft.persist_noclobber(path)?;
        File::open(directory)?.sync_all()?;
        Ok(mark)
    }

    /// Reads the mark of a store.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let newest = (0..2).filter_map(|slot| intact(&file, slot)).max_by_key(|(generation, _)| *generation);
        let (generation, body) = newest.ok_or_else(|| record::damaged("neither slot can be read".to_owned()))?;
        // A process that was killed, or that its disk failed, may have lowered it in memory alone: after a power cut, it would say more than the
        // log. A sync passes over what could not be written before, unless that is written again.
        let (mut slot, at) = ([0; SLOT], place(generation));
        file.read_exact_at(&mut slot, at)?;
        file.write_all_at(&slot, at)?;
        file.sync_data()?;
        Ok(Self { file, generation, level: record::decode(&body)?, moved: false, fence: Fence::new() })
    }

    /// The same, of a store that takes no part any more once its mark cannot be written.
    pub(crate) fn behind(self, fence: Fence) -> Self {
        Self { fence, ..self }
    }

    /// What it says.
    pub(crate) const fn level(&self) -> &Level {
        &self.level
    }

    /// Raises or lowers the last log id; durable after the next [`Mark::sync`].
    pub(crate) fn set_last(&mut self, last: Option<LogId>) -> io::Result<()> {
        if self.level.last != last {
            self.level.last = last;
            self.write()?;
        }
        Ok(())
    }

    /// Sets the vote, durably.
    pub(crate) fn set_vote(&mut self, vote: Vote) -> io::Result<()> {
        self.level.vote = Some(vote);
        self.write()?;
        self.sync()
    }

    /// Makes the file durable.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        if self.moved {
            self.fence.written(self.file.sync_data())?;
            self.moved = false;
        }
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        self.generation += 1;
        let body = record::encode(&self.level)?;
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        let mut slot = vec![0; 4];
        slot.extend(self.generation.to_be_bytes());
        slot.extend(length.to_be_bytes());
        slot.extend_from_slice(&body);
        if slot.len() > SLOT {
            return Err(io::Error::other("a mark does not fit its slot"));
        }
        let crc = crc32fast::hash(&slot[4..]);
        slot[..4].copy_from_slice(&crc.to_be_bytes());
        slot.resize(SLOT, 0);
        self.fence.written(self.file.write_all_at(&slot, place(self.generation)))?;
        self.moved = true;
        Ok(())
    }
}

/// Where in the file a generation is.
const fn place(generation: u64) -> u64 {
    (generation % 2) * SLOT as u64
}

/// The generation and the envelope of a slot whose checksum is right.
fn intact(file: &File, slot: u64) -> Option<(u64, Vec<u8>)> {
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
    use crate::integrity::fault::Fault;

    fn id(index: u64) -> Option<LogId> {
        Some(LogId { term: 1, node: NodeId(1), index })
    }

    #[test]
    fn a_mark_with_a_torn_slot_still_says_what_it_said_before() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mark");
        let mut mark = Mark::create(&path, ClusterId(1), NodeId(1)).unwrap();
        mark.set_last(id(4)).unwrap();
        mark.set_last(id(5)).unwrap();
        let newest = place(mark.generation);
        drop(mark);
        assert_eq!(Mark::open(&path).unwrap().level().last, id(5));
        OpenOptions::new().write(true).open(&path).unwrap().write_all_at(&[0xaa; 30], newest).unwrap();
        assert_eq!(Mark::open(&path).unwrap().level().last, id(4));
    }

    #[test]
    fn what_a_mark_says_perhaps_in_memory_alone_is_written_before_anybody_relies_on_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mark");
        let mut mark = Mark::create(&path, ClusterId(1), NodeId(1)).unwrap();
        mark.set_last(id(5)).unwrap();
        mark.set_last(id(4)).unwrap();
        drop(mark);
        let bytes = std::fs::read(&path).unwrap();
        OpenOptions::new().write(true).open(&path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(Mark::open(&path).unwrap().level().last, id(4));
        assert_ne!(std::fs::metadata(&path).unwrap().modified().unwrap(), SystemTime::UNIX_EPOCH);
        assert!(std::fs::read(&path).unwrap() == bytes, "it was changed");
    }

    #[test]
    fn a_store_whose_mark_cannot_be_made_durable_takes_no_part_any_more_though_nothing_is_asked_of_it() {
        let directory = tempfile::tempdir().unwrap();
        let fence = Fence::new();
        let mark = Mark::create(&directory.path().join("mark"), ClusterId(1), NodeId(1)).unwrap();
        let mut mark = mark.behind(fence.clone());
        // Takes what is written, and cannot be synced.
        mark.file = OpenOptions::new().write(true).open("/dev/null").unwrap();
        mark.set_last(id(4)).unwrap();
        assert_eq!(fence.fault(), None);
        assert!(mark.sync().is_err());
        assert!(matches!(fence.fault(), Some(Fault::Disk(_))));
    }

    #[test]
    fn a_mark_is_made_once_and_leaves_no_draft() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mark");
        Mark::create(&path, ClusterId(1), NodeId(1)).unwrap();
        assert_eq!(Mark::create(&path, ClusterId(1), NodeId(2)).err().unwrap().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(Mark::open(&path).unwrap().level().node, NodeId(1));
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1, "a draft of it is left");
    }

    #[test]
    fn a_mark_of_which_nothing_is_left_is_damage() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mark");
        std::fs::write(&path, [0; 2 * SLOT]).unwrap();
        assert_eq!(Mark::open(&path).err().map(|error| error.kind()), Some(io::ErrorKind::InvalidData));
    }
}
