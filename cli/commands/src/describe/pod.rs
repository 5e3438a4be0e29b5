//! Pod description in the layout of `kubectl describe pod`.
//!
//! Every container is shown with its current state, the reason for it, and its last termination.

use quorate_objects::{
    accessors::{Container, ContainerState, ContainerStatus, EnvVar, Toleration},
    json_list::items,
    k8s::api::core::v1 as k8s,
    object::Object,
    pod::resources::{QosClass, is_pod_level_set},
};
use quorate_policy::workload::rollout;
use quorate_proto::clock::Timestamp;
use serde_json::Value;

use super::fields::{DescribeWriter, scalar};

pub(super) fn describe(pod: &Object, now: Timestamp, lines: &mut DescribeWriter) {
    let (spec, status) = (pod.as_pod().spec(), pod.as_pod().status());
    lines.pair(0, "Name", pod.name());
    lines.pair(0, "Namespace", pod.namespace().unwrap_or_default());
    if let Some(account) = spec.service_account_name() {
        lines.pair(0, "Service Account", account);
    }
    let node = match (spec.node_name(), status.host_ip()) {
        (Some(node), Some(address)) => format!("{node}/{address}"),
        (Some(node), None) => node.to_owned(),
        (None, _) => "<none>".to_owned(),
    };
    lines.pair(0, "Node", &node);
    lines.pair(0, "Start Time", status.start_time().unwrap_or("<none>"));
    lines.map(0, "Labels", pod.at(&["metadata", "labels"]), "=");
    lines.map(0, "Annotations", pod.at(&["metadata", "annotations"]), ": ");
    if pod.is_terminating() {
        lines.deletion(pod);
        if let Some(grace) = pod.at(&["metadata", "deletionGracePeriodSeconds"]) {
            lines.pair(0, "Termination Grace Period", &format!("{}s", scalar(grace)));
        }
    } else {
        lines.pair(0, "Status", status.phase().unwrap_or("Pending"));
    }
    for (name, value) in [("Reason", status.reason()), ("Message", status.message())] {
        if let Some(value) = value {
            lines.pair(0, name, value);
        }
    }
    lines.pair(0, "IP", status.pod_ip().unwrap_or("<none>"));
    if let Some(owner) = pod.controller() {
        lines.pair(0, "Controlled By", &format!("{}/{}", owner.kind, owner.name));
    }
    pod_resources(pod, lines);
    containers(pod, lines);
    lines.conditions(pod.at(&["status", "conditions"]), now);
    volumes(pod, lines);
    lines.pair(0, "QoS Class", qos_class(pod).unwrap_or("<none>"));
    lines.map(0, "Node-Selectors", spec.node_selector_json(), "=");
    let tolerations: Vec<_> = spec.tolerations().map(toleration).collect();
    lines.pair(0, "Tolerations", &or_none(&tolerations, "\n"));
}

/// Writes the pod template of `owner`.
pub(super) fn template(owner: &Object, lines: &mut DescribeWriter) {
    let mut pod = owner.clone();
    for part in ["metadata", "spec"] {
        pod.set(&[part], rollout::template(owner).get(part).cloned().unwrap_or_default());
    }
    pod.unset(&["status"]);
    lines.map(0, "Labels", pod.at(&["metadata", "labels"]), "=");
    lines.map(0, "Annotations", pod.at(&["metadata", "annotations"]), ": ");
    pod_resources(&pod, lines);
    containers(&pod, lines);
    volumes(&pod, lines);
}

/// Returns the QoS class from the status, or computes it if no node has reported it yet.
fn qos_class(pod: &Object) -> Option<&str> {
    let computed = || Some(QosClass::from_pod_spec(&resources_of(pod.at(&["spec"])?)).name());
    pod.as_pod().status().qos_class().or_else(computed)
}

/// Returns a spec that has only the resources of another. Parsing all of it would add 300 KB to the program.
fn resources_of(spec: &Value) -> k8s::PodSpec {
    let resources = |parent: &Value| serde_json::from_value(parent["resources"].clone()).ok();
    let containers = items(&spec["initContainers"]).iter().chain(items(&spec["containers"]));
    let containers =
        containers.map(|container| k8s::Container { resources: resources(container), ..Default::default() });
    k8s::PodSpec { resources: resources(spec), containers: containers.collect(), ..Default::default() }
}

fn or_none(parts: &[String], separator: &str) -> String {
    if parts.is_empty() { "<none>".to_owned() } else { parts.join(separator) }
}

