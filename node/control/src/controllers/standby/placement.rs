//! The choice of the node that keeps a standby's copy.
//!
//! Invariant: a node gets a copy only if the claims' pods may run there. It keeps the copy for as long as the pods'
//! selectors allow the node, even while it is cordoned or short of room for the pods, because a new copy transfers all
//! the data.

use std::{cmp::Reverse, time::Duration};

use quorate_objects::{
    kinds::{DEPLOYMENTS, NODES},
    object::Object,
};
use quorate_proto::clock::Timestamp;
use quorate_storage::{
    standby::{Report, Standby},
    volume_operation::{NodeRef, create},
    volume_space,
};

use super::group::Group;
use crate::{
    controllers::{
        FitNodes,
        volume_operation::{consumers, time_left},
    },
    decision::{Decision, ReconcileContext},
    object::edit::condition_field,
    state::ClusterState,
};

/// The time for which a standby node may be not Ready before another one replaces it. It allows for a reboot.
const REPLACEMENT_DELAY: Duration = Duration::from_mins(5);

/// Maximum number of nodes whose reasons an obstacle lists.
const MAX_LISTED_NODES: usize = 3;

pub(super) struct Placer<'a> {
    pub(super) state: &'a ClusterState<'a>,
    pub(super) context: &'a ReconcileContext<'a>,
    pub(super) fit_nodes: FitNodes,
    pub(super) group: &'a Group<'a>,
}

impl Placer<'_> {
    /// Gives a record its node or its obstacle. `before` is the stored record.
    pub(super) fn place(&self, record: &mut Standby, before: Option<&Standby>, decision: &mut Decision) {
        let objects = self.state.objects;
        if record.node.as_ref() == Some(&record.primary) {
            // After a move, the old primary seeds the copy from its own disk.
            let former = before.and_then(|before| create::live_node(objects, &before.primary));
            record.node = former.filter(|node| node.object.as_node().is_ready()).map(|node| NodeRef::new(&node.object));
        }
        let current = record.node.as_ref().and_then(|node| create::live_node(objects, node)).map(|node| &node.object);
        let is_primary_ready = self.group.primary.as_node().is_ready() && record.report.damage().is_none();
        // Without its primary, a copy cannot be replaced, and may be all that is left.
        let kept = current.filter(|node| !is_primary_ready || self.may_keep(node));
        let mut node = kept;
        record.obstacle.clone_from(&self.group.refusal);
        if self.group.refusal.is_some() {
            node = kept.filter(|_| !is_primary_ready);
        } else if is_primary_ready && kept.is_none_or(|node| self.should_be_replaced(node, decision)) {
            match self.choose() {
                Ok(chosen) => node = Some(chosen),
                Err(reason) => record.obstacle = kept.is_none().then_some(reason),
            }
        }
        if let Some(node) = node
            && let Err(error) = create::check_movable_pods(objects, &self.group.claims, Some(node))
        {
            record.obstacle.get_or_insert_with(|| error.to_string());
        }
        record.obstacle = record.obstacle.take().or_else(|| node.and_then(refusal_of_pods));
        record.node = node.map(NodeRef::new);
        if before.is_some_and(|before| before.node != record.node) {
            record.report = Report::default();
        }
    }

    /// Returns whether the selectors of the claims' pods allow a node. The selectors of their Deployments count too,
    /// because a Deployment may have no pod now.
    fn may_keep(&self, node: &Object) -> bool {
        let (objects, claims) = (self.state.objects, &self.group.claims);
        let namespace = claims.first().and_then(|claim| claim.namespace()).unwrap_or_default();
        let uses_claims = |workload: &&Object| {
            let mut named = workload.as_workload().pod_spec().volumes().filter_map(|volume| volume.claim_name());
            named.any(|name| claims.iter().any(|claim| claim.name() == name))
        };
        let mut workloads = objects.list_in(&DEPLOYMENTS, namespace).map(|stored| &stored.object).filter(uses_claims);
        let is_allowed_by_pod = |pod: &Object| {
            let mut unbound = pod.clone();
            unbound.unset(&["spec", "nodeName"]);
            !pod.has_controller() || create::allows_node(&unbound, node)
        };
        !node.is_terminating()
            && workloads.all(|workload| create::allows_node(workload, node))
            && consumers(objects, claims).iter().all(|pod| is_allowed_by_pod(&pod.object))
    }

    /// Returns the node that a claim has named for the copy, unless that node is the primary, as after a failover.
    fn wanted_node(&self) -> Option<&str> {
        self.group.named_node.filter(|named| *named != self.group.primary.name())
    }

    fn should_be_replaced(&self, node: &Object, decision: &mut Decision) -> bool {
        if let Some(wanted) = self.wanted_node() {
            return wanted != node.name();
        }
        if node.as_node().is_ready() {
            return false;
        }
        let transition = condition_field(node, "Ready", "lastTransitionTime").and_then(|time| time.parse().ok());
        // After a power cut of the whole site, the delay counts from the leader's start.
        let since = transition.filter(|time: &Timestamp| *time <= self.context.wall).unwrap_or_default();
        let since = since.max(self.state.leader_start_time(self.context));
        let left = time_left(since.as_second(), REPLACEMENT_DELAY, self.context.wall);
        left.inspect(|left| decision.wake_at(self.context.now + *left)).is_none()
    }

    /// Returns the node with the most free space among those on which the pods fit.
    fn choose(&self) -> Result<&Object, String> {
        let (objects, claims) = (self.state.objects, &self.group.claims);
        let mut pods = consumers(objects, claims);
        pods.retain(|pod| pod.object.has_controller());
        if pods.is_empty() {
            return Err("no workload uses its claims, so it is unknown on which nodes they may be".to_owned());
        }
        let (mut candidates, mut refusals) = (Vec::new(), Vec::new());
        for (name, fit) in (self.fit_nodes)(objects, &pods, Vec::new()) {
            let is_wanted = name != self.group.primary.name() && self.wanted_node().is_none_or(|wanted| wanted == name);
            let Some(node) = objects.find(&NODES, None, &name).filter(|_| is_wanted) else { continue };
            let checks = create::check_node(&node.object)
                .and_then(|()| create::check_movable_pods(objects, claims, Some(&node.object)))
                .map_err(|error| error.to_string());
            match checks.and(fit) {
                Ok(_) if self.may_keep(&node.object) => candidates.push(&node.object),
                Ok(_) => refusals.push(format!("{name}: a workload excludes it, or it is leaving")),
                Err(reason) => refusals.push(format!("{name}: {reason}")),
            }
        }
        refusals.truncate(MAX_LISTED_NODES);
        candidates.into_iter().min_by_key(|node| Reverse(volume_space::free_bytes(node))).ok_or_else(|| {
            match (self.wanted_node(), refusals.is_empty()) {
                (Some(wanted), true) => format!("the cluster has no node {wanted}"),
                (None, true) => "the cluster has no second node".to_owned(),
                (Some(wanted), false) => {
                    format!("the named node {wanted} cannot run its pods ({})", refusals.join("; "))
                }
                (None, false) => format!("no other node can run its pods ({})", refusals.join("; ")),
            }
        })
    }
}

/// Returns why a node that is Ready takes no pods at present.
fn refusal_of_pods(node: &Object) -> Option<String> {
    let name = node.name();
    if node.as_node().spec().unschedulable() {
        return Some(format!("node {name} is cordoned: run `quorate uncordon {name}`"));
    }
    let has_pressure = condition_field(node, "DiskPressure", "status") == Some("True");
    has_pressure
        .then(|| format!("node {name} takes no pods while its disk is nearly full, and for five minutes afterwards"))
}
