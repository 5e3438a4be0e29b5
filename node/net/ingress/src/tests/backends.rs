//! Tests of the proxy's side towards backends: HTTP/2 isolation, lost endpoints, unusual responses
//! and cookie affinity.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt as _, Empty, StreamBody, combinators::BoxBody};
use hyper::{
    Method, Request, Response,
    body::{Frame, Incoming},
    client, server,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_objects::kinds::Kind;
use quorate_proto::{clock::Clock, kv::txn::Txn, testing::FakeClock};
use quorate_routing::ingress::{BackendProtocol, builtin_class};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket, TcpStream},
    task::JoinHandle,
    time::{self, timeout},
};
use tokio_util::task::TaskTracker;

use super::{DEADLINE, Fixture, Plaintext, header, ingress, listen, read_to_close, status};
use crate::{
    body::RequestBody,
    upstream::{Address, Addresses, Backend, Dialer, Lease, UpstreamError},
};

const NO_CONTENT: &[u8] = b"HTTP/1.1 204 No Content\r\n\r\n";
const HALF_A_DOWNLOAD: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nab";
/// Longer than the grace period of a removed endpoint.
const LONG_PAUSE: Duration = Duration::from_secs(60);
/// As long as a daemon restart, and longer than three connect timeouts.
const SHORT_PAUSE: Duration = Duration::from_secs(10);

impl Fixture {
    /// Routes all requests to the Service `a`, and returns the listener of its only pod.
    pub(super) async fn route_to_raw_pod(&mut self, annotations: &[(&str, &str)]) -> TcpListener {
        let (listener, address) = listen().await;
        self.add_endpoint("a", address.port());
        self.put(ingress("web", annotations, &[["", "Prefix", "/", "a"]]));
        listener
    }

    /// Deletes the pod of the Service `a` that has a listener.
    pub(super) fn delete_raw_pod(&mut self, listener: &TcpListener) {
        let name = format!("a-{}", listener.local_addr().unwrap().port());
        let key = Kind::from_type_meta("v1", "Pod").unwrap().key(Some("default"), &name).unwrap();
        self.snapshot.commit(&Txn::new().delete(key)).unwrap();
        // Any write publishes the snapshot.
        self.put(builtin_class());
    }
}

/// Reads a request header.
async fn read_request(stream: &mut TcpStream) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(timeout(DEADLINE, stream.read_u8()).await.unwrap().unwrap().into());
    }
    head
}

/// Accepts a connection, and returns it with the header of its first request.
pub(super) async fn accept_request(listener: &TcpListener) -> (TcpStream, String) {
    let (mut stream, _) = timeout(DEADLINE, listener.accept()).await.unwrap().unwrap();
    let head = read_request(&mut stream).await;
    (stream, head)
}

/// Runs all timers of a period at once.
async fn skip(period: Duration) {
    time::pause();
    time::sleep(period).await;
    time::resume();
}

type Outcome = Result<(Response<Incoming>, Lease), UpstreamError>;

/// A backend without the rest of the proxy, whose endpoints and clock a test controls.
struct Upstream {
    backend: Arc<Backend>,
    dialer: Arc<Dialer>,
    clock: Arc<FakeClock>,
}

impl Upstream {
    fn new(pod: &TcpListener) -> Self {
        let clock = Arc::new(FakeClock::default());
        let dialer = Dialer {
            tls: Arc::new(Plaintext),
            clock: Arc::clone(&clock) as Arc<dyn Clock>,
            tasks: TaskTracker::new(),
            snapshot: ArcSwap::default(),
            keep_alive_seconds: quorate_routing::network_settings::MAX_KEEP_ALIVE_SECONDS.into(),
        };
        let backend = Arc::new(Backend::new(BackendProtocol::default(), None));
        let upstream = Self { backend, dialer: Arc::new(dialer), clock };
        upstream.set_pods(&[pod], &[]);
        upstream
    }

    fn set_pods(&self, active: &[&TcpListener], draining: &[&TcpListener]) {
        fn addresses(pods: &[&TcpListener]) -> Vec<Address> {
            pods.iter().map(|pod| Address::Pod(pod.local_addr().unwrap())).collect()
        }
        self.backend.set_addresses(Addresses {
            active: addresses(active),
            draining: addresses(draining),
            ..Addresses::default()
        });
    }

