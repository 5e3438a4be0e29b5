//! The primary's side of a standby: what the pool has, and the passes that find how the volumes differ from it.
//!
//! The source's notes are on disk, except for the notes on directories that have changed recently, so its memory does
//! not grow with files that do not change. The notes do not outlast the process. The next process starts from the
//! pool's description.
//!
//! Invariant: the notes describe the pool as it will be once it has all segments that were sent.

mod comparison;
mod contents;
mod folder;
mod notes;
mod output;
mod pass;

use std::{collections::BTreeSet, fs::File, io, path::Path, sync::Arc};

use bytes::Bytes;
use quorate_proto::clock::Clock;

pub(crate) use self::folder::MAX_DEPTH;
use self::{
    comparison::{Comparison, Position},
    folder::Folder,
    notes::Notes,
    output::Output,
    pass::Pass,
};
use crate::{
    blocks::{Buffer, Hasher},
    error::{Context as _, StandbyError},
    protocol::{Findings, Scope, SourceRequest, SourceSettings, Volume},
    tracker::Tracker,
    tree::{Id, Operation},
};

/// The directory that a file system check fills. A volume that has only this directory counts as empty.
const LOST_AND_FOUND: &[u8] = b"lost+found";

/// The reader of some volumes.
pub struct Source {
    settings: SourceSettings,
    state: State,
    /// The volumes that had files at the last commit.
    filled: BTreeSet<String>,
    /// Where the next comparison continues.
    position: Position,
}

/// What the passes share.
struct State {
    notes: Notes,
    tracker: Tracker,
    hasher: Hasher,
    clock: Arc<dyn Clock>,
    buffer: Buffer,
    /// The number of the current or last pass.
    pass: u64,
    /// The total size of the entries at the last pass with the scope `All`. Each entry counts as at least a block.
    total_bytes: u64,
    /// Whether an entry has gone since the last commit.
    needs_sweep: bool,
}

impl Source {
    /// Starts from the description of a pool. `scratch` is an empty directory for the notes.
    ///
    /// # Errors
    /// Fails if the notes cannot be written.
    pub fn new(
        settings: SourceSettings,
        scratch: &Path,
        description: File,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, StandbyError> {
        let state = State {
            notes: Notes::from_description(scratch, description).context("write the notes in", scratch)?,
            tracker: Tracker::new(settings.tracks_writes, settings.seed),
            hasher: Hasher(settings.seed),
            clock,
            buffer: Buffer::default(),
            pass: 0,
            total_bytes: 0,
            needs_sweep: false,
        };
        let mut source = Self { settings, state, filled: BTreeSet::new(), position: Position::default() };
        if !source.settings.is_restored {
            source.note_filled()?;
        }
        Ok(source)
    }

    /// Answers a request that follows the start, and passes its segments to `send`.
    ///
    /// # Errors
    /// Fails if a volume cannot be read. The notes are then incomplete, so the source must end.
    pub fn answer(
        &mut self,
        request: &SourceRequest,
        send: &mut dyn FnMut(Bytes) -> io::Result<()>,
    ) -> Result<Findings, StandbyError> {
        let mut output = Output::new(send);
        let top = Folder::top(&self.settings);
        let findings = match *request {
            SourceRequest::Pass(scope) => self.pass(scope, &mut output)?,
            SourceRequest::Confirm => {
                Findings { differs: !pass::is_rest_unchanged(&self.state, Some(&top), Id::TOP)?, ..Findings::default() }
            }
            SourceRequest::Committed => {
                self.forget_deleted()?;
                self.note_filled()?;
                Findings::default()
            }
            SourceRequest::Compare { shares } => {
                Comparison::new(&mut self.state, &mut output, shares).run(&top, &mut self.position)?
            }
            SourceRequest::Describe(_) | SourceRequest::Start(_) => {
                return Err(StandbyError::Pipe(io::Error::other("the source has been started already")));
            }
        };
        output.flush()?;
        Ok(findings)
    }

    fn pass(&mut self, scope: Scope, output: &mut Output<'_>) -> Result<Findings, StandbyError> {
        self.state.pass += 1;
        self.state.tracker.begin_pass(self.state.pass);
        let mut findings = Pass::new(&mut self.state, output, scope).run(&Folder::top(&self.settings))?;
        // The pool may have files of a round that was never committed, which only a sweep finds.
        if self.state.pass == 1 && !output.is_empty() && !self.state.needs_sweep {
            self.state.needs_sweep = true;
            output.send(&Operation::Sweep)?;
        }
        // A volume with an empty list of files is meant to have none.
        for volume in
            self.settings.volumes.iter().filter(|volume| volume.files.as_ref().is_none_or(|it| !it.is_empty()))
        {
            if self.has_files(volume)?.is_none_or(|has_files| !has_files && self.filled.contains(&volume.name)) {
                findings.emptied = Some(volume.name.clone());
            }
        }
        findings.tracking_error = self.state.tracker.error();
        Ok(findings)
    }

    /// Removes the notes on what the pool's sweep has deleted. A later file with the same ID must not count as known.
    fn forget_deleted(&mut self) -> Result<(), StandbyError> {
        if std::mem::take(&mut self.state.needs_sweep) {
            let remaining = self.state.notes.sweep()?;
            self.state.tracker.retain(|id| remaining.contains(&id));
        }
        Ok(())
    }

    fn note_filled(&mut self) -> Result<(), StandbyError> {
        self.filled.clear();
        for volume in &self.settings.volumes {
            if self.has_files(volume)? == Some(true) {
                self.filled.insert(volume.name.clone());
            }
        }
        Ok(())
    }

    /// Returns whether the notes have files in a volume, or `None` if they lack the volume.
    fn has_files(&self, volume: &Volume) -> Result<Option<bool>, StandbyError> {
        let notes = &self.state.notes;
        let Some(root) = notes.read(Id::TOP)?.get(volume.name.as_bytes()).map(|root| root.held.id) else {
            return Ok(None);
        };
        Ok(Some(notes.read(root)?.keys().any(|name| name != LOST_AND_FOUND)))
    }

    /// Removes a safeguard, so that a test can show that it is needed.
    #[cfg(test)]
    pub(crate) const fn remove(&mut self, safeguard: crate::tracker::Safeguard) {
        self.state.tracker.removed = Some(safeguard);
    }
}
