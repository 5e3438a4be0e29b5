//! Batched reporting of pod status and events to the cluster.
//!
//! Only the latest status of each pod is sent, and only if it differs from the stored one. Events and
//! the steps of a starting pod wait longer the slower the cluster responds, so a busy cluster gets
//! fewer writes.
//!
//! Invariant: reporting never blocks the sync loop. After a failure, the then-current status is
//! sent. An acknowledged status is resent only if another writer changed the pod and the status
//! still differs.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_proto::{
    kv::txn::{Document, Revision},
    limits::{
        backoff::Backoff,
        fair_queue::{FairQueue, in_turns},
    },
    rpc::StatusUpdate,
};
use quorate_runtime::PodRef;
use quorate_task::{Closed, Next, Pass, PassResult, Task, TaskError};
use serde_json::Value;
use thiserror::Error;
use tokio::{sync::Notify, time::Instant};

use crate::pod::BoundPod;

/// The stored pod from which a report was computed.
#[derive(Clone, Copy)]
pub(crate) struct StoredPod<'a> {
    pub(crate) reference: &'a PodRef,
    pub(crate) modified: Revision,
    pub(crate) status: &'a Value,
}

impl<'a> From<&'a BoundPod> for StoredPod<'a> {
    fn from(bound: &'a BoundPod) -> Self {
        Self { reference: &bound.reference, modified: bound.modified, status: &bound.status }
    }
}

/// Maximum number of updates in one report.
pub const MAX_UPDATES: usize = 64;
/// Maximum total size in bytes of the documents in one report. A single update is far smaller.
pub const MAX_REPORT_BYTES: usize = 512 << 10;
/// Maximum number of queued events. Beyond it, the namespace with the most loses its oldest.
const MAX_EVENTS: usize = 1024;
/// Initial retry delay, which doubles up to [`MAX_RETRY_DELAY`].
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Updates that are not urgent wait this many times as long as the last report took, up to the maximum.
const BATCH_DELAY_FACTOR: u32 = 4;
const MAX_BATCH_DELAY: Duration = Duration::from_secs(1);
/// Timeout for one report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends the node's status updates to the cluster. Implemented by the agent's owner.
#[async_trait]
pub trait Reporter: Send + Sync + 'static {
    /// Sends the updates and returns once they are stored.
    ///
    /// # Errors
    /// Fails if they were not stored or the outcome is unknown. The agent retries with the current
    /// state.
    async fn report(&self, updates: Vec<StatusUpdate>) -> Result<(), ReportError>;
}

/// A failure to report status updates.
#[derive(Debug, Error)]
#[error("failed to report pod status to the cluster")]
pub struct ReportError(#[source] pub Box<dyn std::error::Error + Send + Sync>);

/// Queue of pending status updates and events.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Keyed by pod UID.
    pods: BTreeMap<String, Entry>,
    /// By namespace. The node's own updates have the empty one.
    events: FairQueue<String, StatusUpdate>,
}

#[derive(Debug)]
struct Entry {
    pod: PodRef,
    /// The pod's revision and status in the latest snapshot.
    stored: (Revision, Value),
    latest: Option<PodReport>,
    /// The last acknowledged report, with the pod's revision when it was sent.
    last_acked: Option<(PodReport, Revision)>,
    /// Whether nothing of the pod remains. That is reported after its final status.
    is_gone: bool,
    /// Whether `latest` must be sent. Cached because the comparison is expensive, and recomputed
    /// when a field above changes.
    is_pending: bool,
}

#[derive(Debug, Clone, PartialEq)]
enum PodReport {
    Status(Arc<Value>),
    Gone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    CanWait,
    Immediate,
}

impl Entry {
    fn pending(&self) -> Option<&PodReport> {
        self.latest.as_ref().filter(|_| self.is_pending)
    }

