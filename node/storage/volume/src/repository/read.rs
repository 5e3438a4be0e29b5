//! Reading of snapshots into directories and into streams.

use std::{path::Path, time::Duration};

use futures_util::future::BoxFuture;
use quorate_process::{Program, one_line};
use quorate_proto::rpc::volume::Progress;
use quorate_storage::volume_operation::Sample;
use serde::Deserialize;
use tokio::{
    io::{AsyncWrite, AsyncWriteExt as _},
    net::unix::pipe,
    time::sleep,
};

use super::{Repository, RepositoryError, STALL_TIMEOUT, SnapshotId, sample::Sampler};

/// The shortest time between two measurements of a running restore.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// Each multiple of this number of files adds a second between two measurements.
const FILES_PER_SECOND: u64 = 10_000;

/// The largest number of files that a scheduled test restores all of. Each costs the node a write.
const MAX_WHOLE_FILES: u64 = 10_000;

/// A line of `restic ls --json` about a regular file. The others have no size.
#[derive(Deserialize)]
struct ListedFile {
    path: String,
    size: u64,
}

/// The output of `restic stats --json`.
#[derive(Deserialize)]
struct Statistics {
    total_size: u64,
}

/// The state of a directory that is being restored.
#[derive(Default)]
struct Measurement {
    files: u64,
    bytes: u64,
}

impl Repository {
    /// Returns the size of the files in some top-level directories of a snapshot, including their holes.
    ///
    /// # Errors
    /// Fails if the snapshot cannot be read.
    pub async fn restore_size(&self, id: &SnapshotId, directories: &[String]) -> Result<u64, RepositoryError> {
        let mut listed: u64 = 0;
        self.list_files(id, directories, |file| listed = listed.saturating_add(file.size)).await?;
        // `ls` counts each hard link, and `stats` counts the other directories too.
        Ok(listed.min(self.total_size(&[id.as_str()]).await?))
    }

    async fn list_files(
        &self,
        id: &SnapshotId,
        directories: &[String],
        mut on_file: impl FnMut(ListedFile) + Send,
    ) -> Result<(), RepositoryError> {
        let mut call = self.call(&["ls", "--no-lock", "--json", "--recursive", id.as_str()]).await?;
        call.program = call.program.args(directories.iter().map(|name| format!("/{name}")));
        let on_line = |line: &str| {
            if let Ok(file) = serde_json::from_str(line) {
                on_file(file);
            }
            true
        };
        call.run_lines(on_line).await
    }

    /// Returns the size that `restic stats` reports with these arguments.
    pub(super) async fn total_size(&self, arguments: &[&str]) -> Result<u64, RepositoryError> {
        let arguments = [&["stats", "--no-lock", "--json"][..], arguments].concat();
        Ok(parse_statistics(&self.run(&arguments, STALL_TIMEOUT).await?)?.total_size)
    }

