//! Tests for the join protocol and its failure modes, over real UDP.

use std::{collections::BTreeMap, fs, path::Path, sync::Arc};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use quorate_proto::{
    clock::{Clock, Timestamp},
    error::Reason,
    join_token::{Token, TokenKind},
    testing::{FakeClock, SeededRandom},
};
use tokio_util::sync::CancellationToken;

use super::{pending::PendingJoin, *};
use crate::{
    Alpn, ClusterAuthority,
    close_reason::CloseReason,
    quic::{outbound::Outbound, rate_limit::MAX_JOIN_CONNECTIONS_PER_ADDRESS, stream::Stream},
    testing::{TestNode, TestNodeBuilder, authority, days, echo_request, identity, wall, with_timeout},
    tls::AnyNodeVerifier,
};

const SETTINGS: &[u8] = b"the daemon's own";

struct StoredToken {
    verifier: Verifier,
    expires: Timestamp,
    uses: u32,
}

/// An in-memory stand-in for the daemon, with tokens, completed joins and the CA key.
struct FakeAdmission {
    ca: ClusterAuthority,
    tokens: Mutex<BTreeMap<TokenId, StoredToken>>,
    joined: Mutex<Vec<(String, Bytes)>>,
    seen: Mutex<Vec<JoinAttempt>>,
}

#[async_trait]
impl JoinAdmission for FakeAdmission {
    async fn admit(&self, attempt: JoinAttempt) -> Result<JoinGrantParts, ApiError> {
        let (params, role) = attempt.params().map_err(errors::malformed)?;
        self.seen.lock().push(attempt.clone());
        let mut tokens = self.tokens.lock();
        let stored = tokens.get_mut(&params.token).filter(|stored| check_proof(&stored.verifier, &attempt));
        let stored = stored.ok_or_else(errors::unknown_token)?;
        let mut joined = self.joined.lock();
        let known = joined.iter().position(|(_, request)| *request == attempt.request);
        if known.is_none() {
            if stored.expires < wall() {
                return Err(errors::expired(&stored.expires.to_string()));
            }
            if stored.uses == 0 {
                return Err(errors::token_exhausted());
            }
            if joined.iter().any(|(name, _)| *name == params.name) {
                return Err(errors::name_taken(&params.name));
            }
            stored.uses -= 1;
            joined.push((params.name.clone(), attempt.request));
        }
        let node = NodeId(known.unwrap_or(joined.len() - 1) as u128 + 101);
        let leaf = self.ca.issue_node(&params.signing_request, (node, role), wall(), &SeededRandom::new(9)).unwrap();
        Ok(JoinGrantParts {
            node,
            name: params.name,
            leaf,
            authorities: vec![self.ca.certificate().clone()],
            cluster_key: (&ClusterKey::from_bytes([7; 32])).into(),
            peers: vec![Peer { node: NodeId(1), addresses: vec![([10, 0, 0, 1], 7443).into()] }],
            settings: Bytes::from_static(SETTINGS),
        })
    }

    async fn renew(&self, _: RenewalAttempt) -> Result<JoinGrantParts, ApiError> {
        Err(errors::unknown_token())
    }

    async fn replace(&self, attempt: RejoinAttempt) -> Result<JoinGrantParts, ApiError> {
        let node = NodeId(attempt.node.0 + 100);
        let leaf = self
            .ca
            .issue_node(&attempt.params.signing_request, (node, NodeRole::Member), wall(), &SeededRandom::new(9))
            .unwrap();
        Ok(JoinGrantParts {
            node,
            name: format!("n{}", attempt.node.0),
            leaf,
            authorities: vec![self.ca.certificate().clone()],
            cluster_key: (&ClusterKey::from_bytes([7; 32])).into(),
            peers: Vec::new(),
            settings: Bytes::from_static(SETTINGS),
        })
    }
}

/// Starts a one-node cluster and returns a token for it.
fn cluster(number: u64) -> (TestNode, Arc<FakeAdmission>, Token) {
    let ca = authority(number);
    let mut start = TestNodeBuilder::new(identity(&ca, 1));
    let (id, secret) = (TokenId([1, 2, 3, 4, 5]), Secret(*b"sixteen secrets!"));
    let stored = StoredToken { verifier: Verifier::from_secret(&secret), expires: days(1), uses: 1 };
    let pin = ca.pin().unwrap();
    let fake = Arc::new(FakeAdmission {
        ca,
        tokens: Mutex::new([(id, stored)].into()),
        joined: Mutex::new(vec![("n1".to_owned(), Bytes::new())]),
        seen: Mutex::default(),
    });
    start.admission = Some(Arc::<FakeAdmission>::clone(&fake));
    let node = start.run();
    let addresses = vec![node.address().to_string()];
    (node, fake, Token { kind: TokenKind::Node, pin, id, secret, addresses })
}

