//! The primary's side of a lease: it asks for the lease, gives it to the kernel, and arms and disarms the standby.
//!
//! Renewals have a loop of their own, so that none waits for a quorum.

use std::{collections::BTreeSet, net::Ipv4Addr, time::Duration};

use parking_lot::Mutex;
use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, object::Object};
use quorate_peer::{self as peer, StreamHeader};
use quorate_proto::{clock::Instant, codec::cap, rpc::volume::Phase};
use quorate_storage::{
    standby::{
        Standby,
        lease::{Grant, LEASE, LeaseHolder, LeaseRequest, PrimaryStep, PrimaryView, RENEWAL_INTERVAL},
    },
    volume_operation::{
        NodeRef, Operation,
        create::{self, ClaimData},
    },
};
use tokio::time::{sleep, timeout};

use super::{CALL_TIMEOUT, Leases, STEP_INTERVAL, Side};
use crate::standby::fences::{FenceError, Guard, Renewal};

/// The pause after a fence could not be changed.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The time in which the other machines of a site that is switched off begin their own shutdown.
const SHUTDOWN_SPREAD: Duration = Duration::from_secs(2);

/// The time for a handover. With the pods' own stop, it must fit into the five minutes of a shutdown.
const HANDOVER_TIMEOUT: Duration = Duration::from_mins(3);

/// The time without a quorum after which a shutdown no longer waits for its handover. It allows for an election.
const HANDOVER_ELECTION: Duration = Duration::from_secs(5);

struct Holder<'a> {
    leases: &'a Leases,
    name: &'a str,
    state: Mutex<LeaseHolder>,
    started: Instant,
}

/// Runs until the node has no guard for the standby, and needs none.
pub(super) async fn run(leases: Leases, name: String) {
    let holder = Holder { leases: &leases, name: &name, state: Mutex::default(), started: leases.host.clock.now() };
    tokio::select! {
        never = Box::pin(holder.keep_renewing()) => match never {},
        () = Box::pin(holder.keep_deciding()) => drop(leases.faults.lock().remove(&name)),
    }
}

