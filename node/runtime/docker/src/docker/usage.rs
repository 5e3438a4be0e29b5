//! A pod's ephemeral storage: what the engine measures, and the files that it mounts but leaves out.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use bollard::{models::ContainerInspectResponse, query_parameters::ListContainersOptionsBuilder};
use quorate_runtime::{
    PodRef, RuntimeError, StorageUsage,
    host::{blocking, termination_message, volume::disk_usage},
};

use super::{Docker, OPERATION_TIMEOUT, container::convert};

/// What a running container stores outside the pod's volumes.
struct ContainerFiles {
    name: String,
    writable_layer_bytes: u64,
    /// The directory of the writable layer. Only the engine's overlay drivers name it.
    writable_layer: Option<String>,
    log: Option<PathBuf>,
    /// The directories that the engine has created for the image's `VOLUME` paths.
    anonymous_volumes: Vec<String>,
}

impl Docker {
    pub(super) async fn measure_pod(&self, pod: &PodRef) -> Result<StorageUsage, RuntimeError> {
        let mut filters = self.filters();
        filters.entry("label").or_default().push(format!("{}={}", convert::POD_UID, pod.uid));
        let options = || ListContainersOptionsBuilder::new().size(true).filters(&filters).build();
        let listed = self
            .call("measuring container disk usage", OPERATION_TIMEOUT, async |client| {
                client.list_containers(Some(options())).await
            })
            .await?;
        let sizes: Vec<_> = convert::writable_layer_sizes(&listed).collect();

        let mut containers = Vec::new();
        // The containers of a pod share these with its sandbox.
        let mut etc_files = BTreeSet::new();
        for id in listed.iter().filter_map(|summary| summary.id.as_ref()) {
            let inspected = match self.inspect(id).await {
                // It has been removed since the listing.
                Err(RuntimeError::NotFound(_)) => continue,
                inspected => inspected?,
            };
            let paths = [&inspected.hosts_path, &inspected.hostname_path, &inspected.resolv_conf_path];
            etc_files.extend(paths.into_iter().flatten().filter(|path| !path.is_empty()).cloned());
            if let Some((_, name, size)) = sizes.iter().find(|(measured, ..)| *measured == id) {
                containers.push(ContainerFiles {
                    name: name.clone(),
                    writable_layer_bytes: *size,
                    writable_layer: inspected.graph_driver.as_ref().and_then(|it| it.data.get("UpperDir").cloned()),
                    log: self.cache.lock().log_path(id).map(Path::to_owned),
                    anonymous_volumes: anonymous_volumes(&inspected),
                });
            }
        }

        let (dir, uid) = (self.config.dir.clone(), pod.uid.clone());
        blocking(move || {
            measure_files(&dir, &uid, containers, &etc_files)
                .map_err(|error| RuntimeError::host(format!("failed to measure the files of pod {uid}"), error))
        })
        .await
    }
}

/// A pod's own volumes are bind mounts, which have no name.
fn anonymous_volumes(inspected: &ContainerInspectResponse) -> Vec<String> {
    let mounts = inspected.mounts.iter().flatten();
    let named = mounts.filter(|mount| mount.name.as_ref().is_some_and(|name| !name.is_empty()));
    named.filter_map(|mount| mount.source.clone()).collect()
}

fn measure_files(
    dir: &Path,
    uid: &str,
    containers: Vec<ContainerFiles>,
    etc_files: &BTreeSet<String>,
) -> io::Result<StorageUsage> {
    let mut usage = StorageUsage {
        etc_files: etc_files.iter().map(disk_usage::directory_usage).sum::<io::Result<u64>>()?,
        message_files: termination_message::usage(dir, uid)?,
        ..disk_usage::volume_usage(dir, uid)?
    };
    for container in containers {
        let log = container.log.as_deref().and_then(disk_usage::log_usage).unwrap_or(0);
        let mut bytes = container.writable_layer_bytes + log;
        for volume in &container.anonymous_volumes {
            let used = disk_usage::tree_usage(volume)?;
            bytes += used.bytes;
            usage.container_inodes += used.inodes;
        }
        if let Some(layer) = &container.writable_layer {
            usage.container_inodes += disk_usage::tree_usage(layer)?.inodes;
        }
        usage.containers.insert(container.name, bytes);
    }
    Ok(usage)
}
