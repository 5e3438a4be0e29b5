//! Writing of snapshots from directories and from streams.

use std::{path::Path, time::Duration};

use futures_util::future::BoxFuture;
use quorate_proto::rpc::volume::Progress;
use serde::Deserialize;
use tokio::{io::AsyncRead, net::unix::pipe, time::sleep};

use super::{
    COMPLETE, METADATA_TIMEOUT, Repository, RepositoryError, SnapshotId, cache,
    command::Call,
    snapshot::{marker_tags, size_tag},
};
use crate::{error::VolumeError, files::WORKSPACE, space::Space};

/// The free space that the cache must leave. It is less than the reserve of copies, so that a node
/// whose disk is nearly full can still be backed up.
const CACHE_RESERVE: u64 = 256 << 20;

/// The name and the contents of the file in a snapshot that exists only for its tags. restic refuses empty input.
const MARKER: &str = "marker";

const SPACE_INTERVAL: Duration = Duration::from_millis(200);

/// The directories that a snapshot is made of.
#[derive(Debug, Clone, Copy)]
pub struct Source<'a> {
    /// The directory that contains them.
    pub root: &'a Path,
    /// Their names, which become the snapshot's top-level directories.
    pub directories: &'a [String],
    /// The snapshot's tags.
    pub tags: &'a [String],
    /// restic does not read a file whose inode, size, mtime and ctime are as in this snapshot.
    pub parent: Option<&'a SnapshotId>,
    /// Whether the mounts inside the directories belong to the snapshot.
    pub includes_mounts: bool,
}

/// A snapshot that restic has saved, and that is not yet marked as complete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrittenSnapshot {
    /// Its ID.
    pub id: SnapshotId,
    /// The size of its files.
    pub bytes: u64,
}

/// A line of `restic backup --json` or `restic tag --json`.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Message {
    total_files: u64,
    files_done: u64,
    total_bytes: u64,
    bytes_done: u64,
    total_bytes_processed: u64,
    snapshot_id: Option<SnapshotId>,
    new_snapshot_id: Option<SnapshotId>,
}

