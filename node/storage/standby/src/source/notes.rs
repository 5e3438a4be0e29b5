//! A source's notes on what its pool has: the entries of each directory, and the hashes of each large file.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, BufReader, Seek as _},
    ops::Range,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use quorate_fs::if_exists;
use serde::{Deserialize, Serialize};

use super::folder::{Stamp, Status};
use crate::{
    blocks,
    error::{Context as _, StandbyError},
    frames,
    ranges::Ranges,
    tree::{self, Held, HeldEntry, Id, Name},
};

const HASH_BYTES: u64 = size_of::<u64>() as u64;

pub(super) type Listing = BTreeMap<Name, Note>;

/// What is known of one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Note {
    pub(super) held: HeldEntry,
    /// `None` until a pass has examined the entry.
    pub(super) stamp: Option<Stamp>,
    /// Whether every change since the entry was read is certain to change its stamp.
    pub(super) is_settled: bool,
    /// The first pass of the scope `Busy` that skips the entry. A directory's value is at least that of its entries.
    pub(super) busy_until: u64,
}

impl Note {
    pub(super) fn is_current(&self, status: &Status) -> bool {
        self.is_settled && self.held.id == status.id && self.stamp == Some(status.stamp)
    }
}

pub(super) struct Notes {
    directory: PathBuf,
    /// The listings of the busy directories. The files in which these listings are stored are outdated or missing.
    busy: BTreeMap<Id, Listing>,
}

impl Notes {
    pub(super) fn from_description(directory: &Path, mut description: File) -> io::Result<Self> {
        let notes = Self { directory: directory.to_owned(), busy: BTreeMap::new() };
        description.rewind()?;
        let mut parts = frames::read::<Held>(BufReader::new(description)).peekable();
        while let Some(part) = parts.next() {
            match part? {
                Held::Directory(id) => {
                    let mut listing = Listing::new();
                    let is_entry = |part: &io::Result<Held>| matches!(part, Ok(Held::Entry { .. }));
                    while let Some(Ok(Held::Entry { name, entry })) = parts.next_if(is_entry) {
                        listing.insert(name, Note { held: entry, stamp: None, is_settled: false, busy_until: 0 });
                    }
                    fs::write(notes.path(id), frames::encode_all(&listing)?)?;
                }
                Held::File { id, size } => {
                    let mut file = notes.create_hashes(id)?;
                    file.resize(size)?;
                    let is_hashes = |part: &io::Result<Held>| matches!(part, Ok(Held::Hashes { .. }));
                    while let Some(Ok(Held::Hashes { first_block, hashes })) = parts.next_if(is_hashes) {
                        file.write(first_block, &hashes)?;
                    }
                }
                Held::Entry { .. } | Held::Hashes { .. } => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
        Ok(notes)
    }

    fn path(&self, id: Id) -> PathBuf {
        self.directory.join(id.to_string())
    }

    fn load(&self, id: Id) -> io::Result<Option<Listing>> {
        if_exists(frames::read_file(&self.path(id)))?.map(Iterator::collect).transpose()
    }

    /// Returns the entries of a directory, or none if the pool lacks it.
    pub(super) fn read(&self, id: Id) -> Result<Cow<'_, Listing>, StandbyError> {
        self.borrow(id).context("read the notes in", &self.directory)
    }

    fn borrow(&self, id: Id) -> io::Result<Cow<'_, Listing>> {
        match self.busy.get(&id) {
            Some(listing) => Ok(Cow::Borrowed(listing)),
            None => Ok(Cow::Owned(self.load(id)?.unwrap_or_default())),
        }
    }

    /// Removes a listing until [`Self::put`] returns it. The result also tells whether the listing's file is outdated,
    /// and is `None` if the pool lacks the directory.
    pub(super) fn take(&mut self, id: Id) -> Result<Option<(Listing, bool)>, StandbyError> {
        if let Some(listing) = self.busy.remove(&id) {
            return Ok(Some((listing, true)));
        }
        Ok(self.load(id).context("read the notes in", &self.directory)?.map(|listing| (listing, false)))
    }

