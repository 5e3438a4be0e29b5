//! Pod status computation: phase, conditions and container states as `kubectl` shows them (pure).
//!
//! Invariant: the result is a merge patch of `status` that covers every field that the agent owns.
//! Equal inputs give equal patches, so an unchanged status is neither recomputed nor reported. A
//! finished pod keeps its status permanently.

mod conditions;
mod container;
pub(crate) mod event;
pub(crate) mod inputs;
pub(crate) mod local_endpoints;
mod phase;
mod previous;
pub(crate) mod reporter;
pub(crate) mod runtime_health;

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    net::Ipv4Addr,
    sync::Arc,
};

use quorate_objects::{accessors::PodStatus, pod::resources::QosClass};
use quorate_proto::clock::{Timestamp, rfc3339};
use serde_json::{Map, Value, json};

use self::phase::{ContainerTally, Phase};
pub(crate) use self::previous::{
    last_image, last_terminated_id, next_attempt, running_id, start_time, terminated_status,
};
use quorate_runtime::Container;

use crate::{
    Ipv6Config,
    pod::{
        BoundPod, Stage,
        cgroup_limits::MachineCapacity,
        observed::{current_sandbox, pod_ip},
    },
    status::inputs::{ContainerReadiness, SentSignal, Termination, Waiting},
};

/// The inputs of a pod's status. The previous status and the wall clock are excluded, because they
/// only date transitions.
#[derive(Clone, Copy)]
pub(crate) struct StatusInputs<'a> {
    pub(crate) bound: &'a BoundPod,
    /// The pod's observed containers.
    pub(crate) observed: &'a [&'a Container],
    /// The containers' readiness, in start order.
    pub(crate) readiness: &'a [ContainerReadiness],
    /// Waiting reasons of the containers that are not running.
    pub(crate) waiting: &'a BTreeMap<String, Waiting>,
    /// The reason for which the agent terminated the pod, if it did.
    pub(crate) termination: Option<&'a Termination>,
    /// Whether the pod is deleted and its containers have stopped, so that this status is the last.
    pub(crate) has_stopped: bool,
    /// The result of the last request for a signal.
    pub(crate) signal: Option<&'a SentSignal>,
    /// The ID of the first sandbox that this agent has seen run.
    pub(crate) first_sandbox: Option<&'a str>,
    /// The node's address.
    pub(crate) host: Ipv4Addr,
    pub(crate) ipv6: Ipv6Config,
    pub(crate) machine: MachineCapacity,
    /// Scheme of the runtime's container IDs, such as `docker`.
    pub(crate) scheme: &'a str,
}

impl StatusInputs<'_> {
    /// Hashes the inputs, to detect whether the status must be recomputed.
    fn fingerprint(self) -> u64 {
        // Destructured without `..` so that a new field cannot be forgotten.
        let Self {
            bound,
            observed,
            readiness,
            waiting,
            termination,
            has_stopped,
            signal,
            first_sandbox,
            host,
            ipv6,
            machine,
            scheme,
        } = self;
        let mut hasher = DefaultHasher::new();
        (bound.version(), observed, readiness, waiting, termination, has_stopped, signal).hash(&mut hasher);
        (first_sandbox, host, ipv6, machine, scheme).hash(&mut hasher);
        hasher.finish()
    }
}

/// A computed pod status.
#[derive(Debug, Clone)]
pub(crate) struct ReportedStatus {
    pub(crate) patch: Arc<Value>,
    /// The patch's pod IP and readiness, which every pass reads for every pod.
    pub(crate) address: Option<Ipv4Addr>,
    pub(crate) ready: bool,
    /// Fingerprint of the inputs.
    inputs_fingerprint: u64,
}

fn is_final(status: &Value) -> bool {
    matches!(PodStatus::new(status).phase(), Some("Succeeded" | "Failed"))
}

