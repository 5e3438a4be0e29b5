//! The joiner's side: finds a member, checks that it is of the token's cluster, proves the secret, and checks what it is given.
//!
//! Invariant: nothing of the answer is used before the certificate was checked against the pinned authority. Whoever was asked is waited for:
//! the answer may have spent the token. What is asked by is on disk before, so that it can be asked again.

use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_proto::{
    clock::Clock,
    codec::cap,
    error::{Reason, Refusal},
    join_token::{Token, TokenKind},
    random::Random,
};
use tokio::time::timeout;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{Answer, Ask, JoinGrant, JoinGrantParts, Verifier, errors, exporter, pending::Begun};
use crate::{
    error::{Tried, because},
    pki::{certificate::pin, identity::Identity},
    quic::{
        alpn::Alpn,
        frame,
        outbound::{Failure, Outbound, resolve},
        stream::Stream,
    },
    tls::Introducer,
};

/// How long a member may take to answer: a little longer than it gives itself.
const DEADLINE: Duration = Duration::from_secs(12);

/// A machine that asks to join.
#[derive(Debug, Clone)]
pub struct Joiner<'a> {
    /// The node name it would like.
    pub name: &'a str,
    /// Where it will be.
    pub addresses: Vec<SocketAddr>,
    /// The version of its binary.
    pub build: &'a str,
    /// Its data directory, where the request is kept until the node runs.
    pub home: &'a Path,
}

/// Joins the cluster of a token as a node, by whichever of the token's addresses answers first. The key is made here and stays here. Once
/// `shutdown` is cancelled, nobody more is asked. Whoever was interrupted, at any moment, calls this again with the same token and name: it
/// becomes the same node, and the token is spent once.
///
/// # Errors
/// One clear refusal: what, because, hint. `Reason::Unavailable` and `Timeout` are worth another try with the same token.
pub async fn join(
    token: &Token,
    joiner: Joiner<'_>,
    clock: Arc<dyn Clock>,
    random: &dyn Random,
    shutdown: &CancellationToken,
) -> Result<JoinGrant, Refusal> {
    if token.kind != TokenKind::Node {
        return Err(errors::not_for_nodes());
    }
    if token.addresses.is_empty() {
        return Err(errors::no_address());
    }
    let home = joiner.home;
    let begun = Begun::of(token, joiner, random)?;
    let parts = ask_all(token, &begun, home, &clock, shutdown).await?;
    let first = parts.authorities.first().ok_or_else(|| errors::bad_grant("it names no authority"))?;
    if pin(first).map_err(errors::bad_grant)? != token.pin {
        return Err(errors::bad_grant("its authority is not the token's"));
    }
    let cluster_key = (&parts.cluster_key).into();
    let identity =
        Identity::assemble(begun.key, parts.leaf, parts.authorities, clock.wall()).map_err(errors::bad_grant)?;
    if identity.node != parts.node {
        return Err(errors::bad_grant("its certificate is another node's"));
    }
    Ok(JoinGrant { identity, name: parts.name, cluster_key, peers: parts.peers, settings: parts.settings })
}

/// Asks one address after the other: the request id makes sure that the token is spent once.
async fn ask_all(
    token: &Token,
    begun: &Begun,
    home: &Path,
    clock: &Arc<dyn Clock>,
    shutdown: &CancellationToken,
) -> Result<JoinGrantParts, Refusal> {
    let (mut tried, mut other, mut untimely, mut undecided) = (Vec::new(), false, false, None);
    for host in &token.addresses {
        let resolved = match shutdown.run_until_cancelled(resolve(host)).await {
            Some(Ok(addresses)) => addresses,
            Some(Err(unknown)) => {
                tried.push(unknown);
                continue;
            }
            None => return Err(undecided.unwrap_or_else(errors::told_to_stop)),
        };
        for address in resolved {
            let introducer = Introducer::pinned(token.pin);
            let dialled = Outbound::dial(address, Alpn::Join, None, &introducer, clock);
            let answer = match shutdown.run_until_cancelled(dialled).await {
                Some(Ok(outbound)) => {
                    begun.keep(home)?;
                    ask(token, &begun.request, outbound).await
                }
                Some(Err(failure)) => Err(failure),
                None => return Err(undecided.unwrap_or_else(errors::told_to_stop)),
            };
            let failure = match answer {
                Ok(Answer::Granted(parts)) => return Ok(parts),
                Ok(Answer::Refused(refusal)) if matches!(refusal.reason, Reason::Unavailable | Reason::Timeout) => {
                    Failure::Other(undecided.insert(refusal).because.clone())
                }
                // The cluster decided: no other member will say otherwise.
                Ok(Answer::Refused(refusal)) => {
                    Begun::refused(home, &refusal);
                    return Err(refusal);
                }
                Err(failure) => failure,
            };
            other |= matches!(failure, Failure::OtherCluster(_));
            untimely |= matches!(failure, Failure::Untimely(_));
            tried.push(Tried { address: address.to_string(), because: failure.because().to_owned() });
        }
    }
    Err(match undecided {
        Some(refusal) => refusal,
        None if untimely => errors::not_good_now(&tried),
        None if other => errors::other_cluster(&tried),
        None => errors::unreachable(&tried),
    })
}

async fn ask(token: &Token, request: &Bytes, outbound: Outbound) -> Result<Answer, Failure> {
    let exporter = exporter(&outbound.connection).ok_or_else(|| Failure::Other("no keying material".to_owned()))?;
    let proof = Verifier::of(&token.secret).proof(&exporter, request);
    exchange(&Ask::V1 { request: request.clone(), proof }, outbound).await
}

/// Asks a member, and waits for what the cluster decides.
pub(super) async fn exchange(ask: &Ask, outbound: Outbound) -> Result<Answer, Failure> {
    let answer = match timeout(DEADLINE, answer(ask, &outbound.connection)).await {
        Ok(answer) => answer.map_err(Failure::Other),
        Err(_) => Err(Failure::Other("it answered, but gave no decision in time".to_owned())),
    };
    outbound.close().await;
    answer
}

async fn answer(ask: &Ask, connection: &quinn::Connection) -> Result<Answer, String> {
    let streams = connection.open_bi().await.map_err(|error| because(&error))?;
    let mut stream = Stream::new(connection, TaskTracker::new().token(), streams);
    let asking = async {
        stream.write_frame(ask, cap::CONTROL).await?;
        stream.finish()?;
        frame::expect(&mut stream.receive, cap::CONTROL).await
    };
    let answered: Result<Answer, frame::FrameError> = asking.await;
    answered.map_err(|error| match connection.close_reason() {
        Some(closed) => because(&closed),
        None => error.to_string(),
    })
}
