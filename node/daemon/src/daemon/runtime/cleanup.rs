//! Removal of everything that a runtime has on this machine, for a reset or a switch. Volumes stay.

use std::path::Path;

use quorate_options::paths::DEFAULT_RUN_DIR;
use quorate_proto::error::ApiError;
use quorate_runtime::RuntimeError;
use quorate_state::data_dir;

use super::{RuntimeFactory, RuntimeKind, blocking, cgroup_parent, systemd};

impl RuntimeFactory {
    /// Removes both runtimes, as far as there is a sign of them. `is_data_dir` tells whether a node has
    /// used the data directory. Idempotent.
    pub(in crate::daemon) async fn remove_all(
        &self,
        is_data_dir: bool,
        skip_docker: bool,
        what: &str,
    ) -> Result<(), ApiError> {
        // A reset is also the way out of a corrupt record, so that counts as a lost one.
        let record = data_dir::read_node_runtime(&self.data).ok().flatten().filter(|_| is_data_dir);
        let uses = |kind| record.map(|record| record.runtime == kind || record.previous == Some(kind));
        let has_docker = uses(RuntimeKind::Docker).unwrap_or_else(|| self.settings.docker_socket.exists());
        if has_docker && !skip_docker {
            self.docker().remove_all_resources().await.map_err(|error| {
                error.into_api_error(what).hint(
                    "start Docker and disconnect your own containers from the network `quorate`, then run the command \
                     again; if Docker is uninstalled, add --skip-docker",
                )
            })?;
        }
        // A Docker node has these files after a switch that failed.
        let has_files = is_data_dir && data_dir::native_dir(&self.data).exists();
        if has_files || uses(RuntimeKind::Native) == Some(true) || cgroup_parent::pin_file(&self.settings).exists() {
            let removed = Box::pin(self.remove_native(has_files)).await;
            removed.map_err(|error| error.into_api_error(what).hint("fix the cause, then run the command again"))?;
        }
        Ok(())
    }

    /// Removes the native runtime. Without `has_files`, the data directory is not touched. Idempotent.
    pub(super) async fn remove_native(&self, has_files: bool) -> Result<(), RuntimeError> {
        let run_dir = self.settings.run_dir.clone();
        // Any other directory may be a mistyped one. Opening the runtime creates a missing one.
        let owns_run_dir = run_dir == Path::new(DEFAULT_RUN_DIR)
            || !run_dir.exists()
            || cgroup_parent::pin_file(&self.settings).exists();
        let factory = self.clone();
        let config = blocking(move || factory.offline_native_config()).await?;
        if has_files {
            let (factory, config) = (self.clone(), config.clone());
            let stopped = async {
                let runtime = blocking(move || factory.open_native(config)).await?;
                quorate_native::maintenance::stop_workloads(&runtime).await
            };
            if let Err(error) = stopped.await {
                tracing::warn!(%error, "failed to stop the containers gracefully; killing them");
            }
        }
        quorate_native::maintenance::kill_and_disconnect(&config).await?;
        if has_files {
            quorate_native::maintenance::remove_files(&config).await?;
        }
        blocking(move || {
            if config.cgroup_parent == cgroup_parent::DELEGATED_PARENT {
                systemd::stop_pods_unit()?;
            }
            if !owns_run_dir {
                return Ok(());
            }
            // The directory goes last, because a repeated call needs the pinned parent.
            let removed = quorate_fs::submounts::unmount_and_remove(&run_dir);
            let what = format!("failed to remove {}", run_dir.display());
            removed.map_err(|error| RuntimeError::host(what, error))
        })
        .await
    }
}
