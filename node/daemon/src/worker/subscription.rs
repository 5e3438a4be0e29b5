//! A worker's subscription to a member, which it replaces when that member fails.
//!
//! Each worker ranks the members by rendezvous hashing, which spreads the workers evenly.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, future::OptionFuture, stream};
use quorate_objects::{
    node_role,
    snapshot::{Snapshot, SnapshotError},
};
use quorate_peer::{self as peer, ConnectionClass, LinkError, PeerTransport, StreamHeader};
use quorate_proto::{
    error::{ApiError, chain},
    ids::NodeId,
    limits::backoff::Backoff,
};
use quorate_task::{Next, Pass, PassResult, Task};
use quorate_worker_sync::protocol::{Entry, MAX_FRAME, MemberMessage, Update, WorkerMessage};
use thiserror::Error;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::{ViewFilter, local_copy::LocalCopy};
use crate::{cache::sweeper::Sweeper, local::endpoint_drain::RouteProgress};

/// Time that a member has to answer a heartbeat.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(6);
/// Time that a member has to start sending the view.
const SYNC_TIMEOUT: Duration = Duration::from_secs(15);
pub(super) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(8));
/// Time after which a worker returns to the member that it prefers.
const REBALANCE_AFTER: Duration = Duration::from_secs(600);

/// The reason why a subscription ended.
#[derive(Debug, Error)]
enum SubscriptionError {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("the member refused: {}", .0.because)]
    Refused(ApiError),
    #[error("the member does not respond")]
    Silent,
    #[error(transparent)]
    Object(#[from] SnapshotError),
}

pub(super) struct Subscription {
    pub own: NodeId,
    pub seeds: Vec<NodeId>,
    pub links: Arc<dyn PeerTransport>,
    pub copy: LocalCopy,
    pub filter: Option<ViewFilter>,
    pub views: watch::Sender<Arc<Snapshot>>,
    /// Publishes the member from which the view is current.
    pub member: watch::Sender<Option<NodeId>>,
    pub routes: RouteProgress,
    /// The time at which the shared part of the copy was last saved.
    pub saved_at: Instant,
    /// The delay after all members have been tried.
    pub backoff: Backoff,
}

/// A pass follows each member in turn, for as long as that works.
impl Task for Subscription {
    /// Each message of the member is progress, and a metered link has few.
    const STALL_TIMEOUT: Duration = Duration::from_mins(10);
    const FAILS_ROUTINELY: bool = true;

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        pass.inconclusive();
        for member in self.ranked_members() {
            let ended = Box::pin(self.follow(member, pass)).await;
            let was_connected = self.member.send_if_modified(|current| current.take().is_some());
            if was_connected {
                self.backoff.reset();
            }
            let Err(error) = ended else { break };
            let error = chain(&error);
            if was_connected {
                tracing::info!(%member, %error, "lost the member");
            }
            pass.failed(error);
        }
        Ok(Next::After(self.backoff.next_delay()))
    }

    async fn stop(&mut self) {
        self.copy.save_shared();
    }
}

impl Subscription {
    /// Returns the members, the preferred one first.
    fn ranked_members(&self) -> Vec<NodeId> {
        let members = self.copy.snapshot().members().map(|member| member.object.as_node());
        let mut members: Vec<_> =
            members.filter_map(|node| Some((node.ready_status() == Some("Unknown"), node.id()?))).collect();
        if members.is_empty() {
            members.extend(self.seeds.iter().filter(|seed| **seed != self.own).map(|seed| (false, *seed)));
        }
        members.sort_by_cached_key(|&(is_lost, member)| {
            let mut hasher = DefaultHasher::new();
            (self.own, member).hash(&mut hasher);
            (is_lost, hasher.finish())
        });
        members.into_iter().map(|(_, member)| member).collect()
    }

    fn heartbeat_interval(&self) -> Duration {
        self.copy
            .snapshot()
            .node_by_id(self.own)
            .map_or(SYNC_TIMEOUT, |node| node_role::heartbeat_interval(&node.object))
    }

