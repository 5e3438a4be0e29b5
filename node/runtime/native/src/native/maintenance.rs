//! Inspection and cleanup of a native node, for `quorate doctor`, `quorate reset` and a switch of the
//! runtime. They run without an agent.
//!
//! The removal needs no record of a container, so it also works if the runtime cannot be opened.
//!
//! Invariant: only cgroups whose names this runtime generates are killed.

use std::{collections::BTreeSet, fs, io, path::Path, time::Duration};

use futures_util::{
    StreamExt as _,
    future::{BoxFuture, join_all},
};
use nix::net::if_::if_nametoindex;
use quorate_fs::{atomic_file, if_exists, list_names, list_paths, submounts};
use quorate_image::{archive, platform::Platform, store::Store};
use quorate_proto::rpc::image::ImageName;
use quorate_runtime::{
    Archive, Container, LocalImage, OWNERSHIP_TAG_REPOSITORY, Runtime, RuntimeError, RuntimeFeatures,
    host::{blocking, log_links, netns},
};
use quorate_tar::layer;
use tempfile::NamedTempFile;
use tokio::{
    fs::File,
    io::AsyncWriteExt as _,
    time::{sleep, timeout},
};

use super::{Config, Native, cgroup::Cgroups, error::Context as _, machine};

/// Time that containers have to exit before a reset kills them. It is Kubernetes' default.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(30);

/// How long killed processes may take to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The number of hexadecimal digits in the ID of a container or a sandbox, and in that of a pod.
const ID_LENGTH: usize = 64;
const POD_ID_LENGTH: usize = 32;

/// Returns the optional pod features that the kernel supports. Blocks.
#[must_use]
pub fn optional_features(config: &Config) -> RuntimeFeatures {
    machine::features(config)
}

/// Imports an archive into the image store in `data_dir`, which a daemon may be using, and applies its
/// names. Returns them. Blocks.
///
/// # Errors
/// Fails if the archive is invalid or cannot be stored.
pub fn import_images(data_dir: &Path, archive: impl io::Read) -> Result<Vec<String>, RuntimeError> {
    let platform = Platform::linux(machine::architecture());
    let store = Store::open(&data_dir.join("images"), platform, layer::Limits::default());
    let store = store.context("open the image store")?;
    let lease = store.lease().context("protect the images from removal")?;
    let mut names = Vec::new();
    for image in archive::import(&lease, archive).context("import the archive")? {
        for name in image.names {
            let name = name.parse::<ImageName>().map_or(name.clone(), |name| name.to_string());
            store.tag(&name, image.id).context(format_args!("name the image {name}"))?;
            names.push(name);
        }
    }
    Ok(names)
}

/// Stops the running containers, except the sandboxes, so that databases shut down cleanly.
///
/// # Errors
/// Fails if they cannot be listed, or one of them cannot be stopped.
pub fn stop_workloads(runtime: &Native) -> BoxFuture<'_, Result<(), RuntimeError>> {
    Box::pin(async move {
        let mut running = runtime.list().await?;
        running.retain(Container::is_running_workload);
        join_all(running.iter().map(|container| runtime.stop(&container.id, STOP_GRACE_PERIOD)))
            .await
            .into_iter()
            .collect()
    })
}

