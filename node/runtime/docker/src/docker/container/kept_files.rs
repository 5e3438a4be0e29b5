//! The handover of a container's writable layer to its successor in the pod.
//!
//! The engine ties a container to its sandbox, which a reboot replaces, and each attempt needs a log and an
//! exit status of its own. So a restart creates a container, and exchanges the directories of the two layers
//! while neither is mounted. That takes one system call, whatever their size.
//!
//! Invariant: an interrupted handover loses no files. A marker names their directory by its inode, which
//! the exchange does not change.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use bollard::{
    models::{ContainerCreateBody, ContainerSummary, ContainerSummaryStateEnum},
    query_parameters::{RenameContainerOptionsBuilder, UploadToContainerOptionsBuilder},
};
use quorate_fs::list_paths;
use quorate_runtime::{
    Container, ContainerSpec, RuntimeError,
    host::{blocking, marker::Marker},
};
use quorate_tar::Writer;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::convert;
use crate::docker::{Docker, OPERATION_TIMEOUT};

/// The directories below the engine's image directory that have one entry for each layer, with the path of
/// the files in such an entry.
const LAYER_STORES: [(&str, &str); 4] = [
    ("io.containerd.snapshotter.v1.overlayfs/snapshots", "fs"),
    ("daemon/io.containerd.snapshotter.v1.overlayfs/snapshots", "fs"),
    ("btrfs/subvolumes", ""),
    ("vfs/dir", ""),
];

/// A container that is not running, and has the files to keep.
struct Predecessor {
    id: String,
    names: Vec<String>,
    /// Whether it has volumes of the engine, which hold the files below an image's `VOLUME` paths.
    has_volumes: bool,
    layer: PathBuf,
}

impl Docker {
    /// Creates a container that has the files of its predecessor, if that has ended and had the same image.
    pub(super) async fn create_with_kept_files(
        &self,
        name: &str,
        mut body: ContainerCreateBody,
        spec: &ContainerSpec,
    ) -> Result<String, RuntimeError> {
        let Some(Predecessor { id: old_id, names, has_volumes, layer: old_layer }) =
            self.find_predecessor(spec).await?
        else {
            return self.create_or_replace(name, body).await;
        };
        // A container that was stopped on request, or has never started, has the attempt of its successor.
        let has_same_name = names.iter().any(|its| its.trim_start_matches('/') == name);
        if has_same_name {
            let options = || RenameContainerOptionsBuilder::new().name(&format!("{name}_{old_id:.12}")).build();
            self.call("renaming a container", OPERATION_TIMEOUT, async |client| {
                client.rename_container(&old_id, options()).await
            })
            .await?;
        }
        if has_volumes {
            // The request's own mounts take precedence.
            body.host_config.get_or_insert_default().volumes_from = Some(vec![old_id.clone()]);
        }
        let id = self.create_or_replace(name, body).await?;
        let failed = |error: io::Error| RuntimeError::host("failed to keep the container's earlier files", error);
        let new_layer = self.find_layer(&id).await?.ok_or_else(|| failed(io::ErrorKind::NotFound.into()))?;
        blocking(move || {
            renameat_with(CWD, &old_layer, CWD, &new_layer, RenameFlags::EXCHANGE).map_err(|error| failed(error.into()))
        })
        .await?;
        // Two containers must not have the same attempt. An earlier try may have renamed this one.
        if has_same_name || names.iter().any(|its| its.starts_with(&format!("/{name}_"))) {
            self.remove_container(&old_id).await?;
        }
        Ok(id)
    }

