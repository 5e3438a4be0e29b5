//! The standby node's side of a lease: it grants the lease, and takes over when the primary has stopped asking.
//!
//! Invariant: a revocation is on the disk before the takeover is proposed.

use std::{fs, io, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use quorate_fs::{atomic_file, if_exists};
use quorate_objects::record::{Record, cluster_id};
use quorate_peer::{self as peer, LinkError, Reader, Writer};
use quorate_proto::{codec::cap, ids::NodeId};
use quorate_standby::protocol::Round;
use quorate_storage::standby::{
    Standby,
    lease::{
        ArmingState, Grant, GrantorMemory, LEASE, LeaseGrantor, LeaseRequest, MAX_FAILOVER_LAG, StandbyView, Transition,
    },
};
use quorate_storage::volume_operation::Operation;
use quorate_volume::{error::VolumeError, files};
use tokio::{io::AsyncWriteExt as _, sync::Mutex, time::timeout};

use super::{CALL_TIMEOUT, Leases, STEP_INTERVAL, Side};
use crate::{calls::standby::TakeoverFacts, standby::memory_file};

/// The time without a grant from which each step asks whether the cluster really has a quorum.
const SUSPICIOUS_SILENCE: Duration = Duration::from_secs(10);

/// Runs until this node no longer keeps the standby's copy, or the standby's failover is no longer automatic.
pub(super) async fn run(leases: Leases, name: String) {
    let grantor = match Box::pin(read_memory(&leases, &name)).await {
        Ok(memory) => Arc::new(Mutex::new(LeaseGrantor::new(memory, leases.host.clock.now()))),
        // The primary gets no lease, and disarms.
        Err(error) => return tracing::warn!(standby = name, %error, "failed to read which leases are revoked"),
    };
    leases.grantors.lock().insert(name.clone(), Arc::clone(&grantor));
    // An earlier process may just have granted a lease.
    leases.host.standbys.0.lock().grants.insert(name.clone(), leases.host.clock.now());
    while let Some(record) = leases.record(&name, Side::Grantor).filter(|record| record.failover_seconds.is_some()) {
        if let Err(error) = Box::pin(step(&leases, &record, &grantor)).await {
            tracing::warn!(standby = name, %error, "failed to revoke a lease, so the standby does not take over");
        }
        leases.pause(STEP_INTERVAL).await;
    }
    leases.grantors.lock().remove(&name);
    leases.host.standbys.0.lock().grants.remove(&name);
}

async fn step(leases: &Leases, record: &Standby, grantor: &Mutex<LeaseGrantor>) -> Result<(), VolumeError> {
    let host = &leases.host;
    let silence = grantor.lock().await.silence(host.clock.now());
    let has_quorum = match record.arming.state == ArmingState::Armed && silence > SUSPICIOUS_SILENCE {
        true => leases.has_quorum(&record.name).await,
        false => leases.upstream.borrow().is_some(),
    };
    let copy = whole_copy(leases, record);
    let view = StandbyView {
        arming: record.arming,
        delay: record.failover_delay().filter(|_| copy.is_some()),
        is_primary_ready: record.is_primary_ready(&host.snapshot()),
        has_quorum,
        is_stopping: leases.stopping.is_cancelled(),
    };
    let mut grantor = grantor.lock().await;
    let mut next = *grantor;
    let transition = next.step(view, host.clock.now());
    if next.memory != grantor.memory {
        write_memory(leases, &record.name, next.memory).await?;
    }
    *grantor = next;
    drop(grantor);

    let Some(transition) = transition else { return Ok(()) };
    let facts = copy.filter(|_| matches!(transition, Transition::TakeOver(_))).map(|copy| {
        let since_lease_end = next.silence(host.clock.now()).saturating_sub(LEASE).as_secs();
        let served_until = host.clock.wall().as_second().saturating_sub_unsigned(since_lease_end);
        TakeoverFacts { release: copy.release, copied_until: copy.time / 1000, served_until }
    });
    let proposed = timeout(CALL_TIMEOUT, host.calls.change_arming(&record.name, transition, facts)).await;
    tracing::debug!(standby = record.name, ?transition, ?proposed, "proposed a change of a standby's arming");
    Ok(())
}

/// Returns the last round of the copy, if the round belongs to this cluster and the present term, and has all volumes.
fn whole_copy(leases: &Leases, record: &Standby) -> Option<Round> {
    let cluster = cluster_id(&leases.host.snapshot())?.to_string();
    leases.host.standbys.round(&record.name).filter(|round| {
        let has_all = record.volumes.iter().all(|volume| round.volumes.contains(&volume.volume));
        has_all && round.term == record.term && round.cluster == cluster
    })
}

impl Leases {
    /// Answers the request of the node `from` for a lease.
    ///
    /// # Errors
    /// Fails if the stream breaks or the request is malformed.
    pub fn serve(&self, from: NodeId, mut writer: Writer, mut reader: Reader) -> BoxFuture<'_, Result<(), LinkError>> {
        Box::pin(async move {
            let received = timeout(CALL_TIMEOUT, peer::receive::<(String, LeaseRequest)>(&mut reader, cap::CONTROL));
            let (name, request) = received.await.map_err(|elapsed| LinkError::Broken(elapsed.into()))??;
            peer::send(&mut writer, &Box::pin(self.answer(from, &name, request)).await, cap::CONTROL).await?;
            writer.shutdown().await.map_err(LinkError::Broken)
        })
    }

    async fn answer(&self, from: NodeId, name: &str, request: LeaseRequest) -> Option<Grant> {
        let (host, record) = (&self.host, self.record(name, Side::Grantor)?);
        record.primary.find(&host.snapshot()).filter(|primary| primary.object.as_node().id() == Some(from))?;
        let grantor = Arc::clone(self.grantors.lock().get(name)?);
        // A failover that a person has asked for waits for the last lease to end.
        let is_failover = |operation: Operation| {
            operation.is_failover() && operation.standby.as_deref() == Some(name) && !operation.phase.is_final()
        };
        if Record::any_may_match(&host.snapshot(), is_failover) {
            return None;
        }
        let lag = |copy: Round| Duration::from_millis(host.clock.wall().as_millisecond().abs_diff(copy.time));
        let is_copy_recent = whole_copy(self, &record).is_some_and(|copy| lag(copy) < MAX_FAILOVER_LAG);
        // The loss of the only voter would cost the primary its standby and its quorum at once.
        let can_serve = is_copy_recent && !host.standbys.0.lock().is_needed_for_quorum;

        let mut grantor = grantor.lock().await;
        let stored = grantor.memory;
        let grant = grantor.answer(request, can_serve, self.stopping.is_cancelled(), host.clock.now())?;
        host.standbys.0.lock().grants.insert(name.to_owned(), host.clock.now());
        if grantor.memory != stored
            && let Err(error) = write_memory(self, name, grantor.memory).await
        {
            tracing::warn!(standby = name, %error, "failed to record the state of a lease, so the primary disarms");
            grantor.memory.is_vetoed = true;
            return Some(Grant { can_take_over: false, ..grant });
        }
        Some(grant)
    }
}

async fn read_memory(leases: &Leases, name: &str) -> Result<GrantorMemory, VolumeError> {
    files::blocking("read", &memory_file(&leases.host, name), |file| {
        let bytes = if_exists(fs::read(file))?;
        bytes.map_or(Ok(GrantorMemory::default()), |bytes| serde_json::from_slice(&bytes).map_err(io::Error::other))
    })
    .await
}

async fn write_memory(leases: &Leases, name: &str, memory: GrantorMemory) -> Result<(), VolumeError> {
    files::blocking("write", &memory_file(&leases.host, name), move |file| {
        atomic_file::create_directory(atomic_file::directory_of(file), 0o700)?;
        atomic_file::write_durable(file, &serde_json::to_vec(&memory)?)
    })
    .await
}
