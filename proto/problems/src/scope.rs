//! The project and the service to which a problem belongs, and whether that service works.
//!
//! A service goes through many pods and reasons during one outage. Its problem therefore ends, and its silence
//! applies, by service and not by object.

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::{
    compose,
    kinds::{CONFIGMAPS, DAEMONSETS, DEPLOYMENTS, Kind, PODS, STATEFULSETS},
    object::Object,
    pod::run_state,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::Timestamp,
    rpc::problem::{Problem, Scope, Subject},
};

use crate::{
    pod,
    report::{changed, seconds_between, subject},
    workload::{CONTROLLERS, desired_pods, top_controller},
};

/// The reasons which say that a service does not serve, or not with all its pods. One often gives way to another.
const OUTAGE_REASONS: [&str; 21] = [
    "ContainerCannotStart",
    "CrashLoop",
    "DriverNotRegistered",
    "ImageUnavailable",
    "NodeUnavailable",
    "NotReady",
    "NotStarted",
    "OperationFailed",
    "PodCreationFailed",
    "PortNotAnswering",
    "PortNotListening",
    "ReleaseFailed",
    "ReplicasMissing",
    "RequestsFailing",
    "ResourceClaimNotReady",
    "RouteLost",
    "Unhealthy",
    "Unschedulable",
    "VolumeInUse",
    "VolumeNotAttached",
    "VolumeOnHold",
];

/// Seconds that a node needs to find that a ready pod's port does not serve.
const PORT_JUDGEMENT: i64 = 60;

/// Returns whether a reason says that a service does not serve.
#[must_use]
pub fn is_outage(reason: &str) -> bool {
    OUTAGE_REASONS.contains(&reason)
}

/// Adds the project and the service of its object to a problem.
pub fn assign(snapshot: &Snapshot, problem: &mut Problem) {
    let Subject { kind, namespace, name } = &problem.object;
    let stored = Kind::from_name(kind).and_then(|kind| snapshot.find(kind, namespace.as_deref(), name));
    if let Some(stored) = stored.filter(|_| namespace.is_some()) {
        let Scope { project, service, .. } = of_object(snapshot, &stored.object);
        (problem.scope.project, problem.scope.service) = (project, service);
    }
}

/// Returns the project and the service of an object.
#[must_use]
pub fn of_object(snapshot: &Snapshot, object: &Object) -> Scope {
    let mut scope = compose::scope(object);
    let is_workload = object.kind() == PODS.kind || CONTROLLERS.iter().any(|kind| kind.kind == object.kind());
    if scope.project.is_none() && is_workload {
        scope.service = Some(top_controller(snapshot, object).name().to_owned());
    }
    scope
}

/// What identifies a problem for as long as it lasts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    object: Subject,
    reason: String,
    port: Option<u16>,
    host: Option<String>,
}

impl Identity {
    /// Returns the identity of a problem. A service stands for its pods, and a project for its releases.
    #[must_use]
    pub fn of(problem: &Problem) -> Self {
        let Scope { project, service, port, host } = &problem.scope;
        let mut object = problem.object.clone();
        let lasting_name = match object.kind.as_str() {
            kind if kind == PODS.kind => service.as_ref(),
            kind if kind == CONFIGMAPS.kind => project.as_ref(),
            _ => None,
        };
        if let Some(name) = lasting_name {
            object.name = format!("{}/{name}", project.as_deref().unwrap_or_default());
        }
        Self { object, reason: problem.reason.clone(), port: *port, host: host.clone() }
    }
}

/// Without a readiness probe, a pod is ready as soon as it runs, and only its node can tell whether it serves.
fn is_known_to_work(pod: &Object, now: Timestamp) -> bool {
    let has_probe = pod.as_pod().spec().all_containers().any(|container| container.readiness_probe().is_some());
    let ready_since = pod.as_pod().status().condition("Ready").and_then(changed);
    let is_unproven = ready_since.is_some_and(|since| (0..PORT_JUDGEMENT).contains(&seconds_between(since, now)));
    pod::is_done(pod) || (pod.as_pod().is_ready() && (has_probe || !is_unproven))
}

/// The services that are not known to work, by namespace.
#[derive(Debug, Default)]
pub struct Outages(BTreeMap<String, BTreeSet<Scope>>);

impl Outages {
    /// Finds the services that lack a working pod, however briefly, or that have one of `problems`.
    #[must_use]
    pub fn find(snapshot: &Snapshot, problems: &[Problem], now: Timestamp) -> Self {
        let mut outages = Self::default();
        for problem in problems.iter().filter(|problem| is_outage(&problem.reason)) {
            outages.add(problem.object.namespace.as_deref(), problem.scope.clone());
        }
        let mut working = BTreeMap::<Subject, u64>::new();
        for pod in snapshot.list(&PODS).map(|stored| &stored.object) {
            if is_known_to_work(&pod.unparsed(), now) {
                *working.entry(subject(top_controller(snapshot, pod))).or_default() += 1;
            }
        }
        for stored in [&DEPLOYMENTS, &STATEFULSETS, &DAEMONSETS].into_iter().flat_map(|kind| snapshot.list(kind)) {
            let workload = stored.object.unparsed();
            let is_short = desired_pods(&workload) > Some(working.get(&subject(&workload)).copied().unwrap_or(0));
            if is_short && !workload.is_terminating() && workload.annotation(run_state::STOPPED).is_none() {
                outages.add(workload.namespace(), of_object(snapshot, &workload));
            }
        }
        outages
    }

    fn add(&mut self, namespace: Option<&str>, scope: Scope) {
        self.0.entry(namespace.unwrap_or_default().to_owned()).or_default().insert(scope);
    }

    /// Forgets the service of a problem that is silenced, so that its receivers hear of an end.
    pub fn excuse(&mut self, silenced: &Problem) {
        if let Some(scopes) = silenced.object.namespace.as_ref().and_then(|namespace| self.0.get_mut(namespace)) {
            scopes.remove(&silenced.scope);
        }
    }

    /// Returns whether a problem that is no longer listed goes on under another reason, or under none yet.
    #[must_use]
    pub fn continues(&self, problem: &Problem) -> bool {
        let own = &problem.scope;
        let is_same = |outage: &Scope| {
            let is_service = own.service.is_some() && outage.service == own.service;
            let is_in_project = own.service.is_none() && own.project.is_some() && outage.service.is_some();
            let is_other_port = own.port.is_some() && outage.port.is_some() && own.port != outage.port;
            let is_other_host = own.host.is_some() && outage.host.is_some() && own.host != outage.host;
            outage.project == own.project && (is_service || is_in_project) && !is_other_port && !is_other_host
        };
        let scopes = problem.object.namespace.as_ref().and_then(|namespace| self.0.get(namespace));
        is_outage(&problem.reason) && scopes.is_some_and(|scopes| scopes.iter().any(is_same))
    }
}
