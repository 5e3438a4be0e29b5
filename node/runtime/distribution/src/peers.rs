//! Peer-to-peer image transfer and its authorization.
//!
//! Images are requested by ID. A node may fetch an image that a user loaded for the cluster, or one
//! that is pinned by the template of a pod bound to that node, or by another revision of its Deployment. A member may also
//! fetch a standby copy. An image pulled with a secret therefore reaches only nodes that run pods of the workload that
//! names the secret, and members that could. Names are never sent, so a peer cannot remap them.
//!
//! Invariant: the sending node checks authorization and architecture against its own snapshot.

use std::{collections::BTreeSet, time::Duration};

use quorate_agent::ImageOffer;
use quorate_control::standby_images;
use quorate_membership::registration;
use quorate_objects::{
    image::{all_pinned, is_loaded, template_owner},
    kinds::{NODES, PODS, REPLICASETS},
    live_nodes::{live_hosts, live_members},
    node_role::{self, NodeRole},
    snapshot::{Snapshot, Stored},
};
use quorate_offload::offload;
use quorate_peer::{self as peer, ConnectionClass, LinkError, PeerTransport, StreamHeader};
use quorate_proto::{ids::NodeId, kv::txn::Revision};
use quorate_runtime::RuntimeError;
use tokio::time::timeout;

use super::protocol::{self, Answer};

/// Timeout for a peer to answer a request.
const OFFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of workers that are asked for an image. A worker serves only loaded images.
const MAX_WORKERS_TRIED: usize = 8;

/// Requests an image by ID from any node that has it and is not in `except`. Returns the node's name
/// and its offer.
pub(super) async fn fetch_from_peers(
    links: &dyn PeerTransport,
    snapshot: &Snapshot,
    own: NodeId,
    id: &str,
    except: &BTreeSet<String>,
) -> Result<(String, ImageOffer), RuntimeError> {
    let mut missing = RuntimeError::NotFound("no reachable node has the image".to_owned());
    let mut busy = None;
    let members = live_members(snapshot, own);
    for (name, node) in candidates(snapshot, own, id).into_iter().filter(|(name, _)| !except.contains(name)) {
        match timeout(OFFER_TIMEOUT, request_image(links, node, id, snapshot.revision())).await {
            Ok(Ok(Answer::Image(offer))) => return Ok((name, offer)),
            Ok(Ok(Answer::Unfit { image, machine })) => missing = RuntimeError::ArchitectureMismatch { image, machine },
            Ok(Ok(Answer::Busy)) => busy = Some(format!("node {name} is busy with other transfers")),
            Ok(Ok(Answer::Nothing)) => {}
            Ok(Err(error)) => tracing::debug!(%name, %error, "failed to request image from peer"),
            // A member verifies an unconfirmed image before it offers it, so it may have this one. If it
            // has failed instead, it soon stops being a candidate.
            Err(_) if members.contains(&node) => busy = Some(format!("node {name} did not answer in time")),
            Err(_) => tracing::debug!(%name, "image request to peer timed out"),
        }
    }
    Err(busy.map_or(missing, RuntimeError::Rejected))
}

/// Returns the peers to try: members before workers, and first those that run pods with the image.
/// The order differs per node to spread the load.
fn candidates(snapshot: &Snapshot, own: NodeId, id: &str) -> Vec<(String, NodeId)> {
    let runs = |pod: &quorate_objects::object::Object| {
        pod.as_pod().status().container_statuses().any(|status| status.image_id() == Some(id))
    };
    let running: BTreeSet<&str> = snapshot
        .list(&PODS)
        .filter(|stored| runs(&stored.object))
        .filter_map(|stored| stored.object.as_pod().node_name())
        .collect();
    let others = live_hosts(snapshot, own).into_iter();
    let mut nodes: Vec<_> = others.filter_map(|node| Some((registration::name_of(snapshot, node)?, node))).collect();
    let members = live_members(snapshot, own);
    nodes.sort_by_key(|(name, node)| (!members.contains(node), !running.contains(name.as_str()), node.0 ^ own.0));
    nodes.truncate(members.len() + MAX_WORKERS_TRIED);
    nodes
}

/// Requests an image from `node`, which authorizes the request at `revision` or later.
pub(super) async fn request_image(
    links: &dyn PeerTransport,
    node: NodeId,
    id: &str,
    revision: Revision,
) -> Result<Answer, LinkError> {
    let (writer, reader) = peer::open(links, node, ConnectionClass::Data, StreamHeader::Image).await?;
    protocol::request(writer, reader, id, revision).await
}

/// Returns the architecture that a node reported, or an empty string.
pub(super) fn architecture<'a>(snapshot: &'a Snapshot, node: &str) -> &'a str {
    let node = snapshot.find(&NODES, None, node);
    node.and_then(|stored| stored.object.as_node().status().architecture()).unwrap_or_default()
}

