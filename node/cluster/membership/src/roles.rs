//! Node roles: the role of a joining machine, promotion and demotion (pure).
//!
//! A promotion only marks the worker, which then rejoins under a new ID. A demotion changes the
//! label, after which the leader removes the node from the Raft group. The node then drops its store,
//! and also rejoins under a new ID.
//!
//! Invariant: a node that joined with a worker token becomes a member only on an explicit request.

use std::time::Duration;

use quorate_apiserver::pipeline::node_leave;
use quorate_objects::{
    feature_gate::ClusterVersion,
    kinds::NODES,
    node_role::{self, ISSUER, NodeRole, PROMOTION, PROMOTION_ALLOWED, PROMOTION_REQUESTED, PUBLIC_KEY},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    ids::NodeId,
    kv::txn::Txn,
    version::{StepTooLong, Version},
};
use serde_json::json;

/// Number of members beyond which machines join as workers.
pub const MAX_MEMBERS: usize = 15;

/// Time for which a member must be lost before a worker takes its place.
const REPLACE_AFTER: Duration = Duration::from_secs(300);

/// `never` keeps a member from becoming a Raft voter.
/// Manual: annotations/quorate; on: Node label
const NO_VOTE_LABEL: (&str, &str) = ("quorate.dev/voter", "never");

/// The role and the key that the cluster records for a node. Absent values are left unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Privileges {
    /// The role.
    pub role: NodeRole,
    /// Whether the leader may promote this worker.
    pub is_promotable: bool,
    /// The fingerprints of the node's key and of the CA that certifies it.
    pub certificate: Option<(String, String)>,
}

impl Privileges {
    /// Writes the privileges into a new Node.
    pub fn record(&self, node: &mut Object) {
        node_role::set_role(node, self.role);
        let promotion = self.is_promotable.then_some(PROMOTION_ALLOWED);
        node.merge(&json!({"metadata": {"annotations": {PROMOTION: promotion}}}));
        if let Some((key, issuer)) = &self.certificate {
            node.merge(&json!({"metadata": {"annotations": {PUBLIC_KEY: key, ISSUER: issuer}}}));
        }
    }
}

/// Plans the record of a node's current certificate. Returns `None` if it is up to date.
#[must_use]
pub fn record_certificate(node: &Stored, key: &str, issuer: &str) -> Option<Txn> {
    let is_current = node.object.annotation(PUBLIC_KEY) == Some(key) && node.object.annotation(ISSUER) == Some(issuer);
    (!is_current).then(|| {
        edit(node, |node| node.merge(&json!({"metadata": {"annotations": {PUBLIC_KEY: key, ISSUER: issuer}}})))
    })
}

/// Returns whether a node is eligible to vote.
pub fn may_vote(node: &Object) -> bool {
    let (label, never) = NO_VOTE_LABEL;
    node.label(label) != Some(never) && node_role::role(node) != NodeRole::Worker && !node_leave::is_leaving(node)
}

fn edit(node: &Stored, change: impl FnOnce(&mut Object)) -> Txn {
    let mut object = node.object.clone();
    change(&mut object);
    Txn::new().update(node.key.clone(), node.modified, object.to_document())
}

/// Fails while the Raft `group` has a node that was deleted or demoted. It still receives the log, in
/// which a rotation stores the new cluster key under the old one.
pub fn check_removals_complete(snapshot: &Snapshot, group: &[NodeId]) -> Result<(), ApiError> {
    for id in group {
        let removed = match snapshot.node_by_id(*id) {
            None => format!("the deleted node with ID {id}"),
            Some(node) if node_role::role(&node.object) == NodeRole::Worker => {
                format!("the demoted node {}", node.key.name())
            }
            Some(_) => continue,
        };
        let because = format!("{removed} is still in the Raft group, and would receive the new keys");
        return Err(ApiError::new(Reason::Unavailable, "failed to rotate the CA", because)
            .hint("try again; `quorate status` shows what its removal waits for"));
    }
    Ok(())
}

