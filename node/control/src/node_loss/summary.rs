//! The verdict on the loss of any one node, as one line.

use std::collections::BTreeSet;

use quorate_objects::{
    kinds::{PERSISTENTVOLUMES, PODS},
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::Timestamp,
    rpc::node_loss::{LossSummary, NodeLoss, PodOutcome, WorkloadLoss},
};

use super::simulate;
use crate::scheduler::simulation::SimulatedScheduler;

/// Maximum number of nodes, unfinished pods and volumes in a cluster that gets a verdict. It takes about as long
/// as scheduling every pod once.
const MAX_OBJECTS: usize = 1500;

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
pub fn summarize(objects: &Snapshot, keeps_quorum: impl Fn(&str) -> bool, now: Timestamp) -> LossSummary {
    let pods = objects.list(&PODS).filter(|pod| !pod.object.as_pod().is_finished());
    if objects.nodes().chain(objects.list(&PERSISTENTVOLUMES)).chain(pods).nth(MAX_OBJECTS).is_some() {
        let message = format!(
            "not predicted for more than {MAX_OBJECTS} nodes, pods and volumes: run `quorate explain loss node/NAME`"
        );
        return LossSummary { survives: None, message };
    }
    let mut scheduler = SimulatedScheduler::default();
    let mut costly = Vec::new();
    for node in objects.nodes() {
        let name = node.object.name();
        let cost = Cost::from_loss(&simulate(&mut scheduler, objects, node, keeps_quorum(name), now));
        if cost != Cost::default() {
            costly.push((name, cost));
        }
    }
    // Of equal nodes, the last is the maximum, so this selects the first by name.
    let Some((name, cost)) = costly.iter().rev().max_by_key(|(_, cost)| cost) else {
        let message = "every workload would keep running without any one node".to_owned();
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
    fn from_loss(loss: &NodeLoss) -> Self {
        let stopped: BTreeSet<_> =
            loss.workloads.iter().filter(|entry| entry.stops).map(|entry| &entry.object).collect();
        let leaves_data = |entry: &&WorkloadLoss| entry.outcome == PodOutcome::MovesWithoutData;
        Self {
            loses_quorum: !loss.keeps_quorum,
            stopped_workloads: stopped.len(),
            stranded_volumes: loss.volumes.len() + loss.workloads.iter().filter(leaves_data).count(),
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