    fn start(&self, method: Method) -> JoinHandle<Outcome> {
        let backend = Arc::clone(&self.backend);
        let dialer = Arc::clone(&self.dialer);
        let mut request = Request::new(RequestBody::default());
        *request.method_mut() = method;
        self.dialer.tasks.spawn(async move { backend.send(request, None, &dialer).await })
    }
}

async fn finish(request: JoinHandle<Outcome>) -> Outcome {
    timeout(DEADLINE, request).await.unwrap().unwrap()
}

/// Returns a listener that drops SYNs because its queue is full, with the queued connections.
async fn unreachable_pod() -> (TcpListener, Vec<TcpStream>) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let listener = socket.listen(1).unwrap();
    // Linux queues one connection more than the backlog.
    let mut queued = Vec::new();
    for _ in 0..2 {
        queued.push(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
    }
    (listener, queued)
}

/// Serves HTTP/2 with two streams per connection. `/feed` sends without end, `/watch` sends one
/// message and stays open, and any other path sends one message.
async fn serve_streams(listener: TcpListener, tasks: TaskTracker) {
    while let Ok((socket, peer)) = listener.accept().await {
        let service = service_fn(move |request: Request<Incoming>| {
            std::future::ready(Ok::<_, !>(stream_response(request.uri().path(), peer)))
        });
        let mut builder = server::conn::http2::Builder::new(TokioExecutor::new());
        builder.max_concurrent_streams(2_u32);
        tasks.spawn(builder.serve_connection(TokioIo::new(socket), service));
    }
}

fn stream_response(path: &str, peer: SocketAddr) -> Response<BoxBody<Bytes, !>> {
    fn message() -> Result<Frame<Bytes>, !> {
        Ok(Frame::data(Bytes::from_static(&[0; 16 << 10])))
    }
    let body = match path {
        "/feed" => BoxBody::new(StreamBody::new(stream::repeat_with(message))),
        "/watch" => {
            let messages = futures_util::StreamExt::chain(stream::iter([message()]), stream::pending());
            BoxBody::new(StreamBody::new(messages))
        }
        _ => BoxBody::new(StreamBody::new(stream::iter([message()]))),
    };
    Response::builder().header("x-peer", peer.port()).body(body).unwrap()
}

type GrpcClient = client::conn::http2::SendRequest<Empty<Bytes>>;

async fn grpc_fixture() -> Fixture {
    let mut fixture = Fixture::start().await;
    let pod = fixture.route_to_raw_pod(&[("backend-protocol", "GRPC")]).await;
    fixture.tasks.spawn(serve_streams(pod, fixture.tasks.clone()));
    fixture
}

/// Connects a client whose unread streams cannot fill its own connection window.
async fn grpc_client(fixture: &Fixture) -> GrpcClient {
    let mut builder = client::conn::http2::Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(65_535_u32);
    let (sender, connection) = builder.handshake(TokioIo::new(fixture.connect().await)).await.unwrap();
    fixture.tasks.spawn(connection);
    sender
}

/// Returns the response once its first message has arrived, and reads no further.
async fn call(client: &mut GrpcClient, path: &str) -> Response<Incoming> {
    let request = Request::post(format!("http://shop.test{path}")).body(Empty::new()).unwrap();
    let mut response = timeout(DEADLINE, client.send_request(request)).await.unwrap().unwrap();
    assert_eq!(response.status(), 200);
    assert!(timeout(DEADLINE, response.body_mut().frame()).await.unwrap().unwrap().unwrap().is_data());
    response
}

#[tokio::test]
async fn grpc_clients_that_stop_reading_do_not_stall_others() {
    let fixture = grpc_fixture().await;
    let mut stalled = Vec::new();
    for _ in 0..4 {
        let mut client = grpc_client(&fixture).await;
        let response = call(&mut client, "/feed").await;
        stalled.push((client, response));
    }
    let mut client = grpc_client(&fixture).await;
    let mut feed = call(&mut client, "/feed").await;
    for _ in 0..500 {
        assert!(timeout(DEADLINE, feed.body_mut().frame()).await.unwrap().unwrap().unwrap().is_data());
    }
}

