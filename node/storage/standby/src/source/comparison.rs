//! The comparison of both nodes' disks with the notes, in shares between which rounds go on.
//!
//! The comparison follows a commit, when the notes describe the pool's disk. A file that pods write to is expected to
//! differ from the notes, so its blocks are only suspects until the next pass has had its chance to report them.

use std::{fs::File, io, mem, ops::Range};

use super::{State, folder::Folder, notes::Note, output::Output};
use crate::{
    blocks::{self, BLOCK_BYTES},
    error::{Context as _, StandbyError},
    protocol::Findings,
    tree::{self, Expectation, Id, Kind, Name},
};

/// The smallest share in bytes.
const MIN_SHARE: u64 = 4 << 20;

/// The place at which a comparison continues.
#[derive(Debug, Default)]
pub(super) struct Position {
    /// The names that lead to a file, the outermost last.
    names: Vec<Name>,
    block: u64,
}

pub(super) struct Comparison<'a, 'o> {
    state: &'a mut State,
    output: &'a mut Output<'o>,
    remaining_bytes: u64,
    differs: bool,
}

impl<'a, 'o> Comparison<'a, 'o> {
    pub(super) fn new(state: &'a mut State, output: &'a mut Output<'o>, shares: u64) -> Self {
        let remaining_bytes = state.total_bytes.div_ceil(shares.max(1)).max(MIN_SHARE);
        Self { state, output, remaining_bytes, differs: false }
    }

    pub(super) fn run(mut self, top: &Folder<'_>, position: &mut Position) -> Result<Findings, StandbyError> {
        let stopped = self.visit_directory(Some(top), Id::TOP, mem::take(position))?;
        let is_complete = stopped.is_none();
        *position = stopped.unwrap_or_default();
        Ok(Findings { differs: self.differs, is_complete, ..Findings::default() })
    }

    /// Compares a directory. Returns the position at which the share has ended, if it has ended below this directory.
    /// `folder` is `None` if the directory has been moved or deleted.
    fn visit_directory(
        &mut self,
        folder: Option<&Folder<'_>>,
        id: Id,
        mut start: Position,
    ) -> Result<Option<Position>, StandbyError> {
        let listing = self.state.notes.read(id)?.into_owned();
        let first = start.names.pop();
        if first.is_none() {
            let hash =
                tree::hash_directory(self.state.hasher, listing.iter().map(|(name, note)| (name, note.held.hash)));
            self.output.send(&Expectation::Directory { id, hash })?;
        }
        for (name, note) in listing.range(first.clone().unwrap_or_default()..) {
            let start = if first.as_ref() == Some(name) { mem::take(&mut start) } else { Position::default() };
            let stopped = match note.held.id.kind {
                _ if self.remaining_bytes == 0 => Some(start),
                Kind::Directory => {
                    let inner = folder.map(|folder| folder.reenter(name, note.held.id)).transpose()?.flatten();
                    self.visit_directory(inner.as_ref(), note.held.id, start)?
                }
                Kind::File => self.visit_file(folder, name, note, start.block)?,
                Kind::Special => None,
            };
            if let Some(mut position) = stopped {
                position.names.push(name.clone());
                return Ok(Some(position));
            }
            self.remaining_bytes = self.remaining_bytes.saturating_sub(BLOCK_BYTES);
        }
        Ok(None)
    }

    fn visit_file(
        &mut self,
        folder: Option<&Folder<'_>>,
        name: &Name,
        note: &Note,
        first_block: u64,
    ) -> Result<Option<Position>, StandbyError> {
        let path = folder.map(|folder| folder.path_of(name)).unwrap_or_default();
        let handle = folder.map(|folder| folder.open(name)).transpose()?.flatten();
        let handle = handle.filter(|handle| handle.status.id == note.held.id);
        let file = handle.map(|handle| blocks::open_on_disk(&handle.path())).transpose().context("open", &path)?;
        let mut has_mismatch = false;
        let stopped = self.compare(file.as_ref(), note, first_block, &mut has_mismatch).context("compare", &path)?;
        if let Some(folder) = folder.filter(|_| has_mismatch) {
            let is_unchanged = folder.status(name)?.is_some_and(|status| note.is_current(&status));
            self.differs |= is_unchanged && !self.state.tracker.is_tracking(note.held.id);
        }
        Ok(stopped.map(|block| Position { names: Vec::new(), block }))
    }

    /// Compares a file. Returns the block at which the share has ended, if it has ended in this file.
    fn compare(
        &mut self,
        file: Option<&File>,
        note: &Note,
        first_block: u64,
        has_mismatch: &mut bool,
    ) -> io::Result<Option<u64>> {
        let (id, hasher) = (note.held.id, self.state.hasher);
        if let Some(hash) = note.held.contents {
            let size = note.stamp.map_or(0, |stamp| stamp.size);
            self.remaining_bytes = self.remaining_bytes.saturating_sub(size);
            if let Some(file) = file {
                *has_mismatch = hasher.bytes(self.state.buffer.read_small(file, size)?) != hash;
            }
            self.output.send(&Expectation::SmallFile { id, hash }).map_err(io::Error::other)?;
            return Ok(None);
        }
        let Some(noted) = self.state.notes.hashes(id)? else { return Ok(None) };
        let mut used = noted.used_blocks()?;
        if let Some(file) = file {
            used.extend(blocks::data_ranges(file)?.iter().map(blocks::covering));
        }
        let rest: Range<u64> = first_block..blocks::covering(0..noted.size).end;
        for chunk in used.within(rest).flat_map(blocks::chunks) {
            if self.remaining_bytes == 0 {
                return Ok(Some(chunk.start));
            }
            self.remaining_bytes = self.remaining_bytes.saturating_sub((chunk.end - chunk.start) * BLOCK_BYTES);
            let hashes = noted.read(&chunk)?;
            if let Some(file) = file {
                let found = hasher.blocks(self.state.buffer.read_all(file, noted.size, &chunk)?);
                for ((block, found), _) in
                    chunk.clone().zip(found).zip(&hashes).filter(|((_, found), noted)| found != *noted)
                {
                    *has_mismatch = true;
                    self.state.tracker.suspect(id, block, found);
                }
            }
            let expectation = Expectation::Blocks { id, size: noted.size, first_block: chunk.start, hashes };
            self.output.send(&expectation).map_err(io::Error::other)?;
        }
        Ok(None)
    }
}