/// Joins from an empty data directory.
async fn join_as(token: &Token, name: &str, seed: u64) -> Result<JoinGrant, ApiError> {
    let data_dir = tempfile::tempdir().unwrap();
    join_at(data_dir.path(), token, name, seed).await
}

async fn join_at(data_dir: &Path, token: &Token, name: &str, seed: u64) -> Result<JoinGrant, ApiError> {
    let (clock, shutdown) = (Arc::new(FakeClock::default()), CancellationToken::new());
    with_timeout(join(token, joiner(data_dir, name), clock, &SeededRandom::new(seed), &shutdown)).await
}

fn joiner<'a>(data_dir: &'a Path, name: &'a str) -> Joiner<'a> {
    Joiner { name, role: NodeRole::Member, addresses: Vec::new(), build: "test", data_dir }
}

#[tokio::test]
async fn token_holder_joins_and_connects_as_peer() {
    let (n1, _desk, token) = cluster(1);
    let token: Token = token.reveal().parse().unwrap();
    let grant = join_as(&token, "n2", 1).await.unwrap();
    assert_eq!((grant.name.as_str(), grant.settings.as_ref()), ("n2", SETTINGS));
    assert_eq!(grant.cluster_key, ClusterKey::from_bytes([7; 32]));
    assert_eq!(grant.peers[0].node, NodeId(1));
    let directory = tempfile::tempdir().unwrap();
    grant.identity.store(directory.path()).unwrap();
    let n2 = TestNodeBuilder::new(Identity::load(directory.path()).unwrap()).run();
    n2.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
    let mut stream = with_timeout(n2.mesh.open(n1.id(), Alpn::Peer)).await.unwrap();
    let response = with_timeout(echo_request(&mut stream, "hi")).await.unwrap();
    assert_eq!(response, format!("peer heard hi from node/{} for quorate-peer/1", n2.id()));
}

#[tokio::test]
async fn join_errors_have_reason_cause_and_hint() {
    let (_n1, fake, token) = cluster(1);
    let (_other, _, elsewhere) = cluster(2);
    let guess = Token { secret: Secret(*b"a sixteen guess!"), ..token.clone() };
    let unknown = Token { id: TokenId([9; 5]), ..token.clone() };
    let foreign = Token { addresses: elsewhere.addresses, ..token.clone() };
    let nowhere = Token { addresses: vec!["127.0.0.1:9".to_owned()], ..token.clone() };
    let login = Token { kind: TokenKind::User, ..token.clone() };
    let blind = Token { addresses: Vec::new(), ..token.clone() };

    let because = |refused: Result<JoinGrant, ApiError>| {
        let error = refused.unwrap_err();
        assert_eq!(error.what, "this machine did not join the cluster");
        assert!(error.hint.is_some(), "{error}");
        (error.reason, error.because)
    };
    let not_known = (Reason::Unauthorized, "the token is not known to the cluster".to_owned());
    assert_eq!(because(join_as(&guess, "n2", 1).await), not_known);
    assert_eq!(because(join_as(&unknown, "n2", 2).await), not_known);
    let (reason, taken) = because(join_as(&token, "n1", 3).await);
    assert_eq!((reason, taken.as_str()), (Reason::AlreadyExists, "a node named `n1` is already a member"));
    fake.tokens.lock().get_mut(&token.id).unwrap().expires = days(-1);
    let (reason, expired) = because(join_as(&token, "n2", 4).await);
    assert_eq!((reason, expired.as_str()), (Reason::Forbidden, "the token expired at 2027-01-14T08:00:00Z"));
    fake.tokens.lock().get_mut(&token.id).unwrap().expires = days(1);
    fake.tokens.lock().get_mut(&token.id).unwrap().uses = 0;
    let (reason, spent) = because(join_as(&token, "n2", 5).await);
    assert_eq!((reason, spent.as_str()), (Reason::Forbidden, "the token has no uses left"));
    // The five failures above used up this minute's limit.
    let (reason, many) = because(join_as(&token, "n2", 6).await);
    assert_eq!(reason, Reason::TooManyRequests);
    assert_eq!(many, "rate limit exceeded: 5 failed join attempts from this address within a minute");
    let (reason, other) = because(join_as(&foreign, "n2", 7).await);
    assert_eq!(reason, Reason::Unauthorized);
    assert!(other.starts_with("the address belongs to a different cluster than the token"), "{other}");
    let (reason, gone) = because(join_as(&nowhere, "n2", 8).await);
    assert_eq!((reason, gone.as_str()), (Reason::Unavailable, "no member answered (127.0.0.1:9: no response)"));
    assert_eq!(because(join_as(&login, "n2", 9).await).0, Reason::BadRequest);
    assert_eq!(because(join_as(&blind, "n2", 10).await).1, "the token contains no member address");
}

