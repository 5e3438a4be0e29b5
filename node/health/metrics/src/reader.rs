//! Collection of the samples of all nodes.

pub mod reports;
pub mod volume_usage;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::future::join_all;
use quorate_agent::Agent;
use quorate_objects::{
    node_role::{self, NodeRole},
    object::Object,
    snapshot::Snapshot,
};
use quorate_peer::{
    PeerTransport,
    api_call::{self, CallError},
};
use quorate_proto::{
    clock::Clock,
    ids::NodeId,
    rpc::{
        Request, Response,
        metrics::{MachineCounters, MetricsSample},
    },
};
use quorate_state::{local_node::LocalNode, snapshots::Snapshots};
use tokio::sync::OnceCell;

use crate::machine;

/// Timeout for a node's response.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads container resource usage. Cheap to clone.
#[derive(Clone)]
pub struct MetricsReader {
    /// This node.
    pub local: LocalNode,
    /// The local agent, set once it has started.
    pub agent: Arc<OnceCell<Agent>>,
    /// The node's standby copies.
    pub standbys: quorate_operations::standby::Standbys,
    /// Source of the node list.
    pub snapshots: Snapshots,
    /// Transport to other nodes.
    pub links: Arc<dyn PeerTransport>,
    /// The time source.
    pub clock: Arc<dyn Clock>,
    /// Whether the pods are simulated, so that the machine's usage has nothing to do with the node.
    pub simulated: bool,
}

impl MetricsReader {
    /// Reads the usage counters of this node's containers.
    pub async fn read_local(&self) -> MetricsSample {
        let read = match self.agent.get() {
            Some(agent) => agent.usage().await.map_err(|error| error.to_string()),
            None => Err("the node is still starting".to_owned()),
        };
        let (node, incarnation) = (self.local.name.clone(), self.local.incarnation);
        match read {
            Ok(containers) => {
                MetricsSample { node, incarnation, containers, problem: None, machine: self.read_machine() }
            }
            Err(problem) => MetricsSample { node, incarnation, problem: Some(problem), ..MetricsSample::default() },
        }
    }

    fn read_machine(&self) -> Option<MachineCounters> {
        if self.simulated {
            return None;
        }
        // The containers' counters are still valid, and the usage history reports the same failure.
        let stats =
            machine::read().inspect_err(|error| tracing::debug!(%error, "failed to measure the machine")).ok()?;
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        Some(MachineCounters { at: micros(self.clock.now().0), cpu: micros(stats.cpu), memory: stats.memory })
    }

    /// Reads the usage counters of all nodes, ordered by node name.
    pub async fn read_all(&self) -> Vec<MetricsSample> {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let reads = snapshot.nodes().filter(|node| !node_role::is_witness(&node.object)).map(async |stored| {
            let node = stored.object.name().to_owned();
            let read = match stored.object.as_node().id() {
                Some(id) if id == self.local.node => return self.read_local().await,
                Some(id) => self.read_remote(id).await.map_err(|error| quorate_peer::describe_error(&error, id, &node)),
                None => Err("the node is not a member".to_owned()),
            };
            match read {
                Ok(sample) => restrict_to_node(sample, &stored.object, &snapshot),
                Err(problem) => MetricsSample { node, problem: Some(problem), ..MetricsSample::default() },
            }
        });
        join_all(reads).await
    }

    async fn read_remote(&self, node: NodeId) -> Result<MetricsSample, CallError> {
        let request = Request::Usage { forwarded: true };
        match api_call::call(&*self.links, node, &request, PEER_TIMEOUT).await? {
            Response::Usage(document) => Ok(serde_json::from_slice(&document.0)?),
            _ => Err(CallError::UnexpectedResponse),
        }
    }
}

/// Limits a worker's sample to its own name and pods. Autoscalers add up usage by pod UID, so a worker
/// could otherwise scale any workload.
fn restrict_to_node(mut sample: MetricsSample, node: &Object, snapshot: &Snapshot) -> MetricsSample {
    if node_role::role(node) == NodeRole::Member {
        return sample;
    }
    node.name().clone_into(&mut sample.node);
    let own: BTreeSet<&str> = snapshot.pods_on_node(node.name()).map(|pod| pod.object.uid()).collect();
    let count = sample.containers.len();
    sample.containers.retain(|counters| own.contains(counters.pod.as_str()));
    if sample.containers.len() < count {
        // The containers of a deleted pod run a little longer, so this is no reason for a warning.
        tracing::debug!(node = node.name(), "dropped the usage of pods that are not bound to their reporter");
    }
    sample
}

#[cfg(test)]
mod tests {
    use quorate_keys::testing::KeyedCluster;
    use quorate_objects::kinds::NODES;
    use quorate_objects::kinds::PODS;
    use quorate_proto::rpc::metrics::ContainerCounters;
    use serde_json::json;

    use super::*;

    #[test]
    fn worker_reports_only_the_usage_of_its_own_pods() {
        let mut cluster = KeyedCluster::new();
        cluster.patch_node("w1", &json!({"metadata": {"labels": {node_role::ROLE_LABEL: "worker"}}}));
        cluster.patch(&PODS, "own", &json!({"spec": {"nodeName": "w1"}}));
        cluster.patch(&PODS, "foreign", &json!({"spec": {"nodeName": "n1"}}));
        let counters = |pod: &str| ContainerCounters {
            id: "c".to_owned(),
            pod: format!("uid-{pod}"),
            container: "app".to_owned(),
            at: 1,
            cpu: 1,
            memory: 1,
        };
        let containers = vec![counters("own"), counters("foreign")];
        let sample = MetricsSample { node: "n1".to_owned(), containers, ..MetricsSample::default() };
        let worker = &cluster.snapshot.find(&NODES, None, "w1").unwrap().object;
        let restricted = restrict_to_node(sample, worker, &cluster.snapshot);
        assert_eq!((restricted.node.as_str(), restricted.containers.as_slice()), ("w1", &[counters("own")][..]));
    }
}
