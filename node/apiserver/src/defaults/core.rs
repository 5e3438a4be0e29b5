//! Defaults for the core group, except pods.

use quorate_objects::object::Object;
use serde_json::{Map, Value, json};

use super::{items, remove_empty, set_if_missing};

/// Sets the defaults of a Service spec. `node/apiserver/src/pipeline/service_allocator.rs`
/// allocates its address and node ports.
pub(super) fn service(spec: &mut Map<String, Value>) {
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
        remove_empty(port, &["protocol"]);
        set_if_missing(port, "protocol", "TCP");
        if let Some(number) = port.get("port").cloned() {
            set_if_missing(port, "targetPort", number);
        }
    }
}

/// Sets the default type of a Secret.
pub(super) fn secret(object: &mut Object) {
    if object.text(&["type"]).is_none_or(str::is_empty) {
        object.set(&["type"], "Opaque");
    }
}

/// Sets the label that selects a Namespace by name.
pub(super) fn namespace(object: &mut Object) {
    let name = object.name().to_owned();
    object.set(&["metadata", "labels", "kubernetes.io/metadata.name"], name);
}
