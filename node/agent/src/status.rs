//! A pod's status from what its containers do: phase, conditions, container states, as `kubectl` shows them (pure).
//!
//! Invariant: a status is a merge patch of `status` that says everything the agent is responsible for; equal situations give equal
//! patches, so that what did not change is neither reported nor made again. A pod that ended keeps its status for ever.

pub(crate) mod event;
pub(crate) mod local_endpoints;
pub(crate) mod reporter;
pub(crate) mod runtime_health;

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    net::Ipv4Addr,
    sync::Arc,
};

use quorate_objects::{k8s::api::core::v1 as core, pod::resources::Quality};
use quorate_proto::clock::{Timestamp, rfc3339};
use serde_json::{Map, Value, json};

use crate::{
    pod::{
        BoundPod, Stage,
        cgroup_limits::{self, Machine},
        resize::{self, Resize},
    },
    runtime::{Container, State},
    sync::{
        interrupted_exit, plan,
        pod_state::{Ending, Vitals, Waiting, current, previous},
    },
};

/// All that a status is made from, but for what was told before and the time of day: these only date what changes.
#[derive(Clone, Copy)]
pub(crate) struct Situation<'a> {
    pub(crate) bound: &'a BoundPod,
    /// The pod's containers, as the runtime shows them.
    pub(crate) seen: &'a [&'a Container],
    /// How they are, in the order in which they start.
    pub(crate) vitals: &'a [Vitals],
    /// Why containers that do not run wait.
    pub(crate) waiting: &'a BTreeMap<String, Waiting>,
    /// Why the pod is over although its containers had not ended.
    pub(crate) over: Option<&'a Ending>,
    /// The node's address.
    pub(crate) host: Ipv4Addr,
    pub(crate) machine: Machine,
    /// What the runtime's ids begin with: `docker`.
    pub(crate) scheme: &'a str,
}

impl Situation<'_> {
    /// Tells whether a status is to be made anew: changes when anything does that it is made from.
    fn fingerprint(self) -> u64 {
        // Without `..`: what is added here later cannot be forgotten.
        let Self { bound, seen, vitals, waiting, over, host, machine, scheme } = self;
        let mut hasher = DefaultHasher::new();
        (bound.version(), seen, vitals, waiting, over, host, machine, scheme).hash(&mut hasher);
        hasher.finish()
    }
}

/// A status that was made of a pod.
#[derive(Debug, Clone)]
pub(crate) struct Told {
    pub(crate) patch: Arc<Value>,
    /// The fingerprint of the situation it was made in.
    made_from: u64,
}

/// The status of a pod whose containers are here: the `last` one that was made of it, unless something has changed.
pub(crate) fn of(situation: Situation<'_>, last: Option<&Told>, wall: Timestamp) -> Told {
    let made_from = situation.fingerprint();
    match last {
        Some(last) if last.made_from == made_from => last.clone(),
        _ => Told { patch: Arc::new(make(situation, last.map(|last| &*last.patch), wall)), made_from },
    }
}

/// What a status says of the container of this name.
fn told<'a>(status: &'a Value, name: &str) -> Option<&'a Value> {
    let lists = ["containerStatuses", "initContainerStatuses"];
    let mut statuses = lists.iter().filter_map(|list| status.get(list)?.as_array()).flatten();
    statuses.find(|status| status.get("name").and_then(Value::as_str) == Some(name))
}

/// How many times a container was started, as far as the store knows: the attempt of one that left no trace here.
pub(crate) fn next_attempt(status: &Value, name: &str) -> u32 {
    let Some(known) = told(status, name) else { return 0 };
    let count =
        known.get("restartCount").and_then(Value::as_u64).and_then(|count| u32::try_from(count).ok()).unwrap_or(0);
    let started = known.get("containerID").and_then(Value::as_str).is_some_and(|id| !id.is_empty());
    count.saturating_add(u32::from(started))
}

/// The id of the container that ended before the one that runs or is waited for now: `lastState`.
pub(crate) fn last_ended<'a>(status: &'a Value, name: &str) -> Option<&'a str> {
    let id = told(status, name)?.pointer("/lastState/terminated/containerID")?.as_str()?;
    Some(id.split_once("://")?.1)
}

/// The id of the image that the container of this name was made from last, unless the pod names another image by now.
pub(crate) fn last_image<'a>(status: &'a Value, name: &str, image: &str) -> Option<&'a str> {
    let text = |field: &str| told(status, name)?.get(field)?.as_str();
    text("imageID").filter(|id| !id.is_empty() && text("image") == Some(image))
}

