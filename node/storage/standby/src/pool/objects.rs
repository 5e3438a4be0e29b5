//! A directory with files and listings under their IDs, and the operations on them.

use std::{
    collections::{BTreeMap, btree_map},
    fs::{self, File},
    io,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::PathBuf,
};

use quorate_fs::{atomic_file, if_exists};
use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
};

use crate::{
    blocks::{self, BLOCK, BLOCK_BYTES},
    frames,
    tree::{self, Entry, Id, Kind, Name, Operation},
};

pub(super) type Listing = BTreeMap<Name, Entry>;

pub(super) struct Objects(pub(super) PathBuf);

impl Objects {
    pub(super) fn path(&self, id: Id) -> PathBuf {
        self.0.join(id.to_string())
    }

    pub(super) fn has(&self, id: Id) -> io::Result<bool> {
        self.path(id).try_exists()
    }

    pub(super) fn ids(&self) -> io::Result<Vec<Id>> {
        let ids = fs::read_dir(&self.0)?.map(|entry| Ok(entry?.file_name().to_str().and_then(Id::parse)));
        ids.filter_map(Result::transpose).collect()
    }

    pub(super) fn listing(&self, id: Id) -> io::Result<Listing> {
        frames::read_file(&self.path(id))?.collect()
    }

    /// Returns a listing, unless it is missing or damaged. A source then sends it again.
    pub(super) fn intact_listing(&self, id: Id) -> io::Result<Option<Listing>> {
        use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
        match self.listing(id) {
            Err(error) if matches!(error.kind(), NotFound | InvalidData | UnexpectedEof) => Ok(None),
            listing => listing.map(Some),
        }
    }

    pub(super) fn clear(&self) -> io::Result<()> {
        self.ids()?.into_iter().try_for_each(|id| fs::remove_file(self.path(id)))
    }

    /// Deletes the files and listings that cannot be reached from the top directory.
    pub(super) fn sweep(&self) -> io::Result<()> {
        let children = |id| Ok(self.intact_listing(id)?.iter().flatten().map(|(_, entry)| entry.id).collect());
        let reachable = tree::reachable(children)?;
        for id in self.ids()?.into_iter().filter(|id| !reachable.contains(id)) {
            fs::remove_file(self.path(id))?;
        }
        atomic_file::remove_temporary_files(&self.0)
    }

    /// Gives a file the contents of its predecessor, which stays as it is until the next commit.
    pub(super) fn inherit(&self, new: &Self, file: Id, predecessor: Id) -> io::Result<()> {
        if self.has(file)? {
            return Ok(());
        }
        if_exists(fs::remove_file(new.path(file)))?;
        let predecessor = self.path(predecessor);
        // Two links of one file may have become separate files, which must not share their data.
        match fs::metadata(&predecessor)?.nlink() {
            1 => fs::hard_link(predecessor, self.path(file)),
            _ => fs::copy(predecessor, new.path(file)).map(drop),
        }
    }
}

/// Applies operations. It keeps the listings that they change until [`Self::finish`].
pub(super) struct Editor<'a> {
    objects: &'a Objects,
    /// Whether a power cut must leave each listing in its old state or in its new one.
    is_durable: bool,
    listings: BTreeMap<Id, Listing>,
    last_file: Option<(Id, File)>,
}

impl<'a> Editor<'a> {
    pub(super) const fn new(objects: &'a Objects) -> Self {
        Self { objects, is_durable: false, listings: BTreeMap::new(), last_file: None }
    }

    pub(super) const fn durable(objects: &'a Objects) -> Self {
        Self { objects, is_durable: true, listings: BTreeMap::new(), last_file: None }
    }

    pub(super) fn apply(&mut self, operation: Operation) -> io::Result<()> {
        match operation {
            Operation::Create(id) if id.kind == Kind::Directory => drop(self.listings.insert(id, Listing::new())),
            Operation::Create(id) => self.file(id)?.set_len(0)?,
            Operation::SetEntry { directory, name, entry } => {
                let listing = match self.listings.entry(directory) {
                    btree_map::Entry::Occupied(open) => open.into_mut(),
                    // A source creates a missing or damaged listing again before it sets an entry in the listing.
                    btree_map::Entry::Vacant(closed) => {
                        closed.insert(self.objects.intact_listing(directory)?.unwrap_or_default())
                    }
                };
                match entry {
                    Some(entry) => listing.insert(name, entry),
                    None => listing.remove(&name),
                };
            }
            Operation::Resize { file, size } => self.file(file)?.set_len(size)?,
            Operation::Write { file, offset, data } => self.file(file)?.write_all_at(&data, offset)?,
            Operation::Erase { file, offset, length } => erase(self.file(file)?, offset, length)?,
            Operation::Inherit { .. } | Operation::Sweep => {}
        }
        Ok(())
    }

    fn file(&mut self, id: Id) -> io::Result<&File> {
        let open = || File::options().write(true).create(true).truncate(false).open(self.objects.path(id));
        let file = match self.last_file.take() {
            Some((last, file)) if last == id => file,
            _ => open()?,
        };
        Ok(&self.last_file.insert((id, file)).1)
    }

    pub(super) fn finish(&mut self) -> io::Result<()> {
        self.last_file = None;
        while let Some((id, listing)) = self.listings.pop_first() {
            let (path, encoded) = (self.objects.path(id), frames::encode_all(&listing)?);
            if self.is_durable { atomic_file::write_durable(&path, &encoded)? } else { fs::write(path, encoded)? }
        }
        Ok(())
    }
}

fn erase(file: &File, offset: u64, length: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length) {
        Err(Errno::OPNOTSUPP) => {}
        punched => return Ok(punched?),
    }
    let end = offset.saturating_add(length).min(file.metadata()?.len());
    for start in (offset..end).step_by(BLOCK) {
        file.write_all_at(&[0; BLOCK][..blocks::length(&(start..end.min(start + BLOCK_BYTES)))], start)?;
    }
    Ok(())
}
