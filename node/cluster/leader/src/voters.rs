//! Voter reconciliation on the leader.
//!
//! Executes the voter planner's steps one at a time, and deletes leaving nodes once they are
//! drained and know that they are leaving. A node that missed the request could not distinguish
//! its departure from a deletion, and would keep running with the cluster key.
//!
//! Invariant: a step is applied to the membership that it was planned for, or is rejected. A settle
//! period separates two voter changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use quorate_apiserver::pipeline::node_leave;
use quorate_membership::{registration, roles::may_vote};
use quorate_objects::{
    meta::ZONE_LABEL,
    node_role,
    object::Object,
    snapshot::{Flag, Snapshot, Stored},
};
use quorate_options::voters::MAX_VOTERS;
use quorate_peer::{PeerTransport, api_call};
use quorate_proto::{
    clock::{Clock, Instant, Timestamp},
    error::chain,
    ids::NodeId,
    kv::txn::Txn,
    random::Random,
    rpc::cluster_status::MemberState,
};
use quorate_raft::{
    StepError, Store, Timing,
    membership::{MembershipView, Plan, Policy, Reason, RegisteredNode, Step, plan},
};
use quorate_state::{cluster_config::ClusterSettings, snapshots::Snapshots};
use quorate_storage::{
    single_writer,
    volume_operation::create::{move_away_from, only_current_copy_on},
};
use quorate_task::{Next, Pass, PassResult, Task};

/// Interval between planning passes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum delay between changes of the voters or the leader.
const SETTLE_PERIOD: Duration = Duration::from_secs(10);
/// Stability period while there is a single voter. A single voter tolerates no failure, so the
/// first learners are promoted quickly.
const INITIAL_STABLE_PERIOD: Duration = Duration::from_secs(2);

/// Timeout for a leaving node to report its membership state.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after its join during which a node without heartbeats may still be starting.
const STARTUP_PERIOD: Duration = Duration::from_secs(60);

/// Plans and applies changes to the voter set. Cheap to clone.
#[derive(Clone)]
pub struct VoterPlanner {
    store: Store,
    snapshots: Snapshots,
    links: Arc<dyn PeerTransport>,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    /// Time of this node's last voter change.
    changed: Arc<Mutex<Option<Instant>>>,
}

impl Task for VoterPlanner {
    const STALL_TIMEOUT: Duration = Duration::from_mins(5);
    const FAILS_ROUTINELY: bool = true;

    async fn start(&mut self) -> Next {
        Next::After(POLL_INTERVAL)
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        self.reconcile(pass).await;
        Ok(Next::After(POLL_INTERVAL))
    }
}

impl VoterPlanner {
    /// Creates a planner for this node.
    #[must_use]
    pub fn new(
        store: Store,
        snapshots: Snapshots,
        links: Arc<dyn PeerTransport>,
        clock: Arc<dyn Clock>,
        random: Arc<dyn Random>,
    ) -> Self {
        Self { store, snapshots, links, clock, random, changed: Arc::default() }
    }

    /// Returns the planner's view and its current plan, or `None` if this node is not the leader.
    #[must_use]
    pub fn current_plan(&self) -> Option<(MembershipView, Plan)> {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let mut view = self.store.view(registered(&snapshot), policy(&snapshot, self.store.timing()))?;
        if view.voters.iter().all(|voters| voters.len() == 1) {
            view.policy.promote_after = INITIAL_STABLE_PERIOD;
        }
        let mut plan = plan(&view);
        // Nothing is scheduled while a witness leads, so it hands over without delay.
        if let Some((Step::SetVoters(_) | Step::Transfer(_), reasons)) = &plan.step
            && !reasons.iter().any(|reason| matches!(reason, Reason::WitnessLeads(_)))
            && let Some(left) = self.settle_time_left()
        {
            plan.waits.push(Reason::Cooldown { left });
        }
        Some((view, plan))
    }

    /// Returns the remaining settle time.
    fn settle_time_left(&self) -> Option<Duration> {
        let changed = (*self.changed.lock())?;
        SETTLE_PERIOD.checked_sub(self.clock.now().since(changed)).filter(|left| !left.is_zero())
    }

