//! Self-subject reviews: `kubectl auth can-i` and `kubectl auth whoami`.
//!
//! Dashboards send these before they show a button. Every user may perform every supported
//! operation, so only unsupported operations are denied.
//!
//! Invariant: every permission granted here is also listed in discovery.

use std::collections::BTreeSet;

use hyper::StatusCode;
use quorate_objects::kinds::Registry;
use serde_json::{Value, json};

use crate::rest::{
    discovery::rules,
    resources::VirtualResource,
    response::{self, Reply},
    route::{self, Route},
    status::{HttpError, truncate},
    verbs::mutate::parse_body,
};

/// The non-resource URLs that are served.
const NON_RESOURCE_URLS: [&str; 9] =
    ["/api", "/api/*", "/apis", "/apis/*", "/healthz", "/livez", "/openapi/*", "/readyz", "/version"];

/// Handles a self-subject review.
pub(crate) fn handle(
    review: &VirtualResource,
    user: &str,
    body: &[u8],
    registry: &Registry,
) -> Result<Reply, HttpError> {
    let (spec, status) = match review.kind {
        "SelfSubjectAccessReview" => {
            let spec = parse_body(body)?.get_mut("spec").map(Value::take).unwrap_or_default();
            let reason = denial_reason(&spec, registry);
            let status = json!({"allowed": reason.is_none(), "reason": reason.unwrap_or_default()});
            (spec, status)
        }
        "SelfSubjectRulesReview" => {
            let rule = json!({"verbs": ["get"], "nonResourceURLs": NON_RESOURCE_URLS});
            (
                json!({}),
                json!({"resourceRules": resource_rules(registry), "nonResourceRules": [rule], "incomplete": false}),
            )
        }
        _ => {
            // In Kubernetes, `system:masters` is the group with unrestricted access.
            let groups = ["system:masters", "system:authenticated"];
            (Value::Null, json!({"userInfo": {"username": user, "groups": groups}}))
        }
    };
    let version = format!("{}/{}", review.version.group, review.version.version);
    let response = json!({"kind": review.kind, "apiVersion": version, "metadata": {}, "spec": spec, "status": status});
    Ok(response::json(StatusCode::CREATED, &response))
}

fn resource_rules(registry: &Registry) -> Vec<Value> {
    let rules = rules(registry).into_iter();
    rules.map(|rule| json!({"verbs": rule.verbs, "apiGroups": [rule.group], "resources": [rule.resource]})).collect()
}

/// Returns why the reviewed operation is unsupported, or `None` if every user may perform it.
fn denial_reason(spec: &Value, registry: &Registry) -> Option<String> {
    let text = |path: &str| spec.pointer(path).and_then(Value::as_str).unwrap_or_default();
    if spec.get("nonResourceAttributes").is_some_and(Value::is_object) {
        let (verb, path) = (text("/nonResourceAttributes/verb"), text("/nonResourceAttributes/path"));
        let is_served =
            ["get", "*"].contains(&verb) && matches!(route::find(path, registry), Some(Route::NonResource(_)));
        return (!is_served).then(|| truncate(&format!("this cluster does not support {verb} on {path}")));
    }
    let [verb, group, resource] =
        ["verb", "group", "resource"].map(|field| text(&format!("/resourceAttributes/{field}")));
    let name = match text("/resourceAttributes/subresource") {
        "" => resource.to_owned(),
        part => format!("{resource}/{part}"),
    };
    let is_match = |group_of: &str, found: &str| resource == "*" || found == name && [group_of, "*"].contains(&group);
    let rules = rules(registry).into_iter().filter(|rule| is_match(rule.group, &rule.resource));
    let verbs: BTreeSet<&str> = rules.flat_map(|rule| rule.verbs).copied().collect();
    if verbs.is_empty() {
        let group_suffix = if group.is_empty() { String::new() } else { format!(" in {group}") };
        return Some(truncate(&format!("this cluster does not serve {name}{group_suffix}")));
    }
    let is_served = verb == "*" || verbs.contains(verb);
    (!is_served).then(|| {
        let verbs: Vec<_> = verbs.into_iter().collect();
        truncate(&format!("{verb} is not supported on {name} (supported verbs: {})", verbs.join(", ")))
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::rest::resources::VIRTUAL_RESOURCES;

    /// Returns the response body for a review of the given kind.
    fn post_review(kind: &str, body: &[u8]) -> Value {
        let review = VIRTUAL_RESOURCES.iter().find(|derived| derived.kind == kind).unwrap();
        let reply = handle(review, "ada", body, Registry::builtin()).unwrap();
        assert_eq!(reply.status(), StatusCode::CREATED);
        serde_json::from_slice(&reply.into_body().collect().now_or_never().unwrap().unwrap().to_bytes()).unwrap()
    }

    fn can_i(verb: &str, group: &str, resource: &str, subresource: &str) -> String {
        let attributes = json!({"verb": verb, "group": group, "resource": resource, "subresource": subresource});
        let status = post_review(
            "SelfSubjectAccessReview",
            json!({"spec": {"resourceAttributes": attributes}}).to_string().as_bytes(),
        );
        let reason = status["status"]["reason"].as_str().unwrap();
        if status["status"]["allowed"] == true { "yes".to_owned() } else { format!("no - {reason}") }
    }

    #[test]
    fn can_i_denies_unsupported_operations() {
        assert_eq!(can_i("create", "apps", "deployments", ""), "yes");
        assert_eq!(can_i("create", "", "pods", "exec"), "yes");
        assert_eq!(can_i("*", "", "*", ""), "yes");
        assert_eq!(
            can_i("delete", "", "events", ""),
            "no - delete is not supported on events (supported verbs: get, list, watch)"
        );
        assert_eq!(can_i("get", "example.com", "gizmos", ""), "no - this cluster does not serve gizmos in example.com");
        assert_eq!(can_i("list", "", "deployments", ""), "no - this cluster does not serve deployments");
        let page = |path: &str| {
            let spec = json!({"nonResourceAttributes": {"verb": "get", "path": path}});
            post_review("SelfSubjectAccessReview", json!({"spec": spec}).to_string().as_bytes())["status"]["allowed"]
                .clone()
        };
        assert_eq!((page("/version"), page("/logs")), (json!(true), json!(false)));
    }

    #[test]
    fn access_review_accepts_protobuf() {
        // Sent by `kubectl auth can-i get pods/log`, which treats `log` as a pod name.
        let body = b"k8s\0\n2\n\x17authorization.k8s.io/v1\x12\x17SelfSubjectAccessReview\x12?\n\
            \x10\n\0\x12\0\x1a\0\"\0*\x002\x008\0B\0\x12!\n\x1f\n\x07default\x12\x03get\x1a\0\"\0*\x04pods2\0:\x03log\
            \x1a\x08\x08\0\x12\0\x1a\0 \0\x1a\0\"\0";
        let review = post_review("SelfSubjectAccessReview", body);
        assert_eq!(review["spec"]["resourceAttributes"]["name"], "log");
        assert_eq!(review["status"], json!({"allowed": true, "reason": ""}));
    }

    #[test]
    fn whoami_returns_user_and_rules_list_served_resources() {
        assert_eq!(post_review("SelfSubjectReview", b"")["status"]["userInfo"]["username"], "ada");
        let rules = post_review("SelfSubjectRulesReview", b"");
        let rules = rules["status"]["resourceRules"].as_array().unwrap();
        let logs = json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods/log"]});
        assert!(rules.contains(&logs), "{rules:?}");
    }
}
