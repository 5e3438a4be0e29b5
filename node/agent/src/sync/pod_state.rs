//! What the agent remembers of a pod between two passes: attempts, back-off, health, volumes (pure).
//!
//! All of it may be lost: a restarted agent finds its containers by their labels and forgets only how long to wait.
//!
//! Invariant: what is remembered of a container belongs to one id; another container of the same name starts without it.

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::k8s::api::core::v1 as core;
use quorate_proto::clock::{Instant, Timestamp};
use serde_json::Value;

use crate::{
    pod::{BoundPod, cgroup_limits::Limits, lifecycle_hook},
    probe::Health,
    runtime::{Container, Role, State},
    status::{self, Told, local_endpoints::is_ready},
    sync::backoff::Backoff,
};

/// Why something waits, in Kubernetes' words.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Waiting {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Waiting {
    pub(crate) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

/// Why a pod is over although its containers have not ended: they are stopped, and never started again.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Ending {
    /// In Kubernetes' words: `Evicted`, `DeadlineExceeded`.
    pub(crate) reason: &'static str,
    pub(crate) message: String,
    /// What its containers get to stop; `None`: what the pod says.
    pub(crate) grace: Option<Duration>,
}

/// A container that is to be killed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Condemned {
    pub(crate) id: String,
    pub(crate) why: String,
    /// What it gets to stop; `None`: what its pod gets.
    pub(crate) grace: Option<Duration>,
}

/// Of one container of a pod.
#[derive(Debug, Clone, Default)]
pub(crate) struct ContainerMemory {
    /// The container that ended last, and when that was noticed.
    pub(crate) exited: Option<(String, Instant)>,
    /// Restarts after it ended.
    pub(crate) restarts: Backoff,
    /// Failures to start it: its image, its settings.
    pub(crate) failures: Backoff,
    /// Why it could not be started; it is tried again.
    pub(crate) trouble: Option<Waiting>,
    /// The container of this id has begun: the hook for its start is done.
    pub(crate) begun: Option<String>,
    /// What the container of this id was last told that it may use.
    pub(crate) limited: Option<(String, Limits)>,
    /// How the container of this id is.
    pub(crate) health: Option<(String, Health)>,
    /// The container that is to be killed.
    pub(crate) condemned: Option<Condemned>,
    /// The container of this id was to be stopped so that another one comes after it.
    pub(crate) replaced: Option<String>,
}

/// How a container is, as far as its status tells that and the runtime does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Vitals {
    /// It runs, and the hook for its start is not done.
    pub(crate) starting: bool,
    /// It runs, and its probes say that it has begun.
    pub(crate) started: bool,
    /// It runs, and may get traffic.
    pub(crate) ready: bool,
}

/// A pod's volumes as they were last made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mounted {
    /// What they were made from.
    pub(crate) version: u64,
    /// Where each one is.
    pub(crate) paths: BTreeMap<String, String>,
}

/// Of one pod.
#[derive(Debug, Clone, Default)]
pub(crate) struct PodMemory {
    pub(crate) containers: BTreeMap<String, ContainerMemory>,
    pub(crate) mounted: Option<Mounted>,
    pub(crate) unmounted: bool,
    /// Why its volumes or its holder could not be made; it is tried again.
    pub(crate) trouble: Option<Waiting>,
    pub(crate) failures: Backoff,
    /// Since when it is known that it is to be deleted.
    pub(crate) deleting: Option<Instant>,
    /// It was ready then, as seen here.
    pub(crate) open: bool,
    /// Nobody sends new connections to it since then.
    pub(crate) withdrawn: bool,
    /// The status that was last made of it.
    pub(crate) status: Option<Told>,
    /// For how many seconds it may be active.
    pub(crate) most_active: Option<u64>,
    /// When it will have been active for so long.
    pub(crate) deadline: Option<Instant>,
    pub(crate) ending: Option<Ending>,
    /// Since when all its containers are being stopped: see [`crate::plan::PodPlan::stopping`].
    pub(crate) stopping: Option<Instant>,
    /// Since when it gets less to stop than it did before.
    pub(crate) hurried: Option<Instant>,
}

impl PodMemory {
    /// Takes in what the runtime shows of a pod now.
    pub(crate) fn observe(&mut self, bound: &BoundPod, seen: &[&Container], now: Instant, wall: Timestamp) {
        if bound.deleting() && self.deleting.is_none() {
            self.deleting = Some(now);
            self.open = self.told().is_some_and(is_ready);
        }
        self.keep_deadline(bound, now, wall);
        for (container, _) in bound.containers() {
            let memory = self.containers.entry(container.name.clone()).or_default();
            let Some(current) = current(seen, &container.name) else { continue };
            match &current.state {
                State::Created => {}
                State::Running { started } => {
                    memory.trouble = None;
                    if lifecycle_hook::post_start(container).is_none() || shown_running(&bound.status, &current.id) {
                        memory.begun = Some(current.id.clone());
                    }
                    if memory.begun.as_ref() != Some(&current.id) {
                        continue;
                    }
                    if memory.health.as_ref().is_none_or(|(id, _)| *id != current.id) {
                        let age = u64::try_from(wall.as_millisecond() - started.as_millisecond()).unwrap_or(0);
                        let mut health = Health::new(container, now - Duration::from_millis(age));
                        if let Some((started, ready)) = known(&bound.status, &current.id) {
                            health.adopt(started, ready);
                        }
                        memory.health = Some((current.id.clone(), health));
                    }
                }
                State::Exited { .. } => {
                    if memory.exited.as_ref().is_none_or(|(id, _)| *id != current.id) {
                        memory.exited = Some((current.id.clone(), now));
                        memory.restarts.forgive(now);
                        memory.health = None;
                        memory.condemned = None;
                    }
                }
            }
        }
    }

