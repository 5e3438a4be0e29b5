//! The sandbox probe, which tells a fault of the node from a fault of a pod.
//!
//! Invariant: no setting of the probe comes from a pod, so no pod can make it fail.

use std::{path::Path, sync::atomic::Ordering};

use bollard::models::{ContainerCreateBody, Mount, MountType};
use futures_util::future::BoxFuture;
use quorate_runtime::{Runtime as _, RuntimeError, SandboxSpec, archive::scratch};

use super::setup;
use crate::docker::{
    Docker, OPERATION_TIMEOUT,
    container::convert::{self, SandboxNetwork},
    diagnose,
};

impl Docker {
    /// Repairs the pod network and the sandbox image, and checks that a sandbox starts, logs and runs a command.
    pub(crate) async fn probe_sandbox(&self) -> Result<(), RuntimeError> {
        self.prepare().await?;
        let mut probed = Box::pin(self.probe_any_network()).await;
        // A verification misses some damage, and all of it with the containerd store. One new image
        // rules that out for as long as the fault lasts.
        if matches!(probed, Err(RuntimeError::Rejected(_))) && !self.sandboxes.is_image_replaced.load(Ordering::Relaxed)
        {
            let current = self.sandboxes.image.lock().clone();
            match self.replace_sandbox_image(current.as_deref()).await {
                Ok(_) => {
                    self.sandboxes.is_image_replaced.store(true, Ordering::Relaxed);
                    probed = Box::pin(self.probe_any_network()).await;
                }
                Err(error) => tracing::warn!(%error, "failed to replace the sandbox image"),
            }
        }
        if probed.is_ok() {
            self.sandboxes.is_image_replaced.store(false, Ordering::Relaxed);
        }
        probed.map_err(diagnose::image_store_error)
    }

    /// Checks the current sandbox image unless it is recorded as durable, and replaces it if it does not
    /// start. A power failure may have emptied it, and an export does not show that with every store.
    pub(super) async fn confirm_sandbox_image(&self) -> Result<(), RuntimeError> {
        let current = self.sandboxes.image.lock().clone();
        let Some(id) = current else { return Ok(()) };
        if self.is_durable(&id).await? {
            return Ok(());
        }
        if !self.is_proven_intact(&id).await?
            && let Err(error) = Box::pin(self.run_probe(SandboxNetwork::Host)).await
        {
            tracing::warn!(%error, "the sandbox image does not start; importing it again");
            return self.replace_sandbox_image(Some(&id)).await.map(drop);
        }
        self.sync_image_store().await?;
        self.record_durable(&id).await
    }

    /// Runs a container that mounts `directory`, without preparing the engine for a node. The container and its
    /// image have the unique `name`, and are removed afterwards.
    ///
    /// # Errors
    /// Fails with the engine's reason if the container does not start, log and run a command.
    pub fn try_container<'a>(&'a self, name: &'a str, directory: &'a Path) -> BoxFuture<'a, Result<(), RuntimeError>> {
        Box::pin(async move {
            let binary = setup::sandbox_binary()?;
            // The second file keeps a node's sandbox image from sharing this layer, which is not synced.
            let files = scratch(&[(setup::SANDBOX_BINARY_PATH, binary.as_slice()), ("/name", name.as_bytes())]);
            let files = files.map_err(|error| RuntimeError::host("failed to build the test image", error))?;
            self.import_files(setup::SANDBOX_REPOSITORY, name, files).await?;
            let image = format!("{}:{name}", setup::SANDBOX_REPOSITORY);

            let mut body = convert::probe_body(&self.probe_spec(), SandboxNetwork::Host, &self.config, self.oom_floor);
            body.image = Some(image.clone());
            let host = body.host_config.get_or_insert_default();
            host.network_mode = Some("none".to_owned());
            host.mounts = Some(vec![Mount {
                typ: Some(MountType::BIND),
                source: Some(directory.display().to_string()),
                target: Some("/data".to_owned()),
                ..Mount::default()
            }]);
            let tested = self.run_probe_container(&format!("{}_{name}", self.config.network), body).await;
            tested.and(self.remove_image_by_id(&image).await)
        })
    }

    /// Removes the probe's container if it exists.
    pub(crate) async fn remove_sandbox_probe(&self) -> Result<(), RuntimeError> {
        self.remove_container(&self.probe_name()).await
    }

    /// Tries both kinds of network setup, as the sandbox of a pod does.
    async fn probe_any_network(&self) -> Result<(), RuntimeError> {
        // Pods can use up the addresses, which is no fault of the node.
        let Ok(reserved) = self.reserve(&[].into()).await else { return self.run_probe(SandboxNetwork::Host).await };
        match self.run_probe(SandboxNetwork::Own(reserved.address)).await {
            Err(RuntimeError::Rejected(_)) => self.run_probe(SandboxNetwork::Engine(reserved.address)).await,
            probed => probed,
        }
    }

    async fn run_probe(&self, network: SandboxNetwork) -> Result<(), RuntimeError> {
        self.remove_sandbox_probe().await?;
        let spec = self.probe_spec();
        let mut body = self.with_sandbox_image(convert::probe_body(&spec, network, &self.config, self.oom_floor));
        self.label_sandbox(&mut body, &spec.selinux);
        self.run_probe_container(&self.probe_name(), body).await
    }

    async fn run_probe_container(&self, name: &str, body: ContainerCreateBody) -> Result<(), RuntimeError> {
        let id = self.create_or_replace(name, body).await?;
        let started = self.start_probe(&id).await;
        let removed = self.remove_container(&id).await;
        started.and(removed)
    }

    async fn start_probe(&self, id: &str) -> Result<(), RuntimeError> {
        self.run_container(id).await?;
        self.wait_until_ready(id).await?;
        let command = [setup::SANDBOX_BINARY_PATH, "check"].map(str::to_owned);
        let executed = self.exec_probe(id, &command, OPERATION_TIMEOUT).await?;
        executed.map(drop).map_err(|failure| RuntimeError::host("a command failed in the test container", failure))
    }

    fn probe_name(&self) -> String {
        format!("{}_probe", self.config.network)
    }

    fn probe_spec(&self) -> SandboxSpec {
        SandboxSpec::probe(setup::gateway(&self.config).iter().map(ToString::to_string).collect())
    }
}