impl Repository {
    /// Writes a snapshot of directories. It is not a backup before [`Self::mark_complete`].
    ///
    /// # Errors
    /// Fails if a file cannot be read, or the repository cannot be opened, locked or written.
    pub fn back_up<'a>(
        &'a self,
        source: Source<'a>,
        on_progress: &'a (dyn Fn(Progress) + Sync),
    ) -> BoxFuture<'a, Result<WrittenSnapshot, RepositoryError>> {
        Box::pin(async move {
            match self.back_up_once(source, on_progress).await {
                // Retention or a user has deleted the parent.
                Err(RepositoryError::NoSnapshot { .. }) if source.parent.is_some() => {
                    self.back_up_once(Source { parent: None, ..source }, on_progress).await
                }
                outcome => outcome,
            }
        })
    }

    async fn back_up_once(
        &self,
        source: Source<'_>,
        on_progress: &(dyn Fn(Progress) + Sync),
    ) -> Result<WrittenSnapshot, RepositoryError> {
        // Without `--force`, restic would choose a parent, which may hold half-written files. Never add
        // `--ignore-inode`: it also ignores ctime, and so misses changes that keep size and mtime.
        let parent = source.parent.map_or_else(|| "--force".to_owned(), |id| format!("--parent={id}"));
        let mut call = self.backup_call(source.tags).await?;
        call.program = call.program.args(source.directories.iter().map(|name| format!("--exclude={name}/{WORKSPACE}")));
        call.program = call.program.args((!source.includes_mounts).then_some("--one-file-system"));
        call.program = call.program.args([parent.as_str(), "--"]).args(source.directories);
        call.program = call.program.current_dir(source.root);
        self.run_backup(call, on_progress).await
    }

    /// Writes a stream as the file `name` of a new snapshot, marks that as complete, and returns its full ID.
    ///
    /// # Errors
    /// Fails if the stream fails or is empty, or the repository cannot be opened, locked or written.
    pub async fn back_up_stream(
        &self,
        name: &str,
        tags: &[String],
        input: impl AsyncRead + Unpin + Send,
        on_progress: &(dyn Fn(Progress) + Sync),
    ) -> Result<SnapshotId, RepositoryError> {
        let written = self.write_stream(name, tags, input, on_progress).await?;
        self.mark_complete(&written, &[]).await
    }

    /// Writes a snapshot that exists only for its tag. Unlike a complete one, it needs no exclusive lock.
    ///
    /// # Errors
    /// Fails if restic does.
    pub async fn write_marker(&self, tag: &str) -> Result<(), RepositoryError> {
        self.write_stream(MARKER, &[tag.to_owned()], MARKER.as_bytes(), &|_| {}).await.map(drop)
    }

    async fn write_stream(
        &self,
        name: &str,
        tags: &[String],
        mut input: impl AsyncRead + Unpin + Send,
        on_progress: &(dyn Fn(Progress) + Sync),
    ) -> Result<WrittenSnapshot, RepositoryError> {
        let (mut sender, receiver) = pipe::pipe()?;
        let mut call = self.backup_call(tags).await?;
        call.program = call.program.arg("--stdin").arg(format!("--stdin-filename={name}"));
        call.program = call.program.stdin(receiver.into_blocking_fd()?);
        let feed = async move {
            let copied = tokio::io::copy(&mut input, &mut sender).await;
            drop(sender);
            copied
        };
        // If the stream fails, restic sees its end and saves a snapshot, which is never marked.
        let (fed, written) = tokio::join!(feed, self.run_backup(call, on_progress));
        match (fed, written) {
            (Ok(_), written) => written,
            (Err(error), Err(cause)) if error.kind() == std::io::ErrorKind::BrokenPipe => Err(cause),
            (Err(error), _) => Err(error.into()),
        }
    }

    async fn backup_call(&self, tags: &[String]) -> Result<Call<'_>, RepositoryError> {
        self.cache.trim().await?;
        let mut call = self.call(&["backup", "--json", "--host=quorate"]).await?;
        call.program = call.program.args(tags.iter().map(|tag| format!("--tag={tag}")));
        Ok(call)
    }

    async fn run_backup(
        &self,
        call: Call<'_>,
        on_progress: &(dyn Fn(Progress) + Sync),
    ) -> Result<WrittenSnapshot, RepositoryError> {
        tokio::select! {
            written = Box::pin(follow_backup(call, on_progress)) => written,
            detail = self.space_exhausted() => Err(RepositoryError::DiskFull { detail }),
        }
    }

    /// Waits until the cache's disk or a directory target, which may be on a node's disk, is down to
    /// its reserve, and describes that. A disk that cannot be measured is left to restic's own errors.
    async fn space_exhausted(&self) -> String {
        loop {
            if let Some(directory) = self.location.directory()
                && let Ok(space) = Space::measure(directory).await
                && let Err(error) = space.admit(0)
            {
                return match error {
                    VolumeError::NoSpace { reserve, .. } => {
                        format!("{} MiB must stay free in {}", reserve >> 20, self.location)
                    }
                    _ => format!("{} has only {} free inodes", self.location, space.free_inodes),
                };
            }
            let cache_disk = Space::measure(self.cache.temporary_directory()).await;
            if cache_disk.is_ok_and(|space| space.free_bytes < CACHE_RESERVE) {
                return format!("restic's cache needs {} MiB of free space", CACHE_RESERVE >> 20);
            }
            sleep(SPACE_INTERVAL).await;
        }
    }

    /// Adds [`COMPLETE`], its size and `tags` to a snapshot. That changes its ID, so this returns the new, full one.
    ///
    /// # Errors
    /// Fails if the snapshot does not exist, or the repository cannot be written. Current releases of
    /// restic also fail while another one holds any lock.
    pub async fn mark_complete(
        &self,
        written: &WrittenSnapshot,
        tags: &[String],
    ) -> Result<SnapshotId, RepositoryError> {
        let (id, size) = (&written.id, size_tag(written.bytes));
        // The change touches no data, so it needs no lock in the releases that can do without.
        let arguments = ["tag", "--no-lock", "--json", "--add", COMPLETE, "--add", &size, id.as_str()];
        let mut call = self.call(&arguments).await?;
        call.program = call.program.args(tags.iter().map(|tag| format!("--add={tag}")));
        let own_cache = tempfile::tempdir_in(self.cache.temporary_directory())?;
        call.program = call.program.env("RESTIC_CACHE_DIR", own_cache.path());
        let output = call.run(METADATA_TIMEOUT).await?;
        if let Some(marked) = output.lines().find_map(|line| parse_message(line)?.new_snapshot_id) {
            return Ok(marked);
        }
        // Releases before 0.18 do not print the new ID. They cache the snapshot that they have saved,
        // which spares a listing and its key derivation.
        if let [marked] = cache::take_snapshot_ids(own_cache).await?.as_slice()
            && !marked.as_str().starts_with(id.as_str())
        {
            return Ok(marked.clone());
        }
        let is_original = |original: &str| original.starts_with(id.as_str());
        let mut snapshots = self.snapshots().await?.into_iter();
        let marked = snapshots.find(|found| found.is_complete() && found.original.as_deref().is_some_and(is_original));
        marked.map(|snapshot| snapshot.id).ok_or_else(|| RepositoryError::NoSnapshot { detail: id.to_string() })
    }

    /// Like [`Self::mark_complete`], but writes a marker beside the snapshot, which needs no exclusive lock. The snapshot
    /// keeps its ID. Release 0.5 takes it for an incomplete one.
    ///
    /// # Errors
    /// Fails if the snapshot does not exist, or the repository cannot be written.
    pub async fn mark_complete_beside(
        &self,
        written: &WrittenSnapshot,
        tags: &[String],
    ) -> Result<SnapshotId, RepositoryError> {
        let mut snapshots = self.snapshots().await?.into_iter();
        let found = snapshots.find(|snapshot| snapshot.id.as_str().starts_with(written.id.as_str()));
        let snapshot = found.ok_or_else(|| RepositoryError::NoSnapshot { detail: written.id.to_string() })?;
        let tags = marker_tags(&snapshot, tags.iter().cloned().chain([size_tag(written.bytes)]));
        self.write_stream(MARKER, &tags, MARKER.as_bytes(), &|_| {}).await?;
        Ok(snapshot.id)
    }

    /// Returns the snapshot that [`Self::remember_parent`] has stored on this machine for `directories`.
    ///
    /// # Errors
    /// Fails if the cache cannot be read.
    pub async fn parent(&self, directories: &[String]) -> Result<Option<SnapshotId>, RepositoryError> {
        Ok(self.cache.parent(&directories.join("/")).await?.as_deref().and_then(SnapshotId::parse))
    }

    /// Stores the parent for the next snapshot of `directories`.
    ///
    /// # Errors
    /// Fails if the cache cannot be written.
    pub async fn remember_parent(&self, directories: &[String], id: &SnapshotId) -> Result<(), RepositoryError> {
        Ok(self.cache.set_parent(&directories.join("/"), id.as_str()).await?)
    }
}

async fn follow_backup(
    call: Call<'_>,
    on_progress: &(dyn Fn(Progress) + Sync),
) -> Result<WrittenSnapshot, RepositoryError> {
    let mut latest = Message::default();
    let mut written = None;
    let on_line = |line: &str| {
        let Some(message) = parse_message(line) else { return false };
        if let Some(id) = &message.snapshot_id {
            written = Some(WrittenSnapshot { id: id.clone(), bytes: message.total_bytes_processed });
            return true;
        }
        // restic repeats its status while it hangs.
        if message == latest {
            return false;
        }
        on_progress(Progress { done_bytes: message.bytes_done, total_bytes: message.total_bytes });
        latest = message;
        true
    };
    call.run_lines(on_line).await?;
    written.ok_or_else(|| RepositoryError::Failed { code: 0, detail: "it has reported no snapshot".to_owned() })
}

/// Returns `None` for the plain text that restic mixes into its JSON.
fn parse_message(line: &str) -> Option<Message> {
    serde_json::from_str(line).ok()
}
