//! Images between nodes: asked for by id, given to whoever has a reason to have them.
//!
//! A node gets an image that a user loaded for the cluster, and one that the pods of a template agreed on if such a pod is bound to it. So
//! an image that was pulled with a secret reaches only nodes that run pods of the template that names the secret; and nobody can give a
//! name another meaning, because names are not sent.
//!
//! Invariant: what a node may have, and what runs there, is decided by the node that gives it, from its own snapshot.

use std::{collections::BTreeSet, time::Duration};

use bytes::BytesMut;
use futures_util::{StreamExt as _, stream};
use quorate_agent::{RuntimeError, runtime::Archive};
use quorate_objects::{
    image::template,
    kinds::{IMAGES, NODES, PODS},
    pod::node_name,
    snapshot::Snapshot,
};
use quorate_proto::{codec::cap, ids::NodeId, kv::txn::Revision};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use crate::{
    local::endpoint_drain,
    membership::registration,
    peer::{self, Lane, LinkError, Links, Opening, Reader},
};

/// How long a node may take to say whether it gives an image.
const BEGIN: Duration = Duration::from_secs(5);
/// How long it may then send nothing: an engine packs all of an image before it sends the first byte. Nor may who asked take nothing for
/// longer: others may wait for their turn.
pub(super) const STALL: Duration = Duration::from_secs(30 * 60);
/// How much is read at a time, in bytes.
const STEP: usize = 64 << 10;

/// What a node says that is asked for an image. Sent, so variants are only ever added at the end. The first two read as the `bool` that nodes sent
/// before there were more; such a node takes any other for no answer, and asks the next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Offer {
    /// It gives none.
    Nothing,
    /// The archive follows.
    Archive,
    /// It has the image for machines of one architecture, and who asks is of another.
    Unfit { image: String, machine: String },
}

impl Offer {
    /// What to say about an image that was looked for; `None` if that is nobody's business, or there was no time.
    pub(super) fn of(found: Option<&Result<Archive, RuntimeError>>) -> Self {
        match found {
            Some(Ok(_)) => Self::Archive,
            Some(Err(RuntimeError::Unfit { image, machine })) => {
                Self::Unfit { image: image.clone(), machine: machine.clone() }
            }
            Some(Err(_)) | None => Self::Nothing,
        }
    }
}

/// An image by its id, from any node that has it and is not named in `except`, and the node's name.
pub(super) async fn find(
    links: &dyn Links,
    snapshot: &Snapshot,
    own: NodeId,
    id: &str,
    except: &BTreeSet<String>,
) -> Result<(String, Archive), RuntimeError> {
    let mut missing = RuntimeError::NotFound("no node that can be asked has it".to_owned());
    for (name, node) in candidates(snapshot, own, id).into_iter().filter(|(name, _)| !except.contains(name)) {
        match timeout(BEGIN, ask(links, node, id, snapshot.revision())).await {
            Ok(Ok((Offer::Archive, reader))) => return Ok((name, archive(reader))),
            Ok(Ok((Offer::Unfit { image, machine }, _))) => missing = RuntimeError::Unfit { image, machine },
            Ok(Ok((Offer::Nothing, _))) => {}
            Ok(Err(error)) => tracing::debug!(%name, %error, "a node was not asked for an image"),
            Err(_) => tracing::debug!(%name, "a node does not say whether it has an image"),
        }
    }
    Err(missing)
}

/// Whom to ask, in order: first who runs pods with the image. Every node begins with another one, so that not all ask the same.
fn candidates(snapshot: &Snapshot, own: NodeId, id: &str) -> Vec<(String, NodeId)> {
    let runs = |pod: &quorate_objects::object::Object| {
        pod.items(&["status", "containerStatuses"]).iter().any(|status| status["imageID"] == id)
    };
    let running: BTreeSet<&str> = snapshot
        .list(&PODS)
        .filter(|stored| runs(&stored.object))
        .filter_map(|stored| node_name(&stored.object))
        .collect();
    let others = endpoint_drain::others(snapshot, own).into_iter();
    let mut nodes: Vec<_> = others.filter_map(|node| Some((registration::name_of(snapshot, node)?, node))).collect();
    nodes.sort_by_key(|(name, node)| (!running.contains(name.as_str()), node.0 ^ own.0));
    nodes
}

/// Asks a node for an image; it decides on a state that is no older than this node's.
async fn ask(links: &dyn Links, node: NodeId, id: &str, revision: Revision) -> Result<(Offer, Reader), LinkError> {
    let (mut writer, mut reader) = peer::open(links, node, Lane::Data, Opening::Image).await?;
    peer::send(&mut writer, &(id, revision), cap::CONTROL).await?;
    writer.shutdown().await.map_err(LinkError::Broken)?;
    Ok((peer::receive(&mut reader, cap::CONTROL).await?, reader))
}

/// What follows an offer, as it comes.
fn archive(reader: Reader) -> Archive {
    let pieces = stream::unfold(Some(reader), async |reader| {
        let mut reader = reader?;
        let piece = match timeout(STALL, read(&mut reader)).await {
            Ok(Ok(piece)) if piece.is_empty() => return None,
            Ok(Ok(piece)) => Ok(piece.freeze()),
            Ok(Err(error)) => Err(RuntimeError::Refused(format!("it broke off: {error}"))),
            Err(_) => Err(RuntimeError::Timeout { what: "the next piece".to_owned(), seconds: STALL.as_secs() }),
        };
        let rest = piece.is_ok().then_some(reader);
        Some((piece, rest))
    });
    pieces.boxed()
}

