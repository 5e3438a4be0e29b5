//! The summary of the nodes, by which a client without access to them chooses what to deploy.

use quorate_objects::{
    capability::Capability,
    compose::{INTERNAL_NETWORKS, name_hash},
    feature_gate,
    kinds::NETWORKPOLICIES,
    node_role::{self, DOCKER_RUNTIME},
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Document,
    rpc::{Response, nodes::NodeSummary},
    version::Version,
};

/// Stops the CLI of release 0.5 before it deploys a project by itself. It takes other reasons for the answer of an
/// older node, and goes on.
pub(super) fn refuse_earlier_client(snapshot: &Snapshot) -> Result<(), ApiError> {
    if !feature_gate::is_open(snapshot, Capability::ProjectOperations)? {
        return Ok(());
    }
    let because =
        "the cluster now performs the operations on Compose projects, and this client is too old to ask for one";
    let error = ApiError::new(Reason::Conflict, "failed to run the command", because);
    Err(error.hint(format!("install release {} of the client, or run the command on a node", Version::CURRENT)))
}

pub(super) fn respond(snapshot: &Snapshot, user: String) -> Result<Response, ApiError> {
    let supports_separate_volumes = feature_gate::is_open(snapshot, Capability::SeparateVolumes)?;
    let has_confining_options = feature_gate::is_open(snapshot, Capability::ConfiningOptions)?;
    let owns_projects = feature_gate::is_open(snapshot, Capability::ProjectOperations)?;
    let summary =
        NodeSummary { user, has_confining_options, supports_separate_volumes, owns_projects, ..summarize(snapshot) };
    let encoded = serde_json::to_vec(&summary).map_err(|error| {
        ApiError::new(Reason::Internal, "failed to encode the summary of the nodes", error.to_string())
    })?;
    Ok(Response::Overview(Document(encoded.into())))
}

fn summarize(snapshot: &Snapshot) -> NodeSummary {
    // The CLI of the previous release falls back to older forms of a project unless these are set.
    let mut summary = NodeSummary { supports_projects: true, supports_releases: true, ..NodeSummary::default() };
    let (mut has_docker_node, mut has_unknown_runtime) = (false, false);
    for node in snapshot.nodes().filter(|node| !node_role::is_witness(&node.object)) {
        summary.node_count += 1;
        let runtime = node.object.as_node().runtime();
        has_docker_node |= runtime == Some(DOCKER_RUNTIME);
        has_unknown_runtime |= runtime.is_none();
    }
    let lists = snapshot.list(&NETWORKPOLICIES).filter_map(|policy| policy.object.annotation(INTERNAL_NETWORKS));
    summary.internal_networks = lists.flat_map(|names| names.split(',')).map(name_hash).collect();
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
    fn internal_networks_of_all_namespaces_are_listed_without_their_names() {
        let metadata = json!({"name": "db", "namespace": "other", "annotations": {INTERNAL_NETWORKS: "back,vault"}});
        let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata});
        let (mut snapshot, key) = (Snapshot::default(), NETWORKPOLICIES.key(Some("other"), "db").unwrap());
        snapshot.commit(&Txn::new().put(key, Object::from_value(policy).unwrap().to_document())).unwrap();
        assert_eq!(summarize(&snapshot).internal_networks, ["back", "vault"].map(name_hash).into());
    }

    #[test]
    fn workers_count_and_witnesses_do_not() {
        let mut snapshot = Snapshot::default();
        for (name, role, runtime, node_count, has_docker_node) in [
            ("n1", NodeRole::Member, "native://1", 1, Some(false)),
            ("n2", NodeRole::Witness, "", 1, Some(false)),
            ("n3", NodeRole::Worker, "", 2, None),
            ("n4", NodeRole::Worker, "docker://20.10.24", 3, Some(true)),
        ] {
            let status = json!({"nodeInfo": {"containerRuntimeVersion": runtime}});
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status});
            let mut node = Object::from_value(node).unwrap();
            node_role::set_role(&mut node, role);
            snapshot.commit(&Txn::new().put(NODES.key(None, name).unwrap(), node.to_document())).unwrap();
            let expected = NodeSummary {
                node_count,
                has_legacy_nodes: false,
                supports_projects: true,
                supports_releases: true,
                has_docker_node,
                ..NodeSummary::default()
            };
            assert_eq!(summarize(&snapshot), expected, "{name}");
        }
    }
}
