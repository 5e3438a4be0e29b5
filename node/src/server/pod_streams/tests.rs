use async_trait::async_trait;
use bytes::Bytes;
use quorate_proto::{
    ids::NodeId,
    rpc::streaming::{Input, MAX_DATA, Purpose},
};
use serde_json::json;
use tokio::io::DuplexStream;

use super::*;
use crate::{
    peer::Turn,
    server::Services,
    testing::{Alone, CLUSTER, namespace, within},
};

/// The way from another node to the one that is alone.
struct ToAlone(Services, tokio_util::task::TaskTracker);

#[async_trait]
impl Links for ToAlone {
    async fn open(&self, _: NodeId, lane: Lane, _: Turn) -> Result<(Writer, Reader), LinkError> {
        assert_eq!(lane, Lane::Data);
        let (near, far) = tokio::io::duplex(1 << 10);
        let (reader, writer) = tokio::io::split(far);
        let services = self.0.clone();
        let stays = std::future::pending();
        self.1.spawn(async move { services.node(NodeId(2), lane, Box::new(writer), Box::new(reader), stays).await });
        let (reader, writer) = tokio::io::split(near);
        Ok((Box::new(writer), Box::new(reader)))
    }
}

/// A node whose pod `web` runs, as long as the test does.
async fn with_a_pod() -> Alone {
    let alone = Alone::start().await;
    alone.put(namespace("default")).await;
    let spec = json!({"providerID": format!("quorate://{CLUSTER}/{}", NodeId(1))});
    alone.put(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "uid": "1"}, "spec": spec})).await;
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
        purpose: Purpose::Exec { command: vec!["cat".into()], stdin: true, tty: false },
        asked_by: None,
    }
}

/// A stream on which a connection was asked for, by a user of these pods' node.
fn asked(pods: &Pods, connect: Connect) -> (DuplexStream, impl Future<Output = Result<(), LinkError>> + use<>) {
    let (near, far) = tokio::io::duplex(1 << 10);
    let (reader, writer) = tokio::io::split(far);
    let pods = pods.clone();
    let user = Caller::User("ada".to_owned());
    (near, async move { pods.serve(&user, connect, Box::new(writer), Box::new(reader)).await })
}

async fn hear(stream: &mut DuplexStream) -> Answer {
    within(peer::receive::<Answer>(stream, cap::API)).await.unwrap()
}

#[tokio::test]
async fn a_pod_is_spoken_with_through_the_node_that_runs_it_and_through_any_other() {
    let alone = with_a_pod().await;
    let here = alone.node.services.pods.clone();
    let links = Arc::new(ToAlone(alone.node.services.clone(), tokio_util::task::TaskTracker::new()));
    let elsewhere = Pods { name: "n2".to_owned(), agent: Arc::default(), links, ..here.clone() };
    for pods in [here, elsewhere] {
        let (mut stream, served) = asked(&pods, exec());
        let speaks = async {
            assert!(matches!(hear(&mut stream).await, Answer::Stderr(_)), "that it is simulated");
            for number in 0..20_u8 {
                let piece = Bytes::from(vec![number; MAX_DATA]);
                peer::send(&mut stream, &Input::Data(piece.clone()), cap::CONTROL).await.unwrap();
                let mut back = Vec::new();
                while back.len() < MAX_DATA {
                    let Answer::Data(bytes) = hear(&mut stream).await else { panic!("it ended") };
                    back.extend_from_slice(&bytes);
                }
                assert_eq!(back, piece);
            }
            peer::send(&mut stream, &Input::End, cap::CONTROL).await.unwrap();
            assert_eq!(hear(&mut stream).await, Answer::Exited(0));
            assert!(matches!(peer::receive::<Answer>(&mut stream, cap::API).await, Err(LinkError::Ended)));
        };
        let (served, ()) = tokio::join!(served, speaks);
        served.unwrap();
    }
}

#[tokio::test]
async fn a_caller_that_goes_away_ends_its_connection_on_every_node_that_carries_it() {
    let alone = with_a_pod().await;
    let there = tokio_util::task::TaskTracker::new();
    let links = Arc::new(ToAlone(alone.node.services.clone(), there.clone()));
    let pods = Pods { name: "n2".to_owned(), links, ..alone.node.services.pods.clone() };
    let (mut stream, served) = asked(&pods, exec());
    let goes = async {
        hear(&mut stream).await;
        assert_eq!(there.len(), 1);
        drop(stream);
    };
    // That it was not heard to the end is no fault of a node.
    let (_, ()) = tokio::join!(within(served), goes);
    there.close();
    within(there.wait()).await;
}

#[tokio::test]
async fn a_connection_is_passed_on_once_and_what_is_no_frame_ends_it() {
    let alone = with_a_pod().await;
    let pods = Pods { name: "n3".to_owned(), ..alone.node.services.pods.clone() };
    let (output, mut answers) = mpsc::channel(1);
    let from_a_node = Caller::Node { id: NodeId(2), name: Some("n2".to_owned()) };
    let connect = Connect { asked_by: Some("ada".to_owned()), ..exec() };
    pods.carry(&from_a_node, connect, stream::pending().boxed(), output).await;
    let Some(Answer::Refused(refusal)) = answers.recv().await else { panic!("it was carried") };
    assert_eq!(
        refusal.to_string(),
        "error: no command was run in pod/web\n  because: the pod is not on node n3\n  hint: pod web runs on node n1: see \
         `quorate get nodes`"
    );

    let (mut stream, served) = asked(&alone.node.services.pods, exec());
    let speaks = async {
        hear(&mut stream).await;
        peer::send_bytes(&mut stream, &[1, 9], cap::CONTROL).await.unwrap();
        let Answer::Refused(refusal) = hear(&mut stream).await else { panic!("it goes on") };
        assert!(refusal.because.starts_with("what the caller sent was not understood: malformed"), "{refusal}");
    };
    let (served, ()) = tokio::join!(served, speaks);
    served.unwrap();
}
