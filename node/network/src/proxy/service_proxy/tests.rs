use std::{
    collections::BTreeSet,
    io::ErrorKind,
    net::{SocketAddr, SocketAddrV4},
    sync::atomic::Ordering,
    time::Duration,
};

use quorate_objects::endpoints::{
    PodPort, PortEndpoints,
    Protocol::{Tcp, Udp},
    Routing,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket, TcpStream, UdpSocket},
};

use super::*;
use crate::proxy::{
    service_proxy::fixture::*,
    tunnel::header::{self, Flow, Header, Status},
};

mod pod_ip;

#[tokio::test]
async fn connections_reach_every_ready_pod_of_every_node_and_no_other() {
    let world = World::new();
    let (n1, _n2, _n3) = (world.node("n1"), world.far_node("n2"), world.far_node("n3"));
    let pods = [echo().await, echo().await, echo().await];
    let starting = echo().await;
    let endpoints = [
        endpoint("n2", pods[0], true),
        endpoint("n3", pods[1], true),
        endpoint("n3", pods[2], true),
        endpoint("n2", starting, false),
    ];
    world.publish(&[service(1, Tcp, &endpoints)]);
    listening(&n1, 1).await;
    let mut reached = BTreeSet::new();
    let mut open = Vec::new();
    for _ in 0..60 {
        let (stream, pod) = greeted(address(1)).await.unwrap();
        reached.insert(pod);
        open.push(stream);
    }
    assert_eq!(reached, BTreeSet::from(pods));
}

#[tokio::test]
async fn pods_of_the_same_node_come_first() {
    let world = World::new();
    let (n1, _n2) = (world.node("n1"), world.far_node("n2"));
    let (near, far) = (echo().await, echo().await);
    world.publish(&[service(2, Tcp, &[endpoint("n2", far, true), endpoint("n1", near, true)])]);
    listening(&n1, 1).await;
    for _ in 0..10 {
        assert_eq!(greeted(address(2)).await.unwrap().1, near);
    }
}

#[tokio::test]
async fn a_client_that_has_said_all_still_hears_the_answer_from_near_and_far() {
    for (test, node) in [(3, "n1"), (4, "n2")] {
        let world = World::new();
        let (n1, _n2) = (world.node("n1"), world.far_node("n2"));
        world.publish(&[service(test, Tcp, &[endpoint(node, echo().await, true)])]);
        listening(&n1, 1).await;
        let long: Vec<u8> = (0..3_000_000_u32).map(|number| number.to_le_bytes()[0]).collect();
        for said in [&b""[..], b"hello", &long] {
            let (mut stream, _) = greeted(address(test)).await.unwrap();
            // The pod answers only after the client's end, and its end is the end.
            assert!(say(&mut stream, said).await.unwrap() == said, "{} bytes by {node}", said.len());
        }
    }
}

#[tokio::test]
async fn a_connection_that_breaks_on_one_side_breaks_on_the_other() {
    for (test, node) in [(5, "n1"), (6, "n2")] {
        let world = World::new();
        let (n1, _n2) = (world.node("n1"), world.far_node("n2"));
        let (at, mut accepted) = pod().await;
        world.publish(&[service(test, Tcp, &[endpoint(node, at, true)])]);
        listening(&n1, 1).await;

        let mut client = TcpStream::connect(address(test)).await.unwrap();
        let pod = soon(accepted.recv()).await.unwrap();
        pod.set_zero_linger().unwrap();
        drop(pod);
        let heard = soon(client.read(&mut [0; 8])).await;
        assert_eq!(heard.unwrap_err().kind(), ErrorKind::ConnectionReset, "pod on {node} broke");

        let client = TcpStream::connect(address(test)).await.unwrap();
        let mut pod = soon(accepted.recv()).await.unwrap();
        client.set_zero_linger().unwrap();
        drop(client);
        let heard = soon(pod.read(&mut [0; 8])).await;
        assert_eq!(heard.unwrap_err().kind(), ErrorKind::ConnectionReset, "client of {node} broke");
    }
}

