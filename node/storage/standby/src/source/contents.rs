//! The transfer of a file's contents: the whole of a small file, and the blocks of a large file whose hashes are new.

use std::{fs::File, io, ops::Range};

use bytes::Bytes;
use rustix::fs::{Advice, fadvise};

use super::{
    State,
    folder::{Folder, Handle},
    notes::Hashes,
    output::Output,
};
use crate::{
    blocks::{self, BLOCK, BLOCK_BYTES, SMALL_FILE, ZEROS},
    error::{Context as _, StandbyError},
    protocol::Findings,
    ranges::Ranges,
    tracker::{self, Observation},
    tree::{HeldEntry, Id, Operation},
};

/// A file that may have changed.
pub(super) struct Change<'a> {
    pub(super) folder: &'a Folder<'a>,
    pub(super) name: &'a [u8],
    pub(super) handle: &'a Handle,
    /// The hash of the pool's copy of the file, if the copy is a small file.
    pub(super) contents: Option<u64>,
    pub(super) predecessor: Option<HeldEntry>,
    /// Whether the file's stamp is old enough that any later change will change the stamp.
    pub(super) may_settle: bool,
    /// Whether the file is likely to change again.
    pub(super) is_busy: bool,
}

pub(super) struct SentFile {
    /// The hash of a small file.
    pub(super) contents: Option<u64>,
    /// Whether blocks of a large file were new.
    pub(super) has_differed: bool,
    /// Whether the file had no dirty page when it was read.
    pub(super) is_clean: bool,
}

struct Transfer<'a, 'o> {
    state: &'a mut State,
    output: &'a mut Output<'o>,
    findings: &'a mut Findings,
    file: File,
    id: Id,
    size: u64,
}

pub(super) fn send(
    state: &mut State,
    output: &mut Output<'_>,
    change: &Change<'_>,
    findings: &mut Findings,
) -> Result<SentFile, StandbyError> {
    let (id, size) = (change.handle.status.id, change.handle.status.stamp.size);
    let sent = blocks::open(&change.handle.path()).and_then(|file| {
        // A write through a memory mapping changes the stamp only if its page has been written back since the previous
        // write.
        let is_clean = change.may_settle && tracker::write_back(&file)?;
        let mut transfer = Transfer { state, output, findings, file, id, size };
        Ok(match size <= SMALL_FILE {
            true => SentFile { contents: Some(transfer.small_file(change)?), has_differed: false, is_clean },
            false => SentFile { contents: None, has_differed: transfer.large_file(change)?, is_clean },
        })
    });
    sent.context("copy", &change.folder.path_of(change.name))
}

impl Transfer<'_, '_> {
    /// Sends a small file unless the pool has its contents, and returns the file's hash.
    fn small_file(&mut self, change: &Change<'_>) -> io::Result<u64> {
        let data = Bytes::copy_from_slice(self.state.buffer.read_small(&self.file, self.size)?);
        let hash = self.state.hasher.bytes(&data);
        self.findings.read_bytes += self.size;
        if change.contents != Some(hash) {
            self.state.notes.remove_hashes(self.id)?;
            self.state.tracker.forget(self.id);
            if let Some(predecessor) = change.predecessor.filter(|held| held.contents == Some(hash)) {
                self.send(&Operation::Inherit { file: self.id, predecessor: predecessor.id })?;
            } else {
                self.send(&Operation::Create(self.id))?;
                self.send(&Operation::Write { file: self.id, offset: 0, data })?;
            }
        }
        Ok(hash)
    }

