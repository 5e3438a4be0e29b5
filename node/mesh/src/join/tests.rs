//! Joining, and every way it fails, over real UDP.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    sync::{Arc, Mutex},
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quorate_proto::{
    clock::{Clock, Timestamp},
    error::Reason,
    join_token::{Token, TokenKind},
};
use tokio_util::sync::CancellationToken;

use super::{pending::Begun, *};
use crate::{
    Alpn, ClusterAuthority,
    mesh::connection::Close,
    quic::{outbound::Outbound, rate_limit::JOINERS_PER_ADDRESS, stream::Stream},
    testing::{Chance, Node, Start, Still, ask, authority, days, identity, wall, within},
    tls::Introducer,
};

const SETTINGS: &[u8] = b"the daemon's own";

struct Stored {
    verifier: Verifier,
    expires: Timestamp,
    uses: u32,
}

/// What the daemon does, in memory: tokens, who joined by which request, and the authority's key.
struct Desk {
    ca: ClusterAuthority,
    tokens: Mutex<BTreeMap<TokenId, Stored>>,
    joined: Mutex<Vec<(String, Bytes)>>,
    seen: Mutex<Vec<JoinAttempt>>,
}

#[async_trait]
impl Admission for Desk {
    async fn admit(&self, attempt: JoinAttempt) -> Result<JoinGrantParts, Refusal> {
        let wish = attempt.wish().map_err(errors::malformed)?;
        self.seen.lock().unwrap().push(attempt.clone());
        let mut tokens = self.tokens.lock().unwrap();
        let stored = tokens.get_mut(&wish.token).filter(|stored| check_proof(&stored.verifier, &attempt));
        let stored = stored.ok_or_else(errors::unknown_token)?;
        let mut joined = self.joined.lock().unwrap();
        let known = joined.iter().position(|(_, request)| *request == attempt.request);
        if known.is_none() {
            if stored.expires < wall() {
                return Err(errors::expired(&stored.expires.to_string()));
            }
            if stored.uses == 0 {
                return Err(errors::spent());
            }
            if joined.iter().any(|(name, _)| *name == wish.name) {
                return Err(errors::name_taken(&wish.name));
            }
            stored.uses -= 1;
            joined.push((wish.name.clone(), attempt.request));
        }
        let node = NodeId(known.unwrap_or(joined.len() - 1) as u128 + 101);
        let leaf = self.ca.issue_node(&wish.signing_request, node, wall(), &Chance::new(9)).unwrap();
        Ok(JoinGrantParts {
            node,
            name: wish.name,
            leaf,
            authorities: vec![self.ca.certificate().clone()],
            cluster_key: (&ClusterKey::from_bytes([7; 32])).into(),
            peers: vec![Peer { node: NodeId(1), addresses: vec![([10, 0, 0, 1], 7443).into()] }],
            settings: Bytes::from_static(SETTINGS),
        })
    }

