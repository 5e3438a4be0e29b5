//! Runs a member's node for as long as it can be one: again when it begins anew, or has room again.
//!
//! A node that finds its data damaged begins anew as another member (`fenced.rs`), one whose disk is full waits for room, and one whose machine
//! has moved starts again where it is now; all in this same process, while its containers go on. They stop only where somebody else has the pods:
//! where the node runs elsewhere, too (`outlived.rs`), or the cluster was recovered without it (`left_behind.rs`).
//!
//! Invariant: a node begins again only when nothing of it is left: its tasks have ended, its store is closed, its port is free.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use quorate_mesh::{Identity, LaterStart, join};
use quorate_proto::{
    clock::Timestamp,
    error::{Reason, Refusal, chain},
    rpc::cluster_status::Standing,
};
use quorate_raft::{FLOOR, Fault, lacks_room};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{
    Daemon, NOT_STARTED, Settings,
    degraded::{
        corrupt_store,
        disk_full::{self, Patience},
        duplicate_identity, stale_epoch,
    },
    gave_up, not_started, other_name,
    shutdown::Ending,
    start::{NotStarted, Started, bind, give_back, start},
};
use crate::{
    daemon::data_dir::{Fenced, Record},
    membership::{cluster_secrets::Vault, join_approval},
    peer::local_addresses,
    server::unix_socket,
};

/// How long a node that has left still answers on this machine.
const FAREWELL: Duration = Duration::from_secs(2);

/// How a node's life ends.
enum Ended {
    /// It was told to.
    Stopped,
    /// Its data is damaged, or the cluster went on without it, and that is written down.
    Fenced,
    /// The others know a later start of it.
    Outlived(LaterStart),
    /// Its machine is somewhere else than the others were told.
    Moved(Vec<SocketAddr>),
}

/// Runs the node until `shutdown` is cancelled or it cannot go on: again as often as it begins anew, or had no room for something.
pub(super) async fn run(mut daemon: Daemon, mut record: Record, shutdown: CancellationToken) -> Result<(), Refusal> {
    if let Some(hint) = other_name(daemon.settings.name.as_deref(), &record.name) {
        tracing::warn!(hint, "this node stays {}: --name counts only when a machine becomes a node", record.name);
    }
    let mut patience = Patience::default();
    loop {
        let began = daemon.clock.now();
        let ended = Box::pin(go_on(&mut daemon, &mut record, &shutdown)).await;
        let because = match ended {
            // One that has left has nothing to start for.
            Err(refusal) if refusal.reason == Reason::StorageFull && !record.left => refusal.because,
            ended => return ended,
        };
        let pause = patience.after(daemon.clock.now().since(began));
        if shutdown.run_until_cancelled(disk_full::pause(&daemon, &because, pause)).await.is_none() {
            return Ok(());
        }
    }
}

