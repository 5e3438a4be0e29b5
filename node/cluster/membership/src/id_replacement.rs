//! Node ID replacement for a node that has lost its data or changes its role (pure).
//!
//! The Node object keeps its name, pod range, labels and bound pods, and gets a new ID and key. The
//! old ID stops being a member and leaves the Raft group like that of a deleted node. Raft must never
//! see an ID return with an empty log, and no copy of the disk may keep what the node had or gains.
//!
//! The response can be lost, so the old identity may repeat its request until the node has shown that
//! it holds the new one. The replacement removes the Node's issuer, and only a holder of the new key
//! can have it recorded again.
//!
//! An older copy of the disk gets its ID together with a hold on the node's local volumes. While that
//! lasts, the ID that it retired can take the Node back, from a disk with the log that the peers remember.
//!
//! Invariant: one compare-and-swap transaction retires the old ID and assigns the new one. No
//! field that API clients can write suffices to obtain an ID.

use std::net::SocketAddr;

use quorate_mesh::join::DiskCopy;
use quorate_objects::{
    node_role::{self, ISSUER, NodeRole, PROMOTION, PROMOTION_REQUESTED, PUBLIC_KEY},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::{ClusterId, NodeId, RequestId},
    kv::txn::Txn,
};
use quorate_routing::node_address::AddressPolicy;
use quorate_storage::disk_rollback;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use crate::registration;

/// Annotation that records the retired ID and the request that retired it.
const REPLACED: &str = "quorate.dev/replaced";

/// Separates the hash from which an ID is derived from all others.
const ID_LABEL: &[u8] = b"quorate node ID v1";

/// The `what` of every replacement error.
pub(crate) const REPLACEMENT_FAILED: &str = "failed to rejoin under a new node ID";

/// A node's request for a new ID.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IdReplacement<'a> {
    /// The ID to retire, proven by the node's certificate.
    pub old: NodeId,
    /// The request ID.
    pub request: RequestId,
    /// The fingerprint of the key to certify. Each attempt has another one.
    pub key: &'a str,
    /// The node's addresses.
    pub addresses: &'a [SocketAddr],
    /// What the node knows about the age of its disk.
    pub copy: Option<DiskCopy>,
}

impl IdReplacement<'_> {
    /// Returns the ID to assign. It is a hash of the request, so a retry finds the Node of its first
    /// attempt, and no request can be made to find the Node of another machine.
    pub(crate) fn new_id(&self) -> NodeId {
        let input = [ID_LABEL, &self.old.0.to_be_bytes(), &self.request.0.to_be_bytes()].concat();
        let mut id = [0; 16];
        id.copy_from_slice(&digest(&SHA256, &input).as_ref()[..16]);
        NodeId(u128::from_be_bytes(id))
    }
}

/// The next action on a request for a new ID.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Propose this transaction, and decide again.
    Commit(Txn),
    /// The Node has the new ID and key, so the node gets its certificate.
    Grant,
}

