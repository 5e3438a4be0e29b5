//! Defaults of the group `autoscaling`. Those of its behaviour are known to the controller.
//! Source: kubernetes `pkg/apis/autoscaling/v2/defaults.go`.

use serde_json::{Map, Value, json};

use super::missing;

/// Fills in the spec of an autoscaler.
pub(super) fn autoscaler(spec: &mut Map<String, Value>) {
    missing(spec, "minReplicas", 1);
    let target = json!({"type": "Utilization", "averageUtilization": 80});
    missing(spec, "metrics", json!([{"type": "Resource", "resource": {"name": "cpu", "target": target}}]));
}