/// What is known of a pod from before: the `last` status that was made of it here, and what the store has.
fn known<'a>(bound: &'a BoundPod, last: Option<&'a Value>) -> impl Iterator<Item = &'a Value> {
    last.into_iter().chain([&bound.status])
}

/// When the pod was first seen here (RFC 3339).
pub(crate) fn start_time<'a>(bound: &'a BoundPod, last: Option<&'a Value>) -> Option<&'a str> {
    known(bound, last).find_map(|status| status["startTime"].as_str())
}

/// What was told last of a container that had ended, and its exit code. People remove such containers: `docker container prune`.
pub(crate) fn ended<'a>(bound: &'a BoundPod, last: Option<&'a Value>, name: &str) -> Option<(&'a Value, i32)> {
    let known = known(bound, last).find_map(|status| told(status, name))?;
    let code = known.pointer("/state/terminated/exitCode")?.as_i64()?;
    Some((known, i32::try_from(code).ok()?))
}

/// Makes a status after the one `before` it.
fn make(situation: Situation<'_>, before: Option<&Value>, wall: Timestamp) -> Value {
    let Situation { bound, seen, scheme, .. } = situation;
    let mut lists: [Vec<Value>; 2] = Default::default();
    let mut sums = Sums::default();
    for ((container, stage), vitals) in bound.containers().zip(situation.vitals) {
        let name = container.name.as_str();
        let current = current(seen, name);
        let waiting = situation.waiting.get(name);
        let running = current.is_some_and(Container::is_running);
        let Vitals { starting, started, ready } = *vitals;
        let removed = if current.is_none() && waiting.is_none() { ended(bound, before, name) } else { None };
        let code = current.and_then(|current| interrupted_exit::exit_code(bound, current, seen));
        let code = code.or_else(|| removed.map(|(_, code)| code));
        let ready = match stage {
            Stage::Init => code == Some(0) && waiting.is_none(),
            _ => ready,
        };
        // One whose hook is not done has not begun.
        sums.add(bound, name, stage, (running && !starting, code), (started, ready));
        if let Some((known, _)) = removed {
            lists[usize::from(stage == Stage::Main)].push(known.clone());
            continue;
        }
        let last = previous(seen, name).filter(|_| {
            !matches!((current.map(|current| &current.state), waiting), (Some(State::Exited { .. }), Some(_)))
        });
        let last = last
            .or_else(|| current.filter(|current| matches!(current.state, State::Exited { .. }) && waiting.is_some()));
        let mut status = json!({
            "name": name,
            "image": current.map_or_else(|| container.image.clone().unwrap_or_default(), |current| current.image.clone()),
            "imageID": current.map_or("", |current| current.image_id.as_str()),
            "ready": ready,
            "started": started,
            "restartCount": current.map_or_else(|| next_attempt(&bound.status, name), |current| current.attempt),
            "state": state(situation, current.filter(|_| !starting), waiting),
            "lastState": last.and_then(|last| terminated(situation, last)).unwrap_or_else(|| json!({})),
        });
        if let Some(current) = current.filter(|current| current.state != State::Created) {
            status["containerID"] = json!(id(current, scheme));
        }
        if let Some(resources) = in_effect(situation, container, current, before) {
            status["allocatedResources"] = resources.get("requests").cloned().unwrap_or_else(|| json!({}));
            status["resources"] = resources;
        }
        lists[usize::from(stage == Stage::Main)].push(status);
    }
    let [init, main] = lists;
    let over = situation.over;
    let phase = if over.is_some() { "Failed" } else { sums.phase() };
    let host = situation.host.to_string();
    let address = plan::address(bound, plan::holder(seen), &host);
    let mut status = Map::new();
    status.insert("phase".to_owned(), json!(phase));
    // What the leader said while this node was not heard is no longer so.
    status.insert("reason".to_owned(), json!(over.map(|over| over.reason)));
    status.insert("message".to_owned(), json!(over.map(|over| &over.message)));
    status.insert("conditions".to_owned(), conditions(bound, &sums, phase, before, wall));
    status.insert("hostIP".to_owned(), json!(host));
    status.insert("hostIPs".to_owned(), json!([{ "ip": host }]));
    // A pod that ended gave its address up, and shows the last one it had.
    if !address.is_empty() {
        status.insert("podIPs".to_owned(), json!([{ "ip": address }]));
        status.insert("podIP".to_owned(), json!(address));
    }
    let start = start_time(bound, before).map_or_else(|| rfc3339(wall), str::to_owned);
    status.insert("startTime".to_owned(), json!(start));
    status.insert("qosClass".to_owned(), json!(Quality::of(&bound.spec).name()));
    if !init.is_empty() {
        status.insert("initContainerStatuses".to_owned(), Value::Array(init));
    }
    status.insert("containerStatuses".to_owned(), Value::Array(main));
    Value::Object(status)
}

