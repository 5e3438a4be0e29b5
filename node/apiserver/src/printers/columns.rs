//! Computed table columns, as `kubectl` prints them.
//!
//! Source: kubernetes `pkg/printers/internalversion/printers.go`.

use quorate_objects::{
    k8s::{api::core::v1::Service, apimachinery::pkg::apis::meta::v1::LabelSelector},
    kinds::Kind,
    meta::{age, selector::Selector},
    object::Object,
};
use quorate_proto::clock::Timestamp;
use serde_json::Value;

mod autoscaling;
mod batch;
mod pod;
mod quota;
mod storage;

const NONE: &str = "<none>";

/// Computes the cell of the named column. Returns `None` if the name is unknown.
pub(crate) fn compute_cell(name: &str, object: &Object, now: Timestamp) -> Option<String> {
    Some(match name {
        "deployment_ready" => {
            let number = |path: &[&str], missing| object.at(path).and_then(Value::as_i64).unwrap_or(missing);
            format!("{}/{}", number(&["status", "readyReplicas"], 0), number(&["spec", "replicas"], 1))
        }
        "template_containers" => template(object, &["spec", "template"], "name"),
        "template_images" => template(object, &["spec", "template"], "image"),
        "template_node_selector" => {
            let labels = object.strings(&["spec", "template", "spec", "nodeSelector"]);
            or_none(Selector::from_labels(labels).to_string())
        }
        "label_selector" => label_selector(object),
        "node_status" => node_status(object),
        "node_roles" => node_roles(object),
        "node_internal_ip" => node_internal_ip(object),
        "data_count" => ["data", "binaryData"]
            .into_iter()
            .filter_map(|field| object.at(&[field])?.as_object())
            .map(serde_json::Map::len)
            .sum::<usize>()
            .to_string(),
        "account_secrets" => object.items(&["secrets"]).len().to_string(),
        "service_external_ip" => match object.text(&["spec", "type"]) {
            Some("ExternalName") => object.text(&["spec", "externalName"]).unwrap_or(NONE).to_owned(),
            Some("LoadBalancer") => {
                let ingress = object.items(&["status", "loadBalancer", "ingress"]).iter();
                let addresses: Vec<_> = ingress.filter_map(|entry| entry.get("ip")?.as_str()).collect();
                if addresses.is_empty() { "<pending>".to_owned() } else { addresses.join(",") }
            }
            _ => NONE.to_owned(),
        },
        "service_ports" => service_ports(object),
        "service_selector" => or_none(Selector::from_labels(object.strings(&["spec", "selector"])).to_string()),
        "pod_ready" => pod::PodColumns::new(object).ready(),
        "pod_status" => pod::PodColumns::new(object).status(),
        "pod_restarts" => pod::PodColumns::new(object).restarts(now),
        "quota_request" => quota::bounds(object, false),
        "quota_limit" => quota::bounds(object, true),
        "job_status" => batch::job_status(object).to_owned(),
        "job_completions" => batch::job_completions(object),
        "job_duration" => batch::job_duration(object, now),
        "cronjob_suspend" => batch::cronjob_suspend(object).to_owned(),
        "cronjob_active" => batch::cronjob_active(object).to_string(),
        "cronjob_last_schedule" => batch::cronjob_last_schedule(object, now),
        "cronjob_containers" => template(object, &["spec", "jobTemplate", "spec", "template"], "name"),
        "cronjob_images" => template(object, &["spec", "jobTemplate", "spec", "template"], "image"),
        "controller" => object.controller().map_or_else(
            || NONE.to_owned(),
            |owner| match Kind::from_type_meta(&owner.api_version, &owner.kind) {
                Some(kind) => format!("{}/{}", kind.qualified(), owner.name),
                None => owner.name,
            },
        ),
        "class_name" => storage::class_name(object),
        "claim_access_modes" => storage::access_modes(object, "status"),
        "volume_access_modes" => storage::access_modes(object, "spec"),
        "volume_status" => storage::status(object).to_owned(),
        "volume_claim" => storage::claim(object),
        "autoscaler_reference" => autoscaling::reference(object),
        "autoscaler_targets" => autoscaling::targets(object),
        "event_last_seen" => {
            let times = ["lastTimestamp", "eventTime", "firstTimestamp"];
            let time = times.into_iter().find_map(|field| object.text(&[field]));
            time.map_or_else(|| "<unknown>".to_owned(), |time| age::since(time, now))
        }
        "event_object" => {
            let text = |field| object.text(&["involvedObject", field]).unwrap_or_default();
            format!("{}/{}", text("kind").to_lowercase(), text("name"))
        }
        _ => return None,
    })
}

fn or_none(text: String) -> String {
    if text.is_empty() { NONE.to_owned() } else { text }
}

fn template(object: &Object, path: &[&str], field: &str) -> String {
    let path: Vec<&str> = path.iter().copied().chain(["spec", "containers"]).collect();
    let containers = object.at(&path).and_then(Value::as_array);
    let texts = containers.into_iter().flatten().filter_map(|container| container.get(field)?.as_str());
    texts.collect::<Vec<_>>().join(",")
}

fn label_selector(object: &Object) -> String {
    let selector = object.at(&["spec", "selector"]).and_then(|selector| {
        let selector: LabelSelector = serde::Deserialize::deserialize(selector).ok()?;
        Selector::from_label_selector(&selector).ok()
    });
    selector.map_or_else(|| NONE.to_owned(), |selector| or_none(selector.to_string()))
}

fn node_status(node: &Object) -> String {
    let ready = match node.as_node().ready_status() {
        Some("True") => "Ready",
        Some(_) => "NotReady",
        None => "Unknown",
    };
    if node.as_node().spec().unschedulable() { format!("{ready},SchedulingDisabled") } else { ready.to_owned() }
}

fn node_roles(node: &Object) -> String {
    let roles = node.labels().into_keys().filter_map(|label| label.strip_prefix("node-role.kubernetes.io/"));
    or_none(roles.collect::<Vec<_>>().join(","))
}

fn node_internal_ip(node: &Object) -> String {
    node.as_node().status().internal_ips().next().unwrap_or(NONE).to_owned()
}

fn service_ports(object: &Object) -> String {
    let Ok(service) = object.view::<Service>() else { return NONE.to_owned() };
    let ports = service.spec.into_iter().flat_map(|spec| spec.ports.unwrap_or_default()).map(|port| {
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        match port.node_port {
            Some(node) if node > 0 => format!("{}:{node}/{protocol}", port.port),
            _ => format!("{}/{protocol}", port.port),
        }
    });
    or_none(ports.collect::<Vec<_>>().join(","))
}
