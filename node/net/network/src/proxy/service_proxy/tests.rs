use std::{
    collections::BTreeSet,
    io::ErrorKind,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::atomic::Ordering,
    time::Duration,
};

use quorate_objects::ports::Protocol::{Tcp, Udp};
use quorate_routing::endpoints::{HostPort, PodPort, PortEndpoints, Routing, ServiceEndpoints};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket, TcpStream, UdpSocket},
};

use super::*;
use crate::proxy::{
    service_proxy::fixture::*,
    tunnel::header::{self, Flow, Header, TunnelStatus},
};

mod external;
mod pod_ip;

#[tokio::test]
async fn connections_reach_all_and_only_ready_pods() {
    let cluster = TestCluster::new();
    let (n1, _n2, _n3) = (cluster.node("n1"), cluster.remote_node("n2"), cluster.remote_node("n3"));
    let pods = [echo().await, echo().await, echo().await];
    let starting = echo().await;
    let endpoints = [
        endpoint("n2", pods[0], true),
        endpoint("n3", pods[1], true),
        endpoint("n3", pods[2], true),
        endpoint("n2", starting, false),
    ];
    cluster.publish(&[service(1, Tcp, &endpoints)]);
    wait_for_listeners(&n1, 1).await;
    let mut reached = BTreeSet::new();
    let mut open = Vec::new();
    for _ in 0..60 {
        let (stream, pod) = connect_and_greet(address(1)).await.unwrap();
        reached.insert(pod);
        open.push(stream);
    }
    assert_eq!(reached, BTreeSet::from(pods));
}

#[tokio::test]
async fn local_pods_are_preferred() {
    let cluster = TestCluster::new();
    let (n1, _n2) = (cluster.node("n1"), cluster.remote_node("n2"));
    let (near, far) = (echo().await, echo().await);
    cluster.publish(&[service(2, Tcp, &[endpoint("n2", far, true), endpoint("n1", near, true)])]);
    wait_for_listeners(&n1, 1).await;
    for _ in 0..10 {
        assert_eq!(connect_and_greet(address(2)).await.unwrap().1, near);
    }
}

#[tokio::test]
async fn half_close_works_for_local_and_remote_pods() {
    for (test, node) in [(3, "n1"), (4, "n2")] {
        let cluster = TestCluster::new();
        let (n1, _n2) = (cluster.node("n1"), cluster.remote_node("n2"));
        cluster.publish(&[service(test, Tcp, &[endpoint(node, echo().await, true)])]);
        wait_for_listeners(&n1, 1).await;
        let long: Vec<u8> = (0..3_000_000_u32).map(|number| number.to_le_bytes()[0]).collect();
        for payload in [&b""[..], b"hello", &long] {
            let (mut stream, _) = connect_and_greet(address(test)).await.unwrap();
            // The pod responds only after the client's EOF, and then sends its own.
            assert!(
                send_and_receive(&mut stream, payload).await.unwrap() == payload,
                "{} bytes by {node}",
                payload.len()
            );
        }
    }
}

#[tokio::test]
async fn reset_propagates_in_both_directions() {
    for (test, node) in [(5, "n1"), (6, "n2")] {
        let cluster = TestCluster::new();
        let (n1, _n2) = (cluster.node("n1"), cluster.remote_node("n2"));
        let (at, mut accepted) = pod().await;
        cluster.publish(&[service(test, Tcp, &[endpoint(node, at, true)])]);
        wait_for_listeners(&n1, 1).await;

        let mut client = TcpStream::connect(address(test)).await.unwrap();
        let pod = with_timeout(accepted.recv()).await.unwrap();
        pod.set_zero_linger().unwrap();
        drop(pod);
        let received = with_timeout(client.read(&mut [0; 8])).await;
        assert_eq!(received.unwrap_err().kind(), ErrorKind::ConnectionReset, "pod on {node} was reset");

        let client = TcpStream::connect(address(test)).await.unwrap();
        let mut pod = with_timeout(accepted.recv()).await.unwrap();
        client.set_zero_linger().unwrap();
        drop(client);
        let received = with_timeout(pod.read(&mut [0; 8])).await;
        assert_eq!(received.unwrap_err().kind(), ErrorKind::ConnectionReset, "client of {node} was reset");
    }
}

