use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query},
    rr::{Name, RData, Record, RecordType},
};
use quorate_proto::testing::{ConstantRandom, FakeClock};
use quorate_routing::endpoints::{Endpoint, ServiceAddress};
use quorate_task::TaskRegistry;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UdpSocket},
    time::timeout,
};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};
use tracing::{Event, Level, Metadata, Subscriber, span};

use super::*;
use crate::{
    answer::tests::{pod, service, settings},
    server,
    zone::Sources,
};

/// Upper bound for any wait in these tests. Reaching it fails the test.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn config(settings: Arc<Settings>, upstreams: &[SocketAddr]) -> Config {
    Config {
        settings,
        listen: vec!["127.53.0.1:0".parse().unwrap()],
        published: None,
        upstreams: upstreams.to_vec(),
        clients: vec![],
        limits: Limits::default(),
        task_registry: TaskRegistry::default(),
    }
}

fn start(config: Config) -> (Responder, DropGuard) {
    let shutdown = CancellationToken::new();
    let responder = server::start(config, &ConstantRandom(7), &TaskTracker::new(), &shutdown).unwrap();
    (responder, shutdown.drop_guard())
}

fn build_zone(settings: &Arc<Settings>, web: [u8; 4]) -> Arc<Zone> {
    let many: Vec<Endpoint> = (0..200).map(|last| pod("n2", [10, 214, 2, last], true, None)).collect();
    let services = [
        service("web", ServiceAddress::Cluster(web.into()), &[]),
        service("many", ServiceAddress::Headless, &many),
        service("out", ServiceAddress::Name("web.shop.svc.example.com".into()), &[]),
    ];
    Arc::new(Zone::build(settings, &Sources { services: &services.map(Arc::new), ..Sources::default() }, 1))
}

/// Starts a responder with a test zone. It runs until the guard is dropped.
pub(crate) fn start_with_zone(upstreams: &[SocketAddr]) -> (Responder, DropGuard) {
    let (responder, guard) = start(config(settings(), upstreams));
    responder.publish(build_zone(&settings(), [10, 213, 0, 20]));
    (responder, guard)
}

/// Starts a second responder with a different zone, to act as an upstream server.
fn start_upstream() -> (Responder, DropGuard) {
    let range = |second| Ipv4Net::new_assert([10, second, 0, 0].into(), 16);
    let settings = Settings::new("example.com", range(1), range(2), [10, 1, 0, 10].into(), "other").unwrap();
    let settings = Arc::new(settings);
    let (responder, guard) = start(config(Arc::clone(&settings), &[]));
    responder.publish(build_zone(&settings, [192, 0, 2, 80]));
    (responder, guard)
}

pub(crate) fn build_query(name: &str) -> Message {
    let mut message = Message::query();
    message.metadata.id = 99;
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    message
}

async fn over_udp_raw(responder: &Responder, bytes: &[u8]) -> Vec<u8> {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(responder.addresses()[0]).await.unwrap();
    socket.send(bytes).await.unwrap();
    let mut buffer = vec![0; 65536];
    let length = timeout(TEST_TIMEOUT, socket.recv(&mut buffer)).await.unwrap().unwrap();
    buffer.truncate(length);
    buffer
}

pub(crate) async fn over_udp(responder: &Responder, message: &Message) -> Message {
    Message::from_vec(&over_udp_raw(responder, &message.to_vec().unwrap()).await).unwrap()
}

/// Returns `true` if a cluster name resolves over UDP.
pub(crate) async fn resolves_over_udp(responder: &Responder) -> bool {
    !addresses(&over_udp(responder, &build_query("web.shop.svc.cluster.local.")).await).is_empty()
}

pub(crate) async fn over_tcp(responder: &Responder, messages: &[Message]) -> Vec<Message> {
    over_tcp_each(responder, messages, messages.len()).await
}

