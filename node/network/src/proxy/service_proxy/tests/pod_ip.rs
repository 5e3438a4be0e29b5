//! Pods are reached by their own addresses from other nodes.

use super::*;

#[tokio::test]
async fn a_pod_of_another_node_is_reached_by_its_address_at_a_port_that_nobody_declared() {
    let world = World::new();
    let (n1, _n2) = (world.node("n1"), world.far_node("n2"));
    let captures = world.captures(&n1);
    let pod = echo_at([127, 214, 2, 9]).await;
    world.publish_pods(&[pod]);
    let (mut stream, reached) = greeted_through(captures, pod).await.unwrap();
    assert_eq!(reached, pod);
    assert_eq!(say(&mut stream, b"select 1").await.unwrap(), b"select 1");
}

#[tokio::test]
async fn a_client_that_asks_for_no_pod_of_another_node_is_told_so_by_a_reset() {
    let world = World::new();
    let (n1, _n2) = (world.node("n1"), world.far_node("n2"));
    let captures = world.captures(&n1);
    let (there, own, host) = (echo_at([127, 214, 2, 9]).await, echo_at([127, 214, 1, 9]).await, echo().await);
    world.publish_pods(&[there, own]);
    let closed = SocketAddrV4::new(*there.ip(), 1);
    let gone = SocketAddrV4::new([127, 214, 2, 8].into(), there.port());
    let nobodys = SocketAddrV4::new([127, 214, 3, 9].into(), there.port());
    // Those of its own node are never captured: to carry them would lead back here.
    for asked in [closed, gone, nobodys, own, host] {
        let refused = greeted_through(captures, asked).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionReset, "{asked}");
    }
    let refused = greeted(captures).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionReset, "it asked for the listener itself");
}

#[tokio::test]
async fn by_address_other_nodes_reach_nothing_here_but_pods() {
    let world = World::new();
    let (_n1, n2) = (world.node("n1"), world.far_node("n2"));
    let (pod, gateway) = (echo_at([127, 214, 2, 9]).await, echo_at([127, 214, 2, 1]).await);
    let (stranger, host) = (echo_at([127, 214, 2, 10]).await, echo().await);
    world.publish_pods(&[pod, gateway, host]);
    let mut answers = Vec::new();
    for endpoint in [pod, gateway, stranger, host] {
        answers.push(asked(&n2, "n1", Header::Direct(flow(endpoint))).await.0);
    }
    assert_eq!(answers, [Status::Connected, Status::NotHere, Status::NotHere, Status::NotHere]);
}
