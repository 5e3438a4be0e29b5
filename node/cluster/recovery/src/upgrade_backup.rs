//! The backup that a member takes of its store before it runs a new version.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use futures_util::StreamExt as _;
use quorate_keys::sealer::SecretSealer;
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason, chain},
    kv::query::ReadConsistency,
};
use quorate_raft::Store;
use quorate_state::data_dir::upgrade_backup;
use quorate_upgrade::installer::SaveBackup;
use tokio::runtime::Handle;

use super::backup_stream;

/// Returns the installer's function for the member with the data directory `data`.
pub fn saver(data: &Path, store: &Store, sealer: &SecretSealer, clock: &Arc<dyn Clock>) -> SaveBackup {
    let (data, store, sealer, clock) = (data.to_owned(), store.clone(), sealer.clone(), Arc::clone(clock));
    Box::new(move |id| Box::pin(save(data.clone(), id, store.clone(), sealer.clone(), Arc::clone(&clock))))
}

async fn save(
    data: PathBuf,
    id: String,
    store: Store,
    sealer: SecretSealer,
    clock: Arc<dyn Clock>,
) -> Result<(), ApiError> {
    if upgrade_backup::exists(&data, &id) {
        return Ok(());
    }
    // The installer has just read the upgrade's record from the quorum.
    let mut chunks = backup_stream::stream(&store, &sealer, ReadConsistency::Stale, clock.wall()).await?;
    let runtime = Handle::current();
    let written = tokio::task::spawn_blocking(move || {
        upgrade_backup::write(&data, &id, |file| {
            while let Some(chunk) = runtime.block_on(chunks.next()) {
                file.write_all(&chunk.map_err(|error| io::Error::other(error.because))?)?;
            }
            Ok(())
        })
    });
    written.await.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
        let because = format!("failed to save the backup in the data directory: {}", chain(&error));
        ApiError::new(Reason::Internal, "failed to prepare the upgrade", because)
    })
}