/// Sends `messages` on one connection and reads `expected` responses.
async fn over_tcp_each(responder: &Responder, messages: &[Message], expected: usize) -> Vec<Message> {
    let mut stream = TcpStream::connect(responder.addresses()[0]).await.unwrap();
    let mut responses = Vec::new();
    for message in messages {
        let bytes = message.to_vec().unwrap();
        stream.write_u16(u16::try_from(bytes.len()).unwrap()).await.unwrap();
        stream.write_all(&bytes).await.unwrap();
    }
    for _ in 0..expected {
        let mut bytes = vec![0; usize::from(timeout(TEST_TIMEOUT, stream.read_u16()).await.unwrap().unwrap())];
        stream.read_exact(&mut bytes).await.unwrap();
        responses.push(Message::from_vec(&bytes).unwrap());
    }
    responses
}

fn addresses(message: &Message) -> Vec<String> {
    let to_text = |data: &RData| data.ip_addr().map(|address| address.to_string());
    message.answers.iter().filter_map(|record| to_text(&record.data)).collect()
}

#[tokio::test]
async fn service_resolves_over_udp_and_tcp() {
    let (responder, _guard) = start_with_zone(&[]);
    let mut responses =
        over_tcp(&responder, &[build_query("web.shop.svc.cluster.local."), build_query("Web.shop.svc.cluster.local.")])
            .await;
    responses.push(over_udp(&responder, &build_query("web.shop.svc.cluster.local.")).await);
    for response in &responses {
        assert_eq!(addresses(response), ["10.213.0.20"]);
        assert_eq!(response.metadata.id, 99);
        assert!(response.metadata.authoritative && response.metadata.recursion_desired);
    }
    assert_eq!(responses[1].answers[0].name.to_ascii(), "Web.shop.svc.cluster.local.", "the query's case is preserved");
}

#[tokio::test]
async fn published_zone_applies_to_next_query() {
    let (responder, _guard) = start(config(settings(), &[]));
    let request = build_query("web.shop.svc.cluster.local.");
    assert_eq!(over_udp(&responder, &request).await.metadata.response_code, ResponseCode::ServFail);
    for last in [20, 21, 22] {
        responder.publish(build_zone(&settings(), [10, 213, 0, last]));
        assert_eq!(addresses(&over_udp(&responder, &request).await), [format!("10.213.0.{last}")]);
    }
}

#[tokio::test]
async fn large_response_is_truncated_over_udp_only() {
    let (responder, _guard) = start_with_zone(&[]);
    let plain = build_query("many.shop.svc.cluster.local.");
    let mut with_edns = plain.clone();
    let mut edns = Edns::new();
    edns.set_max_payload(4096);
    with_edns.set_edns(edns);

    let truncated = over_udp_raw(&responder, &plain.to_vec().unwrap()).await;
    assert!(truncated.len() <= 512, "{}", truncated.len());
    let truncated = Message::from_vec(&truncated).unwrap();
    assert!(truncated.metadata.truncation && truncated.answers.len() > 20 && truncated.edns.is_none());

    let truncated = over_udp_raw(&responder, &with_edns.to_vec().unwrap()).await;
    assert!(truncated.len() > 1000 && truncated.len() <= 1232, "{}", truncated.len());
    let truncated = Message::from_vec(&truncated).unwrap();
    assert!(truncated.metadata.truncation && truncated.edns.is_some(), "a truncated response retains EDNS");

    let complete = over_tcp(&responder, &[plain]).await;
    assert!(!complete[0].metadata.truncation);
    assert_eq!(complete[0].answers.len(), 200);
}

