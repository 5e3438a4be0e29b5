//! Defaults of pods and of pod templates.

use quorate_objects::pod::resources::ask_for_limits;
use serde_json::{Map, Value, json};

use super::{inner, items, missing, unsay};

/// The mode of files from config maps and secrets: 0644.
const FILE_MODE: u32 = 0o644;

/// The numbers of a probe, which are at least 1.
const PROBE: [(&str, i32); 4] =
    [("timeoutSeconds", 1), ("periodSeconds", 10), ("successThreshold", 1), ("failureThreshold", 3)];

/// Fills in the spec of a pod.
pub(super) fn spec(spec: &mut Map<String, Value>) {
    unsay(spec, &["restartPolicy", "dnsPolicy", "hostname", "subdomain", "nodeName"]);
    missing(spec, "restartPolicy", "Always");
    missing(spec, "terminationGracePeriodSeconds", 30);
    missing(spec, "dnsPolicy", "ClusterFirst");
    missing(spec, "enableServiceLinks", true);
    // Its name before it had the present one.
    if let Some(account) = spec.get("serviceAccount").cloned() {
        missing(spec, "serviceAccountName", account);
    }
    for list in ["initContainers", "containers"] {
        items(spec, list).for_each(container);
    }
    items(spec, "volumes").for_each(volume);
    items(spec, "tolerations").for_each(|toleration| unsay(toleration, &["operator"]));
}

/// Has containers ask for the limits they name. Not those of templates, as in Kubernetes: what was filled in there would outlast the limit it
/// came from, and refuse a lower one.
pub(super) fn requests(spec: &mut Map<String, Value>) {
    for list in ["initContainers", "containers"] {
        items(spec, list).for_each(ask_for_limits);
    }
}

fn container(container: &mut Map<String, Value>) {
    unsay(container, &["imagePullPolicy", "terminationMessagePath", "terminationMessagePolicy"]);
    let policy = container.get("image").and_then(Value::as_str).map(pull_policy);
    if let Some(policy) = policy {
        missing(container, "imagePullPolicy", policy);
    }
    for port in items(container, "ports") {
        unsay(port, &["name", "protocol"]);
        missing(port, "protocol", "TCP");
    }
    for variable in items(container, "env") {
        if let Some(field) = inner(variable, "valueFrom").and_then(|source| inner(source, "fieldRef")) {
            missing(field, "apiVersion", "v1");
        }
    }
    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        let Some(probe) = inner(container, probe) else { continue };
        for (field, default) in PROBE {
            // As in Kubernetes, zero is as good as none.
            probe.retain(|given, value| *value != 0 || given != field);
            missing(probe, field, default);
        }
        if let Some(get) = inner(probe, "httpGet") {
            unsay(get, &["path", "scheme"]);
            missing(get, "path", "/");
            missing(get, "scheme", "HTTP");
        }
    }
}

fn volume(volume: &mut Map<String, Value>) {
    for source in ["configMap", "secret", "downwardAPI", "projected"] {
        if let Some(source) = inner(volume, source) {
            missing(source, "defaultMode", FILE_MODE);
        }
    }
    if let Some(fields) = inner(volume, "downwardAPI") {
        downward(fields);
    }
    if let Some(projected) = inner(volume, "projected") {
        items(projected, "sources").filter_map(|source| inner(source, "downwardAPI")).for_each(downward);
    }
    if let Some(host) = inner(volume, "hostPath") {
        missing(host, "type", "");
    }
    if volume.len() == 1 && volume.contains_key("name") {
        missing(volume, "emptyDir", json!({}));
    }
}

fn downward(fields: &mut Map<String, Value>) {
    for file in items(fields, "items") {
        if let Some(field) = inner(file, "fieldRef") {
            missing(field, "apiVersion", "v1");
        }
    }
}

/// An image that may change under its name is looked for each time: one without a tag, or with `latest`.
fn pull_policy(image: &str) -> &'static str {
    let (name, digest) = image.split_once('@').map_or((image, None), |(name, digest)| (name, Some(digest)));
    let last = name.rsplit('/').next().unwrap_or_default(); // a colon before the last slash belongs to a registry's port
    match (digest, last.split_once(':')) {
        (Some(_), _) => "IfNotPresent",
        (None, Some((_, tag))) if tag != "latest" => "IfNotPresent",
        (None, _) => "Always",
    }
}
