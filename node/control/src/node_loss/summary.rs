//! The verdict on the loss of any one node, as one line.

use std::collections::BTreeSet;

use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, snapshot::Snapshot};
use quorate_proto::rpc::node_loss::{LossSummary, NodeLoss, PodOutcome, VolumeLoss, WorkloadLoss};
use quorate_storage::standby::Standby;

use super::{Stage, simulate};
use crate::ReconcileContext;

/// Maximum product of the nodes and the objects in a cluster that gets a verdict. For each node, the controllers
/// pass over all objects.
const MAX_WORK: usize = 20_000;

/// What the loss of a node costs. Higher is worse, and fields are compared in order.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    loses_quorum: bool,
    stopped_workloads: usize,
    /// The claims, and the workloads' host paths, that stay behind.
    stranded_volumes: usize,
}

/// Predicts the loss of each node, and describes the worst. `keeps_quorum` is asked with each node's name.
#[must_use]
pub fn summarize(
    objects: &Snapshot,
    keeps_quorum: impl Fn(&str) -> bool,
    context: &ReconcileContext<'_>,
) -> LossSummary {
    let stage = Stage::new(objects);
    if stage.objects.all().nth(MAX_WORK / objects.nodes().count().max(1)).is_some() {
        let message = "not predicted for a cluster of this size: run `quorate explain loss node/NAME`".to_owned();
        return LossSummary { survives: None, message };
    }
    let mut costly = Vec::new();
    for node in objects.nodes() {
        let name = node.object.name();
        let cost = Cost::from_loss(objects, &simulate(&stage, node, keeps_quorum(name), context));
        if cost != Cost::default() {
            costly.push((name, cost));
        }
    }
    // Of equal nodes, the last is the maximum, so this selects the first by name.
    let Some((name, cost)) = costly.iter().rev().max_by_key(|(_, cost)| cost) else {
        let armed = Standby::readable(objects).filter(|(_, standby)| standby.is_armed());
        let message = match armed.filter_map(|(_, standby)| standby.failover_seconds).max() {
            Some(seconds) => format!(
                "every workload would run without any one node; one with a standby would be back after {seconds} s and its \
                 own start, without its last seconds of writes"
            ),
            None => "every workload would keep running without any one node".to_owned(),
        };
        return LossSummary { survives: Some(true), message };
    };
    let others = match costly.len() - 1 {
        0 => String::new(),
        more => format!(" ({} at risk)", count(more, "more node")),
    };
    let message = format!("losing {name} would {}{others}: run `quorate explain loss node/{name}`", cost.describe());
    LossSummary { survives: Some(false), message }
}

impl Cost {
    fn from_loss(objects: &Snapshot, loss: &NodeLoss) -> Self {
        let stopped: BTreeSet<_> =
            loss.workloads.iter().filter(|entry| entry.stops).map(|entry| &entry.object).collect();
        let leaves_data = |entry: &&WorkloadLoss| {
            let is_counted = loss.volumes.iter().any(|volume| volume.object == entry.object);
            entry.outcome == PodOutcome::MovesWithoutData && !is_counted
        };
        let has_standby = |volume: &VolumeLoss| {
            let claim = objects.find(&PERSISTENTVOLUMECLAIMS, volume.object.namespace.as_deref(), &volume.object.name);
            let claim = claim.filter(|_| volume.object.kind == PERSISTENTVOLUMECLAIMS.kind);
            claim.and_then(|claim| Standby::of_claim(objects, &claim.object)).is_some_and(|it| it.report.has_copy)
        };
        let only_copies = loss.volumes.iter().filter(|volume| !has_standby(volume)).count();
        Self {
            loses_quorum: !loss.keeps_quorum,
            stopped_workloads: stopped.len(),
            stranded_volumes: only_copies + loss.workloads.iter().filter(leaves_data).count(),
        }
    }

    fn describe(&self) -> String {
        let mut effects = Vec::new();
        if self.loses_quorum {
            effects.push("block writes".to_owned());
        }
        if self.stopped_workloads > 0 {
            effects.push(format!("stop {}", count(self.stopped_workloads, "workload")));
        }
        if self.stranded_volumes > 0 {
            effects.push(format!("take the only copy of {}", count(self.stranded_volumes, "volume")));
        }
        effects.join(" and ")
    }
}

fn count(number: usize, noun: &str) -> String {
    if number == 1 { format!("1 {noun}") } else { format!("{number} {noun}s") }
}
