//! Pod diagnosis: why a pod is pending, restarting or not ready.
//!
//! Causes are reported in order: scheduling, the node's health, then each container.

use quorate_client::output::object_name;
use quorate_objects::{
    accessors::{ContainerStateTerminated, ContainerStatus},
    kinds::NODES,
    object::Object,
};
use quorate_problems::{pod as checks, resource_claim, volume};

use super::{
    context::{ExplainContext, Explanation, condition_message, termination_summary},
    node, scheduling,
};

/// Maximum number of pods explained individually.
const MAX_PODS_SHOWN: usize = 5;

/// Returns whether a pod is ready or has completed, and is not terminating.
fn is_healthy(pod: &Object) -> bool {
    !pod.is_terminating() && (pod.as_pod().is_ready() || checks::is_done(pod))
}

/// Returns whether a pod is not ready, keeps crashing or lacks memory.
pub(super) fn needs_explanation(context: &ExplainContext, pod: &Object) -> bool {
    let (inspector, warnings) = (context.inspector(), context.warnings());
    !is_healthy(pod)
        || checks::check(inspector, warnings, pod).is_some()
        || checks::check_memory(inspector, warnings, pod).is_some()
}

/// Explains the first of those pods that need it, and counts the rest.
pub(super) fn explain_unhealthy(
    context: &ExplainContext,
    mut pods: Vec<&Object>,
    depth: usize,
    explanation: &mut Explanation,
) {
    pods.retain(|pod| needs_explanation(context, pod));
    for pod in pods.iter().take(MAX_PODS_SHOWN) {
        explain(context, pod, depth, explanation);
    }
    if pods.len() > MAX_PODS_SHOWN {
        explanation.line(depth, &format!("{} more pods are not ready", pods.len() - MAX_PODS_SHOWN));
    }
}

pub(super) fn explain(context: &ExplainContext, pod: &Object, depth: usize, explanation: &mut Explanation) {
    let name = object_name(pod);
    let spec = pod.as_pod().spec();
    let status = pod.as_pod().status();
    let Some(node_name) = spec.node_name() else {
        return match termination_summary(context, pod) {
            Some(leaving) => explanation.line(depth, &leaving),
            None => scheduling::explain(context, pod, depth, explanation),
        };
    };
    let node = context.objects.find(&NODES, None, node_name).map(|stored| &stored.object);
    let phase = status.phase().unwrap_or("Pending");
    let headline = match (termination_summary(context, pod), phase) {
        (Some(leaving), _) => leaving,
        (None, _) if checks::is_done(pod) => format!("{name} has completed on {node_name}"),
        (None, "Failed") => format!("{name} has failed on {node_name}"),
        (None, _) if pod.as_pod().is_ready() => format!("{name} is running on {node_name} and is ready"),
        (None, _) => format!("{name} is on {node_name} and is not ready"),
    };
    explanation.line(depth, &headline);
    if let Some(message) = status.message().or(status.reason()) {
        explanation.line(depth + 1, message);
    }
    if let Some(pending) = status.condition("PodResizePending") {
        explanation.line(depth + 1, &format!("its resize is pending: {}", condition_message(pending)));
    }
    for claim in pod.as_pod().claims() {
        context.append_replication(pod, &claim, depth + 1, explanation);
    }
    match node {
        Some(node) if !node::is_ready(node) => return node::explain(context, node, depth + 1, explanation),
        None if context.inspector().knows(&NODES) => {
            return explanation.line(depth + 1, &format!("node {node_name} no longer exists"));
        }
        _ => {}
    }
    if let Some(finding) = volume::check_pod(context.inspector(), pod) {
        explanation.finding(depth + 1, &finding);
    }
    if let Some(finding) = resource_claim::check_pod(context.inspector(), pod) {
        explanation.finding(depth + 1, &finding);
    }
    let mut restarted = false;
    for (containers, statuses) in
        [(spec.init_containers(), status.init_container_statuses()), (spec.containers(), status.container_statuses())]
    {
        for container in containers {
            let status = statuses.clone().find(|status| status.name() == container.name());
            if let Some(status) = status {
                self::container(context, pod, status, depth + 1, explanation);
                restarted |= status.restart_count().unwrap_or_default() > 0;
            }
        }
    }
    if let Some(finding) = checks::check_memory(context.inspector(), context.warnings(), pod) {
        explanation.finding(depth + 1, &finding);
    }
    if phase == "Pending"
        && let Some(hint) = checks::misspelt_reference(context.inspector(), pod)
    {
        explanation.line(depth + 1, &format!("hint: {hint}"));
    }
    // The cause of a restart, such as a failed probe, may be recorded only in an event.
    if restarted || !is_healthy(pod) {
        context.append_warnings(pod, depth + 1, explanation);
    }
}

/// Explains why a container is not ready, and how it last terminated.
fn container(
    context: &ExplainContext,
    pod: &Object,
    status: ContainerStatus<'_>,
    depth: usize,
    explanation: &mut Explanation,
) {
    let name = status.name().unwrap_or_default();
    let restarts = status.restart_count().unwrap_or_default();
    let state = status.state();
    let ended = state.terminated();
    let failed = ended.filter(|ended| ended.exit_code() != Some(0));
    if let Some(waiting) = state.waiting() {
        let message = waiting.message().filter(|message| !message.is_empty());
        let message = message.map(|message| format!(": {message}")).unwrap_or_default();
        explanation
            .line(depth, &format!("container {name} is waiting: {}{message}", waiting.reason().unwrap_or_default()));
    } else if let Some(ended) = failed {
        explanation.line(depth, &format!("container {name} terminated {}", format_termination(context, ended)));
    } else if state.running().is_some() && !status.ready() {
        explanation.line(depth, &format!("container {name} is running but not ready"));
    }
    let before = status.last_state().terminated();
    if let Some(before) = before.filter(|_| restarts > 0) {
        let times = if restarts == 1 { "once".to_owned() } else { format!("{restarts} times") };
        explanation.line(
            depth,
            &format!(
                "container {name} was restarted {times}; it last terminated {}",
                format_termination(context, before)
            ),
        );
    }
    let previous = if ended.is_none() && before.is_some() { " --previous" } else { "" };
    if before.is_some() && restarts > 0 || failed.is_some() {
        let namespace = pod.namespace().unwrap_or("default");
        let command = format!("quorate logs {} -n {namespace} -c {name}{previous}", pod.name());
        // The agent's `CrashLoopBackOff` message already suggests this command.
        if state.waiting().and_then(|waiting| waiting.reason()) != Some("CrashLoopBackOff") {
            explanation.line(depth + 1, &format!("see: {command}"));
        }
    }
}

/// Formats a termination, as in `12s ago with exit code 137 (OOMKilled): last message line`.
fn format_termination(context: &ExplainContext, terminated: ContainerStateTerminated<'_>) -> String {
    let ago = context.ago(terminated.finished_at());
    let code = terminated.exit_code().unwrap_or_default();
    let reason = terminated.reason().filter(|reason| !["", "Error", "Completed"].contains(reason));
    let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
    let words = terminated.message().unwrap_or_default().trim_end().lines().last().unwrap_or_default();
    let words = if words.is_empty() { String::new() } else { format!(": {words}") };
    format!("{ago} with exit code {code}{reason}{words}")
}