fn str_field<'a>(value: &'a Value, field: &str) -> &'a str {
    value.get(field).and_then(Value::as_str).unwrap_or_default()
}

fn pod_resources(pod: &Object, lines: &mut DescribeWriter) {
    let spec = pod.as_pod().spec();
    if is_pod_level_set(spec) {
        lines.line(0, "Resources:");
        amounts(1, "Limits", spec.limits(), lines);
        amounts(1, "Requests", spec.requests(), lines);
    }
}

fn amounts(depth: usize, heading: &str, amounts: Option<&Value>, lines: &mut DescribeWriter) {
    if let Some(Value::Object(amounts)) = amounts {
        let amounts: Vec<_> = amounts.iter().map(|(name, amount)| format!("{name}: {}", scalar(amount))).collect();
        lines.pair(depth, heading, &or_none(&amounts, "\n"));
    }
}

fn containers(pod: &Object, lines: &mut DescribeWriter) {
    let (spec, status) = (pod.as_pod().spec(), pod.as_pod().status());
    for (heading, containers, statuses) in [
        ("Init Containers:", spec.init_containers(), status.init_container_statuses()),
        ("Containers:", spec.containers(), status.container_statuses()),
    ] {
        if !containers.as_json().is_empty() {
            lines.line(0, heading);
        }
        for container in containers {
            self::container(container, statuses.clone().find(|status| status.name() == container.name()), lines);
        }
    }
}

fn container(container: Container<'_>, status: Option<ContainerStatus<'_>>, lines: &mut DescribeWriter) {
    lines.line(1, &format!("{}:", container.name().unwrap_or_default()));
    if let Some(status) = status {
        lines.pair(2, "Container ID", status.container_id().unwrap_or_default());
    }
    lines.pair(2, "Image", container.image().unwrap_or_default());
    if let Some(status) = status {
        lines.pair(2, "Image ID", status.image_id().unwrap_or_default());
    }
    let ports: Vec<_> = container
        .ports()
        .map(|port| {
            let protocol = port.protocol().filter(|text| !text.is_empty()).unwrap_or("TCP");
            format!("{}/{protocol}", port.container_port().map(|number| number.to_string()).unwrap_or_default())
        })
        .collect();
    lines.pair(2, "Ports", &or_none(&ports, ", "));
    for (name, words) in [("Command", container.command()), ("Args", container.args())] {
        let words: Vec<_> = words.iter().map(scalar).collect();
        if !words.is_empty() {
            lines.pair(2, name, &words.join("\n"));
        }
    }
    if let Some(status) = status {
        state("State", status.state(), lines);
        state("Last State", status.last_state(), lines);
        lines.pair(2, "Ready", if status.ready() { "True" } else { "False" });
        lines.pair(2, "Restart Count", &status.restart_count().unwrap_or_default().to_string());
    }
    amounts(2, "Limits", container.limits(), lines);
    amounts(2, "Requests", container.requests(), lines);
    for (name, probe) in [
        ("Liveness", container.liveness_probe()),
        ("Readiness", container.readiness_probe()),
        ("Startup", container.startup_probe()),
    ] {
        if let Some(probe) = probe {
            lines.pair(2, name, &self::probe(probe));
        }
    }
    let sources: Vec<_> = container.env_from().iter().filter_map(env_from_row).collect();
    if !sources.is_empty() {
        lines.line(2, "Environment Variables from:");
        lines.table(3, &sources);
    }
    let variables: Vec<_> = container.env().map(variable).collect();
    lines.pair(2, "Environment", &or_none(&variables, "\n"));
    let mounts: Vec<_> = container
        .volume_mounts()
        .map(|mount| {
            let mode = if mount.read_only() { "ro" } else { "rw" };
            format!("{} from {} ({mode})", mount.mount_path().unwrap_or_default(), mount.name().unwrap_or_default())
        })
        .collect();
    lines.pair(2, "Mounts", &or_none(&mounts, "\n"));
}

fn state(heading: &str, state: ContainerState<'_>, lines: &mut DescribeWriter) {
    let Some((kind, detail)) = state.as_json().as_object().and_then(|state| state.iter().next()) else {
        if heading == "State" {
            lines.pair(2, heading, "Waiting");
        }
        return;
    };
    let mut name = kind.clone();
    if let Some(first) = name.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    lines.pair(2, heading, &name);
    let fields = ["reason", "message", "exitCode", "signal", "startedAt", "finishedAt"];
    let names = ["Reason", "Message", "Exit Code", "Signal", "Started", "Finished"];
    for (name, field) in names.into_iter().zip(fields) {
        if let Some(value) = detail.get(field) {
            lines.pair(3, name, &scalar(value));
        }
    }
}

