//! Serves the workers that are subscribed to this member.
//!
//! One task derives all views, so a change costs what it affects. Each subscription sends the
//! difference from what it sent last, so a slow worker skips states and needs no queue.
//!
//! Invariant: a member without subscriptions keeps no views and does no work for them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use imbl::ordmap::DiffItem;
use quorate_objects::kinds::PODS;
use quorate_offload::offload;
use quorate_proto::{
    clock::Clock,
    codec::cap,
    error::chain,
    ids::NodeId,
    kv::{key::Key, txn::Revision},
    limits::duty_cycle::DutyCycle,
};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

use super::{
    protocol::{Digest, Entry, MAX_FRAME, MemberMessage, Update, WorkerMessage},
    view::{Entries, PrivateView, ViewBuilder},
};
use crate::{
    cache::Snapshots,
    peer::{self, LinkError, PeerTransport, Reader, StreamHeader, Upstream, Writer},
    reconcile_loop::sleep_until,
};

/// Size in bytes from which the entries of an update are sent in several frames.
const FRAME_BYTES: usize = 256 << 10;

/// Changes of the shared part wait this long for each subscribed worker, up to the maximum. A change
/// of a worker's private part does not wait.
const BATCH_DELAY_PER_WORKER: Duration = Duration::from_millis(5);
const MAX_BATCH_DELAY: Duration = Duration::from_secs(2);
const METERED_BATCH_DELAY: Duration = Duration::from_secs(20);

/// Interval between the batches of heartbeats that go to the leader.
const HEARTBEAT_BATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The subscriptions of a member. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct WorkerHub(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Wakes the task that derives the views.
    subscribed: Notify,
    /// Wakes the task that forwards heartbeats.
    heard: Notify,
    shared_changed: watch::Sender<()>,
    /// See [`WorkerHub::wait_for_turn`].
    turn: tokio::sync::Mutex<()>,
    /// Changes with everything that [`WorkerHub::wait_until_routed`] reads.
    progressed: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    revision: Revision,
    endpoints_revision: Revision,
    shared: Entries,
    sessions: BTreeMap<NodeId, Session>,
    /// The workers whose heartbeats have yet to be forwarded.
    heard: BTreeSet<NodeId>,
}

#[derive(Default)]
struct Session {
    /// Wakes the subscription, and identifies it among those of one worker.
    wake: Arc<Notify>,
    /// `None` until it has been derived.
    private: Option<PrivateView>,
    /// The revision of the last update, of the last one that moved endpoints, and of the worker's routes.
    sent: Revision,
    moved: Revision,
    routed: Revision,
}

impl Session {
    fn has_routed(&self, revision: Revision) -> bool {
        self.private.as_ref().is_none_or(|view| view.is_metered)
            || self.sent >= revision && self.routed >= self.moved.min(revision)
    }
}

/// A whole view.
#[derive(Default)]
struct View {
    shared: Entries,
    private: Entries,
}

impl View {
    /// Returns the update for a worker that has the entries `known`.
    fn update_from_digests(&self, mut known: BTreeSet<Digest>) -> Update {
        let shared = self.shared.values().filter(|entry| !self.private.contains_key(&entry.key));
        let missing = shared.chain(self.private.values()).filter(|entry| !known.remove(&entry.digest));
        let entries: Vec<_> = missing.map(|entry| Entry::clone(entry)).collect();
        let moves_endpoints = entries.iter().any(|entry| PODS.matches_key(&entry.key));
        Update { entries, outdated: known.into_iter().collect(), moves_endpoints, ..Update::default() }
    }

