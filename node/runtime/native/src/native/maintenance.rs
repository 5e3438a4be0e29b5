//! Inspection and cleanup of a native node, for `quorate doctor`, `quorate reset` and a switch of the
//! runtime. They run without an agent.
//!
//! The removal needs no record of a container, so it also works if the runtime cannot be opened.
//!
//! Invariant: only cgroups whose names this runtime generates are killed.

use std::{collections::BTreeSet, fs, io, path::Path, time::Duration};

use futures_util::future::{BoxFuture, join_all};
use nix::net::if_::if_nametoindex;
use quorate_fs::{if_exists, list_names, list_paths, submounts};
use quorate_image::{archive, platform::Platform, store::Store};
use quorate_proto::rpc::image::ImageName;
use quorate_runtime::{
    Container, Runtime, RuntimeError, RuntimeFeatures,
    host::{blocking, log_links, netns},
};
use quorate_tar::layer;
pub use quorate_tar::layer::mount_options as overlay_options;
use tokio::time::{sleep, timeout};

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
    let remove = |netlink: rtnetlink::Handle| async move {
        netlink.link().del_ifindex(index).execute().await.map_err(io::Error::other)
    };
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
}
