//! Defaults for the core group, except pods.

use data_encoding::BASE64;
use serde_json::{Map, Value, json};

use super::{items, remove_empty, set_if_missing};

/// Sets the defaults of a Service spec. `node/api/server/src/pipeline/service_allocator.rs`
/// allocates its address and node ports.
pub(crate) fn service(spec: &mut Map<String, Value>) {
    remove_empty(spec, &["type", "sessionAffinity"]);
    set_if_missing(spec, "type", "ClusterIP");
    set_if_missing(spec, "sessionAffinity", "None");
    let service_type = spec.get("type").and_then(Value::as_str).unwrap_or_default().to_owned();
    if service_type != "ExternalName" {
        set_if_missing(spec, "ipFamilies", json!(["IPv4"]));
        set_if_missing(spec, "ipFamilyPolicy", "SingleStack");
        set_if_missing(spec, "internalTrafficPolicy", "Cluster");
    }
    if ["NodePort", "LoadBalancer"].contains(&service_type.as_str()) {
        set_if_missing(spec, "externalTrafficPolicy", "Cluster");
    }
    if service_type == "LoadBalancer" {
        set_if_missing(spec, "allocateLoadBalancerNodePorts", true);
    }
    for port in items(spec, "ports") {
        remove_empty(port, &["protocol", "targetPort"]);
        port.retain(|field, value| field != "targetPort" || *value != 0);
        set_if_missing(port, "protocol", "TCP");
        if let Some(number) = port.get("port").cloned() {
            set_if_missing(port, "targetPort", number);
        }
    }
}

/// Sets the defaults of a claim spec. A controller assigns the default storage class.
pub(crate) fn claim(spec: &mut Map<String, Value>) {
    set_if_missing(spec, "volumeMode", "Filesystem");
}

/// Removes node port 0, which means any port, from a Service.
pub(crate) fn remove_zero_node_ports(service: &mut Value) {
    let Some(Value::Object(spec)) = service.get_mut("spec") else { return };
    items(spec, "ports").for_each(|port| port.retain(|field, value| field != "nodePort" || *value != 0));
}

/// Removes line breaks from the base64 values in `field`. Kubernetes ignores them.
pub(crate) fn join_base64_lines(object: &mut Value, field: &str) {
    let Some(Value::Object(data)) = object.get_mut(field) else { return };
    for value in data.values_mut() {
        if let Value::String(text) = value {
            text.retain(|letter| !matches!(letter, '\r' | '\n'));
        }
    }
}

/// Merges a Secret's `stringData` into its `data`.
pub(crate) fn encode_string_data(secret: &mut Value) {
    let Value::Object(secret) = secret else { return };
    let Some(Value::Object(texts)) = secret.remove("stringData") else { return };
    let data = secret.entry("data").or_insert_with(|| json!({}));
    if !data.is_object() {
        *data = json!({});
    }
    let Value::Object(data) = data else { return };
    for (name, text) in texts {
        let encoded = text.as_str().map(|text| BASE64.encode(text.as_bytes()).into());
        data.insert(name, encoded.unwrap_or(text));
    }
}
