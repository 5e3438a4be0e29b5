//! Scheduled backups: each member saves encrypted backups of its local state to its data directory.
//!
//! The file names are the only record of earlier runs, so a run that was missed while the node was
//! down is due at startup. The names include the cluster ID, and retention ignores the files of
//! other clusters, such as the one that this cluster was restored from.
//!
//! Invariant: a backup is deleted only after a newer one has been written and verified.

use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::StreamExt as _;
use nix::sys::statvfs::statvfs;
use quorate_backup::{
    encryption::EncryptionKey,
    partial_file::{PARTIAL_PREFIX, PartialBackup},
    schedule::{NAME, NAMESPACE, Schedule},
};
use quorate_fs::list_paths;
use quorate_keys::sealer::SecretSealer;
use quorate_objects::{
    kinds::CONFIGMAPS,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::{Clock, Timestamp, rfc3339},
    error::{ApiError, chain},
    ids::ClusterId,
    kv::{query::ReadConsistency, txn::Revision},
};
use quorate_raft::{RESERVE, Store};
use quorate_state::{cluster_config::ClusterSettings, snapshots::Snapshots};
use quorate_task::{Closed, Next, Pass, PassResult, Task, wait_until};
use thiserror::Error;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::backup_stream;

const EXTENSION: &str = ".backup.age";

/// A backup is aborted below this much free space, long before the store would restrict writes.
const MIN_FREE_BYTES: u64 = 4 * RESERVE;

/// Maximum time between two readings of the wall clock, which may jump.
const MAX_SLEEP: Duration = Duration::from_secs(60);

/// Delay before a failed backup is retried, unless the interval is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(300);

/// Time after which a due backup raises an alarm, in seconds.
const OVERDUE_SECONDS: i64 = 600;

#[derive(Debug, Error)]
enum RunError {
    #[error("the disk has only {} MiB free, and backups must leave {} MiB", .0 >> 20, MIN_FREE_BYTES >> 20)]
    DiskFull(u64),
    #[error("{}", .0.because)]
    Stream(ApiError),
    #[error("the node is stopping")]
    Stopping,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Saves the scheduled backups to `directory`.
pub struct ScheduledBackups {
    /// The Raft store.
    pub store: Store,
    /// The cluster's keys.
    pub sealer: SecretSealer,
    /// The latest snapshot of the objects.
    pub snapshots: Snapshots,
    /// The directory of the backup files.
    pub directory: PathBuf,
    /// The source of the time.
    pub clock: Arc<dyn Clock>,
    /// Interrupts a backup.
    pub shutdown: CancellationToken,
    /// The revision of the schedule in the last pass.
    pub seen: Option<Revision>,
}

impl Task for ScheduledBackups {
    const STALL_TIMEOUT: Duration = Duration::from_mins(30);
    /// The backup's thread holds the store until it has seen the interruption.
    const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        wait_until(&mut self.snapshots, |snapshot| config_map(snapshot).map(|stored| stored.modified) != self.seen)
            .await
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let snapshot = Arc::clone(&self.snapshots.borrow_and_update());
        self.seen = config_map(&snapshot).map(|stored| stored.modified);
        let schedule = config_map(&snapshot).map(|stored| Schedule::parse(&stored.object));
        let cluster = ClusterSettings::read(&snapshot).map(|settings| settings.cluster_id);
        drop(snapshot);
        match schedule.zip(cluster) {
            None => {}
            Some((Err(error), _)) => pass.failed(format!("{NAMESPACE}/{NAME} is invalid: {}", chain(&error))),
            Some((Ok(schedule), cluster)) => {
                let job = BackupJob {
                    store: self.store.clone(),
                    sealer: self.sealer.clone(),
                    files: BackupFiles { directory: self.directory.clone(), cluster },
                    schedule,
                    shutdown: self.shutdown.clone(),
                };
                return Ok(Next::After(job.run(self.clock.wall(), pass).await));
            }
        }
        Ok(Next::OnWork)
    }
}

/// Returns an alarm for `quorate status` if the schedule is invalid, or if a backup of the member
/// `node` is overdue.
pub fn alarm(node: &str, snapshot: &Snapshot, directory: &Path, now: Timestamp) -> Option<String> {
    let stored = config_map(snapshot)?;
    let schedule = match Schedule::parse(&stored.object) {
        Ok(schedule) => schedule,
        Err(error) => {
            return Some(format!("scheduled backups are suspended: {}; run `quorate backup schedule`", chain(&error)));
        }
    };
    let files = BackupFiles { directory: directory.to_owned(), cluster: ClusterSettings::read(snapshot)?.cluster_id };
    let created = || stored.object.creation_time().map(Timestamp::as_second);
    // An unreadable directory counts as empty, so that the backup becomes overdue. The task reports
    // the cause.
    let taken = files.list().unwrap_or_default();
    let due = schedule.next_due(&taken, now.as_second()).or_else(created)?;
    let since = Timestamp::from_second(due).ok().filter(|_| now.as_second() - due > OVERDUE_SECONDS)?;
    Some(format!("the scheduled backup of {node} has been overdue since {since}: see its log for the cause"))
}

fn config_map(snapshot: &Snapshot) -> Option<&Stored> {
    snapshot.find(&CONFIGMAPS, Some(NAMESPACE), NAME).map(AsRef::as_ref)
}

/// One run of the schedule.
struct BackupJob {
    store: Store,
    sealer: SecretSealer,
    files: BackupFiles,
    schedule: Schedule,
    shutdown: CancellationToken,
}