/// The resources that a container runs with: those of its pod, or, until these were put into effect, those that were told last.
fn in_effect(
    Situation { bound, machine, .. }: Situation<'_>,
    container: &core::Container,
    current: Option<&Container>,
    before: Option<&Value>,
) -> Option<Value> {
    let wanted = cgroup_limits::limits(&bound.spec, container, machine.memory);
    if current.is_some_and(|current| resize::of(container, current.limits, wanted) != Resize::Done) {
        return known(bound, before).find_map(|status| told(status, &container.name)?.get("resources").cloned());
    }
    let resources = serde_json::to_value(container.resources.as_ref()?).ok()?;
    Some(resources).filter(|resources| resources.as_object().is_some_and(|resources| !resources.is_empty()))
}

fn text(status: Option<&Value>, field: &str) -> Option<String> {
    Some(status?.get(field)?.as_str()?.to_owned())
}

fn id(container: &Container, scheme: &str) -> String {
    format!("{scheme}://{}", container.id)
}

fn state(situation: Situation<'_>, current: Option<&Container>, waiting: Option<&Waiting>) -> Value {
    if let Some(container) = current {
        if let State::Running { started } = &container.state {
            return json!({"running": {"startedAt": rfc3339(*started)}});
        }
        if let (None, Some(terminated)) = (waiting, terminated(situation, container)) {
            return terminated;
        }
    }
    let fallback = Waiting::new("ContainerCreating", "");
    let waiting = waiting.unwrap_or(&fallback);
    if waiting.message.is_empty() {
        json!({"waiting": {"reason": waiting.reason}})
    } else {
        json!({"waiting": {"reason": waiting.reason, "message": waiting.message}})
    }
}

/// Signals begin here in exit codes.
const SIGNALS: i32 = 128;

fn terminated(Situation { bound, seen, scheme, .. }: Situation<'_>, container: &Container) -> Option<Value> {
    let State::Exited { started, finished, code: own, out_of_memory, message, words } = &container.state else {
        return None;
    };
    let code = interrupted_exit::exit_code(bound, container, seen).unwrap_or(*own);
    let reason = match (out_of_memory, code) {
        (true, _) => "OOMKilled",
        (false, 0) => "Completed",
        // The codes of an engine that could not start it.
        (false, 126..=128) if !message.is_empty() => "ContainerCannotRun",
        (false, _) => "Error",
    };
    let mut terminated = json!({
        "exitCode": code,
        "reason": reason,
        "startedAt": rfc3339(*started),
        "finishedAt": rfc3339(*finished),
        "containerID": id(container, scheme),
    });
    if code > SIGNALS && code < SIGNALS + 65 {
        terminated["signal"] = json!(code - SIGNALS);
    }
    if code != *own {
        let why = format!("{}\n{}", words.trim_end(), interrupted_exit::WHY);
        terminated["message"] = json!(why.trim_start());
    } else if let Some(said) = [words, message].into_iter().find(|said| !said.is_empty()) {
        terminated["message"] = json!(said);
    }
    Some(json!({ "terminated": terminated }))
}

/// What the containers of a pod add up to.
#[derive(Default)]
struct Sums {
    /// Init containers that have not ended well, and sidecars that have not begun.
    incomplete: Vec<String>,
    /// An init container failed for good.
    init_failed: bool,
    /// Containers that get no traffic.
    unready: Vec<String>,
    /// Sidecars that run.
    beside: usize,
    mains: usize,
    running: usize,
    /// Ended, and to be started again.
    restarting: usize,
    succeeded: usize,
    failed: usize,
}

