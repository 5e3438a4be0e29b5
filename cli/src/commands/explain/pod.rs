//! Why a pod waits, restarts, or gets no connections.
//!
//! Invariant: the first thing in its way is told first: a node, then the node's health, then its containers in their order.

use quorate_objects::{kinds::NODES, object::Object};
use serde_json::Value;

use super::{
    context::{Scene, Story, because, leaving},
    node,
};
use crate::output::object_name;

/// Whether there is nothing to explain about a pod.
pub(super) fn is_well(pod: &Object) -> bool {
    !pod.is_terminating() && (pod.is_true("Ready") || pod.text(&["status", "phase"]) == Some("Succeeded"))
}

pub(super) fn tell(scene: &Scene, pod: &Object, depth: usize, story: &mut Story) {
    let name = object_name(pod);
    let Some(place) = pod.text(&["spec", "nodeName"]) else {
        let waits = pod.condition("PodScheduled").map_or("the scheduler has not looked at it yet", because);
        story.tell(depth, &format!("{name} waits for a node: {waits}"));
        let short = scene.objects.list(&NODES).find(|stored| node::is_short(&stored.object));
        // Its condition says what helps. A pod may also wait for other reasons while a node is short of something.
        if let Some(node) = short.filter(|_| waits.contains(" pressure")) {
            story.tell(depth + 1, &format!("see: quorate explain why node/{}", node.object.name()));
        }
        return;
    };
    let node = scene.objects.find(&NODES, None, place).map(|stored| &stored.object);
    let phase = pod.text(&["status", "phase"]).unwrap_or("Pending");
    let headline = match (leaving(scene, pod), phase) {
        (Some(leaving), _) => leaving,
        (None, "Succeeded") => format!("{name} has done its work on {place}"),
        (None, "Failed") => format!("{name} has failed on {place}"),
        (None, _) if pod.is_true("Ready") => format!("{name} runs on {place} and is ready"),
        (None, _) => format!("{name} is on {place} and not ready"),
    };
    story.tell(depth, &headline);
    if let Some(message) = pod.text(&["status", "message"]).or_else(|| pod.text(&["status", "reason"])) {
        story.tell(depth + 1, message);
    }
    if let Some(waits) = pod.condition("PodResizePending") {
        story.tell(depth + 1, &format!("it runs with the resources that it had: {}", because(waits)));
    }
    match node {
        Some(node) if !node::is_ready(node) => return node::tell(scene, node, depth + 1, story),
        None => return story.tell(depth + 1, &format!("there is no node {place} any more")),
        Some(_) => {}
    }
    let mut restarted = false;
    for (specs, statuses) in [("initContainers", "initContainerStatuses"), ("containers", "containerStatuses")] {
        for container in list(pod.at(&["spec", specs])) {
            let container = text(container, "name");
            let status = list(pod.at(&["status", statuses])).find(|status| text(status, "name") == container);
            if let Some(status) = status {
                self::container(scene, pod, status, depth + 1, story);
                restarted |= restarts(status) > 0;
            }
        }
    }
    // Why a container was restarted may stand in an event only: that a probe failed.
    if restarted || !is_well(pod) {
        scene.warnings(pod, depth + 1, story);
    }
}

/// What keeps a container from being ready, and how it ended before.
fn container(scene: &Scene, pod: &Object, status: &Value, depth: usize, story: &mut Story) {
    let name = text(status, "name");
    let state = |field: &str, state: &str| status.get(field).and_then(|states| states.get(state));
    let ready = status.get("ready").and_then(Value::as_bool).unwrap_or_default();
    let restarts = restarts(status);
    let ended = state("state", "terminated");
    if let Some(waiting) = state("state", "waiting") {
        let message = Some(text(waiting, "message")).filter(|message| !message.is_empty());
        let message = message.map(|message| format!(": {message}")).unwrap_or_default();
        story.tell(depth, &format!("container {name} waits: {}{message}", text(waiting, "reason")));
    } else if let Some(ended) = ended.filter(|ended| ended["exitCode"] != 0) {
        story.tell(depth, &format!("container {name} ended {}", end(scene, ended)));
    } else if state("state", "running").is_some() && !ready {
        story.tell(depth, &format!("container {name} runs and is not ready"));
    }
    let before = state("lastState", "terminated");
    if let Some(before) = before.filter(|_| restarts > 0) {
        let times = if restarts == 1 { "once".to_owned() } else { format!("{restarts} times") };
        story.tell(depth, &format!("container {name} was restarted {times}; before, it ended {}", end(scene, before)));
    }
    let previous = if ended.is_none() && before.is_some() { " --previous" } else { "" };
    if before.is_some() && restarts > 0 || ended.is_some_and(|ended| ended["exitCode"] != 0) {
        let namespace = pod.namespace().unwrap_or("default");
        let command = format!("quorate logs {} -n {namespace} -c {name}{previous}", pod.name());
        // One that waits for its next start names it, too.
        if state("state", "waiting").is_none_or(|waiting| !text(waiting, "message").contains(&command)) {
            story.tell(depth + 1, &format!("see: {command}"));
        }
    }
}

fn restarts(status: &Value) -> u64 {
    status.get("restartCount").and_then(Value::as_u64).unwrap_or_default()
}

/// `12s ago with exit code 137 (OOMKilled): its last words`.
fn end(scene: &Scene, terminated: &Value) -> String {
    let ago = scene.ago(terminated.get("finishedAt").and_then(Value::as_str));
    let code = terminated.get("exitCode").and_then(Value::as_i64).unwrap_or_default();
    let reason = Some(text(terminated, "reason")).filter(|reason| !["", "Error", "Completed"].contains(reason));
    let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
    let words = text(terminated, "message").trim_end().lines().last().unwrap_or_default();
    let words = if words.is_empty() { String::new() } else { format!(": {words}") };
    format!("{ago} with exit code {code}{reason}{words}")
}

fn list(value: Option<&Value>) -> impl Iterator<Item = &Value> {
    value.and_then(Value::as_array).into_iter().flatten()
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value.get(field).and_then(Value::as_str).unwrap_or_default()
}
