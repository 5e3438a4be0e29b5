//! Finds out whether this node's copy of the cluster's state is current, and keeps
//! [`NodeFault::StateOutdated`].
//!
//! A member tries a linearizable read, which fails for every cause of staleness, known or not. A worker
//! is current while it is subscribed, because an outdated member ends its subscriptions.

use std::time::Duration;

use quorate_apiserver::ObjectStore as _;
use quorate_objects::node_fault::NodeFault;
use quorate_peer::Upstream;
use quorate_proto::kv::query::ReadConsistency;
use quorate_raft::{DiskSpace, Status, Store};
use quorate_state::faults::NodeFaults;
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task};
use tokio::time::{Instant, timeout};

use crate::{backend::objects::RaftObjectStore, local::network::NetworkSetup};

const INTERVAL: Duration = Duration::from_secs(3);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Time for which all checks must fail. It outlasts an election.
const OUTDATED_AFTER: Duration = Duration::from_secs(10);

/// The origin of a node's state.
pub(crate) enum StateSource {
    Replica { store: Store, objects: RaftObjectStore },
    Subscription,
}

pub(crate) struct FreshnessCheck {
    source: StateSource,
    upstream: Upstream,
    faults: NodeFaults,
    /// The start of the first of the checks that have failed in a row.
    failing_since: Option<Instant>,
}

impl FreshnessCheck {
    /// Starts the check on a node that has a pod network. It shares the runtime of the floating addresses, because a
    /// disk that hangs can block every thread of the other one.
    pub(crate) fn spawn(
        source: StateSource,
        upstream: Upstream,
        network: Option<&NetworkSetup>,
        faults: NodeFaults,
        runner: &Runner,
    ) {
        let Some(network) = network else { return };
        let _runtime = network.kernel.as_ref().map(|kernel| kernel.runtime.enter());
        runner.spawn("state_freshness", Self { source, upstream, faults, failing_since: None });
    }

    /// Returns why the state is not known to be current, or `None` if it is.
    async fn check(&mut self) -> Option<&'static str> {
        let has_upstream = self.upstream.borrow_and_update().is_some();
        let StateSource::Replica { store, objects } = &self.source else {
            return (!has_upstream).then_some("no member serves it");
        };
        match timeout(READ_TIMEOUT, objects.snapshot(ReadConsistency::Linearizable)).await {
            Ok(Ok(_)) => None,
            // The error would only say that the node is behind.
            Ok(Err(_)) | Err(_) => Some(diagnose(&store.status().borrow())),
        }
    }
}

impl Task for FreshnessCheck {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        Ok(self.upstream.changed().await?)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let began = Instant::now();
        let cause = self.check().await;
        self.failing_since = cause.map(|_| self.failing_since.unwrap_or(began));
        let has_lasted = self.failing_since.is_some_and(|since| since.elapsed() >= OUTDATED_AFTER);
        let message =
            cause.filter(|_| has_lasted).map(|cause| format!("it routes by an outdated state, because {cause}"));
        self.faults.set(NodeFault::StateOutdated, message);
        Ok(Next::After(INTERVAL))
    }
}

/// Returns the reason why a replica with this status cannot confirm its state.
fn diagnose(status: &Status) -> &'static str {
    if status.fault.is_some() {
        "its store has stopped"
    } else if status.disk_space != DiskSpace::Enough {
        "the disk of its data directory is full"
    } else if status.leader.is_none() {
        "it cannot reach a leader"
    } else {
        "its disk, its processor or its link to the leader is too slow, or hangs"
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::NodeId;

    use super::*;

    #[test]
    fn diagnosis_names_the_most_specific_cause() {
        let following = Status { leader: Some(NodeId(1)), ..Status::default() };
        assert!(diagnose(&following).contains("too slow"));
        assert!(diagnose(&Status::default()).contains("cannot reach a leader"));
        // A follower that rejects all entries may also lose its leader.
        assert!(diagnose(&Status { disk_space: DiskSpace::None { free: 0 }, ..Status::default() }).contains("is full"));
    }
}