    fn update_from(&self, sent: &Self) -> Update {
        let shared: Vec<_> = changes(&sent.shared, &self.shared).collect();
        let mut update =
            Update { moves_endpoints: shared.iter().any(|(key, _)| PODS.matches_key(key)), ..Update::default() };
        // A private entry hides the shared one of the same object.
        let visible =
            shared.into_iter().filter(|(key, _)| !self.private.contains_key(*key) && !sent.private.contains_key(*key));
        let private =
            changes(&sent.private, &self.private).map(|(key, entry)| (key, entry.or_else(|| self.shared.get(key))));
        for (key, entry) in visible.chain(private) {
            match entry {
                Some(entry) => update.entries.push(Entry::clone(entry)),
                None => update.removed.push(key.clone()),
            }
        }
        update.moves_endpoints &= !update.is_empty();
        update
    }
}

/// Iterates over the keys that differ, each with its newer entry.
fn changes<'a>(older: &'a Entries, newer: &'a Entries) -> impl Iterator<Item = (&'a Key, Option<&'a Arc<Entry>>)> {
    older.diff(newer).map(|item| match item {
        DiffItem::Add(key, entry) | DiffItem::Update { new: (key, entry), .. } => (key, Some(entry)),
        DiffItem::Remove(key, _) => (key, None),
    })
}

impl Update {
    const fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.removed.is_empty() && self.outdated.is_empty()
    }
}

/// Ends a subscription on drop.
struct Subscription<'a> {
    hub: &'a WorkerHub,
    worker: NodeId,
    wake: Arc<Notify>,
}

impl Subscription<'_> {
    /// Runs `access` on the session, unless it has ended or a newer one has replaced it.
    fn with_session<T>(&self, state: &mut State, access: impl FnOnce(&mut Session) -> T) -> Option<T> {
        state.sessions.get_mut(&self.worker).filter(|session| Arc::ptr_eq(&session.wake, &self.wake)).map(access)
    }

    fn record_progress(&self, record: impl FnOnce(&mut Session)) {
        self.with_session(&mut self.hub.state(), record);
        self.hub.0.progressed.send_replace(());
    }

    async fn receive(&self, mut reader: Reader, heartbeat: &Notify) -> Result<(), LinkError> {
        loop {
            match peer::receive(&mut reader, cap::CONTROL).await? {
                WorkerMessage::Heartbeat => {
                    self.hub.record_heartbeat(self.worker);
                    heartbeat.notify_one();
                }
                WorkerMessage::Routed(revision) => self.record_progress(|session| session.routed = revision),
                WorkerMessage::Subscribe(_) => return Ok(()),
            }
        }
    }

    async fn send(&self, mut writer: Writer, known: Vec<Digest>, heartbeat: &Notify) -> Result<(), LinkError> {
        let (mut shared_changed, mut known) = (self.hub.0.shared_changed.subscribe(), Some(known));
        let (mut sent, mut delay) = (View::default(), Duration::ZERO);
        loop {
            let mut batched = Box::pin(async {
                shared_changed.changed().await.unwrap_or_default();
                sleep(delay).await;
            });
            loop {
                tokio::select! {
                    () = self.wake.notified() => break,
                    () = &mut batched => break,
                    () = heartbeat.notified() => peer::send(&mut writer, &MemberMessage::Heartbeat, MAX_FRAME).await?,
                }
            }
            drop(batched);
            self.hub.wait_for_turn().await;
            shared_changed.mark_unchanged();
            let (revision, view, next_delay) = {
                let mut state = self.hub.state();
                let Some(private) = self.with_session(&mut state, |session| session.private.clone()) else {
                    return Ok(());
                };
                let Some(PrivateView { entries, is_metered }) = private else { continue };
                let workers = u32::try_from(state.sessions.len()).unwrap_or(u32::MAX);
                let delay = if is_metered {
                    METERED_BATCH_DELAY
                } else {
                    MAX_BATCH_DELAY.min(BATCH_DELAY_PER_WORKER * workers)
                };
                (state.revision, View { shared: state.shared.clone(), private: entries }, delay)
            };
            let is_first = known.is_some();
            let update = known
                .take()
                .map_or_else(|| view.update_from(&sent), |known| view.update_from_digests(known.into_iter().collect()));
            self.record_progress(|session| {
                session.sent = revision;
                session.moved = if update.moves_endpoints { revision } else { session.moved };
            });
            if is_first || !update.is_empty() {
                send_update(&mut writer, Update { revision, ..update }).await?;
            }
            (sent, delay) = (view, next_delay);
        }
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        let mut state = self.hub.state();
        if self.with_session(&mut state, |_| ()).is_some() {
            state.sessions.remove(&self.worker);
        }
        drop(state);
        self.hub.0.progressed.send_replace(());
    }
}