    async fn reconcile(&self, pass: &Pass) {
        let Some((view, Plan { step, waits })) = self.current_plan() else { return };
        let settling = waits.iter().any(|reason| matches!(reason, Reason::Cooldown { .. }));
        if let Some((step, reasons)) = step.filter(|_| !settling)
            && let Err(error) = self.apply_step(&view, step, &reasons).await
        {
            pass.failed(format!("failed to change Raft membership: {}", chain(&error)));
        }
        let voters = view.voters.into_iter().flatten().collect();
        let snapshot = Arc::clone(&self.snapshots.borrow());
        for stored in departures(&snapshot, &voters) {
            if !is_lost(&stored.object, self.clock.wall()) && !self.confirms_leaving(&stored.object).await {
                continue;
            }
            let (node, txn) = (stored.object.name(), Txn::new().remove(stored.key.clone(), stored.modified));
            match self.store.propose(self.random.request_id(), txn).await {
                Ok(outcome) => tracing::info!(node, ?outcome, "node left the cluster"),
                Err(error) => {
                    tracing::warn!(node, error = %chain(&error), "failed to remove leaving node");
                    pass.failed(format!("failed to remove the leaving node {node}: {}", chain(&error)));
                }
            }
        }
        // While the voters settle, a step that failed has not been tried again.
        if settling {
            pass.inconclusive();
        }
    }

    /// Returns whether a node reports that it is leaving.
    async fn confirms_leaving(&self, node: &Object) -> bool {
        let Some(id) = node.as_node().id() else { return true };
        match api_call::overview(&*self.links, id, true, CONFIRMATION_TIMEOUT).await {
            Ok(health) => health.standing != MemberState::Member,
            Err(error) => {
                tracing::debug!(node = node.name(), error = chain(&error), "leaving node did not report its state");
                false
            }
        }
    }

    async fn apply_step(&self, view: &MembershipView, step: Step, reasons: &[Reason]) -> Result<(), StepError> {
        let name = |node| self.name(node);
        let because = reasons.iter().map(|reason| reason.describe(name)).collect::<Vec<_>>().join("; ");
        let description = step.describe(name);
        let settles = matches!(step, Step::SetVoters(_) | Step::Transfer(_));
        let outcome = self.store.step(view, step).await;
        match &outcome {
            Ok(()) => tracing::info!(because, "changed Raft membership: {description}"),
            Err(error) => {
                tracing::warn!(because, error = %chain(error), "failed to change Raft membership: {description}");
            }
        }
        if settles {
            *self.changed.lock() = Some(self.clock.now());
        }
        outcome
    }

    /// Returns a node's name, or its ID if it has no Node object.
    pub fn name(&self, node: NodeId) -> String {
        registration::name_of(&self.snapshots.borrow(), node).unwrap_or_else(|| node.to_string())
    }
}

/// Returns how many of `nodes` will become voters if all are healthy, under the default voter
/// limit.
#[must_use]
pub fn expected_voters(nodes: &[Object]) -> usize {
    Policy::default().voters(nodes.iter().filter(|node| may_vote(node)).count())
}

/// Returns the cluster's voter policy for the leader's election timing.
fn policy(snapshot: &Snapshot, elections: Timing) -> Policy {
    let max_voters = ClusterSettings::read(snapshot).map_or(MAX_VOTERS, |settings| settings.max_voters);
    Policy { max_voters, ..Policy::for_timing(elections) }
}

/// Returns the nodes that replicate the store, in the form that the planner takes.
fn registered(snapshot: &Snapshot) -> BTreeMap<NodeId, RegisteredNode> {
    let entry = |node: &Object| {
        let zone = node.label(ZONE_LABEL).unwrap_or_default().to_owned();
        let registered = RegisteredNode { may_vote: may_vote(node), may_lead: !node_role::is_witness(node), zone };
        Some((node.as_node().id()?, registered))
    };
    snapshot.flagged(Flag::Replica).filter_map(|stored| entry(&stored.object)).collect()
}

