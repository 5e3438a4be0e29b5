//! Service checks: the selector, the target ports, and the address of a load balancer.

use std::collections::BTreeSet;

use quorate_objects::{
    compose::SERVICE_LABEL,
    diagnosis::{Finding, Inspector, MAX_CANDIDATES, enumerate, near_match},
    kinds::{PODS, REPLICASETS, SERVICES},
    meta::selector::Selector,
    object::Object,
};
use quorate_routing::{
    cluster_dns::selects_cluster_dns,
    endpoints::{
        self, floating_addresses, is_builtin_load_balancer, pending_on_metallb, sctp_limitation, service_port_conflict,
    },
    isolation::{slice_violations, violations},
};
use serde_json::Value;

use crate::{
    report::{Report, SHORT_GRACE, START_GRACE},
    workload::CONTROLLERS,
};

/// Maximum number of a Service's pods whose ports are compared. Replicas have the same ones.
const MAX_PODS_COMPARED: usize = 20;

/// Seconds for which a selector may miss narrowly. Its workload may be created after others.
const TYPO_GRACE: i64 = 30;

/// The Service's `targetPort` is a number, and the containers of its pods declare only other numbers.
/// Manual: problems/services; grace: {SHORT_GRACE:seconds} for a new Service
const UNDECLARED_PORT: &str = "TargetPortUndeclared";

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    let snapshot = inspector.snapshot;
    let floating = floating_addresses(snapshot);
    for stored in snapshot.list(&SERVICES).filter(|stored| !stored.object.is_terminating()) {
        let service = stored.object.unparsed();
        let mut findings = Vec::new();
        if let Some(Err(error)) = floating.get(&stored.key) {
            // The Service cannot get an [address](services.md#floating-addresses) that it asks for.
            // Manual: problems/services; grace: {SHORT_GRACE:seconds} for a new Service
            findings.push(Finding::error("AddressUnavailable", error.to_string()));
        }
        if is_builtin_load_balancer(&service, snapshot)
            && let Some(conflict) = service_port_conflict(snapshot, &service)
        {
            // The Service cannot get a [port](services.md#port-conflicts) that it asks for. A process of a node may
            // have the port.
            // Manual: problems/services; grace: {SHORT_GRACE:seconds} for a new Service
            findings.push(Finding::error("PortConflict", conflict.to_string()));
        }
        if let Some(cause) = pending_on_metallb(&service, snapshot) {
            findings.push(Finding::warning("AddressUnavailable", cause));
        }
        if let Some(cause) = sctp_limitation(&service, snapshot) {
            // The Service has an SCTP port, which a node in [relay mode](network.md#relay-mode) cannot serve.
            // Manual: problems/services; grace: {SHORT_GRACE:seconds} for a new Service
            findings.push(Finding::warning("SctpUnavailable", cause));
        }
        for violation in
            violations(&SERVICES, &service, snapshot).into_iter().chain(slice_violations(&service, snapshot))
        {
            // The Service may not use an address that it asks for.
            // Manual: problems/services; grace: {SHORT_GRACE:seconds} for a new Service
            findings.push(violation.into_finding("AddressDenied"));
        }
        let pods = selected_pods(inspector, &service);
        if pods.is_empty() {
            report.add(&service, check_selector(inspector, &service));
        }
        findings.extend(check_ports(&service, &pods));
        findings.extend(check_size(inspector, &service, pods.len()));
        let created = service.creation_time();
        report.add(&service, findings.into_iter().map(|finding| finding.tolerated(created, SHORT_GRACE)));
    }
}

/// Checks that the nodes use all endpoints and external IPs of a Service.
fn check_size(inspector: Inspector<'_>, service: &Object, selected_pods: usize) -> Option<Finding> {
    let ports = service.as_service().ports().len();
    let addresses = service.as_service().external_ips().len();
    if addresses > endpoints::MAX_EXTERNAL_IPS || addresses * ports > endpoints::MAX_EXTERNAL_PORTS {
        let cause =
            format!("only its first external IPs are served, because {addresses} with {ports} ports are too many");
        // The Service exceeds a [limit](limits.md), and uses only some of its endpoints or external IPs.
        // Manual: problems/services; grace: {SHORT_GRACE:seconds} for a new Service
        return Some(Finding::warning("LimitExceeded", cause).hint("divide them among several Services"));
    }
    let count = if service.as_service().selector().is_empty() {
        let slices = endpoints::slices_of(inspector.snapshot, service);
        slices.into_iter().map(|slice| slice.object.items(&["endpoints"]).len()).sum()
    } else {
        selected_pods
    };
    let limit = endpoints::endpoints_per_port(ports);
    (count > limit).then(|| {
        let cause = format!(
            "each port uses at most {limit} of its {count} endpoints, because ports times endpoints are limited to {}",
            endpoints::MAX_PORT_ENDPOINTS
        );
        Finding::warning("LimitExceeded", cause).hint("divide the ports among several Services")
    })
}