#[tokio::test]
async fn grpc_streams_beyond_the_limit_of_the_backend_are_served() {
    let fixture = grpc_fixture().await;
    let mut client = grpc_client(&fixture).await;
    let mut watches = Vec::new();
    for _ in 0..10 {
        watches.push(call(&mut client, "/watch").await);
    }
    let connections: BTreeSet<_> = watches.iter().map(|watch| watch.headers()["x-peer"].as_bytes()).collect();
    assert_eq!(connections.len(), 10);
}

#[tokio::test]
async fn idle_grpc_connection_is_reused_by_the_next_client() {
    let fixture = grpc_fixture().await;
    let mut connections = BTreeSet::new();
    for _ in 0..4 {
        let mut client = grpc_client(&fixture).await;
        let response = call(&mut client, "/get").await;
        connections.insert(response.headers()["x-peer"].as_bytes().to_vec());
        timeout(DEADLINE, response.into_body().collect()).await.unwrap().unwrap();
    }
    assert_eq!(connections.len(), 1);
}

#[tokio::test]
async fn idle_connection_is_closed_by_the_second_sweep() {
    let (pod, _) = listen().await;
    let upstream = Upstream::new(&pod);
    let request = upstream.start(Method::GET);
    let (mut server, _) = accept_request(&pod).await;
    server.write_all(NO_CONTENT).await.unwrap();
    drop(finish(request).await.unwrap());
    upstream.backend.close_idle();
    upstream.backend.close_idle();
    assert_eq!(read_to_close(&mut server).await, "");
}

#[tokio::test]
async fn waiting_get_moves_to_another_replica_when_its_pod_is_lost() {
    let mut fixture = Fixture::start().await;
    let pod = fixture.route_to_raw_pod(&[]).await;
    let mut client = fixture.connect().await;
    client.write_all(b"GET / HTTP/1.0\r\nHost: shop.test\r\napi_KEY: 1\r\n\r\n").await.unwrap();
    let _silent = accept_request(&pod).await;
    let (replica, address) = listen().await;
    fixture.add_endpoint("a", address.port());
    fixture.delete_raw_pod(&pod);
    let (mut server, head) = accept_request(&replica).await;
    assert!(head.contains("\r\napi_KEY: 1\r\n"), "{head}");
    server.write_all(NO_CONTENT).await.unwrap();
    assert_eq!(status(&read_to_close(&mut client).await), "204");
}

#[tokio::test]
async fn waiting_post_and_open_response_of_a_lost_pod_end_without_a_retry() {
    let (pod, _) = listen().await;
    let upstream = Upstream::new(&pod);
    let post = upstream.start(Method::POST);
    let _silent = accept_request(&pod).await;
    let download = upstream.start(Method::GET);
    let (mut server, _) = accept_request(&pod).await;
    server.write_all(HALF_A_DOWNLOAD).await.unwrap();
    let (response, _lease) = finish(download).await.unwrap();
    let (replica, _) = listen().await;
    upstream.set_pods(&[&replica], &[]);
    let body = upstream.dialer.tasks.spawn(response.into_body().collect());
    skip(LONG_PAUSE).await;
    assert!(matches!(finish(post).await, Err(UpstreamError::Request(..))));
    assert!(timeout(DEADLINE, body).await.unwrap().unwrap().is_err());
}

#[tokio::test]
async fn draining_pod_finishes_its_request_and_keeps_no_connection() {
    let (pod, _) = listen().await;
    let upstream = Upstream::new(&pod);
    let request = upstream.start(Method::GET);
    let (mut server, _) = accept_request(&pod).await;
    let (replica, _) = listen().await;
    upstream.set_pods(&[&replica], &[&pod]);
    skip(LONG_PAUSE).await;
    server.write_all(NO_CONTENT).await.unwrap();
    assert_eq!(finish(request).await.unwrap().0.status(), 204);
    assert_eq!(read_to_close(&mut server).await, "");
}

