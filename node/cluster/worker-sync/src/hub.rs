//! Serves the workers that are subscribed to this member.
//!
//! One task derives all views, so a change costs what it affects. Each subscription sends the
//! difference from what it sent last, so a slow worker skips states and needs no queue.
//!
//! Invariant: a member without subscriptions keeps no views and does no work for them.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use quorate_backstop::resumed;
use quorate_objects::{
    backstop::{self, Component},
    snapshot::Snapshot,
};
use quorate_offload::offload;
use quorate_peer::{self as peer, LinkError, PeerTransport, Reader, StreamHeader, Writer};
use quorate_proto::{
    clock::Clock, codec::cap, error::chain, ids::NodeId, kv::txn::Revision, limits::duty_cycle::DutyCycle,
};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Task};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

use super::{
    confirmation::SessionProgress,
    delta::View,
    protocol::{Digest, MAX_FRAME, MemberMessage, Update, WorkerMessage},
    view::{Entries, PrivateView, ViewBuilder},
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
pub struct WorkerHub(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Wakes the task that derives the views.
    subscribed: Notify,
    /// Wakes the task that forwards heartbeats.
    heard: Notify,
    /// Changes with the shared part of the views.
    shared_changed: watch::Sender<()>,
    /// See [`WorkerHub::wait_for_turn`].
    turn: tokio::sync::Mutex<()>,
    /// Changes with everything that [`WorkerHub::wait_until_routed`] reads.
    progressed: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    /// The revision from which the views were last derived.
    revision: Revision,
    /// The last revision at which a shared pod changed.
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
    progress: SessionProgress,
}

impl State {
    /// Returns a worker's session, unless the one that `wake` identifies has ended or been replaced.
    fn session(&mut self, worker: NodeId, wake: &Arc<Notify>) -> Option<&mut Session> {
        let session = self.sessions.get_mut(&worker)?;
        Arc::ptr_eq(&session.wake, wake).then_some(session)
    }

    /// Returns the time for which a change of the shared part waits for further ones.
    fn batch_delay(&self, is_metered: bool) -> Duration {
        if is_metered {
            return METERED_BATCH_DELAY;
        }
        // Each change goes to every worker, so larger batches bound this member's message rate.
        let workers = u32::try_from(self.sessions.len()).unwrap_or(u32::MAX);
        MAX_BATCH_DELAY.min(BATCH_DELAY_PER_WORKER * workers)
    }
}

/// The outcome of reading a subscription's view.
enum CurrentView {
    /// The node is no longer a worker, or a newer subscription has replaced this one.
    Ended,
    /// The private part has yet to be derived.
    Pending,
    Ready {
        view: View,
        revision: Revision,
        batch_delay: Duration,
    },
}

/// A copy of a session's identity, for deriving its view without holding the lock.
struct Subscriber {
    wake: Arc<Notify>,
    has_view: bool,
}

/// A newly derived private view.
struct DerivedView {
    worker: NodeId,
    wake: Arc<Notify>,
    /// `None` if the node is no longer a worker.
    private: Option<PrivateView>,
}

/// Ends a subscription on drop.
struct Subscription<'a> {
    hub: &'a WorkerHub,
    worker: NodeId,
    wake: Arc<Notify>,
}

