//! Engine and disk access for `quorate doctor` and `quorate reset`, which run without an agent, and for the
//! node's check of the containers that are not its own.
//!
//! Unlike the agent, a reset removes the resources of every cluster, because a machine that has
//! rejoined may still hold those of its earlier clusters.
//!
//! Invariant: only containers and networks with Quorate's cluster label are removed.

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use bollard::{models::ContainerSummary, query_parameters::ListImagesOptions};
use futures_util::future::{BoxFuture, join_all};
use quorate_fs::{if_exists, list_names, list_paths, submounts};
use quorate_runtime::{OWNERSHIP_TAG_REPOSITORY, Runtime as _, RuntimeError, host::volume};

use super::{
    Docker, OPERATION_TIMEOUT, QUERY_TIMEOUT, container::convert::CLUSTER, ignore_not_found, image::ledger,
    sandbox::setup::SANDBOX_REPOSITORY,
};

/// Time that containers have to exit before a reset kills them. It is Kubernetes' default.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(30);

/// The engine settings that affect a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineSettings {
    /// The engine's version, such as `20.10.24`.
    pub version: String,
    /// Whether containers survive a restart of the engine.
    pub live_restore: bool,
}

/// A writable mount of a running container that belongs to no pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignMount {
    /// The container's name.
    pub container: String,
    /// The path on the machine.
    pub source: PathBuf,
    /// The project, if the container is a replica of a service of Docker Compose.
    pub compose_project: Option<String>,
    /// The name of that service.
    pub compose_service: Option<String>,
}