/// Returns whether `node` may fetch the image.
pub(super) fn is_authorized(snapshot: &Snapshot, node: &str, id: &str) -> bool {
    let pins_it = |template: &Stored| all_pinned(&template.object, snapshot).iter().any(|image| image.id == id);
    // A rollback fetches the image of an earlier revision before it stops the pod.
    let has_revision = |template: &Stored| snapshot.siblings(&REPLICASETS, &template.object).into_iter().any(pins_it);
    let mut templates = snapshot.pods_on_node(node).filter_map(|pod| template_owner(&pod.object, snapshot));
    is_loaded(id, snapshot)
        || templates.any(|template| pins_it(template) || has_revision(template))
        || is_standby(snapshot, node, id)
}

/// Returns whether `node` is one of the members that may keep a standby copy of the image.
fn is_standby(snapshot: &Snapshot, node: &str, id: &str) -> bool {
    // Planning reads every pod, so a worker's request must not start it.
    if snapshot.find(&NODES, None, node).is_none_or(|node| node_role::role(&node.object) != NodeRole::Member) {
        return false;
    }
    let needed = offload(|| standby_images(snapshot));
    needed.iter().any(|image| image.id == id && image.candidates.iter().any(|candidate| candidate == node))
}

#[cfg(test)]
mod tests {
    use quorate_objects::{kinds::Kind, object::Object};
    use quorate_proto::kv::txn::Txn;
    use serde_json::{Value, json};

    use super::*;

    fn snapshot(objects: &[Value]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for object in objects {
            let object = Object::from_value(object.clone()).unwrap();
            let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
            let key = kind.key(object.namespace(), object.name()).unwrap();
            snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
        }
        snapshot
    }

    fn pod(name: &str, node: &str, set: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop", "uid": name,
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": set, "uid": set, "controller": true}]},
            "spec": {"nodeName": node}, "status": {"containerStatuses": [{"name": "app", "imageID": "sha256:1"}]}})
    }

    fn set(name: &str, id: &str) -> Value {
        let pinned = quorate_proto::rpc::image::TemplateImage { name: "private:1".into(), id: id.into(), source: None };
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": name, "namespace": "shop", "uid": name,
            "annotations": {(quorate_objects::image::pin_annotation("app")): pinned.to_string()}}})
    }

    #[test]
    fn authorizes_loaded_images_and_those_of_bound_pods() {
        let loaded = json!({"apiVersion": "quorate.dev/v1", "kind": "Image", "metadata": {"name": "web"}, "spec": {"id": "sha256:3"}});
        let snapshot = snapshot(&[
            set("a", "sha256:1"),
            set("b", "sha256:2"),
            pod("a-1", "n1", "a"),
            pod("b-1", "n2", "b"),
            loaded,
        ]);
        let may =
            |node: &str| ["sha256:1", "sha256:2", "sha256:3", "sha256:4"].map(|id| is_authorized(&snapshot, node, id));
        assert_eq!(may("n1"), [true, false, true, false]);
        assert_eq!(may("n2"), [false, true, true, false]);
        assert_eq!(may("n3"), [false, false, true, false]);
    }

    #[test]
    fn authorizes_the_other_revisions_of_a_deployment_but_not_another_one() {
        let revision = |name: &str, deployment: &str, id: &str| {
            let owner = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": deployment, "uid": deployment, "controller": true});
            let mut set = set(name, id);
            set["metadata"]["ownerReferences"] = json!([owner]);
            set
        };
        let sets =
            [revision("a", "web", "sha256:1"), revision("b", "web", "sha256:2"), revision("c", "db", "sha256:3")];
        let snapshot = snapshot(&[&sets[..], &[pod("a-1", "n1", "a")]].concat());
        assert_eq!(["sha256:2", "sha256:3"].map(|id| is_authorized(&snapshot, "n1", id)), [true, false]);
    }

    #[test]
    fn architecture_comes_from_node_status() {
        let reported = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
            "status": {"nodeInfo": {"architecture": "arm64"}}});
        let silent = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"}});
        let snapshot = snapshot(&[reported, silent]);
        assert_eq!(["n1", "n2", "n3"].map(|name| architecture(&snapshot, name)), ["arm64", "", ""]);
    }

    #[test]
    fn candidates_prefer_image_users_and_skip_unready_nodes() {
        let node = |number: u32, status: &str| {
            let provider = format!("quorate://{}/{}", quorate_proto::ids::ClusterId(1), NodeId(number.into()));
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": format!("n{number}")}, "spec": {"providerID": provider},
                "status": {"conditions": [{"type": "Ready", "status": status}]}})
        };
        let nodes = [node(1, "True"), node(2, "True"), node(3, "True"), node(4, "Unknown"), pod("a-1", "n3", "a")];
        let order = |own| candidates(&snapshot(&nodes), NodeId(own), "sha256:1").into_iter().map(|(name, _)| name);
        assert_eq!(order(1).collect::<Vec<_>>(), ["n3", "n2"]);
        assert_eq!(order(3).collect::<Vec<_>>(), ["n2", "n1"]);
    }
}