impl Subscription<'_> {
    fn record_progress(&self, record: impl FnOnce(&mut SessionProgress)) {
        if let Some(session) = self.hub.state().session(self.worker, &self.wake) {
            record(&mut session.progress);
        }
        self.hub.0.progressed.send_replace(());
    }

    /// Handles the worker's messages until the stream ends.
    async fn receive(&self, mut reader: Reader, heartbeat: &Notify) -> Result<(), LinkError> {
        loop {
            match peer::receive(&mut reader, cap::CONTROL).await? {
                WorkerMessage::Heartbeat => {
                    self.hub.record_heartbeat(self.worker);
                    // The sending half owns the writer, so it sends the response.
                    heartbeat.notify_one();
                }
                WorkerMessage::Routed(revision) => self.record_progress(|progress| progress.record_routed(revision)),
                // It is valid only as the first message.
                WorkerMessage::Subscribe(_) => return Ok(()),
            }
        }
    }

    /// Sends updates until the session ends. The worker starts with the entries `known`.
    async fn send(&self, mut writer: Writer, known: Vec<Digest>, heartbeat: &Notify) -> Result<(), LinkError> {
        let mut shared_changed = self.hub.0.shared_changed.subscribe();
        // Only the first update is based on the worker's digests.
        let mut known = Some(known);
        let mut sent = View::default();
        let mut delay = Duration::ZERO;
        loop {
            self.wait_for_change(&mut writer, &mut shared_changed, delay, heartbeat).await?;
            self.hub.wait_for_turn().await;
            // The view that is read next includes the changes that arrived during the waits.
            shared_changed.mark_unchanged();
            let (view, revision) = match self.current_view() {
                CurrentView::Ended => return Ok(()),
                CurrentView::Pending => continue,
                CurrentView::Ready { view, revision, batch_delay } => {
                    delay = batch_delay;
                    (view, revision)
                }
            };
            let is_first = known.is_some();
            let update = match known.take() {
                Some(known) => view.update_from_digests(known),
                None => view.update_from(&sent),
            };
            self.record_progress(|progress| progress.record_update(revision, update.moves_endpoints));
            // Even an empty first update is sent, because it tells the worker that it is up to date.
            if is_first || !update.is_empty() {
                send_update(&mut writer, Update { revision, ..update }).await?;
            }
            sent = view;
        }
    }

    /// Waits for a change of the private part, or until `delay` after a change of the shared part.
    /// Responds to heartbeats meanwhile.
    async fn wait_for_change(
        &self,
        writer: &mut Writer,
        shared_changed: &mut watch::Receiver<()>,
        delay: Duration,
        heartbeat: &Notify,
    ) -> Result<(), LinkError> {
        // It is created outside the loop, so that a heartbeat does not restart the delay.
        let mut batch_due = pin!(async {
            // The hub owns the sender and outlives this subscription, so the channel cannot close.
            let _ = shared_changed.changed().await;
            sleep(delay).await;
        });
        loop {
            tokio::select! {
                () = self.wake.notified() => return Ok(()),
                () = &mut batch_due => return Ok(()),
                () = heartbeat.notified() => peer::send(writer, &MemberMessage::Heartbeat, MAX_FRAME).await?,
            }
        }
    }

    /// Reads both parts of the view under one lock, so that they belong to the same revision.
    fn current_view(&self) -> CurrentView {
        let mut state = self.hub.state();
        let Some(session) = state.session(self.worker, &self.wake) else { return CurrentView::Ended };
        let Some(private) = session.private.clone() else { return CurrentView::Pending };
        CurrentView::Ready {
            view: View { shared: state.shared.clone(), private: private.entries },
            revision: state.revision,
            batch_delay: state.batch_delay(private.is_metered),
        }
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        let mut state = self.hub.state();
        // The session of a newer subscription must stay.
        if state.session(self.worker, &self.wake).is_some() {
            state.sessions.remove(&self.worker);
        }
        drop(state);
        // Terminating pods no longer wait for this worker.
        self.hub.0.progressed.send_replace(());
    }
}

/// Sends an update. The entries of a large one go ahead in frames of their own.
async fn send_update(writer: &mut Writer, mut update: Update) -> Result<(), LinkError> {
    let mut frame = Vec::new();
    let mut frame_bytes = 0;
    for entry in mem::take(&mut update.entries) {
        frame_bytes += entry.value.document.0.len();
        frame.push(entry);
        if frame_bytes >= FRAME_BYTES {
            peer::send(writer, &MemberMessage::Entries(mem::take(&mut frame)), MAX_FRAME).await?;
            frame_bytes = 0;
        }
    }
    update.entries = frame;
    peer::send(writer, &MemberMessage::Update(update), MAX_FRAME).await
}

impl WorkerHub {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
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

