//! Finds the written parts of large files on ext4 and XFS, without reading the rest.
//!
//! The kernel's block tracepoints report the sectors that are written, and FIEMAP says which of them a file has. A block
//! may have changed if its sectors were written, or if it has other sectors than before.
//!
//! Invariant: the trace is believed only in a pass in which it has shown a known write, and only if it has lost no event
//! since the file was last observed. Otherwise the whole file is a candidate.

mod extents;
pub(crate) mod trace;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs::File,
    io, mem,
    os::{fd::BorrowedFd, unix::fs::MetadataExt as _},
};

pub(crate) use self::extents::write_back;
use self::{extents::Extents, trace::Trace};
use crate::{ranges::Ranges, tree::Id};

/// The number of passes after which a file that has not changed is no longer tracked. These passes take about a day.
const TRACKED_PASSES: u64 = 25_000;

/// The number of passes after which a disk that could not be traced is tried again.
const RETRY_PASSES: u64 = 1000;

/// Maximum number of suspect blocks in a file. One such block suffices to show a fault.
const MAX_SUSPECTS: usize = 1024;

/// A part of the method that a test removes, to show that it is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Safeguard {
    WriteBack,
    Remapping,
    Trace,
    Proof,
    LossCheck,
}

pub(crate) struct Tracker {
    is_enabled: bool,
    /// Makes the names of the traces unique.
    seed: u64,
    pass: u64,
    /// The state of each disk's trace, by the device number of its file system.
    disks: BTreeMap<u64, Disk>,
    files: BTreeMap<Id, TrackedFile>,
    pub(crate) removed: Option<Safeguard>,
}

enum Disk {
    Traced { trace: Trace, proven_in: u64 },
    Untraced { because: String, since: u64 },
}

struct TrackedFile {
    device: u64,
    extents: Extents,
    /// The blocks whose sectors were written before this pass.
    written: Ranges,
    /// Blocks that a comparison has found to differ from the notes, each with its hash.
    suspects: Vec<(u64, u64)>,
    observed_in: u64,
}

/// What the tracker knows of a file.
#[derive(Default)]
pub(crate) struct Observation {
    /// The blocks that have data. The other blocks must count as zeros, even if a write has reached them since, because
    /// the next observation would not notice if that write were undone.
    pub(crate) data: Option<Ranges>,
    /// The blocks that may have changed since the last observation.
    pub(crate) written: Option<Ranges>,
    pub(crate) suspects: Vec<(u64, u64)>,
}

impl Tracker {
    pub(crate) const fn new(is_enabled: bool, seed: u64) -> Self {
        Self { is_enabled, seed, pass: 0, disks: BTreeMap::new(), files: BTreeMap::new(), removed: None }
    }

    fn safeguards(&self) -> impl Fn(Safeguard) -> bool + use<> {
        let removed = self.removed;
        move |safeguard| removed != Some(safeguard)
    }

    /// Gives each file the writes that the traces have collected.
    pub(crate) fn begin_pass(&mut self, pass: u64) {
        let has = self.safeguards();
        self.pass = pass;
        self.files.retain(|_, file| pass - file.observed_in < TRACKED_PASSES);
        for (device, disk) in &self.disks {
            let Disk::Traced { trace, .. } = disk else { continue };
            let writes = trace.take_writes();
            if !writes.is_complete && has(Safeguard::LossCheck) {
                self.files.retain(|_, file| file.device != *device);
            }
            for file in self.files.values_mut().filter(|file| file.device == *device) {
                file.written.extend(file.extents.blocks_in(&writes.ranges));
            }
        }
        self.disks.retain(|device, disk| match disk {
            Disk::Traced { proven_in, .. } => {
                pass - *proven_in < RETRY_PASSES || self.files.values().any(|file| file.device == *device)
            }
            Disk::Untraced { since, .. } => pass - *since < RETRY_PASSES,
        });
    }

    /// Returns whether a file must be examined even if its stamp is unchanged.
    pub(crate) fn has_writes(&self, id: Id) -> bool {
        self.files.get(&id).is_some_and(|file| file.written.count() > 0 || !file.suspects.is_empty())
    }