    fn update_pending(&mut self) {
        let known = |latest: &PodReport| match latest {
            PodReport::Status(patch) => is_noop_patch(&self.stored.1, patch),
            PodReport::Gone => false,
        };
        let acked = |latest: &PodReport| {
            self.last_acked.as_ref().is_some_and(|(acked, at)| *at == self.stored.0 && acked == latest)
        };
        let is_pending = self.latest.as_ref().is_some_and(|latest| !acked(latest) && !known(latest));
        // A final status is sent once: a pod that keeps changing must not delay its deletion.
        let awaits_final_status = match &self.latest {
            Some(latest @ PodReport::Status(status)) => {
                let was_sent = self.last_acked.as_ref().is_some_and(|(acked, _)| acked == latest);
                is_pending && !was_sent && super::is_final(status)
            }
            _ => false,
        };
        if self.is_gone && !awaits_final_status {
            self.is_pending = !acked(&PodReport::Gone);
            self.latest = Some(PodReport::Gone);
        } else {
            self.is_pending = is_pending;
        }
    }
}

/// Returns whether applying a merge patch would change nothing.
fn is_noop_patch(status: &Value, patch: &Value) -> bool {
    match (status, patch) {
        (Value::Object(status), Value::Object(patch)) => patch.iter().all(|(field, value)| match status.get(field) {
            Some(known) => is_noop_patch(known, value),
            None => value.is_null(),
        }),
        (status, patch) => status == patch,
    }
}

/// Sends pending updates as they become due.
pub(crate) struct StatusSender {
    outbox: Arc<Outbox>,
    reporter: Arc<dyn Reporter>,
    /// The time for which updates that can wait are collected.
    batch_delay: Duration,
    is_failing: bool,
}

impl StatusSender {
    pub(crate) const fn new(outbox: Arc<Outbox>, reporter: Arc<dyn Reporter>) -> Self {
        Self { outbox, reporter, batch_delay: Duration::ZERO, is_failing: false }
    }
}

impl Task for StatusSender {
    const RETRY: Backoff = Backoff::new(INITIAL_RETRY_DELAY, MAX_RETRY_DELAY);
    const FAILS_ROUTINELY: bool = true;

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        if self.is_failing {
            // The failed batch is still due, and must not end the delay.
            return std::future::pending().await;
        }
        self.outbox.wait_for(Urgency::CanWait).await;
        tokio::time::timeout(self.batch_delay, self.outbox.wait_for(Urgency::Immediate)).await.unwrap_or_default();
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        self.is_failing = false;
        let (batch, sent_at) = (self.outbox.next_batch(), Instant::now());
        if batch.updates.is_empty() {
            return Ok(Next::OnWork);
        }
        let error = match tokio::time::timeout(REPORT_TIMEOUT, self.reporter.report(batch.updates.clone())).await {
            Ok(Ok(())) => {
                self.outbox.mark_acknowledged(batch);
                self.batch_delay = MAX_BATCH_DELAY.min(sent_at.elapsed() * BATCH_DELAY_FACTOR);
                return Ok(Next::OnWork);
            }
            Ok(Err(ReportError(because))) => TaskError::new(because),
            Err(elapsed) => TaskError::new(elapsed),
        };
        self.outbox.requeue_events(batch);
        self.is_failing = true;
        Err(error)
    }
}