/// Decides the next action on a request.
///
/// # Errors
/// Fails if the old ID is retired for good: the node was deleted, another request replaced the ID,
/// or the new ID is in use.
pub(crate) fn next_step(
    snapshot: &Snapshot,
    cluster: ClusterId,
    replacement: &IdReplacement<'_>,
) -> Result<Step, ApiError> {
    if let Some(node) = snapshot.node_by_id(replacement.new_id()) {
        return resume(node, replacement);
    }
    let node: &Stored = match replacement.copy {
        Some(DiskCopy::Retired { last_index }) => {
            find_awaiting_node(snapshot, replacement, last_index).ok_or_else(|| retired_error(replacement.old))?
        }
        Some(DiskCopy::Older { .. }) | None => {
            let node: &Stored = snapshot.node_by_id(replacement.old).ok_or_else(|| unknown_error(replacement.old))?;
            node
        }
    };
    if registration::pod_range(&node.object).is_none() {
        let because = format!("node {} has no pod range", node.object.name());
        return Err(ApiError::new(Reason::Internal, REPLACEMENT_FAILED, because)
            .hint("delete it with `quorate delete node`, and join with a token"));
    }
    let mut object: Object = node.object.clone();
    object.set(&["spec", "providerID"], registration::provider_id(cluster, replacement.new_id()));
    object.set(&["metadata", "annotations", REPLACED], format!("{} {}", replacement.old, replacement.request));
    object.unset(&["metadata", "annotations", ISSUER]);
    object.set(&["metadata", "annotations", PUBLIC_KEY], replacement.key);
    match replacement.copy {
        Some(DiskCopy::Older { required_index }) if disk_rollback::has_local_volumes(snapshot, &node.object) => {
            disk_rollback::hold(&mut object, required_index);
        }
        Some(DiskCopy::Retired { .. }) => disk_rollback::release(&mut object),
        Some(DiskCopy::Older { .. }) | None => disk_rollback::stop_awaiting(&mut object),
    }
    if object.annotation(PROMOTION) == Some(PROMOTION_REQUESTED) {
        node_role::set_role(&mut object, NodeRole::Member);
        object.unset(&["metadata", "annotations", PROMOTION]);
    }
    // Any worker can ask for a new ID, so its addresses are checked like those in a report.
    let (policy, role) = (AddressPolicy::read(snapshot), node_role::role(&object));
    let addresses = registration::allowed_addresses(replacement.addresses, role, |ip| policy.check_report(ip, &object));
    if !addresses.is_empty() {
        let mut status = Value::Object(serde_json::Map::new());
        registration::set_addresses(&mut status, &addresses);
        object.merge(&json!({ "status": status }));
    }
    Ok(Step::Commit(Txn::new().update(node.key.clone(), node.modified, object.to_document())))
}

/// Returns the Node that an older copy of the requester's disk has taken, if it still waits for this copy.
fn find_awaiting_node<'a>(
    snapshot: &'a Snapshot,
    replacement: &IdReplacement<'_>,
    last_index: u64,
) -> Option<&'a Stored> {
    let is_awaiting = |node: &Object| {
        let request = node.annotation(REPLACED).and_then(|replaced| replaced.split_once(' '));
        let Some(request) = request.and_then(|(_, request)| request.parse::<RequestId>().ok()) else { return false };
        // The hash proves that the requester's ID preceded the Node's, whoever wrote the annotation.
        let successor = IdReplacement { request, ..*replacement }.new_id();
        node.as_node().id() == Some(successor) && disk_rollback::awaits_copy(node, last_index)
    };
    let node: &Stored = snapshot.nodes().find(|node| is_awaiting(&node.object.unparsed()))?;
    Some(node)
}

/// Continues a request that has already assigned the new ID to `node`.
fn resume(node: &Stored, replacement: &IdReplacement<'_>) -> Result<Step, ApiError> {
    if node.object.annotation(ISSUER).is_some() {
        return Err(retired_error(replacement.old).hint(
            "this data directory is an old copy of a node that has a new ID: run `quorate join TOKEN --fresh` with \
             another --name; if its volumes are the ones to keep, first stop that node and delete it",
        ));
    }
    let mut object = node.object.clone();
    object.set(&["metadata", "annotations", PUBLIC_KEY], replacement.key);
    if object == node.object {
        return Ok(Step::Grant);
    }
    // The compare fails if the holder of an earlier attempt's key has shown up in the meantime.
    Ok(Step::Commit(Txn::new().update(node.key.clone(), node.modified, object.to_document())))
}

/// Returns the error for a request that matches no Node.
fn unknown_error(old: NodeId) -> ApiError {
    retired_error(old)
        .hint("the node was deleted: run `quorate token create`, then `quorate join TOKEN --fresh` on its machine")
}

fn retired_error(old: NodeId) -> ApiError {
    ApiError::new(Reason::NotFound, REPLACEMENT_FAILED, format!("the cluster has no node with ID {old}"))
}