#[tokio::test]
async fn successful_joins_from_one_address_are_not_limited() {
    let (_n1, fake, token) = cluster(1);
    fake.tokens.lock().get_mut(&token.id).unwrap().uses = 20;
    for wave in [10..20, 20..30] {
        let joins = wave.map(async |number| join_as(&token, &format!("n{number}"), number).await);
        futures_util::future::try_join_all(joins).await.unwrap();
    }
    assert_eq!(fake.tokens.lock()[&token.id].uses, 0);
}

#[tokio::test]
async fn clock_skew_error_suggests_checking_clocks() {
    let (_n1, _, token) = cluster(1);
    let clock = Arc::new(FakeClock::default());
    clock.advance(std::time::Duration::from_secs(40 * 86_400));
    let (data_dir, shutdown) = (tempfile::tempdir().unwrap(), CancellationToken::new());
    let joined =
        with_timeout(join(&token, joiner(data_dir.path(), "n2"), clock, &SeededRandom::new(1), &shutdown)).await;
    let error = joined.unwrap_err();
    assert!(
        error.because.starts_with("the member's certificate is not valid at this machine's current time"),
        "{error}"
    );
    assert!(error.hint.unwrap().contains("clocks"));
}

#[tokio::test]
async fn unresponsive_address_falls_through_to_next() {
    let (_n1, _, mut token) = cluster(1);
    token.addresses.insert(0, "127.0.0.1:9".to_owned());
    assert_eq!(join_as(&token, "n2", 1).await.unwrap().name, "n2");
}

#[tokio::test]
async fn shutdown_cancels_dial_and_skips_remaining_addresses() {
    let (_n1, fake, mut token) = cluster(1);
    token.addresses.insert(0, "127.0.0.1:9".to_owned());
    let (clock, random, shutdown) = (Arc::new(FakeClock::default()), SeededRandom::new(1), CancellationToken::new());
    let data_dir = tempfile::tempdir().unwrap();
    let joining = join(&token, joiner(data_dir.path(), "n2"), clock, &random, &shutdown);
    let (joined, ()) = with_timeout(async { tokio::join!(joining, async { shutdown.cancel() }) }).await;
    assert_eq!(joined.unwrap_err().because, "the join was cancelled before a member admitted this machine");
    assert!(fake.seen.lock().is_empty());
}

#[tokio::test]
async fn interrupted_join_resumes_only_from_same_data_dir() {
    let (_n1, fake, token) = cluster(1);
    let data_dir = tempfile::tempdir().unwrap();
    // Simulate a crash: only the data directory survives this call.
    let first = join_at(data_dir.path(), &token, "n2", 1).await.unwrap().identity;
    assert_eq!(fake.tokens.lock()[&token.id].uses, 0);

    let again = join_at(data_dir.path(), &token, "n2", 2).await.unwrap().identity;
    assert_eq!((again.node, &again.credentials.key), (first.node, &first.credentials.key));
    assert_eq!(fake.joined.lock().len(), 2, "the retry must not add a second node");
    let thief = join_as(&token, "n2", 3).await.unwrap_err();
    assert_eq!(thief, errors::token_exhausted());

    // Once the node has started, its ID is never issued again, even with the token.
    clear_pending(data_dir.path()).unwrap();
    clear_pending(data_dir.path()).unwrap();
    assert_eq!(join_at(data_dir.path(), &token, "n2", 4).await.unwrap_err(), errors::token_exhausted());
}

/// Processes requests but loses the responses.
struct LostResponse(Arc<FakeAdmission>);

#[async_trait]
impl JoinAdmission for LostResponse {
    async fn admit(&self, attempt: JoinAttempt) -> Result<JoinGrantParts, ApiError> {
        self.0.admit(attempt).await.and(Err(errors::timed_out()))
    }

    async fn renew(&self, _: RenewalAttempt) -> Result<JoinGrantParts, ApiError> {
        Err(errors::unknown_token())
    }

    async fn replace(&self, attempt: RejoinAttempt) -> Result<JoinGrantParts, ApiError> {
        self.0.replace(attempt).await.and(Err(errors::timed_out()))
    }
}