#[tokio::test]
async fn invalid_messages_get_an_error_or_are_dropped() {
    let (responder, _guard) = start_with_zone(&[]);
    let source = "10.214.1.5:4000".parse().unwrap();
    let good = build_query("web.shop.svc.cluster.local.");
    let with = |change: &dyn Fn(&mut Message)| {
        let mut message = good.clone();
        change(&mut message);
        message.to_vec().unwrap()
    };
    let mut many = good.to_vec().unwrap();
    many[4..6].copy_from_slice(&u16::MAX.to_be_bytes());
    let mut truncated = good.to_vec().unwrap();
    truncated.truncate(20);
    let coded = [
        (with(&|message| message.metadata.op_code = OpCode::Update), ResponseCode::NotImp),
        (with(&|message| message.metadata.op_code = OpCode::Notify), ResponseCode::NotImp),
        (with(&|message| message.queries.clear()), ResponseCode::FormErr),
        (with(&|message| message.queries.push(message.queries[0].clone())), ResponseCode::FormErr),
        (many, ResponseCode::FormErr),
        (truncated, ResponseCode::FormErr),
    ];
    for (bytes, code) in coded {
        let direct = responder.handle_message(&bytes, Transport::Quic, source).await.unwrap();
        for response in [direct.to_vec(), over_udp_raw(&responder, &bytes).await] {
            let response = Message::from_vec(&response).unwrap();
            assert_eq!((response.metadata.id, response.metadata.response_code), (99, code));
        }
    }
    let reply = with(&|message| message.metadata.message_type = MessageType::Response);
    for silent in [&reply[..], &[], &[7; 11]] {
        assert_eq!(responder.handle_message(silent, Transport::Quic, source).await, None);
    }
}

#[tokio::test]
async fn responses_are_dropped() {
    let (responder, _guard) = start_with_zone(&[]);
    let mut response = build_query("web.shop.svc.cluster.local.");
    response.metadata.message_type = MessageType::Response;
    let mut after = build_query("web.shop.svc.cluster.local.");
    after.metadata.id = 100;
    let responses = over_tcp_each(&responder, &[response, after], 1).await;
    assert_eq!(
        responses[0].metadata.id, 100,
        "queries on a connection are served in order, and the first message is dropped"
    );
}

#[tokio::test(start_paused = true)]
async fn idle_tcp_connection_is_closed() {
    let (responder, _guard) = start_with_zone(&[]);
    let mut stream = TcpStream::connect(responder.addresses()[0]).await.unwrap();
    let bytes = build_query("web.shop.svc.cluster.local.").to_vec().unwrap();
    stream.write_u16(u16::try_from(bytes.len()).unwrap()).await.unwrap();
    stream.write_all(&bytes).await.unwrap();
    let mut response = vec![0; usize::from(stream.read_u16().await.unwrap())];
    stream.read_exact(&mut response).await.unwrap();
    let end = timeout(TEST_TIMEOUT, stream.read(&mut [0; 1])).await.unwrap().unwrap();
    assert_eq!(end, 0);
}

#[tokio::test]
async fn mutated_messages_do_not_crash_the_server() {
    let (responder, _guard) = start_with_zone(&[]);
    let good = build_query("web.shop.svc.cluster.local.").to_vec().unwrap();
    let numbers = ShuffleRng::new(1);
    for _ in 0..20_000 {
        let mut bytes = good.clone();
        for _ in 0..=numbers.next_u64() % 4 {
            let at = usize::try_from(numbers.next_u64()).unwrap_or_default() % bytes.len();
            bytes[at] = numbers.next_u64().to_le_bytes()[0];
        }
        // The calls only have to return, also for a source that is not allowed to trigger
        // forwarding.
        responder.handle_message(&bytes, Transport::Udp, "192.0.2.1:53".parse().unwrap()).await;
        responder.handle_message(&bytes, Transport::Tcp, "10.214.1.5:53".parse().unwrap()).await;
    }
}

#[tokio::test]
async fn unknown_edns_version_gets_badvers() {
    let (responder, _guard) = start_with_zone(&[]);
    let mut message = build_query("web.shop.svc.cluster.local.");
    let mut edns = Edns::new();
    edns.set_version(9);
    message.set_edns(edns);
    let response = over_udp(&responder, &message).await;
    // `BADVERS` and `BADSIG` share code 16 (RFC 6895 §2.3).
    assert_eq!(u16::from(response.metadata.response_code), u16::from(ResponseCode::BADVERS));
    assert_eq!((response.edns.map(|edns| edns.version()), response.answers.len()), (Some(0), 0));
}