/// Returns whether a node's heartbeats have stopped, and it is too old to be still starting.
fn is_lost(node: &Object, wall: Timestamp) -> bool {
    let joined = node.creation_time();
    node.as_node().ready_status() == Some("Unknown")
        && joined.is_none_or(|joined| wall.duration_since(joined).unsigned_abs() >= STARTUP_PERIOD)
}

/// Returns the leaving nodes that no longer vote, run pods or use CSI volumes. The deletion of a Node
/// releases its volumes, and pods that were deleted by force or tolerate the leave may still write to them.
/// A node also stays until the moves of its volumes have ended, and while it has the only current copy of one.
fn departures<'a>(snapshot: &'a Snapshot, voters: &BTreeSet<NodeId>) -> Vec<&'a Stored> {
    let leaving = snapshot.nodes().filter(|stored| node_leave::is_leaving(&stored.object));
    let free = leaving.filter(|stored| {
        stored.object.as_node().id().is_none_or(|id| !voters.contains(&id))
            && blocking_pod_count(snapshot, stored.object.name()) == 0
            && single_writer::volumes_in_use(&stored.object).is_empty()
            && move_away_from(snapshot, &stored.object).is_none()
            && only_current_copy_on(snapshot, &stored.object) == Ok(None)
    });
    free.map(AsRef::as_ref).collect()
}

/// Counts the pods that must terminate before `node` can leave. Pods that tolerate the leaving
/// taint are removed with the node.
pub fn blocking_pod_count(snapshot: &Snapshot, node: &str) -> usize {
    let runs = |pod: &Object| !pod.as_pod().is_terminated() && (pod.is_terminating() || !tolerates_leaving(pod));
    snapshot.pods_on_node(node).filter(|pod| runs(&pod.object)).count()
}

