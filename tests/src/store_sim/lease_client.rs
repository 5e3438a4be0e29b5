//! Clients that hold leases: each attaches some keys, keeps the lease alive for a while, and then ends it or forgets it.
//!
//! Invariant: a key is written once, under one lease, so that whoever deleted it is known: nobody but the store.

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
        conditional_txn::{Branch, Operation},
        key::Key,
        lease::LeaseId,
        txn::{CommandRefusal, Document},
    },
};
use quorate_raft::{CommandError, Store};
use rand::{RngExt as _, rngs::StdRng};

use super::{
    TICK,
    client::{End, Recorder},
    history::{Act, Deed, Held},
    host::Host,
};

/// The namespace of the keys that are attached to leases.
pub(super) const NAMESPACE: &str = "leased";

/// A holder gives up waiting after so many ticks: it has to be in time.
const PATIENCE: u64 = 400;

/// Whoever holds one lease after the other.
pub(super) struct Holder {
    index: u64,
    count: u64,
    wake: u64,
    holds: Option<Holds>,
    waits: Option<Waits>,
}

/// The lease that is held, and what is still to be done with it.
struct Holds {
    /// Its number in the history.
    number: usize,
    lease: LeaseId,
    ttl_seconds: u64,
    left: VecDeque<Act>,
}

/// What is waited for.
struct Waits {
    deed: usize,
    asked: u64,
    ended: Arc<AtomicBool>,
}

impl Holder {
    pub(super) const fn new(index: u64) -> Self {
        Self { index, count: 0, wake: 0, holds: None, waits: None }
    }

    /// Takes what came, and does the next thing when it is time; nothing any more if there are no hosts.
    pub(super) fn step(&mut self, hosts: &[&Host], recorder: &Recorder, random: &mut StdRng) {
        let now = recorder.now();
        if let Some(Waits { deed, asked, ended }) = &self.waits {
            if !ended.load(Ordering::Relaxed) && now - asked < PATIENCE {
                return;
            }
            let deed = *deed;
            self.waits = None;
            self.learn(deed, recorder);
        }
        if now < self.wake || hosts.is_empty() {
            return;
        }
        let holds = self.holds.get_or_insert_with(|| begin(self.index, &mut self.count, recorder, random));
        let Some(act) = holds.left.front().copied() else {
            self.holds = None;
            return;
        };
        let host = hosts[random.random_range(0..hosts.len())];
        let Some(running) = &host.running else { return };
        // A third of its time, or nearly all of it.
        let second = 1000 / TICK;
        self.wake = match act {
            Act::KeepAlive => now + random.random_range(second / 4..second) * holds.ttl_seconds,
            _ => now + random.random_range(0..20),
        };
        let (number, lease, ttl_seconds, store) = (holds.number, holds.lease, holds.ttl_seconds, running.store.clone());
        let deed = recorder.note(|history| {
            let deeds = &mut history.leases[number].deeds;
            deeds.push(Deed { called: now, returned: None, what: act, alive: None });
            deeds.len() - 1
        });
        let ended = Arc::new(AtomicBool::new(false));
        let end = End(Arc::clone(&ended));
        let recorder = recorder.clone();
        let done = async move {
            let alive = done(&store, lease, ttl_seconds, act).await;
            let now = recorder.now();
            recorder.note(|history| {
                let deed = &mut history.leases[number].deeds[deed];
                (deed.returned, deed.alive) = (Some(now), alive);
            });
            drop(end);
        };
        running.tasks.spawn_on(done, running.runtime.handle());
        self.waits = Some(Waits { deed, asked: now, ended });
    }

    /// What is not known to be done is tried again.
    fn learn(&mut self, deed: usize, recorder: &Recorder) {
        let Some(holds) = &mut self.holds else { return };
        match recorder.note(|history| history.leases[holds.number].deeds[deed].alive) {
            Some(true) => drop(holds.left.pop_front()),
            Some(false) => self.holds = None,
            None => {}
        }
    }
}

/// A new lease, and what is to be done with it.
fn begin(index: u64, count: &mut u64, recorder: &Recorder, random: &mut StdRng) -> Holds {
    *count += 1;
    let number = index << 32 | *count;
    let lease = LeaseId::new(number).expect("no lease is zero");
    let ttl_seconds = random.random_range(1..4);
    let mut left = VecDeque::from([Act::Grant]);
    left.extend((0..random.random_range(1..4)).map(Act::Attach));
    left.extend((0..random.random_range(0..8)).map(|_| Act::KeepAlive));
    if random.random_range(0..4) == 0 {
        left.push_back(Act::Revoke);
    }
    let number = recorder.note(|history| {
        history.leases.push(Held { lease, ttl_seconds, deeds: Vec::new() });
        history.leases.len() - 1
    });
    Holds { number, lease, ttl_seconds, left }
}

/// Whether a node grants a lease, keeps it alive and ends it.
pub(super) async fn lease(store: &Store, number: u64) -> bool {
    let lease = LeaseId::new(u64::MAX - number).expect("no lease is zero");
    for (act, alive) in [(Act::Grant, true), (Act::KeepAlive, true), (Act::Revoke, false)] {
        if done(store, lease, 60, act).await != Some(alive) {
            return false;
        }
    }
    true
}

/// Does something with a lease; whether that lives then, if it is known.
async fn done(store: &Store, lease: LeaseId, ttl_seconds: u64, act: Act) -> Option<bool> {
    let request = |deed: u128| RequestId(1 << 120 | u128::from(lease.0.get()) << 8 | deed);
    let answer = match act {
        Act::Grant => store.grant(request(0), lease, ttl_seconds).await.map(|()| true),
        Act::Attach(place) => {
            let key = Key::new("", "configmaps", Some(NAMESPACE), &format!("{lease}-{place}")).expect("a key");
            let document = Document(Bytes::from_static(b"\"\""));
            let put = Operation::Put { key, document, lease: Some(lease), previous: false };
            store.branch(request(2 + u128::from(place)), Branch::new().then(put)).await.map(|_| true)
        }
        Act::KeepAlive => store.keep_alive(lease).await.map(|_| true),
        Act::Revoke => store.revoke(request(1), lease).await.map(|_| false),
    };
    match answer {
        Ok(alive) => Some(alive),
        Err(CommandError::Refused(CommandRefusal::NoSuchLease(_))) => Some(false),
        Err(_) => None,
    }
}