fn probe(probe: &Value) -> String {
    let number = |field: &str, default: i64| probe.get(field).and_then(Value::as_i64).unwrap_or(default);
    let what = if let Some(get) = probe.get("httpGet") {
        format!("http-get :{}{}", get.get("port").map(scalar).unwrap_or_default(), str_field(get, "path"))
    } else if let Some(socket) = probe.get("tcpSocket") {
        format!("tcp-socket :{}", socket.get("port").map(scalar).unwrap_or_default())
    } else if let Some(grpc) = probe.get("grpc") {
        format!("grpc :{} {}", grpc.get("port").map(scalar).unwrap_or_default(), str_field(grpc, "service"))
    } else {
        let words: Vec<_> = items(&probe["exec"]["command"]).iter().map(scalar).collect();
        format!("exec [{}]", words.join(" "))
    };
    format!(
        "{what} delay={}s timeout={}s period={}s #success={} #failure={}",
        number("initialDelaySeconds", 0),
        number("timeoutSeconds", 1),
        number("periodSeconds", 10),
        number("successThreshold", 1),
        number("failureThreshold", 3),
    )
}

/// Returns the table row for an `envFrom` source: its name, its kind and whether it is optional.
fn env_from_row(source: &Value) -> Option<Vec<String>> {
    let kinds = [("configMapRef", "ConfigMap"), ("secretRef", "Secret")];
    let (named, kind) = kinds.into_iter().find_map(|(field, kind)| Some((source.get(field)?, kind)))?;
    let prefix = Some(str_field(source, "prefix")).filter(|prefix| !prefix.is_empty());
    let kind = prefix.map_or_else(|| kind.to_owned(), |prefix| format!("{kind} with prefix '{prefix}'"));
    let optional = named.get("optional").and_then(Value::as_bool).unwrap_or_default();
    Some(vec![str_field(named, "name").to_owned(), kind, format!("Optional: {optional}")])
}

fn variable(variable: EnvVar<'_>) -> String {
    let name = variable.name().unwrap_or_default();
    let Some(Value::Object(from)) = variable.value_from() else {
        return format!("{name}: {}", variable.value().unwrap_or_default());
    };
    let source = from.iter().next().map(|(kind, source)| match kind.as_str() {
        "configMapKeyRef" => {
            format!("the key '{}' of config map '{}'", str_field(source, "key"), str_field(source, "name"))
        }
        "secretKeyRef" => format!("the key '{}' in secret '{}'", str_field(source, "key"), str_field(source, "name")),
        "fieldRef" => format!("({})", str_field(source, "fieldPath")),
        kind => kind.to_owned(),
    });
    format!("{name}: <set to {}>", source.unwrap_or_default())
}

fn volumes(pod: &Object, lines: &mut DescribeWriter) {
    let mut volumes = pod.as_pod().spec().volumes().peekable();
    if volumes.peek().is_none() {
        return;
    }
    lines.line(0, "Volumes:");
    for volume in volumes {
        lines.line(1, &format!("{}:", volume.name().unwrap_or_default()));
        for (kind, source) in volume.as_json().as_object().into_iter().flatten().filter(|(field, _)| *field != "name") {
            let detail = match kind.as_str() {
                "configMap" => format!("ConfigMap {}", str_field(source, "name")),
                "secret" => format!("Secret {}", str_field(source, "secretName")),
                "emptyDir" => format!("EmptyDir {}", str_field(source, "medium")),
                "persistentVolumeClaim" => format!("PersistentVolumeClaim {}", str_field(source, "claimName")),
                "hostPath" => format!("HostPath {}", str_field(source, "path")),
                "image" => format!("Image {}", str_field(source, "reference")),
                kind => kind.to_owned(),
            };
            lines.pair(2, "Type", detail.trim_end());
        }
    }
}

fn toleration(toleration: Toleration<'_>) -> String {
    let mut text = toleration.key().unwrap_or_default().to_owned();
    for (separator, part) in [('=', toleration.value()), (':', toleration.effect())] {
        if let Some(part) = part.filter(|part| !part.is_empty()) {
            text.push_str(&format!("{separator}{part}"));
        }
    }
    if toleration.operator() == Some("Exists") {
        text.push_str(" op=Exists");
    }
    if let Some(seconds) = toleration.toleration_seconds() {
        text.push_str(&format!(" for {seconds}s"));
    }
    text
}
