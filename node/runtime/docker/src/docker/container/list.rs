//! Incremental container listing: lists the changed containers and inspects each for details.
//!
//! Invariant: a container is not inspected while it is being started, because that call would
//! block. A container whose inspection hangs is waited for only once.

use std::path::PathBuf;

use bollard::models::{
    ContainerInspectResponse, ContainerStateStatusEnum, ContainerSummary, ContainerSummaryStateEnum,
};
use futures_util::StreamExt as _;
use quorate_runtime::{
    Container, Role, RunState, Runtime as _, RuntimeError,
    host::{
        blocking,
        marker::{Marker, explain_interruption},
        termination_message,
    },
};
use tokio::time::Instant;

use super::{
    cache::{CacheEntry, Refresh},
    convert,
};
use crate::docker::{Docker, QUERY_TIMEOUT, sandbox, timeout};

impl Docker {
    /// Returns the current state of this cluster's containers.
    pub(crate) async fn list_cached(&self) -> Result<Vec<Container>, RuntimeError> {
        let refresh = self.cache.lock().begin_refresh(Instant::now());
        if refresh.only.as_ref().is_none_or(|only| !only.is_empty()) {
            self.refresh_cache(&refresh).await?;
            self.cache.lock().finish_refresh(&refresh);
            self.reconcile_log_links().await?;
        }
        Ok(self.cache.lock().containers())
    }

    /// Queries the containers covered by a refresh and stores them in the cache.
    async fn refresh_cache(&self, refresh: &Refresh) -> Result<(), RuntimeError> {
        let mut filters = self.filters();
        if let Some(only) = &refresh.only {
            filters.insert("id", only.iter().cloned().collect());
        }
        let listed = self.list_all_containers(Some(&filters)).await?;
        let mut has_timed_out = false;
        for summary in &listed {
            let Some(id) = &summary.id else { continue };
            let state: Option<ContainerStateStatusEnum> =
                summary.state.and_then(|state| state.to_string().parse().ok());
            if self.cache.lock().confirm(refresh, id, state) {
                continue;
            }
            let entry = match self.inspect_listed(id, summary).await {
                Err(why @ (RuntimeError::Rejected(_) | RuntimeError::Timeout { .. })) => {
                    // The engine itself may hang, or only several containers that share a frozen volume.
                    if has_timed_out {
                        self.list_all_containers(Some(&filters)).await?;
                    }
                    has_timed_out |= matches!(why, RuntimeError::Timeout { .. });
                    Some(self.fallback_entry(id, summary, &why).await?)
                }
                entry => entry?,
            };
            if let Some(entry) = entry {
                self.cache.lock().store(refresh, id, entry);
            }
        }
        Ok(())
    }

    /// Completes a list entry by inspecting the container. Returns `None` if it has been removed.
    async fn inspect_listed(&self, id: &str, summary: &ContainerSummary) -> Result<Option<CacheEntry>, RuntimeError> {
        // Inspecting a starting container blocks until it runs, which would delay all other pods.
        let is_created = summary.state == Some(ContainerSummaryStateEnum::CREATED);
        if is_created || self.is_sandbox_starting(summary) {
            let state = is_created.then_some(ContainerStateStatusEnum::CREATED);
            return Ok(Some(CacheEntry {
                state,
                from_list_only: false,
                log: None,
                container: convert::from_created_summary(summary),
            }));
        }
        let inspected = match self.inspect(id).await {
            Err(RuntimeError::NotFound(_)) => return Ok(None),
            inspected => inspected?,
        };
        if !self.may_be_joined(&inspected).await? {
            return Ok(Some(self.unready_entry(&inspected)));
        }
        let mut entry = self.cache_entry(&inspected);
        if let Some(Container { state: RunState::Exited { termination_message, .. }, .. }) = &mut entry.container {
            *termination_message = self.read_termination_message(&inspected).await?;
        }
        if let Some(container) = &mut entry.container {
            self.apply_interruption(container).await?;
        }
        Ok(Some(entry))
    }

