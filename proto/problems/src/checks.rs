//! Runs all checks over a snapshot, and orders their problems.

use quorate_objects::{diagnosis::Inspector, kinds::NODES, snapshot::Snapshot};
use quorate_proto::{
    clock::Timestamp,
    rpc::problem::{Problem, Severity, Subject},
};

use crate::{
    backup, claim, deletion, ingress, local_volume, namespace_limits, node, pod_security, record, release, replicas,
    replication,
    report::{CLUSTER_KIND, Report},
    scope, service, settings, source, standby, unserved, volume,
    warnings::Warnings,
    workload,
};

/// The responding node cannot reach a leader that has a majority of the voters.
/// Manual: problems/cluster
pub const NO_QUORUM: &str = "NoQuorum";

/// The responding node is in a [safe mode](recovery.md#crashes) in which it does not check objects for problems, so its
/// list is incomplete. Every user sees this problem.
/// Manual: problems/cluster
pub const OBJECTS_UNCHECKED: &str = "ObjectsUnchecked";

/// Returns the problems that the objects of a snapshot show, in the order of [`sort`]. It does not
/// look inside certificates, which [`crate::certificate::find`] does.
#[must_use]
pub fn find(snapshot: &Snapshot, now: Timestamp) -> Vec<Problem> {
    let inspector = Inspector::for_everyone(snapshot, now);
    let mut report = Report::new(now);
    node::report(inspector, &mut report);
    let warnings = Warnings::collect(snapshot, now);
    workload::report(inspector, &warnings, &mut report);
    replicas::report(inspector, &mut report);
    release::report(inspector, &mut report);
    source::report(inspector, &mut report);
    claim::report(inspector, &mut report);
    record::report(inspector, &mut report);
    backup::report(inspector, &mut report);
    local_volume::report(inspector, &warnings, &mut report);
    standby::report(inspector, &mut report);
    replication::report(inspector, &mut report);
    volume::report(inspector, &mut report);
    service::report(inspector, &mut report);
    ingress::report(inspector, &mut report);
    unserved::report(snapshot, &mut report);
    namespace_limits::report(inspector, &mut report);
    pod_security::report(inspector, &mut report);
    settings::report(inspector, &mut report);
    deletion::report(inspector, &mut report);
    report.redact(snapshot);
    let mut problems = report.into_problems();
    for problem in &mut problems {
        scope::assign(snapshot, problem);
    }
    sort(&mut problems);
    problems
}

/// Sorts a lost quorum first, then the problems of the cluster and of nodes, which often cause the
/// rest. Within each group, errors precede warnings.
pub fn sort(problems: &mut [Problem]) {
    problems.sort_by_cached_key(|problem| SortKey {
        group: Group::of(problem),
        severity: problem.severity,
        namespace: problem.object.namespace.clone(),
        object: problem.object.clone(),
        reason: problem.reason.clone(),
    });
}

/// Compared in field order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SortKey {
    group: Group,
    severity: Severity,
    namespace: Option<String>,
    object: Subject,
    reason: String,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    Quorum,
    Cluster,
    Node,
    Other,
}

impl Group {
    fn of(problem: &Problem) -> Self {
        let Subject { kind, namespace, .. } = &problem.object;
        if problem.reason == NO_QUORUM {
            Self::Quorum
        } else if namespace.is_some() {
            Self::Other
        } else if kind == CLUSTER_KIND {
            Self::Cluster
        } else if *kind == NODES.kind {
            Self::Node
        } else {
            Self::Other
        }
    }
}