/// Runs the node as [`run`] does, until there is no room for something.
async fn go_on(daemon: &mut Daemon, record: &mut Record, shutdown: &CancellationToken) -> Result<(), Refusal> {
    if record.incarnation == 0 {
        // Whoever asks by the request that this node came of gets its id: nobody may, once it has lived.
        join::end(daemon.home.path()).map_err(|error| not_started(&error))?;
    }
    loop {
        if let Some(fenced) = daemon.fenced()? {
            if fenced.left_behind.is_some() {
                duplicate_identity::stand_aside(daemon, record, stale_epoch::refusal(&fenced), shutdown).await;
                return Ok(());
            }
            let answering = answer_fenced(daemon, &fenced, record);
            let renewed = tokio::select! {
                renewed = daemon.take_new_id(&fenced, record, shutdown) => renewed?,
                refusal = answering => return Err(refusal),
            };
            let Some(renewed) = renewed else { return Ok(()) };
            daemon.begin_anew(&fenced, &renewed)?;
            *record = renewed;
        }
        let original = async {
            room(daemon).await;
            duplicate_identity::original(daemon, record).await
        };
        match shutdown.run_until_cancelled(original).await {
            None => return Ok(()),
            Some(Some(address)) => {
                duplicate_identity::stand_aside(daemon, record, duplicate_identity::copied(address), shutdown).await;
                return Ok(());
            }
            Some(None) => {}
        }
        match live(daemon, record, shutdown).await? {
            Ended::Stopped => {
                if record.left {
                    give_back(daemon, record).await;
                    daemon
                        .home
                        .forget_secrets()
                        .map_err(|error| error.refusal("the cluster's secrets are still here"))?;
                }
                return Ok(());
            }
            Ended::Fenced => {}
            Ended::Moved(addresses) => {
                tracing::warn!(?addresses, "this machine has another address: its node starts again there");
                daemon.addresses = addresses;
            }
            Ended::Outlived(later) => {
                // The next start is the latest, whatever the clock says then.
                record.incarnation = record.incarnation.max(later.incarnation);
                daemon.home.remember(record).map_err(|error| error.refusal(NOT_STARTED))?;
                if later.lives {
                    duplicate_identity::stand_aside(daemon, record, duplicate_identity::refusal(), shutdown).await;
                    return Ok(());
                }
                tracing::warn!("the others remember a later start of this node, and hear nobody else: it starts again");
            }
        }
    }
}

/// Waits until there is room to open the store.
async fn room(daemon: &Daemon) {
    disk_full::wait(daemon, || lacks_room(&daemon.home.store(), FLOOR)).await;
}

/// Tells whoever asks on this machine that the node is fenced; returns only if it cannot.
async fn answer_fenced(daemon: &Daemon, fenced: &Fenced, record: &Record) -> Refusal {
    match bind(daemon) {
        Ok(listener) => {
            let alone = corrupt_store::others(fenced, record).is_empty();
            unix_socket::refuse(&listener, corrupt_store::refusal(fenced, alone)).await
        }
        Err(refusal) => refusal,
    }
}

/// Runs the node once.
async fn live(daemon: &Daemon, record: &mut Record, shutdown: &CancellationToken) -> Result<Ended, Refusal> {
    let identity = Identity::load(daemon.home.path()).map_err(|error| not_started(&error))?;
    if let Some(lost) = corrupt_store::lost(daemon, record) {
        return daemon.fence(&identity, &lost).map(|_| Ended::Fenced);
    }
    record.incarnation = next_start(record.incarnation, daemon.clock.wall());
    daemon.home.remember(record).map_err(|error| error.refusal(NOT_STARTED))?;
    let key = daemon.home.cluster_key().map_err(|error| error.refusal(NOT_STARTED))?;
    let vault = Vault::new(key, Arc::clone(&daemon.random));

    let ending = Ending::default();
    let started = start(daemon, record, identity.clone(), vault, &ending, shutdown).await;
    if started.is_err()
        && let Some(store) = ending.store.get()
    {
        store.shutdown().await;
    }
    let result = match started {
        Ok(started) => {
            tracing::info!(node = record.name, cluster = %record.cluster.cluster_id, "the node is up");
            let store = started.store.clone();
            let ended = watch_over(daemon, record, &identity, started, &ending.stop, shutdown).await;
            tracing::info!("the node stops; its containers go on");
            store.shutdown().await;
            ended
        }
        Err(NotStarted::Damaged(because)) => daemon.fence(&identity, &because).map(|_| Ended::Fenced),
        Err(NotStarted::Stopped) => Ok(Ended::Stopped),
        Err(NotStarted::Refused(refusal)) => Err(refusal),
    };
    ending.wait().await;
    result
}

/// The number of a start: greater than that of the one before, also if the clock was set back; and by the clock, since an older copy of the
/// directory does not know how many there were, and its peers hear only the latest.
fn next_start(before: u64, wall: Timestamp) -> u64 {
    let now = u64::try_from(wall.as_millisecond()).unwrap_or_default();
    now.max(before.saturating_add(1))
}

