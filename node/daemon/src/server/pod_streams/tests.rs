use async_trait::async_trait;
use bytes::Bytes;
use quorate_keys::testing::CLUSTER;
use quorate_peer::StreamPriority;
use quorate_proto::{
    ids::NodeId,
    rpc::streaming::{Input, MAX_DATA, StreamKind},
};
use serde_json::json;
use tokio::io::DuplexStream;

use super::*;
use crate::{
    server::Services,
    testing::{SingleNode, namespace, within},
};

/// A transport that connects another node to the single test node.
struct LoopbackTransport(Services, tokio_util::task::TaskTracker);

#[async_trait]
impl PeerTransport for LoopbackTransport {
    async fn open(&self, _: NodeId, lane: ConnectionClass, _: StreamPriority) -> Result<(Writer, Reader), LinkError> {
        assert_eq!(lane, ConnectionClass::Data);
        let (near, far) = tokio::io::duplex(1 << 10);
        let (reader, writer) = tokio::io::split(far);
        let services = self.0.clone();
        let stays = std::future::pending();
        self.1.spawn(async move {
            services
                .serve_peer(
                    (NodeId(2), quorate_proto::rpc::cluster::NodeRole::Member),
                    lane,
                    Box::new(writer),
                    Box::new(reader),
                    Box::pin(stays),
                )
                .await
        });
        let (reader, writer) = tokio::io::split(near);
        Ok((Box::new(writer), Box::new(reader)))
    }
}

/// Starts a node that runs the pod `web` for the duration of the test.
async fn node_with_pod() -> SingleNode {
    let alone = SingleNode::start().await;
    alone.put(namespace("default")).await;
    let spec = json!({"providerID": format!("quorate://{CLUSTER}/{}", NodeId(1))});
    alone.put(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "uid": "1"}, "spec": spec})).await;
    // The member that forwards connections.
    let spec = json!({"providerID": format!("quorate://{CLUSTER}/{}", NodeId(2))});
    alone.put(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2", "uid": "2"}, "spec": spec})).await;
    alone
        .put(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "namespace": "default", "uid": "w"},
            "spec": {"nodeName": "n1", "containers": [{"name": "web", "image": "web:1"}]}}))
        .await;
    let running = |snapshot: &Arc<quorate_objects::snapshot::Snapshot>| {
        let pod = snapshot.find(&quorate_objects::kinds::PODS, Some("default"), "web");
        pod.is_some_and(|pod| pod.object.text(&["status", "phase"]) == Some("Running"))
    };
    within(alone.node.snapshots.clone().wait_for(running)).await.unwrap();
    alone
}

fn exec() -> Connect {
    Connect {
        namespace: "default".into(),
        pod: "web".into(),
        container: None,
        purpose: StreamKind::Exec { command: vec!["cat".into()], stdin: true, tty: false },
        requested_by: None,
    }
}

/// Opens a pod stream as a user. Returns the client end and the server future.
fn open_stream(
    pods: &PodStreams,
    connect: Connect,
) -> (DuplexStream, impl Future<Output = Result<(), LinkError>> + use<>) {
    let (near, far) = tokio::io::duplex(1 << 10);
    let (reader, writer) = tokio::io::split(far);
    let pods = pods.clone();
    let user = Caller::local("ada");
    (near, async move { pods.serve(&user, connect, Box::new(writer), Box::new(reader)).await })
}

async fn next_response(stream: &mut DuplexStream) -> Response {
    within(peer::receive::<Response>(stream, cap::API)).await.unwrap()
}

#[tokio::test]
async fn exec_works_locally_and_through_another_node() {
    let alone = node_with_pod().await;
    let here = alone.node.services.pods.clone();
    let links = Arc::new(LoopbackTransport(alone.node.services.clone(), tokio_util::task::TaskTracker::new()));
    let elsewhere = PodStreams { name: "n2".to_owned(), agent: Arc::default(), links, ..here.clone() };
    for pods in [here, elsewhere] {
        let (mut stream, served) = open_stream(&pods, exec());
        let client = async {
            assert!(matches!(next_response(&mut stream).await, Response::Stderr(_)), "expected the simulation notice");
            for number in 0..20_u8 {
                let piece = Bytes::from(vec![number; MAX_DATA]);
                peer::send(&mut stream, &Input::Data(piece.clone()), cap::CONTROL).await.unwrap();
                let mut back = Vec::new();
                while back.len() < MAX_DATA {
                    let Response::Data(bytes) = next_response(&mut stream).await else {
                        panic!("the stream ended early")
                    };
                    back.extend_from_slice(&bytes);
                }
                assert_eq!(back, piece);
            }
            peer::send(&mut stream, &Input::End, cap::CONTROL).await.unwrap();
            assert_eq!(next_response(&mut stream).await, Response::Exited(0));
            assert!(matches!(peer::receive::<Response>(&mut stream, cap::API).await, Err(LinkError::Ended)));
        };
        let (served, ()) = tokio::join!(served, client);
        served.unwrap();
    }
}

#[tokio::test]
async fn disconnect_ends_connection_on_every_node() {
    let alone = node_with_pod().await;
    let there = tokio_util::task::TaskTracker::new();
    let links = Arc::new(LoopbackTransport(alone.node.services.clone(), there.clone()));
    let pods = PodStreams { name: "n2".to_owned(), links, ..alone.node.services.pods.clone() };
    let (mut stream, served) = open_stream(&pods, exec());
    let disconnect = async {
        next_response(&mut stream).await;
        assert_eq!(there.len(), 1);
        drop(stream);
    };
    // The server may report an error because the client left early.
    let (_, ()) = tokio::join!(within(served), disconnect);
    there.close();
    within(there.wait()).await;
}

#[tokio::test]
async fn forwards_at_most_once_and_rejects_malformed_frames() {
    let alone = node_with_pod().await;
    let pods = PodStreams { name: "n3".to_owned(), ..alone.node.services.pods.clone() };
    let (output, mut responses) = mpsc::channel(1);
    let from_a_node = Caller::Node { id: NodeId(2), name: Some("n2".to_owned()) };
    let connect = Connect { requested_by: Some("ada".to_owned()), ..exec() };
    pods.relay(&from_a_node, connect, stream::pending().boxed(), output).await;
    let Some(Response::Error(error)) = responses.recv().await else { panic!("the connection was forwarded twice") };
    assert_eq!(
        error.to_string(),
        "error: failed to exec in pod/web\n  because: the pod is not on node n3\n  hint: pod web runs on node n1: see `quorate get nodes`"
    );

    let (mut stream, served) = open_stream(&alone.node.services.pods, exec());
    let client = async {
        next_response(&mut stream).await;
        peer::send_bytes(&mut stream, &[1, 9], cap::CONTROL).await.unwrap();
        let Response::Error(error) = next_response(&mut stream).await else { panic!("the connection was not closed") };
        assert!(error.because.starts_with("failed to decode client input: malformed"), "{error}");
    };
    let (served, ()) = tokio::join!(served, client);
    served.unwrap();
}
