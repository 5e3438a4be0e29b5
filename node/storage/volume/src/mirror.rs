//! A staged copy of a volume, which each pass brings up to date.
//!
//! A pass compares the source's manifest with the baseline, which is the manifest of the last complete
//! pass. It copies the changed files whatever their size and mtime, and then lets rsync compare the
//! trees for deletions, links and metadata.
//!
//! Invariant: a file whose record is in the baseline has been copied, so an interrupted pass can be
//! repeated. After a pass over a quiet source, the copy equals it.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    fs::{self, File},
    io::{self, BufRead, BufReader, BufWriter, Write as _},
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use quorate_fs::if_exists;
use quorate_proto::rpc::volume::Progress;

use crate::{
    error::VolumeError,
    files,
    layout::WorkDir,
    manifest::{self, Activity},
    rsync::{Pull, Route, Selection},
    space,
};

/// Live passes end with one that copies less than this many bytes.
const SMALL_PASS: u64 = 4 << 20;
const MAX_LIVE_PASSES: usize = 6;

/// The size above which a file is updated in place, in the notation of `find`.
const IN_PLACE_SIZE: &str = "+4M";
/// Bounds the memory for the names of such files. Others are replaced.
const MAX_IN_PLACE_FILES: usize = 4096;

/// Receives the progress of a pass.
pub type OnProgress<'a> = &'a (dyn Fn(Progress) + Sync);

/// A volume that is copied, on this node or on another one.
#[async_trait]
pub trait Source: Send + Sync {
    /// Writes the result of a new [`manifest::scan`] to `file`.
    ///
    /// # Errors
    /// Fails if the volume cannot be read or reached.
    async fn scan(&self, work: &WorkDir, activity: Activity, file: &Path) -> Result<(), VolumeError>;

    /// Opens a route for one run of rsync.
    ///
    /// # Errors
    /// Fails if the volume cannot be reached.
    async fn route(&self) -> Result<Route, VolumeError>;
}

/// The copy of one volume at [`WorkDir::staged`].
pub struct Mirror<'a> {
    /// The work directory.
    pub work: &'a WorkDir,
    /// The name of the copy.
    pub name: &'a str,
    /// The volume.
    pub source: &'a dyn Source,
    /// Whether each pass is synced. Without that, passes cannot be resumed after a power cut.
    pub is_durable: bool,
}

/// The changed files of a pass.
#[derive(Default)]
struct Plan {
    selections: Vec<(Selection, u64)>,
    /// The disk space of the whole source.
    allocated: u64,
}

impl Mirror<'_> {
    /// Removes the copy and its baseline.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub async fn reset(&self) -> Result<(), VolumeError> {
        files::remove(&self.state()).await?;
        files::remove(&self.work.staged(self.name)?).await
    }

    /// Runs one pass, and returns the size of the files that had changed.
    ///
    /// # Errors
    /// Fails if the source cannot be read, or the disk is down to its reserve.
    pub fn pass<'p>(
        &'p self,
        activity: Activity,
        on_progress: OnProgress<'p>,
    ) -> BoxFuture<'p, Result<u64, VolumeError>> {
        Box::pin(space::watch(self.work, Box::pin(self.copy(activity, on_progress))))
    }

    async fn copy(&self, activity: Activity, on_progress: OnProgress<'_>) -> Result<u64, VolumeError> {
        let (staged, state) = (self.work.staged(self.name)?, self.state());
        let directory = staged.clone();
        let has_baseline = files::blocking("create", &state, move |state| {
            fs::create_dir_all(directory)?;
            fs::create_dir_all(state)?;
            state.join("baseline").try_exists()
        });
        let has_baseline = has_baseline.await?;
        let (current, large) = (state.join("current"), state.join("large"));
        tokio::try_join!(self.source.scan(self.work, activity, &current), self.list_large_files(&staged, &large))?;
        let plan = files::blocking("compare the lists of files in", &state, plan).await?;
        if !has_baseline {
            let present = files::usage(&staged).await?;
            space::check(self.work, plan.allocated.saturating_sub(present)).await?;
        }

        let total_bytes = plan.selections.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
        let mut done_before = 0_u64;
        let mut is_complete = true;
        for (selection, bytes) in plan.selections {
            let report = move |done: u64| {
                on_progress(Progress { done_bytes: done_before.saturating_add(done.min(bytes)), total_bytes });
            };
            is_complete &= self.pull(selection, activity, &report).await?;
            done_before = done_before.saturating_add(bytes);
        }
        // The next pass compares the trees again, so this one need not be complete.
        self.pull(Selection::Tree, activity, &|_| {}).await?;
        on_progress(Progress { done_bytes: total_bytes, total_bytes });

        if self.is_durable {
            files::sync(self.work.path()).await?;
        }
        if is_complete {
            let baseline = state.join("baseline");
            files::blocking("rename", &current, move |current| fs::rename(current, baseline)).await?;
        }
        Ok(total_bytes)
    }

    async fn pull(
        &self,
        selection: Selection,
        activity: Activity,
        on_bytes: &(dyn Fn(u64) + Sync),
    ) -> Result<bool, VolumeError> {
        let route = self.source.route().await?;
        let pull = Pull { work: self.work, name: self.name, selection, activity };
        Box::pin(pull.run(route, on_bytes)).await
    }

    /// Lists the files of the copy that can be updated in place. One with several links cannot,
    /// because they may be separate files in the source by now.
    async fn list_large_files(&self, staged: &Path, list: &Path) -> Result<(), VolumeError> {
        let output = files::blocking("create", list, |list| File::create(list)).await?;
        let tests = ["-type", "f", "-links", "1", "-size", IN_PLACE_SIZE, "-printf", r"%P\0"];
        self.work.program("find", &[]).arg(staged).args(tests).stdout(output).run().await?;
        Ok(())
    }

    fn state(&self) -> PathBuf {
        self.work.scratch().join(format!("mirror-{}", self.name))
    }
}