async fn send_update(writer: &mut Writer, mut update: Update) -> Result<(), LinkError> {
    let mut size = 0;
    for entry in std::mem::take(&mut update.entries) {
        size += entry.value.document.0.len();
        update.entries.push(entry);
        if size >= FRAME_BYTES {
            peer::send(writer, &MemberMessage::Entries(std::mem::take(&mut update.entries)), MAX_FRAME).await?;
            size = 0;
        }
    }
    peer::send(writer, &MemberMessage::Update(update), MAX_FRAME).await
}

impl WorkerHub {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets one subscription proceed in each round of the runtime's scheduler. A change can wake hundreds
    /// at once, and Raft's tasks would otherwise wait for all of them.
    async fn wait_for_turn(&self) {
        let _turn = self.0.turn.lock().await;
        tokio::task::yield_now().await;
    }

    fn record_heartbeat(&self, worker: NodeId) {
        self.state().heard.insert(worker);
        self.0.heard.notify_one();
    }

    /// Serves a worker's subscription until the stream ends or the node is no longer a worker. The
    /// caller must have caught up with the leader, so that the worker's view does not move back.
    pub(crate) async fn serve(&self, worker: NodeId, writer: Writer, mut reader: Reader) -> Result<(), LinkError> {
        let WorkerMessage::Subscribe(known) = peer::receive(&mut reader, MAX_FRAME).await? else { return Ok(()) };
        let session = Session::default();
        let subscription = Subscription { hub: self, worker, wake: Arc::clone(&session.wake) };
        let replaced = self.state().sessions.insert(worker, session);
        replaced.inspect(|replaced| replaced.wake.notify_one());
        self.0.subscribed.notify_one();
        self.record_heartbeat(worker);
        let heartbeat = Notify::new();
        tokio::select! {
            ended = subscription.receive(reader, &heartbeat) => ended,
            ended = subscription.send(writer, known, &heartbeat) => ended,
        }
    }

    /// Waits until no subscribed worker routes to an endpoint that was removed by `revision`. Workers
    /// on metered links are not waited for.
    pub(crate) async fn wait_until_routed(&self, revision: Revision) {
        let (mut progressed, mut needed) = (self.0.progressed.subscribe(), None);
        let is_routed = |(): &()| {
            let state = self.state();
            needed = needed.or((state.revision >= revision).then_some(state.endpoints_revision));
            state.sessions.values().all(|session| needed.is_some_and(|needed| session.has_routed(needed)))
        };
        drop(progressed.wait_for(is_routed).await);
    }

    /// Derives the views from each new snapshot, for as long as it is polled.
    pub(crate) async fn derive_views(&self, mut snapshots: Snapshots, clock: &dyn Clock) {
        loop {
            self.0.subscribed.notified().await;
            let (mut builder, mut duty) = (ViewBuilder::default(), DutyCycle::default());
            while !self.state().sessions.is_empty() {
                let (snapshot, begun) = (Arc::clone(&snapshots.borrow_and_update()), clock.now());
                offload(|| self.publish(&mut builder, &snapshot));
                sleep_until(clock, Some(duty.record_work(begun, clock.now()))).await;
                tokio::select! {
                    changed = snapshots.changed() => if changed.is_err() { return },
                    () = self.0.subscribed.notified() => {}
                }
            }
            self.state().shared.clear();
        }
    }

