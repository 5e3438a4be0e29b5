//! Authorisation tests: every kind of caller against every ALPN, over real UDP sockets.

use quorate_proto::{
    codec::cap,
    ids::ClusterId,
    testing::{FakeClock, SeededRandom},
};

use super::*;
use crate::{
    Credentials, PrivateKey, UserIdentity,
    pki::{identity::IdentityError, verify},
    quic::{outbound::Outbound, rate_limit::CONNECTIONS_PER_ADDRESS, transport_config::MAX_HANDSHAKES},
    testing::{TestNode, TestNodeBuilder, authority, days, echo_request, identity, wall, with_timeout},
    tls::AnyNodeVerifier,
};

/// Dials a node with the given credentials and ALPN. Returns the response, or the stage at which
/// the connection failed.
async fn call(to: &TestNode, alpn: &str, credentials: Option<&Credentials>, name: &str) -> String {
    let roots = verify::roots(&to.authorities).unwrap();
    let builder = rustls::ClientConfig::builder_with_details(verify::provider(), Arc::new(FixedTime))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots);
    let mut config = match credentials {
        Some(credentials) => {
            let key = rustls::sign::SingleCertAndKey::from(verify::certified_key(credentials).unwrap());
            builder.with_client_cert_resolver(Arc::new(key))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![alpn.into()];
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(config).unwrap();
    let endpoint = Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
    let dialled = endpoint.connect_with(quinn::ClientConfig::new(Arc::new(crypto)), to.address(), name).unwrap();
    let connection = match with_timeout(dialled).await {
        Ok(connection) => connection,
        Err(error) => return format!("handshake: {error}"),
    };
    let talk = async {
        let streams = connection.open_bi().await?;
        let mut stream = Stream::new(&connection, TaskTracker::new().token(), streams);
        match echo_request(&mut stream, "hi").await {
            Ok(response) => Ok(response),
            Err(_) => Err(connection.closed().await),
        }
    };
    match with_timeout(talk).await {
        Ok(response) => response,
        Err(error) => format!("closed: {}", crate::error::describe_close(&error)),
    }
}

#[derive(Debug)]
struct FixedTime;

impl rustls::time_provider::TimeProvider for FixedTime {
    fn current_time(&self) -> Option<rustls_pki_types::UnixTime> {
        Some(rustls_pki_types::UnixTime::since_unix_epoch(std::time::Duration::from_secs(wall().as_second() as u64)))
    }
}

const FORBIDDEN: &str = "closed: refused: the caller is not allowed to use this protocol";
const NOT_MEMBER: &str = "closed: refused: the caller is not a member of this cluster, or not any more";

#[tokio::test]
async fn authorisation_matrix_is_enforced() {
    let (ca, other_ca) = (authority(1), authority(1));
    let mut start = TestNodeBuilder::new(identity(&ca, 1));
    start.members = Arc::new(|node: NodeId| node != NodeId(9));
    let n1 = start.run();
    let name = server_name(ca.cluster(), n1.id());
    let node = identity(&ca, 2).credentials;
    let removed = identity(&ca, 9).credentials;
    let expired = Identity::issue(&ca, NodeId(3), days(-40), &SeededRandom::new(3)).unwrap().credentials;
    let ahead = Identity::issue(&ca, NodeId(4), days(400), &SeededRandom::new(4)).unwrap().credentials;
    let foreign = identity(&other_ca, 2).credentials;
    let itself = identity(&ca, 1).credentials;
    let user = UserIdentity::issue(&ca, "ada", wall(), &SeededRandom::new(5)).unwrap().credentials;
    let ada = "heard hi from user/ada for";
    let two = format!("heard hi from node/{} for", NodeId(2));

    // Peers: an invalid hello closes the connection, but only a node gets that far.
    let no_hello = "closed: refused: the handshake does not match the certificate";
    for alpn in ["quorate-peer/1", "quorate-data/1"] {
        assert_eq!(call(&n1, alpn, Some(&node), &name).await, no_hello, "{alpn}");
        assert_eq!(call(&n1, alpn, Some(&removed), &name).await, NOT_MEMBER, "{alpn}");
        assert_eq!(call(&n1, alpn, Some(&itself), &name).await, FORBIDDEN, "{alpn}");
        assert_eq!(call(&n1, alpn, Some(&user), &name).await, FORBIDDEN, "{alpn}");
        assert_eq!(call(&n1, alpn, None, &name).await, FORBIDDEN, "{alpn}");
    }
    // Clients.
    assert_eq!(call(&n1, "quorate-client/1", Some(&user), &name).await, format!("client {ada} quorate-client/1"));
    assert_eq!(call(&n1, "quorate-client/1", Some(&node), &name).await, format!("client {two} quorate-client/1"));
    assert_eq!(call(&n1, "quorate-client/1", Some(&removed), &name).await, NOT_MEMBER);
    assert_eq!(call(&n1, "quorate-client/1", None, &name).await, FORBIDDEN);
    // Clients with a bearer token, which the handler checks.
    assert_eq!(call(&n1, "quorate-bearer/1", None, &name).await, "client heard hi from nobody for quorate-bearer/1");
    assert_eq!(call(&n1, "quorate-bearer/1", Some(&user), &name).await, FORBIDDEN);
    assert_eq!(call(&n1, "quorate-bearer/1", Some(&node), &name).await, FORBIDDEN);
    // This certificate was issued by a signer whose clock was a year ahead.
    let four = format!("client heard hi from node/{} for quorate-client/1", NodeId(4));
    assert_eq!(call(&n1, "quorate-client/1", Some(&ahead), &name).await, four);
    // DNS: open to all callers.
    assert_eq!(call(&n1, "doq", None, &name).await, "doq heard hi from nobody for doq");
    assert_eq!(call(&n1, "doq", Some(&node), &name).await, format!("doq {two} doq"));
    // This node has no admission handler and does not offer the join ALPN. Unknown ALPNs fail too.
    for alpn in ["quorate-join/1", "h3"] {
        let refused = call(&n1, alpn, None, &name).await;
        assert!(refused.starts_with("handshake: "), "{alpn}: {refused}");
    }
    // With a bad certificate, the connection closes before any data is read, for every ALPN.
    for alpn in ["quorate-peer/1", "quorate-data/1", "quorate-client/1", "doq"] {
        let refused = call(&n1, alpn, Some(&foreign), &name).await;
        let early_end = refused.starts_with("closed: refused in the handshake") || refused.starts_with("handshake: ");
        assert!(early_end, "{alpn}: {refused}");
    }
    // An expired certificate still connects a registered node to its peers, and serves for nothing else.
    let removed_and_expired = Identity::issue(&ca, NodeId(9), days(-40), &SeededRandom::new(9)).unwrap().credentials;
    assert_eq!(call(&n1, "quorate-peer/1", Some(&expired), &name).await, no_hello);
    for (alpn, caller) in [
        ("quorate-peer/1", &removed_and_expired),
        ("quorate-data/1", &removed_and_expired),
        ("quorate-client/1", &expired),
        ("doq", &expired),
    ] {
        let refused = call(&n1, alpn, Some(caller), &name).await;
        let expired = "closed: refused: the caller's certificate has expired: the time here is 2027-01-15T08:00:00Z";
        assert_eq!(refused, expired, "{alpn}");
    }
    // With another node's server name, the client aborts the handshake.
    let wrong = call(&n1, "quorate-client/1", Some(&user), &server_name(ca.cluster(), NodeId(5))).await;
    assert!(wrong.starts_with("handshake: ") && wrong.contains("certificate"), "{wrong}");
}

#[test]
fn other_cluster_is_rejected_even_with_valid_chain() {
    let own = identity(&authority(1), 1);
    let leaf = Leaf {
        cluster: ClusterId::from(2),
        subject: Subject::Node(NodeId(2)),
        role: NodeRole::Member,
        registered_at: None,
        not_after: days(30),
    };
    for alpn in Alpn::ALL {
        assert_eq!(admit(alpn, Some(&leaf), &own, &|_: NodeId| true, wall()), Err(CloseReason::Forbidden), "{alpn}");
    }
}

#[test]
fn certificate_needs_exactly_one_uri_san() {
    use rcgen::{CertificateParams, KeyPair, SanType};
    let key = KeyPair::generate().unwrap();
    for count in [0, 2] {
        let mut params = CertificateParams::default();
        for node in 1..=count {
            let uri = crate::pki::certificate::uri(ClusterId(1), &Subject::Node(NodeId(node)));
            params.subject_alt_names.push(SanType::URI(uri.try_into().unwrap()));
        }
        let certificate = params.self_signed(&key).unwrap();
        let read = crate::pki::certificate::read_leaf(certificate.der());
        assert!(matches!(read, Err(IdentityError::UriNames(found)) if found == count as usize));
    }
}

#[test]
fn spiffe_ids_must_match_exactly() {
    use rcgen::{CertificateParams, KeyPair, SanType};
    let key = KeyPair::generate().unwrap();
    let (cluster, node) = (ClusterId(1), NodeId(2));
    for uri in [
        format!("spiffe://{cluster}/node/{node}/x"),
        format!("spiffe://{cluster}/node/{node}?x"),
        format!("spiffe://{cluster}/Node/{node}"),
        format!("spiffe://{cluster}/nodes/{node}"),
        format!("SPIFFE://{cluster}/node/{node}"),
        format!("https://{cluster}/node/{node}"),
        format!("spiffe://{cluster}x/node/{node}"),
        format!("spiffe://{cluster}/user/a/b"),
        format!("spiffe://{cluster}/user/"),
        format!("spiffe://{cluster}"),
    ] {
        let mut params = CertificateParams::default();
        params.subject_alt_names.push(SanType::URI(uri.clone().try_into().unwrap()));
        let certificate = params.self_signed(&key).unwrap();
        let read = crate::pki::certificate::read_leaf(certificate.der());
        assert!(matches!(read, Err(IdentityError::Name(_))), "{uri}: {read:?}");
    }
}

#[tokio::test]
async fn connection_closes_when_client_certificate_expires() {
    let ca = authority(1);
    let clock = Arc::new(FakeClock::default());
    let mut start = TestNodeBuilder::new(identity(&ca, 1));
    start.clock = Arc::clone(&clock);
    let n1 = start.run();
    let user = UserIdentity::issue(&ca, "ada", days(-365), &SeededRandom::new(5));
    assert!(user.is_ok(), "the certificate is still valid in its last second");
    let user = user.unwrap();
    let client = with_timeout(crate::Client::connect(&[n1.address().to_string()], &user, clock)).await.unwrap();
    let mut stream = client.open().await.unwrap();
    assert!(echo_request(&mut stream, "hi").await.is_err());
    assert!(
        matches!(client.close_error(), Some(crate::ClientError::Rejected { because }) if because.contains("expired"))
    );
}

#[tokio::test]
async fn bind_errors_include_a_hint() {
    let taken = bind::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let error = bind::bind(taken.local_addr().unwrap()).unwrap_err();
    assert!(error.to_string().contains("is in use: is Quorate running already?"), "{error}");
    let error = bind::bind(([192, 0, 2, 1], 0).into()).unwrap_err();
    assert!(error.to_string().contains("192.0.2.1 is not an address of this machine"), "{error}");
}

#[tokio::test]
async fn oversized_frame_fails_only_its_own_stream() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let user = UserIdentity::issue(&ca, "ada", wall(), &SeededRandom::new(5)).unwrap();
    let clock = Arc::new(FakeClock::default());
    let client = with_timeout(crate::Client::connect(&[n1.address().to_string()], &user, clock)).await.unwrap();
    let mut bad = client.open().await.unwrap();
    tokio::io::AsyncWriteExt::write_all(&mut bad.send, &u32::MAX.to_be_bytes()).await.unwrap();
    let response = with_timeout(bad.read_frame::<String>(cap::CONTROL)).await;
    assert!(matches!(response, Ok(None)), "the handler ended the stream: {response:?}");
    let mut good = client.open().await.unwrap();
    assert!(with_timeout(echo_request(&mut good, "hi")).await.unwrap().contains("user/ada"));
}

