//! The steps that turn verified blobs into durable layers: unpack, sync, rename, sync the parent.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

use quorate_tar::layer::Limits;
use tempfile::TempDir;

use super::{
    crash_point,
    error::{IoContext as _, StoreError},
    layers::{self, Source},
    layout::{self, Layout},
};
use crate::{config::ImageConfig, digest::Digest};

/// A verified blob in the directory of a lease.
pub(super) struct ReceivedBlob {
    pub(super) digest: Digest,
    pub(super) path: PathBuf,
}

/// A verified layer that is not yet visible.
struct StagedLayer {
    chain_id: Digest,
    directory: TempDir,
}

/// Stores the layers of an image that the store lacks. `blobs` has an entry per layer, `workspace`
/// is the directory of a lease, and that lease has pinned all the layers. `await_blob` is called
/// before a blob is read, and returns whether it is there or no longer needed.
pub(super) fn store_layers(
    layout: &Layout,
    workspace: &Path,
    config: &ImageConfig,
    blobs: &[Option<ReceivedBlob>],
    limits: &Limits,
    await_blob: &mut dyn FnMut(Digest) -> bool,
) -> Result<(), StoreError> {
    let mut staged = Vec::new();
    let mut lowers = Vec::new();
    for ((chain_id, &diff_id), blob) in config.chain_ids().into_iter().zip(&config.diff_ids).zip(blobs) {
        if let Some(blob) = blob
            && layers::load(layout, chain_id)?.is_none()
            && !await_blob(blob.digest)
        {
            return Err(StoreError::NoBlob(blob.digest));
        }
        // Another pull may have stored the layer during that wait.
        if let Some(stored) = layers::load(layout, chain_id)? {
            // The first chain ID is whatever the config states, so it could be that of another image's
            // upper layer. Layers would then be unpacked or repaired without those below them.
            if stored.diff_id != diff_id {
                return Err(StoreError::NoLayer(diff_id));
            }
            lowers.insert(0, layout.layer(chain_id).join(layers::FILES));
            continue;
        }
        let blob = blob.as_ref().ok_or(StoreError::NoLayer(diff_id))?;
        let directory = TempDir::new_in(workspace).context("create a directory in", workspace)?;
        let source = Source { chain_id, diff_id, blob: blob.digest, blob_path: &blob.path, lowers: &lowers };
        layers::build(&source, directory.path(), limits)?;
        crash_point::reached();
        lowers.insert(0, directory.path().join(layers::FILES));
        staged.push(StagedLayer { chain_id, directory });
    }
    if !staged.is_empty() {
        // One call for the whole image is much faster than an fsync of each of its files.
        let directory = File::open(workspace).context("open", workspace)?;
        rustix::fs::syncfs(&directory).context("sync the file system of", workspace)?;
    }
    publish(layout, &mut staged)?;
    // Also needed if nothing was staged: another process may have been killed after its renames.
    layout::sync_directory(&layout.layers())
}

fn publish(layout: &Layout, staged: &mut [StagedLayer]) -> Result<(), StoreError> {
    let _lock = layout.lock()?;
    for layer in staged {
        // A concurrent commit has stored the same layer, and a container may already use it.
        if layers::load(layout, layer.chain_id)?.is_some() {
            continue;
        }
        let target = layout.layer(layer.chain_id);
        fs::rename(layer.directory.path(), &target).context("create", &target)?;
        layer.directory.disable_cleanup(true);
        crash_point::reached();
    }
    Ok(())
}