    /// Follows one member. Returns `Ok` if another member should take over.
    async fn follow(&mut self, member: NodeId, pass: &Pass) -> Result<(), SubscriptionError> {
        let (mut writer, reader) =
            peer::open(&*self.links, member, ConnectionClass::Peer, StreamHeader::WorkerSync).await?;
        peer::send(&mut writer, &WorkerMessage::Subscribe(self.copy.digests()), MAX_FRAME).await?;
        // A stream keeps a partly received frame while the other branches run.
        let mut messages = Box::pin(stream::unfold(reader, async |mut reader| {
            Some((peer::receive::<MemberMessage>(&mut reader, MAX_FRAME).await, reader))
        }));
        let (started, mut sweeper) = (Instant::now(), Sweeper::default());
        let (mut next_heartbeat, mut deadline) = (started + self.heartbeat_interval(), Some(started + SYNC_TIMEOUT));
        let (mut received, mut routing, mut to_route) = (Vec::new(), None, None);
        loop {
            if let Some(revision) = to_route.take_if(|_| routing.is_none()) {
                let routes = self.routes.clone();
                routing = Some(Box::pin(async move { routes.wait_for_revision(revision).await.then_some(revision) }));
            }
            tokio::select! {
                biased;
                () = sleep_until(next_heartbeat) => {
                    if started.elapsed() >= REBALANCE_AFTER && self.ranked_members().first() != Some(&member) {
                        return Ok(());
                    }
                    peer::send(&mut writer, &WorkerMessage::Heartbeat, MAX_FRAME).await?;
                    self.links.stay_reachable_through(member);
                    if self.saved_at.elapsed() >= self.copy.save_interval() && self.copy.save_shared() {
                        self.saved_at = Instant::now();
                    }
                    next_heartbeat = Instant::now() + self.heartbeat_interval();
                    deadline.get_or_insert(Instant::now() + HEARTBEAT_TIMEOUT);
                }
                Some(routed) = OptionFuture::from(routing.as_mut()) => {
                    routing = None;
                    if let Some(revision) = routed {
                        peer::send(&mut writer, &WorkerMessage::Routed(revision), MAX_FRAME).await?;
                    }
                }
                Some(message) = messages.next() => {
                    deadline = None;
                    match message? {
                        MemberMessage::Entries(entries) => received.extend(entries),
                        MemberMessage::Update(mut update) => {
                            update.entries.append(&mut received);
                            to_route = update.moves_endpoints.then_some(update.revision).or(to_route);
                            self.apply(member, update)?;
                            next_heartbeat = next_heartbeat.min(Instant::now() + self.heartbeat_interval());
                            sweeper.schedule();
                        }
                        MemberMessage::Heartbeat => {}
                        MemberMessage::Refused(error) => return Err(SubscriptionError::Refused(error)),
                    }
                    pass.succeeded();
                }
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => return Err(SubscriptionError::Silent),
                () = sweeper.due() => if self.copy.sweep(&mut sweeper) {
                    self.publish();
                },
            }
        }
    }

    fn apply(&mut self, member: NodeId, mut update: Update) -> Result<(), SnapshotError> {
        if let Some(filter) = self.filter {
            retain_selected(&mut update.entries, filter);
        }
        self.copy.apply(update)?;
        self.publish();
        if self.member.send_if_modified(|current| current.replace(member).is_none()) {
            tracing::info!(%member, "subscribed to a member");
            self.links.stay_reachable_through(member);
        }
        Ok(())
    }

    fn publish(&self) {
        self.views.send_replace(Arc::new(self.copy.snapshot().clone()));
    }
}

/// Drops the shared objects that `filter` rejects. The node's own pods need the private ones.
fn retain_selected(entries: &mut Vec<Entry>, filter: ViewFilter) {
    entries.retain(|entry| entry.is_private || filter(&entry.key, &entry.value.document));
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::PODS;
    use quorate_proto::kv::txn::{Document, Revision, Versioned};

    use super::*;

    #[test]
    fn view_filter_drops_only_rejected_shared_objects() {
        let entry = |name, is_private| {
            let value = Versioned { document: Document("{}".into()), created: Revision(1), modified: Revision(1) };
            Entry::new(PODS.key(Some("default"), name).unwrap(), value, is_private)
        };
        let mut entries = vec![entry("selected", false), entry("rejected", false), entry("own", true)];
        retain_selected(&mut entries, |key, _| key.name() == "selected");
        assert_eq!(entries, [entry("selected", false), entry("own", true)]);
    }
}