impl Sums {
    fn add(
        &mut self,
        bound: &BoundPod,
        name: &str,
        stage: Stage,
        (runs, code): (bool, Option<i32>),
        (started, ready): (bool, bool),
    ) {
        let complete = if stage == Stage::Sidecar { started } else { ready };
        if stage != Stage::Main && !complete {
            self.incomplete.push(name.to_owned());
        }
        if stage != Stage::Init && !ready {
            self.unready.push(name.to_owned());
        }
        let ended = code.map(|code| (code, bound.restarts(stage, code)));
        if stage != Stage::Main {
            self.beside += usize::from(stage == Stage::Sidecar && runs);
            self.init_failed |= stage == Stage::Init && matches!(ended, Some((code, false)) if code != 0);
            return;
        }
        self.mains += 1;
        match ended {
            Some((_, true)) => self.restarting += 1,
            Some((0, false)) => self.succeeded += 1,
            Some((_, false)) => self.failed += 1,
            None => self.running += usize::from(runs),
        }
    }

    /// Whether one of the pod's own containers has begun: then all that comes before them has been done, whatever becomes of a sidecar.
    const fn begun(&self) -> bool {
        self.running + self.restarting + self.succeeded + self.failed > 0
    }

    /// By the kubelet's rules (`getPhase` in `pkg/kubelet/kubelet_pods.go`).
    const fn phase(&self) -> &'static str {
        let stopped = self.restarting + self.succeeded + self.failed;
        if self.init_failed {
            "Failed"
        } else if !self.incomplete.is_empty() && self.running + stopped == 0 || self.running + stopped < self.mains {
            "Pending"
        } else if self.running + self.restarting + self.beside > 0 {
            "Running"
        } else if self.failed > 0 {
            "Failed"
        } else {
            "Succeeded"
        }
    }
}

/// The condition of a pod that has to wait for more.
const RESIZE_PENDING: &str = "PodResizePending";

/// Whether a condition holds; why not, and the message.
type Truth = (bool, &'static str, String);

fn conditions(bound: &BoundPod, sums: &Sums, phase: &str, before: Option<&Value>, wall: Timestamp) -> Value {
    let completed = phase == "Succeeded";
    let yes = || (true, "", String::new());
    let initialized: Truth = match (completed, sums.incomplete.is_empty() || sums.begun()) {
        (true, _) => (true, "PodCompleted", String::new()),
        (false, true) => yes(),
        (false, false) => (
            false,
            "ContainersNotInitialized",
            format!("containers with incomplete status: [{}]", sums.incomplete.join(" ")),
        ),
    };
    let ready: Truth = match (completed, sums.unready.is_empty()) {
        (true, _) => (false, "PodCompleted", String::new()),
        (false, true) if sums.init_failed => (false, "PodFailed", String::new()),
        (false, true) => yes(),
        (false, false) => {
            (false, "ContainersNotReady", format!("containers with unready status: [{}]", sums.unready.join(" ")))
        }
    };
    let own =
        [("Initialized", initialized), ("Ready", ready.clone()), ("ContainersReady", ready), ("PodScheduled", yes())];
    // Conditions that others set stay as the store has them.
    let others = bound.status.get("conditions").and_then(Value::as_array).into_iter().flatten().filter(|condition| {
        let kind = condition.get("type").and_then(Value::as_str);
        kind != Some(RESIZE_PENDING) && !own.iter().any(|(own, _)| kind == Some(own))
    });
    let others: Vec<Value> = others.cloned().collect();
    let deferred = bound.deferred.as_ref().map(|why| (RESIZE_PENDING, (true, "Deferred", why.clone())));
    own.iter().chain(&deferred).map(|(kind, truth)| condition(bound, kind, truth, before, wall)).chain(others).collect()
}

fn condition(
    bound: &BoundPod,
    kind: &str,
    (holds, reason, message): &Truth,
    before: Option<&Value>,
    wall: Timestamp,
) -> Value {
    let status = if *holds { "True" } else { "False" };
    let known = known(bound, before).find_map(|status| {
        let conditions = status.get("conditions")?.as_array()?;
        conditions.iter().find(|condition| condition.get("type").and_then(Value::as_str) == Some(kind))
    });
    let since = known
        .filter(|known| known.get("status").and_then(Value::as_str) == Some(status))
        .and_then(|known| text(Some(known), "lastTransitionTime"))
        .unwrap_or_else(|| rfc3339(wall));
    let mut condition = json!({"type": kind, "status": status, "lastTransitionTime": since});
    if !reason.is_empty() {
        condition["reason"] = json!(reason);
    }
    if !message.is_empty() {
        condition["message"] = json!(message);
    }
    condition
}

#[cfg(test)]
mod tests;