#[tokio::test]
async fn requests_of_the_only_replica_survive_a_short_removal() {
    let (pod, _) = listen().await;
    let upstream = Upstream::new(&pod);
    let waiting = upstream.start(Method::GET);
    let (mut slow_server, _) = accept_request(&pod).await;
    let download = upstream.start(Method::GET);
    let (mut server, _) = accept_request(&pod).await;
    server.write_all(HALF_A_DOWNLOAD).await.unwrap();
    let (response, _lease) = finish(download).await.unwrap();
    let body = upstream.dialer.tasks.spawn(response.into_body().collect());
    upstream.set_pods(&[], &[]);
    skip(SHORT_PAUSE).await;
    upstream.set_pods(&[&pod], &[]);
    skip(LONG_PAUSE).await;
    server.write_all(b"cd").await.unwrap();
    assert_eq!(timeout(DEADLINE, body).await.unwrap().unwrap().unwrap().to_bytes(), "abcd");
    slow_server.write_all(NO_CONTENT).await.unwrap();
    assert_eq!(finish(waiting).await.unwrap().0.status(), 204);
}

#[tokio::test]
async fn download_survives_the_end_of_its_backend() {
    let (pod, _) = listen().await;
    let upstream = Upstream::new(&pod);
    let download = upstream.start(Method::GET);
    let (mut server, _) = accept_request(&pod).await;
    server.write_all(HALF_A_DOWNLOAD).await.unwrap();
    let (response, _lease) = finish(download).await.unwrap();
    // This is what happens when the Ingress is switched to another Service.
    drop(upstream);
    skip(LONG_PAUSE).await;
    server.write_all(b"cd").await.unwrap();
    assert_eq!(timeout(DEADLINE, response.into_body().collect()).await.unwrap().unwrap().to_bytes(), "abcd");
}

#[tokio::test]
async fn request_waits_for_an_unreachable_pod() {
    let (pod, queued) = unreachable_pod().await;
    let upstream = Upstream::new(&pod);
    let request = upstream.start(Method::POST);
    skip(SHORT_PAUSE).await;
    upstream.set_pods(&[], &[]);
    skip(SHORT_PAUSE).await;
    for _ in &queued {
        pod.accept().await.unwrap();
    }
    upstream.set_pods(&[&pod], &[]);
    let (mut server, _) = accept_request(&pod).await;
    server.write_all(NO_CONTENT).await.unwrap();
    assert_eq!(finish(request).await.unwrap().0.status(), 204);
}

#[tokio::test]
async fn request_gives_up_on_a_pod_that_stays_unreachable() {
    let (pod, _queued) = unreachable_pod().await;
    let upstream = Upstream::new(&pod);
    let request = upstream.start(Method::GET);
    skip(SHORT_PAUSE).await;
    upstream.clock.advance(LONG_PAUSE);
    skip(SHORT_PAUSE).await;
    assert!(matches!(finish(request).await, Err(UpstreamError::Connect(..))));
}

/// Returns what a client receives if the backend sends `response`.
async fn relay(response: &str) -> String {
    let mut fixture = Fixture::start().await;
    let pod = fixture.route_to_raw_pod(&[]).await;
    let serve = async { accept_request(&pod).await.0.write_all(response.as_bytes()).await.unwrap() };
    let ((), received) = tokio::join!(serve, fixture.get_with("shop.test", "/", ""));
    received
}

#[tokio::test]
async fn response_may_have_hundreds_of_headers_and_keeps_their_case() {
    let cookies = "Set-Cookie: c=1\r\n".repeat(500);
    let token = "x".repeat(30_000);
    let response = relay(&format!("HTTP/1.1 200 OK\r\nETag: a\r\napi_KEY: {token}\r\n{cookies}\r\nbody")).await;
    assert_eq!(status(&response), "200");
    assert_eq!(response.matches("Set-Cookie: c=1\r\n").count(), 500);
    assert!(response.contains("\r\nETag: a\r\n"));
    assert!(response.contains(&format!("\r\napi_KEY: {token}\r\n")));
}

