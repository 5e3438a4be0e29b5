//! The tracker, for a program that keeps a copy of large files by itself.

use std::{
    fs::File,
    io,
    ops::Range,
    os::{fd::BorrowedFd, unix::fs::MetadataExt as _},
};

use crate::{
    blocks::{self, BLOCK_BYTES},
    ranges::Ranges,
    tracker::Tracker,
    tree::{Id, Kind},
};

/// Finds the parts of files that may have changed between two passes over them.
pub struct WrittenRanges {
    tracker: Tracker,
    pass: u64,
}

/// What is known of a file.
#[derive(Debug, PartialEq, Eq)]
pub enum FileChanges {
    /// The file is not tracked. Any byte may have changed, and the same holds in the next pass.
    Untracked,
    /// Any byte may have changed, but the file is tracked from now on.
    Started,
    /// Only these bytes can differ from what was read after the last observation.
    Changed(Vec<Range<u64>>),
}

impl WrittenRanges {
    /// Creates a tracker. `name` must differ from that of any other tracker on this machine.
    #[must_use]
    pub const fn new(name: u64) -> Self {
        Self { tracker: Tracker::new(true, name), pass: 0 }
    }

    /// Starts a pass, in which each file is observed at most once.
    pub fn begin_pass(&mut self) {
        self.pass += 1;
        self.tracker.begin_pass(self.pass);
    }

    /// Observes a file before it is read. `key` distinguishes several copies of the same file, and `directory` must be
    /// on the file's file system.
    ///
    /// # Errors
    /// Fails if the file cannot be written back or mapped.
    pub fn observe(&mut self, key: u64, file: &File, directory: BorrowedFd<'_>) -> io::Result<FileChanges> {
        let metadata = file.metadata()?;
        let id = Id { origin: key, inode: metadata.ino(), kind: Kind::File };
        let observation = self.tracker.observe(id, file, directory, true)?;
        let Some(data) = observation.data else { return Ok(FileChanges::Untracked) };
        let Some(mut changed) = observation.written else { return Ok(FileChanges::Started) };
        // A write into a hole leaves no trace if it is undone before it reaches the disk, but may have been read.
        changed.extend(holes(&data, blocks::covering(0..metadata.len()).end));
        let bytes = changed.iter().map(|blocks| blocks.start * BLOCK_BYTES..blocks.end * BLOCK_BYTES);
        Ok(FileChanges::Changed(bytes.collect()))
    }

    /// Ends the read of a file. What has moved meanwhile counts as changed in the next pass, even if it moves back.
    ///
    /// # Errors
    /// Fails if the file cannot be mapped.
    pub fn end_read(&mut self, key: u64, file: &File) -> io::Result<()> {
        let id = Id { origin: key, inode: file.metadata()?.ino(), kind: Kind::File };
        self.tracker.review_read(id, file, &Ranges::default())
    }
}

/// Returns the blocks below `end` that have no data.
fn holes(data: &Ranges, end: u64) -> Vec<Range<u64>> {
    let (mut holes, mut start) = (Vec::new(), 0);
    for blocks in data.within(0..end) {
        holes.push(start..blocks.start);
        start = blocks.end;
    }
    holes.push(start..end);
    holes
}