    /// Returns the instance whose layer is marked, or else the latest one, whose layer it then marks.
    async fn find_predecessor(&self, spec: &ContainerSpec) -> Result<Option<Predecessor>, RuntimeError> {
        let mut filters = self.filters();
        let labels = filters.entry("label").or_default();
        labels.push(format!("{}={}", convert::POD_UID, spec.uid));
        labels.push(format!("{}={}", convert::CONTAINER_NAME, spec.name));
        let mut instances = self.list_all_containers(Some(&filters)).await?;
        instances.retain(|instance| !spec.read_only_root && is_reusable(instance, spec));
        // The engine lists the newest first. One that has never started has files only if it is marked.
        instances.sort_by_key(|instance| instance.state == Some(ContainerSummaryStateEnum::CREATED));
        let mut candidates = Vec::new();
        for instance in instances {
            let id = instance.id.unwrap_or_default();
            let Some(layer) = self.find_layer(&id).await? else {
                tracing::warn!(id, "the engine's storage driver cannot keep a restarted container's files");
                continue;
            };
            let has_volumes =
                instance.mounts.iter().flatten().any(|mount| mount.name.as_ref().is_some_and(|name| !name.is_empty()));
            candidates.push(Predecessor { id, names: instance.names.unwrap_or_default(), has_volumes, layer });
        }
        let (dir, uid, name) = (self.config.dir.clone(), spec.uid.clone(), spec.name.clone());
        blocking(move || {
            let mut latest = None;
            for candidate in candidates {
                let metadata = fs::metadata(&candidate.layer)
                    .map_err(|error| RuntimeError::host("failed to read the container's earlier files", error))?;
                let inode = metadata.ino().to_string();
                if Marker::KeptLayer.is_recorded(&dir, &uid, &name, &inode) {
                    return Ok(Some(candidate));
                }
                latest.get_or_insert((candidate, inode));
            }
            let Some((latest, inode)) = latest else { return Ok(None) };
            Marker::KeptLayer.record(&dir, &uid, &name, &inode)?;
            Ok(Some(latest))
        })
        .await
    }

    /// Returns the directory of a container's writable layer, unless the storage driver has none on the host.
    async fn find_layer(&self, id: &str) -> Result<Option<PathBuf>, RuntimeError> {
        let driver = self.inspect(id).await?.graph_driver;
        if let Some(upper) = driver.and_then(|mut driver| driver.data.remove("UpperDir")) {
            return Ok(Some(upper.into()));
        }
        // The other drivers do not report the directory, so an empty file is put there to find it.
        let probe = format!(".quorate-{id}");
        let failed = |error: io::Error| RuntimeError::host("failed to find the container's writable layer", error);
        let mut archive = Writer::new(Vec::new());
        archive.append_file(&probe, 0o600, b"").map_err(failed)?;
        let archive = bytes::Bytes::from(archive.finish().map_err(failed)?);
        self.call("writing files", OPERATION_TIMEOUT, async |client| {
            let options = UploadToContainerOptionsBuilder::new().path("/").build();
            client.upload_to_container(id, Some(options), bollard::body_full(archive)).await
        })
        .await?;
        let image_dir = self.image_dir.lock().clone();
        blocking(move || take_probe(&image_dir, &probe).map_err(failed)).await
    }
}

/// Returns whether a container directly precedes `spec`, has the same image, and is not running.
fn is_reusable(instance: &ContainerSummary, spec: &ContainerSpec) -> bool {
    let is_idle =
        matches!(instance.state, Some(ContainerSummaryStateEnum::CREATED | ContainerSummaryStateEnum::EXITED));
    let precedes =
        |found: Container| found.attempt >= spec.attempt.saturating_sub(1) && found.image_id == spec.image_id;
    is_idle && convert::from_created_summary(instance).is_some_and(precedes)
}

/// Removes the file `probe` from the layer that has it, and returns that layer.
fn take_probe(image_dir: &Path, probe: &str) -> io::Result<Option<PathBuf>> {
    for (store, files) in LAYER_STORES {
        for entry in list_paths(&image_dir.join(store))? {
            let layer = entry.join(files);
            if layer.join(probe).exists() {
                fs::remove_file(layer.join(probe))?;
                return Ok(Some(layer));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_identifies_a_snapshot_of_containerd() {
        let dir = tempfile::tempdir().unwrap();
        let snapshot =
            |number: u8| dir.path().join(format!("io.containerd.snapshotter.v1.overlayfs/snapshots/{number}/fs"));
        (1..=3).for_each(|number| fs::create_dir_all(snapshot(number)).unwrap());
        fs::write(snapshot(2).join(".probe"), "").unwrap();
        assert_eq!(take_probe(dir.path(), ".probe").unwrap(), Some(snapshot(2)));
        assert_eq!(take_probe(dir.path(), ".probe").unwrap(), None);
    }
}