#[tokio::test]
async fn sloppy_response_headers_are_accepted() {
    for head in [
        "HTTP/1.1 200\r\nX-Note: a b\r\n\r\n",
        "HTTP/1.1 200 OK\nX-Note: a b\n\n",
        "HTTP/1.1 200 OK\r\nX-Note : a b\r\n\r\n",
        "HTTP/1.1 200 OK\r\nX-Note: a\r\n b\r\n\r\n",
        "HTTP/1.1 200 OK\r\nno-colon\r\nOdd/Name: 1\r\nX-Note: a b\r\n\r\n",
        "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\nX-Note: a b\r\n\r\n",
    ] {
        let response = relay(head).await;
        assert_eq!(header(&response, "x-note"), Some("a b"), "{head:?} gave {response}");
    }
}

async fn sticky_fixture() -> Fixture {
    let mut fixture = Fixture::start().await;
    fixture.add_backend("a").await;
    fixture.add_backend("a").await;
    fixture.put(ingress("web", &[("affinity", "cookie")], &[["", "Prefix", "/", "a"]]));
    fixture
}

/// Sends a request with a cookie, and returns the new cookie, if any.
async fn visit(fixture: &Fixture, cookie: &str) -> Option<String> {
    let response = fixture.get_with("shop.test", "/", &format!("Cookie: theme=dark; {cookie}\r\n")).await;
    assert_eq!(status(&response), "200");
    header(&response, "set-cookie")?.split(';').next().map(str::to_owned)
}

#[tokio::test]
async fn sessions_are_spread_and_stay_on_their_pod_when_the_service_scales() {
    let mut fixture = sticky_fixture().await;
    let first = visit(&fixture, "other=1").await.unwrap();
    assert_eq!(visit(&fixture, &first).await, None);
    let second = visit(&fixture, "INGRESSCOOKIE=unknown").await.unwrap();
    assert_ne!(first, second);
    for _ in 0..4 {
        fixture.add_backend("a").await;
        assert_eq!(visit(&fixture, &first).await, None);
        assert_eq!(visit(&fixture, &second).await, None);
    }
}

#[tokio::test]
async fn session_moves_when_its_pod_fails() {
    let mut fixture = Fixture::start().await;
    let pod = fixture.route_to_raw_pod(&[("affinity", "cookie")]).await;
    let key = crate::affinity::key(&pod.local_addr().unwrap().to_string());
    fixture.add_backend("a").await;
    fixture.tasks.spawn(async move {
        loop {
            drop(pod.accept().await.unwrap());
        }
    });
    let old = format!("INGRESSCOOKIE={key}");
    let new = visit(&fixture, &old).await.unwrap();
    assert_ne!(new, old);
    assert_eq!(visit(&fixture, &new).await, None);
}

#[tokio::test]
async fn request_body_does_not_double_the_read_timeout() {
    let mut fixture = Fixture::start().await;
    let pod = fixture.route_to_raw_pod(&[("proxy-read-timeout", "100")]).await;
    let mut client = fixture.connect().await;
    client.write_all(b"POST / HTTP/1.0\r\nContent-Length: 2\r\n\r\nab").await.unwrap();
    let _silent = accept_request(&pod).await;
    skip(Duration::from_secs(120)).await;
    assert_eq!(status(&read_to_close(&mut client).await), "504");
}

#[tokio::test]
async fn request_to_a_compose_service_waits_for_its_next_pod_but_not_for_one_that_stays_down() {
    let (pod, address) = listen().await;
    let upstream = Upstream::new(&pod);
    let set =
        |active| upstream.backend.set_addresses(Addresses { active, holds_requests: true, ..Addresses::default() });
    set(Vec::new());
    let held = upstream.start(Method::POST);
    skip(Duration::from_secs(1)).await;
    assert!(!held.is_finished());
    set(vec![Address::Pod(address)]);
    accept_request(&pod).await.0.write_all(NO_CONTENT).await.unwrap();
    assert_eq!(finish(held).await.unwrap().0.status(), 204);

    set(Vec::new());
    let held = upstream.start(Method::GET);
    skip(Duration::from_secs(1)).await;
    upstream.clock.advance(SHORT_PAUSE);
    // The clock stands still, so the second one can only end without a hold.
    for request in [held, upstream.start(Method::GET)] {
        assert!(matches!(finish(request).await, Err(UpstreamError::NoEndpoints)));
    }
}