/// Returns whether a pod tolerates the leaving taint indefinitely.
fn tolerates_leaving(pod: &Object) -> bool {
    pod.as_pod().spec().tolerations().any(|toleration| {
        toleration.key().is_none_or(|key| key.is_empty() || key == node_leave::TAINT)
            && toleration.operator() == Some("Exists")
            && matches!(toleration.effect(), None | Some("" | "NoExecute"))
            && toleration.toleration_seconds().is_none()
    })
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::{CLUSTERS, NODES, PODS};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn expected_voter_count_is_odd_and_capped() {
        let node = |label: Option<&str>| {
            let labels = label.map(|label| json!({"quorate.dev/voter": label})).unwrap_or_default();
            Object::from_value(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n", "labels": labels}}))
                .unwrap()
        };
        let nodes = |all, silent| [vec![node(None); all], vec![node(Some("never")); silent]].concat();
        let expected = |all, silent| super::expected_voters(&nodes(all, silent));
        assert_eq!([1, 2, 3, 4, 5, 6, 50].map(|all| expected(all, 0)), [1, 1, 3, 3, 5, 5, 5]);
        assert_eq!((expected(2, 1), expected(3, 4), expected(0, 1)), (1, 3, 1));
    }

    fn node(name: &str, id: u128, metadata: &Value) -> Value {
        let provider = registration::provider_id(quorate_proto::ids::ClusterId(7), NodeId(id));
        let mut node =
            json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": {"providerID": provider}});
        node["metadata"]["name"] = name.into();
        node
    }

    fn leaving() -> Value {
        json!({"deletionTimestamp": "2027-01-01T12:00:00Z", "finalizers": [node_leave::FINALIZER]})
    }

    fn pod(name: &str, tolerations: &Value, phase: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "default"},
            "spec": {"nodeName": "n2", "tolerations": tolerations}, "status": {"phase": phase}})
    }

    fn snapshot(objects: &[Value]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for value in objects {
            let object = Object::from_value(value.clone()).unwrap();
            let kind = if object.kind() == "Node" { &NODES } else { &PODS };
            let key = kind.key(object.namespace(), object.name()).unwrap();
            snapshot.commit(&Txn::new().create(key, object.to_document())).unwrap();
        }
        snapshot
    }

    #[test]
    fn policy_uses_configured_max_voters() {
        assert_eq!(policy(&Snapshot::default(), Timing::LAN), Policy::default());
        let settings = ClusterSettings {
            cluster_id: quorate_proto::ids::ClusterId(7),
            service_range: "10.213.0.0/16".parse().unwrap(),
            pod_range: "10.214.0.0/16".parse().unwrap(),
            ipv6: None,
            zone: "cluster.local".to_owned(),
            max_voters: 7,
        };
        let mut bootstrapped = Snapshot::default();
        let key = CLUSTERS.key(None, quorate_state::cluster_config::CLUSTER).unwrap();
        let object = settings.to_object(&json!({})).unwrap();
        bootstrapped.commit(&Txn::new().create(key, object.to_document())).unwrap();
        assert_eq!([3, 7, 50].map(|nodes| policy(&bootstrapped, Timing::LAN).voters(nodes)), [3, 7, 7]);
    }

    #[test]
    fn slow_elections_delay_replacing_a_silent_voter() {
        let silent = |elections| policy(&Snapshot::default(), elections).replace_after.as_secs();
        assert_eq!([Timing::QUICK, Timing::CAREFUL, Timing::EDGE].map(silent), [300, 300, 1800]);
    }

    #[test]
    fn leaving_and_labelled_nodes_may_not_vote() {
        let never = json!({"labels": {"quorate.dev/voter": "never"}});
        let snapshot = snapshot(&[node("n1", 1, &json!({})), node("n2", 2, &never), node("n3", 3, &leaving())]);
        let votes: Vec<_> = registered(&snapshot).into_iter().map(|(id, node)| (id, node.may_vote)).collect();
        assert_eq!(votes, [(NodeId(1), true), (NodeId(2), false), (NodeId(3), false)]);
    }

    #[test]
    fn leaving_node_is_removed_once_demoted_and_drained() {
        let departing = |objects: &[Value], voters: &[u128]| {
            let voters = voters.iter().copied().map(NodeId).collect();
            departures(&snapshot(objects), &voters)
                .into_iter()
                .map(|node| node.object.name().to_owned())
                .collect::<Vec<_>>()
        };
        let n2 = || node("n2", 2, &leaving());
        assert_eq!(departing(&[n2()], &[1, 2, 3]), Vec::<String>::new(), "the node is still a voter");
        assert_eq!(
            departing(&[n2(), pod("a", &json!([]), "Running")], &[1]),
            Vec::<String>::new(),
            "a pod is still running"
        );
        let some_time = json!([{"operator": "Exists", "tolerationSeconds": 30}]);
        assert_eq!(
            departing(&[n2(), pod("a", &some_time, "Running")], &[1]),
            Vec::<String>::new(),
            "the toleration is time-limited"
        );
        let always = json!([{"operator": "Exists"}]);
        assert_eq!(departing(&[n2(), pod("a", &json!([]), "Succeeded"), pod("b", &always, "Running")], &[1]), ["n2"]);
        assert_eq!(departing(&[node("n2", 2, &json!({}))], &[1]), Vec::<String>::new(), "the node is not leaving");

        let mut writing = n2();
        writing["status"] = json!({"volumesInUse": ["kubernetes.io/csi/disk^7"]});
        assert_eq!(departing(std::slice::from_ref(&writing), &[1]), Vec::<String>::new(), "a volume is still staged");
        writing["spec"]["taints"] = json!([{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]);
        assert_eq!(departing(&[writing], &[1]), ["n2"]);

        let mut ends = pod("a", &json!([]), "Running");
        ends["metadata"]["deletionTimestamp"] = "2027-01-01T12:00:30Z".into();
        ends["metadata"]["finalizers"] = json!(["example.com/cleanup"]);
        for (grace, free) in [(30, false), (0, true)] {
            ends["metadata"]["deletionGracePeriodSeconds"] = grace.into();
            assert_eq!(!departing(&[n2(), ends.clone()], &[1]).is_empty(), free, "containers have stopped: {free}");
        }
    }
}
