//! The outcome of a workload: whether it has its pods, and keeps them.
//!
//! Every pod that exists has checks of its own. This covers the pods that are missing, whatever the cause.

use std::collections::BTreeMap;

use quorate_objects::{
    diagnosis::{Finding, Inspector, explain_command},
    kinds::{DAEMONSETS, DEPLOYMENTS, PODS, REPLICASETS, REPLICATIONCONTROLLERS, STATEFULSETS},
    object::Object,
};
use quorate_proto::{
    clock::{Timestamp, is_from_the_future},
    rpc::problem::Subject,
};

use crate::{
    pod,
    report::{Report, changed, condition, parse_time, seconds_between, subject},
    workload::{desired_pods, top_controller},
};

/// Seconds for which a workload may lack a pod after one has failed.
const REPLACEMENT_GRACE: i64 = 30;

/// Seconds for which a Deployment may lack pods without any known cause.
const UNEXPLAINED_GRACE: i64 = 90;

/// Seconds for which the failure of a pod counts as recent.
const LOSS_WINDOW: i64 = 900;

/// The number of recent failures from which a workload keeps losing pods, if it also exceeds the replicas.
const REPEATED_LOSSES: usize = 3;

/// The pods of one workload.
#[derive(Default)]
struct Census<'a> {
    unfinished: u64,
    ready: u64,
    /// The pods that have failed, with the time of that.
    failed: Vec<(Timestamp, &'a Object)>,
}

/// Reports the workloads that have no other problem as severe, which would be the cause.
pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    let snapshot = inspector.snapshot;
    let mut censuses = BTreeMap::<Subject, Census<'_>>::new();
    for stored in snapshot.list(&PODS).filter(|stored| stored.object.has_controller()) {
        let census = censuses.entry(subject(top_controller(snapshot, &stored.object))).or_default();
        let pod = stored.object.as_pod();
        if !pod.is_finished() {
            census.unfinished += 1;
            census.ready += u64::from(pod.is_ready());
        } else if let Some(time) = failure_time(&stored.object) {
            census.failed.push((time, &stored.object));
        }
    }
    for kind in [&DEPLOYMENTS, &STATEFULSETS, &DAEMONSETS, &REPLICASETS, &REPLICATIONCONTROLLERS] {
        for stored in snapshot.list(kind).filter(|stored| !stored.object.is_terminating()) {
            let own = subject(&stored.object);
            if subject(top_controller(snapshot, &stored.object)) == own {
                let census = censuses.remove(&own).unwrap_or_default();
                let finding = check(&stored.object.unparsed(), census, inspector.now);
                // The more severe one sorts first.
                let finding = finding.filter(|new| report.findings_of(&own).all(|other| other.severity > new.severity));
                report.add(&stored.object, finding);
            }
        }
    }
}

/// Returns when a pod has failed, unless it has succeeded or its machine was shut down.
fn failure_time(pod: &Object) -> Option<Timestamp> {
    let status = pod.as_pod().status();
    if status.phase() != Some("Failed") || matches!(status.reason(), Some("Terminated" | "NodeShutdown")) {
        return None;
    }
    // A deleted pod fails if its process exits with the signal's code.
    if pod.is_terminating() && status.reason().is_none() {
        return None;
    }
    parse_time(status.ready_transition_time()).or_else(|| pod.creation_time())
}

fn check(workload: &Object, mut census: Census<'_>, now: Timestamp) -> Option<Finding> {
    let desired = desired_pods(workload).filter(|desired| *desired > 0)?;
    census.failed.retain(|(time, _)| !is_from_the_future(*time, now));
    census.failed.sort_by_key(|(time, _)| *time);
    let recent = &census.failed[census.failed.partition_point(|(time, _)| seconds_between(*time, now) > LOSS_WINDOW)..];
    let evidence = census.failed.last().map(|(_, last)| format!("pod {}: {}", last.name(), pod::failure(last)));
    let hint = format!("run `{}`", explain_command(workload));
    let is_losing = recent.len() >= REPEATED_LOSSES && recent.len() as u64 > desired;
    // The replacement of a pod that was refused exists for a moment, and must not interrupt the problem.
    let is_short = census.unfinished < desired || (census.ready < desired && is_losing);
    if !is_short {
        let cause = format!("{} of its pods have failed within 15 minutes, last {}", recent.len(), evidence?);
        // Within the last {LOSS_WINDOW:seconds}, at least {REPEATED_LOSSES} pods of the workload have failed or have
        // been evicted, and their number is greater than the workload's number of replicas.
        // Manual: problems/workloads
        return is_losing.then(|| Finding::warning("PodsKeepFailing", cause).hint(hint));
    }
    // An old failure does not date the shortage of a Deployment, which may be in the middle of a rollout.
    let (since, grace) = match (recent.first(), condition(workload, "Available")) {
        (Some((time, _)), _) => (*time, REPLACEMENT_GRACE),
        (None, Some(available)) if available.is_true() => return None,
        (None, Some(available)) => (changed(available)?, UNEXPLAINED_GRACE),
        (None, None) => (census.failed.last()?.0, REPLACEMENT_GRACE),
    };
    let evidence = evidence.unwrap_or_else(|| "the cause is unknown".to_owned());
    let cause = format!("{} of its {desired} pods are ready; {evidence}", census.ready);
    let new = if census.ready == 0 { Finding::error } else { Finding::warning };
    // The workload has too few pods, and no other problem explains why. This happens, for example, if a node refuses
    // the pods. The cause that is shown quotes the last pod that failed, if there is one.
    // Manual: problems/workloads; grace: {REPLACEMENT_GRACE:seconds} after a pod has failed, or
    // {UNEXPLAINED_GRACE:seconds} for a Deployment in which none has failed
    Some(new("ReplicasMissing", cause).hint(hint).since(Some(since), grace))
}
