use quorate_proto::{
    ids::RequestId,
    kv::txn::{Document, Revision},
    rpc::{
        streaming::{Connect, StreamKind},
        write::{WriteOperation, WriteRequest},
    },
};

use super::*;

/// The behavior of a fake node.
#[derive(Clone, Copy, PartialEq)]
enum NodeBehavior {
    /// Responds with its own index as the revision.
    Up,
    /// Responds after the given number of milliseconds.
    Slow(u64),
    /// Accepts the request and never responds, as after a power failure.
    Vanished,
    /// Closes the connection without responding.
    Crashed,
    /// Closes the connection after the given number of milliseconds.
    Failing(u64),
    /// Reports that it has no leader after the given number of milliseconds.
    Partitioned(u64),
    /// Does not accept connections.
    Off,
    /// Refuses connections for a transient reason, after the given number of milliseconds.
    Refusing(u64),
    /// Belongs to another cluster.
    OtherCluster,
    /// Accepts the connection, and then rejects the certificate as expired.
    ClockAhead,
}

/// A set of controllable fake nodes that records requests and dials.
#[derive(Default)]
struct FakeCluster {
    nodes: ValueMutex<Vec<NodeBehavior>>,
    requests: ValueMutex<Vec<(usize, Request)>>,
    dialled: ValueMutex<Vec<usize>>,
}

struct FakeNode {
    index: usize,
    cluster: Arc<FakeCluster>,
}

impl FakeNode {
    fn node(&self) -> NodeBehavior {
        self.cluster.nodes.lock()[self.index]
    }
}

#[async_trait]
impl Endpoint for FakeNode {
    fn name(&self) -> &str {
        ["n0", "n1", "n2"][self.index]
    }

    async fn connect(&self) -> Result<Arc<dyn Connection>, ApiError> {
        self.cluster.dialled.lock().push(self.index);
        match self.node() {
            NodeBehavior::Off => {
                sleep(Duration::from_secs(3)).await; // Simulate a handshake timeout.
                Err(dial_timeout_error(self.name()))
            }
            NodeBehavior::Refusing(after) => {
                sleep(Duration::from_millis(after)).await;
                Err(ApiError::new(Reason::Unavailable, CONNECT_FAILED, format!("{}: refused", self.name())))
            }
            NodeBehavior::OtherCluster => {
                Err(ApiError::new(Reason::Unauthorized, CONNECT_FAILED, format!("{}: wrong cluster", self.name())))
            }
            _ => Ok(Arc::new(Self { index: self.index, cluster: Arc::clone(&self.cluster) })),
        }
    }
}

#[async_trait]
impl Connection for FakeNode {
    async fn send(&self, request: &Request) -> Result<ResponseStream, ApiError> {
        self.cluster.requests.lock().push((self.index, request.clone()));
        let objects = Response::Objects { revision: Revision(self.index as u64), objects: Vec::new() };
        Ok(match self.node() {
            NodeBehavior::Up => stream::iter([Ok(objects), Ok(Response::End)]).boxed(),
            NodeBehavior::Slow(after) => {
                let later = stream::once(async move {
                    sleep(Duration::from_millis(after)).await;
                    Ok(objects)
                });
                later.boxed()
            }
            NodeBehavior::Vanished | NodeBehavior::Off | NodeBehavior::Refusing(_) | NodeBehavior::OtherCluster => {
                stream::pending().boxed()
            }
            NodeBehavior::ClockAhead => {
                stream::iter([Err(ApiError::new(Reason::Unauthorized, CONNECT_FAILED, "expired"))]).boxed()
            }
            NodeBehavior::Crashed => stream::iter([Err(connection_lost(&std::io::Error::other("reset")))]).boxed(),
            NodeBehavior::Failing(after) => {
                let later = stream::once(async move {
                    sleep(Duration::from_millis(after)).await;
                    Err(connection_lost(&std::io::Error::other("reset")))
                });
                later.boxed()
            }
            NodeBehavior::Partitioned(after) => {
                let later = stream::once(async move {
                    sleep(Duration::from_millis(after)).await;
                    Ok(Response::Error(ApiError::new(
                        Reason::Unavailable,
                        "failed to read from the store",
                        "there is no leader",
                    )))
                });
                later.boxed()
            }
        })
    }

    async fn connect(&self, request: &Request) -> Result<(InputSender, ResponseStream), ApiError> {
        Ok((InputSender::new(tokio::io::sink()), self.send(request).await?))
    }

    fn is_open(&self) -> bool {
        !matches!(self.node(), NodeBehavior::Crashed | NodeBehavior::ClockAhead)
    }
}