impl Holder<'_> {
    async fn keep_renewing(&self) -> ! {
        loop {
            let fault = match Box::pin(self.renew()).await {
                Ok(outage) => outage,
                Err(error) => Some(format!("failed to renew the lease of a standby's primary: {error}")),
            };
            match fault {
                Some(fault) => self.leases.faults.lock().insert(self.name.to_owned(), fault),
                None => self.leases.faults.lock().remove(self.name),
            };
            self.leases.pause(RENEWAL_INTERVAL).await;
        }
    }

    /// Asks for a lease, and updates the fence. Returns a message for the owner if the pods are cut off.
    async fn renew(&self) -> Result<Option<String>, FenceError> {
        let (clock, guard, record) = (&self.leases.host.clock, self.guard().await?, self.own_record());
        let mut next = *self.state.lock();
        if let Some(record) = &record
            && let Some(node) = guard.as_ref().map(|guard| &guard.node).or(record.node.as_ref())
        {
            let (request, requested_at) = (self.view(record, guard.as_ref()).request(), clock.now());
            if let Some(grant) = ask(self.leases, node, self.name, request).await {
                next.record_grant(request, requested_at, grant);
            }
        }
        // The guard may have been stored or replaced during the request.
        let guard = self.guard().await?;
        let lease_end = guard.as_ref().and_then(|guard| next.lease_end(guard.serial));
        if let Some(guard) = &guard {
            self.leases.fences.renew(self.name, self.renewal(guard, lease_end)).await?;
        }
        // A lease that has not reached the kernel counts as silence, which disarms.
        *self.state.lock() = next;

        let has_ended = clock.now() > lease_end.unwrap_or(self.started + LEASE);
        Ok(guard.filter(|_| has_ended && record.is_some()).map(|Guard { subject, node, .. }| {
            format!(
                "{subject} is cut off from its clients, because this node reaches neither a quorum nor its standby, which \
                 may have taken over; if node {} is off, run `quorate serve-alone` as root on this machine",
                node.name
            )
        }))
    }

    async fn keep_deciding(&self) {
        let mut had_guard = false;
        loop {
            match Box::pin(self.decide(&mut had_guard)).await {
                Ok(true) => self.leases.pause(STEP_INTERVAL).await,
                Ok(false) => return,
                Err(error) => {
                    tracing::warn!(standby = self.name, %error, "failed to change a standby's fence; retrying");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Takes the step that is due. Returns whether the holder is still needed.
    async fn decide(&self, had_guard: &mut bool) -> Result<bool, FenceError> {
        let Leases { host, fences, .. } = self.leases;
        let guard = self.guard().await?;
        // The owner may have removed the guard while a renewal put its fence back.
        if *had_guard && guard.is_none() {
            fences.remove(&[]).await?;
        }
        *had_guard = guard.is_some();
        let Some(record) = self.own_record() else {
            let Some(guard) = guard else { return Ok(false) };
            if Box::pin(self.is_obsolete(&guard)).await {
                fences.remove(&[self.name.to_owned()]).await?;
            }
            return Ok(true);
        };
        let (view, state) = (self.view(&record, guard.as_ref()), *self.state.lock());
        match (state.step(view, host.clock.now()), &record.node) {
            (Some(PrimaryStep::Guard(serial)), Some(node)) if self.leases.has_quorum(self.name).await => {
                let (namespace, claims) = (record.namespace.clone(), record.all_claim_names());
                let guard = Guard { serial, node: node.clone(), subject: record.subject(), namespace, claims };
                *had_guard = true;
                fences.add(self.name, &guard, self.renewal(&guard, state.lease_end(serial))).await?;
            }
            (Some(PrimaryStep::Unguard), _) => fences.remove(&[self.name.to_owned()]).await?,
            (Some(PrimaryStep::Propose(transition)), _) => {
                let proposed = timeout(CALL_TIMEOUT, host.calls.change_arming(self.name, transition, None)).await;
                tracing::debug!(standby = self.name, ?transition, ?proposed, "proposed a change of a standby's arming");
            }
            (Some(PrimaryStep::Guard(_)) | None, _) => {}
        }
        Ok(*had_guard || record.failover_seconds.is_some())
    }

    /// Returns whether a guard can be removed. The caller has found no record that names this node as the primary.
    async fn is_obsolete(&self, Guard { namespace, claims, .. }: &Guard) -> bool {
        let host = &self.leases.host;
        // After a power cut, the snapshot can be older than the guard.
        let role = timeout(CALL_TIMEOUT, host.calls.standby_role(self.name)).await;
        if !matches!(role, Ok(Ok(role)) if role.is_none_or(|role| !role.is_primary)) {
            return false;
        }
        let snapshot = host.snapshot();
        let is_here = |name: &String| {
            let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(namespace), name);
            let data = claim.map(|claim| create::claim_data(&snapshot, &claim.object));
            matches!(data, Some(Ok(ClaimData::Present { node, .. })) if node.object.as_node().id() == Some(host.own))
        };
        // If the data is still here, the standby has been turned off. Otherwise the data has moved, and the fence must
        // stay until its pods have ended.
        claims.iter().any(is_here) || host.agent.pods_using(namespace, claims).await.is_ok_and(|pods| pods.is_empty())
    }

    async fn guard(&self) -> Result<Option<Guard>, FenceError> {
        Ok(self.leases.fences.guards().await?.remove(self.name))
    }

    /// Returns the standby's record, if this node is the primary and still has the data.
    fn own_record(&self) -> Option<Standby> {
        let record = self.leases.record(self.name, Side::Holder);
        record.filter(|record| record.has_data_on_primary(&self.leases.host.snapshot()))
    }

    fn view(&self, record: &Standby, guard: Option<&Guard>) -> PrimaryView {
        let Leases { host, upstream, stopping, .. } = self.leases;
        // Without a quorum, the record does not learn what the rounds have found.
        let report = host.standbys.0.lock().reports.get(self.name).cloned().unwrap_or_else(|| record.report.clone());
        let is_possible = Standby { report, ..record.clone() }.failover_delay().is_some();
        PrimaryView {
            arming: record.arming,
            guard: guard.map(|guard| guard.serial),
            wants_failover: is_possible && !stopping.is_cancelled(),
            has_quorum: upstream.borrow().is_some(),
        }
    }

    fn renewal(&self, guard: &Guard, lease_end: Option<Instant>) -> Renewal<'_> {
        Renewal { addresses: self.addresses(guard), lease_end, clock: &*self.leases.host.clock }
    }

    /// Returns the addresses of the guarded pods. What the agent has seen is newer than the store.
    fn addresses(&self, guard: &Guard) -> BTreeSet<Ipv4Addr> {
        let (snapshot, seen) = (self.leases.host.snapshot(), self.leases.local_pods.borrow());
        let Some(node) = snapshot.node_by_id(self.leases.host.own) else { return BTreeSet::new() };
        let pods = snapshot.pods_on_node(node.object.name()).map(|pod| &pod.object);
        let guarded = pods.filter(|pod| guard.covers(pod) && !pod.as_pod().is_finished());
        let own_network = guarded.filter(|pod| !pod.as_pod().spec().host_network());
        let address = |pod: &Object| match seen.iter().find(|it| it.pod.uid == pod.uid()) {
            Some(endpoint) => endpoint.address,
            None => pod.as_pod().ip(),
        };
        own_network.filter_map(address).collect()
    }
}

/// Asks a standby node for a lease. Returns `None` after any failure, which counts as no answer.
async fn ask(leases: &Leases, node: &NodeRef, name: &str, request: LeaseRequest) -> Option<Grant> {
    let id = node.find(&leases.host.snapshot())?.object.as_node().id()?;
    let message = (name, request);
    let call = peer::call::<_, Option<Grant>>(&*leases.host.links, id, StreamHeader::Lease, &message, cap::CONTROL);
    let answer = timeout(CALL_TIMEOUT, call).await.ok()?;
    answer.inspect_err(|error| tracing::debug!(node = node.name, %error, "failed to ask for a lease")).ok()?
}

/// Moves a standby's claims to the standby node. Stops waiting if that node stops or the cluster loses its quorum.
pub(super) async fn hand_over(leases: &Leases, standby: &Standby) {
    let subject = standby.subject();
    let late = || Err(format!("it did not end within {} s", HANDOVER_TIMEOUT.as_secs()));
    match timeout(HANDOVER_TIMEOUT, Box::pin(switch(leases, standby))).await.unwrap_or_else(|_| late()) {
        Ok(()) => tracing::info!(subject, "handed the data over to its standby"),
        Err(because) => tracing::warn!(subject, because, "failed to hand the data over, so it waits for this machine"),
    }
}

async fn switch(leases: &Leases, standby: &Standby) -> Result<(), String> {
    let (host, node) = (&leases.host, standby.node.as_ref().ok_or("it has no standby node")?);
    let check_node = async || {
        let request = LeaseRequest { serial: u64::MAX, allows_takeover: false };
        let stays = ask(leases, node, &standby.name, request).await.is_some_and(|grant| !grant.is_stopping);
        if stays { Ok(()) } else { Err(format!("node {} is stopping too, or does not answer", node.name)) }
    };
    check_node().await?;
    sleep(SHUTDOWN_SPREAD).await;
    check_node().await?;
    let started = timeout(CALL_TIMEOUT, host.calls.hand_over(&standby.name)).await;
    let id = started.map_err(|_| "the cluster has no quorum")?.map_err(|error| error.to_string())?;
    let mut had_quorum_at = host.clock.now();
    loop {
        sleep(STEP_INTERVAL).await;
        let operation = Operation::find(&host.snapshot(), &id).map_err(|error| error.to_string())?.map(|(_, it)| it);
        match operation {
            // The move need not finish its cleanup, because this node deletes its old data after the next boot.
            Some(Operation { phase: Phase::Cleaning | Phase::Succeeded, .. }) => return Ok(()),
            Some(Operation { error: Some(error), .. }) => return Err(error),
            _ => check_node().await?,
        }
        if leases.upstream.borrow().is_some() {
            had_quorum_at = host.clock.now();
        } else if host.clock.now().since(had_quorum_at) > HANDOVER_ELECTION {
            return Err("the cluster has no quorum".to_owned());
        }
    }
}
