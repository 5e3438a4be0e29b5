//! The check of the disk on which volumes live.
//!
//! Invariant: unless it is asked to, it writes only to a disk that is busy anyway, so it wakes none.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use nix::sys::{
    stat::{major, minor},
    statvfs::statvfs,
};
use quorate_fs::if_exists;
use quorate_proto::rpc::self_test::Outcome;
use tokio::{
    sync::Mutex,
    task::{JoinHandle, spawn_blocking},
    time::{Instant, timeout_at},
};

use super::DISK_INTERVAL;
use crate::host_path_space::{ABSENT_NAME, RESPONSE_TIMEOUT, Shortage, is_writable, mount_of};

pub(super) struct DiskCheck {
    directory: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// An attempt that has not returned, with its deadline. It is awaited again, so a disk that hangs costs one thread.
    pending: Option<(JoinHandle<io::Result<History>>, Instant)>,
    /// What the last attempt has seen, if it has passed.
    history: Option<History>,
}

#[derive(Clone, Copy)]
struct History {
    activity: Option<Activity>,
    last_write: Instant,
}

/// The kernel's counters of a block device.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Activity {
    completed_writes: u64,
    in_flight: u64,
}

impl DiskCheck {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, state: Mutex::default() }
    }

    /// A requested attempt always writes.
    pub(super) async fn run(&self, is_requested: bool) -> Outcome {
        let mut state = self.state.lock().await;
        let (directory, history) = (self.directory.clone(), state.history.take().filter(|_| !is_requested));
        let start = || (spawn_blocking(move || attempt(&directory, history)), Instant::now() + RESPONSE_TIMEOUT);
        let (attempt, deadline) = state.pending.get_or_insert_with(start);
        let result = match timeout_at(*deadline, attempt).await {
            Ok(joined) => {
                state.pending = None;
                joined.map_err(io::Error::other).flatten().map_err(|error| error.kind().to_string())
            }
            Err(_) => Err(format!("the disk has not responded within {} s", RESPONSE_TIMEOUT.as_secs())),
        };
        state.history = result.as_ref().ok().copied();
        let directory = self.directory.display();
        match result {
            Ok(found) if history.is_some_and(|before| before.last_write == found.last_write) => {
                Outcome::Passed(format!("the file system of {directory} is mounted writable and has room"))
            }
            Ok(_) => Outcome::Passed(format!("a file in {directory} was written and synced")),
            Err(cause) => Outcome::failed(
                format!("it cannot write to {directory}, where volumes live: {cause}"),
                "see `dmesg` and `df` on the machine, and repair that file system or free space on it",
            ),
        }
    }
}

fn attempt(directory: &Path, history: Option<History>) -> io::Result<History> {
    // The first volume creates the directory.
    let existing = directory.ancestors().find(|path| !matches!(path.try_exists(), Ok(false))).unwrap_or(directory);
    check_space(existing)?;
    // The kernel takes the right to write before it looks for the name. So this fails on a read-only file
    // system and waits on a frozen one, without any I/O.
    if_exists(fs::remove_dir(existing.join(ABSENT_NAME)))?;
    let mounts = procfs::process::Process::myself().and_then(|own| own.mountinfo()).map_err(io::Error::other)?;
    if mount_of(&existing.canonicalize()?, &mounts.0).is_some_and(|mount| !is_writable(mount)) {
        return Err(io::ErrorKind::ReadOnlyFilesystem.into());
    }
    let (activity, now) = (read_activity(existing), Instant::now());
    if let Some(history) = history.filter(|history| !is_write_due(history, activity, now)) {
        return Ok(History { activity, ..history });
    }
    // The file has no name, so a power cut cannot leave it behind.
    let mut file = tempfile::tempfile_in(existing)?;
    file.write_all(&[1; 4096])?;
    file.sync_data()?;
    Ok(History { activity: read_activity(existing), last_write: now })
}

/// Judges as a pod that is not root, and so cannot use the reserved blocks.
fn check_space(directory: &Path) -> io::Result<()> {
    let found = statvfs(directory)?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
    let is_full = Shortage::Bytes.applies(bytes(found.blocks()), bytes(found.blocks_available()), false)
        || Shortage::Inodes.applies(found.files(), found.files_available(), false);
    if is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
}

fn is_write_due(history: &History, activity: Option<Activity>, now: Instant) -> bool {
    let is_time = now >= history.last_write + DISK_INTERVAL;
    let Some((before, current)) = history.activity.zip(activity) else { return is_time };
    let has_written = current.completed_writes != before.completed_writes;
    let may_hang = current.in_flight > 0 && before.in_flight > 0 && !has_written;
    may_hang || (is_time && has_written)
}

/// Returns `None` for a file system that is not on one block device.
fn read_activity(directory: &Path) -> Option<Activity> {
    let device = fs::metadata(directory).ok()?.dev();
    let counters = fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device))).ok()?;
    let counter = |index| counters.split_whitespace().nth(index)?.parse().ok();
    Some(Activity { completed_writes: counter(4)?, in_flight: counter(8)? })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn attempt_that_writes_nothing_reports_no_write() {
        let directory = tempfile::tempdir().unwrap();
        let check = DiskCheck::new(directory.path().to_owned());
        let has_written = |outcome| matches!(outcome, Outcome::Passed(detail) if detail.contains("was written"));
        assert!(has_written(check.run(false).await));
        // Without counters, the other users of this disk cannot make a write due.
        check.state.lock().await.history.as_mut().unwrap().activity = None;
        assert!(matches!(check.run(false).await, Outcome::Passed(detail) if detail.contains("has room")));
        assert!(has_written(check.run(true).await));
    }

    #[test]
    fn only_a_busy_or_suspicious_disk_is_written_to() {
        let activity = |completed_writes, in_flight| Some(Activity { completed_writes, in_flight });
        let start = Instant::now();
        for (before, current, elapsed, expected) in [
            (activity(5, 0), activity(5, 0), DISK_INTERVAL, false),
            (activity(5, 0), activity(6, 0), DISK_INTERVAL, true),
            (activity(5, 0), activity(6, 0), Duration::ZERO, false),
            (activity(5, 1), activity(5, 1), Duration::ZERO, true),
            (None, None, DISK_INTERVAL, true),
        ] {
            assert_eq!(
                is_write_due(&History { activity: before, last_write: start }, current, start + elapsed),
                expected
            );
        }
    }
}
