//! The copy on the standby node, which changes in atomic rounds.
//!
//! | Path in its directory | Contents |
//! |---|---|
//! | `round.json` | The last round. Without it, there is no whole copy. |
//! | `whole/ID` | A file of that round, or the entries of a directory |
//! | `new/ID` | A file or a directory that only the next round has. It needs no journal, so a first copy takes its space once. |
//! | `journal` | The next round's operations on `whole` |
//! | `next.json` | The next round, once `new` and `journal` are complete and synced. Its creation is the commit. |
//!
//! Invariant: without `next.json`, `whole` has exactly the last round. With it, applying the journal again gives the next.

mod description;
mod objects;
mod staging;

use std::{
    fs::{self, File},
    io::{self, BufWriter, Read as _, Write as _},
    path::{Path, PathBuf},
};

use quorate_fs::{atomic_file, if_exists};

use self::objects::{Editor, Objects};
use crate::{
    blocks::Hasher,
    error::{Context as _, StandbyError},
    frames,
    protocol::{MAX_SEGMENT, PoolRequest, PoolState, Round},
    tree::{Id, Operation},
};

const ROUND: &str = "round.json";
const NEXT: &str = "next.json";
const JOURNAL: &str = "journal";

/// The copy of some volumes.
pub struct Pool {
    directory: PathBuf,
    whole: Objects,
    new: Objects,
    round: Option<Round>,
    journal_bytes: u64,
    hasher: Hasher,
    /// The file with the pool's description, positioned at the part that has not been requested yet.
    description: Option<File>,
}

/// Reads the last committed round of the pool in a directory, even if the pool must first be recovered to have it.
///
/// # Errors
/// Fails if its file is unreadable.
pub fn last_round(directory: &Path) -> io::Result<Option<Round>> {
    let json = match if_exists(fs::read(directory.join(NEXT)))? {
        None => if_exists(fs::read(directory.join(ROUND)))?,
        next => next,
    };
    Ok(json.map(|json| serde_json::from_slice(&json)).transpose()?)
}

/// Makes the pool in a directory count as empty, before its files are deleted.
///
/// # Errors
/// Fails if a file cannot be removed.
pub fn invalidate(directory: &Path) -> io::Result<()> {
    [ROUND, NEXT].into_iter().try_for_each(|name| atomic_file::remove_durable(&directory.join(name)))
}

impl Pool {
    /// Opens or creates a pool. It completes a round that was committed, and discards the journal of an uncommitted
    /// round.
    ///
    /// # Errors
    /// Fails if its files cannot be read or written.
    pub fn recover(directory: &Path) -> Result<Self, StandbyError> {
        let mut pool = Self {
            directory: directory.to_owned(),
            whole: Objects(directory.join("whole")),
            new: Objects(directory.join("new")),
            round: None,
            journal_bytes: 0,
            hasher: Hasher(0),
            description: None,
        };
        pool.complete().context("recover the copy in", directory)?;
        Ok(pool)
    }

    fn complete(&mut self) -> io::Result<()> {
        for objects in [&self.whole, &self.new] {
            atomic_file::create_directory(&objects.0, 0o700)?;
        }
        self.round = last_round(&self.directory)?;
        if self.directory.join(NEXT).try_exists()? { self.apply() } else { self.remove_journal() }
    }

    /// Answers a request.
    ///
    /// # Errors
    /// Fails if the disk does. The pool must then be recovered.
    pub fn answer(&mut self, request: PoolRequest) -> Result<PoolState, StandbyError> {
        let (mut state, directory) = (PoolState::default(), self.directory.clone());
        match request {
            PoolRequest::Read => {}
            PoolRequest::Open { seed } => self.open(Hasher(seed)).context("read the copy in", &directory)?,
            PoolRequest::Describe => state.description = self.describe().context("describe", &directory)?.into(),
            PoolRequest::Append(segment) => self.append(&segment).context("write to", &directory)?,
            PoolRequest::Commit(round) => self.commit(round).context("commit a round in", &directory)?,
            PoolRequest::Compare(segment) => {
                let differs = description::differs(&self.whole, self.hasher, &segment);
                state.differs = differs.context("read the copy in", &directory)?;
            }
            PoolRequest::Discard => self.discard().context("free the space in", &directory)?,
            PoolRequest::Stage { .. } if self.round.is_none() => return Err(StandbyError::NoCopy),
            PoolRequest::Stage { volume, directory } => {
                state.omission = staging::stage(&self.whole, &volume, &directory)?;
            }
        }
        Ok(PoolState { round: self.round.clone(), journal_bytes: self.journal_bytes, ..state })
    }

