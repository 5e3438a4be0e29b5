//! Validation for the core group, except pods.

use std::collections::BTreeSet;

use ipnet::IpNet;
use quorate_objects::{
    k8s::{
        ByteString,
        api::core::v1::{ConfigMap, Node, Secret, Service, ServiceSpec},
    },
    object::Object,
};
use quorate_routing::{
    endpoints::{MAX_EXTERNAL_IPS, MAX_EXTERNAL_PORTS},
    network_settings::is_routable,
};
use serde_json::Value;

use super::{NODE_PORTS, field::Field, labels, names, rules};
use crate::errors::{FieldError, FieldReason, truncate};

/// Maximum data size of a config map or secret in bytes, as in Kubernetes.
const MAX_DATA: usize = 1 << 20;

/// Maximum timeout of session affinity, as in Kubernetes.
const MAX_AFFINITY_SECONDS: i32 = 86_400;

pub(crate) fn service(service: &Service, errors: &mut Vec<FieldError>) {
    let Some(spec) = &service.spec else {
        errors.push(FieldError::required("spec", "is missing"));
        return;
    };
    let service_type = spec.type_.as_deref().unwrap_or("ClusterIP");
    rules::one_of("spec.type", Some(service_type), &["ClusterIP", "NodePort", "LoadBalancer", "ExternalName"], errors);
    let is_outside = ["NodePort", "LoadBalancer"].contains(&service_type);
    for (field, value, known) in [
        ("sessionAffinity", &spec.session_affinity, ["None", "ClientIP"]),
        ("internalTrafficPolicy", &spec.internal_traffic_policy, ["Cluster", "Local"]),
        ("externalTrafficPolicy", &spec.external_traffic_policy, ["Cluster", "Local"]),
    ] {
        rules::one_of(&format!("spec.{field}"), value.as_deref(), &known, errors);
    }
    let external_ips = spec.external_ips.as_deref().unwrap_or_default();
    for (index, text) in external_ips.iter().enumerate() {
        if !text.parse().is_ok_and(is_routable) {
            let message = format!("must be a routable IP address, not `{}`", truncate(text));
            errors.push(FieldError::invalid(&format!("spec.externalIPs[{index}]"), message));
        }
    }
    if spec.external_traffic_policy.as_deref() == Some("Local") && !is_outside && external_ips.is_empty() {
        let message = "is `Local`, which requires the type `NodePort` or `LoadBalancer`";
        errors.push(FieldError::invalid("spec.externalTrafficPolicy", message));
    }
    traffic_settings(spec, errors);
    let headless = spec.cluster_ip.as_deref() == Some("None");
    let ports = spec.ports.as_deref().unwrap_or_default();
    if external_ips.len() > MAX_EXTERNAL_IPS || external_ips.len() * ports.len() > MAX_EXTERNAL_PORTS {
        let message = format!(
            "must have at most {MAX_EXTERNAL_IPS} entries, and at most {MAX_EXTERNAL_PORTS} when multiplied by the ports"
        );
        errors.push(FieldError::too_many("spec.externalIPs", message));
    }
    if service_type == "ExternalName" {
        match spec.external_name.as_deref().map(|name| names::subdomain(name.trim_end_matches('.'))) {
            None => {
                errors.push(FieldError::required("spec.externalName", "is required when the type is `ExternalName`"));
            }
            Some(Err(error)) => errors.push(error.at("spec.externalName")),
            Some(Ok(())) => {}
        }
        if spec.cluster_ip.as_deref().is_some_and(|address| !address.is_empty()) {
            errors.push(FieldError::forbidden("spec.clusterIP", "must not be set when the type is `ExternalName`"));
        }
    } else {
        if ports.is_empty() && !headless {
            errors.push(FieldError::required(
                "spec.ports",
                "must have at least one port, unless the service is headless",
            ));
        }
        if spec.external_name.as_deref().is_some_and(|name| !name.is_empty()) {
            errors.push(FieldError::forbidden("spec.externalName", "requires the type `ExternalName`"));
        }
    }
    if is_outside && headless {
        let message = format!("must not be `None` when the type is `{service_type}`");
        errors.push(FieldError::invalid("spec.clusterIP", message));
    }
    if let Some([first, rest @ ..]) = spec.cluster_ips.as_deref()
        && (rest.len() > 1 || Some(first) != spec.cluster_ip.as_ref())
    {
        errors
            .push(FieldError::invalid("spec.clusterIPs", "must contain `clusterIP`, and at most one further address"));
    }
    let policies = ["SingleStack", "PreferDualStack", "RequireDualStack"];
    rules::one_of("spec.ipFamilyPolicy", spec.ip_family_policy.as_deref(), &policies, errors);
    let families = spec.ip_families.as_deref().unwrap_or_default();
    for (index, family) in families.iter().enumerate() {
        let path = format!("spec.ipFamilies[{index}]");
        rules::one_of(&path, Some(family), &["IPv4", "IPv6"], errors);
        if families[..index].contains(family) {
            errors.push(FieldError::new(FieldReason::Duplicate, &path, "is listed twice"));
        }
    }
    if let Some(selector) = &spec.selector {
        labels("spec.selector", selector.iter().map(|(key, value)| (key.as_str(), value.as_str())), errors);
    }
    let mut names_seen = BTreeSet::new();
    let mut seen = BTreeSet::new();
    let mut nodes_seen = BTreeSet::new();
    for (index, port) in ports.iter().enumerate() {
        let path = format!("spec.ports[{index}]");
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        rules::number(&format!("{path}.port"), port.port, 1..=65_535, errors);
        rules::one_of(&format!("{path}.protocol"), Some(protocol), &["TCP", "UDP", "SCTP"], errors);
        if let Some(target) = &port.target_port {
            rules::port_number_or_name(&format!("{path}.targetPort"), target, errors);
        }
        match port.name.as_deref().filter(|name| !name.is_empty()) {
            None if ports.len() > 1 => {
                errors.push(FieldError::required(
                    &format!("{path}.name"),
                    "is required when the service has multiple ports",
                ));
            }
            None => {}
            Some(name) => {
                if let Err(error) = names::label(name) {
                    errors.push(error.at(&format!("{path}.name")));
                } else if !names_seen.insert(name) {
                    errors.push(FieldError::duplicate(&format!("{path}.name"), name));
                }
            }
        }
        if !seen.insert((port.port, protocol)) {
            errors.push(FieldError::new(
                FieldReason::Duplicate,
                &path,
                format!("duplicates port {} over {protocol}", port.port),
            ));
        }
        let Some(number) = port.node_port.filter(|number| *number != 0) else { continue };
        let path = format!("{path}.nodePort");
        if !is_outside {
            errors.push(FieldError::forbidden(&path, "requires the type `NodePort` or `LoadBalancer`"));
        }
        node_port(&path, number, errors);
        if !nodes_seen.insert((number, protocol)) {
            errors.push(FieldError::invalid(&path, format!("{number} is used twice over {protocol}")));
        }
    }
}

