//! Storing a node's runtime, and switching it to the other one before the node starts.
//!
//! A switch copies the cluster's images, records the new runtime, and then removes the old one's
//! containers, network and images. The record names the old runtime until that is done, so an
//! interrupted switch continues at the next start. Both runtimes use the same volumes.
//!
//! Invariant: nothing is removed while the old runtime runs a container, or before the new one has the
//! images.

use std::{collections::BTreeSet, future, path::Path};

use quorate_native::image_transfer::copy_images;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::cluster::NodeRole,
};
use quorate_runtime::{Role, RunState, Runtime, RuntimeError};
use quorate_state::data_dir::{self, NodeRecord, RuntimeRecord};

use super::{Basis, DEFAULT_DOCKER_SOCKET, RuntimeFactory, RuntimeKind, Selection, blocking, stored_record, systemd};
use crate::daemon::{Daemon, NOT_STARTED, setup::stored_role, start::reject_local_requests};

const SWITCH_FAILED: &str = "failed to switch the container runtime";

/// Holds the archives of images that the new runtime has refused, in the data directory.
const REFUSED_IMAGES_DIR: &str = "refused-images";

/// Maximum number of pods that an error names.
const MAX_NAMED_PODS: usize = 5;

impl Daemon {
    /// Selects the node's runtime and stores it, after a switch if the operator asks for another.
    /// Returns `None` if the node runs no real pods.
    ///
    /// # Errors
    /// Fails with [`Reason::Conflict`] if the old runtime still runs pods.
    pub(in crate::daemon) async fn settle_runtime(&self, node: &NodeRecord) -> Result<Option<Selection>, ApiError> {
        let is_witness = stored_role(self.data_dir.path()) == NodeRole::Witness;
        let Some(factory) = self.runtime_factory().filter(|_| !is_witness) else { return Ok(None) };
        let factory = factory.for_node(node);
        let stored = stored_record(&factory.data, NOT_STARTED)?;
        let selection = factory.settings.select(stored, &factory.data);

        let recorded = stored.iter().flat_map(|record| [Some(record.runtime), record.previous]).flatten();
        let needs_docker = recorded.chain([selection.kind]).any(|kind| kind == RuntimeKind::Docker);
        if needs_docker && factory.settings.docker_socket == Path::new(DEFAULT_DOCKER_SOCKET) {
            quorate_offload::offload(systemd::start_docker);
        }
        match stored {
            None => self.save_runtime(RuntimeRecord::settled(selection.kind), NOT_STARTED)?,
            Some(stored) if selection.basis == Basis::Switch => {
                Box::pin(self.switch(&factory, stored, selection.kind)).await?;
            }
            Some(RuntimeRecord { runtime, previous: Some(old) }) => {
                self.while_switching(runtime, Box::pin(self.finish_switch(&factory, old, runtime))).await?;
            }
            Some(_) => {}
        }
        Ok(Some(selection))
    }

    async fn switch(&self, factory: &RuntimeFactory, stored: RuntimeRecord, new: RuntimeKind) -> Result<(), ApiError> {
        let old = stored.runtime;
        let unchanged = |error: RuntimeError| {
            let hint = format!("fix the cause and start the node again, or keep its runtime with `--runtime {old}`");
            error.into_api_error(SWITCH_FAILED).hint(hint)
        };
        factory.check(new, SWITCH_FAILED).await?;
        let source = match factory.is_present(old) {
            true => Some(factory.open_offline(old).await.map_err(unchanged)?),
            false => None,
        };
        if let Some(source) = &source {
            let pods = running_pods(&**source).await.map_err(unchanged)?;
            if !pods.is_empty() {
                return Err(running_pods_error(old, &pods));
            }
        }
        let switching = async {
            // A node of an earlier release has no record, and the new runtime's files would stand for one.
            self.save_runtime(stored, SWITCH_FAILED)?;
            if let Some(source) = source {
                let target = factory.open_offline(new).await.map_err(unchanged)?;
                let refused = factory.data.join(REFUSED_IMAGES_DIR);
                let images = copy_images(&*source, &*target, &refused).await.map_err(unchanged)?;
                tracing::info!(images, "copied the cluster's images to the new runtime");
            }
            self.save_runtime(RuntimeRecord { runtime: new, previous: Some(old) }, SWITCH_FAILED)?;
            self.finish_switch(factory, old, new).await
        };
        self.while_switching(new, Box::pin(switching)).await
    }

