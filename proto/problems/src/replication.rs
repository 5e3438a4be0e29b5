//! Checks of replicated claims: nodes that cannot keep copies, copies that are not current, and full volumes.
//!
//! Only a node can run them, because no client can read the state of the copies.

use quorate_objects::{
    diagnosis::{Finding, Inspector, enumerate},
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, STORAGECLASSES},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::rpc::{
    problem::Problem,
    volume::{CopyState, CopyStatus},
};
use quorate_storage::{
    persistent_volume,
    replicated_volume::{self, ReplicatedVolume, SUPPORT, record::Phase},
    volume_copies, volume_space,
};

use crate::report::{Report, SHORT_GRACE, START_GRACE};

/// The claim asks for a replicated volume, but fewer than two nodes meet the [requirements of
/// replication](volumes.md#replicated-volumes).
/// Manual: problems/volumes; grace: {SHORT_GRACE:seconds} for a new claim
const UNSUPPORTED: &str = "ReplicationUnsupported";
/// No node serves the claim's replicated volume. This problem also appears while the volume switches or fails over to
/// its other node.
/// Manual: problems/volumes; grace: {START_GRACE:seconds} for a new volume
const UNAVAILABLE: &str = "VolumeUnavailable";
/// One of the two copies of the replicated volume is not current, so the volume cannot fail over.
/// Manual: problems/volumes; grace: {START_GRACE:seconds} for a new volume
const DEGRADED: &str = "VolumeDegraded";
/// A node with a copy of the replicated volume is unreachable or lost, and no other node can take its place.
/// Manual: problems/volumes; grace: {START_GRACE:seconds} for a new volume
const NO_SPARE: &str = "NoSpareNode";
/// The replicated volume cannot grow to its requested size yet. Both of its nodes must be up, and must have the free
/// space.
/// Manual: problems/volumes; grace: {START_GRACE:seconds} for a new volume
const NOT_EXPANDED: &str = "VolumeNotExpanded";
/// One of the copies of the replicated volume is waiting for something, which the cause names.
/// Manual: problems/volumes; grace: {START_GRACE:seconds} for a new volume
const WAITING: &str = "VolumeWaiting";
/// The replicated volume is at least {NEARLY_FULL_PERCENT}% full. The warning ends when the usage falls below
/// {RELIEVED_PERCENT}%.
/// Manual: problems/volumes
const NEARLY_FULL: &str = "VolumeNearlyFull";

/// Returns whether a problem is about the replication of a claim.
#[must_use]
pub fn is_about(problem: &Problem, namespace: Option<&str>, claim: &str) -> bool {
    let reasons = [UNSUPPORTED, UNAVAILABLE, DEGRADED, NO_SPARE, NOT_EXPANDED, WAITING, NEARLY_FULL];
    let is_of_claim = problem.object.namespace.as_deref() == namespace && problem.object.name == claim;
    is_of_claim && reasons.contains(&problem.reason.as_str())
}

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    let snapshot = inspector.snapshot;
    for stored in snapshot.list(&PERSISTENTVOLUMECLAIMS) {
        let claim = stored.object.unparsed();
        if claim.is_terminating() {
            continue;
        }
        let Some(name) = claim.as_claim().bound_volume() else {
            report.add(&claim, check_support(snapshot, &claim));
            continue;
        };
        let Some(volume) = snapshot.find(&PERSISTENTVOLUMES, None, name).map(|stored| &stored.object) else { continue };
        let Ok(Some((_, state))) = ReplicatedVolume::of(snapshot, volume) else { continue };
        // A claim can name the volume of another namespace, whose state it must not reveal.
        if !persistent_volume::is_bound_to(volume, &claim) {
            continue;
        }
        report.add(&claim, check_usage(&claim, volume, &state));
        let findings = check_copies(snapshot, &claim, &state);
        report.add(&claim, findings.into_iter().map(|finding| finding.tolerated(volume.creation_time(), START_GRACE)));
    }
}

/// Checks that two nodes can keep the copies of an unbound claim.
fn check_support(snapshot: &Snapshot, claim: &Object) -> Option<Finding> {
    let class: &Stored = match claim.as_storage().class_name() {
        Some(name) => &**snapshot.find(&STORAGECLASSES, None, name)?,
        None => persistent_volume::default_class(snapshot)?,
    };
    if !persistent_volume::is_replicated_class(&class.object) {
        return None;
    }
    let nodes = || snapshot.nodes().map(|stored| &stored.object);
    let supported = nodes().filter(|node| replicated_volume::is_supported(node)).count();
    if supported >= 2 {
        return None;
    }
    let lacks = nodes().filter(|node| !replicated_volume::is_supported(node));
    let lacks = enumerate(lacks.filter_map(|node| Some(format!("{}: {}", node.name(), node.annotation(SUPPORT)?))));
    let details = if lacks.is_empty() { lacks } else { format!(" ({lacks})") };
    let cause = format!("it needs two nodes that support replication, and the cluster has {supported}{details}");
    let finding = Finding::error(UNSUPPORTED, cause).hint("`quorate doctor` on a node says what to install");
    Some(finding.tolerated(claim.creation_time(), SHORT_GRACE))
}

