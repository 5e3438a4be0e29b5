//! Reading of snapshots into directories and into streams.

use std::{path::Path, time::Duration};

use futures_util::future::BoxFuture;
use quorate_process::{Program, one_line};
use serde::Deserialize;
use tokio::{
    io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::unix::pipe,
    time::{sleep, timeout},
};

use super::{Repository, RepositoryError, STALL_TIMEOUT, SnapshotId, UNOBSERVED_TIMEOUT, command::Limit};

/// The shortest time between two measurements of a running restore.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// Each multiple of this number of files adds a second between two measurements.
const FILES_PER_SECOND: u64 = 10_000;

/// A line of `restic ls --json`.
#[derive(Deserialize)]
struct ListedFile {
    size: u64,
}

/// The output of `restic stats --json`.
#[derive(Deserialize)]
struct Statistics {
    total_size: u64,
}

/// The state of a directory that is being restored.
#[derive(Default, PartialEq, Eq)]
struct Measurement {
    files: u64,
    bytes: u64,
    /// The latest ctime. restic allocates a file's blocks before it fills them.
    changed: u64,
}

impl Repository {
    /// Returns the size of the files in some top-level directories of a snapshot, including their holes.
    ///
    /// # Errors
    /// Fails if the snapshot cannot be read.
    pub async fn restore_size(&self, id: &SnapshotId, directories: &[String]) -> Result<u64, RepositoryError> {
        let mut call = self.call(&["ls", "--no-lock", "--json", "--recursive", id.as_str()]).await?;
        call.program = call.program.args(directories.iter().map(|name| format!("/{name}")));
        let mut listed: u64 = 0;
        let add = |line: &str| {
            // Only the lines of regular files have a size.
            listed = listed.saturating_add(serde_json::from_str::<ListedFile>(line).map_or(0, |file| file.size));
            true
        };
        call.run_lines(Limit::Stall(STALL_TIMEOUT), add).await?;
        // `ls` counts each hard link, and `stats` counts the other directories too.
        let output = self.run(&["stats", "--no-lock", "--json", id.as_str()], Limit::Total(STALL_TIMEOUT)).await?;
        let statistics: Statistics = serde_json::from_str(&output)?;
        Ok(listed.min(statistics.total_size))
    }

    /// Returns whether restic restores holes, which it does since 0.15. Otherwise a restore needs the
    /// whole [`Self::restore_size`] until its end.
    ///
    /// # Errors
    /// Fails if restic cannot be run.
    pub async fn restores_holes(&self) -> Result<bool, RepositoryError> {
        Ok(self.run(&["restore", "--help"], Limit::Total(STALL_TIMEOUT)).await?.contains("--sparse"))
    }

