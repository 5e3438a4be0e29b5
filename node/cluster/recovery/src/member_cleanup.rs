//! Cleanup of former members after a restore into a new cluster or a recovery into a new epoch
//! (pure).
//!
//! All user objects are retained. The former members' Node objects and pod ranges are removed, and
//! after a restore also the join tokens and the CA. Pods bound to a former member have no agent.
//! Those with a controller are deleted so that it recreates them. The others are unbound and become
//! pending.
//!
//! Single-node CSI volumes are put on hold. Former members may still write to them, and the latest
//! grants may be among the lost writes.
//!
//! Invariant: each step is derived from the snapshot, so the cleanup resumes after a crash without
//! repeating work. Pods are handled before nodes, so a pod is never attributed to a new node that
//! reuses an old name.

use std::collections::BTreeSet;

use quorate_membership::registration::{self, CreationContext, JoinCandidate};
use quorate_objects::{
    kinds::{ADDRESSES, CLUSTERS, JOINTOKENS, NODES, PERSISTENTVOLUMES, PODS},
    node_role::{self, NodeRole},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::rfc3339,
    error::{ApiError, Reason},
    ids::NodeId,
    kv::txn::{MAX_OPERATIONS, MAX_TXN, Txn},
};
use quorate_state::{
    cluster_config::{CLUSTER, ClusterSettings},
    data_dir::RecoveryKind,
};
use quorate_storage::{csi, single_writer};
use serde_json::{Value, json};

/// The node that takes over the state.
#[derive(Debug, Clone, Copy)]
pub struct SuccessorNode<'a> {
    /// The cluster's new settings.
    pub settings: &'a ClusterSettings,
    /// The ID of the only remaining node.
    pub node: NodeId,
    /// Its name.
    pub name: &'a str,
    /// The way in which it obtained the state.
    pub kind: &'a RecoveryKind,
}

/// Counts of the objects that the cleanup affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CleanupSummary {
    /// Nodes that are removed.
    pub nodes: usize,
    /// Pods that are deleted, for their controllers to recreate.
    pub pods: usize,
    /// Pods without a controller that are unbound and become pending.
    pub unbound: usize,
    /// Join tokens that are revoked.
    pub tokens: usize,
}

/// Counts the objects that remain to be cleaned up.
pub(crate) fn summarize(snapshot: &Snapshot, successor: &SuccessorNode<'_>) -> CleanupSummary {
    let pods: Vec<_> = orphaned_pods(snapshot, successor).collect();
    let removed = pods.iter().filter(|pod| is_deletable(&pod.object)).count();
    CleanupSummary {
        nodes: former_nodes(snapshot, successor).count(),
        pods: removed,
        unbound: pods.len() - removed,
        tokens: stale_tokens(snapshot, successor).count(),
    }
}

/// Returns the next cleanup transaction, or `None` if the cleanup is complete.
///
/// # Errors
/// Fails if the successor cannot be registered because its name is invalid or the pod range is
/// exhausted.
pub fn next_txn(
    snapshot: &Snapshot,
    successor: &SuccessorNode<'_>,
    context: &CreationContext<'_>,
) -> Result<Option<Txn>, ApiError> {
    let holds = volume_holds(snapshot, successor);
    if holds.is_some() {
        return Ok(holds);
    }
    let pods = pack(orphaned_pods(snapshot, successor).map(|pod| release_pod(pod, context)));
    if pods.is_some() {
        return Ok(pods);
    }
    let nodes =
        former_nodes(snapshot, successor).map(|node| merge(remove(node), release_range(snapshot, &node.object)));
    let rest = pack(nodes.chain(stale_tokens(snapshot, successor).map(remove)));
    if rest.is_some() {
        return Ok(rest);
    }
    match successor.kind {
        RecoveryKind::Recovered => Ok(None),
        RecoveryKind::Restored { secrets } => bootstrap_txn(snapshot, successor, secrets, context),
    }
}

/// Returns the Node objects of former members. Workers survive a recovery, because they have no log.
fn former_nodes<'a>(
    snapshot: &'a Snapshot,
    successor: &SuccessorNode<'_>,
) -> impl Iterator<Item = &'a Stored> + use<'a> {
    let (own, keeps_workers) = (successor.node, *successor.kind == RecoveryKind::Recovered);
    let nodes = snapshot.nodes().map(AsRef::as_ref);
    let stays = move |node: &Object| {
        node.as_node().id() == Some(own) || keeps_workers && node_role::role(node) == NodeRole::Worker
    };
    nodes.filter(move |node: &&Stored| !stays(&node.object))
}