/// Warns of a volume that is nearly full. Its node reports the usage only then.
fn check_usage(claim: &Object, volume: &Object, state: &ReplicatedVolume) -> Option<Finding> {
    let used = volume_space::used_bytes(volume)?.div_ceil(1 << 20);
    let size = state.record.capacity_bytes >> 20;
    let cause = format!("its volume of {size}Mi is nearly full: files use about {used}Mi");
    let command = format!("quorate edit pvc {} -n {}", claim.name(), claim.namespace().unwrap_or_default());
    let hint = format!("grow it by raising the request with `{command}`, or delete data");
    Some(Finding::warning(NEARLY_FULL, cause).hint(hint))
}

fn check_copies(snapshot: &Snapshot, claim: &Object, volume: &ReplicatedVolume) -> Vec<Finding> {
    let copies = volume_copies::describe(snapshot, volume);
    let states = copies.iter().map(ToString::to_string).collect::<Vec<_>>().join(", and ");
    if !copies.iter().any(|copy| copy.is_serving) {
        let finding = Finding::error(UNAVAILABLE, format!("no node serves its volume: {states}"));
        return vec![finding.hint(recovery_hint(claim, volume, &copies))];
    }

    let mut findings = Vec::new();
    let is_degraded = copies.iter().any(|copy| !copy.state.is_current());
    let is_waiting = copies.iter().any(|copy| copy.waiting.is_some());
    if is_degraded {
        findings.push(Finding::warning(DEGRADED, format!("its volume cannot fail over: {states}")));
        findings.extend(check_spare(snapshot, volume, &copies));
    }
    // A capacity of 0 belongs to a new volume, whose size has not been recorded yet.
    let is_growing = (1..volume.record.size_bytes).contains(&volume.record.capacity_bytes);
    if is_growing && (is_degraded || is_waiting) {
        let cause = format!("its volume cannot grow to {}Mi yet: {states}", volume.record.size_bytes >> 20);
        findings.push(Finding::warning(NOT_EXPANDED, cause).hint("both nodes must be up, and have the free space"));
    }
    if findings.is_empty() && is_waiting {
        findings.push(Finding::warning(WAITING, states));
    }
    findings
}

/// Checks that a copy whose node is away can be replaced.
fn check_spare(snapshot: &Snapshot, volume: &ReplicatedVolume, copies: &[CopyStatus]) -> Option<Finding> {
    let away = copies.iter().find(|copy| matches!(copy.state, CopyState::Unreachable | CopyState::Lost))?;
    let is_spare = |node: &Object| {
        let is_cordoned = node.as_node().spec().unschedulable();
        let is_usable = replicated_volume::is_supported(node) && node.as_node().is_ready() && !is_cordoned;
        is_usable && volume.record.replica(node.name()).is_none()
    };
    if volume.record.replacement.is_some() || snapshot.nodes().any(|stored| is_spare(&stored.object)) {
        return None;
    }
    let cause = format!("no other node can take the place of node {} for its second copy", away.node);
    Some(Finding::warning(NO_SPARE, cause).hint("bring that node back, or add a node that supports replication"))
}

fn recovery_hint(claim: &Object, volume: &ReplicatedVolume, copies: &[CopyStatus]) -> String {
    let is_away = |copy: &CopyStatus| matches!(copy.state, CopyState::Unreachable | CopyState::Lost);
    let survivor = copies.iter().find(|copy| copy.state == CopyState::Behind);
    match (copies.iter().find(|copy| is_away(copy)), survivor) {
        (Some(away), Some(survivor)) if volume.record.phase != Phase::Unformatted => format!(
            "bring back node {}; if it is gone for good, `quorate volume promote {} {} -n {}` says what the other \
             copy may lack",
            away.node,
            claim.name(),
            survivor.node,
            claim.namespace().unwrap_or_default()
        ),
        _ => "a switch or a failover ends by itself; if this lasts, run `quorate doctor` on both nodes".to_owned(),
    }
}