    fn open(&mut self, hasher: Hasher) -> io::Result<()> {
        self.remove_journal()?;
        if self.round.is_none() {
            self.whole.clear()?;
        }
        // An unfinished round may have given files second names.
        self.whole.sweep()?;
        let mut file = tempfile::tempfile_in(&self.directory)?;
        description::write(&self.whole, &self.new, hasher, &mut file)?;
        (self.hasher, self.description) = (hasher, Some(file));
        Ok(())
    }

    fn describe(&mut self) -> io::Result<Vec<u8>> {
        let mut part = Vec::new();
        if let Some(file) = &self.description
            && file.take(MAX_SEGMENT as u64).read_to_end(&mut part)? == 0
        {
            self.description = None;
        }
        Ok(part)
    }

    fn append(&mut self, segment: &[u8]) -> io::Result<()> {
        let journal = File::options().append(true).create(true).open(self.directory.join(JOURNAL))?;
        let (mut writer, mut editor) = (BufWriter::new(&journal), Editor::new(&self.new));
        // Most operations concern the same file as the previous operation, so the last lookup is cached.
        let mut last: Option<(Id, bool)> = None;
        for operation in frames::read::<Operation>(segment) {
            let operation = operation?;
            let is_journalled = match operation {
                Operation::Inherit { file, predecessor } => {
                    editor.finish()?;
                    last = None;
                    self.whole.inherit(&self.new, file, predecessor)?;
                    continue;
                }
                Operation::Sweep => true,
                Operation::Create(id)
                | Operation::SetEntry { directory: id, .. }
                | Operation::Resize { file: id, .. }
                | Operation::Write { file: id, .. }
                | Operation::Erase { file: id, .. } => match last {
                    Some((known, is_whole)) if known == id => is_whole,
                    _ => last.insert((id, self.whole.has(id)?)).1,
                },
            };
            if is_journalled { frames::write(&mut writer, &operation)? } else { editor.apply(operation)? }
        }
        editor.finish()?;
        writer.flush()?;
        self.journal_bytes = journal.metadata()?.len();
        Ok(())
    }

    fn commit(&mut self, round: Round) -> io::Result<()> {
        self.prepare_commit(round)?;
        self.apply()
    }

    /// Takes the round to the point from which a recovery completes it.
    pub(crate) fn prepare_commit(&mut self, round: Round) -> io::Result<()> {
        self.sync()?;
        atomic_file::write_durable(&self.directory.join(NEXT), &serde_json::to_vec(&round)?)?;
        self.round = Some(round);
        Ok(())
    }

    fn apply(&mut self) -> io::Result<()> {
        for id in self.new.ids()? {
            fs::rename(self.new.path(id), self.whole.path(id))?;
        }
        let (mut editor, mut needs_sweep) = (Editor::durable(&self.whole), false);
        for operation in if_exists(frames::read_file(&self.directory.join(JOURNAL)))?.into_iter().flatten() {
            let operation = operation?;
            needs_sweep |= operation == Operation::Sweep;
            editor.apply(operation)?;
        }
        editor.finish()?;
        self.sync()?;
        let round = self.directory.join(ROUND);
        fs::rename(self.directory.join(NEXT), &round)?;
        atomic_file::sync_parent(&round)?;
        self.remove_journal()?;
        if needs_sweep { self.whole.sweep() } else { Ok(()) }
    }

    fn discard(&mut self) -> io::Result<()> {
        self.remove_journal()?;
        self.new.clear()
    }

    fn remove_journal(&mut self) -> io::Result<()> {
        self.journal_bytes = 0;
        if_exists(fs::remove_file(self.directory.join(JOURNAL))).map(drop)
    }

    /// Syncs the whole file system, which costs less than a sync of each file of a round.
    fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(File::open(&self.directory)?)?)
    }
}