impl FakeCluster {
    fn new(nodes: &[NodeBehavior]) -> Arc<Self> {
        Arc::new(Self { nodes: ValueMutex::new(nodes.to_vec()), ..Self::default() })
    }

    fn client(self: &Arc<Self>) -> Client {
        let count = self.nodes.lock().len();
        self.client_knowing(0..count)
    }

    /// Returns a client that initially knows only the given nodes.
    fn client_knowing(self: &Arc<Self>, known: std::ops::Range<usize>) -> Client {
        let cluster = Arc::clone(self);
        let endpoint = move |index| Arc::new(FakeNode { index, cluster: Arc::clone(&cluster) }) as Arc<dyn Endpoint>;
        let nodes: Vec<_> = known.map(&endpoint).collect();
        let more = move |name: &str| Some(endpoint(name.strip_prefix('n')?.parse().ok()?));
        let nodes = FailoverTransport::new(nodes, Box::new(more), CONNECT_TIMEOUT);
        Client::new(Arc::new(nodes), Arc::new(SystemRandom), Duration::from_secs(30))
    }

    fn set(&self, index: usize, node: NodeBehavior) {
        self.nodes.lock()[index] = node;
    }

    /// Returns the indices of the nodes that received requests, in order.
    fn contacted(&self) -> Vec<usize> {
        self.requests.lock().iter().map(|(index, _)| *index).collect()
    }
}

/// Sends a write. Returns the index of the responding node and the latency in milliseconds.
async fn timed_write(client: &Client) -> (Result<u64, ApiError>, u128) {
    let started = Instant::now();
    let response = client.request(write_request()).await.map(|response| match response {
        Response::Objects { revision, .. } => revision.0,
        other => panic!("{other:?}"),
    });
    (response, started.elapsed().as_millis())
}

fn write_request() -> Request {
    Request::RevokeToken { request: RequestId(7), id: "k".to_owned() }
}

#[tokio::test(start_paused = true)]
async fn unresponsive_node_is_hedged_after_1500_ms() {
    let cluster = FakeCluster::new(&[NodeBehavior::Vanished, NodeBehavior::Up, NodeBehavior::Up]);
    let client = cluster.client();
    let (response, after) = timed_write(&client).await;
    assert_eq!((response, after / 100), (Ok(1), 15));
    // Both nodes received the same request ID, so the write is applied once.
    assert_eq!(*cluster.requests.lock(), [(0, write_request()), (1, write_request())]);

    // The next request goes to the node that responded.
    let (response, after) = timed_write(&client).await;
    assert_eq!((response, after), (Ok(1), 0));
}

#[tokio::test(start_paused = true)]
async fn powered_off_hosts_add_little_latency() {
    let (response, after) =
        timed_write(&FakeCluster::new(&[NodeBehavior::Off, NodeBehavior::Off, NodeBehavior::Up]).client()).await;
    assert_eq!(response, Ok(2));
    assert!(after < 400, "{after} ms");
}

#[tokio::test(start_paused = true)]
async fn slow_node_can_still_win_after_hedging() {
    let cluster = FakeCluster::new(&[NodeBehavior::Slow(5000), NodeBehavior::Vanished, NodeBehavior::Vanished]);
    let (response, after) = timed_write(&cluster.client()).await;
    assert_eq!((response, after / 1000), (Ok(0), 5));
    assert_eq!(cluster.contacted(), [0, 1, 2], "each once");
}

