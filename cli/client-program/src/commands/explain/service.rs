//! Service diagnosis: why a service is unreachable.

use quorate_client::output::object_name;
use quorate_objects::{kinds::PODS, object::Object};
use quorate_problems::{pod as pod_checks, service};
use quorate_proto::rpc::problem::Severity;
use quorate_routing::cluster_dns::selects_cluster_dns;

use super::{
    context::{ExplainContext, Explanation, termination_summary},
    listening::PortState,
    pod, workload,
};

pub(super) fn explain(context: &ExplainContext, object: &Object, explanation: &mut Explanation) {
    if let Some(leaving) = termination_summary(context, object) {
        explanation.line(0, &leaving);
    }
    let pods = service::selected_pods(context.inspector(), object);
    summarize(context, object, &pods, 0, explanation);
    if object.as_service().alias_target().is_none() && object.as_service().cluster_ip().is_none() {
        explanation.line(1, "it has no cluster IP yet");
    }
    for finding in context.node_findings(&[]) {
        explanation.finding(1, &finding);
    }
    let mut is_tested = false;
    for port in object.as_service().ports() {
        match context.port_tests.state(object, port, &pods) {
            Some(PortState::Open(text)) => explanation.line(1, &text),
            Some(PortState::Closed(finding)) => explanation.finding(1, &finding),
            None => continue,
        }
        is_tested = true;
    }
    for finding in service::check_ports(object, &pods) {
        // A test settles the doubt about an undeclared port.
        if !is_tested || finding.severity == Severity::Error {
            explanation.finding(1, &finding);
        }
    }
    pod::explain_unhealthy(context, pods, 1, explanation);
}

/// Explains the pods behind a Service, whose ports the caller checks.
pub(super) fn explain_pods(context: &ExplainContext, object: &Object, depth: usize, explanation: &mut Explanation) {
    let pods = service::selected_pods(context.inspector(), object);
    summarize(context, object, &pods, depth, explanation);
    pod::explain_unhealthy(context, pods, depth + 1, explanation);
}

/// Returns the reason why a Service with a selector has no ready pod.
pub(super) fn outage(context: &ExplainContext, object: &Object) -> Option<String> {
    let pods = service::selected_pods(context.inspector(), object);
    if object.as_service().alias_target().is_some() || selector(object).is_empty() || ready_count(&pods) > 0 {
        return None;
    }
    let summary = summary(context, object, &pods);
    let first_fault = pods.iter().find_map(|pod| {
        let finding = pod_checks::check(context.inspector(), context.warnings(), pod)?;
        Some(format!("; {}: {}", object_name(pod), finding.cause))
    });
    Some(format!("{summary}{}", first_fault.unwrap_or_default()))
}

/// Prints the state of a Service's endpoints, and the cause if it selects no pod.
fn summarize(context: &ExplainContext, object: &Object, pods: &[&Object], depth: usize, explanation: &mut Explanation) {
    explanation.line(depth, &summary(context, object, pods));
    let inspector = context.inspector();
    if !pods.is_empty()
        || object.as_service().alias_target().is_some()
        || selector(object).is_empty()
        || !inspector.knows(&PODS)
    {
        return;
    }
    if let Some(controller) = service::selected_workload(inspector, object) {
        workload::explain(context, controller, depth + 1, explanation);
    } else if let Some(finding) = service::check_selector(inspector, object) {
        explanation.hint(depth + 1, &finding);
    }
}

fn summary(context: &ExplainContext, object: &Object, pods: &[&Object]) -> String {
    let name = object_name(object);
    let selector = selector(object);
    if let Some(other) = object.as_service().alias_target() {
        format!("{name} is an alias for {other}")
    } else if selector.is_empty() {
        format!("{name} has no selector, so only its EndpointSlices give it endpoints")
    } else if pods.is_empty() && selects_cluster_dns(object) {
        format!("{name} leads to cluster DNS, which every node serves")
    } else if !context.inspector().knows(&PODS) {
        format!("{name} selects the pods with {selector}")
    } else if pods.is_empty() {
        format!("{name} has no endpoints: no pod matches the selector {selector}")
    } else {
        format!("{name}: {} of {} selected pods are ready", ready_count(pods), pods.len())
    }
}

/// Formats a Service's selector, as in `app=web,tier=front`.
fn selector(object: &Object) -> String {
    let labels = object.as_service().selector();
    labels.iter().map(|(label, value)| format!("{label}={value}")).collect::<Vec<_>>().join(",")
}

fn ready_count(pods: &[&Object]) -> usize {
    pods.iter().filter(|pod| pod.as_pod().is_active() && pod.as_pod().is_ready()).count()
}