    /// Starts a worker's session, which replaces any earlier one.
    fn subscribe(&self, worker: NodeId) -> Subscription<'_> {
        let session = Session::default();
        let subscription = Subscription { hub: self, worker, wake: Arc::clone(&session.wake) };
        let replaced = self.state().sessions.insert(worker, session);
        if let Some(replaced) = replaced {
            // The older subscription finds that its session is gone, and ends.
            replaced.wake.notify_one();
        }
        self.0.subscribed.notify_one();
        subscription
    }

    /// Serves a worker's subscription until the stream ends or the node is no longer a worker. The
    /// caller must have caught up with the leader, so that the worker's view does not move back.
    pub async fn serve(&self, worker: NodeId, writer: Writer, mut reader: Reader) -> Result<(), LinkError> {
        let WorkerMessage::Subscribe(known) = peer::receive(&mut reader, MAX_FRAME).await? else { return Ok(()) };
        let subscription = self.subscribe(worker);
        self.record_heartbeat(worker);
        let heartbeat = Notify::new();
        tokio::select! {
            ended = subscription.receive(reader, &heartbeat) => ended,
            ended = subscription.send(writer, known, &heartbeat) => ended,
        }
    }

    /// Waits until no subscribed worker routes to an endpoint that was removed by `revision`. Workers
    /// on metered links are not waited for.
    pub async fn wait_until_routed(&self, revision: Revision) {
        let mut progressed = self.0.progressed.subscribe();
        let mut endpoints_revision = None;
        let is_routed = |(): &()| {
            let state = self.state();
            // Without subscriptions no views are derived, so `state.revision` would never advance.
            if state.sessions.is_empty() {
                return true;
            }
            // The target is fixed once the views have reached `revision`. If it followed later
            // endpoint changes, a busy cluster could delay the pod indefinitely.
            if endpoints_revision.is_none() && state.revision >= revision {
                endpoints_revision = Some(state.endpoints_revision);
            }
            let Some(target) = endpoints_revision else { return false };
            state.sessions.values().all(|session| session.progress.has_routed(session.private.as_ref(), target))
        };
        // This hub owns the sender, so the channel cannot close.
        drop(progressed.wait_for(is_routed).await);
    }

    /// Returns the task that derives the views from each new snapshot.
    pub fn view_task(&self, snapshots: Snapshots, clock: Arc<dyn Clock>) -> impl Task + use<> {
        ViewTask {
            hub: self.clone(),
            snapshots,
            resume_at: clock.now(),
            clock,
            builder: None,
            duty: DutyCycle::default(),
        }
    }

    /// Moves the views to `snapshot`, and wakes the subscriptions whose view has changed.
    fn publish(&self, builder: &mut ViewBuilder, snapshot: &Arc<Snapshot>) {
        // Deriving can take long, so it runs without the lock.
        let derived = derive_private_views(builder, snapshot, self.subscribers());

        let mut state = self.state();
        state.revision = snapshot.revision();
        state.endpoints_revision = builder.endpoints_revision;
        let is_shared_changed = !state.shared.ptr_eq(&builder.shared);
        state.shared = builder.shared.clone();
        for DerivedView { worker, wake, private } in derived {
            // A subscription that began meanwhile needs a newer snapshot.
            let Some(session) = state.session(worker, &wake) else { continue };
            if private.is_none() {
                // The subscription finds that its session is gone, and ends.
                state.sessions.remove(&worker);
                wake.notify_one();
            } else if private != session.private {
                session.private = private;
                wake.notify_one();
            }
        }
        drop(state);

        if is_shared_changed {
            self.0.shared_changed.send_replace(());
        }
        self.0.progressed.send_replace(());
    }

    fn subscribers(&self) -> BTreeMap<NodeId, Subscriber> {
        let mut subscribers = BTreeMap::new();
        for (worker, session) in &self.state().sessions {
            let subscriber = Subscriber { wake: Arc::clone(&session.wake), has_view: session.private.is_some() };
            subscribers.insert(*worker, subscriber);
        }
        subscribers
    }

    /// Waits until a worker has sent a heartbeat.
    pub async fn wait_for_heartbeats(&self) {
        self.0.heard.notified().await;
    }

    /// Passes one batch of the workers' heartbeats to the leader, and lets the next one gather. `record` takes them if
    /// this node is the leader.
    pub async fn forward_heartbeats(
        &self,
        own: NodeId,
        links: &dyn PeerTransport,
        leader: Option<NodeId>,
        record: impl Fn(&[NodeId]),
    ) {
        let heard = Vec::from_iter(mem::take(&mut self.state().heard));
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

struct ViewTask {
    hub: WorkerHub,
    snapshots: Snapshots,
    clock: Arc<dyn Clock>,
    /// `None` while no worker is subscribed.
    builder: Option<ViewBuilder>,
    duty: DutyCycle,
    resume_at: quorate_proto::clock::Instant,
}

impl Task for ViewTask {
    async fn start(&mut self) -> Next {
        resumed(Component::Views).await;
        Next::Now
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        sleep(self.resume_at.since(self.clock.now())).await;
        tokio::select! {
            changed = self.snapshots.changed(), if self.builder.is_some() => Ok(changed?),
            () = self.hub.0.subscribed.notified() => Ok(()),
        }
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        if self.hub.state().sessions.is_empty() {
            self.builder = None;
            self.hub.state().shared.clear();
            return Ok(Next::OnWork);
        }
        let (snapshot, begun) = (Arc::clone(&self.snapshots.borrow_and_update()), self.clock.now());
        let builder = self.builder.get_or_insert_default();
        offload(|| backstop::run_pass(Component::Views, || self.hub.publish(builder, &snapshot)));
        self.resume_at = self.duty.record_work(begun, self.clock.now());
        Ok(Next::OnWork)
    }
}

/// Advances `builder` to `snapshot`, and derives the private views that are missing or outdated.
fn derive_private_views(
    builder: &mut ViewBuilder,
    snapshot: &Arc<Snapshot>,
    subscribers: BTreeMap<NodeId, Subscriber>,
) -> Vec<DerivedView> {
    builder.retain(|worker| subscribers.contains_key(worker));
    let outdated = builder.advance(snapshot);
    let mut derived = Vec::new();
    for (worker, subscriber) in subscribers {
        if !subscriber.has_view || outdated.contains(&worker) {
            derived.push(DerivedView { worker, wake: subscriber.wake, private: builder.private_view(worker) });
        }
    }
    derived
}

#[cfg(test)]
mod tests;
