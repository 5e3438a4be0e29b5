//! A container on a machine that is not a node yet. It has a mount from the data directory's file system.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use ipnet::Ipv4Net;
use quorate_fs::submounts;
use quorate_native::maintenance;
use quorate_runtime::{Runtime as _, RuntimeError};
use tempfile::TempDir;

use super::{RuntimeFactory, blocking, oci_runtime, requirements::temporary_directory};

impl RuntimeFactory {
    /// Runs a container on the Docker Engine, and removes it with its image.
    pub(in crate::daemon) async fn try_docker(&self) -> Result<(), RuntimeError> {
        let directory = scratch_directory(&self.data)?;
        self.docker().try_container(&self.trial_name(), directory.path()).await
    }

    /// Runs the self-test's container with temporary directories and cgroups. It creates the pod bridge, so the
    /// caller must be in a network namespace of its own.
    pub(in crate::daemon) async fn try_native(&self, pod_range: Ipv4Net) -> Result<(), RuntimeError> {
        let programs =
            oci_runtime::select(&self.settings).map_err(|unmet| RuntimeError::Rejected(unmet.to_string()))?;
        let data = scratch_directory(&self.data)?;
        let run_dir = scratch_directory(&self.settings.run_dir)?;
        let mut factory = Self { data: data.path().to_owned(), pod_range, ..self.clone() };
        run_dir.path().clone_into(&mut factory.settings.run_dir);
        // A sibling of the operator's parent has the same controllers.
        let sibling = self.settings.cgroup_parent.as_deref().unwrap_or("/quorate");
        let mut config = factory.native_config(programs, format!("{sibling}-{}", self.trial_name()));
        config.logs = data.path().join("logs");

        let opened = config.clone();
        let tested = async { blocking(move || factory.open_native(opened)).await?.check_sandbox().await }.await;
        let killed = maintenance::kill_and_disconnect(&config).await;
        let removed = [data.keep(), run_dir.keep()].iter().try_for_each(|path| submounts::unmount_and_remove(path));
        let removed = removed.map_err(|error| RuntimeError::host("failed to remove the test container's files", error));
        tested.and(killed).and(removed)
    }

    /// Returns a name that no concurrent trial has.
    fn trial_name(&self) -> String {
        format!("trial-{:016x}", self.random.number())
    }
}

fn scratch_directory(near: &Path) -> Result<TempDir, RuntimeError> {
    let failed = |error| RuntimeError::host(format!("failed to create a directory for {}", near.display()), error);
    let directory = temporary_directory(near).map_err(failed)?;
    // Under `userns-remap`, the container's root is another user.
    fs::set_permissions(directory.path(), Permissions::from_mode(0o711)).map_err(failed)?;
    Ok(directory)
}