    pub(crate) fn is_tracking(&self, id: Id) -> bool {
        self.files.contains_key(&id)
    }

    /// Returns why a disk is not traced.
    pub(crate) fn error(&self) -> Option<String> {
        self.disks.values().find_map(|disk| match disk {
            Disk::Untraced { because, .. } => Some(because.clone()),
            Disk::Traced { .. } => None,
        })
    }

    pub(crate) fn suspect(&mut self, id: Id, block: u64, hash: u64) {
        if let Some(file) = self.files.get_mut(&id).filter(|file| file.suspects.len() < MAX_SUSPECTS) {
            file.suspects.push((block, hash));
        }
    }

    /// Marks blocks of a file that has just been read to be read again in the next pass: the blocks that `differed`,
    /// and the blocks that have moved since the file was observed. Ranges can be shifted or cloned and then put back
    /// without any write, so what a read has seen in between counts only once the next read has confirmed it.
    pub(crate) fn review_read(&mut self, id: Id, file: &File, differed: &Ranges) -> io::Result<()> {
        let Some(mut tracked) = self.files.remove(&id) else { return Ok(()) };
        let Some(extents) = Extents::read(file)? else { return Ok(()) };
        tracked.written.extend(differed.iter().chain(extents.remapped_since(&tracked.extents)));
        self.files.insert(id, tracked);
        Ok(())
    }

    pub(crate) fn forget(&mut self, id: Id) {
        self.files.remove(&id);
    }

    pub(crate) fn retain(&mut self, keeps: impl Fn(Id) -> bool) {
        self.files.retain(|id, _| keeps(*id));
    }

    /// Returns the parts of a file that the caller must read next. Starts to track the file if it `is_busy`.
    /// `directory` contains the file.
    pub(crate) fn observe(
        &mut self,
        id: Id,
        file: &File,
        directory: BorrowedFd<'_>,
        is_busy: bool,
    ) -> io::Result<Observation> {
        let (earlier, device) = (self.files.remove(&id), file.metadata()?.dev());
        if !self.is_enabled || earlier.is_none() && !is_busy {
            return Ok(Observation::default());
        }
        let (pass, seed, has) = (self.pass, self.seed, self.safeguards());
        let untraced = |error: io::Error| Disk::Untraced { because: error.to_string(), since: pass };
        let disk = match self.disks.entry(device) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                new.insert(Trace::start(file, seed).map_or_else(untraced, |trace| Disk::Traced { trace, proven_in: 0 }))
            }
        };
        if let Disk::Traced { trace, proven_in } = disk
            && mem::replace(proven_in, pass) != pass
            && has(Safeguard::Proof)
            && let Err(error) = trace.prove(directory)
        {
            *disk = untraced(error);
            self.files.retain(|_, file| file.device != device);
        }
        let Disk::Traced { trace, .. } = disk else { return Ok(Observation::default()) };

        // The trace shows only what has reached the disk, so the file is written back before the trace is read.
        if has(Safeguard::WriteBack) {
            write_back(file)?;
        }
        let Some(extents) = Extents::read(file)? else { return Ok(Observation::default()) };
        let mut observation = Observation { data: Some(extents.data_blocks()), ..Observation::default() };
        if let Some(TrackedFile { extents: old, mut written, suspects, .. }) = earlier {
            let recent = trace.blocks_written_in(&old);
            written.extend(recent.ranges.iter());
            if !has(Safeguard::Trace) {
                written = Ranges::default();
            }
            if has(Safeguard::Remapping) {
                written.extend(extents.remapped_since(&old));
            }
            observation.written = (recent.is_complete || !has(Safeguard::LossCheck)).then_some(written);
            observation.suspects = suspects;
        }
        let (written, suspects) = (Ranges::default(), Vec::new());
        self.files.insert(id, TrackedFile { device, extents, written, suspects, observed_in: pass });
        Ok(observation)
    }
}
