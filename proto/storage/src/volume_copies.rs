//! The copies of a replicated volume, as users see them.
//!
//! Invariant: a copy counts as current only if its node responds and the record lets it take over. A
//! node's own report is not enough, because its peer may have continued alone.

use quorate_objects::{object::Object, snapshot::Snapshot};
use quorate_proto::rpc::volume::{CopyState, CopyStatus};

use crate::replicated_volume::{Health, ReplicatedVolume, record::Phase};

/// Describes both copies, in the order of the record.
#[must_use]
pub fn describe(snapshot: &Snapshot, volume: &ReplicatedVolume) -> Vec<CopyStatus> {
    volume.record.replicas.iter().map(|replica| describe_copy(snapshot, volume, &replica.node)).collect()
}

/// Returns whether both copies receive every write.
#[must_use]
pub fn is_in_sync(snapshot: &Snapshot, volume: &ReplicatedVolume) -> bool {
    describe(snapshot, volume).iter().all(|copy| copy.state == CopyState::InSync)
}

/// The PersistentVolumes that have a copy on one node, by what its removal means to them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeCopies {
    /// The volumes whose other copy is current.
    pub redundant: Vec<String>,
    /// The volumes whose other copy is not.
    pub irreplaceable: Vec<String>,
}

/// Returns the volumes with data that have a copy on a node.
#[must_use]
pub fn on_node(snapshot: &Snapshot, node: &str) -> NodeCopies {
    let mut copies = NodeCopies::default();
    for (_, volume) in ReplicatedVolume::readable(snapshot) {
        let has_data = matches!(volume.record.phase, Phase::Formatted | Phase::Restored);
        if !has_data || volume.record.replica(node).is_none() {
            continue;
        }
        let other = describe_copy(snapshot, &volume, &volume.record.peer(node).node);
        if other.state.is_current() {
            copies.redundant.push(volume.volume);
        } else {
            copies.irreplaceable.push(volume.volume);
        }
    }
    copies
}

fn describe_copy(snapshot: &Snapshot, volume: &ReplicatedVolume, node: &str) -> CopyStatus {
    let unreported = |state| CopyStatus { node: node.to_owned(), state, is_serving: false, waiting: None };
    let Some(object) = snapshot.existing_node(node) else { return unreported(CopyState::Lost) };
    if is_silent(object) {
        return unreported(CopyState::Unreachable);
    }
    let Some(report) = volume.reports.get(node) else { return unreported(CopyState::Pending) };
    let is_peer_reachable = snapshot.existing_node(&volume.record.peer(node).node).is_some_and(|peer| !is_silent(peer));
    let state = match report.health {
        Health::Failed => CopyState::Failed,
        Health::Behind => CopyState::Behind,
        Health::InSync | Health::Current if !volume.record.may_promote(node) => CopyState::Behind,
        Health::InSync if is_peer_reachable => CopyState::InSync,
        Health::InSync | Health::Current => CopyState::Current,
    };
    CopyStatus { node: node.to_owned(), state, is_serving: report.is_serving, waiting: report.waiting.clone() }
}

fn is_silent(node: &Object) -> bool {
    node.as_node().ready_status() == Some("Unknown")
}