    /// Removes the old runtime's containers, network and images. Idempotent.
    async fn finish_switch(
        &self,
        factory: &RuntimeFactory,
        old: RuntimeKind,
        new: RuntimeKind,
    ) -> Result<(), ApiError> {
        let (removed, hint) = match old {
            RuntimeKind::Docker if !factory.is_present(old) => (Ok(()), ""),
            RuntimeKind::Docker => (
                factory.docker().remove_all_resources().await.map(drop),
                "start Docker and disconnect your own containers from the network `quorate`, then start the node again",
            ),
            RuntimeKind::Native => {
                (factory.remove_native(factory.is_present(old)).await, "fix the cause, then start the node again")
            }
        };
        removed.map_err(|error| error.into_api_error(SWITCH_FAILED).hint(hint))?;
        self.save_runtime(RuntimeRecord::settled(new), SWITCH_FAILED)
    }

    /// Runs `work` while the local socket reports the switch. A service counts as started once it
    /// responds there, and copying the images may take longer than systemd would wait.
    async fn while_switching(
        &self,
        new: RuntimeKind,
        work: impl Future<Output = Result<(), ApiError>>,
    ) -> Result<(), ApiError> {
        let because = format!("the node is switching to the {new} runtime");
        tracing::info!("{because}");
        let error = ApiError::new(Reason::Unavailable, "failed to handle the request", because);
        let report = async {
            reject_local_requests(self, error.hint("wait until it has copied its images")).await;
            future::pending().await
        };
        tokio::select! {
            result = work => result,
            result = report => result,
        }
    }

    fn save_runtime(&self, record: RuntimeRecord, what: &str) -> Result<(), ApiError> {
        self.data_dir.save_runtime(record).map_err(|error| error.to_api_error(what))
    }
}

impl RuntimeFactory {
    /// Returns whether a runtime can have containers or images on this machine.
    fn is_present(&self, kind: RuntimeKind) -> bool {
        match kind {
            RuntimeKind::Docker => self.settings.has_docker(),
            RuntimeKind::Native => data_dir::native_dir(&self.data).exists(),
        }
    }

    /// Opens a runtime that starts no containers.
    async fn open_offline(&self, kind: RuntimeKind) -> Result<Box<dyn Runtime>, RuntimeError> {
        let factory = self.clone();
        Ok(match kind {
            RuntimeKind::Docker => Box::new(factory.docker()),
            RuntimeKind::Native => {
                Box::new(blocking(move || factory.open_native(factory.offline_native_config()?)).await?)
            }
        })
    }
}

/// Lists the pods that have a running container. A sandbox alone does no work.
async fn running_pods(runtime: &dyn Runtime) -> Result<BTreeSet<String>, RuntimeError> {
    let mut containers = runtime.list().await?;
    containers
        .retain(|container| container.role != Role::Sandbox && matches!(container.state, RunState::Running { .. }));
    Ok(containers.iter().map(|container| format!("{}/{}", container.pod.namespace, container.pod.name)).collect())
}

fn running_pods_error(old: RuntimeKind, pods: &BTreeSet<String>) -> ApiError {
    let mut names: Vec<&str> = pods.iter().take(MAX_NAMED_PODS).map(String::as_str).collect();
    if pods.len() > MAX_NAMED_PODS {
        names.push("and others");
    }
    let because = format!("the {old} runtime still runs {} pod(s): {}", pods.len(), names.join(", "));
    ApiError::new(Reason::Conflict, SWITCH_FAILED, because).hint(format!(
        "nothing was changed; start the node with `--runtime {old}`, drain it, stop the remaining pods by sending \
         SIGUSR1 to the daemon, and then switch; see docs/reference/nodes.md"
    ))
}