#[tokio::test]
async fn why_a_pod_hangs_up_on_a_client_that_still_talks_is_heard() {
    for (test, node) in [(32, "n1"), (33, "n2")] {
        let world = World::new();
        let (n1, _n2) = (world.node("n1"), world.far_node("n2"));
        let (at, mut accepted) = pod().await;
        world.publish(&[service(test, Tcp, &[endpoint(node, at, true)])]);
        listening(&n1, 1).await;
        let mut client = TcpStream::connect(address(test)).await.unwrap();
        let mut pod = soon(accepted.recv()).await.unwrap();
        let (mut hears, mut says) = client.split();
        let talks = async { while says.write_all(&[b'x'; 4096]).await.is_ok() {} };
        let hangs_up = async {
            pod.read_u8().await.unwrap();
            pod.write_all(b"too long").await.unwrap();
            // With so much unread, the kernel resets the connection.
            drop(pod);
        };
        let mut heard = [0; 8];
        let (_, _, read) = soon(async { tokio::join!(talks, hangs_up, hears.read_exact(&mut heard)) }).await;
        assert!(read.is_ok() && heard == *b"too long", "by {node}: {read:?}");
    }
}

#[tokio::test]
async fn a_service_refuses_connections_until_a_pod_is_ready_and_takes_them_from_that_moment() {
    let world = World::new();
    let n1 = world.node("n1");
    n1.publish_addresses(vec![[127, 9, 7, 1].into()]);
    let (pod, node_port) = (echo().await, "127.9.7.1:30080".parse().unwrap());
    let publish = |ready| world.publish(&[service(7, Tcp, &[endpoint("n1", pod, ready)])]);
    publish(false);
    listening(&n1, 2).await;
    let mut open = Vec::new();
    for _ in 0..10 {
        for port in [address(7), node_port] {
            assert_eq!(TcpStream::connect(port).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
            let taken = TcpListener::bind(port).await.unwrap_err();
            assert_eq!(taken.kind(), ErrorKind::AddrInUse, "nobody else gets it meanwhile");
        }
        publish(true);
        for port in [address(7), node_port] {
            open.push(greeted(port).await.unwrap().0);
        }
        publish(false);
    }
    for mut stream in open {
        assert_eq!(say(&mut stream, b"still here").await.unwrap(), b"still here");
    }
}

#[tokio::test]
async fn a_service_may_have_a_port_that_the_node_has_at_all_other_addresses() {
    let world = World::new();
    let n1 = world.node("n1");
    // As it listens for `kubectl`.
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseport(true).unwrap();
    socket.bind(([0, 0, 0, 0], 0).into()).unwrap();
    let node = socket.listen(1).unwrap();
    let port = node.local_addr().unwrap().port();

    let pod = echo().await;
    let mut shop = service(41, Tcp, &[endpoint("n1", pod, true)]);
    shop.ports[0].port = port;
    world.publish(&[shop]);
    listening(&n1, 1).await;
    assert_eq!(greeted(SocketAddrV4::new(*address(41).ip(), port)).await.unwrap().1, pod);
}

#[tokio::test]
async fn a_service_that_publishes_pods_that_are_not_ready_leads_to_them_until_they_leave() {
    let world = World::new();
    let n1 = world.node("n1");
    let mut starting = endpoint("n1", echo().await, false);
    let publish = |end: &PodPort| {
        let service = service(35, Tcp, std::slice::from_ref(end));
        world.publish(&[ServiceEndpoints { publish_not_ready: true, ..service }]);
    };
    publish(&starting);
    listening(&n1, 1).await;
    assert!(greeted(address(35)).await.is_ok());
    starting.endpoint.leaving = true;
    publish(&starting);
    assert_eq!(greeted(address(35)).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn a_datagram_for_a_service_without_ready_pods_is_refused() {
    let world = World::new();
    let n1 = world.node("n1");
    let pod = udp_echo().await;
    let publish = |ready| world.publish(&[service(34, Udp, &[endpoint("n1", pod, ready)])]);
    publish(false);
    listening(&n1, 1).await;
    for _ in 0..3 {
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.connect(address(34)).await.unwrap();
        // That one was refused is told to the next.
        let refused = soon(async {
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
async fn a_pod_that_does_not_accept_and_a_node_that_is_gone_are_passed_over() {
    let world = World::new();
    let (n1, _n2) = (world.node("n1"), world.far_node("n2"));
    let alive = echo().await;
    let endpoints =
        [endpoint("n1", nobody().await, true), endpoint("n2", nobody().await, true), endpoint("n2", alive, true)];
    world.publish(&[service(8, Tcp, &endpoints)]);
    listening(&n1, 1).await;
    for _ in 0..20 {
        assert_eq!(greeted(address(8)).await.unwrap().1, alive);
    }
    world.publish(&[service(8, Tcp, &[endpoint("gone", nobody().await, true), endpoint("n2", alive, true)])]);
    for _ in 0..20 {
        assert_eq!(greeted(address(8)).await.unwrap().1, alive);
    }
}

#[tokio::test]
async fn a_pod_that_leaves_gets_no_new_connections_and_keeps_those_it_has() {
    for (test, node) in [(9, "n1"), (10, "n2")] {
        let world = World::new();
        let (n1, _n2) = (world.node("n1"), world.far_node("n2"));
        let (leaving, staying) = (echo().await, echo().await);
        world.publish(&[service(test, Tcp, &[endpoint(node, leaving, true)])]);
        listening(&n1, 1).await;
        let (mut old, _) = greeted(address(test)).await.unwrap();

        world.publish(&[service(test, Tcp, &[endpoint(node, leaving, false), endpoint(node, staying, true)])]);
        for _ in 0..10 {
            assert_eq!(greeted(address(test)).await.unwrap().1, staying);
        }
        // Even without the service the connection stays; new ones find nobody.
        world.publish(&[]);
        listening(&n1, 0).await;
        assert_eq!(greeted(address(test)).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
        assert_eq!(say(&mut old, b"still here").await.unwrap(), b"still here");

        world.publish(&[service(test, Tcp, &[endpoint(node, staying, true)])]);
        listening(&n1, 1).await;
        assert_eq!(greeted(address(test)).await.unwrap().1, staying);
    }
}

#[tokio::test]
async fn a_client_that_has_half_of_all_connections_gets_no_more_until_some_end_and_keeps_no_other_out() {
    let world = World::with(|limits| limits.connections_per_service = 4);
    let (n1, pod) = (world.node("n1"), echo().await);
    let publish = |ready| world.publish(&[service(11, Tcp, &[endpoint("n1", pod, ready)])]);
    publish(true);
    listening(&n1, 1).await;
    let (mut first, _) = greeted(address(11)).await.unwrap();
    let _second = greeted(address(11)).await.unwrap();
    // They count on when the port was closed for a while.
    publish(false);
    publish(true);
    assert_eq!(greeted(address(11)).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    let _other = greeted_from([127, 0, 0, 2], address(11)).await.unwrap();
    say(&mut first, b"").await.unwrap();
    soon(async { while greeted(address(11)).await.is_err() {} }).await;
}

#[tokio::test]
async fn that_connections_are_reset_is_not_said_of_each() {
    let warnings = Arc::new(Warnings::default());
    let _logged = tracing::subscriber::set_default(Arc::clone(&warnings));
    let world = World::with(|limits| limits.connections_per_service = 0);
    let n1 = world.node("n1");
    world.publish(&[service(30, Tcp, &[endpoint("n1", echo().await, true)])]);
    listening(&n1, 1).await;
    for _ in 0..10 {
        assert_eq!(greeted(address(30)).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
    assert_eq!(warnings.0.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_node_beyond_its_limit_of_streams_is_refused_and_another_node_is_not() {
    let world = World::with(|limits| limits.streams_per_peer = 1);
    let n2 = world.far_node("n2");
    let at = echo().await;
    world.publish(&[service(12, Tcp, &[endpoint("n2", at, true)])]);
    let (first, _kept) = asked(&n2, "n1", Header::Connection(flow(at))).await;
    let (second, _) = asked(&n2, "n1", Header::Connection(flow(at))).await;
    let (other, _kept_too) = asked(&n2, "n3", Header::Connection(flow(at))).await;
    assert_eq!([first, second, other], [Status::Connected, Status::TooMany, Status::Connected]);
}

#[tokio::test]
async fn a_client_that_has_half_of_the_streams_of_its_node_gets_no_more_and_keeps_no_other_out() {
    let world = World::with(|limits| limits.streams_per_peer = 4);
    let n2 = world.far_node("n2");
    let at = echo().await;
    world.publish(&[service(29, Tcp, &[endpoint("n2", at, true)])]);
    let (mut answers, mut open) = (Vec::new(), Vec::new());
    for client in [1, 1, 1, 2] {
        let source = ([127, 0, 0, client], 40000).into();
        let (status, stream) = asked(&n2, "n1", Header::Connection(Flow { source, ..flow(at) })).await;
        answers.push(status);
        open.push(stream);
    }
    assert_eq!(answers, [Status::Connected, Status::Connected, Status::TooMany, Status::Connected]);
}

#[tokio::test]
async fn other_nodes_reach_nothing_here_but_pods_behind_services() {
    let world = World::new();
    let n2 = world.far_node("n2");
    let (ours, private, elsewhere) = (echo().await, echo().await, echo().await);
    world.publish(&[service(13, Tcp, &[endpoint("n2", ours, false), endpoint("n3", elsewhere, true)])]);
    let status = async |header| asked(&n2, "n1", header).await.0;
    assert_eq!(status(Header::Connection(flow(ours))).await, Status::Connected, "ready or leaving");
    assert_eq!(status(Header::Connection(flow(private))).await, Status::NotHere);
    assert_eq!(status(Header::Connection(flow(elsewhere))).await, Status::NotHere);
    assert_eq!(status(Header::Session(flow(ours))).await, Status::NotHere, "its TCP port is no UDP port");
}

#[tokio::test]
async fn a_node_that_hears_later_than_its_caller_of_a_pod_of_its_own_does_not_refuse_it() {
    let world = World::new();
    let n2 = world.far_node("n2");
    let at = echo().await;
    let looking = async |most| {
        while n2.inner.table.receiver_count() < most {
            tokio::task::yield_now().await;
        }
    };
    // Those who dial and those who listen look at the table; the third is who was asked, and finds no such pod yet.
    soon(looking(2)).await;
    let (answered, ()) = tokio::join!(asked(&n2, "n1", Header::Connection(flow(at))), async {
        soon(looking(3)).await;
        world.publish(&[service(21, Tcp, &[endpoint("n2", at, true)])]);
    });
    assert_eq!(answered.0, Status::Connected);
}

#[tokio::test]
async fn a_stream_that_does_not_begin_is_given_up() {
    let world = World::with(|limits| limits.dial = Duration::from_millis(50));
    let n2 = world.far_node("n2");
    let ((send, _far_receive), (_far_send, receive)) = (pipe(), pipe());
    let error = soon(n2.accept("n1", send, receive)).await.unwrap_err();
    assert_eq!(error.to_string(), "a stream of node n1 did not begin within the dial limit");
}

#[tokio::test]
async fn a_node_is_told_that_another_does_not_know_what_it_asks_for() {
    let world = World::new();
    let n2 = world.far_node("n2");
    let ((mut send, far_receive), (far_send, mut receive)) = (pipe(), pipe());
    TaskTracker::new().spawn(async move { n2.accept("n1", far_send, far_receive).await.ok() });
    // Two bytes: the version, and a kind that only newer nodes have.
    send.write_all(&[0, 0, 0, 2, 1, 99]).await.unwrap();
    let status = soon(receive.read_u8()).await.unwrap();
    assert_eq!(Status::from_byte(status), Status::Unsupported);
}

#[tokio::test]
async fn a_connection_that_carries_nothing_for_too_long_ends() {
    let world = World::with(|limits| limits.idle = Duration::from_millis(50));
    let (n1, _n2) = (world.node("n1"), world.far_node("n2"));
    world.publish(&[service(14, Tcp, &[endpoint("n2", echo().await, true)])]);
    listening(&n1, 1).await;
    let (mut stream, _) = greeted(address(14)).await.unwrap();
    assert_eq!(soon(stream.read(&mut [0; 8])).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn a_client_may_wait_for_its_answer_for_hours() {
    let world = World::new();
    let (n1, _n2) = (world.node("n1"), world.far_node("n2"));
    world.publish(&[service(14, Tcp, &[endpoint("n2", echo().await, true)])]);
    listening(&n1, 1).await;
    let (mut stream, _) = greeted(address(14)).await.unwrap();
    tokio::time::pause();
    for _ in 0..3 {
        tokio::time::advance(Duration::from_secs(6 * 3600)).await;
    }
    tokio::time::resume();
    assert_eq!(say(&mut stream, b"answer").await.unwrap(), b"answer");
}

#[tokio::test]
async fn a_node_port_leads_to_the_same_pods() {
    let world = World::new();
    let n1 = world.node("n1");
    let at = echo().await;
    world.publish(&[service(15, Tcp, &[endpoint("n1", at, true)])]);
    n1.publish_addresses(vec![[127, 9, 15, 1].into()]);
    listening(&n1, 2).await;
    assert_eq!(greeted("127.9.15.1:30080".parse().unwrap()).await.unwrap().1, at);
    // The node moves.
    n1.publish_addresses(vec![[127, 9, 15, 2].into()]);
    soon(async { while greeted("127.9.15.2:30080".parse().unwrap()).await.is_err() {} }).await;
    assert!(greeted("127.9.15.1:30080".parse().unwrap()).await.is_err());
}

#[tokio::test]
async fn a_load_balanced_service_has_its_own_port_on_the_node_unless_that_is_a_node_port() {
    let world = World::new();
    let n1 = world.node("n1");
    n1.publish_addresses(vec![[127, 9, 25, 1].into()]);
    let balanced = |test, port, at| {
        let mut service = service(test, Tcp, &[endpoint("n1", at, true)]);
        service.name = format!("web-{test}");
        service.ports[0] = PortEndpoints { port, node_port: None, on_nodes: true, ..service.ports[0].clone() };
        service
    };
    let (first, second, third) = (echo().await, echo().await, echo().await);
    let node_port = service(27, Tcp, &[endpoint("n1", third, true)]);
    world.publish(&[balanced(25, 8081, first), balanced(26, 30080, second), node_port]);
    listening(&n1, 5).await;
    assert_eq!(greeted("127.9.25.1:8081".parse().unwrap()).await.unwrap().1, first);
    assert_eq!(greeted("127.9.25.1:30080".parse().unwrap()).await.unwrap().1, third);
    let unbound: Vec<String> = n1.health().borrow().unbound.values().cloned().collect();
    assert_eq!(unbound, ["shop/web has it, and service shop/web-26 gets nothing"]);
}

#[tokio::test]
async fn what_is_to_stay_on_its_node_does_and_finds_nobody_where_no_pod_is() {
    let world = World::new();
    let (n1, _n2) = (world.node("n1"), world.far_node("n2"));
    n1.publish_addresses(vec![[127, 9, 23, 1].into()]);
    let (near, far) = (echo().await, echo().await);
    let node_port = "127.9.23.1:30080".parse().unwrap();
    let with = |routing, node: &str| ServiceEndpoints {
        routing,
        ..service(23, Tcp, &[endpoint(node, near, true), endpoint("n2", far, true)])
    };
    let outside = Routing { outside_stays: true, ..Routing::default() };
    let inside = Routing { inside_stays: true, ..Routing::default() };
    for (routing, stays, goes) in [(outside, node_port, address(23)), (inside, address(23), node_port)] {
        world.publish(&[with(routing, "n1")]);
        listening(&n1, 2).await;
        assert_eq!(greeted(stays).await.unwrap().1, near);
        world.publish(&[with(routing, "n2")]);
        assert_eq!(greeted(stays).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
        assert!(greeted(goes).await.is_ok(), "the other way is open to all");
    }
}

#[tokio::test]
async fn a_client_stays_with_its_pod() {
    let world = World::new();
    let (n1, _n2) = (world.node("n1"), world.far_node("n2"));
    let mut endpoints = Vec::new();
    for node in ["n1", "n2", "n2", "n2"] {
        endpoints.push(endpoint(node, echo().await, true));
    }
    let routing = Routing { client_stays: true, ..Routing::default() };
    world.publish(&[ServiceEndpoints { routing, ..service(24, Tcp, &endpoints) }]);
    listening(&n1, 1).await;
    let own = greeted(address(24)).await.unwrap().1;
    for _ in 0..20 {
        assert_eq!(greeted(address(24)).await.unwrap().1, own);
    }
}

#[tokio::test]
async fn a_port_that_is_taken_is_reported_and_listened_on_once_it_is_free() {
    let world = World::new();
    let n1 = world.node("n1");
    let at = echo().await;
    let squatter = TcpListener::bind(address(16)).await.unwrap();
    world.publish(&[service(16, Tcp, &[endpoint("n1", at, true)])]);
    let listen = Listen { protocol: Tcp, address: address(16) };
    let mut health = n1.health();
    let reported = soon(health.wait_for(|health| !health.unbound.is_empty())).await.unwrap().clone();
    assert!(reported.unbound[&listen].contains("in use"), "{reported:?}");
    drop(squatter);
    listening(&n1, 1).await;
    assert!(n1.health().borrow().unbound.is_empty());
    assert_eq!(greeted(address(16)).await.unwrap().1, at);
}

#[tokio::test]
async fn a_port_of_the_node_leads_to_the_pod_that_had_it_first() {
    let world = World::new();
    let n1 = world.node("n1");
    let (first, second) = (echo().await, echo().await);
    n1.publish_addresses(vec![[127, 9, 22, 1].into()]);
    let port = |at, address: Option<Ipv4Addr>| HostPort {
        namespace: "shop".to_owned(),
        protocol: Tcp,
        address,
        port: 8080,
        endpoint: endpoint("n1", at, true),
    };
    let own = Ipv4Addr::new(127, 9, 22, 2);
    n1.publish([].into(), vec![port(first, None), port(second, None), port(second, Some(own))]);
    listening(&n1, 2).await;
    assert_eq!(greeted("127.9.22.1:8080".parse().unwrap()).await.unwrap().1, first);
    assert_eq!(greeted(SocketAddrV4::new(own, 8080)).await.unwrap().1, second);
    let unbound: Vec<String> = n1.health().borrow().unbound.values().cloned().collect();
    assert_eq!(unbound, [format!("shop/{first} has it, and pod shop/{second} gets nothing")]);
}

#[tokio::test]
async fn a_load_balanced_service_leaves_its_port_to_the_pod_that_has_it_on_the_node_unless_it_leads_there() {
    let world = World::new();
    let n1 = world.node("n1");
    n1.publish_addresses(vec![[127, 9, 28, 1].into()]);
    let (ready, starting, other) = (echo().await, echo().await, echo().await);
    let mut balanced = service(28, Tcp, &[endpoint("n1", ready, true), endpoint("n1", starting, false)]);
    balanced.ports[0] = PortEndpoints { node_port: None, on_nodes: true, ..balanced.ports[0].clone() };
    for (pod, reached) in [(other, other), (starting, ready)] {
        let (namespace, endpoint) = ("shop".to_owned(), endpoint("n1", pod, true));
        let port = HostPort { namespace, protocol: Tcp, address: None, port: 8080, endpoint };
        n1.publish([balanced.clone()].into(), vec![port]);
        listening(&n1, 2).await;
        assert_eq!(greeted("127.9.28.1:8080".parse().unwrap()).await.unwrap().1, reached);
        assert_eq!(greeted(address(28)).await.unwrap().1, ready);
    }
}

#[tokio::test]
async fn an_address_outside_the_range_is_reported_and_one_of_another_part_is_left_to_it() {
    let world = World::new();
    let n1 = world.node("n1");
    let at = |text: &str| {
        let address: std::net::SocketAddrV4 = text.parse().unwrap();
        let mut service = service(17, Tcp, &[]);
        service.address = quorate_objects::endpoints::ServiceAddress::Cluster(*address.ip());
        service.ports[0].port = address.port();
        service
    };
    world.publish(&[at("127.213.0.10:53"), at("127.77.0.1:8080")]);
    let health = soon(n1.health().wait_for(|health| !health.unbound.is_empty())).await.unwrap().clone();
    let reported: Vec<String> = health.unbound.iter().map(|(listen, because)| format!("{listen}: {because}")).collect();
    assert_eq!(reported, ["127.77.0.1:8080/TCP: 127.77.0.1 is outside the service range 127.213.0.0/16"]);
    assert_eq!(health.bound, 0);
}

#[tokio::test]
async fn datagrams_reach_a_pod_and_come_back_from_the_service_near_and_far() {
    for (test, node) in [(18, "n1"), (19, "n2")] {
        let world = World::new();
        let (n1, _n2) = (world.node("n1"), world.far_node("n2"));
        let pods = [udp_echo().await, udp_echo().await];
        let all = [endpoint(node, pods[0], true), endpoint(node, pods[1], true)];
        world.publish(&[service(test, Udp, &all)]);
        listening(&n1, 1).await;
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let first = exchange(&client, test, b"one").await;
        assert!(pods.iter().any(|pod| first == format!("{pod} one").into_bytes()), "{first:?}");
        // A session stays with its pod, and keeps datagrams apart, empty and large ones too.
        let pod = String::from_utf8(first).unwrap().replace("one", "");
        for said in [&b""[..], b"two", &[b'x'; 60_000]] {
            assert!(exchange(&client, test, said).await == [pod.as_bytes(), said].concat(), "{} bytes", said.len());
        }
        // When its pod is gone, it goes to another.
        let (gone, other): (Vec<_>, Vec<_>) = all.iter().partition(|end| pod.starts_with(&end.endpoint.pod));
        assert_eq!((gone.len(), other.len()), (1, 1));
        world.publish(&[service(test, Udp, &[other[0].clone()])]);
        let expected = format!("{} three", other[0].endpoint.pod).into_bytes();
        // One sent while the old session ends may be lost with it.
        let again = || tokio::time::timeout(Duration::from_millis(100), exchange(&client, test, b"three"));
        soon(async { while again().await.as_ref() != Ok(&expected) {} }).await;
    }
}

#[tokio::test]
async fn a_client_that_never_pauses_stays_with_a_pod_that_leaves_and_not_with_one_that_is_not_ready_any_more() {
    let world = World::new();
    let n1 = world.node("n1");
    let (first, second) = (udp_echo().await, udp_echo().await);
    world.publish(&[service(31, Udp, &[endpoint("n1", first, true)])]);
    listening(&n1, 1).await;
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    exchange(&client, 31, b"who?").await;

    let mut leaving = endpoint("n1", first, false);
    leaving.endpoint.leaving = true;
    for endpoints in [vec![leaving.clone()], vec![leaving, endpoint("n1", second, true)]] {
        world.publish(&[service(31, Udp, &endpoints)]);
        for _ in 0..10 {
            assert_eq!(exchange(&client, 31, b"who?").await, format!("{first} who?").into_bytes());
        }
    }
    world.publish(&[service(31, Udp, &[endpoint("n1", first, false), endpoint("n1", second, true)])]);
    let expected = format!("{second} who?").into_bytes();
    // One sent while the old session ends may be lost with it.
    let again = || tokio::time::timeout(Duration::from_millis(100), exchange(&client, 31, b"who?"));
    soon(async { while again().await.as_ref() != Ok(&expected) {} }).await;
}

#[tokio::test]
async fn a_client_that_asks_from_ever_new_ports_keeps_no_other_from_a_service() {
    let world = World::with(|limits| limits.sessions_per_service = 4);
    let n1 = world.node("n1");
    world.publish(&[service(40, Udp, &[endpoint("n1", udp_echo().await, true)])]);
    listening(&n1, 1).await;
    let mut asked = Vec::new();
    for _ in 0..4 {
        let port = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        exchange(&port, 40, b"who?").await;
        asked.push(port);
    }
    let other = UdpSocket::bind("127.0.0.2:0").await.unwrap();
    assert!(exchange(&other, 40, b"and I?").await.ends_with(b"and I?"));
}

#[tokio::test]
async fn everything_stops_at_the_token() {
    let world = World::new();
    let (n1, _n2) = (world.node("n1"), world.far_node("n2"));
    let both = [endpoint("n2", echo().await, true)];
    world.publish(&[service(20, Tcp, &both), service(20, Udp, &both)]);
    listening(&n1, 2).await;
    let (mut stream, _) = greeted(address(20)).await.unwrap();
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.send_to(b"x", address(20)).await.unwrap();
    world.shutdown.cancel();
    world.tasks.close();
    soon(world.tasks.wait()).await;
    assert_eq!(soon(stream.read(&mut [0; 8])).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    assert_eq!(greeted(address(20)).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

fn flow(endpoint: std::net::SocketAddrV4) -> Flow {
    let source: SocketAddr = "127.0.0.1:40000".parse().unwrap();
    Flow { id: 1, source, namespace: "shop".into(), service: "web".into(), port: 8080, endpoint }
}

/// What a node answers to a stream of another; the stream lasts as long as what is returned with it.
async fn asked(node: &Traffic, caller: &str, header: Header) -> (Status, (Sender, Receiver)) {
    let ((mut send, far_receive), (far_send, mut receive)) = (pipe(), pipe());
    let (node, caller) = (node.clone(), caller.to_owned());
    TaskTracker::new().spawn(async move { node.accept(&caller, far_send, far_receive).await.ok() });
    header::write(&mut send, &header).await.unwrap();
    let status = soon(receive.read_u8()).await.unwrap();
    (Status::from_byte(status), (send, receive))
}

/// Sends a datagram to the service, and returns what comes back.
async fn exchange(client: &UdpSocket, test: u8, said: &[u8]) -> Vec<u8> {
    client.send_to(said, address(test)).await.unwrap();
    let mut buffer = vec![0; 65536];
    let (length, from) = soon(client.recv_from(&mut buffer)).await.unwrap();
    assert_eq!(from, SocketAddr::V4(address(test)), "answers come from the address that was asked");
    buffer.truncate(length);
    buffer
}