    fn publish(&self, builder: &mut ViewBuilder, snapshot: &Arc<quorate_objects::snapshot::Snapshot>) {
        let sessions: BTreeMap<NodeId, _> = {
            let state = self.state();
            state
                .sessions
                .iter()
                .map(|(worker, session)| (*worker, (Arc::clone(&session.wake), session.private.is_none())))
                .collect()
        };
        builder.retain(|worker| sessions.contains_key(worker));
        let outdated = builder.advance(snapshot);
        let due = sessions.into_iter().filter(|(worker, (_, is_new))| *is_new || outdated.contains(worker));
        let views: Vec<_> = due.map(|(worker, (wake, _))| (worker, wake, builder.private_view(worker))).collect();
        let mut state = self.state();
        (state.revision, state.endpoints_revision) = (snapshot.revision(), builder.endpoints_revision);
        let is_shared_changed = !state.shared.ptr_eq(&builder.shared);
        state.shared = builder.shared.clone();
        for (worker, wake, view) in views {
            // A subscription that began meanwhile needs a newer snapshot.
            let Some(session) = state.sessions.get_mut(&worker).filter(|session| Arc::ptr_eq(&session.wake, &wake))
            else {
                continue;
            };
            match view {
                view if view.is_some() && view == session.private => continue,
                Some(view) => session.private = Some(view),
                None => drop(state.sessions.remove(&worker)),
            }
            wake.notify_one();
        }
        drop(state);
        if is_shared_changed {
            self.0.shared_changed.send_replace(());
        }
        self.0.progressed.send_replace(());
    }

    /// Passes the workers' heartbeats to the leader in batches, for as long as it is polled. `record`
    /// takes them if this node is the leader.
    pub(crate) async fn forward_heartbeats(
        &self,
        own: NodeId,
        links: &dyn PeerTransport,
        leader: Upstream,
        record: impl Fn(&[NodeId]),
    ) {
        loop {
            self.0.heard.notified().await;
            let (heard, leader) = (Vec::from_iter(std::mem::take(&mut self.state().heard)), *leader.borrow());
            // A lost batch is not repeated, because a worker is lost only after several heartbeats.
            match leader {
                Some(leader) if leader == own => record(&heard),
                Some(leader) => {
                    let call = peer::call::<_, ()>(links, leader, StreamHeader::WorkerHeartbeats, &heard, cap::API);
                    if let Ok(Err(error)) = timeout(HEARTBEAT_BATCH_INTERVAL, call).await {
                        tracing::debug!(error = %chain(&error), "failed to forward the heartbeats of workers");
                    }
                }
                None => {}
            }
            sleep(HEARTBEAT_BATCH_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::{Document, Versioned};

    use super::*;

    #[test]
    fn update_carries_exactly_the_change_of_the_visible_entry() {
        let key = PODS.key(None, "web").unwrap();
        let part = |version: u64, is_private| -> Entries {
            let document = Document(version.to_string().into());
            let value = Versioned { document, created: Revision(1), modified: Revision(version) };
            (version > 0)
                .then(|| (key.clone(), Arc::new(Entry::new(key.clone(), value, is_private))))
                .into_iter()
                .collect()
        };
        let views: Vec<_> =
            (0..9).map(|case| View { shared: part(case / 3, false), private: part(case % 3, true) }).collect();
        let visible = |view: &View| view.private.get(&key).or(view.shared.get(&key)).map(|entry| Entry::clone(entry));
        for (sent, next) in views.iter().flat_map(|sent| views.iter().map(move |next| (sent, next))) {
            let (update, has_changed) = (next.update_from(sent), visible(sent) != visible(next));
            assert_eq!(update.entries, Vec::from_iter(visible(next).filter(|_| has_changed)));
            assert_eq!(update.removed.len(), usize::from(has_changed && visible(next).is_none()));
        }
    }
}
