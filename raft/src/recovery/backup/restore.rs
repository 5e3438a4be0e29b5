//! Restores a backup into the store of a new cluster.
//!
//! Clients of the old cluster and the new cluster do not trust each other until the clients get new
//! credentials. A client behind a proxy that receives them notices nothing, and resumes from the
//! revisions it has seen. Those may be newer than the backup, so they are never reused.
//!
//! Invariant: only an empty directory is written to. After an error, its contents are unusable and
//! must be removed.

use std::{
    fs,
    io::Read,
    path::{Path, PathBuf},
};

use quorate_proto::ids::{ClusterId, NodeId};
use thiserror::Error;

use super::{Backup, BackupError, BackupSummary};
use crate::{
    config::{Config, Timing},
    consensus::log_store::high_water_mark::HighWaterMark,
    mvcc,
    open::{self, OpenError, OpenedStorage, Storage},
    record::{LogId, Vote},
    recovery::force_new_cluster,
    snapshot,
    storage::{Batch, columns::Column, format, with_view},
};

/// Failure to restore a backup.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// The backup is invalid or unreadable.
    #[error("failed to read the backup")]
    Backup(#[from] BackupError),
    /// The target directory is not empty.
    #[error("{} is not empty", .0.display())]
    NotEmpty(PathBuf),
    /// The store cannot be written.
    #[error("failed to create the store")]
    Store(#[from] OpenError),
}

/// Creates the single-node store of a new cluster with the backup's keys and state hash. The
/// revision is bumped far ahead, and all earlier history is compacted.
///
/// `directory` is created if necessary and must be empty. Blocks the thread until all data is
/// durable.
///
/// # Errors
/// Fails if the backup is corrupt or the directory is unusable.
pub fn restore<R: Read>(
    backup: Backup<R>,
    directory: &Path,
    cluster: ClusterId,
    node: NodeId,
) -> Result<BackupSummary, RestoreError> {
    let failed = |source| OpenError::Io { path: directory.to_owned(), source };
    fs::create_dir_all(directory).map_err(failed)?;
    if fs::read_dir(directory).map_err(failed)?.next().is_some() {
        return Err(RestoreError::NotEmpty(directory.to_owned()));
    }
    // The timing is irrelevant, because Raft is not started.
    let config = Config::new(cluster, node, Timing::CAREFUL);
    let OpenedStorage { engine, log, writer, .. } = open::open(&config, Storage::Disk(directory.to_owned()))?;
    drop((log, writer));
    // Attribute the state to the second log entry, because bootstrapping a cluster takes two.
    let (last, vote) = (LogId { term: 1, node, index: 1 }, Vote { term: 1, node, committed: false });
    let mut meta = Batch::default();
    for (name, row) in backup.meta.clone().into_iter().filter(|(name, _)| name != format::ROW) {
        meta.put(Column::StateMeta, name, row);
    }
    force_new_cluster::force_single_member(&mut meta, node, last, vote).map_err(failed)?;
    let mut meta = Some(meta);
    let result = backup.rows(|rows, tally| {
        let counted = rows.map(|row| {
            let row = row?;
            tally.object(&row)?;
            Ok(row)
        });
        let mut counted = counted.filter(snapshot::should_install);
        engine.replace(&mut counted, meta.take().unwrap_or_default())?;
        // Verify that the state would open. This must precede the bump, which compacts the history
        // that the check needs.
        let found = with_view(&*engine, |view| mvcc::check(view))?;
        let mut later = Batch::default();
        force_new_cluster::bump_revision(&mut later, node, found.revision)?;
        engine.write(later)?;
        engine.sync()
    });
    engine.close();
    let result = result?;
    // Write the high-water mark, so that a lost database is detected instead of opening as a new
    // store.
    let marked = HighWaterMark::open(&directory.join("mark")).and_then(|mut mark| {
        mark.set_last(Some(last))?;
        mark.set_vote(vote)
    });
    marked.map_err(failed)?;
    Ok(result)
}