/// Returns a pod's status, reusing `last` if the inputs are unchanged.
pub(crate) fn compute(inputs: StatusInputs<'_>, last: Option<&ReportedStatus>, wall: Timestamp) -> ReportedStatus {
    let inputs_fingerprint = inputs.fingerprint();
    if let Some(last) = last.filter(|last| last.inputs_fingerprint == inputs_fingerprint) {
        return last.clone();
    }
    let patch = build(inputs, last.map(|last| &*last.patch), wall);
    let address = PodStatus::new(&patch).pod_ip().and_then(|address| address.parse().ok());
    let ready = local_endpoints::is_ready(&patch);
    ReportedStatus { patch: Arc::new(patch), address, ready, inputs_fingerprint }
}

/// Builds a status, taking timestamps from the previous one.
fn build(inputs: StatusInputs<'_>, before: Option<&Value>, wall: Timestamp) -> Value {
    let bound = inputs.bound;
    let mut init = Vec::new();
    let mut main = Vec::new();
    let mut ephemeral = Vec::new();
    let mut tally = ContainerTally::default();
    for ((container, stage), readiness) in bound.containers().zip(inputs.readiness) {
        let report = container::report(inputs, container, stage, *readiness, before);
        tally.add(bound, &container.name, stage, report.progress);
        match stage {
            Stage::Init | Stage::Sidecar => init.push(report.status),
            Stage::Main => main.push(report.status),
            Stage::Ephemeral => ephemeral.push(report.status),
        }
    }

    let termination = inputs.termination;
    let phase = match termination {
        Some(_) => Phase::Failed,
        None if inputs.has_stopped => tally.phase_after_deletion(),
        None => tally.phase(),
    };
    if inputs.has_stopped && tally.is_initialized() {
        main.iter_mut().for_each(container::end_waiting);
    }
    let mut status = Map::new();
    status.insert("phase".to_owned(), json!(phase.as_str()));
    // A null clears the reason and message that the leader set while this node was unreachable.
    status.insert("reason".to_owned(), json!(termination.map(|termination| termination.reason)));
    status.insert("message".to_owned(), json!(termination.map(|termination| &termination.message)));
    status.insert("conditions".to_owned(), conditions::build(inputs, &tally, phase, before, wall));
    insert_addresses(&mut status, inputs);
    let start = start_time(bound, before).map_or_else(|| rfc3339(wall), str::to_owned);
    status.insert("startTime".to_owned(), json!(start));
    if let Some(generation) = observed_generation(bound) {
        status.insert("observedGeneration".to_owned(), json!(generation));
    }
    status.insert("qosClass".to_owned(), json!(QosClass::from_pod_spec(&bound.spec).name()));
    if !init.is_empty() {
        status.insert("initContainerStatuses".to_owned(), Value::Array(init));
    }
    if !ephemeral.is_empty() {
        status.insert("ephemeralContainerStatuses".to_owned(), Value::Array(ephemeral));
    }
    status.insert("containerStatuses".to_owned(), Value::Array(main));
    Value::Object(status)
}

/// Sets `hostIP` and `podIP`, and the lists `hostIPs` and `podIPs` with one address per family.
fn insert_addresses(status: &mut Map<String, Value>, inputs: StatusInputs<'_>) {
    let host = inputs.host.to_string();
    let pod = pod_ip(inputs.bound, current_sandbox(inputs.observed), &host);
    for (field, address) in [("hostIP", &host), ("podIP", &pod)] {
        let addresses = inputs.ipv6.addresses(address, &host);
        // A finished pod has released its address. The patch omits the fields, so it keeps showing
        // the last one.
        let Some(primary) = addresses.first() else { continue };
        status.insert(field.to_owned(), json!(primary));
        status.insert(format!("{field}s"), addresses.iter().map(|ip| json!({ "ip": ip })).collect());
    }
}

/// Returns the pod's `observedGeneration`, if it should have one.
fn observed_generation(bound: &BoundPod) -> Option<i64> {
    let has_started = bound.status.get("startTime").is_some();
    let has_field = bound.status.get("observedGeneration").is_some();
    // A pod that an earlier release started keeps its status, so that an upgrade writes nothing.
    if has_started && !has_field {
        return None;
    }
    bound.metadata.generation
}

#[cfg(test)]
mod tests;