/// Waits for what ends the node, and remembers where its peers are meanwhile.
async fn watch_over(
    daemon: &Daemon,
    record: &mut Record,
    identity: &Identity,
    started: Started,
    stop: &CancellationToken,
    shutdown: &CancellationToken,
) -> Result<Ended, Refusal> {
    let Started { store, mut snapshots, mut standing, mut later, survivors } = started;
    let mut status = store.status();
    let Settings { listen, advertise, .. } = &daemon.settings;
    let moved = local_addresses::moved(&daemon.addresses, || local_addresses::told(*listen, advertise));
    let left_behind = survivors.followed();
    tokio::pin!(moved, left_behind);
    snapshots.mark_changed();
    let fault = loop {
        tokio::select! {
            // That it has left is written down also if it is told to stop: it would start again as what it was.
            biased;
            () = left(&mut standing) => {
                record.left = true;
                daemon.home.remember(record).map_err(|error| error.refusal("that this node has left was not written down"))?;
                shutdown.run_until_cancelled(tokio::time::sleep(FAREWELL)).await;
                return Ok(Ended::Stopped);
            }
            epoch = &mut left_behind => {
                stale_epoch::fence(daemon, identity, &store, epoch).await?;
                return Ok(Ended::Fenced);
            }
            () = shutdown.cancelled() => return Ok(Ended::Stopped),
            addresses = &mut moved => return Ok(Ended::Moved(addresses)),
            later = started_later(&mut later) => return Ok(Ended::Outlived(later)),
            () = stop.cancelled() => return Err(gave_up("a part of the node failed; its log says which")),
            failed = status.wait_for(|status| status.fault.is_some()) => {
                break failed.ok().and_then(|status| status.fault.clone());
            }
            Ok(()) = snapshots.changed() => {
                let peers = join_approval::peers(&snapshots.borrow_and_update());
                if !peers.is_empty() && peers != record.peers {
                    record.peers = peers;
                    // Only a node that loses its store needs it.
                    if let Err(error) = daemon.home.remember(record) {
                        tracing::warn!(error = %chain(&error), "where the other nodes are was not written down");
                    }
                }
            }
        }
    };
    match fault {
        Some(fault) if fault.is_damage() => {
            let fenced = daemon.fence(identity, &fault.to_string())?;
            // Until there is a new id, pods, names and routes go on with what was known last.
            tokio::select! {
                () = stop.cancelled() => {}
                renewed = daemon.take_new_id(&fenced, record, shutdown) => match renewed? {
                    Some(renewed) => *record = renewed,
                    None => return Ok(Ended::Stopped),
                }
            }
            Ok(Ended::Fenced)
        }
        Some(Fault::Full(because)) => Err(Refusal { reason: Reason::StorageFull, ..gave_up(&because) }),
        fault => Err(gave_up(&fault.map_or_else(|| "the store ended".to_owned(), |fault| fault.to_string()))),
    }
}

/// Waits until the node has left its cluster.
async fn left(standing: &mut watch::Receiver<Standing>) {
    if standing.wait_for(|standing| *standing == Standing::Left).await.is_err() {
        // Whoever told the standing has ended with the rest of the node.
        std::future::pending::<()>().await;
    }
}

/// Waits until a peer says that it knows a later start of this node.
async fn started_later(told: &mut watch::Receiver<Option<LaterStart>>) -> LaterStart {
    let later = told.wait_for(Option::is_some).await.ok().and_then(|later| *later);
    match later {
        Some(later) => later,
        // The mesh has ended with the rest of the node.
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_start_is_later_than_the_one_before_also_when_the_clock_was_set_back() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let first = next_start(0, at(1_800_000_000));
        assert_eq!([at(1_700_000_000), at(-1)].map(|wall| next_start(first, wall)), [first + 1; 2]);
        assert!(next_start(0, at(1_800_000_001)) > first, "an older copy of the directory knows of no start before");
    }
}
