//! Prediction of what the loss of a node would cost, for `quorate status` and `quorate explain loss`.
//!
//! In a private copy of the snapshot, the node becomes unreachable. The scheduler then places the
//! replacements of its pods one by one, so that they compete for room as they would in the cluster.
//! `replacement` says which pods get no replacement, and `stranded_data` which data stays behind.

mod replacement;
mod stranded_data;
mod summary;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
};

use quorate_objects::{
    image::{Variants, pod_images},
    kinds::{DAEMONSETS, PODS, REPLICASETS},
    object::Object,
    pod::run_state,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::Timestamp,
    rpc::{
        cluster_status::{ClusterHealth, Role},
        image::ImageName,
        node_loss::{NodeLoss, PodOutcome, WorkloadLoss},
        problem::Subject,
    },
};
use quorate_storage::volume_backup::coverage;

use self::replacement::Setback;
pub use self::summary::summarize;
use crate::{
    object::{
        edit::{Condition, set_condition},
        taint::{self, NO_EXECUTE, NO_SCHEDULE, UNREACHABLE},
    },
    scheduler::simulation::SimulatedScheduler,
};

/// Maximum number of workloads, and of volumes, in a prediction, which must fit in one frame.
const MAX_LISTED: usize = 200;

/// Returns whether the cluster would accept writes without a node.
#[must_use]
pub fn keeps_quorum(health: &ClusterHealth, node: &str) -> bool {
    let member = health.members.iter().find(|member| member.name == node);
    // The tolerance already leaves out a voter that is unreachable.
    let is_needed =
        member.is_some_and(|member| member.role != Role::Learner && member.ready.as_deref() != Some("Unknown"));
    health.tolerates.is_some_and(|spare| spare > 0 || !is_needed)
}

/// Predicts the loss of one node.
#[must_use]
pub fn predict(objects: &Snapshot, node: &Stored, keeps_quorum: bool, now: Timestamp) -> NodeLoss {
    let mut loss = simulate(&mut SimulatedScheduler::default(), objects, node, keeps_quorum, now);
    loss.omitted = loss.workloads.len().saturating_sub(MAX_LISTED) + loss.volumes.len().saturating_sub(MAX_LISTED);
    loss.workloads.truncate(MAX_LISTED);
    loss.volumes.truncate(MAX_LISTED);
    loss
}

/// A cluster that has lost a node.
struct Outage<'a> {
    scheduler: &'a mut SimulatedScheduler,
    objects: Snapshot,
    lost: &'a Object,
    /// The pods whose replacements are still to be placed. They are not in `objects`.
    unplaced: VecDeque<Stored>,
    affected: BTreeMap<Subject, AffectedWorkload>,
}

struct AffectedWorkload {
    /// Any of its pods, by which the others are found.
    pod: Object,
    outcomes: BTreeMap<PodOutcome, WorkloadLoss>,
}

fn simulate(
    scheduler: &mut SimulatedScheduler,
    objects: &Snapshot,
    node: &Stored,
    keeps_quorum: bool,
    now: Timestamp,
) -> NodeLoss {
    let lost = &node.object;
    let volumes = stranded_data::find(objects, lost, now);
    let mut outage =
        Outage { scheduler, objects: objects.clone(), lost, unplaced: VecDeque::new(), affected: BTreeMap::new() };
    outage.objects.replace(&node.key, Some(node.with_object(as_unreachable(lost, now))));

    // Read copies, so that the snapshot does not keep the parsed form of the pods.
    let mut pods: Vec<Stored> = objects.pods_on_node(lost.name()).map(|pod| pod.unparsed()).collect();
    pods.retain(|pod| is_in_service(&pod.object));
    pods.sort_by_key(|pod| (Reverse(pod.object.as_pod().spec().priority().unwrap_or(0)), pod.created));
    for pod in pods {
        // The other nodes have their own pods of a DaemonSet, so nothing is missing there.
        let is_daemon_pod = pod.object.controller().is_some_and(|owner| owner.kind == DAEMONSETS.kind);
        if is_daemon_pod && runs_elsewhere(objects, &pod.object, lost) {
            continue;
        }
        match replacement::check_after_loss(objects, &pod.object, lost, &volumes, keeps_quorum) {
            Ok(()) => {
                outage.objects.replace(&pod.key, None);
                outage.unplaced.push_back(pod);
            }
            Err(setback) => outage.record(&pod.object, None, Some(setback)),
        }
    }
    // This ends, because a pod preempts only pods of a lower priority.
    while let Some(pod) = outage.unplaced.pop_front() {
        match outage.place_replacement(&pod) {
            Ok(target) => outage.record(&pod.object, Some(target), host_path_setback(&pod.object)),
            Err(setback) => outage.record(&pod.object, None, Some(setback)),
        }
    }
    NodeLoss { node: lost.name().to_owned(), keeps_quorum, workloads: outage.into_workloads(), volumes, omitted: 0 }
}

