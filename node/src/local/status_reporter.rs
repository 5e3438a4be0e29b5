//! Takes what this node saw to the API: the agent's facts, and the node's own status.
//!
//! Invariant: a report goes through the same pipeline as everybody's requests, as this node and no other.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate_agent::{Agent, ReportError, Reporter};
use quorate_apiserver::{Api, Caller};
use quorate_objects::kinds::NODES;
use quorate_proto::{
    clock::Clock,
    error::chain,
    kv::txn::Document,
    random::Random,
    rpc::{Answer, Fact, Request},
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    local::node_status::{self, OwnState},
    node::Own,
    reconcile_loop::Snapshots,
};

/// How long until the node's own status is told again if that failed.
const RETRY: Duration = Duration::from_secs(1);

/// Reports as one node.
pub(crate) struct ApiReporter {
    api: Api,
    own: Caller,
    random: Arc<dyn Random>,
}

impl ApiReporter {
    /// As this node, to its own API: whoever leads commits it.
    #[must_use]
    pub(crate) const fn new(api: Api, own: Caller, random: Arc<dyn Random>) -> Self {
        Self { api, own, random }
    }
}

#[async_trait]
impl Reporter for ApiReporter {
    async fn report(&self, facts: Vec<Fact>) -> Result<(), ReportError> {
        let request = Request::Report { request: self.random.request_id(), facts };
        match self.api.handle(self.own.clone(), request).next().await {
            Some(Answer::Refused(refusal)) => Err(ReportError(refusal.into())),
            Some(_) | None => Ok(()),
        }
    }
}

/// Tells how this node is, whenever that differs from what its object says, until the token is cancelled. `uncaptured` tells why pods of other
/// nodes are not reached by their own addresses from here, if they are not; a simulated node has none.
pub(crate) async fn keep_own_status(
    own: &Own,
    mut snapshots: Snapshots,
    agent: &Agent,
    uncaptured: Option<watch::Receiver<Option<String>>>,
    reporter: &dyn Reporter,
    clock: &dyn Clock,
    shutdown: &CancellationToken,
) {
    let hostname = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_default();
    let (mut health, mut info, mut inventory) = (agent.health(), agent.info(), agent.inventory());
    let (mut pressure, mut uncaptured) = (agent.pressure(), uncaptured.unwrap_or_else(|| watch::channel(None).1));
    let mut retry = None;
    // The revision of the node's object that said all, as long as nothing changes here.
    let mut told = None;
    snapshots.mark_changed();
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            changed = snapshots.changed() => if changed.is_err() { return },
            changed = health.changed() => if changed.is_err() { return } else { told = None },
            changed = info.changed() => if changed.is_err() { return } else { told = None },
            changed = inventory.changed() => if changed.is_err() { return } else { told = None },
            changed = pressure.changed() => if changed.is_err() { return } else { told = None },
            Ok(()) = uncaptured.changed() => told = None,
            () = pause(retry) => {}
        }
        let snapshot = Arc::clone(&snapshots.borrow_and_update());
        let Some(node) = snapshot.find(&NODES, None, &own.name).filter(|node| told != Some(node.modified)) else {
            continue;
        };
        let (trouble, known) = (health.borrow_and_update().clone(), info.borrow_and_update().clone());
        let (images, short) = (inventory.borrow_and_update().clone(), pressure.borrow_and_update().clone());
        let uncaptured = uncaptured.borrow_and_update().clone();
        let ended = trouble.as_ref().is_some_and(|trouble| trouble.ended);
        let trouble = trouble.as_ref().map(|trouble| trouble.why.as_str());
        let trouble = trouble.or_else(|| known.is_none().then_some("the node is still starting"));
        let (info, images, pressure) = (known.as_ref(), images.as_deref(), short.as_ref());
        let (hostname, addresses, uncaptured) = (&*hostname, &*own.addresses, uncaptured.as_deref());
        let version = own.version;
        let state = OwnState { hostname, version, addresses, info, images, pressure, uncaptured, trouble, ended };
        retry = match node_status::patch(&node.object, &state, clock.wall()) {
            None => {
                told = Some(node.modified);
                None
            }
            Some(status) => {
                let fact = Fact::Node { status: Document(Bytes::from(status.to_string())) };
                match reporter.report(vec![fact]).await {
                    Ok(()) => None,
                    Err(error) => {
                        tracing::debug!(error = %chain(&error), "the node's status was not told");
                        Some(RETRY)
                    }
                }
            }
        };
    }
}

async fn pause(duration: Option<Duration>) {
    match duration {
        Some(duration) => tokio::time::sleep(duration).await,
        None => std::future::pending().await,
    }
}