impl Outbox {
    /// Sets the pod's current status.
    pub(crate) fn set_status<'a>(&self, pod: impl Into<StoredPod<'a>>, status: Arc<Value>) {
        self.set_latest(pod.into(), PodReport::Status(status));
    }

    /// Records that nothing of the pod remains on this node.
    pub(crate) fn set_gone(&self, bound: &BoundPod) {
        self.set_latest(bound.into(), PodReport::Gone);
    }

    fn set_latest(&self, pod: StoredPod<'_>, latest: PodReport) {
        let mut state = self.state.lock();
        let entry = state.pods.entry(pod.reference.uid.clone()).or_insert_with(|| Entry {
            pod: pod.reference.clone(),
            stored: (pod.modified, pod.status.clone()),
            latest: None,
            last_acked: None,
            is_gone: false,
            is_pending: false,
        });
        let is_newer = entry.stored.0 != pod.modified;
        if !is_newer && entry.latest.as_ref() == Some(&latest) {
            return;
        }
        if is_newer {
            entry.stored = (pod.modified, pod.status.clone());
        }
        match latest {
            PodReport::Gone => entry.is_gone = true,
            PodReport::Status(_) if entry.is_gone => {}
            PodReport::Status(_) => entry.latest = Some(latest),
        }
        entry.update_pending();
        if entry.is_pending {
            self.changed.notify_one();
        }
    }

    /// Queues an event about a pod in `namespace`.
    pub(crate) fn push_event(&self, namespace: &str, event: StatusUpdate) {
        let mut state = self.state.lock();
        state.events.push(namespace.to_owned(), event);
        state.events.shed(MAX_EVENTS);
        self.changed.notify_one();
    }

    /// Queues an update that belongs to no namespace.
    pub(crate) fn push_node_update(&self, update: StatusUpdate) {
        self.push_event("", update);
    }

    /// Drops the entries of pods that are no longer bound to this node.
    pub(crate) fn retain(&self, known: impl Fn(&str) -> bool) {
        self.state.lock().pods.retain(|uid, _| known(uid));
    }

    /// Returns the urgency of the most urgent pending update, or `None` if there is none.
    fn urgency(&self) -> Option<Urgency> {
        let state = self.state.lock();
        let pods = state.pods.values().filter_map(Entry::pending).map(|report| match report {
            PodReport::Status(status) if status["phase"] == "Pending" => Urgency::CanWait,
            PodReport::Status(_) | PodReport::Gone => Urgency::Immediate,
        });
        let events = state.events.items().take(MAX_UPDATES).enumerate().map(|(index, update)| match update {
            StatusUpdate::Event { .. } | StatusUpdate::Image { .. } | StatusUpdate::ImageReplaced { .. }
                if index + 1 < MAX_UPDATES =>
            {
                Urgency::CanWait
            }
            _ => Urgency::Immediate,
        });
        pods.chain(events).max()
    }

    async fn wait_for(&self, urgency: Urgency) {
        while self.urgency() < Some(urgency) {
            self.changed.notified().await;
        }
    }

    /// Builds the next report within the size limits: pending pod updates, then events from oldest
    /// to newest. In both, the namespaces take turns.
    fn next_batch(&self) -> Batch {
        let mut state = self.state.lock();
        let mut batch = Batch::default();
        let mut bytes = 0;
        let pending: Vec<(&String, &Entry)> = state.pods.iter().filter(|(_, entry)| entry.is_pending).collect();
        for (uid, entry) in in_turns(pending, |(_, entry)| entry.pod.namespace.clone()) {
            let Some(report) = entry.pending() else { continue };
            let update = entry.to_update(report);
            bytes += size(&update);
            if !batch.updates.is_empty() && bytes > MAX_REPORT_BYTES || batch.updates.len() == MAX_UPDATES {
                return batch;
            }
            batch.updates.push(update);
            batch.pod_reports.push((uid.clone(), report.clone(), entry.stored.0));
        }
        while let Some((namespace, event)) = state.events.pop() {
            bytes += size(&event);
            if !batch.updates.is_empty() && bytes > MAX_REPORT_BYTES || batch.updates.len() == MAX_UPDATES {
                state.events.put_back(namespace, event);
                break;
            }
            batch.updates.push(event.clone());
            batch.events.push((namespace, event));
        }
        batch
    }

    fn mark_acknowledged(&self, batch: Batch) {
        let mut state = self.state.lock();
        for (uid, report, revision) in batch.pod_reports {
            if let Some(entry) = state.pods.get_mut(&uid) {
                entry.last_acked = Some((report, revision));
                entry.update_pending();
            }
        }
    }

    fn requeue_events(&self, batch: Batch) {
        let mut state = self.state.lock();
        for (namespace, event) in batch.events.into_iter().rev() {
            state.events.put_back(namespace, event);
        }
        state.events.shed(MAX_EVENTS);
    }
}

#[derive(Debug, Default)]
struct Batch {
    updates: Vec<StatusUpdate>,
    pod_reports: Vec<(String, PodReport, Revision)>,
    /// Each with its namespace.
    events: Vec<(String, StatusUpdate)>,
}

impl Entry {
    fn to_update(&self, report: &PodReport) -> StatusUpdate {
        let PodRef { namespace, name, uid } = self.pod.clone();
        match report {
            PodReport::Gone => StatusUpdate::PodTerminated { namespace, name, uid },
            PodReport::Status(patch) => {
                let status = Document(Bytes::from(patch.to_string()));
                StatusUpdate::Pod { namespace, name, uid, status }
            }
        }
    }
}

