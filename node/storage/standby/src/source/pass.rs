//! One walk over the volumes, which sends how their entries differ from the notes.
//!
//! A walk over many files takes too long for a freeze. The frozen pass can therefore examine only the busy entries, and
//! a walk after the thaw confirms that none of the other entries had changed.
//!
//! Invariant: an entry that is not settled is busy.

use std::time::Duration;

use super::{
    State,
    contents::{self, Change},
    folder::{Folder, Handle, Stamp},
    notes::{Listing, Note},
    output::Output,
};
use crate::{
    blocks::BLOCK_BYTES,
    error::{Context as _, StandbyError},
    protocol::{Findings, Scope},
    tree::{HeldEntry, Id, Kind, Name, Operation},
};

/// An entry that has changed less than this long ago can change again and keep its stamp. A ctime is coarse, and is set at
/// the start of a write.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The age of a file's ctime from which no write can still be running. A younger file is settled only once a read has
/// found nothing new.
const LONGEST_WRITE: Duration = Duration::from_secs(60);

/// The number of passes for which a changed entry stays busy. These passes take about half an hour.
const BUSY_PASSES: u64 = 500;

/// The number of passes for which a new entry stays busy. Most new entries, such as uploads, never change again.
const NEW_PASSES: u64 = 4;

pub(super) struct Pass<'a, 'o> {
    state: &'a mut State,
    output: &'a mut Output<'o>,
    scope: Scope,
    findings: Findings,
    total_bytes: u64,
}

/// An entry of a directory, with what the notes have under its name.
struct Visit<'v> {
    folder: &'v Folder<'v>,
    directory: Id,
    name: &'v Name,
    note: Option<Note>,
    /// The entry at the same path in the copy of an earlier term.
    predecessor: Option<HeldEntry>,
}

impl<'a, 'o> Pass<'a, 'o> {
    pub(super) fn new(state: &'a mut State, output: &'a mut Output<'o>, scope: Scope) -> Self {
        Self { state, output, scope, findings: Findings::default(), total_bytes: 0 }
    }

    pub(super) fn run(mut self, top: &Folder<'_>) -> Result<Findings, StandbyError> {
        self.visit_directory(top, Id::TOP, None, true)?;
        if self.scope == Scope::All {
            self.state.total_bytes = self.total_bytes;
        }
        Ok(self.findings)
    }

    /// Visits the entries of a directory. Returns the pass until which at least one of them is busy.
    fn visit_directory(
        &mut self,
        folder: &Folder<'_>,
        directory: Id,
        predecessor: Option<Id>,
        has_changed: bool,
    ) -> Result<u64, StandbyError> {
        let taken = self.state.notes.take(directory)?;
        let is_new = taken.is_none();
        if is_new {
            self.output.send(&Operation::Create(directory))?;
        }
        let (mut listing, mut needs_saving) = taken.unwrap_or((Listing::new(), true));
        let earlier =
            predecessor.map(|id| self.state.notes.read(id).map(|listing| listing.into_owned())).transpose()?;

        for name in self.due_names(folder, &listing, has_changed || is_new)? {
            let note = listing.get(&name).copied();
            let predecessor = earlier.as_ref().and_then(|earlier| earlier.get(&name)).or(note.as_ref());
            let predecessor = predecessor.map(|note| note.held).filter(|held| held.is_inheritable);
            let next = match folder.includes(&name) {
                true => self.visit(&Visit { folder, directory, name: &name, note, predecessor })?,
                false => None,
            };
            needs_saving |= next != note;
            if let Some(next) = next {
                listing.insert(name, next);
            } else if listing.remove(&name).is_some() {
                self.output.send(&Operation::SetEntry { directory, name, entry: None })?;
                self.request_sweep()?;
            }
        }
        let busy_until = listing.values().map(|note| note.busy_until).max().unwrap_or_default();
        let is_busy = busy_until > self.state.pass;
        if is_busy || needs_saving {
            self.state.notes.put(directory, listing, is_busy)?;
        }
        Ok(busy_until)
    }

    /// Returns the names that this pass examines, including the names of entries that are gone.
    fn due_names(&self, folder: &Folder<'_>, listing: &Listing, has_changed: bool) -> Result<Vec<Name>, StandbyError> {
        let is_due = |note: &Note| self.scope == Scope::All || note.busy_until > self.state.pass;
        if !has_changed && !folder.has_given_paths() {
            return Ok(listing.iter().filter(|(_, note)| is_due(note)).map(|(name, _)| name.clone()).collect());
        }
        let mut present = folder.names().context("list", &folder.path)?;
        present.sort();
        let is_gone = |name: &&Name| present.binary_search_by(|(present, _)| present.cmp(name)).is_err();
        let mut due: Vec<Name> = listing.keys().filter(is_gone).cloned().collect();
        for (name, inode) in present {
            if listing.get(&name).is_none_or(|note| is_due(note) || inode != Some(note.held.id.inode)) {
                due.push(name);
            }
        }
        Ok(due)
    }