/// Repeats live passes over all mirrors while they shrink, so that little is left for the last one.
///
/// # Errors
/// Fails like [`Mirror::pass`].
pub async fn converge(mirrors: &[Mirror<'_>], on_progress: OnProgress<'_>) -> Result<(), VolumeError> {
    let mut previous = u64::MAX;
    let mut copied = 0_u64;
    for _ in 0..MAX_LIVE_PASSES {
        let before = copied;
        for mirror in mirrors {
            let report = move |pass: Progress| {
                let done_bytes = copied.saturating_add(pass.done_bytes);
                on_progress(Progress { done_bytes, total_bytes: copied.saturating_add(pass.total_bytes) });
            };
            let bytes = mirror.pass(Activity::Live, &report).await?;
            copied = copied.saturating_add(bytes);
        }
        let changed = copied - before;
        if changed < SMALL_PASS || changed > previous / 4 * 3 {
            break;
        }
        previous = changed;
    }
    Ok(())
}

/// Sorts the changed regular files into one list for each way of copying.
fn plan(state: &Path) -> io::Result<Plan> {
    let mut large = BTreeSet::new();
    let mut large_list = BufReader::new(File::open(state.join("large"))?);
    while large.len() < MAX_IN_PLACE_FILES
        && let Some(path) = manifest::read_entry(&mut large_list)?
    {
        large.insert(path);
    }
    let baseline: Box<dyn BufRead> = match if_exists(File::open(state.join("baseline")))? {
        Some(file) => Box::new(BufReader::new(file)),
        None => Box::new(io::empty()),
    };
    let list_path = |is_in_place: bool, is_sparse: bool| state.join(format!("list-{is_in_place}-{is_sparse}"));
    let mut plan = Plan::default();
    let mut lists = BTreeMap::new();
    let mut last_inode = None;
    manifest::compare(baseline, BufReader::new(File::open(state.join("current"))?), |record, is_changed| {
        // The links of a file are adjacent, and count once.
        let is_first_link = last_inode.replace(record.inode) != Some(record.inode);
        if is_first_link {
            plan.allocated = plan.allocated.saturating_add(record.allocated);
        }
        if !(is_changed && record.is_regular) {
            return Ok(());
        }
        let (is_in_place, is_sparse) = (large.contains(&record.path), record.allocated < record.size);
        let (list, bytes) = match lists.entry((is_in_place, is_sparse)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert((BufWriter::new(File::create(list_path(is_in_place, is_sparse))?), 0_u64))
            }
        };
        if is_first_link {
            *bytes = bytes.saturating_add(record.size);
        }
        // Without the prefix, rsync would take a name that starts with `#` for a comment.
        list.write_all(&[b"./".as_slice(), record.path.as_slice(), b"\0".as_slice()].concat())
    })?;
    for ((is_in_place, is_sparse), (mut list, bytes)) in lists {
        list.flush()?;
        let list = list_path(is_in_place, is_sparse);
        plan.selections.push((Selection::Listed { list, is_in_place, is_sparse }, bytes));
    }
    Ok(plan)
}

#[cfg(test)]
mod tests;
