//! The changed files of a pass, sorted into one list for each way of copying.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, Write as _},
    path::{Path, PathBuf},
};

use quorate_fs::if_exists;

use crate::{
    manifest::{self, Record},
    rsync::{MAX_PATH, SMALL_FILE, Selection},
};

/// The size above which a file is updated in place, in bytes.
pub(super) const IN_PLACE_SIZE: u64 = 4 << 20;
/// Bounds the memory for the names of such files. Others are replaced.
const MAX_IN_PLACE_FILES: usize = 4096;

/// The result of comparing the current manifest with the baseline.
#[derive(Default)]
pub(super) struct Plan {
    /// The disk space of the whole source.
    pub allocated: u64,
    /// The size of the files that are left to [`Selection::Initial`].
    pub initial_bytes: u64,
    /// Whether a directory, a symbolic link or a special file has changed.
    pub has_changed_tree: bool,
    /// A path that rsync cannot copy.
    pub overlong_path: Option<Vec<u8>>,
    /// The changed files that are updated in place if their copies allow it, by path.
    large: BTreeMap<Vec<u8>, ChangedFile>,
    lists: BTreeMap<Method, List>,
    /// The directory of the manifests and the lists.
    state: PathBuf,
}

#[derive(Clone, Copy)]
struct ChangedFile {
    /// Its size, or 0 for a further link.
    bytes: u64,
    is_sparse: bool,
}

/// A way of copying.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Method {
    is_in_place: bool,
    is_sparse: bool,
}

struct List {
    path: PathBuf,
    writer: BufWriter<File>,
    bytes: u64,
}

impl Plan {
    /// Compares the manifests in the directory `state`. `is_new` says that the copy is still empty.
    pub(super) fn from_manifests(state: &Path, is_new: bool) -> io::Result<Self> {
        let baseline: Box<dyn BufRead> = match if_exists(File::open(state.join("baseline")))? {
            Some(file) => Box::new(BufReader::new(file)),
            None => Box::new(io::empty()),
        };
        let mut plan = Self { state: state.to_owned(), ..Self::default() };
        let mut last_inode = None;
        manifest::compare(baseline, BufReader::new(File::open(state.join("current"))?), |record, is_changed| {
            // The links of a file are adjacent, and count once.
            let is_first_link = last_inode.replace(record.inode) != Some(record.inode);
            if is_first_link {
                plan.allocated = plan.allocated.saturating_add(record.allocated);
            }
            if is_changed { plan.add_change(record, is_first_link, is_new) } else { Ok(()) }
        })?;
        Ok(plan)
    }

    fn add_change(&mut self, record: &Record, is_first_link: bool, is_new: bool) -> io::Result<()> {
        if record.path.len() > MAX_PATH {
            self.overlong_path = Some(record.path.clone());
        }
        if !record.is_regular {
            self.has_changed_tree = true;
            return Ok(());
        }
        let bytes = if is_first_link { record.size } else { 0 };
        let file = ChangedFile { bytes, is_sparse: record.allocated < record.size };
        // The initial copy fills holes, so a sparse file is copied again.
        if is_new && record.size <= SMALL_FILE && !file.is_sparse {
            self.initial_bytes = self.initial_bytes.saturating_add(bytes);
            return Ok(());
        }
        if !is_new && record.size > IN_PLACE_SIZE && self.large.len() < MAX_IN_PLACE_FILES {
            self.large.insert(record.path.clone(), file);
            return Ok(());
        }
        self.add_to_list(&record.path, file, false)
    }

    /// Returns whether [`Self::allow_in_place`] can make a difference.
    pub(super) fn has_large_files(&self) -> bool {
        !self.large.is_empty()
    }

    /// Updates the changed files in place whose paths are in the file `list`.
    pub(super) fn allow_in_place(&mut self, list: &Path) -> io::Result<()> {
        let mut paths = BufReader::new(File::open(list)?);
        while let Some(path) = manifest::read_entry(&mut paths)? {
            if let Some(file) = self.large.remove(&path) {
                self.add_to_list(&path, file, true)?;
            }
        }
        Ok(())
    }

    /// Completes the lists, and returns each with the size of its files.
    pub(super) fn into_selections(mut self) -> io::Result<Vec<(Selection, u64)>> {
        while let Some((path, file)) = self.large.pop_first() {
            self.add_to_list(&path, file, false)?;
        }
        let mut selections = Vec::new();
        for (Method { is_in_place, is_sparse }, mut list) in self.lists {
            list.writer.flush()?;
            selections.push((Selection::Listed { list: list.path, is_in_place, is_sparse }, list.bytes));
        }
        Ok(selections)
    }

    fn add_to_list(&mut self, path: &[u8], file: ChangedFile, is_in_place: bool) -> io::Result<()> {
        let list = match self.lists.entry(Method { is_in_place, is_sparse: file.is_sparse }) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let path = self.state.join(format!("list-{is_in_place}-{}", file.is_sparse));
                let writer = BufWriter::new(File::create(&path)?);
                entry.insert(List { path, writer, bytes: 0 })
            }
        };
        list.bytes = list.bytes.saturating_add(file.bytes);
        // Without the prefix, rsync would take a name that starts with `#` for a comment.
        list.writer.write_all(&[b"./".as_slice(), path, b"\0".as_slice()].concat())
    }
}