    /// Explains the exit of a container that is marked as interrupted.
    async fn apply_interruption(&self, container: &mut Container) -> Result<(), RuntimeError> {
        if let Role::Container { name, .. } = &container.role
            && let RunState::Exited { code, message, .. } = &mut container.state
        {
            let (dir, uid) = (self.config.dir.clone(), container.pod.uid.clone());
            let (name, id) = (name.clone(), container.id.clone());
            if blocking(move || Ok(Marker::Interrupted.is_recorded(&dir, &uid, &name, &id))).await? {
                explain_interruption(code, message);
            }
        }
        Ok(())
    }

    /// Builds a cache entry from an inspect response.
    pub(crate) fn cache_entry(&self, inspected: &ContainerInspectResponse) -> CacheEntry {
        CacheEntry {
            state: inspected.state.as_ref().and_then(|state| state.status),
            from_list_only: false,
            log: inspected.log_path.as_ref().map(PathBuf::from),
            container: convert::from_inspect(inspected, &self.config.network),
        }
    }

    /// Builds the entry of a sandbox whose network is not ready, which counts as not running. It is
    /// rechecked on every refresh, because no event signals readiness.
    fn unready_entry(&self, inspected: &ContainerInspectResponse) -> CacheEntry {
        let entry = self.cache_entry(inspected);
        let container = entry.container.map(|sandbox| Container { state: RunState::Created, address: None, ..sandbox });
        CacheEntry { state: None, container, ..entry }
    }

    /// Builds an entry from the list alone for a container that hangs or has corrupt files, so that
    /// the other containers are still managed.
    async fn fallback_entry(
        &self,
        id: &str,
        summary: &ContainerSummary,
        why: &RuntimeError,
    ) -> Result<CacheEntry, RuntimeError> {
        let inspected = convert::inspect_fallback(summary, why);
        let of = id.to_owned();
        if convert::sets_up_own_network(&inspected) && blocking(move || Ok(sandbox::has_capabilities(&of))).await? {
            return Ok(self.unready_entry(&inspected));
        }
        tracing::warn!(%id, %why, "failed to inspect container; using its list entry");
        // Cached until its state changes or the engine restarts, so that a hung container does not
        // block every listing.
        Ok(CacheEntry { from_list_only: true, ..self.cache_entry(&inspected) })
    }

    /// Returns a container's termination message. Empty if it is running or wrote none.
    async fn read_termination_message(&self, inspected: &ContainerInspectResponse) -> Result<String, RuntimeError> {
        let Some(from_log) = convert::message_from_log(inspected) else { return Ok(String::new()) };
        let Some(Container {
            id,
            pod,
            role: Role::Container { name, .. },
            attempt,
            state: RunState::Exited { code, .. },
            ..
        }) = convert::from_inspect(inspected, &self.config.network)
        else {
            return Ok(String::new());
        };
        let dir = self.config.dir.clone();
        let termination_message =
            blocking(move || Ok(termination_message::read(&dir, &pod.uid, &name, attempt))).await?;
        if !termination_message.is_empty() || code == 0 || !from_log {
            return Ok(termination_message);
        }
        let read = async {
            let mut log = Vec::new();
            let mut parts = self.logs(&id, &termination_message::log_options()).await?;
            while let Some(part) = parts.next().await {
                termination_message::append_bounded(&mut log, &part?);
            }
            Ok(termination_message::log_tail(&log))
        };
        match tokio::time::timeout(QUERY_TIMEOUT, read).await {
            Ok(Ok(termination_message)) => Ok(termination_message),
            // The container was removed or its log is unreadable. Continue without a message, so
            // that the pod is not blocked.
            Ok(Err(error @ (RuntimeError::NotFound(_) | RuntimeError::Rejected(_)))) => {
                tracing::debug!(%error, "failed to read the end of the container log");
                Ok(String::new())
            }
            Ok(Err(error)) => Err(error),
            Err(_) => Err(timeout("reading the end of a log", QUERY_TIMEOUT)),
        }
    }
}
