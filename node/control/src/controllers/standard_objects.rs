//! Controllers for the namespaces and the Node fields that every Kubernetes cluster has, and that
//! earlier releases did not write.

use quorate_objects::{dual_stack::DualStack, kinds::NAMESPACES, meta::NAMESPACE_NAME_LABEL, snapshot::Stored};
use quorate_proto::kv::txn::Txn;
use serde_json::json;

use super::identity::ensure;
use crate::{
    decision::{Decision, ReconcileContext},
    object::edit::update,
    state::ClusterState,
};

/// The standard namespaces that a cluster is not founded with.
const STANDARD_NAMESPACES: [&str; 2] = ["kube-node-lease", "kube-public"];

/// Creates the standard namespaces, also after they were deleted.
pub(crate) fn reconcile_namespaces(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let mut decision = Decision::default();
    let steps = STANDARD_NAMESPACES.into_iter().filter_map(|name| {
        let metadata = json!({"name": name, "labels": {NAMESPACE_NAME_LABEL: name}});
        let namespace =
            json!({"apiVersion": "v1", "kind": NAMESPACES.kind, "metadata": metadata, "status": {"phase": "Active"}});
        ensure(state.objects, context, &NAMESPACES, &namespace, |_| {})
    });
    decision.propose_each(steps);
    decision
}

/// Adds `spec.podCIDRs` to a Node that has only `spec.podCIDR`.
pub(crate) fn reconcile_pod_ranges(
    state: &ClusterState<'_>,
    _: &ReconcileContext<'_>,
    node: &Stored,
    decision: &mut Decision,
) {
    let path = ["spec", "podCIDRs"];
    let Some(ipv4) = node.object.as_node().spec().pod_cidr() else { return };
    if node.object.at(&path).is_some() {
        return;
    }
    let ipv6 = ipv4.parse().ok().and_then(|range| DualStack::read(state.objects).to_ipv6_network(range));
    let mut ranges = vec![ipv4.to_owned()];
    ranges.extend(ipv6.map(|range| range.to_string()));
    let mut changed = node.object.clone();
    changed.set(&path, ranges);
    decision.propose(update(Txn::new(), node, &changed));
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::{CLUSTERROLES, NODES};

    use super::*;
    use crate::testing::Cluster;

    #[test]
    fn existing_cluster_gains_the_standard_objects() {
        let mut cluster = Cluster::with_nodes(1);
        let spec = json!({"authority": {"certificate": "A".repeat(80)}});
        cluster.apply(
            json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": "cluster"}, "spec": spec}),
        );
        let node = NODES.key(None, "n1").unwrap();
        cluster.patch(&node, &json!({"spec": {"podCIDR": "10.214.1.0/24"}}));
        cluster.settle();
        assert_eq!(cluster.get(&node).object.items(&["spec", "podCIDRs"]), [json!("10.214.1.0/24")]);
        for name in STANDARD_NAMESPACES {
            assert!(cluster.objects.find(&NAMESPACES, None, name).is_some(), "{name}");
        }
        let scheduler = cluster.objects.find(&CLUSTERROLES, None, "system:kube-scheduler").unwrap();
        let rules = scheduler.object.items(&["rules"]);
        assert!(rules.iter().any(|rule| rule["resourceNames"] == json!(["kube-scheduler"])));
        assert!(cluster.decide().operations.is_empty(), "an idle cluster writes nothing");
    }
}