    /// Sends the changed blocks of a large file, and returns whether there were any.
    fn large_file(&mut self, change: &Change<'_>) -> io::Result<bool> {
        let mut hashes = self.open_hashes(change)?;
        let resized = hashes.size.min(self.size)..hashes.size.max(self.size);
        if !resized.is_empty() {
            self.send(&Operation::Resize { file: self.id, size: self.size })?;
            hashes.resize(self.size)?;
        }
        let observed = self.state.tracker.observe(self.id, &self.file, change.folder.base(), change.is_busy);
        let Observation { data, written, suspects } = observed?;
        let data = match data {
            Some(data) => data,
            None => blocks::data_ranges(&self.file)?.iter().map(blocks::covering).collect(),
        };
        let candidates = if let Some(mut written) = written {
            self.findings.tracked_files += 1;
            // Reading ahead would fetch many times as much from a cold disk.
            fadvise(&self.file, 0, None, Advice::Random)?;
            if !resized.is_empty() {
                written.insert(blocks::covering(resized.start..resized.start + 1));
                written.extend(data.within(blocks::covering(resized)));
            }
            written
        } else {
            hashes.used_blocks()?.iter().chain(data.iter()).collect()
        };
        let mut differed = Ranges::default();
        let all = blocks::covering(0..self.size);
        for chunk in candidates.within(all.clone()).flat_map(blocks::chunks) {
            self.update(&hashes, &chunk, &data, &mut differed)?;
        }
        self.state.tracker.review_read(self.id, &self.file, &differed)?;
        for (block, seen) in suspects.into_iter().filter(|(block, _)| all.contains(block)) {
            let chunk = block..block + 1;
            let current = self.state.hasher.block(self.state.buffer.read_all(&self.file, self.size, &chunk)?);
            self.findings.differs |= current == seen && hashes.read(&chunk)? != [seen];
        }
        Ok(differed.count() > 0)
    }

    /// Returns the block hashes of the pool's copy of the file. If the pool lacks the file, creates the file there
    /// first.
    fn open_hashes(&mut self, change: &Change<'_>) -> io::Result<Hashes> {
        if let Some(hashes) = self.state.notes.hashes(self.id)? {
            return Ok(hashes);
        }
        self.state.tracker.forget(self.id);
        if let Some(predecessor) = change.predecessor.map(|held| held.id)
            && self.state.notes.pass_on_hashes(predecessor, self.id)?
        {
            self.send(&Operation::Inherit { file: self.id, predecessor })?;
            return self.open_hashes(change);
        }
        self.send(&Operation::Create(self.id))?;
        self.state.notes.create_hashes(self.id)
    }

    /// Sends the blocks of a chunk whose hashes are new, and adds them to `differed`.
    fn update(&mut self, hashes: &Hashes, chunk: &Range<u64>, data: &Ranges, differed: &mut Ranges) -> io::Result<()> {
        let bytes = self.state.buffer.read(&self.file, self.size, chunk, data)?;
        self.findings.read_bytes += bytes.len() as u64;
        let (new, old) = (self.state.hasher.blocks(bytes), hashes.read(chunk)?);
        if new == old {
            return Ok(());
        }
        // For each block, `None` if it has not changed, and otherwise whether it has only zeros.
        let changes: Vec<Option<bool>> =
            new.iter().zip(old).map(|(new, old)| (*new != old).then_some(*new == ZEROS)).collect();
        let (mut offset, mut rest) = (chunk.start * BLOCK_BYTES, bytes);
        for run in changes.chunk_by(|first, second| first == second) {
            let (blocks, after) = rest.split_at(run.len() * BLOCK);
            let (file, length) = (self.id, blocks.len() as u64);
            let operation = run[0].map(|is_zeros| match is_zeros {
                true => Operation::Erase { file, offset, length },
                false => {
                    let within_file = blocks::length(&(offset..self.size.min(offset + length)));
                    Operation::Write { file, offset, data: Bytes::copy_from_slice(&blocks[..within_file]) }
                }
            });
            differed.extend(run[0].map(|_| blocks::covering(offset..offset + length)));
            operation.iter().try_for_each(|operation| self.output.send(operation)).map_err(io::Error::other)?;
            (offset, rest) = (offset + length, after);
        }
        hashes.write(chunk.start, &new)
    }

    fn send(&mut self, operation: &Operation) -> io::Result<()> {
        self.output.send(operation).map_err(io::Error::other)
    }
}
