//! Prometheus metrics of the agent, under the kubelet's names.
//!
//! Invariant: a series that names a pod exists only as long as that pod's [`PodMetrics`].

use std::{collections::BTreeSet, sync::LazyLock, time::Duration};

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::Registry,
};
use quorate_proto::clock::Instant;
use quorate_runtime::{Container, PodRef, ProbeResult, Role, RunState, RuntimeError};

/// The buckets of all durations, from a container listing to a slow image pull.
const BUCKETS: [f64; 13] = [0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 120.0, 600.0];

type Label = (&'static str, &'static str);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, EncodeLabelSet)]
struct ProbeLabels {
    container: String,
    namespace: String,
    pod: String,
    pod_uid: String,
    probe_type: &'static str,
    result: &'static str,
}

static PROBES: LazyLock<Family<ProbeLabels, Counter>> = LazyLock::new(Family::default);
static RUNNING_PODS: LazyLock<Gauge> = LazyLock::new(Gauge::default);
static CONTAINERS: LazyLock<Family<[Label; 1], Gauge>> = LazyLock::new(Family::default);
/// A gauge, because the kubelet's counter lacks the suffix that the library gives to counters.
static EVICTIONS: LazyLock<Family<[Label; 1], Gauge>> = LazyLock::new(Family::default);
static LISTINGS: LazyLock<Histogram> = LazyLock::new(histogram);
static POD_STARTS: LazyLock<Histogram> = LazyLock::new(histogram);
static POD_WORK: LazyLock<Family<[Label; 1], Histogram>> = LazyLock::new(histograms);
static OPERATIONS: LazyLock<Family<[Label; 1], Counter>> = LazyLock::new(Family::default);
static OPERATION_ERRORS: LazyLock<Family<[Label; 1], Counter>> = LazyLock::new(Family::default);
static OPERATION_DURATIONS: LazyLock<Family<[Label; 1], Histogram>> = LazyLock::new(histograms);
static STORAGE_DURATIONS: LazyLock<Family<[Label; 2], Histogram>> = LazyLock::new(histograms);
static IMAGE_BYTES: LazyLock<Counter> = LazyLock::new(Counter::default);

fn histogram() -> Histogram {
    Histogram::new(BUCKETS)
}

fn histograms<const N: usize>() -> Family<[Label; N], Histogram> {
    Family::new_with_constructor(histogram as fn() -> Histogram)
}

/// The series of one pod. They are removed when it is dropped.
#[derive(Default)]
pub(crate) struct PodMetrics {
    probes: BTreeSet<ProbeLabels>,
    /// The time at which this agent first found the pod pending.
    pending_since: Option<Instant>,
}

impl PodMetrics {
    /// Counts the result of a probe. An error means that it could not be run.
    pub(crate) fn record_probe(
        &mut self,
        pod: &PodRef,
        container: &str,
        probe_type: &'static str,
        result: &Result<ProbeResult, RuntimeError>,
    ) {
        let result = match result {
            Ok(Ok(_)) => "successful",
            Ok(Err(_)) => "failed",
            Err(_) => "unknown",
        };
        let labels = ProbeLabels {
            container: container.to_owned(),
            namespace: pod.namespace.clone(),
            pod: pod.name.clone(),
            pod_uid: pod.uid.clone(),
            probe_type,
            result,
        };
        PROBES.get_or_create(&labels).inc();
        self.probes.insert(labels);
    }

    /// Records the time that the pod took to start. A pod that ran before this agent has none.
    pub(crate) fn record_phase(&mut self, phase: &str, now: Instant) {
        if phase == "Pending" {
            self.pending_since.get_or_insert(now);
        } else if let Some(since) = self.pending_since.take().filter(|_| phase == "Running") {
            POD_STARTS.observe(now.since(since).as_secs_f64());
        }
    }
}

impl Drop for PodMetrics {
    fn drop(&mut self) {
        for labels in &self.probes {
            PROBES.remove(labels);
        }
    }
}

/// Records a listing of the runtime's containers, of which those of `node` are counted.
pub(crate) fn record_listing(containers: &[Container], node: &str, elapsed: Duration) {
    LISTINGS.observe(elapsed.as_secs_f64());
    let (mut pods, mut created, mut running, mut exited) = (0_i64, 0_i64, 0_i64, 0_i64);
    for container in containers.iter().filter(|container| container.node == node) {
        match (&container.role, &container.state) {
            (Role::Sandbox, RunState::Running { .. }) => pods += 1,
            (Role::Sandbox, _) => {}
            (_, RunState::Created) => created += 1,
            (_, RunState::Running { .. }) => running += 1,
            _ => exited += 1,
        }
    }
    RUNNING_PODS.set(pods);
    for (state, count) in [("created", created), ("running", running), ("exited", exited)] {
        CONTAINERS.get_or_create(&[("container_state", state)]).set(count);
    }
}

