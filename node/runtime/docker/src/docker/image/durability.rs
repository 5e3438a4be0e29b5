//! Durability of imports and pulls: syncing the image store, and cleaning up after an interruption.
//!
//! Invariant: a baseline is on disk before the engine writes the first layer, and the cleanup runs
//! before this process starts its first import or pull.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_runtime::{FailureCause, LocalImage, RuntimeError, host::blocking};
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard};

use super::{
    CONTAINERD_ROOT, layers,
    ledger::{Baseline, Ledger},
};
use crate::docker::{Docker, storage};

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// In-memory state of the ledger.
#[derive(Debug, Default)]
pub(crate) struct DurabilityState {
    /// `None` until its first use.
    ledger: Mutex<Option<Ledger>>,
    /// Held while the ledger's file is written.
    file: Arc<Mutex<()>>,
    /// Has one further reference for each running import or pull.
    transfers: Arc<()>,
}

/// A running import or pull. Dropping it instead of ending it leaves the baseline on disk, because
/// the engine may continue a cancelled import.
pub(super) struct Transfer {
    /// The images that existed when it started.
    pub(super) before: Vec<LocalImage>,
    /// The chain IDs of the layers that existed when it started.
    pub(super) layers: BTreeSet<String>,
    _running: Arc<()>,
}

impl Docker {
    /// Records that the engine is about to write images.
    pub(super) async fn begin_transfer(&self) -> Result<Transfer, RuntimeError> {
        let mut ledger = self.ledger().await?;
        let before = self.list_local_images().await?;
        let images: BTreeSet<String> = before.iter().map(|image| image.id.clone()).collect();
        let mut updated = Ledger::clone(&ledger);
        // A user may have removed an image that this transfer writes again.
        updated.durable.retain(|id| images.contains(id));
        let stored = self.stored_layers().await?;
        if updated.baseline.is_none() {
            updated.baseline = Some(Baseline { boot_id: blocking(boot_id).await?, images, layers: stored.clone() });
        }
        self.save_ledger(&mut ledger, updated).await?;
        Ok(Transfer { before, layers: stored, _running: Arc::clone(&self.durability.transfers) })
    }

    /// Records that the engine has finished a transfer, successfully or not.
    pub(super) async fn end_transfer(&self, transfer: Transfer) {
        drop(transfer);
        let ended = self.update_ledger(|ledger| {
            if Arc::strong_count(&self.durability.transfers) == 1 {
                ledger.baseline = None;
            }
        });
        if let Err(error) = ended.await {
            tracing::warn!(%error, "failed to record the end of an image transfer");
        }
    }

    /// Returns whether the image is known to be synced.
    pub(crate) async fn is_durable(&self, id: &str) -> Result<bool, RuntimeError> {
        Ok(self.ledger().await?.durable.contains(id))
    }

    /// Records that the image has been synced.
    pub(crate) async fn record_durable(&self, id: &str) -> Result<(), RuntimeError> {
        self.update_ledger(|ledger| _ = ledger.durable.insert(id.to_owned())).await
    }

    /// Records that the image is being removed. A full disk must not prevent that, so the change
    /// may reach the disk only with the next one.
    pub(super) async fn forget_durable(&self, id: &str) -> Result<(), RuntimeError> {
        let mut ledger = self.ledger().await?;
        if ledger.durable.remove(id)
            && let Err(error) = self.write_ledger(Ledger::clone(&ledger)).await
        {
            tracing::warn!(%error, "failed to record the removal of an image");
        }
        Ok(())
    }

    /// Writes everything on the engine's file systems to disk.
    pub(crate) async fn sync_image_store(&self) -> Result<(), RuntimeError> {
        let engine = self.storage_info().await?;
        blocking(move || {
            let dirs = storage::engine_data_dirs(&engine, Path::new(CONTAINERD_ROOT));
            sync_file_systems(&dirs).map_err(|error| storage_error("failed to sync the image store", &error))
        })
        .await
    }