#[tokio::test]
async fn unfinished_stream_is_reset_on_drop() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let user = UserIdentity::issue(&ca, "ada", wall(), &SeededRandom::new(5)).unwrap();
    let clock = Arc::new(FakeClock::default());
    let client = with_timeout(crate::Client::connect(&[n1.address().to_string()], &user, clock)).await.unwrap();
    let (mut send, mut receive) = client.open().await.unwrap().into_split();
    crate::quic::frame::write(&mut send, &"hi", cap::CONTROL).await.unwrap();
    with_timeout(crate::quic::frame::expect::<String>(&mut receive, cap::CONTROL)).await.unwrap();
    drop(send);
    // The reset ends the handler's loop, and the handler then finishes its own side normally.
    assert!(with_timeout(crate::quic::frame::read::<String>(&mut receive, cap::CONTROL)).await.unwrap().is_none());
}

#[test]
fn key_mismatch_is_detected_before_binding() {
    let mut identity = identity(&authority(1), 1);
    identity.credentials.key = PrivateKey::generate().unwrap();
    assert!(matches!(verify::certified_key(&identity.credentials), Err(IdentityError::KeyMismatch)));
}

fn now() -> std::time::Instant {
    tokio::time::Instant::now().into_std()
}

/// Starts a handshake with a node.
fn handshake(to: &TestNode) -> (quinn_proto::Endpoint, quinn_proto::Connection) {
    let roots = verify::server_verifier(verify::roots(&to.authorities).unwrap()).unwrap();
    let crypto = tls::client(None, roots, Alpn::Doq, Arc::new(FakeClock::default())).unwrap();
    let config = quinn::ClientConfig::new(Arc::new(crypto));
    let mut endpoint = quinn_proto::Endpoint::new(Arc::default(), None, true, None);
    let (_, connection) = endpoint.connect(now(), config, to.address(), "join.quorate.internal").unwrap();
    (endpoint, connection)
}

