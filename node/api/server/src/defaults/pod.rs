//! Defaults for pods and pod templates.

use quorate_objects::pod::resources::default_requests_to_limits;
use serde_json::{Map, Value, json};

use super::{core, inner, items, remove_empty, set_if_missing};

/// Default mode of files from config maps and secrets.
const FILE_MODE: u32 = 0o644;

/// Defaults for the numeric probe fields, whose minimum is 1.
const PROBE_DEFAULTS: [(&str, i32); 4] =
    [("timeoutSeconds", 1), ("periodSeconds", 10), ("successThreshold", 1), ("failureThreshold", 3)];

/// Sets the defaults of a pod spec.
pub(crate) fn spec(spec: &mut Map<String, Value>) {
    remove_empty(spec, &["restartPolicy", "dnsPolicy", "hostname", "subdomain", "nodeName"]);
    set_if_missing(spec, "restartPolicy", "Always");
    set_if_missing(spec, "terminationGracePeriodSeconds", 30);
    if spec["terminationGracePeriodSeconds"].as_i64().is_some_and(i64::is_negative) {
        spec.insert("terminationGracePeriodSeconds".to_owned(), 1.into());
    }
    set_if_missing(spec, "dnsPolicy", "ClusterFirst");
    set_if_missing(spec, "enableServiceLinks", true);
    // `serviceAccount` is the deprecated alias of `serviceAccountName`.
    if let Some(account) = spec.get("serviceAccount").cloned() {
        set_if_missing(spec, "serviceAccountName", account);
    }
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        items(spec, list).for_each(container);
    }
    items(spec, "volumes").for_each(volume);
    items(spec, "tolerations").for_each(|toleration| remove_empty(toleration, &["operator"]));
}

/// Defaults each container's requests to its limits. As in Kubernetes, this does not apply to
/// templates: a defaulted request would outlive its limit and make a lower limit invalid.
pub(crate) fn requests(spec: &mut Map<String, Value>) {
    for list in ["initContainers", "containers"] {
        items(spec, list).for_each(default_requests_to_limits);
    }
}

fn container(container: &mut Map<String, Value>) {
    remove_empty(container, &["imagePullPolicy", "terminationMessagePath", "terminationMessagePolicy"]);
    let policy = container.get("image").and_then(Value::as_str).map(pull_policy);
    if let Some(policy) = policy {
        set_if_missing(container, "imagePullPolicy", policy);
    }
    for port in items(container, "ports") {
        remove_empty(port, &["name", "protocol"]);
        set_if_missing(port, "protocol", "TCP");
    }
    for variable in items(container, "env") {
        if let Some(field) = inner(variable, "valueFrom").and_then(|source| inner(source, "fieldRef")) {
            set_if_missing(field, "apiVersion", "v1");
        }
    }
    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        let Some(probe) = inner(container, probe) else { continue };
        for (field, default) in PROBE_DEFAULTS {
            // As in Kubernetes, zero means unset.
            probe.retain(|given, value| *value != 0 || given != field);
            set_if_missing(probe, field, default);
        }
        if let Some(get) = inner(probe, "httpGet") {
            remove_empty(get, &["path", "scheme"]);
            set_if_missing(get, "path", "/");
            set_if_missing(get, "scheme", "HTTP");
        }
    }
}

fn volume(volume: &mut Map<String, Value>) {
    for source in ["configMap", "secret", "downwardAPI", "projected"] {
        if let Some(source) = inner(volume, source) {
            set_if_missing(source, "defaultMode", FILE_MODE);
        }
    }
    if let Some(fields) = inner(volume, "downwardAPI") {
        downward(fields);
    }
    if let Some(projected) = inner(volume, "projected") {
        items(projected, "sources").filter_map(|source| inner(source, "downwardAPI")).for_each(downward);
    }
    if let Some(host) = inner(volume, "hostPath") {
        set_if_missing(host, "type", "");
    }
    if let Some(image) = inner(volume, "image") {
        remove_empty(image, &["pullPolicy"]);
        if let Some(policy) = image.get("reference").and_then(Value::as_str).map(pull_policy) {
            set_if_missing(image, "pullPolicy", policy);
        }
    }
    if let Some(iscsi) = inner(volume, "iscsi") {
        set_if_missing(iscsi, "iscsiInterface", "default");
    }
    if let Some(ephemeral) = inner(volume, "ephemeral")
        && let Some(template) = inner(ephemeral, "volumeClaimTemplate")
        && let Some(claim) = inner(template, "spec")
    {
        core::claim(claim);
    }
    if volume.len() == 1 && volume.contains_key("name") {
        set_if_missing(volume, "emptyDir", json!({}));
    }
}

fn downward(fields: &mut Map<String, Value>) {
    for file in items(fields, "items") {
        if let Some(field) = inner(file, "fieldRef") {
            set_if_missing(field, "apiVersion", "v1");
        }
    }
}

/// Returns the default pull policy: `Always` for an image without a tag or with `latest`, unless it
/// has a digest.
fn pull_policy(image: &str) -> &'static str {
    let (name, digest) = image.split_once('@').map_or((image, None), |(name, digest)| (name, Some(digest)));
    let last = name.rsplit('/').next().unwrap_or_default(); // A colon before the last slash is a registry port.
    match (digest, last.split_once(':')) {
        (Some(_), _) => "IfNotPresent",
        (None, Some((_, tag))) if tag != "latest" => "IfNotPresent",
        (None, _) => "Always",
    }
}
