//! Probes for the optional pod features. They try what a pod would need, and block.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
    process,
    sync::atomic::{AtomicU32, Ordering},
};

use nix::mount::MsFlags;
use quorate_fs::submounts;
use quorate_image::store::LowerDirectories;
use quorate_oci::MountAccess;
use quorate_runtime::{RuntimeError, RuntimeFeatures};

use super::{
    cgroup::Cgroups,
    config::Config,
    error::Context as _,
    id_range::POD_IDS,
    mounts, root,
    staging::{IdMapping, Staging},
};

pub(super) fn probe(config: &Config) -> RuntimeFeatures {
    let is_supported = |feature: &str, outcome: Result<(), RuntimeError>| {
        outcome.inspect_err(|error| tracing::info!(%error, "this node does not support {feature}")).is_ok()
    };
    RuntimeFeatures {
        user_namespaces: is_supported("user namespaces", with_scratch_bundle(config, try_user_namespace)),
        image_volumes: is_supported("image volumes", with_scratch_bundle(config, try_image_volume)),
        pod_resources: is_supported("pod-level resources", check_controllers(config)),
    }
}

type Probe = fn(&Config, &str, &LowerDirectories) -> Result<(), RuntimeError>;

/// Runs a probe with the ID of a bundle that has one empty layer. If it is interrupted, the next daemon
/// removes the bundle, because that has no record.
fn with_scratch_bundle(config: &Config, probe: Probe) -> Result<(), RuntimeError> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    config.create_directories()?;
    let id = format!("probe-{}-{}", process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    let bundle = config.bundle(&id);
    let lower = LowerDirectories { base: bundle.join("image"), names: vec!["files".to_owned()] };
    let created = fs::create_dir_all(lower.base.join("files")).context("create a scratch directory");
    let outcome = created.and_then(|()| probe(config, &id, &lower));
    for directory in [config.staging_dir(&id), bundle] {
        submounts::unmount_and_remove(&directory).context("remove a scratch directory")?;
    }
    outcome
}

fn try_image_volume(config: &Config, id: &str, lower: &LowerDirectories) -> Result<(), RuntimeError> {
    let target = config.bundle(id).join("volume");
    fs::create_dir(&target).and_then(|()| root::mount_read_only(&target, lower)).context("mount an image")
}

/// Overlays accept idmapped layers since Linux 5.19, and a tmpfs can be idmapped since 6.3.
fn try_user_namespace(config: &Config, id: &str, lower: &LowerDirectories) -> Result<(), RuntimeError> {
    check_reachable(&config.staging_root()).context("make the run directory accessible to pods")?;
    let program = quorate_monitor::install(&config.programs_dir()).context("install the pod monitor")?;
    let mapping = IdMapping { first_host_id: POD_IDS.start, program };
    let staging = Staging::create(config, id, config.bundle(id), Some(mapping))?;
    let target = staging.mount_point("rootfs").context("create a mount point")?;
    staging.with_layers(lower, |lower| root::mount(&staging.bundle, &target, lower, false))?;
    if fs::metadata(&target).context("read the root's owner")?.uid() != POD_IDS.start {
        return Err(RuntimeError::Rejected("an idmapped layer has kept its owner".to_owned()));
    }
    let secrets = staging.bundle.join("secrets");
    fs::create_dir(&secrets).context("create a mount point")?;
    nix::mount::mount(Some("tmpfs"), &secrets, Some("tmpfs"), MsFlags::empty(), Some("size=4k"))
        .context("mount a tmpfs")?;
    staging.idmap_volumes(&mut [mounts::bind(&secrets, "/secrets", MountAccess::ReadOnly)])
}

/// Checks that any user may enter a directory and its ancestors.
fn check_reachable(directory: &Path) -> io::Result<()> {
    for ancestor in fs::canonicalize(directory)?.ancestors() {
        if fs::metadata(ancestor)?.permissions().mode() & 0o001 == 0 {
            return Err(io::Error::other(format!("other users may not enter {}", ancestor.display())));
        }
    }
    Ok(())
}

fn check_controllers(config: &Config) -> Result<(), RuntimeError> {
    let cgroups = Cgroups::discover(&config.cgroup_parent)?;
    match ["cpu", "memory"].into_iter().find(|controller| !cgroups.has_controller(controller)) {
        Some(missing) => Err(RuntimeError::Rejected(format!("the {missing} cgroup controller is not enabled"))),
        None => Ok(()),
    }
}
