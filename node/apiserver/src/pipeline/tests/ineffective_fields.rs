//! What would be kept and do nothing is refused.

use serde_json::{Value, json};

use super::refused;

#[test]
fn a_quota_that_could_never_bound_what_it_names_is_refused() {
    for (spec, because) in [
        (json!({"hard": {"pods": "1", "requests.cpu": "1"}, "scopes": ["NotBestEffort", "Terminating"]}), "accepted"),
        (
            json!({"hard": {"services": "3"}, "scopes": ["NotTerminating"]}),
            "`spec.hard` has `services`, for which no pod in the scope `NotTerminating` counts",
        ),
        (
            json!({"hard": {"requests.cpu": "1"}, "scopes": ["BestEffort"]}),
            "`spec.hard` has `requests.cpu`, for which no pod in the scope `BestEffort` counts",
        ),
        (
            json!({"hard": {"pods": "1"}, "scopes": ["Terminating", "NotTerminating"]}),
            "`spec.scopes` has `Terminating` and `NotTerminating`: no pod is in both",
        ),
    ] {
        let told = refused("ResourceQuota", "/spec", spec);
        assert!(told.contains(because), "{told}");
    }
}

#[test]
fn a_constraint_that_would_mean_no_pod_is_refused() {
    let constraint = |selector: Value| {
        json!([{"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": selector, "matchLabelKeys": ["pod-template-hash"]}])
    };
    let told = |selector: Value| refused("Pod", "/spec/topologySpreadConstraints", constraint(selector));
    assert!(told(json!({"matchLabels": {"app": "web"}})).starts_with("accepted"));
    let because =
        "`spec.topologySpreadConstraints[0].matchLabelKeys` needs a `labelSelector`: without one no pod is meant";
    assert!(told(Value::Null).contains(because), "{}", told(Value::Null));
}