fn size(update: &StatusUpdate) -> usize {
    match update {
        StatusUpdate::Pod { status: document, .. }
        | StatusUpdate::Event { event: document }
        | StatusUpdate::Node { status: document } => document.0.len(),
        StatusUpdate::PodTerminated { .. }
        | StatusUpdate::VolumeRemoved { .. }
        | StatusUpdate::Image { .. }
        | StatusUpdate::ImageReplaced { .. }
        | StatusUpdate::CsiDrivers { .. }
        | StatusUpdate::DraDriverRemoved { .. }
        | StatusUpdate::VolumeSpace(_)
        | StatusUpdate::ClaimExpansion { .. } => 0,
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::PODS;
    use quorate_task::Runner;
    use serde_json::json;
    use tokio::{sync::mpsc, time::sleep};

    use super::*;
    use crate::testing::FakeStore;

    const LATENCY: Duration = Duration::from_millis(100);

    /// Responds after [`LATENCY`], and passes on the size of each report.
    struct SlowReporter(mpsc::UnboundedSender<usize>);

    #[async_trait]
    impl Reporter for SlowReporter {
        async fn report(&self, updates: Vec<StatusUpdate>) -> Result<(), ReportError> {
            self.0.send(updates.len()).unwrap();
            sleep(LATENCY).await;
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn startup_steps_wait_for_a_slow_cluster_but_a_running_pod_does_not() {
        let store = FakeStore::new();
        store.pod("web", json!({"containers": [{"name": "c", "image": "web"}]}));
        let pod = BoundPod::from_stored(store.watch().borrow().list(&PODS).next().unwrap(), "n1").unwrap();
        let (outbox, (sender, mut reports)) = (Arc::new(Outbox::default()), mpsc::unbounded_channel());
        Runner::default().spawn("pod_status", StatusSender::new(Arc::clone(&outbox), Arc::new(SlowReporter(sender))));
        let set_status = |status| outbox.set_status(&pod, Arc::new(status));
        set_status(json!({"phase": "Pending"}));
        assert_eq!(reports.recv().await, Some(1));
        sleep(2 * LATENCY).await;

        let start = Instant::now();
        set_status(json!({"phase": "Pending", "podIP": "10.214.1.2"}));
        assert_eq!((reports.recv().await, start.elapsed()), (Some(1), LATENCY * BATCH_DELAY_FACTOR));
        sleep(2 * LATENCY).await;

        let start = Instant::now();
        outbox.push_event("shop", StatusUpdate::Event { event: Document("{}".into()) });
        sleep(LATENCY).await;
        set_status(json!({"phase": "Running"}));
        assert_eq!((reports.recv().await, start.elapsed()), (Some(2), LATENCY));
    }

    #[test]
    fn flood_of_events_neither_drops_nor_delays_those_of_another_namespace() {
        let outbox = Outbox::default();
        let event = |text: &'static str| StatusUpdate::Event { event: Document(text.into()) };
        let flood = || (0..2 * MAX_EVENTS).for_each(|_| outbox.push_event("lab", event("flood")));
        flood();
        outbox.push_event("shop", event("important"));
        flood();
        assert_eq!(outbox.state.lock().events.len(), MAX_EVENTS);
        assert_eq!(outbox.next_batch().updates[1], event("important"));
    }

    #[test]
    fn final_status_is_sent_before_the_pod_is_reported_gone() {
        let (outbox, pod) = (Outbox::default(), crate::pod::tests::bound("web", json!({"containers": []})));
        outbox.set_status(&pod, Arc::new(json!({"phase": "Failed"})));
        outbox.set_gone(&pod);
        let first = outbox.next_batch();
        assert!(matches!(first.updates[..], [StatusUpdate::Pod { .. }]), "{first:?}");
        outbox.mark_acknowledged(first);
        let second = outbox.next_batch();
        assert!(matches!(second.updates[..], [StatusUpdate::PodTerminated { .. }]), "{second:?}");
        outbox.mark_acknowledged(second);
        assert!(outbox.next_batch().updates.is_empty());
    }
}