fn node_port(path: &str, number: i32, errors: &mut Vec<FieldError>) {
    if !u16::try_from(number).is_ok_and(|number| NODE_PORTS.contains(&number)) {
        let (first, last) = (NODE_PORTS.start(), NODE_PORTS.end());
        let sentence = format!("is {number}, but that port is not in the valid range {first}-{last}");
        errors.push(FieldError::invalid(path, sentence));
    }
}

/// Validates the fields that direct a Service's traffic.
fn traffic_settings(spec: &ServiceSpec, errors: &mut Vec<FieldError>) {
    let preferences = ["PreferClose", "PreferSameZone", "PreferSameNode"];
    let preference = spec.traffic_distribution.as_deref().filter(|preference| !preference.is_empty());
    rules::one_of("spec.trafficDistribution", preference, &preferences, errors);
    if let Some(seconds) =
        spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref()?.timeout_seconds)
    {
        rules::number("spec.sessionAffinityConfig.clientIP.timeoutSeconds", seconds, 1..=MAX_AFFINITY_SECONDS, errors);
    }
    for (index, range) in spec.load_balancer_source_ranges.iter().flatten().enumerate() {
        if range.trim().parse::<IpNet>().is_err() {
            let message = format!("must be a CIDR such as `10.9.8.0/24`, not `{}`", truncate(range));
            errors.push(FieldError::invalid(&format!("spec.loadBalancerSourceRanges[{index}]"), message));
        }
    }
    let has_health_check =
        spec.type_.as_deref() == Some("LoadBalancer") && spec.external_traffic_policy.as_deref() == Some("Local");
    if let Some(port) = spec.health_check_node_port.filter(|port| *port != 0 && has_health_check) {
        let path = "spec.healthCheckNodePort";
        node_port(path, port, errors);
        if spec.ports.iter().flatten().any(|other| other.node_port == Some(port)) {
            errors.push(FieldError::invalid(path, format!("{port} is also a `nodePort` of this service")));
        }
    }
}