/// Returns the next outgoing datagram of a handshake.
fn datagram(connection: &mut quinn_proto::Connection) -> Vec<u8> {
    let mut datagram = Vec::new();
    let sent = connection.poll_transmit(now(), 1, &mut datagram).unwrap();
    datagram.truncate(sent.size);
    datagram
}

/// Returns `true` for a Retry packet (long header type, RFC 9000 §17.2.5). The server holds no
/// state for its recipient.
fn is_retry(datagram: &[u8]) -> bool {
    datagram[0] & 0xf0 == 0xf0
}

/// Starts a handshake from `from`, completes address validation if required, then goes silent.
/// Returns `true` if the node accepted the handshake.
async fn accepts_handshake(to: &TestNode, from: [u8; 4]) -> bool {
    let socket = tokio::net::UdpSocket::bind(SocketAddr::from((from, 0))).await.unwrap();
    let mut handshake = Box::new(handshake(to));
    let (endpoint, connection) = &mut *handshake;
    loop {
        let (request, mut response) = (datagram(connection), [0; 2048]);
        let event = with_timeout(async {
            socket.send_to(&request, to.address()).await.unwrap();
            loop {
                let Ok(received) = timeout(Duration::from_secs(1), socket.recv_from(&mut response)).await else {
                    // UDP is lossy, so retransmit on timeout.
                    socket.send_to(&request, to.address()).await.unwrap();
                    continue;
                };
                let bytes = &response[..received.unwrap().0];
                // Any other datagram is for an earlier handshake, whose port this socket has got again.
                if let Some(quinn_proto::DatagramEvent::ConnectionEvent(_, event)) =
                    endpoint.handle(now(), to.address(), None, None, bytes.into(), &mut Vec::new())
                {
                    break event;
                }
            }
        })
        .await;
        connection.handle_event(event);
        if !is_retry(&response) {
            return !connection.is_closed();
        }
    }
}