/// Returns whether `quorate compose` has generated a Service. Its selector and ports are then right,
/// but it may lack a workload: while `up` waits for a dependency, and after `run` or `rm`.
fn is_from_compose(service: &Object) -> bool {
    service.label(SERVICE_LABEL).is_some()
}

/// Returns the labels by which a Service selects pods. An alias has none.
fn selector(service: &Object) -> Vec<(&str, &str)> {
    if service.as_service().is_external_name() {
        return Vec::new();
    }
    service.as_service().selector().into_iter().collect()
}

/// Returns the pods that a Service selects.
#[must_use]
pub fn selected_pods<'a>(inspector: Inspector<'a>, service: &Object) -> Vec<&'a Object> {
    let labels = selector(service);
    if labels.is_empty() {
        return Vec::new();
    }
    let namespace = service.namespace().unwrap_or_default();
    let selected = inspector.snapshot.select(&PODS, namespace, &Selector::from_labels(labels));
    selected.into_iter().map(|stored| &stored.object).collect()
}

/// Returns a controller whose pods a Service would select, if it had any.
#[must_use]
pub fn selected_workload<'a>(inspector: Inspector<'a>, service: &Object) -> Option<&'a Object> {
    let labels = selector(service);
    let namespace = service.namespace()?;
    for kind in CONTROLLERS {
        for stored in inspector.snapshot.list_in(kind, namespace) {
            // An old revision of a Deployment will create no pods.
            if kind == &REPLICASETS && stored.object.has_controller() {
                continue;
            }
            let (workload, cron_job) = (stored.object.as_workload(), stored.object.as_cron_job());
            let Some(template_labels) = workload.pod_labels_json().or(cron_job.pod_labels_json()) else { continue };
            if labels.iter().all(|(key, value)| template_labels[*key].as_str() == Some(*value)) {
                return Some(&stored.object);
            }
        }
    }
    None
}

/// Checks the selector of a Service that selects no pod. It is right if it fits a workload, which is
/// then scaled to zero or has a problem of its own.
#[must_use]
pub fn check_selector(inspector: Inspector<'_>, service: &Object) -> Option<Finding> {
    if is_from_compose(service) || selects_cluster_dns(service) {
        return None;
    }
    let labels = selector(service);
    if labels.is_empty() || !inspector.knows(&PODS) || selected_workload(inspector, service).is_some() {
        return None;
    }
    let written: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let cause = format!("no pod matches the selector {}", written.join(","));
    let pods = inspector.snapshot.list_in(&PODS, service.namespace()?).take(MAX_CANDIDATES);
    let nearest = pods.filter_map(|pod| near_miss(&labels, &pod.object)).min_by_key(|miss| miss.distance);
    Some(match nearest {
        Some(miss) => {
            // The Service's selector matches no pod, and no pod template of a workload.
            // Manual: problems/services; grace: {START_GRACE:seconds} for a new Service, or {TYPO_GRACE:seconds} if
            // some pod nearly matches
            Finding::error("NoPodsSelected", cause).hint(miss.hint).tolerated(service.creation_time(), TYPO_GRACE)
        }
        // An operator may create the pods later, or only at times.
        None => Finding::warning("NoPodsSelected", cause).tolerated(service.creation_time(), START_GRACE),
    })
}

/// A pod that fails only one label of a selector.
struct NearMiss {
    distance: usize,
    hint: String,
}