impl BackupJob {
    /// Saves a backup if one is due. Returns the delay until the next run.
    async fn run(self, now: Timestamp, pass: &Pass) -> Duration {
        let (runtime, directory) = (Handle::current(), self.files.directory.clone());
        let retry_delay = self.schedule.every.min(RETRY_DELAY);
        let result = tokio::task::spawn_blocking(move || self.save_if_due(&runtime, now)).await;
        match result.unwrap_or(Err(RunError::Stopping)) {
            Ok(delay) => return delay.min(MAX_SLEEP),
            Err(RunError::Stopping) => pass.inconclusive(),
            Err(error) => {
                tracing::error!(error = chain(&error), directory = %directory.display(), "scheduled backup failed");
                pass.failed(format!("failed to save a backup in {}: {}", directory.display(), chain(&error)));
            }
        }
        retry_delay
    }

    fn save_if_due(&self, runtime: &Handle, now: Timestamp) -> Result<Duration, RunError> {
        let (mut taken, second) = (self.files.list()?, now.as_second());
        if let Some(due) = self.schedule.next_due(&taken, second).filter(|due| *due > second) {
            return Ok(Duration::from_secs(due.abs_diff(second)));
        }
        self.save(runtime, now)?;
        taken.push(second);
        for time in self.schedule.surplus(&taken, second) {
            fs::remove_file(self.files.path(time)?)?;
        }
        // The backup took time, so the next run computes the delay. The pause limits the load if
        // that time exceeded the interval.
        Ok(Duration::from_secs(1))
    }

    fn save(&self, runtime: &Handle, now: Timestamp) -> Result<(), RunError> {
        self.files.prepare()?;
        self.files.check_free_space()?;
        let key = EncryptionKey::Recipients(self.schedule.recipients.clone());
        let mut file = PartialBackup::create(&self.files.directory, Some(&key))?;
        let opened = runtime.block_on(backup_stream::stream(&self.store, &self.sealer, ReadConsistency::Stale, now));
        let mut chunks = opened.map_err(RunError::Stream)?;
        let mut next = || runtime.block_on(self.shutdown.run_until_cancelled(chunks.next())).ok_or(RunError::Stopping);
        while let Some(chunk) = next()? {
            file.write_all(&chunk.map_err(RunError::Stream)?)?;
            self.files.check_free_space()?;
        }
        let path = self.files.path(now.as_second())?;
        let summary = file.commit(&path, false)?;
        tracing::info!(path = %path.display(), revision = %summary.origin.revision, "saved scheduled backup");
        Ok(())
    }
}

/// The scheduled backups of one cluster, identified by their Unix times.
struct BackupFiles {
    directory: PathBuf,
    cluster: ClusterId,
}

impl BackupFiles {
    /// Returns the path of a backup. The name has no colons, which `scp` and FAT do not accept.
    fn path(&self, time: i64) -> io::Result<PathBuf> {
        let time = rfc3339(Timestamp::from_second(time).map_err(io::Error::other)?).replace(':', "-");
        Ok(self.directory.join(format!("{}-{time}{EXTENSION}", self.cluster)))
    }

    /// Returns the time of the backup at `path`, or `None` for any other file.
    fn time_of(&self, path: &Path) -> Option<i64> {
        let name = path.file_name()?.to_str()?.strip_suffix(EXTENSION)?;
        let (date, time) = name.strip_prefix(&format!("{}-", self.cluster))?.split_once('T')?;
        let time = format!("{date}T{}", time.replace('-', ":")).parse::<Timestamp>().ok()?.as_second();
        (self.path(time).ok()? == path).then_some(time)
    }

    fn list(&self) -> io::Result<Vec<i64>> {
        Ok(list_paths(&self.directory)?.iter().filter_map(|path| self.time_of(path)).collect())
    }

    /// Creates the directory, and deletes the partial files of runs that a crash interrupted.
    fn prepare(&self) -> io::Result<()> {
        quorate_fs::atomic_file::create_directory(&self.directory, 0o700)?;
        let is_partial =
            |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PARTIAL_PREFIX));
        list_paths(&self.directory)?.into_iter().filter(is_partial).try_for_each(fs::remove_file)
    }

    fn check_free_space(&self) -> Result<(), RunError> {
        let disk = statvfs(&self.directory).map_err(io::Error::from)?;
        let free = disk.blocks_available().saturating_mul(disk.fragment_size());
        if free < MIN_FREE_BYTES { Err(RunError::DiskFull(free)) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_backups_are_listed_and_partial_files_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let [own, other] =
            [7, 8].map(|cluster| BackupFiles { directory: directory.path().join("b"), cluster: ClusterId(cluster) });
        assert!(own.list().unwrap().is_empty());
        own.prepare().unwrap();
        let (path, partial) = (own.path(1_800_000_000).unwrap(), own.directory.join(format!("{PARTIAL_PREFIX}x")));
        assert!(path.ends_with("00000000000000000000000000000007-2027-01-15T08-00-00Z.backup.age"), "{path:?}");
        for file in [&path, &path.with_extension("copy"), &other.path(5).unwrap(), &partial] {
            fs::write(file, "").unwrap();
        }
        own.prepare().unwrap();
        assert_eq!((own.list().unwrap(), other.list().unwrap()), (vec![1_800_000_000], vec![5]));
        assert_eq!((list_paths(&own.directory).unwrap().len(), partial.exists()), (3, false));
    }
}
