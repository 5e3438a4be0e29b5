//! The parts of a move and of a failover that use a standby's copy.
//!
//! Invariant: a staged volume shares its files with the copy, so no round runs once a volume is staged. The member that
//! a keeper asks refuses a new session until the operation has ended, and afterwards unless the old primary still has
//! the volumes.

use std::{collections::BTreeSet, time::Duration};

use quorate_standby::protocol::{PoolRequest, Round, Scope};
use quorate_storage::standby::{
    MAX_LAG, Standby,
    lease::{ArmingState, FAILOVER_DELAY},
};
use quorate_volume::files;
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{
    SessionError,
    copier::{Copier, Destination, present_round},
    keeper::start_pool,
};
use crate::{
    standby_state::LastRound,
    step::{Step, StepError, volume_name},
};

/// The time for the last round of a move. Its pods are down meanwhile, and start again on their node if it fails.
const LAST_ROUND_TIMEOUT: Duration = Duration::from_secs(60);

/// The time for which a move waits for a recent copy.
const FRESHNESS_TIMEOUT: Duration = Duration::from_mins(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl From<SessionError> for StepError {
    fn from(error: SessionError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// Waits until the target of a move has a recent copy, and returns the volumes in the copy. Returns no volumes if the
/// move uses no standby.
pub(crate) async fn await_copied_volumes(step: &Step) -> Result<BTreeSet<String>, StepError> {
    let Some(name) = &step.operation.standby else { return Ok(BTreeSet::new()) };
    let is_recent =
        |round: &Round| u128::from(step.host.clock.wall().as_millisecond().abs_diff(round.time)) < MAX_LAG.as_millis();
    let wait = async {
        loop {
            if let Some(round) = step.host.standbys.round(name).filter(is_recent) {
                return round.volumes;
            }
            step.waiting("waiting for the standby to catch up".to_owned());
            sleep(POLL_INTERVAL).await;
        }
    };
    let behind = |_| StepError::Failed("the standby does not catch up: see `quorate problems`".to_owned());
    timeout(FRESHNESS_TIMEOUT, wait).await.map_err(behind)
}

/// Sends the last writes of a move's stopped pods to the standby, if the move uses one.
pub(crate) async fn send_last_round(step: &Step) -> Result<(), StepError> {
    let Some(name) = &step.operation.standby else { return Ok(()) };
    let primary = step.host.standbys.0.lock().primaries.get(name).cloned();
    let (done, outcome) = oneshot::channel();
    let round = async {
        primary?.send(LastRound { operation: step.operation.id.clone(), done }).await.ok()?;
        outcome.await.ok()
    };
    let because = match timeout(LAST_ROUND_TIMEOUT, round).await {
        Ok(Some(Ok(()))) => return Ok(()),
        Ok(Some(Err(because))) => because,
        Ok(None) => "the rounds have stopped; see `quorate problems`".to_owned(),
        Err(_) => format!("it did not end within {} s", LAST_ROUND_TIMEOUT.as_secs()),
    };
    Err(StepError::Failed(format!("the last round to the standby has failed: {because}")))
}

/// Stages the volumes that the operation's standby has, except for those whose installation has `begun`, and returns their
/// names. A failover also stages its other volumes, which are empty.
pub(crate) async fn stage(step: &Step, begun: &BTreeSet<String>) -> Result<BTreeSet<String>, StepError> {
    let (operation, host) = (&step.operation, &step.host);
    let Some(name) = &operation.standby else { return Ok(BTreeSet::new()) };
    if operation.is_failover() {
        Box::pin(await_lease_end(step, name)).await?;
    }
    let keeper = host.standbys.keeper(name);
    let mut keeper = keeper.lock().await;
    keeper.end_session();
    let mut pool = start_pool(host, name).await?;
    let round = pool.ask(PoolRequest::Read).await?.round;
    let Some(round) = round.filter(|round| operation.is_failover() || round.operation.as_ref() == Some(&operation.id))
    else {
        return Err(StepError::Failed("the standby has no whole copy of this data".to_owned()));
    };
    for volume in operation.volumes.iter().filter(|volume| volume.slot.is_none()) {
        let volume = volume_name(volume)?.to_owned();
        if begun.contains(&volume) || !(operation.is_failover() || round.volumes.contains(&volume)) {
            continue;
        }
        let directory = step.work.staged(&volume)?;
        files::remove(&directory).await?;
        if let Some(omission) = pool.ask(PoolRequest::Stage { volume, directory }).await?.omission {
            tracing::warn!(omission, "this node's file system has refused an extended attribute of the standby's copy");
        }
    }
    files::sync(step.work.path()).await?;
    Ok(round.volumes)
}

/// Waits until a primary that is only cut off has stopped serving. An automatic failover has already waited for the
/// lease's end.
async fn await_lease_end(step: &Step, name: &str) -> Result<(), StepError> {
    let (host, snapshot) = (&step.host, step.host.snapshot());
    let is_leased =
        |standby: &Standby| standby.arming.state == ArmingState::Armed && !standby.is_primary_ready(&snapshot);
    let granted_at = host.standbys.0.lock().grants.get(name).copied();
    if Standby::find(&snapshot, name)?.is_some_and(|(_, standby)| is_leased(&standby)) {
        step.waiting("waiting for the lease of the lost node to end".to_owned());
        sleep(granted_at.map_or(FAILOVER_DELAY, |time| (time + FAILOVER_DELAY).since(host.clock.now()))).await;
        step.resume();
    }
    Ok(())
}

/// Deletes the copy that a failover has staged, before pods write to its files.
pub(crate) async fn give_up_copy(step: &Step) -> Result<(), StepError> {
    let Some(name) = &step.operation.standby else { return Ok(()) };
    Ok(step.host.standbys.keeper(name).lock().await.delete(&step.host, name).await?)
}

/// Makes the data that a move has left on this node the standby's copy, so that only changes cross the network.
pub(crate) async fn seed(step: &Step) {
    let Some(name) = &step.operation.standby else { return };
    if let Err(error) = Box::pin(copy_own_volumes(step, name)).await {
        tracing::warn!(%error, "failed to keep the moved data as a standby; the new primary sends all of it");
    }
}

async fn copy_own_volumes(step: &Step, name: &str) -> Result<(), StepError> {
    let host = &step.host;
    let mut snapshots = host.snapshots.clone();
    // The controller swaps the roles once it has seen the move's commit.
    let target = step.operation.target();
    let swapped = snapshots.wait_for(|snapshot| {
        Standby::find(snapshot, name).ok().flatten().is_none_or(|(_, standby)| Some(&standby.primary) == target)
    });
    let has_swapped = timeout(LAST_ROUND_TIMEOUT, swapped).await.is_ok_and(|waited| waited.is_ok());
    let record = Standby::find(&host.snapshot(), name)?.map(|(_, standby)| standby);
    let Some(record) = record.filter(|record| has_swapped && record.node == step.operation.node) else { return Ok(()) };
    let Some(own) = record.node.clone() else { return Ok(()) };
    let keeper = host.standbys.keeper(name);
    let mut keeper = keeper.lock().await;
    // A copy from an earlier move may share its files with the volumes.
    keeper.delete(host, name).await?;
    let former = Standby { primary: own, term: record.term.saturating_sub(1), ..record };
    let pool = Box::new(start_pool(host, name).await?);
    let mut copier = Box::pin(Copier::start(host, &former, Destination::Local(pool))).await?;
    let round = Round { time: step.operation.phase_started.saturating_mul(1000), ..present_round(host, &former) };
    if let Some(volume) = copier.pass(Scope::All).await?.emptied {
        return Err(StepError::Failed(format!("volume {volume} is missing")));
    }
    Ok(copier.commit(round).await?)
}