/// Kills all containers and monitors, and removes their cgroups and the bridge. Idempotent.
///
/// # Errors
/// Fails if a process does not exit, or a cgroup or the bridge cannot be removed.
pub fn kill_and_disconnect(config: &Config) -> BoxFuture<'_, Result<(), RuntimeError>> {
    Box::pin(async move {
        let removal = async {
            loop {
                let parent = config.cgroup_parent.clone();
                if blocking(move || kill_and_remove_cgroups(&parent)).await? {
                    return Ok::<(), RuntimeError>(());
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let what = format!("killing the containers in the cgroup {}", config.cgroup_parent);
        timeout(KILL_TIMEOUT, removal)
            .await
            .map_err(|_| RuntimeError::Timeout { what, seconds: KILL_TIMEOUT.as_secs() })??;
        remove_link(&config.bridge).await.context(format_args!("remove the pod bridge {}", config.bridge))
    })
}

/// Returns `false` if a process has yet to exit.
fn kill_and_remove_cgroups(parent: &str) -> Result<bool, RuntimeError> {
    let cgroups = Cgroups::discover(parent)?;
    let mut names = BTreeSet::new();
    // On cgroup v1, an interrupted removal leaves a cgroup in only some hierarchies.
    for controller in ["freezer", "memory", "cpu", "pids"] {
        names.extend(list_names(&cgroups.directory(controller, "")).context("list the cgroups")?);
    }
    let mut is_done = true;
    for name in names.iter().filter(|name| is_own_cgroup(name)) {
        cgroups.kill(name).context("kill a container")?;
        is_done &= cgroups.remove(name).context("remove a container's cgroup")?;
    }
    if is_done {
        // The parent stays if another program has a process in it.
        cgroups.remove("").context("remove the parent cgroup")?;
    }
    Ok(is_done)
}

/// Returns whether a cgroup's name is that of a container, a monitor, a pause process or a pod.
fn is_own_cgroup(name: &str) -> bool {
    let (id, length) = match name.strip_prefix("pod-") {
        Some(id) => (id, POD_ID_LENGTH),
        None => (name.strip_suffix("-pause").unwrap_or(name), ID_LENGTH),
    };
    id.len() == length && id.bytes().all(|byte| byte.is_ascii_hexdigit())
}

async fn remove_link(name: &str) -> io::Result<()> {
    let Ok(index) = if_nametoindex(name) else { return Ok(()) };
    let remove =
        |netlink: rtnetlink::Handle| async move { netlink.link().del(index).execute().await.map_err(io::Error::other) };
    netns::with_netlink(remove).await
}

/// Unmounts and removes the containers' files, the images and the links to logs. No container may run.
/// Idempotent.
///
/// # Errors
/// Fails if a mount cannot be detached or a file cannot be removed.
pub fn remove_files(config: &Config) -> BoxFuture<'_, Result<(), RuntimeError>> {
    Box::pin(async move {
        let directory = config.data_dir.clone();
        blocking(move || {
            let remove = || {
                // The directory may be a file system of its own, or a link to one. Both stay.
                for path in list_paths(&directory)? {
                    submounts::unmount_and_remove(&path)?;
                }
                match if_exists(fs::remove_dir(&directory)) {
                    Err(error)
                        if matches!(error.kind(), io::ErrorKind::ResourceBusy | io::ErrorKind::NotADirectory) =>
                    {
                        Ok(())
                    }
                    removed => removed.map(drop),
                }
            };
            remove().context(format_args!("remove {}", directory.display()))
        })
        .await?;
        log_links::remove_stale(config.logs.clone()).await
    })
}

/// Copies the images that the cluster has pulled, loaded or fetched from a peer. They keep their IDs,
/// by which pods refer to them. Returns their number. Idempotent.
///
/// An image that `source` cannot read or `target` refuses is skipped: no attempt would copy it, and
/// the node must still start. If it can be read, it may be the last copy, and stays as an archive in
/// the directory `refused`.
///
/// # Errors
/// Fails if a runtime is unavailable, or an image cannot be stored. `source` is not changed.
pub fn copy_images<'a>(
    source: &'a dyn Runtime,
    target: &'a dyn Runtime,
    refused: &'a Path,
) -> BoxFuture<'a, Result<usize, RuntimeError>> {
    Box::pin(async move {
        let mut images = source.images().await?;
        images.retain(belongs_to_cluster);
        let mut copied = 0;
        for LocalImage { id, names, .. } in &images {
            let Err(error) = copy_image(source, target, id).await.context(format_args!("copy the image {id}"))? else {
                copied += 1;
                continue;
            };
            let path = refused.join(format!("{}.tar", id.replace(':', "-")));
            match save_image(source, id, &path).await? {
                Ok(()) => tracing::warn!(id, ?names, %error, ?path, "keeping a refused image as an archive"),
                Err(error) => tracing::warn!(id, ?names, %error, "skipping an unreadable image"),
            }
        }
        Ok(copied)
    })
}