    async fn replace(&self, attempt: ReplaceAttempt) -> Result<JoinGrantParts, Refusal> {
        let node = NodeId(attempt.node.0 + 100);
        let leaf = self.ca.issue_node(&attempt.wish.signing_request, node, wall(), &Chance::new(9)).unwrap();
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

/// A cluster of one node, and a token for it.
fn cluster(number: u64) -> (Node, Arc<Desk>, Token) {
    let ca = authority(number);
    let mut start = Start::new(identity(&ca, 1));
    let (id, secret) = (TokenId([1, 2, 3, 4, 5]), Secret(*b"sixteen secrets!"));
    let stored = Stored { verifier: Verifier::of(&secret), expires: days(1), uses: 1 };
    let pin = ca.pin().unwrap();
    let desk = Arc::new(Desk {
        ca,
        tokens: Mutex::new([(id, stored)].into()),
        joined: Mutex::new(vec![("n1".to_owned(), Bytes::new())]),
        seen: Mutex::default(),
    });
    start.admission = Some(Arc::<Desk>::clone(&desk));
    let node = start.run();
    let addresses = vec![node.address().to_string()];
    (node, desk, Token { kind: TokenKind::Node, pin, id, secret, addresses })
}

/// A machine with nothing on its disk joins.
async fn join_as(token: &Token, name: &str, seed: u64) -> Result<JoinGrant, Refusal> {
    let home = tempfile::tempdir().unwrap();
    join_at(home.path(), token, name, seed).await
}

async fn join_at(home: &Path, token: &Token, name: &str, seed: u64) -> Result<JoinGrant, Refusal> {
    let (clock, shutdown) = (Arc::new(Still::default()), CancellationToken::new());
    within(join(token, joiner(home, name), clock, &Chance::new(seed), &shutdown)).await
}

fn joiner<'a>(home: &'a Path, name: &'a str) -> Joiner<'a> {
    Joiner { name, addresses: Vec::new(), build: "test", home }
}

#[tokio::test]
async fn who_holds_a_token_joins_and_is_a_peer_from_then_on() {
    let (n1, _desk, token) = cluster(1);
    let token: Token = token.reveal().parse().unwrap();
    let grant = join_as(&token, "n2", 1).await.unwrap();
    assert_eq!((grant.name.as_str(), grant.settings.as_ref()), ("n2", SETTINGS));
    assert_eq!(grant.cluster_key, ClusterKey::from_bytes([7; 32]));
    assert_eq!(grant.peers[0].node, NodeId(1));
    let directory = tempfile::tempdir().unwrap();
    grant.identity.store(directory.path()).unwrap();
    let n2 = Start::new(Identity::load(directory.path()).unwrap()).run();
    n2.mesh.introduce(n1.id(), vec![n1.address()]);
    let mut stream = within(n2.mesh.open(n1.id(), Alpn::Peer)).await.unwrap();
    let answer = within(ask(&mut stream, "hi")).await.unwrap();
    assert_eq!(answer, format!("peer heard hi from node/{} for quorate-peer/1", n2.id()));
}

#[tokio::test]
async fn every_refusal_says_what_because_of_what_and_what_to_do() {
    let (_n1, desk, token) = cluster(1);
    let (_other, _, elsewhere) = cluster(2);
    let guess = Token { secret: Secret(*b"a sixteen guess!"), ..token.clone() };
    let unknown = Token { id: TokenId([9; 5]), ..token.clone() };
    let foreign = Token { addresses: elsewhere.addresses, ..token.clone() };
    let nowhere = Token { addresses: vec!["127.0.0.1:9".to_owned()], ..token.clone() };
    let login = Token { kind: TokenKind::User, ..token.clone() };
    let blind = Token { addresses: Vec::new(), ..token.clone() };

    let because = |refused: Result<JoinGrant, Refusal>| {
        let refusal = refused.unwrap_err();
        assert_eq!(refusal.what, "this machine did not join the cluster");
        assert!(refusal.hint.is_some(), "{refusal}");
        (refusal.reason, refusal.because)
    };
    let not_known = (Reason::Unauthorized, "the token is not known to the cluster".to_owned());
    assert_eq!(because(join_as(&guess, "n2", 1).await), not_known);
    assert_eq!(because(join_as(&unknown, "n2", 2).await), not_known);
    let (reason, taken) = because(join_as(&token, "n1", 3).await);
    assert_eq!((reason, taken.as_str()), (Reason::AlreadyExists, "a node named `n1` is already a member"));
    desk.tokens.lock().unwrap().get_mut(&token.id).unwrap().expires = days(-1);
    let (reason, expired) = because(join_as(&token, "n2", 4).await);
    assert_eq!((reason, expired.as_str()), (Reason::Forbidden, "the token expired at 2027-01-14T08:00:00Z"));
    desk.tokens.lock().unwrap().get_mut(&token.id).unwrap().expires = days(1);
    desk.tokens.lock().unwrap().get_mut(&token.id).unwrap().uses = 0;
    let (reason, spent) = because(join_as(&token, "n2", 5).await);
    assert_eq!((reason, spent.as_str()), (Reason::Forbidden, "the token was used up by another join"));
    // That were five within the minute.
    let (reason, many) = because(join_as(&token, "n2", 6).await);
    assert_eq!(reason, Reason::TooManyRequests);
    assert_eq!(many, "more than 5 joins per minute were tried from this address");
    let (reason, other) = because(join_as(&foreign, "n2", 7).await);
    assert_eq!(reason, Reason::Unauthorized);
    assert!(other.starts_with("who answered is not the cluster that made the token"), "{other}");
    let (reason, gone) = because(join_as(&nowhere, "n2", 8).await);
    assert_eq!((reason, gone.as_str()), (Reason::Unavailable, "no member answered (127.0.0.1:9: no answer)"));
    assert_eq!(because(join_as(&login, "n2", 9).await).0, Reason::BadRequest);
    assert_eq!(because(join_as(&blind, "n2", 10).await).1, "the token names no member's address");
}

#[tokio::test]
async fn a_machine_whose_clock_is_far_off_is_told_to_look_at_it() {
    let (_n1, _, token) = cluster(1);
    let clock = Arc::new(Still::default());
    clock.advance(std::time::Duration::from_secs(40 * 86_400));
    let (home, shutdown) = (tempfile::tempdir().unwrap(), CancellationToken::new());
    let joined = within(join(&token, joiner(home.path(), "n2"), clock, &Chance::new(1), &shutdown)).await;
    let refusal = joined.unwrap_err();
    assert!(refusal.because.starts_with("the member's certificate is not good at this machine's time"), "{refusal}");
    assert!(refusal.hint.unwrap().contains("clocks"));
}

#[tokio::test]
async fn an_address_that_does_not_answer_is_followed_by_the_next() {
    let (_n1, _, mut token) = cluster(1);
    token.addresses.insert(0, "127.0.0.1:9".to_owned());
    assert_eq!(join_as(&token, "n2", 1).await.unwrap().name, "n2");
}

#[tokio::test]
async fn who_is_told_to_stop_waits_for_no_address_that_does_not_answer_and_asks_nobody_else() {
    let (_n1, desk, mut token) = cluster(1);
    token.addresses.insert(0, "127.0.0.1:9".to_owned());
    let (clock, random, shutdown) = (Arc::new(Still::default()), Chance::new(1), CancellationToken::new());
    let home = tempfile::tempdir().unwrap();
    let joining = join(&token, joiner(home.path(), "n2"), clock, &random, &shutdown);
    let (joined, ()) = within(async { tokio::join!(joining, async { shutdown.cancel() }) }).await;
    assert_eq!(joined.unwrap_err().because, "it was told to stop before a member admitted it");
    assert!(desk.seen.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_machine_that_is_switched_off_while_it_joins_goes_on_with_the_same_token_and_nobody_else_does() {
    let (_n1, desk, token) = cluster(1);
    let home = tempfile::tempdir().unwrap();
    // Of all that this brings, only what is on the disk is left.
    let first = join_at(home.path(), &token, "n2", 1).await.unwrap().identity;
    assert_eq!(desk.tokens.lock().unwrap()[&token.id].uses, 0);

    let again = join_at(home.path(), &token, "n2", 2).await.unwrap().identity;
    assert_eq!((again.node, &again.credentials.key), (first.node, &first.credentials.key));
    assert_eq!(desk.joined.lock().unwrap().len(), 2, "it is one node");
    let thief = join_as(&token, "n2", 3).await.unwrap_err();
    assert_eq!(thief, errors::spent());

    // The node runs: from now on its id is given to nobody, whoever has the token.
    end(home.path()).unwrap();
    end(home.path()).unwrap();
    assert_eq!(join_at(home.path(), &token, "n2", 4).await.unwrap_err(), errors::spent());
}

/// Decides, but its answer does not arrive.
struct Unheard(Arc<Desk>);

#[async_trait]
impl Admission for Unheard {
    async fn admit(&self, attempt: JoinAttempt) -> Result<JoinGrantParts, Refusal> {
        self.0.admit(attempt).await.and(Err(errors::no_decision()))
    }

    async fn replace(&self, attempt: ReplaceAttempt) -> Result<JoinGrantParts, Refusal> {
        self.0.replace(attempt).await.and(Err(errors::no_decision()))
    }
}

#[tokio::test]
async fn a_request_is_kept_as_long_as_it_may_have_been_granted_and_no_longer() {
    let (_n1, desk, token) = cluster(1);
    let mut start = Start::new(identity(&desk.ca, 2));
    start.admission = Some(Arc::new(Unheard(Arc::clone(&desk))));
    let unheard = start.run();
    let home = tempfile::tempdir().unwrap();
    let at = |address: String| Token { addresses: vec![address], ..token.clone() };

    join_at(home.path(), &at("127.0.0.1:9".to_owned()), "n2", 1).await.unwrap_err();
    assert!(!is_begun(home.path()), "nobody was asked");
    assert_eq!(join_at(home.path(), &token, "n1", 2).await.unwrap_err(), errors::name_taken("n1"));
    assert!(!is_begun(home.path()), "it was refused for good");
    let refusal = join_at(home.path(), &at(unheard.address().to_string()), "n2", 3).await.unwrap_err();
    assert_eq!(refusal, errors::no_decision());
    assert!(is_begun(home.path()), "it was admitted, and does not know");
    assert_eq!(join_at(home.path(), &token, "n2", 4).await.unwrap().identity.node, NodeId::from(102));
}

#[test]
fn a_request_that_was_damaged_on_the_disk_is_not_asked_by() {
    let home = tempfile::tempdir().unwrap();
    let (id, secret) = (TokenId([1, 2, 3, 4, 5]), Secret(*b"sixteen secrets!"));
    let token = Token { kind: TokenKind::Node, pin: [0; 32], id, secret, addresses: Vec::new() };
    let begin = |name, seed| Begun::of(&token, joiner(home.path(), name), &Chance::new(seed)).unwrap();
    let first = begin("n2", 1);
    first.keep(home.path()).unwrap();
    assert!(begin("n2", 2).request == first.request);
    assert!(begin("n3", 2).request != first.request, "another name is another wish");
    let file = home.path().join("joining.pem");
    let whole = fs::read(&file).unwrap();
    for at in 0..whole.len() {
        let mut torn = whole.clone();
        torn[at] ^= 1 << (at % 8);
        fs::write(&file, torn).unwrap();
        let read = begin("n2", 3);
        // What does not matter may have changed, such as the end of a line.
        assert_eq!(read.request == first.request, read.key == first.key, "byte {at}");
    }
}

#[tokio::test]
async fn who_comes_to_join_and_says_nothing_holds_only_a_few_connections() {
    let (n1, _, token) = cluster(1);
    let clock: Arc<dyn Clock> = Arc::new(Still::default());
    let mut silent = Vec::new();
    for _ in 0..=JOINERS_PER_ADDRESS {
        let introducer = Introducer::pinned(token.pin);
        silent.push(within(Outbound::dial(n1.address(), Alpn::Join, None, &introducer, &clock)).await.unwrap());
    }
    let mut ended: FuturesUnordered<_> = silent.iter().map(|outbound| outbound.connection.closed()).collect();
    let first = within(ended.next()).await.unwrap();
    assert!(Close::Busy.is(&first), "one was too many: {first}");
}

#[tokio::test]
async fn a_proof_replayed_in_another_session_is_worth_nothing() {
    let (n1, desk, token) = cluster(1);
    desk.tokens.lock().unwrap().get_mut(&token.id).unwrap().uses = 2;
    join_as(&token, "n2", 1).await.unwrap();
    let stolen = desk.seen.lock().unwrap()[0].clone();
    let clock: Arc<dyn Clock> = Arc::new(Still::default());
    let introducer = Introducer::pinned(token.pin);
    let outbound = within(Outbound::dial(n1.address(), Alpn::Join, None, &introducer, &clock)).await.unwrap();
    let streams = outbound.connection.open_bi().await.unwrap();
    let mut stream = Stream::new(&outbound.connection, tokio_util::task::TaskTracker::new().token(), streams);
    let replay = Ask::V1 { request: stolen.request.clone(), proof: stolen.proof };
    stream.write_frame(&replay, cap::CONTROL).await.unwrap();
    let answer = within(stream.read_frame::<Answer>(cap::CONTROL)).await.unwrap();
    assert!(matches!(answer, Some(Answer::Refused(refusal)) if refusal == errors::unknown_token()));
    assert_eq!(desk.tokens.lock().unwrap()[&token.id].uses, 1, "nothing was spent");
}

#[test]
fn a_proof_fits_one_session_one_request_and_one_secret() {
    let verifier = Verifier::of(&Secret(*b"sixteen secrets!"));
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
    assert!(!check_proof(&Verifier::of(&Secret(*b"a sixteen guess!")), &attempt([1; 32], b"request", proof)));
    for bit in 0..256 {
        let mut changed = proof;
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(!check_proof(&verifier, &attempt([1; 32], b"request", changed)), "bit {bit}");
    }
}

#[test]
fn a_verifier_is_not_the_secret_and_neither_is_shown() {
    let secret = Secret(*b"sixteen secrets!");
    let verifier = Verifier::of(&secret);
    assert_ne!(&verifier.as_bytes()[..16], secret.0.as_slice());
    assert_eq!(Verifier::from_bytes(*verifier.as_bytes()), verifier);
    let attempt =
        JoinAttempt { request: Bytes::new(), exporter: [1; 32], proof: [2; 32], source: ([10, 0, 0, 1], 1).into() };
    assert_eq!(format!("{verifier:?} {attempt:?}"), "… JoinAttempt { source: 10.0.0.1:1, .. }");
}

async fn replaced(old: &Identity, member: &Node) -> Result<JoinGrant, Refusal> {
    let clock = Arc::new(Still::default());
    within(replace(old, RequestId(5), &[member.address()], Vec::new(), "test", clock)).await
}

#[tokio::test]
async fn a_member_that_lost_its_data_begins_anew_by_its_certificate() {
    let (n1, desk, _) = cluster(1);
    let old = identity(&desk.ca, 2);
    let grant = replaced(&old, &n1).await.unwrap();
    assert_eq!((grant.identity.node, grant.name.as_str()), (NodeId::from(102), "n2"));
    assert_ne!(grant.identity.credentials.key, old.credentials.key);
    let n2 = Start::new(grant.identity).run();
    n2.mesh.introduce(n1.id(), vec![n1.address()]);
    assert!(within(n2.mesh.open(n1.id(), Alpn::Peer)).await.is_ok());
}

#[tokio::test]
async fn a_member_that_was_off_for_longer_than_its_certificate_was_good_begins_anew_by_it_too() {
    let (n1, desk, _) = cluster(1);
    let old = Identity::issue(&desk.ca, NodeId::from(2), days(-40), &Chance::new(2)).unwrap();
    assert!(old.credentials.not_after < wall());
    assert_eq!(replaced(&old, &n1).await.unwrap().identity.node, NodeId::from(102));
}

#[tokio::test]
async fn nobody_begins_anew_without_a_certificate_of_this_cluster() {
    let (n1, _, _) = cluster(1);
    let refused = replaced(&identity(&authority(2), 2), &n1).await.unwrap_err();
    assert_eq!(refused.reason, Reason::Unavailable, "{refused}");
    assert!(refused.because.contains("another cluster answered"), "{refused}");
}

#[test]
fn whatever_byte_a_stranger_changes_in_its_request_it_is_read_or_refused() {
    let wish = Wish {
        request: RequestId(1),
        token: TokenId([7; 5]),
        signing_request: Bytes::from_static(b"a key"),
        name: "n2".to_owned(),
        addresses: vec!["10.0.0.2:7443".parse().unwrap(), "[fd00::2]:7443".parse().unwrap()],
        build: "0.1.0".to_owned(),
    };
    let request = codec::encode(&JoinRequest::V1(wish.clone()), cap::CONTROL).unwrap();
    let read = |bytes: &[u8]| {
        let source = ([10, 0, 0, 2], 7443).into();
        JoinAttempt { request: Bytes::copy_from_slice(bytes), exporter: [0; 32], proof: [0; 32], source }.wish().ok()
    };
    for at in 0..request.len() {
        assert_eq!(read(&request[..at]), None, "cut at {at}");
        for byte in 0..=u8::MAX {
            let mut changed = request.to_vec();
            changed[at] = byte;
            assert_eq!(read(&changed).as_ref() == Some(&wish), byte == request[at], "{byte} at {at}");
        }
    }
}
