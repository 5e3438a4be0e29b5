//! Lease clients of the store simulator.
//!
//! Each client attaches some keys to a lease and renews it for a while. It then revokes the lease
//! or lets it expire.
//!
//! Invariant: each key is written once, under one lease, so only the store can delete it.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use quorate_proto::{
    ids::RequestId,
    kv::{
        conditional_txn::{ConditionalTxn, Operation},
        key::Key,
        lease::LeaseId,
        txn::{CommandRejection, Document},
    },
};
use quorate_raft::{CommandError, Store};
use rand::{RngExt as _, rngs::StdRng};

use super::{
    TICK_MILLIS,
    client::{Recorder, SetOnDrop},
    history::{LeaseAction, LeaseHistory, LeaseOperation},
    host::StoreHost,
};

/// Namespace of the keys that are attached to leases.
pub(super) const NAMESPACE: &str = "leased";

/// Time after which a client abandons an operation. It is short, because renewals must arrive in
/// time.
const TIMEOUT_TICKS: u64 = 400;

/// A client that holds one lease after another.
pub(super) struct LeaseClient {
    index: u64,
    count: u64,
    wake_at: u64,
    current: Option<ActiveLease>,
    in_flight: Option<InFlight>,
}

/// The current lease and its remaining actions.
struct ActiveLease {
    /// Index of the lease in the history.
    number: usize,
    lease: LeaseId,
    ttl_seconds: u64,
    remaining: VecDeque<LeaseAction>,
}

/// The operation in flight.
struct InFlight {
    operation: usize,
    called_at: u64,
    finished: Arc<AtomicBool>,
}

impl LeaseClient {
    pub(super) const fn new(index: u64) -> Self {
        Self { index, count: 0, wake_at: 0, current: None, in_flight: None }
    }

    /// Processes a completed operation and starts the next one when it is due. Starts nothing if
    /// `hosts` is empty.
    pub(super) fn step(&mut self, hosts: &[&StoreHost], recorder: &Recorder, random: &mut StdRng) {
        let now = recorder.now();
        if let Some(InFlight { operation, called_at, finished }) = &self.in_flight {
            if !finished.load(Ordering::Relaxed) && now - called_at < TIMEOUT_TICKS {
                return;
            }
            let operation = *operation;
            self.in_flight = None;
            self.observe(operation, recorder);
        }
        if now < self.wake_at || hosts.is_empty() {
            return;
        }
        let current = self.current.get_or_insert_with(|| plan_lease(self.index, &mut self.count, recorder, random));
        let Some(action) = current.remaining.front().copied() else {
            self.current = None;
            return;
        };
        let host = hosts[random.random_range(0..hosts.len())];
        let Some(running) = &host.running else { return };
        // After a renewal, wait between a quarter of the TTL and nearly all of it.
        let second = 1000 / TICK_MILLIS;
        self.wake_at = match action {
            LeaseAction::KeepAlive => now + random.random_range(second / 4..second) * current.ttl_seconds,
            _ => now + random.random_range(0..20),
        };
        let (number, lease, ttl_seconds, store) =
            (current.number, current.lease, current.ttl_seconds, running.store.clone());
        let operation = recorder.with_history(|history| {
            let operations = &mut history.leases[number].operations;
            operations.push(LeaseOperation { called: now, returned: None, action, alive: None });
            operations.len() - 1
        });
        let finished = Arc::new(AtomicBool::new(false));
        let end = SetOnDrop(Arc::clone(&finished));
        let recorder = recorder.clone();
        let task = async move {
            let alive = execute(&store, lease, ttl_seconds, action).await;
            let now = recorder.now();
            recorder.with_history(|history| {
                let operation = &mut history.leases[number].operations[operation];
                (operation.returned, operation.alive) = (Some(now), alive);
            });
            drop(end);
        };
        running.tasks.spawn_on(task, running.runtime.handle());
        self.in_flight = Some(InFlight { operation, called_at: now, finished });
    }

    /// Processes the result of an operation. One with an unknown outcome is retried.
    fn observe(&mut self, operation: usize, recorder: &Recorder) {
        let Some(current) = &mut self.current else { return };
        match recorder.with_history(|history| history.leases[current.number].operations[operation].alive) {
            Some(true) => drop(current.remaining.pop_front()),
            Some(false) => self.current = None,
            None => {}
        }
    }
}

/// Plans a new lease and its actions.
fn plan_lease(index: u64, count: &mut u64, recorder: &Recorder, random: &mut StdRng) -> ActiveLease {
    *count += 1;
    let number = index << 32 | *count;
    let lease = LeaseId::new(number).expect("the lease ID is not zero");
    let ttl_seconds = random.random_range(1..4);
    let mut remaining = VecDeque::from([LeaseAction::Grant]);
    remaining.extend((0..random.random_range(1..4)).map(LeaseAction::Attach));
    remaining.extend((0..random.random_range(0..8)).map(|_| LeaseAction::KeepAlive));
    if random.random_range(0..4) == 0 {
        remaining.push_back(LeaseAction::Revoke);
    }
    let number = recorder.with_history(|history| {
        history.leases.push(LeaseHistory { lease, ttl_seconds, operations: Vec::new() });
        history.leases.len() - 1
    });
    ActiveLease { number, lease, ttl_seconds, remaining }
}

/// Returns whether a node can grant, renew and revoke a lease.
pub(super) async fn serves_leases(store: &Store, number: u64) -> bool {
    let lease = LeaseId::new(u64::MAX - number).expect("the lease ID is not zero");
    for (action, alive) in [(LeaseAction::Grant, true), (LeaseAction::KeepAlive, true), (LeaseAction::Revoke, false)] {
        if execute(store, lease, 60, action).await != Some(alive) {
            return false;
        }
    }
    true
}

/// Executes an action and returns whether the lease is alive afterwards, if that is known.
async fn execute(store: &Store, lease: LeaseId, ttl_seconds: u64, action: LeaseAction) -> Option<bool> {
    let request = |operation: u128| RequestId(1 << 120 | u128::from(lease.0.get()) << 8 | operation);
    let response = match action {
        LeaseAction::Grant => store.grant(request(0), lease, ttl_seconds).await.map(|()| true),
        LeaseAction::Attach(slot) => {
            let key = Key::new("", "configmaps", Some(NAMESPACE), &format!("{lease}-{slot}")).expect("valid key");
            let document = Document(Bytes::from_static(b"\"\""));
            let put = Operation::Put { key, document, lease: Some(lease), previous: false };
            store.branch(request(2 + u128::from(slot)), ConditionalTxn::new().then(put)).await.map(|_| true)
        }
        LeaseAction::KeepAlive => store.keep_alive(lease).await.map(|_| true),
        LeaseAction::Revoke => store.revoke(request(1), lease).await.map(|_| false),
    };
    match response {
        Ok(alive) => Some(alive),
        Err(CommandError::Rejected(CommandRejection::NoSuchLease(_))) => Some(false),
        Err(_) => None,
    }
}