/// Checks that the cluster IP is unchanged, unless the type changes to or from `ExternalName`.
pub(crate) fn service_change(stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
    let external = |service: &Object| service.as_service().is_external_name();
    if !external(stored) && !external(next) {
        super::immutable_field(stored, next, &["spec", "clusterIP"], errors);
    }
}

/// Checks that an immutable config map or secret keeps its contents and its `immutable` flag.
pub(crate) fn immutable(stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
    if stored.at(&["immutable"]) != Some(&Value::Bool(true)) {
        return;
    }
    for field in ["immutable", "data", "binaryData"] {
        if stored.at(&[field]) != next.at(&[field]) {
            let problem = FieldError::forbidden(field, "cannot be changed: the object is immutable")
                .with_standard_detail("field is immutable when `immutable` is set");
            errors.push(problem.hint("create another object with a new name, or delete and recreate this one"));
        }
    }
}

pub(crate) fn config_map(map: &ConfigMap, errors: &mut Vec<FieldError>) {
    let (data, binary) = (map.data.iter().flatten(), map.binary_data.iter().flatten());
    let mut seen = BTreeSet::new();
    for (field, key) in
        data.clone().map(|(key, _)| ("data", key)).chain(binary.clone().map(|(key, _)| ("binaryData", key)))
    {
        rules::syntax(field, Some(key), names::data_key, errors);
        if !seen.insert(key) {
            errors.push(FieldError::invalid(
                "binaryData",
                format!("has the key `{}`, which is also in `data`", truncate(key)),
            ));
        }
    }
    size(data.map(|(_, text)| text.len()).chain(binary.map(|(_, ByteString(bytes))| bytes.len())).sum(), errors);
}

pub(crate) fn secret(secret: &Secret, errors: &mut Vec<FieldError>) {
    for key in secret.data.iter().flat_map(|data| data.keys()) {
        rules::syntax("data", Some(key), names::data_key, errors);
    }
    size(secret.data.iter().flatten().map(|(_, ByteString(bytes))| bytes.len()).sum(), errors);
}

pub(crate) fn node(node: &Node, errors: &mut Vec<FieldError>) {
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    for (index, taint) in taints.enumerate() {
        let path = format!("spec.taints[{index}]");
        labels(&path, [(taint.key.as_str(), taint.value.as_deref().unwrap_or_default())], errors);
        let effects = ["NoSchedule", "PreferNoSchedule", "NoExecute"];
        rules::required_one_of(&format!("{path}.effect"), &taint.effect, &effects, errors);
    }
}

/// Validates an event. One with an `eventTime` follows the stricter rules of `events.k8s.io`.
pub(crate) fn event(event: &Field<'_>) {
    for path in ["eventTime", "firstTimestamp", "lastTimestamp", "series.lastObservedTime"] {
        event.get(path).syntax(names::time);
    }
    if event.get("eventTime").is_set() {
        event.get("reportingComponent").required().syntax(names::qualified);
        for field in ["reportingInstance", "action", "reason"] {
            event.get(field).required().reported_as(FieldReason::Invalid).max_len(128);
        }
        event.get("message").reported_as(FieldReason::Invalid).max_len(1024);
        return;
    }
    let involved = event.get("involvedObject.namespace");
    if event.get("metadata.namespace").text() != involved.text().or(Some("default")) {
        involved.error(
            FieldReason::Invalid,
            "must match the event's namespace, which is `default` for a cluster-scoped object",
        );
    }
}

fn size(size: usize, errors: &mut Vec<FieldError>) {
    if size > MAX_DATA {
        errors.push(FieldError::too_long("data", format!("is {size} bytes, the limit is {MAX_DATA} (1 MiB)")));
    }
}