    pub(super) fn put(&mut self, id: Id, listing: Listing, is_busy: bool) -> Result<(), StandbyError> {
        if is_busy {
            self.busy.insert(id, listing);
            return Ok(());
        }
        let written = frames::encode_all(&listing).and_then(|encoded| fs::write(self.path(id), encoded));
        written.context("write the notes in", &self.directory)
    }

    /// Returns `None` unless the pool has a large file with this ID.
    pub(super) fn hashes(&self, id: Id) -> io::Result<Option<Hashes>> {
        let Some(file) = if_exists(File::options().read(true).write(true).open(self.path(id)))? else {
            return Ok(None);
        };
        let mut size = [0; size_of::<u64>()];
        file.read_exact_at(&mut size, 0)?;
        Ok(Some(Hashes { file, size: u64::from_le_bytes(size) }))
    }

    pub(super) fn create_hashes(&self, id: Id) -> io::Result<Hashes> {
        let file = File::options().read(true).write(true).create(true).truncate(true).open(self.path(id))?;
        file.set_len(HASH_BYTES)?;
        Ok(Hashes { file, size: 0 })
    }

    /// Gives the hashes of a file to its successor. Returns whether there were any.
    pub(super) fn pass_on_hashes(&self, predecessor: Id, id: Id) -> io::Result<bool> {
        Ok(if_exists(fs::rename(self.path(predecessor), self.path(id)))?.is_some())
    }

    pub(super) fn remove_hashes(&self, id: Id) -> io::Result<()> {
        if_exists(fs::remove_file(self.path(id))).map(drop)
    }

    /// Deletes the notes that cannot be reached from the top directory, and returns the IDs that remain.
    pub(super) fn sweep(&mut self) -> Result<BTreeSet<Id>, StandbyError> {
        let sweep = || -> io::Result<BTreeSet<Id>> {
            let remaining = tree::reachable(|id| Ok(self.borrow(id)?.values().map(|note| note.held.id).collect()))?;
            for entry in fs::read_dir(&self.directory)? {
                let entry = entry?;
                if entry.file_name().to_str().and_then(Id::parse).is_some_and(|id| !remaining.contains(&id)) {
                    fs::remove_file(entry.path())?;
                }
            }
            Ok(remaining)
        };
        let remaining = sweep().context("clean up the notes in", &self.directory)?;
        self.busy.retain(|id, _| remaining.contains(id));
        Ok(remaining)
    }
}

/// The size of a large file, followed by the hash of each of its blocks.
pub(super) struct Hashes {
    file: File,
    pub(super) size: u64,
}

impl Hashes {
    pub(super) fn resize(&mut self, size: u64) -> io::Result<()> {
        self.size = size;
        self.file.set_len(offset_of(blocks::covering(0..size).end))?;
        self.file.write_all_at(&size.to_le_bytes(), 0)
    }

    pub(super) fn read(&self, chunk: &Range<u64>) -> io::Result<Vec<u64>> {
        let mut bytes = vec![0; blocks::length(chunk) * size_of::<u64>()];
        self.file.read_exact_at(&mut bytes, offset_of(chunk.start))?;
        Ok(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect())
    }

    pub(super) fn write(&self, first_block: u64, hashes: &[u64]) -> io::Result<()> {
        let bytes: Vec<u8> = hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect();
        self.file.write_all_at(&bytes, offset_of(first_block))
    }

    /// Returns the blocks that may have more than zeros.
    pub(super) fn used_blocks(&self) -> io::Result<Ranges> {
        let block_at = |offset: u64| (offset / HASH_BYTES).saturating_sub(1);
        Ok(blocks::data_ranges(&self.file)?.iter().map(|bytes| block_at(bytes.start)..block_at(bytes.end)).collect())
    }
}

const fn offset_of(block: u64) -> u64 {
    block.saturating_add(1).saturating_mul(HASH_BYTES)
}
