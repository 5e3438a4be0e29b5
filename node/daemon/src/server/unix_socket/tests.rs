use quorate_peer as peer;
use quorate_proto::{codec::cap, rpc::Response};
use quorate_task::{Runner, TaskRegistry};
use tokio::io::AsyncWriteExt as _;
use tokio_util::task::TaskTracker;

use super::*;
use crate::testing::{SingleNode, namespace, wait_until, watch, within};

/// Opens a watch and reads its first response.
async fn open_watch(path: &Path) -> UnixStream {
    let mut stream = UnixStream::connect(path).await.unwrap();
    peer::send(&mut stream, &watch(), cap::API).await.unwrap();
    next_response(&mut stream).await;
    stream
}

async fn next_response(stream: &mut UnixStream) -> Response {
    within(peer::receive::<Response>(stream, cap::API)).await.unwrap()
}

#[tokio::test]
async fn client_disconnect_ends_only_its_own_idle_watch() {
    let alone = SingleNode::start().await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("api.sock");
    let (connections, server) = (TaskTracker::new(), TaskTracker::new());
    let listener = bind(&path).unwrap();
    let runner = Runner::new(&connections, &TaskRegistry::default(), &alone.shutdown);
    server.spawn(
        runner.run("socket", SocketServer { listener, services: alone.node.services.clone(), runner: runner.clone() }),
    );

    // Two clients stay connected. One of them shuts down its write side.
    let mut stays = [open_watch(&path).await, open_watch(&path).await];
    stays[1].shutdown().await.unwrap();
    let mut transient = Vec::new();
    for _ in 0..50 {
        transient.push(open_watch(&path).await);
    }
    assert_eq!(connections.len(), 52);
    drop(transient);
    wait_until(|| connections.len() == 2).await;

    alone.put(namespace("shop")).await;
    for stream in &mut stays {
        assert!(matches!(next_response(stream).await, Response::Table(table) if table.rows.len() == 1));
    }
    drop(stays);
    wait_until(|| connections.is_empty()).await;
}

#[tokio::test]
async fn bind_replaces_stale_socket_but_not_live_one() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("api.sock");
    let first = bind(&path).unwrap();
    assert_eq!(bind(&path).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    drop(first);
    assert!(bind(&path).is_ok());
}