#[tokio::test]
async fn pending_join_is_retained_only_while_outcome_unknown() {
    let (_n1, fake, token) = cluster(1);
    let mut start = TestNodeBuilder::new(identity(&fake.ca, 2));
    start.admission = Some(Arc::new(LostResponse(Arc::clone(&fake))));
    let lossy = start.run();
    let data_dir = tempfile::tempdir().unwrap();
    let at = |address: String| Token { addresses: vec![address], ..token.clone() };

    join_at(data_dir.path(), &at("127.0.0.1:9".to_owned()), "n2", 1).await.unwrap_err();
    assert!(!is_pending(data_dir.path()), "no request was sent");
    assert_eq!(join_at(data_dir.path(), &token, "n1", 2).await.unwrap_err(), errors::name_taken("n1"));
    assert!(!is_pending(data_dir.path()), "the rejection was final");
    let error = join_at(data_dir.path(), &at(lossy.address().to_string()), "n2", 3).await.unwrap_err();
    assert_eq!(error, errors::timed_out());
    assert!(is_pending(data_dir.path()), "the node was admitted but the response was lost");
    assert_eq!(join_at(data_dir.path(), &token, "n2", 4).await.unwrap().identity.node, NodeId::from(102));
}

#[test]
fn corrupt_pending_join_is_not_reused() {
    let data_dir = tempfile::tempdir().unwrap();
    let (id, secret) = (TokenId([1, 2, 3, 4, 5]), Secret(*b"sixteen secrets!"));
    let token = Token { kind: TokenKind::Node, pin: [0; 32], id, secret, addresses: Vec::new() };
    let begin = |name, seed| {
        PendingJoin::load_or_create(&token, joiner(data_dir.path(), name), &SeededRandom::new(seed)).unwrap()
    };
    let first = begin("n2", 1);
    first.save(data_dir.path()).unwrap();
    assert!(begin("n2", 2).request == first.request);
    assert!(begin("n3", 2).request != first.request, "a different name must create a new request");
    let file = data_dir.path().join("joining.pem");
    let whole = fs::read(&file).unwrap();
    for at in 0..whole.len() {
        let mut corrupted = whole.clone();
        corrupted[at] ^= 1 << (at % 8);
        fs::write(&file, corrupted).unwrap();
        let read = begin("n2", 3);
        // The flip may hit an insignificant byte, such as a line ending.
        assert_eq!(read.request == first.request, read.key == first.key, "byte {at}");
    }
}

#[tokio::test]
async fn idle_join_connections_are_limited_per_address() {
    let (n1, _, token) = cluster(1);
    let clock: Arc<dyn Clock> = Arc::new(FakeClock::default());
    let mut silent = Vec::new();
    for _ in 0..=MAX_JOIN_CONNECTIONS_PER_ADDRESS {
        let introducer = AnyNodeVerifier::pinned(token.pin);
        silent.push(with_timeout(Outbound::dial(n1.address(), Alpn::Join, None, &introducer, &clock)).await.unwrap());
    }
    let mut ended: FuturesUnordered<_> = silent.iter().map(|outbound| outbound.connection.closed()).collect();
    let first = with_timeout(ended.next()).await.unwrap();
    assert!(CloseReason::Busy.is(&first), "one connection must exceed the limit: {first}");
}

#[tokio::test]
async fn replayed_proof_is_rejected() {
    let (n1, fake, token) = cluster(1);
    fake.tokens.lock().get_mut(&token.id).unwrap().uses = 2;
    join_as(&token, "n2", 1).await.unwrap();
    let stolen = fake.seen.lock()[0].clone();
    let clock: Arc<dyn Clock> = Arc::new(FakeClock::default());
    let introducer = AnyNodeVerifier::pinned(token.pin);
    let outbound = with_timeout(Outbound::dial(n1.address(), Alpn::Join, None, &introducer, &clock)).await.unwrap();
    let streams = outbound.connection.open_bi().await.unwrap();
    let mut stream = Stream::new(&outbound.connection, tokio_util::task::TaskTracker::new().token(), streams);
    let replay = JoinFrame::V1 { request: stolen.request.clone(), proof: stolen.proof };
    stream.write_frame(&replay, cap::CONTROL).await.unwrap();
    let response = with_timeout(stream.read_frame::<JoinResponse>(cap::CONTROL)).await.unwrap();
    assert!(matches!(response, Some(JoinResponse::Rejected(error)) if error == errors::unknown_token()));
    assert_eq!(fake.tokens.lock()[&token.id].uses, 1, "the replay must not consume the token");
}

