//! Who is let in, and who is not: every caller against every purpose, over real UDP.

use quorate_proto::{codec::cap, ids::ClusterId};

use super::*;
use crate::{
    Credentials, PrivateKey, UserIdentity,
    quic::{outbound::Outbound, rate_limit::CONNECTIONS_PER_ADDRESS, transport_config::MAX_HANDSHAKES},
    testing::{Chance, Node, Start, Still, ask, authority, days, identity, wall, within},
    tls::Introducer,
};

/// Dials a node as whoever, for whatever, and says how far it came.
async fn call(to: &Node, alpn: &str, who: Option<&Credentials>, name: &str) -> String {
    let roots = tls::roots(&to.authorities).unwrap();
    let builder = rustls::ClientConfig::builder_with_details(tls::provider(), Arc::new(Fixed))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots);
    let mut config = match who {
        Some(who) => {
            let key = rustls::sign::SingleCertAndKey::from(tls::certified_key(who).unwrap());
            builder.with_client_cert_resolver(Arc::new(key))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![alpn.into()];
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(config).unwrap();
    let endpoint = Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
    let dialled = endpoint.connect_with(quinn::ClientConfig::new(Arc::new(crypto)), to.address(), name).unwrap();
    let connection = match within(dialled).await {
        Ok(connection) => connection,
        Err(error) => return format!("handshake: {error}"),
    };
    let talk = async {
        let streams = connection.open_bi().await?;
        let mut stream = Stream::new(&connection, TaskTracker::new().token(), streams);
        match ask(&mut stream, "hi").await {
            Ok(answer) => Ok(answer),
            Err(_) => Err(connection.closed().await),
        }
    };
    match within(talk).await {
        Ok(answer) => answer,
        Err(error) => format!("closed: {}", crate::error::because(&error)),
    }
}

#[derive(Debug)]
struct Fixed;

impl rustls::time_provider::TimeProvider for Fixed {
    fn current_time(&self) -> Option<rustls_pki_types::UnixTime> {
        Some(rustls_pki_types::UnixTime::since_unix_epoch(std::time::Duration::from_secs(wall().as_second() as u64)))
    }
}

const FORBIDDEN: &str = "closed: refused: the caller may not speak this protocol here";
const NOT_MEMBER: &str = "closed: refused: the caller is not a member of this cluster, or not any more";

#[tokio::test]
async fn every_caller_gets_what_the_table_says() {
    let (ca, other_ca) = (authority(1), authority(1));
    let mut start = Start::new(identity(&ca, 1));
    start.members = Arc::new(|node: NodeId| node != NodeId(9));
    let n1 = start.run();
    let name = server_name(ca.cluster(), n1.id());
    let node = identity(&ca, 2).credentials;
    let removed = identity(&ca, 9).credentials;
    let expired = Identity::issue(&ca, NodeId(3), days(-40), &Chance::new(3)).unwrap().credentials;
    let ahead = Identity::issue(&ca, NodeId(4), days(400), &Chance::new(4)).unwrap().credentials;
    let foreign = identity(&other_ca, 2).credentials;
    let itself = identity(&ca, 1).credentials;
    let user = UserIdentity::issue(&ca, "ada", wall(), &Chance::new(5)).unwrap().credentials;
    let ada = "heard hi from user/ada for";
    let two = format!("heard hi from node/{} for", NodeId(2));

    // Peers: a hello that is no hello ends the connection, but only a node gets as far as that.
    let no_hello = "closed: refused: the hello is not what the certificate says";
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
    // Whoever signed its certificate had a clock that was a year ahead.
    let four = format!("client heard hi from node/{} for quorate-client/1", NodeId(4));
    assert_eq!(call(&n1, "quorate-client/1", Some(&ahead), &name).await, four);
    // DNS: anyone.
    assert_eq!(call(&n1, "doq", None, &name).await, "doq heard hi from nobody for doq");
    assert_eq!(call(&n1, "doq", Some(&node), &name).await, format!("doq {two} doq"));
    // Joins: this node has no admission, and does not offer them; nobody speaks what nobody knows.
    for alpn in ["quorate-join/1", "h3"] {
        let refused = call(&n1, alpn, None, &name).await;
        assert!(refused.starts_with("handshake: "), "{alpn}: {refused}");
    }
    // Bad certificates, for every purpose: the connection ends before a word is heard.
    for alpn in ["quorate-peer/1", "quorate-data/1", "quorate-client/1", "doq"] {
        let refused = call(&n1, alpn, Some(&foreign), &name).await;
        let early_end = refused.starts_with("closed: refused in the handshake") || refused.starts_with("handshake: ");
        assert!(early_end, "{alpn}: {refused}");
        let refused = call(&n1, alpn, Some(&expired), &name).await;
        let expired = "closed: refused: the caller's certificate has expired: the time here is 2027-01-15T08:00:00Z";
        assert_eq!(refused, expired, "{alpn}");
    }
    // The wrong node's name: the caller hangs up.
    let wrong = call(&n1, "quorate-client/1", Some(&user), &server_name(ca.cluster(), NodeId(5))).await;
    assert!(wrong.starts_with("handshake: ") && wrong.contains("certificate"), "{wrong}");
}

#[test]
fn a_certificate_of_another_cluster_is_refused_even_if_its_chain_were_good() {
    let own = identity(&authority(1), 1);
    let leaf = Leaf { cluster: ClusterId::from(2), subject: Subject::Node(NodeId(2)), not_after: days(30) };
    for alpn in Alpn::ALL {
        assert_eq!(admit(alpn, Some(&leaf), &own, &|_: NodeId| true, wall()), Err(Close::Forbidden), "{alpn}");
    }
}

#[test]
fn a_certificate_with_two_names_or_none_names_nobody() {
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
fn names_are_matched_exactly() {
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
async fn a_connection_ends_when_the_callers_certificate_does() {
    let ca = authority(1);
    let clock = Arc::new(Still::default());
    let mut start = Start::new(identity(&ca, 1));
    start.clock = Arc::clone(&clock);
    let n1 = start.run();
    let user = UserIdentity::issue(&ca, "ada", days(-365), &Chance::new(5));
    assert!(user.is_ok(), "its last second is still good");
    let user = user.unwrap();
    let client = within(crate::Client::connect(&[n1.address().to_string()], &user, clock)).await.unwrap();
    let mut stream = client.open().await.unwrap();
    assert!(ask(&mut stream, "hi").await.is_err());
    assert!(
        matches!(client.why_closed(), Some(crate::ClientError::Refused { because }) if because.contains("expired"))
    );
}

#[tokio::test]
async fn a_port_in_use_is_told_with_what_to_do() {
    let taken = bind::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let error = bind::bind(taken.local_addr().unwrap()).unwrap_err();
    assert!(error.to_string().contains("is in use: is Quorate running already?"), "{error}");
    let error = bind::bind(([192, 0, 2, 1], 0).into()).unwrap_err();
    assert!(error.to_string().contains("192.0.2.1 is not an address of this machine"), "{error}");
}

#[tokio::test]
async fn a_frame_beyond_its_cap_costs_the_caller_its_stream_and_nobody_else_anything() {
    let ca = authority(1);
    let n1 = Start::new(identity(&ca, 1)).run();
    let user = UserIdentity::issue(&ca, "ada", wall(), &Chance::new(5)).unwrap();
    let clock = Arc::new(Still::default());
    let client = within(crate::Client::connect(&[n1.address().to_string()], &user, clock)).await.unwrap();
    let mut bad = client.open().await.unwrap();
    tokio::io::AsyncWriteExt::write_all(&mut bad.send, &u32::MAX.to_be_bytes()).await.unwrap();
    let answer = within(bad.read_frame::<String>(cap::CONTROL)).await;
    assert!(matches!(answer, Ok(None)), "the handler ended the stream: {answer:?}");
    let mut good = client.open().await.unwrap();
    assert!(within(ask(&mut good, "hi")).await.unwrap().contains("user/ada"));
}

#[tokio::test]
async fn a_stream_dropped_before_it_was_finished_is_not_taken_for_whole() {
    let ca = authority(1);
    let n1 = Start::new(identity(&ca, 1)).run();
    let user = UserIdentity::issue(&ca, "ada", wall(), &Chance::new(5)).unwrap();
    let clock = Arc::new(Still::default());
    let client = within(crate::Client::connect(&[n1.address().to_string()], &user, clock)).await.unwrap();
    let (mut send, mut receive) = client.open().await.unwrap().into_split();
    crate::quic::frame::write(&mut send, &"hi", cap::CONTROL).await.unwrap();
    within(crate::quic::frame::expect::<String>(&mut receive, cap::CONTROL)).await.unwrap();
    drop(send);
    // The handler's loop ends on the reset, and it then finishes its own side properly.
    assert!(within(crate::quic::frame::read::<String>(&mut receive, cap::CONTROL)).await.unwrap().is_none());
}

#[test]
fn a_key_that_is_not_the_certificates_is_noticed_before_the_port_opens() {
    let mut identity = identity(&authority(1), 1);
    identity.credentials.key = PrivateKey::generate().unwrap();
    assert!(matches!(tls::certified_key(&identity.credentials), Err(IdentityError::KeyMismatch)));
}

fn now() -> std::time::Instant {
    tokio::time::Instant::now().into_std()
}

/// A handshake with a node that begins.
fn handshake(to: &Node) -> (quinn_proto::Endpoint, quinn_proto::Connection) {
    let roots = tls::server_verifier(tls::roots(&to.authorities).unwrap()).unwrap();
    let crypto = tls::client(None, roots, Alpn::Doq, Arc::new(Still::default())).unwrap();
    let config = quinn::ClientConfig::new(Arc::new(crypto));
    let mut endpoint = quinn_proto::Endpoint::new(Arc::default(), None, true, None);
    let (_, connection) = endpoint.connect(now(), config, to.address(), "join.quorate.internal").unwrap();
    (endpoint, connection)
}

/// The next datagram of a handshake.
fn datagram(connection: &mut quinn_proto::Connection) -> Vec<u8> {
    let mut datagram = Vec::new();
    let sent = connection.poll_transmit(now(), 1, &mut datagram).unwrap();
    datagram.truncate(sent.size);
    datagram
}

/// Whether a datagram is a Retry (a long header of that type, RFC 9000 §17.2.5): nothing is kept for who gets it.
fn is_retry(datagram: &[u8]) -> bool {
    datagram[0] & 0xf0 == 0xf0
}

/// Begins a handshake from an address, shows that it is there if it has to, and never says more. Whether it was let in.
async fn lets_in(to: &Node, from: [u8; 4]) -> bool {
    let socket = tokio::net::UdpSocket::bind(SocketAddr::from((from, 0))).await.unwrap();
    let mut handshake = Box::new(handshake(to));
    let (endpoint, connection) = &mut *handshake;
    loop {
        let (question, mut answer) = (datagram(connection), [0; 2048]);
        let length = within(async {
            loop {
                // What is sent over UDP may be lost: whoever hears nothing asks again.
                socket.send_to(&question, to.address()).await.unwrap();
                if let Ok(heard) = timeout(Duration::from_secs(1), socket.recv_from(&mut answer)).await {
                    break heard.unwrap().0;
                }
            }
        })
        .await;
        let answer = &answer[..length];
        let heard = endpoint.handle(now(), to.address(), None, None, answer.into(), &mut Vec::new());
        let Some(quinn_proto::DatagramEvent::ConnectionEvent(_, event)) = heard else { panic!("no answer to this") };
        connection.handle_event(event);
        if !is_retry(answer) {
            return !connection.is_closed();
        }
    }
}

#[tokio::test]
async fn many_who_knock_and_say_no_more_must_prove_their_address_and_keep_nobody_out() {
    let ca = authority(1);
    let n1 = Start::new(identity(&ca, 1)).run();
    let stranger = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for _ in 0..=RETRY_ABOVE + 16 {
        let first = datagram(&mut handshake(&n1).1);
        stranger.send_to(&first, n1.address()).await.unwrap();
    }
    let retried = async {
        let mut answer = [0; 2048];
        loop {
            stranger.recv_from(&mut answer).await.unwrap();
            if is_retry(&answer) {
                return;
            }
        }
    };
    within(retried).await;
    let user = UserIdentity::issue(&ca, "ada", wall(), &Chance::new(5)).unwrap();
    let clock = Arc::new(Still::default());
    let client = within(crate::Client::connect(&[n1.address().to_string()], &user, clock)).await.unwrap();
    let mut stream = client.open().await.unwrap();
    assert!(within(ask(&mut stream, "hi")).await.unwrap().contains("user/ada"));
}

#[tokio::test]
async fn one_address_that_begins_all_the_handshakes_it_can_keeps_no_other_out() {
    let ca = authority(1);
    let n1 = Start::new(identity(&ca, 1)).run();
    for _ in 0..=MAX_HANDSHAKES {
        if !lets_in(&n1, [127, 0, 0, 2]).await {
            break;
        }
    }
    let user = UserIdentity::issue(&ca, "ada", wall(), &Chance::new(5)).unwrap();
    let clock = Arc::new(Still::default());
    let client = within(crate::Client::connect(&[n1.address().to_string()], &user, clock)).await.unwrap();
    let mut stream = client.open().await.unwrap();
    assert!(within(ask(&mut stream, "hi")).await.unwrap().contains("user/ada"));
}

#[tokio::test]
async fn strangers_who_hold_all_the_connections_they_may_have_keep_no_user_out() {
    let ca = authority(1);
    let n1 = Start::new(identity(&ca, 1)).run();
    let clock: Arc<dyn Clock> = Arc::new(Still::default());
    let introducer = Introducer::authorities(&n1.authorities).unwrap();
    let mut held = Vec::new();
    for _ in 0..CONNECTIONS_PER_ADDRESS {
        let stranger = within(Outbound::dial(n1.address(), Alpn::Doq, None, &introducer, &clock)).await.unwrap();
        let streams = stranger.connection.open_bi().await.unwrap();
        let mut stream = Stream::new(&stranger.connection, TaskTracker::new().token(), streams);
        within(ask(&mut stream, "hi")).await.unwrap();
        held.push((stranger, stream));
    }
    let user = UserIdentity::issue(&ca, "ada", wall(), &Chance::new(5)).unwrap();
    let client = within(crate::Client::connect(&[n1.address().to_string()], &user, clock)).await.unwrap();
    let mut stream = client.open().await.unwrap();
    assert!(within(ask(&mut stream, "hi")).await.unwrap().contains("user/ada"));
}
