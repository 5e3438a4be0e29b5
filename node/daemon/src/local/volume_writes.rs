//! Adds an empty entry to the Raft log after pods have written to this member's local volumes.
//!
//! The rollback check compares logs. Without these entries, it would accept a disk that is reverted while no
//! object changes, and the node would serve the old data of its volumes.
//!
//! Invariant: a node whose volumes are not written causes no write.

use std::{
    collections::VecDeque,
    fs, io,
    os::{fd::AsFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use quorate_fs::if_exists;
use quorate_offload::blocking;
use quorate_proto::{error::chain, kv::txn::Txn, random::Random};
use quorate_raft::Store;
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Task};
use tokio::{
    net::unix::pipe,
    time::{Instant, sleep_until},
};

/// A volume that is written all the time causes one entry per interval, after a burst of this many.
const ENTRY_INTERVAL: Duration = Duration::from_mins(10);
const BURST: u32 = 10;

/// The writes of this period share one entry.
const BATCH_PERIOD: Duration = Duration::from_secs(1);

/// Interval at which a node without volumes looks for their directory.
const ABSENT_INTERVAL: Duration = Duration::from_secs(5);

/// Limits on the search for directories. Databases keep their logs near the top.
const MAX_DIRECTORIES: usize = 512;
const MAX_ENTRIES_PER_DIRECTORY: usize = 1000;

pub(crate) struct VolumeWrites {
    directory: PathBuf,
    store: Store,
    snapshots: Snapshots,
    random: Arc<dyn Random>,
    /// Becomes readable with the first write since the last pass.
    events: Option<pipe::Receiver>,
    /// Whether a write awaits its entry.
    has_written: bool,
    /// The time at which the whole burst is available again.
    paced_until: Instant,
}

impl VolumeWrites {
    pub(crate) fn new(directory: PathBuf, store: Store, snapshots: Snapshots, random: Arc<dyn Random>) -> Self {
        Self { directory, store, snapshots, random, events: None, has_written: false, paced_until: Instant::now() }
    }
}

impl Task for VolumeWrites {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        match &self.events {
            // After an error too, the next pass starts a new watch.
            Some(events) => drop(events.readable().await),
            None => std::future::pending().await,
        }
        self.events = None;
        self.has_written = true;
        sleep_until(next_entry_time(self.paced_until, Instant::now())).await;
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        // The watch comes first, so that each write either precedes the entry or is reported.
        let directory = self.directory.clone();
        let Some(inotify) = blocking(move || if_exists(watch(&directory))).await? else {
            return Ok(Next::After(ABSENT_INTERVAL));
        };
        // Tokio can wait for an inotify descriptor as for a pipe.
        self.events = Some(pipe::Receiver::from_owned_fd_unchecked(inotify.as_fd().try_clone_to_owned()?)?);
        let has_peers = self.snapshots.borrow().members().nth(1).is_some();
        if self.has_written && has_peers {
            if let Err(error) = self.store.propose(self.random.request_id(), Txn::new()).await {
                // A lost quorum and a full disk are problems of their own.
                tracing::debug!(error = chain(&error), "failed to record a write to a volume");
                return Ok(Next::After(ENTRY_INTERVAL));
            }
            self.paced_until = self.paced_until.max(Instant::now()) + ENTRY_INTERVAL;
        }
        self.has_written = false;
        Ok(Next::OnWork)
    }
}

fn next_entry_time(paced_until: Instant, now: Instant) -> Instant {
    let debt = paced_until.saturating_duration_since(now);
    now + debt.saturating_sub(ENTRY_INTERVAL * (BURST - 1)).max(BATCH_PERIOD)
}

/// Watches the directories of the volumes in `root`, the shallowest first.
fn watch(root: &Path) -> io::Result<Inotify> {
    let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
    let device = fs::metadata(root)?.dev();
    let new_names = AddWatchFlags::IN_CREATE | AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_ONESHOT;
    // The self-test writes a file without a name here.
    inotify.add_watch(root, new_names)?;
    let changes = new_names | AddWatchFlags::IN_MODIFY | AddWatchFlags::IN_DELETE | AddWatchFlags::IN_DONT_FOLLOW;
    let mut pending = VecDeque::from(subdirectories(root, device)?);
    for _ in 0..MAX_DIRECTORIES {
        let Some(directory) = pending.pop_front() else { break };
        let watched = inotify.add_watch(&directory, changes).map_err(io::Error::from);
        match watched.and_then(|_| subdirectories(&directory, device)) {
            Ok(found) => pending.extend(found.into_iter().take(MAX_DIRECTORIES.saturating_sub(pending.len()))),
            // A pod can remove or replace its directories, or nest them beyond the length of a path.
            Err(error) => tracing::debug!(%error, ?directory, "failed to watch a volume's directory"),
        }
    }
    Ok(inotify)
}

/// Leaves out other file systems, such as those of replicated volumes, which can hang.
fn subdirectories(directory: &Path, device: u64) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)?.take(MAX_ENTRIES_PER_DIRECTORY) {
        let entry = entry?;
        if entry.file_type()?.is_dir() && if_exists(entry.metadata())?.is_some_and(|found| found.dev() == device) {
            found.push(entry.path());
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;

    use super::*;

    #[test]
    fn only_writes_inside_a_volume_are_reported() {
        let root = tempfile::tempdir().unwrap();
        let log = root.path().join("pvc-1/data/wal/1");
        fs::create_dir_all(log.parent().unwrap()).unwrap();
        fs::write(&log, "first").unwrap();
        let inotify = watch(root.path()).unwrap();
        fs::read(&log).unwrap();
        io::Write::write_all(&mut tempfile::tempfile_in(root.path()).unwrap(), b"self-test").unwrap();
        assert_eq!(inotify.read_events().unwrap_err(), Errno::EAGAIN);
        fs::write(&log, "second").unwrap();
        assert!(!inotify.read_events().unwrap().is_empty());
    }

    #[test]
    fn steady_writes_cause_one_entry_per_interval_after_the_burst() {
        let now = Instant::now();
        assert_eq!(next_entry_time(now + ENTRY_INTERVAL * (BURST - 1), now), now + BATCH_PERIOD);
        assert_eq!(next_entry_time(now + ENTRY_INTERVAL * BURST, now), now + ENTRY_INTERVAL);
    }
}