impl Outage<'_> {
    /// Binds the replacement of a pod, and returns its node.
    fn place_replacement(&mut self, pod: &Stored) -> Result<String, Setback> {
        let mut replacement = replacement::build(&pod.object)?;
        let placed = self.scheduler.place(&self.objects, pod.with_object(replacement.clone()));
        let placement = placed.map_err(|reason| {
            let hint = "add a node that can run it, or lower its requests or relax its constraints";
            Setback::new(PodOutcome::NoRoom, reason, hint)
        })?;
        for victim in placement.victims {
            self.objects.replace(&victim.key, None);
            match replacement::check_controller(&self.objects, &victim.object) {
                Ok(()) => self.unplaced.push_back(victim),
                Err(mut setback) => {
                    setback.cause = format!("pod {} would preempt it, and {}", pod.object.name(), setback.cause);
                    self.record(&victim.object, None, Some(setback));
                }
            }
        }
        if let Some(image) = self.missing_image(&pod.object) {
            let cause = format!("no other node has the loaded image {image}");
            return Err(Setback::new(PodOutcome::NoImage, cause, "push the image to a registry, or load it again"));
        }
        replacement.set(&["spec", "nodeName"], placement.node.as_str());
        self.objects.replace(&pod.key, Some(pod.with_object(replacement)));
        Ok(placement.node)
    }

    /// Returns a loaded image of a pod that only the lost node has. Other images are assumed to be in their registries.
    fn missing_image<'p>(&self, pod: &'p Object) -> Option<&'p str> {
        let architecture = self.lost.as_node().architecture()?;
        let is_missing = |reference: &&str| {
            let name = reference.parse::<ImageName>().ok();
            let variants = name.and_then(|name| Variants::find(&name, &self.objects));
            let Some(id) = variants.as_ref().and_then(|variants| variants.id_for(architecture)) else { return false };
            let mut ready_nodes = self.objects.nodes().filter(|node| node.object.as_node().is_ready());
            // A node lists only its largest images, so the absence from all lists means nothing.
            lists_image(self.lost, id) && !ready_nodes.any(|node| lists_image(&node.object, id))
        };
        pod_images(pod.as_pod().spec()).map(|image| image.reference).find(is_missing)
    }

    fn record(&mut self, pod: &Object, destination: Option<String>, setback: Option<Setback>) {
        let object = workload_of(&self.objects, pod);
        let outcome = setback.as_ref().map_or(PodOutcome::Moves, |setback| setback.outcome);
        let (cause, hint) = setback.map(|setback| (setback.cause, setback.hint.to_owned())).unzip();
        let first = WorkloadLoss { object, outcome, pods: 0, stops: false, destinations: BTreeSet::new(), cause, hint };
        let workload = self.affected.entry(first.object.clone());
        let workload = workload.or_insert_with(|| AffectedWorkload { pod: pod.clone(), outcomes: BTreeMap::new() });
        let entry = workload.outcomes.entry(outcome).or_insert(first);
        entry.pods += 1;
        entry.destinations.extend(destination);
    }

    fn into_workloads(self) -> Vec<WorkloadLoss> {
        let mut workloads = Vec::new();
        for AffectedWorkload { pod, outcomes } in self.affected.into_values() {
            let has_replacement = outcomes.values().any(|entry| !entry.destinations.is_empty());
            let stops = !has_replacement && !runs_elsewhere(&self.objects, &pod, self.lost);
            workloads.extend(outcomes.into_values().map(|entry| WorkloadLoss { stops, ..entry }));
        }
        workloads.sort_by_key(|entry| (!entry.stops, entry.outcome));
        workloads
    }
}

/// Returns a node as the lifecycle controller leaves it once its heartbeats have stopped. It stays in the
/// snapshot, because it still counts as a topology domain.
fn as_unreachable(node: &Object, now: Timestamp) -> Object {
    let mut node = node.clone();
    set_condition(&mut node, Condition { kind: "Ready", status: "Unknown", reason: "", message: "" }, now);
    taint::add(&mut node, UNREACHABLE, NO_SCHEDULE, now);
    taint::add(&mut node, UNREACHABLE, NO_EXECUTE, now);
    // A pod that tolerates the taints would not run there either.
    node.set(&["status", "allocatable", "pods"], "0");
    node
}

/// Returns whether a pod is meant to run, and has no replacement yet.
fn is_in_service(pod: &Object) -> bool {
    pod.as_pod().is_active() && !pod.as_pod().is_displaced() && !run_state::is_stopped(pod)
}

/// Returns whether a pod's controller has a ready pod on another node than `lost`.
fn runs_elsewhere(objects: &Snapshot, pod: &Object, lost: &Object) -> bool {
    objects.siblings(&PODS, pod).iter().any(|sibling| {
        let sibling = sibling.object.as_pod();
        sibling.is_active() && sibling.is_ready() && sibling.node_name() != Some(lost.name())
    })
}

fn lists_image(node: &Object, id: &str) -> bool {
    node.as_node().status().images().any(|image| image.names().iter().any(|name| name.as_str() == Some(id)))
}

fn host_path_setback(pod: &Object) -> Option<Setback> {
    let path = coverage::written_host_path(pod.at(&["spec"])?)?;
    let cause = format!("it writes to the host path {path:.200}, which stays behind and is in no backup");
    Some(Setback::new(PodOutcome::MovesWithoutData, cause, "keep the data in a claim"))
}

/// Returns the object by which users know a pod: its Deployment, its other controller, or the pod itself.
fn workload_of(objects: &Snapshot, pod: &Object) -> Subject {
    let deployment = objects.controller_of(&REPLICASETS, pod).and_then(|set| set.object.controller());
    let (kind, name) = match deployment.or_else(|| pod.controller()) {
        Some(owner) => (owner.kind, owner.name),
        None => (pod.kind().to_owned(), pod.name().to_owned()),
    };
    Subject { kind, namespace: pod.namespace().map(str::to_owned), name }
}

#[cfg(test)]
mod tests;