#[tokio::test]
async fn response_before_reset_reaches_sending_client() {
    for (test, node) in [(32, "n1"), (33, "n2")] {
        let cluster = TestCluster::new();
        let (n1, _n2) = (cluster.node("n1"), cluster.remote_node("n2"));
        let (at, mut accepted) = pod().await;
        cluster.publish(&[service(test, Tcp, &[endpoint(node, at, true)])]);
        wait_for_listeners(&n1, 1).await;
        let mut client = TcpStream::connect(address(test)).await.unwrap();
        let mut pod = with_timeout(accepted.recv()).await.unwrap();
        let (mut reader, mut writer) = client.split();
        let sending = async { while writer.write_all(&[b'x'; 4096]).await.is_ok() {} };
        let closing = async {
            pod.read_u8().await.unwrap();
            pod.write_all(b"too long").await.unwrap();
            // Closing with unread data makes the kernel reset the connection.
            drop(pod);
        };
        let mut received = [0; 8];
        let (_, _, read) =
            with_timeout(async { tokio::join!(sending, closing, reader.read_exact(&mut received)) }).await;
        assert!(read.is_ok() && received == *b"too long", "by {node}: {read:?}");
    }
}

#[tokio::test]
async fn service_accepts_only_while_a_pod_is_ready() {
    let cluster = TestCluster::new();
    let n1 = cluster.node("n1");
    n1.publish_addresses(vec![[127, 9, 7, 1].into()]);
    let (pod, node_port) = (echo().await, "127.9.7.1:30080".parse().unwrap());
    let publish = |ready| cluster.publish(&[service(7, Tcp, &[endpoint("n1", pod, ready)])]);
    publish(false);
    wait_for_listeners(&n1, 2).await;
    let mut open = Vec::new();
    for _ in 0..10 {
        for port in [address(7), node_port] {
            assert_eq!(TcpStream::connect(port).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
            let taken = TcpListener::bind(port).await.unwrap_err();
            assert_eq!(taken.kind(), ErrorKind::AddrInUse, "the port stays reserved while it is closed");
        }
        publish(true);
        for port in [address(7), node_port] {
            open.push(connect_and_greet(port).await.unwrap().0);
        }
        publish(false);
    }
    for mut stream in open {
        assert_eq!(send_and_receive(&mut stream, b"still here").await.unwrap(), b"still here");
    }
}

#[tokio::test]
async fn service_port_coexists_with_wildcard_listener() {
    let cluster = TestCluster::new();
    let n1 = cluster.node("n1");
    // Bind the way the API server does for `kubectl`.
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseport(true).unwrap();
    socket.bind(([0, 0, 0, 0], 0).into()).unwrap();
    let node = socket.listen(1).unwrap();
    let port = node.local_addr().unwrap().port();

    let pod = echo().await;
    let mut shop = service(41, Tcp, &[endpoint("n1", pod, true)]);
    shop.ports[0].port = port;
    cluster.publish(&[shop]);
    wait_for_listeners(&n1, 1).await;
    assert_eq!(connect_and_greet(SocketAddrV4::new(*address(41).ip(), port)).await.unwrap().1, pod);
}

#[tokio::test]
async fn publish_not_ready_includes_starting_and_terminating_pods() {
    let cluster = TestCluster::new();
    let n1 = cluster.node("n1");
    let mut starting = endpoint("n1", echo().await, false);
    let publish = |end: &PodPort| {
        let service = service(35, Tcp, std::slice::from_ref(end));
        cluster.publish(&[ServiceEndpoints { publish_not_ready: true, ..service }]);
    };
    publish(&starting);
    wait_for_listeners(&n1, 1).await;
    assert!(connect_and_greet(address(35)).await.is_ok());
    starting.endpoint.terminating = true;
    publish(&starting);
    assert!(connect_and_greet(address(35)).await.is_ok());
}

#[tokio::test]
async fn datagram_is_refused_without_ready_pods() {
    let cluster = TestCluster::new();
    let n1 = cluster.node("n1");
    let pod = udp_echo().await;
    let publish = |ready| cluster.publish(&[service(34, Udp, &[endpoint("n1", pod, ready)])]);
    publish(false);
    wait_for_listeners(&n1, 1).await;
    for _ in 0..3 {
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.connect(address(34)).await.unwrap();
        // The ICMP error for one datagram is reported by the next send.
        let refused = with_timeout(async {
            loop {
                if let Err(error) = client.send(b"who?").await {
                    break error;
                }
            }
        });
        assert_eq!(refused.await.kind(), ErrorKind::ConnectionRefused);
        publish(true);
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        assert_eq!(exchange(&client, 34, b"who?").await, format!("{pod} who?").into_bytes());
        publish(false);
    }
}

#[tokio::test]
async fn dead_pods_and_unreachable_nodes_are_skipped() {
    let cluster = TestCluster::new();
    let (n1, _n2) = (cluster.node("n1"), cluster.remote_node("n2"));
    let alive = echo().await;
    let endpoints = [
        endpoint("n1", unused_address().await, true),
        endpoint("n2", unused_address().await, true),
        endpoint("n2", alive, true),
    ];
    cluster.publish(&[service(8, Tcp, &endpoints)]);
    wait_for_listeners(&n1, 1).await;
    for _ in 0..20 {
        assert_eq!(connect_and_greet(address(8)).await.unwrap().1, alive);
    }
    cluster.publish(&[service(8, Tcp, &[endpoint("gone", unused_address().await, true), endpoint("n2", alive, true)])]);
    for _ in 0..20 {
        assert_eq!(connect_and_greet(address(8)).await.unwrap().1, alive);
    }
}

#[tokio::test]
async fn terminating_pod_keeps_only_existing_connections() {
    for (test, node) in [(9, "n1"), (10, "n2")] {
        let cluster = TestCluster::new();
        let (n1, _n2) = (cluster.node("n1"), cluster.remote_node("n2"));
        let (leaving, staying) = (echo().await, echo().await);
        cluster.publish(&[service(test, Tcp, &[endpoint(node, leaving, true)])]);
        wait_for_listeners(&n1, 1).await;
        let (mut old, _) = connect_and_greet(address(test)).await.unwrap();

        cluster.publish(&[service(test, Tcp, &[endpoint(node, leaving, false), endpoint(node, staying, true)])]);
        for _ in 0..10 {
            assert_eq!(connect_and_greet(address(test)).await.unwrap().1, staying);
        }
        // The connection survives deletion of the service, but new ones are refused.
        cluster.publish(&[]);
        wait_for_listeners(&n1, 0).await;
        assert_eq!(connect_and_greet(address(test)).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
        assert_eq!(send_and_receive(&mut old, b"still here").await.unwrap(), b"still here");

        cluster.publish(&[service(test, Tcp, &[endpoint(node, staying, true)])]);
        wait_for_listeners(&n1, 1).await;
        assert_eq!(connect_and_greet(address(test)).await.unwrap().1, staying);
    }
}

#[tokio::test]
async fn client_is_limited_to_half_of_the_connections() {
    let cluster = TestCluster::with_limits(|limits| limits.connections_per_service = 4);
    let (n1, pod) = (cluster.node("n1"), echo().await);
    let publish = |ready| cluster.publish(&[service(11, Tcp, &[endpoint("n1", pod, ready)])]);
    publish(true);
    wait_for_listeners(&n1, 1).await;
    let (mut first, _) = connect_and_greet(address(11)).await.unwrap();
    let _second = connect_and_greet(address(11)).await.unwrap();
    // The connections still count after the port was temporarily closed.
    publish(false);
    publish(true);
    assert_eq!(connect_and_greet(address(11)).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    let _other = connect_from([127, 0, 0, 2], address(11)).await.unwrap();
    send_and_receive(&mut first, b"").await.unwrap();
    with_timeout(async { while connect_and_greet(address(11)).await.is_err() {} }).await;
}

#[tokio::test]
async fn connection_limit_warning_is_rate_limited() {
    let warnings = Arc::new(Warnings::default());
    let _logged = tracing::subscriber::set_default(Arc::clone(&warnings));
    let cluster = TestCluster::with_limits(|limits| limits.connections_per_service = 0);
    let n1 = cluster.node("n1");
    cluster.publish(&[service(30, Tcp, &[endpoint("n1", echo().await, true)])]);
    wait_for_listeners(&n1, 1).await;
    for _ in 0..10 {
        assert_eq!(connect_and_greet(address(30)).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
    assert_eq!(warnings.0.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn stream_limit_applies_per_node() {
    let cluster = TestCluster::with_limits(|limits| limits.streams_per_peer = 1);
    let n2 = cluster.remote_node("n2");
    let at = echo().await;
    cluster.publish(&[service(12, Tcp, &[endpoint("n2", at, true)])]);
    let (first, _stream) = open_tunnel(&n2, "n1", Header::Connection(flow(at))).await;
    let (second, _) = open_tunnel(&n2, "n1", Header::Connection(flow(at))).await;
    let (other, _other_stream) = open_tunnel(&n2, "n3", Header::Connection(flow(at))).await;
    assert_eq!([first, second, other], [TunnelStatus::Connected, TunnelStatus::TooMany, TunnelStatus::Connected]);
}

#[tokio::test]
async fn client_is_limited_to_half_of_its_nodes_streams() {
    let cluster = TestCluster::with_limits(|limits| limits.streams_per_peer = 4);
    let n2 = cluster.remote_node("n2");
    let at = echo().await;
    cluster.publish(&[service(29, Tcp, &[endpoint("n2", at, true)])]);
    let (mut statuses, mut open) = (Vec::new(), Vec::new());
    for client in [1, 1, 1, 2] {
        let source = ([127, 0, 0, client], 40000).into();
        let (status, stream) = open_tunnel(&n2, "n1", Header::Connection(Flow { source, ..flow(at) })).await;
        statuses.push(status);
        open.push(stream);
    }
    assert_eq!(
        statuses,
        [TunnelStatus::Connected, TunnelStatus::Connected, TunnelStatus::TooMany, TunnelStatus::Connected]
    );
}

#[tokio::test]
async fn tunnel_reaches_only_local_service_endpoints() {
    let cluster = TestCluster::new();
    let n2 = cluster.remote_node("n2");
    let (ours, private, elsewhere) = (echo().await, echo().await, echo().await);
    cluster.publish(&[service(13, Tcp, &[endpoint("n2", ours, false), endpoint("n3", elsewhere, true)])]);
    let status = async |header| open_tunnel(&n2, "n1", header).await.0;
    assert_eq!(status(Header::Connection(flow(ours))).await, TunnelStatus::Connected, "ready or terminating");
    assert_eq!(status(Header::Connection(flow(private))).await, TunnelStatus::NotHere);
    assert_eq!(status(Header::Connection(flow(elsewhere))).await, TunnelStatus::NotHere);
    assert_eq!(status(Header::Session(flow(ours))).await, TunnelStatus::NotHere, "a TCP endpoint does not allow UDP");
}

#[tokio::test]
async fn tunnel_waits_for_lagging_service_table() {
    let cluster = TestCluster::new();
    let n2 = cluster.remote_node("n2");
    let at = echo().await;
    let subscribed = async |count| {
        while n2.inner.table.receiver_count() < count {
            tokio::task::yield_now().await;
        }
    };
    // The dialler and the listener task subscribe to the table. The third subscriber is the tunnel
    // server, waiting for the pod to appear.
    with_timeout(subscribed(2)).await;
    let (result, ()) = tokio::join!(open_tunnel(&n2, "n1", Header::Connection(flow(at))), async {
        with_timeout(subscribed(3)).await;
        cluster.publish(&[service(21, Tcp, &[endpoint("n2", at, true)])]);
    });
    assert_eq!(result.0, TunnelStatus::Connected);
}

#[tokio::test]
async fn tunnel_without_header_times_out() {
    let cluster = TestCluster::with_limits(|limits| limits.dial = Duration::from_millis(50));
    let n2 = cluster.remote_node("n2");
    let ((send, _far_receive), (_far_send, receive)) = (pipe(), pipe());
    let error = with_timeout(n2.accept("n1", send, receive)).await.unwrap_err();
    assert_eq!(error.to_string(), "timed out waiting for the tunnel header from node n1");
}

#[tokio::test]
async fn unknown_header_gets_unsupported_status() {
    let cluster = TestCluster::new();
    let n2 = cluster.remote_node("n2");
    let ((mut send, far_receive), (far_send, mut receive)) = (pipe(), pipe());
    TaskTracker::new().spawn(async move { n2.accept("n1", far_send, far_receive).await.ok() });
    // Two bytes: the version, and a kind that only newer nodes have.
    send.write_all(&[0, 0, 0, 2, 1, 99]).await.unwrap();
    let status = with_timeout(receive.read_u8()).await.unwrap();
    assert_eq!(TunnelStatus::from_byte(status), TunnelStatus::Unsupported);
}

#[tokio::test]
async fn idle_connection_is_reset() {
    let cluster = TestCluster::with_limits(|limits| limits.idle = Duration::from_millis(50));
    let (n1, _n2) = (cluster.node("n1"), cluster.remote_node("n2"));
    cluster.publish(&[service(14, Tcp, &[endpoint("n2", echo().await, true)])]);
    wait_for_listeners(&n1, 1).await;
    let (mut stream, _) = connect_and_greet(address(14)).await.unwrap();
    assert_eq!(with_timeout(stream.read(&mut [0; 8])).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn connection_survives_hours_of_silence() {
    let cluster = TestCluster::new();
    let (n1, _n2) = (cluster.node("n1"), cluster.remote_node("n2"));
    cluster.publish(&[service(14, Tcp, &[endpoint("n2", echo().await, true)])]);
    wait_for_listeners(&n1, 1).await;
    let (mut stream, _) = connect_and_greet(address(14)).await.unwrap();
    tokio::time::pause();
    for _ in 0..3 {
        tokio::time::advance(Duration::from_secs(6 * 3600)).await;
    }
    tokio::time::resume();
    assert_eq!(send_and_receive(&mut stream, b"answer").await.unwrap(), b"answer");
}

#[tokio::test]
async fn node_port_reaches_the_same_pods() {
    let cluster = TestCluster::new();
    let n1 = cluster.node("n1");
    let at = echo().await;
    cluster.publish(&[service(15, Tcp, &[endpoint("n1", at, true)])]);
    n1.publish_addresses(vec![[127, 9, 15, 1].into()]);
    wait_for_listeners(&n1, 2).await;
    assert_eq!(connect_and_greet("127.9.15.1:30080".parse().unwrap()).await.unwrap().1, at);
    // The node's address changes.
    n1.publish_addresses(vec![[127, 9, 15, 2].into()]);
    with_timeout(async { while connect_and_greet("127.9.15.2:30080".parse().unwrap()).await.is_err() {} }).await;
    assert!(connect_and_greet("127.9.15.1:30080".parse().unwrap()).await.is_err());
}

#[tokio::test]
async fn load_balancer_port_yields_to_node_port() {
    let cluster = TestCluster::new();
    let n1 = cluster.node("n1");
    n1.publish_addresses(vec![[127, 9, 25, 1].into()]);
    let balanced = |test, port, at| {
        let mut service = service(test, Tcp, &[endpoint("n1", at, true)]);
        service.name = format!("web-{test}");
        service.ports[0] = PortEndpoints { port, node_port: None, on_nodes: true, ..service.ports[0].clone() };
        service
    };
    let (first, second, third) = (echo().await, echo().await, echo().await);
    let node_port = service(27, Tcp, &[endpoint("n1", third, true)]);
    cluster.publish(&[balanced(25, 8081, first), balanced(26, 30080, second), node_port]);
    wait_for_listeners(&n1, 5).await;
    assert_eq!(connect_and_greet("127.9.25.1:8081".parse().unwrap()).await.unwrap().1, first);
    assert_eq!(connect_and_greet("127.9.25.1:30080".parse().unwrap()).await.unwrap().1, third);
    let unbound: Vec<String> = n1.health().borrow().unbound.values().cloned().collect();
    assert_eq!(unbound, ["port is already used by shop/web, so service shop/web-26 receives no traffic on it"]);
}

#[tokio::test]
async fn local_traffic_policy_uses_only_local_pods() {
    let cluster = TestCluster::new();
    let (n1, _n2) = (cluster.node("n1"), cluster.remote_node("n2"));
    n1.publish_addresses(vec![[127, 9, 23, 1].into()]);
    let (near, far) = (echo().await, echo().await);
    let node_port = "127.9.23.1:30080".parse().unwrap();
    let with = |routing, node: &str| ServiceEndpoints {
        routing,
        ..service(23, Tcp, &[endpoint(node, near, true), endpoint("n2", far, true)])
    };
    let outside = Routing { external_local: true, ..Routing::default() };
    let inside = Routing { internal_local: true, ..Routing::default() };
    for (routing, local_only, cluster_wide) in [(outside, node_port, address(23)), (inside, address(23), node_port)] {
        cluster.publish(&[with(routing, "n1")]);
        wait_for_listeners(&n1, 2).await;
        assert_eq!(connect_and_greet(local_only).await.unwrap().1, near);
        cluster.publish(&[with(routing, "n2")]);
        assert_eq!(connect_and_greet(local_only).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
        assert!(connect_and_greet(cluster_wide).await.is_ok(), "the other policy still reaches all pods");
    }
}

#[tokio::test]
async fn session_affinity_pins_client_to_one_pod() {
    let cluster = TestCluster::new();
    let (n1, _n2) = (cluster.node("n1"), cluster.remote_node("n2"));
    let mut endpoints = Vec::new();
    for node in ["n1", "n2", "n2", "n2"] {
        endpoints.push(endpoint(node, echo().await, true));
    }
    let routing = Routing { affinity_seconds: Some(10_800), ..Routing::default() };
    cluster.publish(&[ServiceEndpoints { routing, ..service(24, Tcp, &endpoints) }]);
    wait_for_listeners(&n1, 1).await;
    let own = connect_and_greet(address(24)).await.unwrap().1;
    for _ in 0..20 {
        assert_eq!(connect_and_greet(address(24)).await.unwrap().1, own);
    }
}

#[tokio::test]
async fn port_in_use_is_reported_and_bound_once_free() {
    let cluster = TestCluster::new();
    let n1 = cluster.node("n1");
    let at = echo().await;
    let blocker = TcpListener::bind(address(16)).await.unwrap();
    cluster.publish(&[service(16, Tcp, &[endpoint("n1", at, true)])]);
    let listen = ListenAddr { protocol: Tcp, address: address(16).into() };
    let mut health = n1.health();
    let reported = with_timeout(health.wait_for(|health| !health.unbound.is_empty())).await.unwrap().clone();
    assert!(reported.unbound[&listen].contains("in use"), "{reported:?}");
    drop(blocker);
    wait_for_listeners(&n1, 1).await;
    assert!(n1.health().borrow().unbound.is_empty());
    assert_eq!(connect_and_greet(address(16)).await.unwrap().1, at);
}

#[tokio::test]
async fn host_port_goes_to_the_first_pod() {
    let cluster = TestCluster::new();
    let n1 = cluster.node("n1");
    let (first, second) = (echo().await, echo().await);
    n1.publish_addresses(vec![[127, 9, 22, 1].into()]);
    let port = |at, address: Option<std::net::IpAddr>| HostPort {
        namespace: "shop".to_owned(),
        protocol: Tcp,
        address,
        port: 8080,
        endpoint: endpoint("n1", at, true),
    };
    let own = Ipv4Addr::new(127, 9, 22, 2);
    n1.publish(&[], vec![port(first, None), port(second, None), port(second, Some(own.into()))]);
    wait_for_listeners(&n1, 2).await;
    assert_eq!(connect_and_greet("127.9.22.1:8080".parse().unwrap()).await.unwrap().1, first);
    assert_eq!(connect_and_greet(SocketAddrV4::new(own, 8080)).await.unwrap().1, second);
    let unbound: Vec<String> = n1.health().borrow().unbound.values().cloned().collect();
    assert_eq!(
        unbound,
        [format!("port is already used by shop/{first}, so pod shop/{second} receives no traffic on it")]
    );
}

#[tokio::test]
async fn host_port_wins_over_load_balancer_unless_endpoint() {
    let cluster = TestCluster::new();
    let n1 = cluster.node("n1");
    n1.publish_addresses(vec![[127, 9, 28, 1].into()]);
    let (ready, starting, other) = (echo().await, echo().await, echo().await);
    let mut balanced = service(28, Tcp, &[endpoint("n1", ready, true), endpoint("n1", starting, false)]);
    balanced.ports[0] = PortEndpoints { node_port: None, on_nodes: true, ..balanced.ports[0].clone() };
    for (pod, reached) in [(other, other), (starting, ready)] {
        let (namespace, endpoint) = ("shop".to_owned(), endpoint("n1", pod, true));
        let port = HostPort { namespace, protocol: Tcp, address: None, port: 8080, endpoint };
        n1.publish(std::slice::from_ref(&balanced), vec![port]);
        wait_for_listeners(&n1, 2).await;
        assert_eq!(connect_and_greet("127.9.28.1:8080".parse().unwrap()).await.unwrap().1, reached);
        assert_eq!(connect_and_greet(address(28)).await.unwrap().1, ready);
    }
}

#[tokio::test]
async fn out_of_range_address_is_reported_and_reserved_skipped() {
    let cluster = TestCluster::new();
    let n1 = cluster.node("n1");
    let at = |text: &str| {
        let address: std::net::SocketAddrV4 = text.parse().unwrap();
        let mut service = service(17, Tcp, &[]);
        service.address = quorate_routing::endpoints::ServiceAddress::Cluster(*address.ip());
        service.ports[0].port = address.port();
        service
    };
    cluster.publish(&[at("127.213.0.10:53"), at("127.77.0.1:8080")]);
    let health = with_timeout(n1.health().wait_for(|health| !health.unbound.is_empty())).await.unwrap().clone();
    let reported: Vec<String> = health.unbound.iter().map(|(listen, because)| format!("{listen}: {because}")).collect();
    assert_eq!(reported, ["127.77.0.1:8080/TCP: 127.77.0.1 is outside the service range 127.213.0.0/16"]);
    assert_eq!(health.bound, 0);
}

#[tokio::test]
async fn udp_round_trips_through_local_and_remote_pods() {
    for (test, node) in [(18, "n1"), (19, "n2")] {
        let cluster = TestCluster::new();
        let (n1, _n2) = (cluster.node("n1"), cluster.remote_node("n2"));
        let pods = [udp_echo().await, udp_echo().await];
        let all = [endpoint(node, pods[0], true), endpoint(node, pods[1], true)];
        cluster.publish(&[service(test, Udp, &all)]);
        wait_for_listeners(&n1, 1).await;
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let first = exchange(&client, test, b"one").await;
        assert!(pods.iter().any(|pod| first == format!("{pod} one").into_bytes()), "{first:?}");
        // A session is pinned to its pod and preserves datagram boundaries, including for empty and
        // large datagrams.
        let pod = String::from_utf8(first).unwrap().replace("one", "");
        for payload in [&b""[..], b"two", &[b'x'; 60_000]] {
            assert!(
                exchange(&client, test, payload).await == [pod.as_bytes(), payload].concat(),
                "{} bytes",
                payload.len()
            );
        }
        // When its pod is removed, the client moves to another.
        let (gone, other): (Vec<_>, Vec<_>) = all.iter().partition(|end| pod.starts_with(&end.endpoint.pod));
        assert_eq!((gone.len(), other.len()), (1, 1));
        cluster.publish(&[service(test, Udp, &[other[0].clone()])]);
        let expected = format!("{} three", other[0].endpoint.pod).into_bytes();
        // A datagram sent while the old session is closing may be lost.
        let again = || tokio::time::timeout(Duration::from_millis(100), exchange(&client, test, b"three"));
        with_timeout(async { while again().await.as_ref() != Ok(&expected) {} }).await;
    }
}

#[tokio::test]
async fn udp_session_keeps_terminating_pod_but_not_unready() {
    let cluster = TestCluster::new();
    let n1 = cluster.node("n1");
    let (first, second) = (udp_echo().await, udp_echo().await);
    cluster.publish(&[service(31, Udp, &[endpoint("n1", first, true)])]);
    wait_for_listeners(&n1, 1).await;
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    exchange(&client, 31, b"who?").await;

    let mut leaving = endpoint("n1", first, false);
    (leaving.endpoint.terminating, leaving.endpoint.serving) = (true, false);
    for endpoints in [vec![leaving.clone()], vec![leaving, endpoint("n1", second, true)]] {
        cluster.publish(&[service(31, Udp, &endpoints)]);
        for _ in 0..10 {
            assert_eq!(exchange(&client, 31, b"who?").await, format!("{first} who?").into_bytes());
        }
    }
    cluster.publish(&[service(31, Udp, &[endpoint("n1", first, false), endpoint("n1", second, true)])]);
    let expected = format!("{second} who?").into_bytes();
    // A datagram sent while the old session is closing may be lost.
    let again = || tokio::time::timeout(Duration::from_millis(100), exchange(&client, 31, b"who?"));
    with_timeout(async { while again().await.as_ref() != Ok(&expected) {} }).await;
}

#[tokio::test]
async fn client_with_many_udp_ports_does_not_starve_others() {
    let cluster = TestCluster::with_limits(|limits| limits.sessions_per_service = 4);
    let n1 = cluster.node("n1");
    cluster.publish(&[service(40, Udp, &[endpoint("n1", udp_echo().await, true)])]);
    wait_for_listeners(&n1, 1).await;
    let mut sockets = Vec::new();
    for _ in 0..4 {
        let port = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        exchange(&port, 40, b"who?").await;
        sockets.push(port);
    }
    let other = UdpSocket::bind("127.0.0.2:0").await.unwrap();
    assert!(exchange(&other, 40, b"and I?").await.ends_with(b"and I?"));
}

#[tokio::test]
async fn shutdown_stops_all_tasks() {
    let cluster = TestCluster::new();
    let (n1, _n2) = (cluster.node("n1"), cluster.remote_node("n2"));
    let both = [endpoint("n2", echo().await, true)];
    cluster.publish(&[service(20, Tcp, &both), service(20, Udp, &both)]);
    wait_for_listeners(&n1, 2).await;
    let (mut stream, _) = connect_and_greet(address(20)).await.unwrap();
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.send_to(b"x", address(20)).await.unwrap();
    cluster.shutdown.cancel();
    cluster.tasks.close();
    with_timeout(cluster.tasks.wait()).await;
    assert_eq!(with_timeout(stream.read(&mut [0; 8])).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    assert_eq!(connect_and_greet(address(20)).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

fn flow(endpoint: std::net::SocketAddrV4) -> Flow {
    let source: SocketAddr = "127.0.0.1:40000".parse().unwrap();
    Flow { id: 1, source, namespace: "shop".into(), service: "web".into(), port: 8080, endpoint }
}

/// Opens a tunnel to `node` and returns its status. The stream stays open until the returned halves
/// are dropped.
async fn open_tunnel(node: &Proxy, caller: &str, header: Header) -> (TunnelStatus, (Sender, Receiver)) {
    let ((mut send, far_receive), (far_send, mut receive)) = (pipe(), pipe());
    let (node, caller) = (node.clone(), caller.to_owned());
    TaskTracker::new().spawn(async move { node.accept(&caller, far_send, far_receive).await.ok() });
    header::write(&mut send, &header).await.unwrap();
    let status = with_timeout(receive.read_u8()).await.unwrap();
    (TunnelStatus::from_byte(status), (send, receive))
}

/// Sends a datagram to the service and returns the response.
async fn exchange(client: &UdpSocket, test: u8, payload: &[u8]) -> Vec<u8> {
    client.send_to(payload, address(test)).await.unwrap();
    let mut buffer = vec![0; 65536];
    let (length, from) = with_timeout(client.recv_from(&mut buffer)).await.unwrap();
    assert_eq!(from, SocketAddr::V4(address(test)), "responses come from the service address");
    buffer.truncate(length);
    buffer
}