    /// Returns the new note of an entry, or `None` if it is gone.
    fn visit(&mut self, visit: &Visit<'_>) -> Result<Option<Note>, StandbyError> {
        let Visit { folder, name, note, .. } = *visit;
        let Some(status) = folder.status(name)? else { return Ok(None) };
        self.findings.entries += 1;
        self.total_bytes += (status.stat.st_blocks.cast_unsigned() * 512).max(BLOCK_BYTES);
        let unchanged = note.filter(|note| note.is_current(&status) && !self.state.tracker.has_writes(status.id));
        let mut next = match unchanged {
            Some(note) if status.id.kind != Kind::Directory => note,
            _ => {
                let Some(handle) = folder.open(name)? else { return Ok(None) };
                self.examine(visit, handle)?
            }
        };
        if !next.is_settled || folder.has_given_paths() {
            next.busy_until = next.busy_until.max(self.state.pass + 2);
        }
        Ok(Some(next))
    }

    fn examine(&mut self, visit: &Visit<'_>, handle: Handle) -> Result<Note, StandbyError> {
        let Visit { folder, name, note, .. } = *visit;
        let (id, stamp) = (handle.status.id, handle.status.stamp);
        if folder.is_top() && note.is_some_and(|note| note.stamp.is_some() && note.held.id.origin != id.origin) {
            return Err(StandbyError::DiskChanged(folder.path_of(name)));
        }
        let age = self.age(stamp);
        let current = note.filter(|note| note.is_current(&handle.status));
        let own = note.filter(|note| note.held.id == id);
        let predecessor = visit.predecessor.filter(|held| held.id.origin != id.origin && held.id.kind == id.kind);
        // The entry is sent before the contents, so that a first copy finds the contents again after an interruption.
        let hash = match current {
            Some(note) => note.held.hash,
            None => self.send_entry(visit, &handle)?,
        };
        let held = HeldEntry { id, hash, contents: None, is_inheritable: false };
        let busy_until = note.map_or(0, |note| note.busy_until);
        let mut next = Note { held, stamp: Some(stamp), is_settled: age >= SETTLE_TIME, busy_until };
        let has_new_stamp = self.state.pass > 1 && own.is_none_or(|note| note.stamp != Some(stamp));
        if has_new_stamp {
            next.busy_until = self.state.pass + if own.is_some() { BUSY_PASSES } else { NEW_PASSES };
        }
        match id.kind {
            Kind::Directory => {
                let (inner, predecessor) = (folder.enter(name, handle)?, predecessor.map(|held| held.id));
                next.busy_until =
                    next.busy_until.max(self.visit_directory(&inner, id, predecessor, current.is_none())?);
            }
            Kind::File => {
                let change = Change {
                    folder,
                    name,
                    handle: &handle,
                    // Another hard link of the file may have sent other contents, but then the stamp has changed too.
                    contents: own
                        .filter(|note| note.stamp.is_none_or(|old| old == stamp))
                        .and_then(|it| it.held.contents),
                    predecessor,
                    may_settle: next.is_settled,
                    is_busy: next.busy_until > self.state.pass || !next.is_settled,
                };
                let sent = contents::send(self.state, self.output, &change, &mut self.findings)?;
                next.held.contents = sent.contents;
                next.is_settled = sent.is_clean && (!sent.has_differed || age >= LONGEST_WRITE);
            }
            Kind::Special => {}
        }
        Ok(next)
    }

    /// Sends an entry unless the pool has it, and returns its hash.
    fn send_entry(&mut self, visit: &Visit<'_>, handle: &Handle) -> Result<u64, StandbyError> {
        let Visit { folder, directory, name, note, .. } = *visit;
        let read = handle.entry().and_then(|entry| Ok((entry.hash(self.state.hasher)?, entry)));
        let (hash, entry) = read.context("read the attributes of", &folder.path_of(name))?;
        if note.is_some_and(|note| note.held.id != entry.id) {
            self.request_sweep()?;
        }
        if note.is_none_or(|note| note.held.hash != hash) {
            self.output.send(&Operation::SetEntry { directory, name: name.clone(), entry: Some(entry) })?;
        }
        Ok(hash)
    }

    fn request_sweep(&mut self) -> Result<(), StandbyError> {
        if std::mem::replace(&mut self.state.needs_sweep, true) { Ok(()) } else { self.output.send(&Operation::Sweep) }
    }

    /// Returns how far a stamp's ctime is from now. A ctime far in the future is as good as an old one, because the
    /// next change replaces it.
    fn age(&self, stamp: Stamp) -> Duration {
        let changed = i128::from(stamp.changed_seconds) * 1_000_000_000 + i128::from(stamp.changed_nanoseconds);
        let nanoseconds = self.state.clock.system_wall().as_nanosecond().abs_diff(changed);
        u64::try_from(nanoseconds).map_or(Duration::MAX, Duration::from_nanos)
    }
}

/// Returns whether the entries below a directory that are not busy are as the notes have them. `folder` is `None` if the
/// directory is no longer in its place.
pub(super) fn is_rest_unchanged(
    state: &State,
    folder: Option<&Folder<'_>>,
    directory: Id,
) -> Result<bool, StandbyError> {
    for (name, note) in state.notes.read(directory)?.iter() {
        if note.busy_until <= state.pass {
            let status = folder.map(|folder| folder.status(name)).transpose()?.flatten();
            if !status.is_some_and(|status| note.is_current(&status)) {
                return Ok(false);
            }
        }
        if note.held.id.kind == Kind::Directory {
            let inner = folder.map(|folder| folder.reenter(name, note.held.id)).transpose()?.flatten();
            if !is_rest_unchanged(state, inner.as_ref(), note.held.id)? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}