fn near_miss(selector: &[(&str, &str)], pod: &Object) -> Option<NearMiss> {
    let mut unmet = selector.iter().filter(|(key, value)| pod.label(key) != Some(*value));
    let (key, value) = *unmet.next()?;
    if unmet.next().is_some() {
        return None;
    }
    let name = pod.name();
    if let Some(actual) = pod.label(key) {
        let distance = near_match::distance(value, actual)?;
        return Some(NearMiss { distance, hint: format!("did you mean {key}={actual}, which pod {name} has?") });
    }
    let with_value = pod.labels().into_iter().filter(|(_, actual)| *actual == value);
    // Any key with the wanted value is a candidate, such as `app.kubernetes.io/name` for `app`.
    let rated = with_value.map(|(other, _)| (near_match::distance(key, other).unwrap_or(usize::MAX - 1), other));
    if let Some((distance, other)) = rated.min() {
        return Some(NearMiss { distance, hint: format!("did you mean {other}={value}, which pod {name} has?") });
    }
    let hint = format!("pod {name} has all of these labels except {key}={value}");
    (selector.len() > 1).then_some(NearMiss { distance: usize::MAX, hint })
}

/// Checks all ports of a Service against its pods.
#[must_use]
pub fn check_ports(service: &Object, pods: &[&Object]) -> Vec<Finding> {
    let ports = service.as_service().ports();
    let pods = comparable_pods(service, pods);
    let mut findings: Vec<Finding> = ports.iter().filter_map(|port| compare_port(port, &pods)).collect();
    // Containers often declare only their main port, so one that fits excuses the others.
    if findings.len() < ports.len() {
        findings.retain(|finding| finding.reason != UNDECLARED_PORT);
    }
    findings
}

/// Checks that a port of a Service leads to a port of its pods.
#[must_use]
pub fn check_port(service: &Object, port: &Value, pods: &[&Object]) -> Option<Finding> {
    compare_port(port, &comparable_pods(service, pods))
}

/// Returns copies of a few pods, which can be read without keeping the snapshot's pods parsed.
fn comparable_pods(service: &Object, pods: &[&Object]) -> Vec<Object> {
    // A Compose file need not declare the ports that its containers listen on.
    if is_from_compose(service) {
        return Vec::new();
    }
    let active = pods.iter().filter(|pod| pod.as_pod().is_active());
    active.take(MAX_PODS_COMPARED).map(|pod| pod.unparsed()).collect()
}

fn compare_port(port: &Value, pods: &[Object]) -> Option<Finding> {
    if pods.is_empty() {
        return None;
    }
    let label = describe_port(port["port"].as_u64()?, port["name"].as_str());
    let containers = || pods.iter().flat_map(|pod| pod.as_pod().spec().long_running_containers());
    let declared = || containers().flat_map(|container| container.ports());
    let list_declared = || {
        let ports = declared().filter_map(|port| Some((port.container_port()?, port.name())));
        enumerate(ports.collect::<BTreeSet<_>>().into_iter().map(|(number, name)| describe_port(number, name)))
    };
    if let Some(name) = port["targetPort"].as_str() {
        if pods.iter().any(|pod| endpoints::named_port(pod, name).is_some()) {
            return None;
        }
        let mut cause = format!("port {label} has no endpoints: no container declares its named target port `{name}`");
        if declared().next().is_some() {
            cause = format!("{cause}, only {}", list_declared());
        }
        let similar = near_match::closest(name, declared().filter_map(|port| port.name()));
        // The Service's `targetPort` is a name that no container of its pods declares.
        // Manual: problems/services; grace: {SHORT_GRACE:seconds} for a new Service
        return Some(Finding::error("TargetPortNotFound", cause).suggest(similar));
    }
    let target = port["targetPort"].as_u64().or(port["port"].as_u64())?;
    if declared().any(|port| port.container_port() == Some(target)) {
        return None;
    }
    // Declaring a port is optional, so a container that declares none may listen anywhere.
    if containers().any(|container| container.ports().next().is_none()) {
        return None;
    }
    let probes = containers().flat_map(|container| [container.readiness_probe(), container.liveness_probe()]);
    if probes.flatten().any(|probe| probe["httpGet"]["port"] == target || probe["tcpSocket"]["port"] == target) {
        return None;
    }
    let cause = format!("port {label} leads to port {target}, but the containers declare only {}", list_declared());
    let hint = format!("correct `targetPort`, or declare port {target} if a container listens on it");
    Some(Finding::warning(UNDECLARED_PORT, cause).hint(hint))
}

/// Formats a port as `80` or `80 (http)`.
pub(crate) fn describe_port(number: u64, name: Option<&str>) -> String {
    match name.filter(|name| !name.is_empty()) {
        Some(name) => format!("{number} ({name})"),
        None => number.to_string(),
    }
}
