//! `quorate kv lease`.
//!
//! `grant` prints the new lease ID alone on a line, for scripts. `keep-alive` retries transient
//! errors and runs until the lease no longer exists, or may have expired.

use std::time::Duration;

use quorate_args::KvLease;
use quorate_client::{
    client::{Client, is_retryable, unexpected},
    error::CliError,
    session::Session,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::{
        lease::{Lease, LeaseId},
        txn::{Command, CommandOutcome, CommandRejection},
    },
    rpc::kv::{KvRequest, KvResponse, MAX_LEASE},
};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{READ_FAILED, execute, rejection_error, send_request};

const KEEP_ALIVE_FAILED: &str = "failed to keep the lease alive";

/// Delay before retrying when the cluster is unavailable.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Maximum time between renewals. The leader regards any lease as overdue after an hour.
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_mins(20);

/// A lease that this process keeps alive.
pub(super) struct HeldLease {
    pub(super) id: LeaseId,
    pub(super) ttl: Duration,
    /// When the last acknowledged request was first sent. The lease lives at least `ttl` from then.
    pub(super) renewed_at: Instant,
}

impl HeldLease {
    /// Waits until a renewal is due, and makes it.
    ///
    /// # Errors
    /// Fails if the lease no longer exists, or has not been renewed for `limit`.
    pub(super) async fn renew(&mut self, client: &Client, limit: Duration) -> Result<(), CliError> {
        sleep_until(self.renewed_at + (self.ttl / 3).min(MAX_RENEWAL_INTERVAL)).await;
        let deadline = self.renewed_at + limit;
        let mut cause = "no response was received".to_owned();
        let attempts = async {
            loop {
                let sent_at = Instant::now();
                match renew_lease(client, self.id).await {
                    Err(CliError::Api(errors)) if errors.iter().all(is_retryable) => {
                        cause = CliError::Api(errors).cause();
                    }
                    renewal => return renewal.map(|_| sent_at),
                }
                sleep(RETRY_DELAY).await;
            }
        };
        let Ok(renewal) = timeout_at(deadline, attempts).await else {
            let because = format!("lease {} was not renewed for {limit:?}: {cause}", self.id);
            let hint = "regard the lease as expired; `quorate status` shows whether this node has a leader";
            return Err(ApiError::new(Reason::Unavailable, KEEP_ALIVE_FAILED, because).hint(hint).into());
        };
        self.renewed_at = renewal?;
        Ok(())
    }
}

pub(super) async fn run(session: &mut Session<'_>, verb: KvLease) -> Result<(), CliError> {
    match verb {
        KvLease::Grant { ttl } => grant(session, ttl).await,
        KvLease::Revoke { lease } => revoke(session, lease).await,
        KvLease::KeepAlive { lease, once } => keep_alive(session, lease, once).await,
        KvLease::Show { lease } => show(session, lease).await,
        KvLease::List => list(session).await,
    }
}

/// Grants a lease with a new ID.
pub(super) async fn grant_lease(client: &Client, ttl_seconds: u64) -> Result<HeldLease, CliError> {
    let renewed_at = Instant::now();
    // The client chooses the lease ID. A random one is unlikely to collide.
    let random = client.request_id().0 & u128::from(MAX_LEASE);
    let lease = u64::try_from(random).ok().and_then(LeaseId::new).unwrap_or(LeaseId(std::num::NonZeroU64::MIN));
    let command = Command::Grant { request: client.request_id(), lease, ttl_seconds };
    match execute(client, "failed to grant a lease", command).await? {
        CommandOutcome::Granted => Ok(HeldLease { id: lease, ttl: Duration::from_secs(ttl_seconds), renewed_at }),
        outcome => Err(unexpected(&format_args!("Grant"), &outcome).into()),
    }
}

async fn grant(session: &mut Session<'_>, ttl_seconds: u64) -> Result<(), CliError> {
    let lease = grant_lease(&session.client, ttl_seconds).await?.id;
    writeln!(session.console.out, "{lease}")?;
    writeln!(
        session.console.err,
        "The lease and its keys expire in {ttl_seconds} s unless it is kept alive: quorate kv lease keep-alive {lease}"
    )?;
    Ok(())
}

async fn revoke(session: &mut Session<'_>, lease: LeaseId) -> Result<(), CliError> {
    let command = Command::Revoke { request: session.client.request_id(), lease, granted: None };
    match execute(&session.client, "failed to revoke the lease", command).await? {
        CommandOutcome::Revoked(revision) => {
            writeln!(session.console.out, "lease {lease} revoked; its keys were deleted at revision {revision}")?;
            Ok(())
        }
        outcome => Err(unexpected(&format_args!("Revoke"), &outcome).into()),
    }
}

async fn keep_alive(session: &mut Session<'_>, lease: LeaseId, once: bool) -> Result<(), CliError> {
    // The TTL is not known yet, so only the request timeout limits the first renewal.
    let renewed_at = Instant::now();
    let seconds = renew_lease(&session.client, lease).await?;
    let mut held = HeldLease { id: lease, ttl: Duration::from_secs(seconds), renewed_at };
    loop {
        writeln!(session.console.out, "lease {lease} kept alive for {seconds} s")?;
        session.console.out.flush()?;
        if once {
            return Ok(());
        }
        held.renew(&session.client, held.ttl).await?;
    }
}

/// Resets a lease's TTL and returns it in seconds.
async fn renew_lease(client: &Client, lease: LeaseId) -> Result<u64, CliError> {
    match send_request(client, KEEP_ALIVE_FAILED, KvRequest::KeepAlive(lease)).await? {
        KvResponse::Renewed(Some(seconds)) => Ok(seconds),
        KvResponse::Renewed(None) => {
            Err(rejection_error(KEEP_ALIVE_FAILED, &CommandRejection::NoSuchLease(lease)).into())
        }
        response => Err(unexpected(&format_args!("KeepAlive"), &response).into()),
    }
}

async fn show(session: &mut Session<'_>, lease: LeaseId) -> Result<(), CliError> {
    let (Lease { id, ttl_seconds, remaining_millis, keys }, more) =
        match send_request(&session.client, READ_FAILED, KvRequest::TimeToLive(lease)).await? {
            KvResponse::Lease { lease: Some(lease), more } => (lease, more),
            KvResponse::Lease { lease: None, .. } => {
                return Err(rejection_error(READ_FAILED, &CommandRejection::NoSuchLease(lease)).into());
            }
            response => return Err(unexpected(&format_args!("TimeToLive"), &response).into()),
        };
    writeln!(session.console.out, "lease {id} has {} s left of {ttl_seconds} s", remaining_millis / 1000)?;
    for key in keys {
        writeln!(session.console.out, "{key}")?;
    }
    if more {
        writeln!(session.console.err, "note: the list of keys is truncated")?;
    }
    Ok(())
}

async fn list(session: &mut Session<'_>) -> Result<(), CliError> {
    let (leases, more) = match send_request(&session.client, READ_FAILED, KvRequest::Leases).await? {
        KvResponse::Leases { leases, more } => (leases, more),
        response => return Err(unexpected(&format_args!("Leases"), &response).into()),
    };
    if leases.is_empty() {
        writeln!(session.console.err, "No leases found")?;
    }
    for lease in leases {
        writeln!(session.console.out, "{lease}")?;
    }
    if more {
        writeln!(session.console.err, "note: the list of leases is truncated")?;
    }
    Ok(())
}