/// Fails if a machine that runs `version` may not take `role`. `what` is the operation that the error names.
pub(crate) fn check_version(what: &str, snapshot: &Snapshot, version: &str, role: NodeRole) -> Result<(), ApiError> {
    let refuse = |because: String| {
        let hint = format!("install {} on the machine, and try again", Version::CURRENT);
        Err(ApiError::new(Reason::Conflict, what, because).hint(hint))
    };
    let Some(release) = Version::parse(version) else { return Ok(()) };
    if let Some(step) = StepTooLong::from_version(version) {
        return refuse(format!("the machine runs {release}: {step}"));
    }
    // A replica would stop at the first log command that its release does not know.
    match ClusterVersion::read(snapshot)? {
        Some(stored) if release < stored && role != NodeRole::Worker => {
            refuse(format!("the machine runs {release}, and a {role} of this cluster needs {stored}"))
        }
        _ => Ok(()),
    }
}

/// Fails if a worker's release keeps it from becoming a member.
fn check_promotable(what: &str, snapshot: &Snapshot, worker: &Object) -> Result<(), ApiError> {
    check_version(what, snapshot, node_role::version(worker).unwrap_or_default(), NodeRole::Member)
}

/// Decides the role of a machine that joins with `token`.
pub(crate) fn admit(
    what: &str,
    snapshot: &Snapshot,
    token: &Object,
    requested: NodeRole,
) -> Result<Privileges, ApiError> {
    let workers_only = token.text(&["spec", "role"]).is_some();
    let is_full = snapshot.members().count() >= MAX_MEMBERS;
    let (role, is_promotable) = match requested {
        NodeRole::Witness if workers_only => {
            return Err(ApiError::new(Reason::Conflict, what, "the token admits only workers")
                .hint("create a token without --worker for the witness"));
        }
        NodeRole::Member if workers_only => (NodeRole::Worker, false),
        NodeRole::Member if is_full => (NodeRole::Worker, true),
        role => (role, false),
    };
    Ok(Privileges { role, is_promotable, ..Privileges::default() })
}

fn find<'a>(what: &str, snapshot: &'a Snapshot, name: &str) -> Result<&'a Stored, ApiError> {
    let not_found = || ApiError::new(Reason::NotFound, what, "node not found").hint("`quorate nodes` lists the nodes");
    let node = snapshot.find(&NODES, None, name).ok_or_else(not_found)?;
    if node_role::is_witness(&node.object) {
        return Err(ApiError::new(Reason::Conflict, what, "it is a witness")
            .hint("remove it with `quorate leave`, and join the machine again with --fresh"));
    }
    Ok(node)
}

/// Plans the promotion of a worker. The transaction is empty for a member.
///
/// # Errors
/// Fails if the node does not exist, is a witness, or has an older release than the cluster.
pub fn promote(snapshot: &Snapshot, name: &str) -> Result<Txn, ApiError> {
    let what = format!("failed to promote node {name}");
    let node = find(&what, snapshot, name)?;
    if node_role::role(&node.object) == NodeRole::Member {
        return Ok(Txn::new());
    }
    check_promotable(&what, snapshot, &node.object)?;
    Ok(request_promotion(node))
}

fn request_promotion(node: &Stored) -> Txn {
    edit(node, |node| node.set(&["metadata", "annotations", PROMOTION], PROMOTION_REQUESTED))
}

/// Plans the demotion of a member. For a worker, it withdraws any permission to be promoted.
///
/// # Errors
/// Fails if the node does not exist, is a witness, or is the last member that could lead.
pub fn demote(snapshot: &Snapshot, name: &str) -> Result<Txn, ApiError> {
    let what = format!("failed to demote node {name}");
    let node = find(&what, snapshot, name)?;
    let is_successor =
        |other: &Stored| other.key != node.key && other.object.as_node().is_ready() && may_vote(&other.object);
    let Some(successor) = snapshot.members().find(|other| is_successor(other)) else {
        return Err(ApiError::new(Reason::Conflict, what, "no other Ready member could vote in its place")
            .hint("promote or add another member first"));
    };
    let txn = edit(node, |node| {
        node_role::set_role(node, NodeRole::Worker);
        node.unset(&["metadata", "annotations", PROMOTION]);
    });
    // The compare keeps two concurrent demotions from relying on each other.
    Ok(txn.expect(successor.key.clone(), Some(successor.modified)))
}

