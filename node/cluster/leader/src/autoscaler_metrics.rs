//! Metrics collection for horizontal pod autoscalers.
//!
//! The leader reads container usage, and then samples each autoscaler in a task of its own: it reads
//! the target's scale, asks the metrics adapters, and records a recommendation.
//!
//! Invariant: nothing is sampled unless an autoscaler exists, and samples are never stored. A slow
//! adapter or webhook delays only the autoscalers that use it.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use quorate_apiserver::AutoscalerClient;
use quorate_control::{Recommendations, Sample, SamplePlan, UsageByPod};
use quorate_metrics::MetricsReader;
use quorate_objects::{kinds::HORIZONTALPODAUTOSCALERS, snapshot::Snapshot};
use quorate_policy::workload::autoscaler::{MetricAnswer, MetricQuery};
use quorate_proto::{clock::Clock, kv::key::Key, rpc::metrics::Meter};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Task, wait_until};
use tokio::sync::watch;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::Instrument as _;

use crate::trigger::Trigger;

/// Sampling interval, as in Kubernetes.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(15);

/// The samples in progress, by autoscaler. Dropping one cancels its requests.
type Running = BTreeMap<Key, AbortOnDropHandle<()>>;

/// The task that collects metrics for autoscalers.
pub(crate) struct AutoscalerMetrics {
    /// Reaches metrics adapters and `scale` subresources.
    pub client: AutoscalerClient,
    /// Runs the samples.
    pub tasks: TaskTracker,
    /// Reads container resource usage.
    pub metrics: MetricsReader,
    /// Source of the autoscaler objects.
    pub snapshots: Snapshots,
    /// Publishes recommendations to the controllers.
    pub recommended: watch::Sender<Arc<Recommendations>>,
    /// Wakes the controllers.
    pub trigger: Trigger,
    /// Time source.
    pub clock: Arc<dyn Clock>,
}

struct Sampling {
    metrics: Arc<AutoscalerMetrics>,
    snapshots: Snapshots,
    /// `None` while there is no autoscaler.
    meter: Option<Meter>,
    running: Running,
}

impl Task for Sampling {
    /// Each node that is down takes its timeout.
    const STALL_TIMEOUT: Duration = Duration::from_mins(10);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        if self.meter.is_some() {
            return std::future::pending().await;
        }
        wait_until(&mut self.snapshots, has_autoscalers).await
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        if !has_autoscalers(&self.metrics.snapshot()) {
            self.meter = None;
            self.running.clear();
            self.metrics.recommended.send_replace(Arc::default());
            return Ok(Next::OnWork);
        }
        // Usage is the difference between two readings, so the first is only a baseline.
        let has_baseline = self.meter.is_some();
        let readings = self.metrics.metrics.read_all().await;
        let usage = self.meter.get_or_insert_default().record(readings);
        if has_baseline {
            self.metrics.start_samples(&mut self.running, &Arc::new(UsageByPod::new(usage)));
        }
        Ok(Next::After(SAMPLE_INTERVAL))
    }
}

impl AutoscalerMetrics {
    /// Returns the task that collects metrics whenever an autoscaler exists.
    pub(crate) fn into_task(self) -> impl Task {
        Sampling { snapshots: self.snapshots.clone(), metrics: Arc::new(self), meter: None, running: Running::new() }
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshots.borrow())
    }

    /// Starts a sample of each autoscaler whose previous one has ended.
    fn start_samples(self: &Arc<Self>, running: &mut Running, usage: &Arc<UsageByPod>) {
        let snapshot = self.snapshot();
        running.retain(|key, sample| !sample.is_finished() && snapshot.get(key).is_some());
        self.recommended.send_modify(|recommended| Arc::make_mut(recommended).forget_deleted(&snapshot));
        for plan in SamplePlan::all(&snapshot) {
            if let Entry::Vacant(entry) = running.entry(plan.key().clone()) {
                let sample = Box::pin(Arc::clone(self).sample(plan, Arc::clone(usage)));
                entry.insert(AbortOnDropHandle::new(self.tasks.spawn(sample.in_current_span())));
            }
        }
    }

    /// Samples one autoscaler. Failures become part of the result, which the controller reports.
    async fn sample(self: Arc<Self>, plan: SamplePlan, usage: Arc<UsageByPod>) {
        let builtin_scale = plan.builtin_scale(&self.snapshot());
        let scale = match builtin_scale {
            Some(scale) => scale,
            None => self.client.read_scale(plan.target()).await,
        };
        let queries = scale.as_ref().map(|scale| plan.queries(scale)).unwrap_or_default();
        let requests: Vec<_> = queries.into_iter().map(|query| self.ask(query)).collect();
        let answers = join_all(requests).await.into_iter().collect();
        let sample = Sample { scale, answers, usage: &usage };

        let earlier = Arc::clone(&self.recommended.borrow());
        let evaluation = plan.evaluate(&self.snapshot(), &earlier, &sample, self.clock.now(), self.clock.wall());
        let Some(mut evaluation) = evaluation else { return };
        if let Some(rescale) = evaluation.rescale() {
            let result = self.client.rescale(plan.target(), rescale).await;
            evaluation.set_rescaled(result.map(|()| self.clock.wall()));
        }
        self.recommended.send_modify(|recommended| Arc::make_mut(recommended).record(evaluation));
        self.trigger.fire();
    }

    async fn ask(&self, query: MetricQuery) -> (MetricQuery, MetricAnswer) {
        let answer = self.client.read_metric(&query).await;
        (query, answer)
    }
}

fn has_autoscalers(snapshot: &Arc<Snapshot>) -> bool {
    snapshot.list(&HORIZONTALPODAUTOSCALERS).next().is_some()
}
