//! The summary of the nodes, by which a client without access to them chooses what to deploy.

use quorate_objects::{
    capability::Capability,
    feature_gate,
    node_role::{self, DOCKER_RUNTIME},
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Document,
    rpc::{Response, nodes::NodeSummary},
};

pub(super) fn respond(snapshot: &Snapshot, user: String) -> Result<Response, ApiError> {
    let encoded = serde_json::to_vec(&NodeSummary { user, ..summarize(snapshot) }).map_err(|error| {
        ApiError::new(Reason::Internal, "failed to encode the summary of the nodes", error.to_string())
    })?;
    Ok(Response::Overview(Document(encoded.into())))
}

pub(super) fn summarize(snapshot: &Snapshot) -> NodeSummary {
    let supports_projects = feature_gate::member_without(snapshot, Capability::ComposeProjects).is_none();
    let supports_releases = feature_gate::member_without(snapshot, Capability::ComposeReleases).is_none();
    let mut summary = NodeSummary { supports_projects, supports_releases, ..NodeSummary::default() };
    let (mut has_docker_node, mut has_unknown_runtime) = (false, false);
    for node in snapshot.nodes().filter(|node| !node_role::is_witness(&node.object)) {
        summary.node_count += 1;
        summary.has_legacy_nodes |= !node.object.supports(Capability::ComposeExtensions);
        summary.supports_projects &= node.object.supports(Capability::ComposeProjects);
        summary.supports_releases &= node.object.supports(Capability::ComposeReleases);
        let runtime = node.object.as_node().runtime();
        has_docker_node |= runtime == Some(DOCKER_RUNTIME);
        has_unknown_runtime |= runtime.is_none();
    }
    summary.has_docker_node = (has_docker_node || !has_unknown_runtime).then_some(has_docker_node);
    summary
}

#[cfg(test)]
mod tests {
    use quorate_objects::{kinds::NODES, node_role::NodeRole, object::Object};
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;

    #[test]
    fn old_worker_counts_and_old_witness_does_not() {
        let mut snapshot = Snapshot::default();
        for (name, role, version, runtime, (node_count, has_legacy_nodes, supports_projects, has_docker_node)) in [
            ("n1", NodeRole::Member, "v0.4.0", "native://1", (1, false, true, Some(false))),
            ("n2", NodeRole::Witness, "v0.2.0", "", (1, false, true, Some(false))),
            ("n3", NodeRole::Worker, "v0.3.0", "", (2, false, false, None)),
            ("n4", NodeRole::Worker, "v0.2.0", "docker://20.10.24", (3, true, false, Some(true))),
        ] {
            let status = json!({"nodeInfo": {"kubeletVersion": version, "containerRuntimeVersion": runtime}});
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status});
            let mut node = Object::from_value(node).unwrap();
            node_role::set_role(&mut node, role);
            snapshot.commit(&Txn::new().put(NODES.key(None, name).unwrap(), node.to_document())).unwrap();
            let expected = NodeSummary {
                node_count,
                has_legacy_nodes,
                supports_projects,
                has_docker_node,
                ..NodeSummary::default()
            };
            assert_eq!(summarize(&snapshot), expected, "{name}");
        }
    }
}
