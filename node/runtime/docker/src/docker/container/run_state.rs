//! Signals, stops, and the second start of a container that was stopped on request.

use std::time::Duration;

use bollard::{
    models::{ContainerCreateBody, ContainerInspectResponse, ContainerStateStatusEnum},
    query_parameters::{KillContainerOptionsBuilder, StopContainerOptionsBuilder},
};
use quorate_runtime::{ContainerSpec, Role, RuntimeError};

use super::convert;
use crate::docker::{Docker, QUERY_TIMEOUT, ignore_not_found};

/// Time allowed for a stop beyond the grace period.
const KILL_TIMEOUT: Duration = Duration::from_secs(15);

impl Docker {
    /// Returns the ID of a container to start. If `spec` keeps its files, that is an exited container of this
    /// name, or else a new one with the files of its predecessor.
    pub(crate) async fn resume_or_create(
        &self,
        name: &str,
        body: ContainerCreateBody,
        spec: &ContainerSpec,
    ) -> Result<String, RuntimeError> {
        if !spec.keeps_files {
            return Box::pin(self.create_or_replace(name, body)).await;
        }
        let resumable = match self.inspect(name).await {
            Err(RuntimeError::NotFound(_)) => None,
            inspected => self.resumable_id(&inspected?, spec),
        };
        match resumable {
            Some(id) => Ok(id),
            None => Box::pin(self.create_with_kept_files(name, body, spec)).await,
        }
    }

    fn resumable_id(&self, inspected: &ContainerInspectResponse, spec: &ContainerSpec) -> Option<String> {
        let has_exited = inspected.state.as_ref()?.status == Some(ContainerStateStatusEnum::EXITED);
        let found = convert::from_inspect(inspected, &self.config.network)?;
        // A container is tied to the sandbox that it was created in.
        let role = Role::Container { name: spec.name.clone(), hash: spec.hash.clone(), sandbox: spec.sandbox.clone() };
        (has_exited && found.role == role).then_some(found.id)
    }

    /// Stops a container, and kills it after `grace`.
    pub(crate) async fn stop_within(&self, id: &str, grace: Duration) -> Result<(), RuntimeError> {
        let seconds = i32::try_from(grace.as_secs()).unwrap_or(i32::MAX);
        // The engine would send the stop signal first. The stop below reports any failure, and waits for the exit.
        if grace.is_zero()
            && let Err(error) = self.send_signal(id, "SIGKILL").await
        {
            tracing::debug!(id, %error, "failed to kill a container, which may have exited");
        }
        let options = || Some(StopContainerOptionsBuilder::new().t(seconds).build());
        let stopped = self
            .call("stopping a container", grace + KILL_TIMEOUT, async |client| {
                client.stop_container(id, options()).await
            })
            .await;
        self.cache.lock().invalidate(id);
        ignore_not_found(stopped.map(drop))
    }

    pub(crate) async fn send_signal(&self, id: &str, signal: &str) -> Result<(), RuntimeError> {
        let options = || Some(KillContainerOptionsBuilder::new().signal(signal).build());
        self.call("signalling a container", QUERY_TIMEOUT, async |client| client.kill_container(id, options()).await)
            .await
    }
}