impl Docker {
    /// Lists the writable mounts of the running containers that belong to no pod.
    ///
    /// # Errors
    /// Fails if the engine does not respond.
    pub fn foreign_mounts(&self) -> BoxFuture<'_, Result<Vec<ForeignMount>, RuntimeError>> {
        Box::pin(async move {
            let states = Vec::from(["paused", "restarting", "running"].map(str::to_owned));
            let containers = self.list_all_containers(Some(&HashMap::from([("status", states)]))).await?;
            Ok(containers.into_iter().flat_map(writable_foreign_mounts).collect())
        })
    }

    /// Queries the engine's settings.
    ///
    /// # Errors
    /// Fails if the engine does not respond or cannot run pods.
    pub fn engine_settings(&self) -> BoxFuture<'_, Result<EngineSettings, RuntimeError>> {
        Box::pin(async move {
            // This rejects rootless engines, as at the start of a node.
            self.info().await?;
            let info =
                self.call("querying Docker Engine info", QUERY_TIMEOUT, async |client| client.info().await).await?;
            Ok(EngineSettings {
                version: info.server_version.unwrap_or_default(),
                live_restore: info.live_restore_enabled.unwrap_or_default(),
            })
        })
    }

    /// Removes Quorate's containers, log links, pod network, sandbox images and ownership tags.
    /// Idempotent. Returns the number of containers removed.
    ///
    /// # Errors
    /// Fails if the engine does not respond, or another container is attached to the pod network.
    pub fn remove_all_resources(&self) -> BoxFuture<'_, Result<usize, RuntimeError>> {
        Box::pin(async move {
            let filters = HashMap::from([("label", vec![CLUSTER.to_owned()])]);
            let containers = self.list_all_containers(Some(&filters)).await?;
            // Stop workloads before their sandboxes, so that databases shut down cleanly.
            let workloads = containers.iter().filter(|container| joins_sandbox(container));
            let stops =
                workloads.filter_map(|container| container.id.as_deref()).map(|id| self.stop(id, STOP_GRACE_PERIOD));
            join_all(stops).await.into_iter().collect::<Result<(), _>>()?;
            for id in containers.iter().filter_map(|container| container.id.as_deref()) {
                self.remove_container(id).await?;
            }
            self.sweep_log_links().await?;
            ignore_not_found(self.remove_pod_network().await)?;
            self.remove_own_tags().await?;
            Ok(containers.len())
        })
    }

    async fn remove_pod_network(&self) -> Result<(), RuntimeError> {
        let name = &self.config.network;
        if !self.inspect_pod_network().await?.labels.is_some_and(|labels| labels.contains_key(CLUSTER)) {
            return Ok(());
        }
        self.call("removing the pod network", OPERATION_TIMEOUT, async |client| client.remove_network(name).await).await
    }

    /// Removes the tags that Quorate created. Images keep the names that they were pulled under.
    async fn remove_own_tags(&self) -> Result<(), RuntimeError> {
        let listing = self
            .call("listing images", QUERY_TIMEOUT, async |client| client.list_images(None::<ListImagesOptions>).await);
        let is_own = |tag: &String| {
            let repository = tag.rsplit_once(':').map(|(repository, _)| repository);
            matches!(repository, Some(SANDBOX_REPOSITORY | OWNERSHIP_TAG_REPOSITORY))
        };
        let tags: Vec<_> = listing.await?.into_iter().flat_map(|image| image.repo_tags).filter(is_own).collect();
        for tag in &tags {
            match self.remove_image_name(tag).await {
                // The engine rejects the removal if a container of the operator uses the image.
                Ok(()) | Err(RuntimeError::NotFound(_) | RuntimeError::Rejected(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

fn writable_foreign_mounts(container: ContainerSummary) -> Vec<ForeignMount> {
    let labels = container.labels.unwrap_or_default();
    if labels.contains_key(CLUSTER) {
        return Vec::new();
    }
    // Any container inherits the other labels from an image that Docker Compose has built.
    let is_replica = labels.get("com.docker.compose.oneoff").is_some_and(|value| value == "False");
    let compose_label = |name: &str| labels.get(name).filter(|_| is_replica).cloned();
    // The other names are those of legacy links, such as `/web/db`.
    let name = container.names.into_iter().flatten().find(|name| name.rfind('/') == Some(0));
    let name = name.or(container.id).unwrap_or_default();
    let writable = container.mounts.into_iter().flatten().filter(|mount| mount.rw == Some(true));
    let to_foreign = |source: String| ForeignMount {
        container: name.trim_start_matches('/').to_owned(),
        source: source.into(),
        compose_project: compose_label("com.docker.compose.project"),
        compose_service: compose_label("com.docker.compose.service"),
    };
    writable.filter_map(|mount| mount.source).map(to_foreign).collect()
}

/// Returns whether a container uses the network namespace of a sandbox.
fn joins_sandbox(container: &ContainerSummary) -> bool {
    let mode = container.host_config.as_ref().and_then(|config| config.network_mode.as_deref());
    mode.is_some_and(|mode| mode.starts_with("container:"))
}

/// Returns the sorted names of the persistent volumes in the runtime's directory.
///
/// # Errors
/// Fails if the directory exists but cannot be read.
pub fn persistent_volumes(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = list_names(&dir.join("volumes"))?;
    // The volumes may be on a file system of their own.
    names.retain(|name| name != "lost+found" && volume::component(name).is_ok());
    Ok(names)
}

/// Unmounts and removes the volumes of all pods, and then the named persistent volumes. Nested
/// mounts are detached and their contents are preserved. Also removes the image ledger and the
/// unfinished copies of volume operations.
///
/// # Errors
/// Fails if a volume cannot be unmounted or removed.
pub fn remove_volumes(dir: &Path, persistent: &[String]) -> Result<(), RuntimeError> {
    ledger::remove(dir).map_err(|error| RuntimeError::host("failed to remove the image ledger", error))?;
    volume::mounted(dir)?.iter().try_for_each(|uid| volume::unmount(dir, uid))?;
    persistent.iter().try_for_each(|name| volume::remove(dir, name))?;
    if_exists(fs::remove_dir_all(dir.join(volume::TOMBSTONES)))
        .map_err(|error| RuntimeError::host("failed to remove the tombstones of migrated volumes", error))?;
    remove_unfinished_copies(&dir.join("volumes"))
        .map_err(|error| RuntimeError::host("failed to remove the unfinished copies of volumes", error))
}

/// Empties the work directories of volume operations, in which a killed daemon also leaves mounts.
/// Data that an operation has displaced stays, because it may be the only copy.
fn remove_unfinished_copies(volumes: &Path) -> io::Result<()> {
    let works = volumes.join(".work");
    for work in list_paths(&works)? {
        let work = fs::canonicalize(work)?;
        submounts::detach(|mount_point| mount_point.starts_with(&work))?;
        let displaced = if_exists(fs::read_dir(work.join("displaced")))?;
        if displaced.is_none_or(|mut entries| entries.next().is_none()) {
            quorate_fs::tree::remove(&work)?;
        }
    }
    for directory in [works, volumes.join(volume::COPY_MARKERS)] {
        match if_exists(fs::remove_dir(directory)) {
            Err(error) if error.kind() != io::ErrorKind::DirectoryNotEmpty => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use nix::mount::{MsFlags, mount};

    use super::*;

    #[test]
    fn only_writable_mounts_outside_pods_are_foreign() {
        let mounts_with = |labels: serde_json::Value| {
            let mounts = serde_json::json!([{"Source": "/srv/data", "RW": true}, {"Source": "/srv/conf", "RW": false}]);
            let summary = serde_json::json!({"Names": ["/web/db", "/db"], "Labels": labels, "Mounts": mounts});
            writable_foreign_mounts(serde_json::from_value(summary).unwrap())
        };
        let expected = ForeignMount {
            container: "db".to_owned(),
            source: "/srv/data".into(),
            compose_project: None,
            compose_service: None,
        };
        assert_eq!(mounts_with(serde_json::json!({"com.docker.compose.service": "from-its-image"})), [expected]);
        assert_eq!(mounts_with(serde_json::json!({CLUSTER: "1"})), []);
    }

    #[test]
    fn root_reset_removes_unfinished_copies_and_keeps_displaced_data() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = dir.path().join("volumes");
        for path in ["db", ".markers", ".work/a/staged/db", ".work/a/confined", ".work/b/displaced/db"] {
            fs::create_dir_all(volumes.join(path)).unwrap();
        }
        fs::write(volumes.join(".markers/db"), "a-source").unwrap();
        let (staged, confined) = (volumes.join(".work/a/staged"), volumes.join(".work/a/confined"));
        mount(Some(&staged), &confined, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();

        fs::create_dir(dir.path().join("migrated")).unwrap();
        fs::write(dir.path().join("migrated/old"), "").unwrap();
        remove_volumes(dir.path(), &[]).unwrap();
        assert!(!dir.path().join("migrated").exists());
        assert!(!volumes.join(".work/a").exists());
        assert!(volumes.join(".markers/db").exists(), "a kept volume may be a stale copy");
        remove_volumes(dir.path(), &["db".to_owned()]).unwrap();
        assert!(!volumes.join(".markers").exists());
        assert!(volumes.join(".work/b/displaced/db").exists());
    }
}