    /// Restores top-level directories of a snapshot into the empty, private directory `target`, without
    /// syncing them. `on_progress` gets the number of bytes that are written.
    ///
    /// # Errors
    /// Fails if the snapshot cannot be read, lacks a directory, or a file cannot be written.
    pub fn restore<'a>(
        &'a self,
        id: &'a SnapshotId,
        directories: &'a [String],
        target: &'a Path,
        on_progress: &'a (dyn Fn(u64) + Sync),
    ) -> BoxFuture<'a, Result<(), RepositoryError>> {
        Box::pin(async move {
            self.cache.trim().await?;
            let restores_holes = self.restores_holes().await?;
            let mut call = self.call(&["restore", "--no-lock", id.as_str(), "--target"]).await?;
            call.program = call.program.arg(target).args(restores_holes.then_some("--sparse"));
            call.program = call.program.args(directories.iter().map(|name| format!("--include=/{name}")));
            tokio::select! {
                restored = call.run_lines(Limit::Stall(UNOBSERVED_TIMEOUT), |_| true) => restored?,
                stalled = watch_restore(target, on_progress) => return Err(stalled),
            }
            for name in directories {
                // A symbolic link in its place would become a pod's mount of any path on the node.
                let metadata = quorate_fs::if_exists(tokio::fs::symlink_metadata(target.join(name)).await)?;
                if !metadata.is_some_and(|metadata| metadata.is_dir()) {
                    return Err(RepositoryError::NoDirectory(name.clone()));
                }
            }
            if restores_holes { Ok(()) } else { self.dig_holes(target).await }
        })
    }

    /// Turns the zeros of large files into holes, and keeps their mtimes.
    async fn dig_holes(&self, target: &Path) -> Result<(), RepositoryError> {
        let times = tempfile::NamedTempFile::new_in(self.cache.temporary_directory())?;
        // Executables are skipped, because a change would remove their capabilities.
        let find = Program::new("find")
            .arg(target)
            .args(["-type", "f", "-size", "+1M", "!", "-perm", "/111"])
            .args(["-exec", "touch", "-r", "{}"])
            .arg(times.path())
            .args([";", "-exec", "fallocate", "--dig-holes", "{}", ";", "-exec", "touch", "-r"])
            .arg(times.path())
            .args(["{}", ";"]);
        let exit = find.timeout(UNOBSERVED_TIMEOUT).low_priority().shared_lock(self.process_lock.clone()).run().await?;
        if !exit.stderr.is_empty() {
            tracing::warn!(error = %one_line(&exit.stderr), "some restored files keep their zeros instead of holes");
        }
        Ok(())
    }

    /// Writes the file `name` of a snapshot to `output`. After an error, `output` is incomplete.
    ///
    /// # Errors
    /// Fails if the snapshot cannot be read, lacks the file, or `output` fails.
    pub async fn dump(
        &self,
        id: &SnapshotId,
        name: &str,
        mut output: impl AsyncWrite + Unpin + Send,
    ) -> Result<(), RepositoryError> {
        let (sender, mut receiver) = pipe::pipe()?;
        let path = format!("/{}", name.trim_start_matches('/'));
        let mut call = self.call(&["dump", "--no-lock", "--quiet", id.as_str(), &path]).await?;
        call.program = call.program.stdout(sender.into_blocking_fd()?);
        let copy = async {
            let mut buffer = vec![0; 64 << 10];
            loop {
                let read = timeout(STALL_TIMEOUT, receiver.read(&mut buffer)).await;
                match read.map_err(|_| RepositoryError::stalled(STALL_TIMEOUT.as_secs()))?? {
                    0 => return Ok::<(), RepositoryError>(output.flush().await?),
                    length => output.write_all(&buffer[..length]).await?,
                }
            }
        };
        tokio::try_join!(call.run(Limit::Stall(UNOBSERVED_TIMEOUT)), copy).map(drop)
    }
}

/// Reports the progress of a restore, which restic 0.14 does not print. Returns when it has stalled.
async fn watch_restore(target: &Path, on_progress: &(dyn Fn(u64) + Sync)) -> RepositoryError {
    let mut previous = Measurement::default();
    let mut unchanged_for = Duration::ZERO;
    while unchanged_for < STALL_TIMEOUT {
        let delay = MEASURE_INTERVAL + Duration::from_secs(previous.files / FILES_PER_SECOND);
        sleep(delay).await;
        let current = match measure(target).await {
            Ok(current) => current,
            Err(error) => return error,
        };
        unchanged_for = if current == previous { unchanged_for + delay } else { Duration::ZERO };
        on_progress(current.bytes);
        previous = current;
    }
    RepositoryError::stalled(STALL_TIMEOUT.as_secs())
}

async fn measure(target: &Path) -> Result<Measurement, RepositoryError> {
    let find = Program::new("find").arg(target).args(["-printf", "%b %Cs\\n"]);
    let mut measurement = Measurement::default();
    let add = |line: &str| {
        let (blocks, changed) = line.split_once(' ').unwrap_or_default();
        measurement.files += 1;
        measurement.bytes += blocks.parse::<u64>().unwrap_or(0) * 512;
        measurement.changed = measurement.changed.max(changed.parse().unwrap_or(0));
        true
    };
    // restic replaces some files while `find` lists them.
    find.accept(&[1]).low_priority().run_lines(add).await?;
    Ok(measurement)
}