#[cfg(test)]
mod tests {
    use quorate_keys::testing::{CLUSTER, KeyedCluster};
    use quorate_objects::kinds::NODES;
    use quorate_objects::kinds::PERSISTENTVOLUMES;
    use quorate_storage::{disk_rollback::OUTDATED_VOLUMES, persistent_volume::NODE_UID};

    use super::*;
    use crate::roles;

    /// Returns a cluster with the member n1 and the worker w2, whose IDs are 1 and 2.
    fn cluster() -> KeyedCluster {
        let mut cluster = KeyedCluster::new();
        for (name, id) in [("n1", 1), ("w2", 2)] {
            let metadata = json!({"labels": {"disk": "ssd"}, "annotations": {PUBLIC_KEY: name, ISSUER: "ca"}});
            let provider = registration::provider_id(CLUSTER, NodeId(id));
            let spec = json!({"podCIDR": format!("10.214.{id}.0/24"), "providerID": provider});
            cluster.patch_node(name, &json!({"metadata": metadata, "spec": spec}));
        }
        cluster.patch_node("w2", &json!({"metadata": {"labels": {node_role::ROLE_LABEL: "worker"}}}));
        cluster
    }

    /// Returns a request of the worker.
    fn request(request: u128, key: &'static str) -> IdReplacement<'static> {
        IdReplacement { old: NodeId(2), request: RequestId(request), key, addresses: &[], copy: None }
    }

    /// Takes all steps, and returns the Node that is granted.
    fn complete(cluster: &mut KeyedCluster, replacement: &IdReplacement<'_>) -> Result<Object, ApiError> {
        if let Step::Commit(txn) = next_step(&cluster.snapshot, CLUSTER, replacement)? {
            cluster.snapshot.commit(&txn).unwrap();
        }
        assert_eq!(next_step(&cluster.snapshot, CLUSTER, replacement)?, Step::Grant);
        Ok(cluster.snapshot.node_by_id(replacement.new_id()).unwrap().object.clone())
    }

    /// Records the worker's certificate, as happens when it first uses its new identity.
    fn confirm(cluster: &mut KeyedCluster, key: &str) {
        let txn = roles::record_certificate(cluster.snapshot.find(&NODES, None, "w2").unwrap(), key, "ca").unwrap();
        cluster.snapshot.commit(&txn).unwrap();
    }

    /// Returns a cluster in which w2 has a local volume.
    fn cluster_with_volume() -> KeyedCluster {
        let mut cluster = cluster();
        cluster.patch_node("w2", &json!({"metadata": {"uid": "w2-uid"}}));
        let metadata = json!({"name": "data", "annotations": {NODE_UID: "w2-uid"}});
        let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata});
        let (key, volume) = (PERSISTENTVOLUMES.key(None, "data").unwrap(), Object::from_value(volume).unwrap());
        cluster.snapshot.commit(&Txn::new().create(key, volume.to_document())).unwrap();
        cluster
    }

    fn older_copy() -> IdReplacement<'static> {
        IdReplacement { copy: Some(DiskCopy::Older { required_index: 50 }), ..request(1, "clone") }
    }

    fn retired_copy(last_index: u64) -> IdReplacement<'static> {
        IdReplacement { copy: Some(DiskCopy::Retired { last_index }), ..request(2, "original") }
    }

    #[test]
    fn only_an_older_copy_with_local_volumes_is_held() {
        assert!(disk_rollback::is_held(&complete(&mut cluster_with_volume(), &older_copy()).unwrap()));
        assert!(!disk_rollback::is_held(&complete(&mut cluster_with_volume(), &request(1, "repaired")).unwrap()));
        assert!(!disk_rollback::is_held(&complete(&mut cluster(), &older_copy()).unwrap()));
    }

    #[test]
    fn only_the_remembered_copy_takes_a_held_node_back() {
        let mut cluster = cluster_with_volume();
        assert!(complete(&mut cluster, &retired_copy(50)).is_err(), "its ID is not retired");
        complete(&mut cluster, &older_copy()).unwrap();
        confirm(&mut cluster, "clone");
        let other_machine = IdReplacement { old: NodeId(9), ..retired_copy(50) };
        for refused in [retired_copy(49), other_machine] {
            assert_eq!(complete(&mut cluster, &refused).unwrap_err().reason, Reason::NotFound);
        }
        let node = complete(&mut cluster, &retired_copy(50)).unwrap();
        assert_eq!((node.name(), disk_rollback::is_held(&node)), ("w2", false));
        assert_eq!(registration::name_of(&cluster.snapshot, older_copy().new_id()), None);
        // The fenced node repeats the request as an ordinary one.
        complete(&mut cluster, &request(2, "again")).unwrap();
    }

    #[test]
    fn released_node_is_not_taken_back() {
        let mut cluster = cluster_with_volume();
        complete(&mut cluster, &older_copy()).unwrap();
        cluster.patch_node("w2", &json!({"metadata": {"annotations": {OUTDATED_VOLUMES: null}}}));
        assert_eq!(complete(&mut cluster, &retired_copy(50)).unwrap_err().reason, Reason::NotFound);
    }

    #[test]
    fn replacement_changes_only_the_id_and_the_key() {
        let mut cluster = cluster();
        let node = complete(&mut cluster, &request(1, "new")).unwrap();
        assert_eq!((node.name(), node.label("disk")), ("w2", Some("ssd")));
        assert_eq!(registration::pod_range(&node).unwrap().to_string(), "10.214.2.0/24");
        assert_eq!(node_role::role(&node), NodeRole::Worker);
        assert_eq!(node.annotation(PUBLIC_KEY), Some("new"));
        assert_eq!(registration::name_of(&cluster.snapshot, NodeId(2)), None, "the old ID is no longer a member");
    }

    #[test]
    fn promotion_can_be_repeated_only_until_the_new_identity_is_used() {
        let mut cluster = cluster();
        let promotion = roles::promote(&cluster.snapshot, "w2").unwrap();
        cluster.snapshot.commit(&promotion).unwrap();
        let first = complete(&mut cluster, &request(1, "lost")).unwrap();
        let again = complete(&mut cluster, &request(1, "new")).unwrap();
        assert_eq!(again.as_node().id(), first.as_node().id());
        assert_eq!((node_role::role(&again), again.annotation(PUBLIC_KEY)), (NodeRole::Member, Some("new")));
        assert_eq!(complete(&mut cluster, &request(2, "other")).unwrap_err().reason, Reason::NotFound);

        let Step::Commit(late) = next_step(&cluster.snapshot, CLUSTER, &request(1, "copy")).unwrap() else {
            panic!("the key of the copy is not recorded")
        };
        confirm(&mut cluster, "new");
        assert!(cluster.snapshot.commit(&late).is_err());
        let refused = complete(&mut cluster, &request(1, "copy")).unwrap_err();
        assert_eq!(refused.reason, Reason::NotFound);
        assert!(refused.hint.unwrap().starts_with("this data directory is an old copy"));
    }

    #[test]
    fn forged_annotation_does_not_lead_to_another_node() {
        let mut cluster = cluster();
        let forged = format!("{} {}", NodeId(2), RequestId(1));
        // The member is in the middle of a replacement of its own.
        cluster.patch_node("n1", &json!({"metadata": {"annotations": {REPLACED: forged, ISSUER: null}}}));
        let node = complete(&mut cluster, &request(1, "new")).unwrap();
        assert_eq!((node.name(), node_role::role(&node)), ("w2", NodeRole::Worker));
        assert_eq!(cluster.snapshot.node_by_id(NodeId(1)).unwrap().object.annotation(PUBLIC_KEY), Some("n1"));
    }

    #[test]
    fn only_one_concurrent_replacement_wins() {
        let mut cluster = cluster();
        let [one, two] = [1, 2].map(|number| match next_step(&cluster.snapshot, CLUSTER, &request(number, "new")) {
            Ok(Step::Commit(txn)) => txn,
            other => panic!("{other:?}"),
        });
        cluster.snapshot.commit(&one).unwrap();
        assert!(cluster.snapshot.commit(&two).is_err());
    }
}
