//! Looks at this cluster's containers: the engine lists those that changed, and tells the rest of each by itself.
//!
//! Invariant: nobody waits for what the engine tells of a container while it starts it, and only once for one that it tells nothing of.

use std::path::PathBuf;

use bollard::{
    models::{ContainerInspectResponse, ContainerStateStatusEnum, ContainerSummary, ContainerSummaryStateEnum},
    query_parameters::ListContainersOptionsBuilder,
};
use futures_util::StreamExt as _;
use tokio::time::Instant;

use super::{
    cache::{Known, Look},
    convert, termination_message,
};
use crate::runtime::{
    Container, Role, Runtime as _, RuntimeError, State,
    docker::{Docker, LOOK_UP, blocking, lock, sandbox, timeout},
};

impl Docker {
    /// The containers of this cluster as they are.
    pub(crate) async fn look(&self) -> Result<Vec<Container>, RuntimeError> {
        let look = lock(&self.view).begin(Instant::now());
        if look.only.as_ref().is_none_or(|only| !only.is_empty()) {
            self.find(&look).await?;
            lock(&self.view).finish(&look);
        }
        Ok(lock(&self.view).shown())
    }

    /// Looks at containers, and takes note of those that are there.
    async fn find(&self, look: &Look) -> Result<(), RuntimeError> {
        let mut filters = self.filters();
        if let Some(only) = &look.only {
            filters.insert("id", only.iter().cloned().collect());
        }
        let options = || ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        let listed = self
            .call("listing containers", LOOK_UP, async |client| client.list_containers(Some(options())).await)
            .await?;
        let mut waited = false;
        for summary in &listed {
            let Some(id) = &summary.id else { continue };
            let state: Option<ContainerStateStatusEnum> =
                summary.state.and_then(|state| state.to_string().parse().ok());
            if lock(&self.view).confirm(look, id, state) {
                continue;
            }
            let known = match self.complete(id, summary).await {
                // If one after the other hangs, it is the engine that does.
                Err(why @ (RuntimeError::Refused(_) | RuntimeError::Timeout { .. })) if !waited => {
                    waited = matches!(why, RuntimeError::Timeout { .. });
                    Some(self.as_listed(id, summary, &why).await?)
                }
                known => known?,
            };
            if let Some(known) = known {
                lock(&self.view).find(look, id, known);
            }
        }
        Ok(())
    }

    /// A listed container, with what only inspection tells; `None` if it was removed since.
    async fn complete(&self, id: &str, summary: &ContainerSummary) -> Result<Option<Known>, RuntimeError> {
        // Who inspects a container that the engine starts is answered when it runs, and all other pods would wait for that.
        let is_made = summary.state == Some(ContainerSummaryStateEnum::CREATED);
        if is_made || self.is_beginning(summary) {
            let state = is_made.then_some(ContainerStateStatusEnum::CREATED);
            return Ok(Some(Known { state, is_listed: false, log: None, shown: convert::made(summary) }));
        }
        let inspected = match self.inspect(id).await {
            Err(RuntimeError::NotFound(_)) => return Ok(None),
            inspected => inspected?,
        };
        if !self.may_be_joined(&inspected).await? {
            return Ok(Some(self.unready(&inspected)));
        }
        let mut known = self.known(&inspected);
        if let Some(Container { state: State::Exited { words, .. }, .. }) = &mut known.shown {
            *words = self.last_words(&inspected).await?;
        }
        Ok(Some(known))
    }

    /// A container as inspection tells it.
    pub(crate) fn known(&self, inspected: &ContainerInspectResponse) -> Known {
        Known {
            state: inspected.state.as_ref().and_then(|state| state.status),
            is_listed: false,
            log: inspected.log_path.as_ref().map(PathBuf::from),
            shown: convert::container(inspected, &self.config.network),
        }
    }

    /// A holder that makes its network: for its pod it does not run yet. It is looked at again each time: no event tells when it is ready.
    fn unready(&self, inspected: &ContainerInspectResponse) -> Known {
        let known = self.known(inspected);
        let shown = known.shown.map(|holder| Container { state: State::Created, address: None, ..holder });
        Known { state: None, shown, ..known }
    }

    /// A container of which the engine tells no more than in its list: it hangs, or its files are damaged. All others are looked after all
    /// the same.
    async fn as_listed(&self, id: &str, summary: &ContainerSummary, why: &RuntimeError) -> Result<Known, RuntimeError> {
        let inspected = convert::listed(summary, why);
        let of = id.to_owned();
        if convert::makes_network(&inspected) && blocking(move || Ok(sandbox::has_capabilities(&of))).await? {
            return Ok(self.unready(&inspected));
        }
        tracing::warn!(%id, %why, "a container is taken for what the list of the engine says of it");
        // Until its state changes, or the engine begins anew: who hangs is not waited for each time.
        Ok(Known { is_listed: true, ..self.known(&inspected) })
    }

    /// What a container that ended wrote about it; empty if it runs, or wrote nothing.
    async fn last_words(&self, inspected: &ContainerInspectResponse) -> Result<String, RuntimeError> {
        let Some(from_log) = convert::message_from_log(inspected) else { return Ok(String::new()) };
        let Some(Container {
            id,
            pod,
            role: Role::Container { name, .. },
            attempt,
            state: State::Exited { code, .. },
            ..
        }) = convert::container(inspected, &self.config.network)
        else {
            return Ok(String::new());
        };
        let dir = self.config.dir.clone();
        let words = blocking(move || Ok(termination_message::read(&dir, &pod.uid, &name, attempt))).await?;
        if !words.is_empty() || code == 0 || !from_log {
            return Ok(words);
        }
        let read = async {
            let mut log = Vec::new();
            let mut parts = self.logs(&id, &termination_message::log_lines()).await?;
            while let Some(part) = parts.next().await {
                termination_message::keep(&mut log, &part?);
            }
            Ok(termination_message::end_of(&log))
        };
        match tokio::time::timeout(LOOK_UP, read).await {
            Ok(Ok(words)) => Ok(words),
            // It was removed, or its log cannot be read: there is nothing to tell, and the pod must go on.
            Ok(Err(error @ (RuntimeError::NotFound(_) | RuntimeError::Refused(_)))) => {
                tracing::debug!(%error, "the end of a log was not read");
                Ok(String::new())
            }
            Ok(Err(error)) => Err(error),
            Err(_) => Err(timeout("reading the end of a log", LOOK_UP)),
        }
    }
}