    /// Locks the ledger. The first call reads it and cleans up after an interrupted transfer.
    pub(super) async fn ledger(&self) -> Result<MappedMutexGuard<'_, Ledger>, RuntimeError> {
        let mut cached = self.durability.ledger.lock().await;
        if cached.is_none() {
            let dir = self.config.dir.clone();
            let read =
                move || Ledger::read(&dir).map_err(|error| storage_error("failed to read the image ledger", &error));
            let mut ledger = blocking(read).await?;
            Box::pin(self.discard_interrupted(&ledger)).await?;
            // Repeating the cleanup later would take the user's newer layers for leftovers.
            if ledger.baseline.take().is_some()
                && let Err(error) = self.write_ledger(ledger.clone()).await
            {
                tracing::warn!(%error, "failed to record the cleanup of an interrupted image transfer");
            }
            *cached = Some(ledger);
        }
        Ok(MutexGuard::map(cached, Option::get_or_insert_default))
    }

    /// Removes the images and the unused layers that interrupted transfers have left.
    async fn discard_interrupted(&self, ledger: &Ledger) -> Result<(), RuntimeError> {
        let Some(baseline) = &ledger.baseline else { return Ok(()) };
        let boot_id = blocking(boot_id).await?;
        for image in self.list_local_images().await? {
            // An image that a container uses is verified instead, like any that is not durable yet.
            if ledger.is_interrupted(&image, &boot_id) && !image.in_use {
                match self.remove_image_by_id(&image.id).await {
                    Ok(()) => tracing::info!(image = %image.id, "discarded the image of an interrupted transfer"),
                    Err(RuntimeError::Rejected(why)) => tracing::warn!(%why, "failed to discard an interrupted image"),
                    Err(error) => return Err(error),
                }
            }
        }
        let database = layers::database(&self.storage_info().await?);
        let earlier = baseline.layers.clone();
        let read = move || {
            let present = layers::chain_ids(&database);
            let added = present.difference(&earlier).filter_map(|layer| layers::ancestry(&database, layer));
            Ok(added.collect::<Vec<_>>())
        };
        for ancestry in blocking(read).await? {
            self.release_unused_layers(&ancestry).await?;
        }
        Ok(())
    }

    async fn update_ledger(&self, change: impl FnOnce(&mut Ledger)) -> Result<(), RuntimeError> {
        let mut ledger = self.ledger().await?;
        let mut updated = Ledger::clone(&ledger);
        change(&mut updated);
        self.save_ledger(&mut ledger, updated).await
    }

    /// Replaces the ledger on disk and then in memory, unless it is unchanged.
    async fn save_ledger(&self, ledger: &mut Ledger, updated: Ledger) -> Result<(), RuntimeError> {
        if updated != *ledger {
            self.write_ledger(updated.clone()).await?;
            *ledger = updated;
        }
        Ok(())
    }

    async fn write_ledger(&self, ledger: Ledger) -> Result<(), RuntimeError> {
        // A write outlives a cancelled caller, so it needs a lock of its own to stay in order.
        let turn = Arc::clone(&self.durability.file).lock_owned().await;
        let dir = self.config.dir.clone();
        blocking(move || {
            let written = ledger.write(&dir);
            drop(turn);
            written.map_err(|error| storage_error("failed to write the image ledger", &error))
        })
        .await
    }
}

fn boot_id() -> Result<String, RuntimeError> {
    fs::read_to_string(BOOT_ID).map_err(|error| storage_error("failed to read the boot ID", &error))
}

fn sync_file_systems(dirs: &BTreeSet<PathBuf>) -> io::Result<()> {
    for dir in dirs {
        if let Ok(dir) = File::open(dir) {
            nix::unistd::syncfs(&dir)?;
        } else {
            // The engine may see other paths than this process, so sync every file system.
            nix::unistd::sync();
        }
    }
    Ok(())
}

/// Converts an I/O error. A full disk keeps its cause, so that it triggers garbage collection.
fn storage_error(what: &str, error: &io::Error) -> RuntimeError {
    if error.kind() == io::ErrorKind::StorageFull {
        return RuntimeError::diagnosed(FailureCause::DiskFull, format!("{what}: {error}"));
    }
    RuntimeError::host(what, error)
}