#[tokio::test]
async fn external_names_are_forwarded_and_cached() {
    let (upstream, upstream_guard) = start_upstream();
    let (local, _guard) = start_with_zone(upstream.addresses());
    let response = over_udp(&local, &build_query("web.shop.svc.example.com.")).await;
    assert_eq!(addresses(&response), ["192.0.2.80"]);
    assert!(!response.metadata.authoritative && response.metadata.recursion_available);
    let missing = over_udp(&local, &build_query("missing.example.com.")).await;
    assert_eq!((missing.metadata.response_code, missing.authorities.len()), (ResponseCode::NXDomain, 1));
    // An ExternalName service resolves to its target in a single response.
    let alias = over_udp(&local, &build_query("out.shop.svc.cluster.local.")).await;
    assert_eq!((alias.answers.len(), addresses(&alias)), (2, vec!["192.0.2.80".to_owned()]));

    drop(upstream_guard);
    let gone = async {
        while UdpSocket::bind(upstream.addresses()[0]).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    timeout(TEST_TIMEOUT, gone).await.unwrap();
    assert_eq!(addresses(&over_udp(&local, &build_query("web.shop.svc.example.com.")).await), ["192.0.2.80"]);
}

/// Acts as a slow upstream server that returns an address for every name.
async fn respond_slowly(resolver: &UdpSocket) {
    let mut buffer = [0; 512];
    loop {
        let (length, client) = resolver.recv_from(&mut buffer).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
        let mut message = Message::from_vec(&buffer[..length]).unwrap();
        message.metadata.message_type = MessageType::Response;
        let address = RData::A(std::net::Ipv4Addr::new(192, 0, 2, 53).into());
        message.answers.push(Record::from_rdata(message.queries[0].name.clone(), 60, address));
        resolver.send_to(&message.to_vec().unwrap(), client).await.unwrap();
    }
}

#[tokio::test]
async fn first_upstream_wins_over_faster_second() {
    let (quick, _upstream_guard) = start_upstream();
    let slow = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (local, _guard) = start_with_zone(&[slow.local_addr().unwrap(), quick.addresses()[0]]);
    let request = build_query("intranet.example.com.");
    tokio::select! {
        response = over_udp(&local, &request) => assert_eq!(addresses(&response), ["192.0.2.53"]),
        () = respond_slowly(&slow) => {}
    }
}

#[tokio::test]
async fn unresponsive_upstream_is_skipped_despite_cache_hits() {
    let (upstream, _upstream_guard) = start_upstream();
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (local, _guard) = start_with_zone(&[silent.local_addr().unwrap(), upstream.addresses()[0]]);
    let cached = build_query("intranet.example.com.");
    tokio::select! {
        response = over_udp(&local, &cached) => assert_eq!(addresses(&response), ["192.0.2.53"]),
        () = respond_slowly(&silent) => {}
    }
    let new = build_query("web.shop.svc.example.com.");
    let meanwhile = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        over_udp(&local, &cached).await
    };
    let (response, _) = tokio::join!(over_udp(&local, &new), meanwhile);
    assert_eq!(addresses(&response), ["192.0.2.80"]);
    let next = build_query("missing.example.com.");
    let response = timeout(Duration::from_secs(1), over_udp(&local, &next)).await.unwrap();
    assert_eq!(response.metadata.response_code, ResponseCode::NXDomain);
}

#[tokio::test]
async fn queries_use_the_latest_upstreams() {
    let (upstream, _upstream_guard) = start_upstream();
    let (local, _guard) = start_with_zone(&[]);
    let request = build_query("web.shop.svc.example.com.");
    assert_eq!(over_udp(&local, &request).await.metadata.response_code, ResponseCode::Refused);
    local.set_upstreams(upstream.addresses());
    assert_eq!(addresses(&over_udp(&local, &request).await), ["192.0.2.80"]);
    local.set_upstreams(local.addresses());
    assert_eq!(
        over_udp(&local, &request).await.metadata.response_code,
        ResponseCode::Refused,
        "the server must not forward to itself"
    );
}

