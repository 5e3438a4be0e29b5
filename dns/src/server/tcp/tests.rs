use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpSocket,
};

use super::*;
use crate::{
    Limits,
    responder::tests::{TEST_TIMEOUT, build_query, resolves_over_udp, start_with_zone},
};

/// Connects from a local address and sends a query. Returns the connection if the server responded.
async fn query_from(responder: &Responder, from: [u8; 4]) -> Option<TcpStream> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((from, 0).into()).unwrap();
    let mut stream = socket.connect(responder.addresses()[0]).await.unwrap();
    let question = build_query("web.shop.svc.cluster.local.").to_vec().unwrap();
    let exchange = async {
        stream.write_u16(u16::try_from(question.len()).unwrap()).await?;
        stream.write_all(&question).await?;
        let mut response = vec![0; usize::from(stream.read_u16().await?)];
        stream.read_exact(&mut response).await
    };
    let result = timeout(TEST_TIMEOUT, exchange).await.unwrap();
    result.is_ok().then_some(stream)
}

/// Attempts `tries` connections and returns those that got a response.
async fn open(responder: &Responder, from: [u8; 4], tries: usize) -> Vec<TcpStream> {
    let mut open = Vec::new();
    for _ in 0..tries {
        open.extend(query_from(responder, from).await);
    }
    open
}

#[tokio::test]
async fn excess_connections_are_closed_without_affecting_others() {
    let (responder, _guard) = start_with_zone(&[]);
    let Limits { connections, connections_per_client, .. } = Limits::default();
    let mut held = open(&responder, [127, 0, 1, 1], connections_per_client + 5).await;
    assert_eq!(held.len(), connections_per_client, "per-client limit");
    for last in 2..=30 {
        held.extend(open(&responder, [127, 0, 1, last], connections_per_client).await);
    }
    assert_eq!(held.len(), connections + 30 * 2, "the shared part, and two for each client");
    for last in 31..=110 {
        let guaranteed = open(&responder, [127, 0, 1, last], 3).await;
        assert_eq!(guaranteed.len(), 2, "each pod of a full node should get its guaranteed share");
        held.extend(guaranteed);
    }
    for last in 111..=130 {
        held.extend(open(&responder, [127, 0, 1, last], 2).await);
    }
    assert_eq!(held.len(), 2 * connections, "total limit");
    assert!(query_from(&responder, [127, 0, 1, 200]).await.is_none());
    assert!(resolves_over_udp(&responder).await, "UDP is unaffected");

    drop(held);
    let again = async {
        while query_from(&responder, [127, 0, 1, 200]).await.is_none() {
            tokio::task::yield_now().await;
        }
    };
    timeout(TEST_TIMEOUT, again).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn incomplete_query_times_out_and_closes_connection() {
    let (responder, _guard) = start_with_zone(&[]);
    let mut stream = TcpStream::connect(responder.addresses()[0]).await.unwrap();
    stream.write_all(&[0, 40, 0]).await.unwrap();
    assert_eq!(timeout(TEST_TIMEOUT, stream.read(&mut [0; 1])).await.unwrap().unwrap(), 0);
}

#[tokio::test]
async fn oversized_length_closes_connection() {
    let (responder, _guard) = start_with_zone(&[]);
    let mut stream = TcpStream::connect(responder.addresses()[0]).await.unwrap();
    stream.write_u16(u16::MAX).await.unwrap();
    assert_eq!(timeout(TEST_TIMEOUT, stream.read(&mut [0; 1])).await.unwrap().unwrap(), 0);
}