    /// Whether a pod that is to be deleted got connections: of all nodes if the store knew it as ready, of its own if that was seen here.
    pub(crate) fn got_connections(&self, bound: &BoundPod) -> bool {
        self.open || is_ready(&bound.status)
    }

    /// What the status says that was last made of the pod.
    pub(crate) fn told(&self) -> Option<&Value> {
        self.status.as_ref().map(|told| &*told.patch)
    }

    /// Ends the pod when it was active for as long as it may be.
    fn keep_deadline(&mut self, bound: &BoundPod, now: Instant, wall: Timestamp) {
        let most = bound.spec.active_deadline_seconds.and_then(|seconds| u64::try_from(seconds).ok());
        // The time of day is asked once: it may be put right by years while the pod runs.
        if self.most_active != most {
            self.most_active = most;
            self.deadline = most.map(|most| {
                let start = status::start_time(bound, self.told())
                    .and_then(|text| text.parse::<Timestamp>().ok())
                    .unwrap_or(wall);
                let active = Duration::try_from(wall.duration_since(start)).unwrap_or_default();
                now + Duration::from_secs(most).saturating_sub(active)
            });
        }
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            self.ending.get_or_insert_with(|| Ending {
                reason: "DeadlineExceeded",
                message: "Pod was active on the node longer than the specified deadline".to_owned(),
                grace: None,
            });
        }
    }

    /// The pod's volumes and its network could be made.
    pub(crate) fn well(&mut self) {
        self.trouble = None;
        self.failures = Backoff::default();
    }

    /// Whether a container runs whose hook for its start is not done.
    pub(crate) fn starting(&self, container: &core::Container, current: &Container) -> bool {
        let begun = self.containers.get(&container.name).and_then(|memory| memory.begun.as_ref());
        current.is_running() && lifecycle_hook::post_start(container).is_some() && begun != Some(&current.id)
    }

    /// How the pod's containers are, in the order in which they start.
    pub(crate) fn vitals(&self, bound: &BoundPod, seen: &[&Container]) -> Vec<Vitals> {
        let vitals = bound.containers().map(|(container, _)| {
            let current = current(seen, &container.name)?;
            let health = self.health(current).filter(|_| current.is_running());
            Some(Vitals {
                starting: self.starting(container, current),
                started: health.is_some_and(Health::started),
                ready: health.is_some_and(Health::ready),
            })
        });
        vitals.map(Option::unwrap_or_default).collect()
    }

    /// How a running container is.
    pub(crate) fn health(&self, container: &Container) -> Option<&Health> {
        let Role::Container { name, .. } = &container.role else { return None };
        let (id, health) = self.containers.get(name)?.health.as_ref()?;
        (*id == container.id).then_some(health)
    }
}

/// The latest container of a name.
pub(crate) fn current<'a>(seen: &[&'a Container], name: &str) -> Option<&'a Container> {
    let of_name =
        seen.iter().filter(|container| matches!(&container.role, Role::Container { name: of, .. } if of == name));
    of_name.max_by_key(|container| container.attempt).copied()
}

/// The container of a name before the latest one.
pub(crate) fn previous<'a>(seen: &[&'a Container], name: &str) -> Option<&'a Container> {
    let latest = current(seen, name)?;
    let older: Vec<&Container> = seen.iter().filter(|container| container.id != latest.id).copied().collect();
    current(&older, name)
}

/// What the store says of the container of this id.
fn stored<'a>(status: &'a Value, id: &str) -> Option<&'a Value> {
    let lists = ["containerStatuses", "initContainerStatuses"];
    let mut statuses = lists.iter().filter_map(|list| status.get(list)?.as_array()).flatten();
    statuses.find(|status| {
        status.get("containerID").and_then(Value::as_str).is_some_and(|known| known.ends_with(&format!("://{id}")))
    })
}

/// Whether the store knows the container of this id as one that runs.
fn shown_running(status: &Value, id: &str) -> bool {
    stored(status, id).is_some_and(|status| status.pointer("/state/running").is_some())
}

/// Whether the store knows the container of this id as started and as ready.
fn known(status: &Value, id: &str) -> Option<(bool, bool)> {
    let found = stored(status, id)?;
    let flag = |field: &str| found.get(field).and_then(Value::as_bool).unwrap_or_default();
    Some((flag("started"), flag("ready")))
}