    /// Restores directories of a snapshot into the empty, private directory `target`, and compares the restored
    /// files with the digests in the snapshot. With `sample`, a backup that exceeds it is restored in part.
    ///
    /// Returns whether all files were restored, or `None` if no file fits in the sample.
    ///
    /// # Errors
    /// Fails if the snapshot cannot be read, or a file cannot be written or differs.
    pub fn test_restore<'a>(
        &'a self,
        id: &'a SnapshotId,
        directories: &'a [String],
        sample: Option<Sample>,
        target: &'a Path,
        on_progress: &'a (dyn Fn(Progress) + Sync),
    ) -> BoxFuture<'a, Result<Option<bool>, RepositoryError>> {
        Box::pin(async move {
            let mut sampler = sample.map(Sampler::new);
            let (mut total_bytes, mut files) = (0_u64, 0_u64);
            let on_file = |file: ListedFile| {
                total_bytes = total_bytes.saturating_add(file.size);
                files += 1;
                if let Some(sampler) = &mut sampler {
                    sampler.offer(file.path, file.size);
                }
            };
            self.list_files(id, directories, on_file).await?;
            let is_whole = sample.is_none_or(|sample| total_bytes <= sample.bytes && files <= MAX_WHOLE_FILES);
            let (paths, total_bytes) = match sampler.filter(|_| !is_whole) {
                Some(sampler) => sampler.finish(),
                None => (directories.iter().map(|name| format!("/{name}")).collect(), total_bytes),
            };
            if paths.is_empty() {
                return Ok(None);
            }
            let on_bytes = |bytes: u64| on_progress(Progress { done_bytes: bytes.min(total_bytes), total_bytes });
            self.restore_paths(id, &paths, true, target, &on_bytes).await?;
            // restic reports success for a path that matches nothing.
            for path in paths {
                let restored = target.join(path.trim_start_matches('/'));
                if quorate_fs::if_exists(tokio::fs::symlink_metadata(restored).await)?.is_none() {
                    return Err(RepositoryError::Damaged { detail: format!("{path:?} was not restored") });
                }
            }
            Ok(Some(is_whole))
        })
    }

    /// Runs `restic restore` for the absolute paths in a snapshot. With `verifies`, it then reads them back.
    /// Returns whether it has kept holes.
    async fn restore_paths(
        &self,
        id: &SnapshotId,
        paths: &[String],
        verifies: bool,
        target: &Path,
        on_progress: &(dyn Fn(u64) + Sync),
    ) -> Result<bool, RepositoryError> {
        self.cache.trim().await?;
        let restores_holes = self.version().await?.restores_holes();
        let mut call = self.call(&["restore", "--no-lock", id.as_str(), "--target"]).await?;
        call.program = call.program.arg(target).args(restores_holes.then_some("--sparse"));
        call.program = call.program.args(verifies.then_some("--verify"));
        call.program = call.program.args(paths.iter().map(|path| format!("--include={path}")));
        tokio::select! {
            restored = call.run_quietly() => restored.map(|()| restores_holes),
            failure = watch_restore(target, on_progress) => Err(failure),
        }
    }

    /// Restores top-level directories of a snapshot into the private directory `target`, without syncing them. It
    /// must be empty unless restic [resumes](super::Version::resumes_restores). `on_progress` gets the number of bytes that are written.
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
            let paths: Vec<String> = directories.iter().map(|name| format!("/{name}")).collect();
            let restores_holes = self.restore_paths(id, &paths, false, target, on_progress).await?;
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
        let exit = find.idle_timeout(STALL_TIMEOUT).low_priority().shared_lock(self.process_lock.clone()).run().await?;
        if !exit.stderr.is_empty() {
            tracing::warn!(error = %one_line(&exit.stderr), "some restored files keep their zeros instead of holes");
        }
        Ok(())
    }

    /// Writes a line of JSON for a path of a snapshot, and for each entry if it is a directory.
    ///
    /// # Errors
    /// Fails if the snapshot cannot be read, or `output` fails.
    pub async fn list(
        &self,
        id: &SnapshotId,
        name: &str,
        output: impl AsyncWrite + Unpin + Send,
    ) -> Result<(), RepositoryError> {
        self.print(["ls", "--json"], id, name, output).await
    }

    /// Writes the file `name` of a snapshot to `output`, or a tar archive if it is a directory. After an error, `output`
    /// is incomplete.
    ///
    /// # Errors
    /// Fails if the snapshot cannot be read, lacks the file, or `output` fails.
    pub async fn dump(
        &self,
        id: &SnapshotId,
        name: &str,
        output: impl AsyncWrite + Unpin + Send,
    ) -> Result<(), RepositoryError> {
        self.print(["dump", "--quiet"], id, name, output).await
    }

    /// Copies what a command of restic prints about a path.
    async fn print(
        &self,
        [command, flag]: [&str; 2],
        id: &SnapshotId,
        name: &str,
        mut output: impl AsyncWrite + Unpin + Send,
    ) -> Result<(), RepositoryError> {
        let (sender, mut receiver) = pipe::pipe()?;
        let path = format!("/{}", name.trim_matches('/'));
        let mut call = self.call(&[command, "--no-lock", flag, id.as_str(), &path]).await?;
        call.program = call.program.stdout(sender.into_blocking_fd()?);
        let copy = async {
            tokio::io::copy(&mut receiver, &mut output).await?;
            Ok::<(), RepositoryError>(output.flush().await?)
        };
        tokio::try_join!(call.run(STALL_TIMEOUT), copy).map(drop)
    }
}

/// Parses the output of `restic stats --json`, into which restic 0.19.0 also prints a progress bar.
fn parse_statistics(output: &str) -> serde_json::Result<Statistics> {
    let start = output.find('{').unwrap_or_default();
    Statistics::deserialize(&mut serde_json::Deserializer::from_str(&output[start..]))
}

/// Reports the progress of a restore, which restic 0.14 does not print. Returns only if that fails.
async fn watch_restore(target: &Path, on_progress: &(dyn Fn(u64) + Sync)) -> RepositoryError {
    let mut latest = Measurement::default();
    loop {
        sleep(MEASURE_INTERVAL + Duration::from_secs(latest.files / FILES_PER_SECOND)).await;
        latest = match measure(target).await {
            Ok(current) => current,
            Err(error) => return error,
        };
        on_progress(latest.bytes);
    }
}

async fn measure(target: &Path) -> Result<Measurement, RepositoryError> {
    let find = Program::new("find").arg(target).args(["-printf", "%b\\n"]);
    let mut measurement = Measurement::default();
    let add = |blocks: &str| {
        measurement.files += 1;
        measurement.bytes += blocks.parse::<u64>().unwrap_or(0) * 512;
        true
    };
    // restic replaces some files while `find` lists them.
    find.accept(&[1]).low_priority().run_lines(add).await?;
    Ok(measurement)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statistics_are_found_between_progress_bars() {
        let (bar, json) = ("[0:00] 100.00%  1 / 1 snapshots, 2 files, 5 B", r#"{"total_size":5,"total_file_count":2}"#);
        for output in [json.to_owned(), format!("{bar}\n{json}\n"), format!("\x1b[2K{bar}\r{json}\n{bar}\n")] {
            assert_eq!(parse_statistics(&output).unwrap().total_size, 5, "{output}");
        }
        assert!(parse_statistics(bar).is_err());
    }
}