#[tokio::test(start_paused = true)]
async fn crashed_or_partitioned_node_fails_over() {
    for node in [NodeBehavior::Crashed, NodeBehavior::Partitioned(0)] {
        let cluster = FakeCluster::new(&[node, NodeBehavior::Up, NodeBehavior::Up]);
        let (response, after) = timed_write(&cluster.client()).await;
        assert_eq!(response, Ok(1));
        assert!(after < 400, "{after} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_requests_share_one_connection() {
    let cluster = FakeCluster::new(&[NodeBehavior::Up, NodeBehavior::Up]);
    let client = cluster.client();
    let (one, two) = tokio::join!(timed_write(&client), timed_write(&client));
    assert_eq!((one.0, two.0, timed_write(&client).await.0), (Ok(0), Ok(0), Ok(0)));
    assert_eq!(*cluster.dialled.lock(), [0]);
}

#[tokio::test(start_paused = true)]
async fn unreachable_cluster_fails_fast_and_lists_endpoints() {
    let (response, after) =
        timed_write(&FakeCluster::new(&[NodeBehavior::Off, NodeBehavior::Off, NodeBehavior::Off]).client()).await;
    assert!(after < 5000, "{after} ms");
    let error = response.unwrap_err();
    assert_eq!(error.exit_code(), 3);
    insta::assert_snapshot!(error);
}

#[tokio::test(start_paused = true)]
async fn fails_over_to_a_discovered_endpoint() {
    let cluster = FakeCluster::new(&[NodeBehavior::Up, NodeBehavior::Up, NodeBehavior::Up]);
    let client = cluster.client_knowing(0..1);
    assert_eq!(client.add_endpoints(&[]), None, "no node has responded yet");
    assert_eq!(timed_write(&client).await.0, Ok(0));
    assert_eq!(client.add_endpoints(&["n0".to_owned(), "n2".to_owned()]), Some("n0".to_owned()));
    cluster.set(0, NodeBehavior::Crashed);
    assert_eq!((timed_write(&client).await.0, client.add_endpoints(&[])), (Ok(2), Some("n2".to_owned())));
}

#[tokio::test(start_paused = true)]
async fn node_that_returns_within_connect_timeout_is_reached() {
    let cluster = FakeCluster::new(&[NodeBehavior::Off]);
    let client = cluster.client();
    let back = async {
        sleep(Duration::from_millis(500)).await;
        cluster.set(0, NodeBehavior::Up);
    };
    assert_eq!(tokio::join!(timed_write(&client), back).0.0, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn no_quorum_is_retried_until_request_timeout() {
    let (response, after) =
        timed_write(&FakeCluster::new(&[NodeBehavior::Partitioned(0), NodeBehavior::Partitioned(0)]).client()).await;
    assert_eq!(response.unwrap_err().because, "there is no leader");
    assert!(after > 25_000, "{after} ms");
}

#[tokio::test(start_paused = true)]
async fn timeout_during_write_retry_reports_unknown_outcome() {
    // The node reports no leader after 20 seconds. The request times out before the retry gets a
    // response.
    let client = FakeCluster::new(&[NodeBehavior::Partitioned(20_000)]).client();
    let message = "error: no response was received\n  because: there is no leader; on retry: timed out waiting for a response\n  hint: the outcome is unknown; it is safe to retry. Run `quorate status` to check for a leader";
    assert_eq!(timed_write(&client).await.0.unwrap_err().to_string(), message);
    let read = client.request(Request::ListTokens).await.unwrap_err();
    assert_eq!((read.reason, read.because.as_str()), (Reason::Unavailable, "there is no leader"));
}

#[tokio::test(start_paused = true)]
async fn write_is_a_definite_failure_if_retry_was_never_sent() {
    let cluster = FakeCluster::new(&[NodeBehavior::Partitioned(27_000)]);
    let client = cluster.client();
    let gone = async {
        sleep(Duration::from_secs(1)).await;
        cluster.set(0, NodeBehavior::Off);
    };
    let error = tokio::join!(timed_write(&client), gone).0.0.unwrap_err();
    assert_eq!((error.reason, error.because.as_str()), (Reason::Unavailable, "there is no leader"));
}

#[tokio::test(start_paused = true)]
async fn redial_that_the_deadline_cuts_short_does_not_hide_the_refusal() {
    // The third attempt starts after 3.5 s, and the deadline is at 4 s.
    let client = FakeCluster::new(&[NodeBehavior::Refusing(1500)]).client();
    let error = client.request(Request::ListTokens).await.unwrap_err();
    assert_eq!(error.because, "n0: refused");
}

#[tokio::test(start_paused = true)]
async fn lost_connection_outranks_hedged_rejection() {
    // The request is hedged to the second node, which responds after the first connection is lost.
    let (response, _) =
        timed_write(&FakeCluster::new(&[NodeBehavior::Failing(2000), NodeBehavior::Partitioned(1000)]).client()).await;
    assert_eq!(response.unwrap_err().reason, Reason::Timeout);
}

#[tokio::test(start_paused = true)]
async fn wrong_cluster_fails_immediately() {
    let (response, after) =
        timed_write(&FakeCluster::new(&[NodeBehavior::OtherCluster, NodeBehavior::OtherCluster]).client()).await;
    let error = response.unwrap_err();
    assert_eq!((error.reason, error.because.as_str()), (Reason::Unauthorized, "n0: wrong cluster; n1: wrong cluster"));
    assert!(after < 500, "{after} ms");
}

#[tokio::test(start_paused = true)]
async fn rejected_certificate_is_offered_once_to_each_other_node() {
    let cluster = FakeCluster::new(&[NodeBehavior::ClockAhead, NodeBehavior::ClockAhead, NodeBehavior::Up]);
    assert!(timed_write(&cluster.client()).await.0.is_ok());
    assert_eq!(cluster.contacted(), [0, 1, 2]);

    let cluster = FakeCluster::new(&[NodeBehavior::ClockAhead, NodeBehavior::ClockAhead]);
    assert_eq!(timed_write(&cluster.client()).await.0.unwrap_err().reason, Reason::Unauthorized);
    assert_eq!(cluster.contacted(), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn idle_watch_does_not_time_out() {
    let cluster = FakeCluster::new(&[NodeBehavior::Vanished, NodeBehavior::Vanished]);
    let mut responses = cluster.client().stream(&write_request()).await.unwrap();
    assert!(tokio::time::timeout(Duration::from_secs(600), responses.next()).await.is_err(), "the watch is still open");
    assert_eq!(cluster.contacted(), [0, 1], "each once");
}

#[tokio::test(start_paused = true)]
async fn pod_connection_is_never_hedged() {
    let cluster = FakeCluster::new(&[NodeBehavior::Off, NodeBehavior::Slow(5000), NodeBehavior::Up]);
    let (_input_sender, mut responses) = cluster.client().connect(connect()).await.unwrap();
    assert!(matches!(responses.next().await, Some(Ok(Response::Objects { revision: Revision(1), .. }))));
    assert_eq!(cluster.contacted(), [1]);

    let cluster = FakeCluster::new(&[NodeBehavior::Crashed]);
    let (_input_sender, mut responses) = cluster.client().connect(connect()).await.unwrap();
    insta::assert_snapshot!(responses.next().await.unwrap().unwrap_err());
}

fn connect() -> Connect {
    let purpose = StreamKind::Exec { command: vec!["reboot".to_owned()], stdin: false, tty: false };
    Connect { namespace: "default".to_owned(), pod: "web".to_owned(), container: None, purpose, requested_by: None }
}

/// Accepts one connection on a Unix socket, sends `response`, and returns the request.
async fn serve_once(listener: tokio::net::UnixListener, response: &Response) -> Request {
    let (mut stream, _) = listener.accept().await.unwrap();
    let request = quorate_mesh::quic::frame::expect(&mut stream, quorate_proto::codec::cap::API).await.unwrap();
    quorate_mesh::quic::frame::write(&mut stream, response, quorate_proto::codec::cap::API).await.unwrap();
    request
}

#[tokio::test]
async fn unix_socket_works_without_a_context() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("api.sock");
    let endpoint = format!("unix://{}", path.display());
    let listener = tokio::net::UnixListener::bind(&path).unwrap();
    let client = client(None, &[endpoint], Duration::from_secs(20)).unwrap();
    let (response, received) = tokio::join!(client.request(write_request()), serve_once(listener, &Response::Done));
    assert_eq!((response, received), (Ok(Response::Done), write_request()));
}

#[tokio::test]
async fn only_an_undecodable_request_names_the_version_to_install() {
    let error_after = async |rejection: ApiError| {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("api.sock");
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        let client = client(None, &[format!("unix://{}", path.display())], Duration::from_secs(20)).unwrap();
        let rejection = Response::Error(rejection);
        let (response, _) = tokio::join!(client.request(write_request()), serve_once(listener, &rejection));
        response.unwrap_err()
    };
    let error = error_after(ApiError::new(Reason::BadRequest, "failed to decode the request", "malformed")).await;
    assert_eq!(error.because, "the node and this client probably have different releases: malformed");
    assert!(error.hint.unwrap().contains(env!("CARGO_PKG_VERSION")));

    let other = ApiError::new(Reason::BadRequest, "failed to read pods", "invalid selector");
    assert_eq!(error_after(other.clone()).await, other);
}

#[tokio::test]
async fn oversized_request_fails_without_retry() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("api.sock");
    let _listener = tokio::net::UnixListener::bind(&path).unwrap();
    let client = client(None, &[format!("unix://{}", path.display())], Duration::from_secs(20)).unwrap();
    let object = Document(vec![0_u8; 2 << 20].into());
    let write = WriteRequest::new(RequestId(7), WriteOperation::Apply(object), false);
    let error = client.request(Request::Write(write)).await.unwrap_err();
    assert_eq!((error.reason, error.exit_code()), (Reason::TooLarge, 1));
    assert!(error.because.contains("exceeding the limit of 1638400"), "{error}");
}

#[tokio::test]
async fn unusable_endpoints_give_hints() {
    let directory = tempfile::tempdir().unwrap();
    let message = async |endpoint: &str| {
        let failure = match client(None, &[endpoint.to_owned()], Duration::from_millis(200)) {
            Ok(client) => client.request(write_request()).await.unwrap_err(),
            Err(error) => error,
        };
        let code = failure.exit_code();
        format!("{failure}\n[exit code {code}]").replace(&directory.path().display().to_string(), "/DIR")
    };
    let missing = format!("unix://{}/api.sock", directory.path().display());
    insta::assert_snapshot!(
        [message(&missing).await, message("unix://api.sock").await, message("n1:7443").await].join("\n")
    );
}
