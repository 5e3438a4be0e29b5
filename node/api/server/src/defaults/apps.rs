//! Defaults for the `apps` group.

use serde_json::{Map, Value, json};

use super::{core, inner, items, pod, remove_empty, set_if_missing};

/// Sets the defaults of a Deployment spec.
pub(crate) fn deployment(spec: &mut Map<String, Value>) {
    set_if_missing(spec, "replicas", 1);
    set_if_missing(spec, "revisionHistoryLimit", 10);
    set_if_missing(spec, "progressDeadlineSeconds", 600);
    rolling_update(spec, "strategy", [("maxUnavailable", "25%"), ("maxSurge", "25%")]);
    template(spec);
}

/// Sets the defaults of a ReplicaSet spec.
pub(crate) fn replicaset(spec: &mut Map<String, Value>) {
    set_if_missing(spec, "replicas", 1);
    template(spec);
}

/// Sets the defaults of a DaemonSet spec.
pub(crate) fn daemonset(spec: &mut Map<String, Value>) {
    set_if_missing(spec, "revisionHistoryLimit", 10);
    rolling_update(spec, "updateStrategy", [("maxUnavailable", 1), ("maxSurge", 0)]);
    template(spec);
}

/// Sets the defaults of a StatefulSet spec.
pub(crate) fn statefulset(spec: &mut Map<String, Value>) {
    set_if_missing(spec, "replicas", 1);
    remove_empty(spec, &["podManagementPolicy"]);
    set_if_missing(spec, "podManagementPolicy", "OrderedReady");
    set_if_missing(spec, "revisionHistoryLimit", 10);
    set_if_missing(spec, "persistentVolumeClaimRetentionPolicy", json!({}));
    if let Some(retention) = inner(spec, "persistentVolumeClaimRetentionPolicy") {
        set_if_missing(retention, "whenDeleted", "Retain");
        set_if_missing(retention, "whenScaled", "Retain");
    }
    rolling_update(spec, "updateStrategy", [("partition", 0)]);
    for claim in items(spec, "volumeClaimTemplates") {
        set_if_missing(claim, "apiVersion", "v1");
        set_if_missing(claim, "kind", "PersistentVolumeClaim");
        if let Some(spec) = inner(claim, "spec") {
            core::claim(spec);
        }
    }
    template(spec);
}

/// Defaults the strategy in `field` to `RollingUpdate`. For that strategy, `steps` supplies the
/// default parameters.
fn rolling_update<const N: usize>(spec: &mut Map<String, Value>, field: &str, steps: [(&str, impl Into<Value>); N]) {
    let Value::Object(strategy) = spec.entry(field).or_insert_with(|| json!({})) else { return };
    remove_empty(strategy, &["type"]);
    set_if_missing(strategy, "type", "RollingUpdate");
    if strategy.get("type").and_then(Value::as_str) != Some("RollingUpdate") {
        return;
    }
    set_if_missing(strategy, "rollingUpdate", json!({}));
    if let Some(rolling) = inner(strategy, "rollingUpdate") {
        steps.into_iter().for_each(|(field, value)| set_if_missing(rolling, field, value));
    }
}

fn template(spec: &mut Map<String, Value>) {
    if let Some(template) = inner(spec, "template")
        && let Some(template) = inner(template, "spec")
    {
        pod::spec(template);
    }
}