#[tokio::test]
async fn forward_limit_fails_only_external_names() {
    let (upstream, _upstream_guard) = start_upstream();
    let limits = Limits { forwards: 0, ..Limits::default() };
    let (local, _guard) = start(Config { limits, ..config(settings(), upstream.addresses()) });
    local.publish(build_zone(&settings(), [10, 213, 0, 20]));
    let failed = over_udp(&local, &build_query("web.shop.svc.example.com.")).await;
    assert_eq!(failed.metadata.response_code, ResponseCode::ServFail);
    assert_eq!(addresses(&over_udp(&local, &build_query("web.shop.svc.cluster.local.")).await), ["10.213.0.20"]);
}

/// Counts the warnings that this crate logs.
#[derive(Default)]
struct Warnings(AtomicUsize);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN && metadata.target().starts_with("quorate_dns")
    }

    fn event(&self, _: &Event<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

#[tokio::test(start_paused = true)]
async fn overload_warning_is_logged_once_a_minute() {
    let limits = Limits { forwards: 0, ..Limits::default() };
    let (responder, _guard) = start(Config { limits, ..config(settings(), &["127.0.0.1:9".parse().unwrap()]) });
    let request = build_query("www.example.com.").to_vec().unwrap();
    let warnings = Arc::new(Warnings::default());
    let _logged = tracing::subscriber::set_default(Arc::clone(&warnings));
    for minutes in 1..=2 {
        for _ in 0..100 {
            responder.handle_message(&request, Transport::Udp, "10.214.1.5:53".parse().unwrap()).await;
        }
        assert_eq!(warnings.0.load(Ordering::Relaxed), minutes);
        tokio::time::advance(Duration::from_secs(60)).await;
    }
}

#[tokio::test]
async fn one_pod_cannot_exhaust_the_forward_limit() {
    let resolver = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let limits = Limits { forwards: 2, forwards_per_client: 1, ..Limits::default() };
    let (responder, _guard) = start(Config { limits, ..config(settings(), &[resolver.local_addr().unwrap()]) });
    let request = async |pod: [u8; 4], name: &str| {
        responder.handle_message(&build_query(name).to_vec().unwrap(), Transport::Udp, (pod, 9).into()).await
    };
    let (busy, other) = ([10, 214, 1, 5], [10, 214, 1, 6]);
    let queries = async {
        let first = request(busy, "one.example.com.");
        tokio::join!(first, request(busy, "two.example.com."), request(other, "three.example.com."))
    };
    let received = async {
        let mut queries = [0; 512];
        loop {
            let length = resolver.recv(&mut queries).await.unwrap();
            if queries[..length].windows(5).any(|label| label.eq_ignore_ascii_case(b"three")) {
                return;
            }
        }
    };
    tokio::select! {
        () = received => {}
        _ = queries => panic!("the other pod's query was not forwarded"),
    }
}

#[tokio::test]
async fn external_names_are_refused_without_other_upstreams() {
    let (responder, _guard) = start_with_zone(&["10.213.0.10:53".parse().unwrap()]);
    let response = over_udp(&responder, &build_query("www.example.com.")).await;
    assert_eq!(response.metadata.response_code, ResponseCode::Refused);
    assert!(!response.metadata.recursion_available);
}

#[tokio::test]
async fn public_clients_are_refused() {
    let (responder, _guard) = start_with_zone(&[]);
    let request = build_query("web.shop.svc.cluster.local.").to_vec().unwrap();
    let code = async |source: &str| {
        let response = responder
            .handle_message(&request, Transport::Quic, SocketAddr::new(source.parse().unwrap(), 9))
            .await
            .unwrap();
        Message::from_vec(&response).unwrap().metadata.response_code
    };
    for private in
        ["10.214.1.5", "172.17.0.2", "192.168.0.9", "127.0.0.1", "100.64.3.2", "::1", "fd00::7", "::ffff:10.0.0.1"]
    {
        assert_eq!(code(private).await, ResponseCode::NoError, "{private}");
    }
    for public in ["8.8.8.8", "2001:4860:4860::8888", "::ffff:8.8.8.8"] {
        assert_eq!(code(public).await, ResponseCode::Refused, "{public}");
    }
}

#[tokio::test]
async fn port_in_use_error_names_the_address() {
    let (first, _guard) = start_with_zone(&[]);
    let taken = first.addresses()[0];
    let config = Config { listen: vec![taken], ..config(settings(), &[]) };
    let error = server::start(config, &ConstantRandom(7), &TaskTracker::new(), &CancellationToken::new()).unwrap_err();
    assert_eq!(error.to_string(), format!("failed to bind the DNS server to {taken} over UDP"));
    assert_eq!(error.source.kind(), std::io::ErrorKind::AddrInUse);
}

#[tokio::test]
async fn listeners_report_success_without_a_query() {
    let registry = TaskRegistry::new(Arc::new(FakeClock::default()));
    let (_responder, _guard) = start(Config { task_registry: registry.clone(), ..config(settings(), &[]) });
    let reported = async {
        while registry.list().iter().any(|task| task.last_success.is_none()) {
            tokio::task::yield_now().await;
        }
    };
    timeout(TEST_TIMEOUT, reported).await.unwrap();
    let names: Vec<_> = registry.list().iter().map(|task| task.name).collect();
    assert_eq!(names, ["dns_tcp", "dns_udp"]);
}

#[tokio::test]
async fn shutdown_stops_all_tasks() {
    let (tasks, shutdown) = (TaskTracker::new(), CancellationToken::new());
    let responder = server::start(config(settings(), &[]), &ConstantRandom(7), &tasks, &shutdown).unwrap();
    let idle = TcpStream::connect(responder.addresses()[0]).await.unwrap();
    shutdown.cancel();
    tasks.close();
    timeout(TEST_TIMEOUT, tasks.wait()).await.unwrap();
    drop(idle);
}

#[tokio::test]
async fn published_address_resolves_only_cluster_names() {
    let (upstream, _upstream_guard) = start_upstream();
    let published = Some("127.53.0.1:0".parse().unwrap());
    let (responder, _guard) = start(Config { published, ..config(settings(), upstream.addresses()) });
    responder.publish(build_zone(&settings(), [10, 213, 0, 20]));
    responder.set_hosts_file("192.168.1.20 nas");
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(responder.published_address().unwrap()).await.unwrap();
    let outsider = SocketAddr::from(([203, 0, 113, 7], 4000));

    for (name, code, answers) in [
        ("web.shop.svc.cluster.local.", ResponseCode::NoError, 1),
        // Only the CNAME, without the address that it leads to.
        ("out.shop.svc.cluster.local.", ResponseCode::NoError, 1),
        ("web.shop.svc.example.com.", ResponseCode::Refused, 0),
        ("nas.", ResponseCode::Refused, 0),
    ] {
        assert_eq!(addresses(&over_udp(&responder, &build_query(name)).await).len(), 1, "pods resolve {name}");
        let query = build_query(name).to_vec().unwrap();
        socket.send(&query).await.unwrap();
        let mut datagram = vec![0; 4096];
        let length = timeout(TEST_TIMEOUT, socket.recv(&mut datagram)).await.unwrap().unwrap();
        let handled = responder.for_published_address().handle_message(&query, Transport::Tcp, outsider).await.unwrap();
        for bytes in [&datagram[..length], &handled[..]] {
            let response = Message::from_vec(bytes).unwrap();
            assert_eq!((response.metadata.response_code, response.answers.len()), (code, answers), "{name}");
            assert!(!response.metadata.recursion_available, "{name}");
        }
    }
}