/// Plans the promotion of one worker that permits it, if fewer than [`MAX_MEMBERS`] members remain.
pub fn replace_lost_member(snapshot: &Snapshot, wall: Timestamp) -> Option<(&str, Txn)> {
    let is_lost = |node: &Object| {
        let since = node.condition("Ready").and_then(|ready| ready["lastTransitionTime"].as_str()?.parse().ok());
        node.as_node().ready_status() == Some("Unknown")
            && since.is_some_and(|since: Timestamp| {
                wall.duration_since(since).as_secs() >= REPLACE_AFTER.as_secs().cast_signed()
            })
    };
    let members = snapshot.members().filter(|node| !is_lost(&node.object)).count();
    let workers = || {
        let ready = snapshot.nodes().filter(|node| node.object.as_node().is_ready());
        ready.filter(|node| !node_leave::is_leaving(&node.object))
    };
    let with = |state| workers().filter(move |node| node.object.annotation(PROMOTION) == Some(state));
    if members + with(PROMOTION_REQUESTED).count() >= MAX_MEMBERS {
        return None;
    }
    let is_suitable = |node: &Object| {
        !node_role::is_metered(node) && check_promotable("failed to replace a member", snapshot, node).is_ok()
    };
    let candidate = with(PROMOTION_ALLOWED).find(|node| is_suitable(&node.object))?;
    Some((candidate.key.name(), request_promotion(candidate)))
}

#[cfg(test)]
mod tests {
    use quorate_keys::testing::{KeyedCluster, at};
    use quorate_objects::{kinds::CLUSTERS, record::Record};
    use quorate_proto::{clock::rfc3339, ids::ClusterId};

    use super::*;

    fn set_ready(cluster: &mut KeyedCluster, name: &str, status: &str) {
        let ready = json!({"type": "Ready", "status": status, "lastTransitionTime": rfc3339(at(0))});
        cluster.patch_node(name, &json!({"status": {"conditions": [ready]}}));
    }

    fn with_members(count: usize) -> KeyedCluster {
        let mut cluster = KeyedCluster::new();
        (1..=count).for_each(|number| set_ready(&mut cluster, &format!("n{number}"), "True"));
        cluster
    }

    fn join(cluster: &KeyedCluster, token_role: Option<&str>, requested: NodeRole) -> Result<Privileges, String> {
        let token =
            json!({"apiVersion": "v1", "kind": "JoinToken", "metadata": {"name": "t"}, "spec": {"role": token_role}});
        admit("failed to join", &cluster.snapshot, &Object::from_value(token).unwrap(), requested)
            .map_err(|error| error.because)
    }

    fn add(cluster: &mut KeyedCluster, name: &str, privileges: &Privileges) {
        set_ready(cluster, name, "True");
        let txn = edit(cluster.snapshot.find(&NODES, None, name).unwrap(), |node| privileges.record(node));
        cluster.snapshot.commit(&txn).unwrap();
    }