/// Writes an image to a file. The errors are as for [`copy_image`].
async fn save_image(source: &dyn Runtime, id: &str, path: &Path) -> Result<Result<(), RuntimeError>, RuntimeError> {
    let mut archive = match export(source, id).await? {
        Ok(archive) => archive,
        Err(error) => return Ok(Err(error)),
    };
    let write = async {
        let directory = atomic_file::directory_of(path);
        atomic_file::create_directory(directory, 0o700)?;
        let (file, temporary) = NamedTempFile::new_in(directory)?.into_parts();
        let mut file = File::from_std(file);
        while let Some(chunk) = archive.next().await {
            match chunk {
                Ok(chunk) => file.write_all(&chunk).await?,
                Err(error) => return Ok(Err(error)),
            }
        }
        file.flush().await?;
        file.sync_all().await?;
        temporary.persist(path)?;
        atomic_file::sync_parent(path).map(Ok)
    };
    let written = write.await.context(format_args!("write {}", path.display()))?;
    match written {
        Ok(()) => Ok(Ok(())),
        Err(error) if is_fault_of_node(&error) => Err(error),
        Err(error) => source.info().await.map(|_| Err(error)),
    }
}

/// Starts an export. The errors are as for [`copy_image`].
async fn export(source: &dyn Runtime, id: &str) -> Result<Result<Archive, RuntimeError>, RuntimeError> {
    match source.export(id).await {
        Err(error) if is_fault_of_node(&error) => Err(error),
        exported => Ok(exported),
    }
}

const fn is_fault_of_node(error: &RuntimeError) -> bool {
    matches!(error, RuntimeError::Unavailable { .. } | RuntimeError::Timeout { .. })
}

/// The inner error is a fault of the image, and the outer one a fault of the node.
async fn copy_image(
    source: &dyn Runtime,
    target: &dyn Runtime,
    id: &str,
) -> Result<Result<(), RuntimeError>, RuntimeError> {
    if target.image(id).await?.is_some() {
        return Ok(Ok(()));
    }
    let archive = match export(source, id).await? {
        Ok(archive) => archive,
        Err(error) => return Ok(Err(error)),
    };
    match target.import(archive).await {
        Ok(_) => Ok(Ok(())),
        // An export that breaks off also gives an invalid archive, so its runtime must still be there.
        Err(error @ RuntimeError::Rejected(_)) => source.info().await.map(|_| Err(error)),
        Err(error) => Err(error),
    }
}

/// An image that was built with a node's Docker Engine and then loaded has the user's tag too. It is
/// then not owned, but may still be the cluster's only copy.
fn belongs_to_cluster(image: &LocalImage) -> bool {
    let is_ownership_tag = |name: &String| name.split_once(':').is_some_and(|(it, _)| it == OWNERSHIP_TAG_REPOSITORY);
    image.owned || image.names.iter().any(is_ownership_tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroups_of_other_programs_are_spared() {
        let id = "0a".repeat(32);
        for name in [format!("{id}-pause"), format!("pod-{}", &id[..32]), id.clone()] {
            assert!(is_own_cgroup(&name), "{name}");
        }
        for name in ["ssh.service", "podman.service", "cgroup.procs", "", &format!("docker-{id}.scope")] {
            assert!(!is_own_cgroup(name), "{name}");
        }
    }

    #[test]
    fn loaded_image_is_copied_even_if_the_user_has_tagged_it() {
        let image =
            |names: &[&str]| LocalImage { names: names.iter().map(|&it| it.into()).collect(), ..Default::default() };
        assert!(belongs_to_cluster(&image(&["web:1", "quorate/image:0a"])));
        assert!(!belongs_to_cluster(&image(&["web:1", "quorate/holder:0a"])));
    }
}
