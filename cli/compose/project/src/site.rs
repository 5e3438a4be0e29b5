//! Observation of the place where a project is deployed: the local node, the cluster's nodes, and
//! the storage that the project already has.
//!
//! Everything here works for a user whose rights end at the namespace. What such a user may not read
//! is left unknown.

use std::{fs, io, path::Path};

use quorate_args::socket_url::DAEMON_SOCKET;
use quorate_client::{
    administration,
    local_node::{self, PROBE_TIMEOUT},
    session::Session,
};
use quorate_commands::compose_state::observed_storage::{list_if_allowed, node_summary, storage};
use quorate_compose::{ProjectId, Site};
use quorate_objects::{
    kinds::{NAMESPACES, NODES},
    node_role,
};
use quorate_policy::pod_security;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::{query::ReadConsistency, txn::Document},
    rpc::{Request, Response, nodes::NodeMarker, write::WriteOperation},
};
use quorate_storage::{in_place::HOST_PATH, persistent_volume};
use serde_json::json;

/// Returns the identity of a deployed project in the session's namespace.
pub(crate) fn project_id(session: &Session<'_>, project: &str) -> ProjectId {
    ProjectId { name: project.to_owned(), namespace: session.namespace().to_owned(), engine_name: project.to_owned() }
}

/// Returns the site of a project, without its images. The session is in the project's namespace.
pub(crate) async fn observe(session: &Session<'_>, id: &ProjectId) -> Result<Site, ApiError> {
    let (status, mut nodes, summary, mut cluster) = tokio::try_join!(
        administration::fetch_status(&session.client),
        list_if_allowed(session, &NODES),
        node_summary(session),
        storage(session, &id.name),
    )?;
    nodes.retain(|node| !node_role::is_witness(node));
    cluster.node_count = summary.node_count;
    for node in &nodes {
        let labels = node.labels().into_iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
        cluster.nodes.insert(node.name().to_owned(), labels.collect());
        let repels = node.as_node().taints().any(|taint| taint.effect() != Some("PreferNoSchedule"));
        if repels || node.as_node().spec().unschedulable() {
            cluster.closed_nodes.insert(node.name().to_owned());
        }
    }

    let is_in_cluster = |marker: &NodeMarker| {
        marker.cluster == status.cluster && (cluster.nodes.is_empty() || cluster.nodes.contains_key(&marker.name))
    };
    let local_node = this_machine(Path::new(DAEMON_SOCKET)).await?.filter(is_in_cluster).map(|marker| marker.name);
    let mut site = Site {
        local_node,
        internal_networks: summary.internal_networks,
        lacks_confining_options: !summary.has_confining_options,
        supports_separate_volumes: summary.supports_separate_volumes,
        has_docker_node: summary.has_docker_node,
        cluster: Some(cluster),
        ..Site::default()
    };
    check_host_paths(session, &mut site).await?;
    Ok(site)
}

/// Finds out whether the project may have host paths and volumes in place. That depends on settings that only the server
/// can read, and is known only once the namespace exists.
pub(crate) async fn check_host_paths(session: &Session<'_>, site: &mut Site) -> Result<(), ApiError> {
    if site.local_node.is_some() && forbids_host_paths(session).await? {
        site.confined_node = site.local_node.take(); // The project then gets claims, as it does from another machine.
    }
    let mut claims = site.cluster.iter().flat_map(|cluster| cluster.claims.values());
    if claims.any(|claim| claim.is_own && claim.in_place.is_some()) {
        return Ok(());
    }
    let metadata =
        json!({"name": "compose-trial", "namespace": session.namespace(), "annotations": {HOST_PATH: "/srv"}});
    let spec = json!({
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Mi"}},
        "storageClassName": persistent_volume::CLASS,
    });
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec});
    let apply = WriteOperation::Apply(Document(claim.to_string().into()));
    site.forbids_host_paths = match session.write(apply, true).await {
        Ok(_) => false,
        Err(error) if error.reason == Reason::NotFound => false,
        Err(error) if matches!(error.reason, Reason::Forbidden | Reason::Invalid) => true,
        Err(error) => return Err(error),
    };
    Ok(())
}

/// Returns the node that runs pods on this machine, in whatever cluster.
async fn this_machine(socket: &Path) -> Result<Option<NodeMarker>, ApiError> {
    let path = socket.with_file_name(NodeMarker::FILE_NAME);
    let failed = |because: String| {
        ApiError::new(
            Reason::Internal,
            "failed to identify this machine's node",
            format!("{}: {because}", path.display()),
        )
        .hint("restart the daemon, which writes that file")
    };
    match fs::read(&path) {
        Ok(bytes) => return serde_json::from_slice(&bytes).map(Some).map_err(|error| failed(error.to_string())),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error.to_string())),
        Err(_) => {}
    }
    // A daemon that has failed to write its marker still tells root its name.
    Ok(match local_node::request(socket, &Request::Status, PROBE_TIMEOUT).await {
        Ok(Response::Status(status)) => Some(NodeMarker { cluster: status.cluster, name: status.node_name }),
        _ => None,
    })
}

/// Returns whether the namespace has a Pod Security label that rejects pods with host paths.
async fn forbids_host_paths(session: &Session<'_>) -> Result<bool, ApiError> {
    match session.get(&NAMESPACES, session.namespace(), ReadConsistency::Linearizable).await {
        Err(error) if matches!(error.reason, Reason::NotFound | Reason::Forbidden) => Ok(false),
        found => Ok(found?.label(pod_security::ENFORCE).is_some_and(|level| level != "privileged")),
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::ClusterId;

    use super::*;

    #[tokio::test]
    async fn machine_is_a_node_only_with_a_marker_or_a_daemon() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("api.sock");
        assert_eq!(this_machine(&socket).await.unwrap(), None);
        let marker = NodeMarker { cluster: ClusterId(7), name: "n1".to_owned() };
        let path = directory.path().join(NodeMarker::FILE_NAME);
        fs::write(&path, serde_json::to_vec(&marker).unwrap()).unwrap();
        assert_eq!(this_machine(&socket).await.unwrap(), Some(marker));
        fs::write(&path, "{").unwrap();
        assert_eq!(this_machine(&socket).await.unwrap_err().what, "failed to identify this machine's node");
    }
}