/// Returns the next transaction that puts single-node CSI volumes on hold. The recovery of the only
/// member has lost nothing, and needs none.
fn volume_holds(snapshot: &Snapshot, successor: &SuccessorNode<'_>) -> Option<Txn> {
    former_nodes(snapshot, successor).next()?;
    let cause = match successor.kind {
        RecoveryKind::Recovered => "the cluster was recovered from a quorum loss",
        RecoveryKind::Restored { .. } => "the cluster was restored from a backup",
    };
    let is_single_node = |volume: &Object| csi::driver_of(volume).is_some() && !volume.as_storage().is_shared();
    let volumes = snapshot.list(&PERSISTENTVOLUMES).filter(|volume| is_single_node(&volume.object));
    pack(volumes.map(|volume| single_writer::hold(volume, cause)))
}

/// Returns the pods without an agent: those bound to a former member or to an unknown node.
fn orphaned_pods<'a>(
    snapshot: &'a Snapshot,
    successor: &SuccessorNode<'_>,
) -> impl Iterator<Item = &'a Stored> + use<'a> {
    let former: BTreeSet<&str> = former_nodes(snapshot, successor).map(|node| node.object.name()).collect();
    let is_stranded = move |pod: &&Stored| {
        pod.object
            .as_pod()
            .node_name()
            .is_some_and(|node| former.contains(node) || snapshot.find(&NODES, None, node).is_none())
    };
    snapshot.list(&PODS).map(AsRef::as_ref).filter(is_stranded)
}

/// Returns the join tokens to revoke, which is all of them after a restore.
fn stale_tokens<'a>(
    snapshot: &'a Snapshot,
    successor: &SuccessorNode<'_>,
) -> impl Iterator<Item = &'a Stored> + use<'a> {
    let end = matches!(successor.kind, RecoveryKind::Restored { .. });
    snapshot.list(&JOINTOKENS).map(AsRef::as_ref).filter(move |_| end)
}

/// Returns whether a pod can be deleted, because a controller recreates it or it is already
/// terminating.
fn is_deletable(pod: &Object) -> bool {
    pod.controller().is_some() || pod.is_terminating()
}

/// Deletes a pod if it is deletable, and otherwise unbinds it.
fn release_pod(pod: &Stored, context: &CreationContext<'_>) -> Txn {
    if is_deletable(&pod.object) {
        return remove(pod);
    }
    let mut waiting = pod.object.clone();
    waiting.unset(&["spec", "nodeName"]);
    waiting.unset(&["status"]);
    waiting.set(&["status", "phase"], "Pending");
    // Assign a new UID, so that the old pod's containers are never mistaken for this pod's.
    waiting.set(&["metadata", "uid"], context.random.uid());
    waiting.set(&["metadata", "creationTimestamp"], rfc3339(context.wall));
    Txn::new().update(pod.key.clone(), pod.modified, waiting.to_document())
}

fn remove(stored: &Stored) -> Txn {
    Txn::new().remove(stored.key.clone(), stored.modified)
}

/// Frees a node's part of the pod range.
fn release_range(snapshot: &Snapshot, node: &Object) -> Txn {
    let record = registration::pod_range(node)
        .and_then(|range| snapshot.find(&ADDRESSES, None, &registration::range_name(range)));
    record.map_or_else(Txn::new, |record| remove(record))
}

/// Merges as many steps as fit in one transaction. Returns `None` if there are none.
fn pack(steps: impl Iterator<Item = Txn>) -> Option<Txn> {
    let mut packed = Txn::new();
    let (mut operations, mut size) = (0, 0);
    for step in steps {
        operations += step.operations();
        size += step.size();
        if !packed.writes.is_empty() && (operations > MAX_OPERATIONS || size > MAX_TXN) {
            break;
        }
        packed = merge(packed, step);
    }
    (!packed.writes.is_empty()).then_some(packed)
}

fn merge(mut first: Txn, second: Txn) -> Txn {
    first.compares.extend(second.compares);
    first.writes.extend(second.writes);
    first
}

/// Writes the records of the new cluster and of its first node.
fn bootstrap_txn(
    snapshot: &Snapshot,
    successor: &SuccessorNode<'_>,
    secrets: &Value,
    context: &CreationContext<'_>,
) -> Result<Option<Txn>, ApiError> {
    let old = snapshot.find(&CLUSTERS, None, CLUSTER).ok_or_else(|| {
        ApiError::new(Reason::Invalid, "failed to restore the backup", "the backup contains no cluster record")
    })?;
    let mut txn = Txn::new();
    if ClusterSettings::read(snapshot).as_ref() != Some(successor.settings) {
        let mut cluster = old.object.clone();
        cluster.merge(&json!({ "spec": successor.settings }));
        cluster.merge(&json!({ "spec": secrets }));
        txn = txn.update(old.key.clone(), old.modified, cluster.to_document());
    }
    if registration::name_of(snapshot, successor.node).is_none() {
        let candidate = JoinCandidate::founder(successor.node, successor.name);
        txn = merge(txn, registration::allocate_node(snapshot, successor.settings, &candidate, context)?.txn);
    }
    Ok((!txn.writes.is_empty()).then_some(txn))
}

#[cfg(test)]
mod tests;