    #[test]
    fn last_release_joins_only_as_a_worker_once_the_release_is_stored() {
        let mut cluster = with_members(MAX_MEMBERS);
        let current = Version::CURRENT.to_string();
        let minor: u32 = env!("CARGO_PKG_VERSION_MINOR").parse().unwrap();
        let [last, older] = [1, 2].map(|steps| format!("0.{}.0", minor - steps));
        let admitted = |cluster: &KeyedCluster, version: &str| {
            [NodeRole::Member, NodeRole::Witness, NodeRole::Worker]
                .map(|role| check_version("failed to join", &cluster.snapshot, version, role).is_ok())
        };
        assert_eq!([&older, &last].map(|version| admitted(&cluster, version)), [[false; 3], [true; 3]]);

        cluster.patch(&CLUSTERS, "cluster", &json!({"spec": {"clusterId": ClusterId(1)}}));
        let stored = Record::write(&ClusterVersion::current(ClusterId(1)), &cluster.snapshot, Txn::new());
        cluster.snapshot.commit(&stored.unwrap()).unwrap();
        assert_eq!([&last, &current].map(|version| admitted(&cluster, version)), [[false, false, true], [true; 3]]);

        let privileges = join(&cluster, None, NodeRole::Member).unwrap();
        add(&mut cluster, "w", &privileges);
        cluster.patch_node("w", &json!({"status": {"nodeInfo": {"kubeletVersion": format!("v{last}")}}}));
        assert!(promote(&cluster.snapshot, "w").unwrap_err().because.contains("a member of this cluster needs"));
        set_ready(&mut cluster, "n1", "Unknown");
        assert_eq!(replace_lost_member(&cluster.snapshot, at(300)), None);
    }

    #[test]
    fn only_workers_that_overflowed_replace_a_lost_member() {
        assert_eq!(join(&with_members(MAX_MEMBERS - 1), None, NodeRole::Member).unwrap().role, NodeRole::Member);
        let mut cluster = with_members(MAX_MEMBERS);
        for (name, token) in [("a", Some("worker")), ("b", None), ("c", None)] {
            let privileges = join(&cluster, token, NodeRole::Member).unwrap();
            assert_eq!(privileges.role, NodeRole::Worker);
            add(&mut cluster, name, &privileges);
        }
        set_ready(&mut cluster, "n1", "Unknown");
        assert_eq!(replace_lost_member(&cluster.snapshot, at(299)), None);
        let (name, txn) = replace_lost_member(&cluster.snapshot, at(300)).unwrap();
        assert_eq!(name, "b");
        cluster.snapshot.commit(&txn).unwrap();
        assert_eq!(replace_lost_member(&cluster.snapshot, at(300)), None, "one loss promotes one worker");
    }

    #[test]
    fn worker_token_admits_no_witness() {
        let cluster = with_members(1);
        assert_eq!(join(&cluster, Some("worker"), NodeRole::Witness).unwrap_err(), "the token admits only workers");
    }

    #[test]
    fn rotation_waits_until_removed_nodes_have_left_the_raft_group() {
        let mut cluster = with_members(2);
        for (name, id) in [("n1", 1), ("n2", 2)] {
            let provider = crate::registration::provider_id(quorate_keys::testing::CLUSTER, NodeId(id));
            cluster.patch_node(name, &json!({"spec": {"providerID": provider}}));
        }
        let check = |cluster: &KeyedCluster, group: &[NodeId]| {
            check_removals_complete(&cluster.snapshot, group).map_err(|error| error.because)
        };
        let both = [NodeId(1), NodeId(2)];
        assert_eq!(check(&cluster, &both), Ok(()));

        let demotion = demote(&cluster.snapshot, "n2").unwrap();
        cluster.snapshot.commit(&demotion).unwrap();
        assert_eq!(
            check(&cluster, &both).unwrap_err(),
            "the demoted node n2 is still in the Raft group, and would receive the new keys"
        );
        let deleted = json!({"deletionTimestamp": rfc3339(at(0)), "finalizers": ["example.com/cleanup"]});
        cluster.patch_node("n2", &json!({"metadata": deleted}));
        assert!(check(&cluster, &both).unwrap_err().starts_with("the deleted node with ID"));
        assert_eq!(check(&cluster, &[NodeId(1)]), Ok(()));
    }

    #[test]
    fn concurrent_demotions_leave_one_member() {
        let mut cluster = with_members(2);
        let [first, second] = ["n1", "n2"].map(|name| demote(&cluster.snapshot, name).unwrap());
        cluster.snapshot.commit(&first).unwrap();
        assert!(cluster.snapshot.commit(&second).is_err());
        assert_eq!(demote(&cluster.snapshot, "n2").unwrap_err().reason, Reason::Conflict);
    }
}