#[tokio::test]
async fn stalled_handshakes_trigger_retry_and_do_not_block_users() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let anonymous = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for _ in 0..=RETRY_THRESHOLD + 16 {
        let first = datagram(&mut handshake(&n1).1);
        anonymous.send_to(&first, n1.address()).await.unwrap();
    }
    let retried = async {
        let mut response = [0; 2048];
        loop {
            anonymous.recv_from(&mut response).await.unwrap();
            if is_retry(&response) {
                return;
            }
        }
    };
    with_timeout(retried).await;
    let user = UserIdentity::issue(&ca, "ada", wall(), &SeededRandom::new(5)).unwrap();
    let clock = Arc::new(FakeClock::default());
    let client = with_timeout(crate::Client::connect(&[n1.address().to_string()], &user, clock)).await.unwrap();
    let mut stream = client.open().await.unwrap();
    assert!(with_timeout(echo_request(&mut stream, "hi")).await.unwrap().contains("user/ada"));
}

#[tokio::test]
async fn one_address_cannot_exhaust_handshake_permits() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    for _ in 0..=MAX_HANDSHAKES {
        if !accepts_handshake(&n1, [127, 0, 0, 2]).await {
            break;
        }
    }
    let user = UserIdentity::issue(&ca, "ada", wall(), &SeededRandom::new(5)).unwrap();
    let clock = Arc::new(FakeClock::default());
    let client = with_timeout(crate::Client::connect(&[n1.address().to_string()], &user, clock)).await.unwrap();
    let mut stream = client.open().await.unwrap();
    assert!(with_timeout(echo_request(&mut stream, "hi")).await.unwrap().contains("user/ada"));
}

#[tokio::test]
async fn anonymous_connections_do_not_starve_users() {
    let ca = authority(1);
    let n1 = TestNodeBuilder::new(identity(&ca, 1)).run();
    let clock: Arc<dyn Clock> = Arc::new(FakeClock::default());
    let introducer = AnyNodeVerifier::from_authorities(&n1.authorities).unwrap();
    let mut held = Vec::new();
    for _ in 0..CONNECTIONS_PER_ADDRESS {
        let anonymous = with_timeout(Outbound::dial(n1.address(), Alpn::Doq, None, &introducer, &clock)).await.unwrap();
        let streams = anonymous.connection.open_bi().await.unwrap();
        let mut stream = Stream::new(&anonymous.connection, TaskTracker::new().token(), streams);
        with_timeout(echo_request(&mut stream, "hi")).await.unwrap();
        held.push((anonymous, stream));
    }
    let user = UserIdentity::issue(&ca, "ada", wall(), &SeededRandom::new(5)).unwrap();
    let client = with_timeout(crate::Client::connect(&[n1.address().to_string()], &user, clock)).await.unwrap();
    let mut stream = client.open().await.unwrap();
    assert!(with_timeout(echo_request(&mut stream, "hi")).await.unwrap().contains("user/ada"));
}
