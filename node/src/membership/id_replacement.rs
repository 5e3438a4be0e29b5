//! Node ID replacement for a node that has lost its data (pure).
//!
//! The Node object keeps its name, pod range, labels and bound pods, and gets a new ID. The old ID
//! stops being a member and leaves the Raft group like that of a deleted node. A worker's promotion
//! also takes this path, because Raft must never see an ID return with an empty log.
//!
//! Invariant: one compare-and-swap transaction retires the old ID and assigns the new one. Retrying
//! a successful request changes nothing.

use std::net::SocketAddr;

use quorate_objects::{
    kinds::NODES,
    node_role::{self, NodeRole, PROMOTION, PROMOTION_REQUESTED},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::{ClusterId, NodeId, RequestId},
    kv::txn::Txn,
};
use serde_json::{Value, json};

use crate::membership::registration::{self, Registration};

/// Annotation that records the retired ID and the request that retired it.
const REPLACED: &str = "quorate.dev/replaced";

/// The `what` of every replacement error.
pub(crate) const REPLACEMENT_FAILED: &str = "failed to rejoin under a new node ID";

/// A request for a new ID from a node that has lost its data.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IdReplacement<'a> {
    /// The ID to retire, proven by the node's certificate.
    pub old: NodeId,
    /// The ID to assign, unless an earlier attempt already assigned one.
    pub new: NodeId,
    /// The request ID.
    pub request: RequestId,
    /// The node's addresses.
    pub addresses: &'a [SocketAddr],
}

impl IdReplacement<'_> {
    fn annotation(&self) -> String {
        format!("{} {}", self.old, self.request)
    }
}

/// Finds the result of an earlier attempt of the same request, which makes retries idempotent.
pub(crate) fn find_existing(snapshot: &Snapshot, replacement: &IdReplacement<'_>) -> Option<Registration> {
    let replaced = replacement.annotation();
    let node = snapshot.list(&NODES).find(|stored| stored.object.annotation(REPLACED) == Some(&replaced))?;
    to_registration(node, registration::node_id(&node.object)?, Txn::new())
}

/// Replaces a node's old ID with the new one.
///
/// # Errors
/// Fails if no node has the old ID, because the node was deleted or another request replaced the
/// ID.
pub(crate) fn replace(
    snapshot: &Snapshot,
    cluster: ClusterId,
    replacement: &IdReplacement<'_>,
) -> Result<Registration, ApiError> {
    let unknown = || {
        ApiError::new(
            Reason::NotFound,
            REPLACEMENT_FAILED,
            format!("the cluster has no node with ID {}", replacement.old),
        )
        .hint("the node was deleted: run `quorate token create`, then `quorate join TOKEN --fresh` on its machine")
    };
    let node = snapshot.node_by_id(replacement.old).ok_or_else(unknown)?;
    let mut object: Object = node.object.clone();
    object.merge(&json!({
        "metadata": {"annotations": {REPLACED: replacement.annotation()}},
        "spec": {"providerID": registration::provider_id(cluster, replacement.new)},
    }));
    if object.annotation(PROMOTION) == Some(PROMOTION_REQUESTED) {
        node_role::set_role(&mut object, NodeRole::Member);
        object.unset(&["metadata", "annotations", PROMOTION]);
    }
    if !replacement.addresses.is_empty() {
        let mut status = Value::Object(serde_json::Map::new());
        registration::set_addresses(&mut status, replacement.addresses);
        object.merge(&json!({ "status": status }));
    }
    let txn = Txn::new().update(node.key.clone(), node.modified, object.to_document());
    to_registration(node, replacement.new, txn).ok_or_else(|| {
        let because = format!("node {} has no pod range", node.object.name());
        ApiError::new(Reason::Internal, REPLACEMENT_FAILED, because)
            .hint("delete it with `quorate delete node`, and join with a token")
    })
}

fn to_registration(stored: &Stored, node: NodeId, txn: Txn) -> Option<Registration> {
    let pod_range = registration::pod_range(&stored.object)?;
    Some(Registration { node, name: stored.object.name().to_owned(), pod_range, txn })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);

    fn cluster() -> Snapshot {
        let mut snapshot = Snapshot::default();
        for (name, id) in [("n1", 1), ("n2", 2)] {
            let node = json!({"apiVersion": "v1", "kind": "Node",
                "metadata": {"name": name, "labels": {"disk": "ssd"}},
                "spec": {"podCIDR": format!("10.214.{id}.0/24"), "providerID": registration::provider_id(CLUSTER, NodeId(id))}});
            let object = Object::from_value(node).unwrap();
            snapshot.commit(&Txn::new().create(NODES.key(None, name).unwrap(), object.to_document())).unwrap();
        }
        snapshot
    }

    fn replacement_request(old: u128, new: u128, request: u128) -> IdReplacement<'static> {
        IdReplacement { old: NodeId(old), new: NodeId(new), request: RequestId(request), addresses: &[] }
    }

    #[test]
    fn replacement_changes_only_the_id() {
        let mut snapshot = cluster();
        let registration = replace(&snapshot, CLUSTER, &replacement_request(2, 9, 1)).unwrap();
        assert_eq!((registration.name.as_str(), registration.node), ("n2", NodeId(9)));
        assert_eq!(registration.pod_range.to_string(), "10.214.2.0/24");
        snapshot.commit(&registration.txn).unwrap();
        assert_eq!(registration::name_of(&snapshot, NodeId(9)).as_deref(), Some("n2"));
        assert_eq!(registration::name_of(&snapshot, NodeId(2)), None, "the old ID is no longer a member");
        assert_eq!(snapshot.find(&NODES, None, "n2").unwrap().object.label("disk"), Some("ssd"));
    }

    #[test]
    fn retry_gets_same_id_and_other_request_fails() {
        let mut snapshot = cluster();
        assert_eq!(find_existing(&snapshot, &replacement_request(2, 9, 1)), None);
        let first = replace(&snapshot, CLUSTER, &replacement_request(2, 9, 1)).unwrap();
        snapshot.commit(&first.txn).unwrap();
        let again = find_existing(&snapshot, &replacement_request(2, 10, 1)).unwrap();
        assert_eq!(again, Registration { txn: Txn::new(), ..first });
        let other = replacement_request(2, 10, 2);
        assert_eq!(find_existing(&snapshot, &other), None);
        let refused = replace(&snapshot, CLUSTER, &other).unwrap_err();
        assert_eq!(refused.reason, Reason::NotFound, "{refused}");
    }

    #[test]
    fn only_one_concurrent_replacement_wins() {
        let mut snapshot = cluster();
        let [one, two] = [1, 2]
            .map(|request| replace(&snapshot, CLUSTER, &replacement_request(2, 9 + request, request)).unwrap().txn);
        snapshot.commit(&one).unwrap();
        assert!(snapshot.commit(&two).is_err());
    }
}