#[test]
fn proof_is_bound_to_session_request_and_secret() {
    let verifier = Verifier::from_secret(&Secret(*b"sixteen secrets!"));
    let attempt = |exporter: [u8; 32], request: &'static [u8], proof: [u8; 32]| JoinAttempt {
        request: Bytes::from_static(request),
        exporter,
        proof,
        source: ([10, 0, 0, 1], 1).into(),
    };
    let proof = verifier.proof(&[1; 32], b"request");
    assert!(check_proof(&verifier, &attempt([1; 32], b"request", proof)));
    assert!(!check_proof(&verifier, &attempt([2; 32], b"request", proof)));
    assert!(!check_proof(&verifier, &attempt([1; 32], b"request with another key", proof)));
    assert!(!check_proof(&Verifier::from_secret(&Secret(*b"a sixteen guess!")), &attempt([1; 32], b"request", proof)));
    for bit in 0..256 {
        let mut changed = proof;
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(!check_proof(&verifier, &attempt([1; 32], b"request", changed)), "bit {bit}");
    }
}

#[test]
fn verifier_differs_from_secret_and_is_hidden() {
    let secret = Secret(*b"sixteen secrets!");
    let verifier = Verifier::from_secret(&secret);
    assert_ne!(&verifier.as_bytes()[..16], secret.0.as_slice());
    assert_eq!(Verifier::from_bytes(*verifier.as_bytes()), verifier);
    let attempt =
        JoinAttempt { request: Bytes::new(), exporter: [1; 32], proof: [2; 32], source: ([10, 0, 0, 1], 1).into() };
    assert_eq!(format!("{verifier:?} {attempt:?}"), "… JoinAttempt { source: 10.0.0.1:1, .. }");
}

async fn rejoin_via(old: &Identity, member: &TestNode) -> Result<JoinGrant, ApiError> {
    let clock = Arc::new(FakeClock::default());
    with_timeout(replace(old, RequestId(5), None, &[member.address()], Vec::new(), "test", clock)).await
}

#[tokio::test]
async fn member_rejoins_with_its_certificate() {
    let (n1, fake, _) = cluster(1);
    let old = identity(&fake.ca, 2);
    let grant = rejoin_via(&old, &n1).await.unwrap();
    assert_eq!((grant.identity.node, grant.name.as_str()), (NodeId::from(102), "n2"));
    assert_ne!(grant.identity.credentials.key, old.credentials.key);
    let n2 = TestNodeBuilder::new(grant.identity).run();
    n2.mesh.set_recorded_addresses(n1.id(), vec![n1.address()]);
    assert!(with_timeout(n2.mesh.open(n1.id(), Alpn::Peer)).await.is_ok());
}

#[tokio::test]
async fn member_rejoins_with_expired_certificate() {
    let (n1, fake, _) = cluster(1);
    let old = Identity::issue(&fake.ca, NodeId::from(2), days(-40), &SeededRandom::new(2)).unwrap();
    assert!(old.credentials.not_after < wall());
    assert_eq!(rejoin_via(&old, &n1).await.unwrap().identity.node, NodeId::from(102));
}

#[tokio::test]
async fn rejoin_requires_certificate_of_this_cluster() {
    let (n1, _, _) = cluster(1);
    let refused = rejoin_via(&identity(&authority(2), 2), &n1).await.unwrap_err();
    assert_eq!(refused.reason, Reason::Unavailable, "{refused}");
    assert!(refused.because.contains("the server belongs to a different cluster"), "{refused}");
}

#[test]
fn mutated_request_decodes_differently_or_fails() {
    let params = JoinParams {
        request: RequestId(1),
        token: TokenId([7; 5]),
        signing_request: Bytes::from_static(b"a key"),
        name: "n2".to_owned(),
        addresses: vec!["10.0.0.2:7443".parse().unwrap(), "[fd00::2]:7443".parse().unwrap()],
        build: "0.1.0".to_owned(),
    };
    let request = codec::encode(&JoinRequest::V1(params.clone()), cap::CONTROL).unwrap();
    let read = |bytes: &[u8]| {
        let source = ([10, 0, 0, 2], 7443).into();
        JoinAttempt { request: Bytes::copy_from_slice(bytes), exporter: [0; 32], proof: [0; 32], source }.params().ok()
    };
    for at in 0..request.len() {
        assert_eq!(read(&request[..at]), None, "cut at {at}");
        for byte in 0..=u8::MAX {
            let mut changed = request.to_vec();
            changed[at] = byte;
            assert_eq!(
                read(&changed) == Some((params.clone(), NodeRole::Member)),
                byte == request[at],
                "{byte} at {at}"
            );
        }
    }
}