/// Records a finished action by its name.
pub(crate) fn record_action(action: &'static str, is_success: bool, elapsed: Duration) {
    let seconds = elapsed.as_secs_f64();
    // The others wait for a hook or a grace period, which is no delay of the node.
    if !matches!(action, "post_start" | "stop") {
        POD_WORK.get_or_create(&[("operation_type", "sync")]).observe(seconds);
    }
    let operation = match action {
        "mount" => return record_storage_operation("volume_mount", is_success, seconds),
        "unmount" => return record_storage_operation("volume_unmount", is_success, seconds),
        "start_sandbox" => "run_podsandbox",
        "update_limits" => "update_container",
        "stop" => "stop_container",
        "remove" => "remove_container",
        other => other,
    };
    let labels = [("operation_type", operation)];
    OPERATIONS.get_or_create(&labels).inc();
    // The series starts at zero, so that a rate includes the first error.
    OPERATION_ERRORS.get_or_create(&labels).inc_by(u64::from(!is_success));
    OPERATION_DURATIONS.get_or_create(&labels).observe(seconds);
}

fn record_storage_operation(name: &'static str, is_success: bool, seconds: f64) {
    let status = if is_success { "success" } else { "fail-unknown" };
    STORAGE_DURATIONS.get_or_create(&[("operation_name", name), ("status", status)]).observe(seconds);
}

/// Adds `count` evictions for a signal. Zero creates the series, so that a rate includes the first.
pub(crate) fn record_evictions(signal: &'static str, count: i64) {
    EVICTIONS.get_or_create(&[("eviction_signal", signal)]).inc_by(count);
}

/// Counts bytes of an image that have arrived from a peer.
pub(crate) fn record_image_bytes(bytes: u64) {
    IMAGE_BYTES.inc_by(bytes);
}

/// Adds the agent's part of `/metrics` to `registry`.
/// Manual: metrics/daemon; rows: metrics
pub fn register_metrics(registry: &mut Registry) {
    registry.register("kubelet_running_pods", "Pods with a running sandbox", RUNNING_PODS.clone());
    registry.register("kubelet_running_containers", "Containers by state", CONTAINERS.clone());
    registry.register("kubelet_evictions", "Pods evicted for node pressure since the start", EVICTIONS.clone());
    registry.register("kubelet_pleg_relist_duration_seconds", "Time to list the containers", LISTINGS.clone());
    registry.register("kubelet_pod_start_duration_seconds", "Time from pending to running", POD_STARTS.clone());
    registry.register("kubelet_pod_worker_duration_seconds", "Time of one action for a pod", POD_WORK.clone());
    registry.register("kubelet_runtime_operations", "Actions on containers", OPERATIONS.clone());
    registry.register("kubelet_runtime_operations_errors", "Failed actions on containers", OPERATION_ERRORS.clone());
    let help = "Time of an action on a container, including image pulls and hooks";
    registry.register("kubelet_runtime_operations_duration_seconds", help, OPERATION_DURATIONS.clone());
    let help = "Time to mount or unmount the volumes of a pod";
    registry.register("storage_operation_duration_seconds", help, STORAGE_DURATIONS.clone());
    registry.register("quorate_image_received_bytes", "Bytes of images received from peers", IMAGE_BYTES.clone());
}

/// Adds the metrics of `/metrics/probes` to `registry`.
/// Manual: metrics/other; rows: metrics
pub fn register_probe_metrics(registry: &mut Registry) {
    registry.register("prober_probe", "Probes of a container by type and result", PROBES.clone());
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::prometheus_text;

    use super::*;

    /// Returns the samples of the pod `measured`. Other tests share the process's metrics.
    fn samples() -> BTreeSet<String> {
        let mut registry = Registry::default();
        register_probe_metrics(&mut registry);
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry).unwrap();
        text.lines().filter(|line| line.contains("pod=\"measured\"")).map(str::to_owned).collect()
    }

    #[test]
    fn probe_series_count_results_and_end_with_their_pod() {
        let pod = PodRef { namespace: "shop".to_owned(), name: "measured".to_owned(), uid: "1".to_owned() };
        let mut metrics = PodMetrics::default();
        metrics.record_probe(&pod, "app", "Readiness", &Ok(Ok(None)));
        metrics.record_probe(&pod, "app", "Readiness", &Ok(Ok(None)));
        metrics.record_probe(&pod, "app", "Liveness", &Err(RuntimeError::NotFound(String::new())));
        let series = r#"prober_probe_total{container="app",namespace="shop",pod="measured",pod_uid="1""#;
        let expected = [
            format!(r#"{series},probe_type="Readiness",result="successful"}} 2"#),
            format!(r#"{series},probe_type="Liveness",result="unknown"}} 1"#),
        ];
        assert_eq!(samples(), BTreeSet::from(expected));
        drop(metrics);
        assert!(samples().is_empty());
    }
}
