//! `quorate kv lease`.
//!
//! Invariant: the number of a new lease is alone on its line; keeping one alive ends only when it has ended.

use std::time::Duration;

use quorate_proto::{
    kv::{
        lease::{Lease, LeaseId},
        txn::{Command, CommandOutcome, CommandRefusal},
    },
    rpc::kv::{MAX_LEASE, StoreAnswer, StoreRequest},
};
use tokio::time::sleep;

use super::{NOT_READ, ask, execute, refused};
use crate::{
    args::KvLease,
    client::{Client, may_pass, unexpected},
    error::Failure,
    session::Session,
};

const NOT_KEPT: &str = "the lease was not kept alive";

/// How long to wait before the cluster is asked again that could not be.
const AGAIN: Duration = Duration::from_secs(1);

pub(super) async fn run(session: &mut Session<'_>, verb: KvLease) -> Result<(), Failure> {
    match verb {
        KvLease::Grant { ttl } => grant(session, ttl).await,
        KvLease::Revoke { lease } => revoke(session, lease).await,
        KvLease::KeepAlive { lease, once } => keep_alive(session, lease, once).await,
        KvLease::Show { lease } => show(session, lease).await,
        KvLease::List => list(session).await,
    }
}

async fn grant(session: &mut Session<'_>, ttl_seconds: u64) -> Result<(), Failure> {
    let client = &session.client;
    // Whoever asks for a lease chooses its number: any will do that nobody else chooses.
    let random = client.request_id().0 & u128::from(MAX_LEASE);
    let lease = u64::try_from(random).ok().and_then(LeaseId::new).unwrap_or(LeaseId(std::num::NonZeroU64::MIN));
    let command = Command::Grant { request: client.request_id(), lease, ttl_seconds };
    match execute(client, "no lease was granted", command).await? {
        CommandOutcome::Granted => {}
        outcome => return Err(unexpected(&format_args!("Grant"), &outcome).into()),
    }
    writeln!(session.console.out, "{lease}")?;
    writeln!(
        session.console.err,
        "It ends in {ttl_seconds} s, with its keys, unless it is kept alive: quorate kv lease keep-alive {lease}"
    )?;
    Ok(())
}

async fn revoke(session: &mut Session<'_>, lease: LeaseId) -> Result<(), Failure> {
    let command = Command::Revoke { request: session.client.request_id(), lease, granted: None };
    match execute(&session.client, "no lease was revoked", command).await? {
        CommandOutcome::Revoked(revision) => {
            writeln!(session.console.out, "lease {lease} revoked; its keys are gone at revision {revision}")?;
            Ok(())
        }
        outcome => Err(unexpected(&format_args!("Revoke"), &outcome).into()),
    }
}

async fn keep_alive(session: &mut Session<'_>, lease: LeaseId, once: bool) -> Result<(), Failure> {
    loop {
        let wait = match keep(&session.client, lease).await {
            Ok(seconds) => {
                writeln!(session.console.out, "lease {lease} kept alive for {seconds} s")?;
                session.console.out.flush()?;
                if once {
                    return Ok(());
                }
                Duration::from_secs(seconds) / 3
            }
            // A lease is not ended while nobody leads, and has its full time under a new leader.
            Err(Failure::Refused(refusals)) if !once && refusals.iter().all(may_pass) => {
                for refusal in refusals {
                    writeln!(session.console.err, "it is tried again: {}", refusal.because)?;
                }
                AGAIN
            }
            Err(failure) => return Err(failure),
        };
        sleep(wait).await;
    }
}

/// Gives a lease its full time again, and returns how long that is, in seconds.
async fn keep(client: &Client, lease: LeaseId) -> Result<u64, Failure> {
    match ask(client, NOT_KEPT, StoreRequest::KeepAlive(lease)).await? {
        StoreAnswer::Kept(Some(seconds)) => Ok(seconds),
        StoreAnswer::Kept(None) => Err(refused(NOT_KEPT, &CommandRefusal::NoSuchLease(lease)).into()),
        answer => Err(unexpected(&format_args!("KeepAlive"), &answer).into()),
    }
}

async fn show(session: &mut Session<'_>, lease: LeaseId) -> Result<(), Failure> {
    let (Lease { id, ttl_seconds, remaining_millis, keys }, more) =
        match ask(&session.client, NOT_READ, StoreRequest::TimeToLive(lease)).await? {
            StoreAnswer::Lease { lease: Some(lease), more } => (lease, more),
            StoreAnswer::Lease { lease: None, .. } => {
                return Err(refused(NOT_READ, &CommandRefusal::NoSuchLease(lease)).into());
            }
            answer => return Err(unexpected(&format_args!("TimeToLive"), &answer).into()),
        };
    writeln!(session.console.out, "lease {id} has {} s left of {ttl_seconds} s", remaining_millis / 1000)?;
    for key in keys {
        writeln!(session.console.out, "{key}")?;
    }
    if more {
        writeln!(session.console.err, "note: it has more keys than are shown")?;
    }
    Ok(())
}

async fn list(session: &mut Session<'_>) -> Result<(), Failure> {
    let (leases, more) = match ask(&session.client, NOT_READ, StoreRequest::Leases).await? {
        StoreAnswer::Leases { leases, more } => (leases, more),
        answer => return Err(unexpected(&format_args!("Leases"), &answer).into()),
    };
    if leases.is_empty() {
        writeln!(session.console.err, "No leases found")?;
    }
    for lease in leases {
        writeln!(session.console.out, "{lease}")?;
    }
    if more {
        writeln!(session.console.err, "note: there are more leases than are shown")?;
    }
    Ok(())
}
