//! Defaults of the group `apps`.

use serde_json::{Map, Value, json};

use super::{entry, inner, items, missing, pod, storage, unsay};

/// Fills in the spec of a deployment.
pub(super) fn deployment(spec: &mut Map<String, Value>) {
    missing(spec, "replicas", 1);
    missing(spec, "revisionHistoryLimit", 10);
    missing(spec, "progressDeadlineSeconds", 600);
    step_by_step(spec, "strategy", [("maxUnavailable", "25%"), ("maxSurge", "25%")]);
    template(spec);
}

/// Fills in the spec of a replica set.
pub(super) fn replicaset(spec: &mut Map<String, Value>) {
    missing(spec, "replicas", 1);
    template(spec);
}

/// Fills in the spec of a daemon set.
pub(super) fn daemonset(spec: &mut Map<String, Value>) {
    missing(spec, "revisionHistoryLimit", 10);
    step_by_step(spec, "updateStrategy", [("maxUnavailable", 1), ("maxSurge", 0)]);
    template(spec);
}

/// Fills in the spec of a stateful set.
pub(super) fn statefulset(spec: &mut Map<String, Value>) {
    missing(spec, "replicas", 1);
    unsay(spec, &["podManagementPolicy"]);
    missing(spec, "podManagementPolicy", "OrderedReady");
    missing(spec, "revisionHistoryLimit", 10);
    missing(spec, "persistentVolumeClaimRetentionPolicy", json!({}));
    if let Some(retention) = inner(spec, "persistentVolumeClaimRetentionPolicy") {
        missing(retention, "whenDeleted", "Retain");
        missing(retention, "whenScaled", "Retain");
    }
    step_by_step(spec, "updateStrategy", [("partition", 0)]);
    for claim in items(spec, "volumeClaimTemplates") {
        missing(claim, "apiVersion", "v1");
        missing(claim, "kind", "PersistentVolumeClaim");
        if let Some(spec) = inner(claim, "spec") {
            storage::claim(spec);
        }
    }
    template(spec);
}

/// Has pods replaced step by step, unless the strategy in a field is another one; the steps are these where nothing else is said.
fn step_by_step<const N: usize>(spec: &mut Map<String, Value>, field: &str, steps: [(&str, impl Into<Value>); N]) {
    let Value::Object(strategy) = entry(spec, field, || json!({})) else { return };
    unsay(strategy, &["type"]);
    missing(strategy, "type", "RollingUpdate");
    if strategy.get("type").and_then(Value::as_str) != Some("RollingUpdate") {
        return;
    }
    missing(strategy, "rollingUpdate", json!({}));
    if let Some(rolling) = inner(strategy, "rollingUpdate") {
        steps.into_iter().for_each(|(field, value)| missing(rolling, field, value));
    }
}

fn template(spec: &mut Map<String, Value>) {
    if let Some(template) = inner(spec, "template")
        && let Some(template) = inner(template, "spec")
    {
        pod::spec(template);
    }
}