async fn read(reader: &mut Reader) -> std::io::Result<BytesMut> {
    let mut piece = BytesMut::with_capacity(STEP);
    reader.read_buf(&mut piece).await?;
    Ok(piece)
}

/// What a node's machine is, as it told; empty if it did not.
pub(super) fn architecture<'a>(snapshot: &'a Snapshot, node: &str) -> &'a str {
    let node = snapshot.find(&NODES, None, node);
    node.and_then(|stored| stored.object.text(&["status", "nodeInfo", "architecture"])).unwrap_or_default()
}

/// Whether a node may have an image.
pub(super) fn may_have(snapshot: &Snapshot, node: &str, id: &str) -> bool {
    let loaded = snapshot.list(&IMAGES).any(|stored| stored.object.text(&["spec", "id"]) == Some(id));
    let bound = snapshot.list(&PODS).filter(|stored| node_name(&stored.object) == Some(node));
    loaded
        || bound.filter_map(|pod| template(&pod.object, snapshot)).any(|owner| {
            let agreed = quorate_objects::image::all_pinned(&owner.object);
            agreed.iter().any(|image| image.id == id)
        })
}

#[cfg(test)]
mod tests {
    use quorate_objects::{kinds::Kind, object::Object};
    use quorate_proto::{codec, kv::txn::Txn};
    use serde_json::{Value, json};

    use super::*;

    fn snapshot(objects: &[Value]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for object in objects {
            let object = Object::from_value(object.clone()).unwrap();
            let kind = Kind::of(object.api_version(), object.kind()).unwrap();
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
        let agreed = quorate_proto::rpc::image::TemplateImage { name: "private:1".into(), id: id.into(), source: None };
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": name, "namespace": "shop", "uid": name,
            "annotations": {(quorate_objects::image::pin_annotation("app")): agreed.to_string()}}})
    }

    #[test]
    fn an_image_goes_only_where_a_pod_of_its_template_is_or_where_a_user_wanted_it() {
        let loaded = json!({"apiVersion": "quorate.dev/v1", "kind": "Image", "metadata": {"name": "web"}, "spec": {"id": "sha256:3"}});
        let snapshot = snapshot(&[
            set("a", "sha256:1"),
            set("b", "sha256:2"),
            pod("a-1", "n1", "a"),
            pod("b-1", "n2", "b"),
            loaded,
        ]);
        let may = |node: &str| ["sha256:1", "sha256:2", "sha256:3", "sha256:4"].map(|id| may_have(&snapshot, node, id));
        assert_eq!(may("n1"), [true, false, true, false]);
        assert_eq!(may("n2"), [false, true, true, false]);
        assert_eq!(may("n3"), [false, false, true, false]);
    }

    #[test]
    fn nodes_that_know_only_yes_and_no_understand_them_and_ask_elsewhere_otherwise() {
        let sent = |offer: &Offer| codec::encode(offer, cap::CONTROL).unwrap();
        let read = |offer: &Offer| codec::decode::<bool>(&sent(offer), cap::CONTROL).ok();
        let unfit = Offer::Unfit { image: "amd64".into(), machine: "arm64".into() };
        assert_eq!([&Offer::Nothing, &Offer::Archive, &unfit].map(read), [Some(false), Some(true), None]);
        for (said, offer) in [(false, Offer::Nothing), (true, Offer::Archive)] {
            assert_eq!(sent(&offer), codec::encode(&said, cap::CONTROL).unwrap());
        }
        let found: Result<Archive, _> = Err(RuntimeError::Unfit { image: "amd64".into(), machine: "arm64".into() });
        assert_eq!(codec::decode::<Offer>(&sent(&Offer::of(Some(&found))), cap::CONTROL).unwrap(), unfit);
    }

    #[test]
    fn a_node_is_of_the_architecture_that_it_told() {
        let told = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
            "status": {"nodeInfo": {"architecture": "arm64"}}});
        let silent = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"}});
        let snapshot = snapshot(&[told, silent]);
        assert_eq!(["n1", "n2", "n3"].map(|name| architecture(&snapshot, name)), ["arm64", "", ""]);
    }

    #[test]
    fn who_runs_an_image_is_asked_first_and_who_is_not_heard_never() {
        let node = |number: u32, status: &str| {
            let provider = format!("quorate://{}/{}", quorate_proto::ids::ClusterId(1), NodeId(number.into()));
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": format!("n{number}")}, "spec": {"providerID": provider},
                "status": {"conditions": [{"type": "Ready", "status": status}]}})
        };
        let nodes = [node(1, "True"), node(2, "True"), node(3, "True"), node(4, "Unknown"), pod("a-1", "n3", "a")];
        let asked = |own| candidates(&snapshot(&nodes), NodeId(own), "sha256:1").into_iter().map(|(name, _)| name);
        assert_eq!(asked(1).collect::<Vec<_>>(), ["n3", "n2"]);
        assert_eq!(asked(3).collect::<Vec<_>>(), ["n2", "n1"]);
    }
}
