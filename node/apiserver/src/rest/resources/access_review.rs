//! What users may do, and who they are: `kubectl auth can-i` and `kubectl auth whoami`. Dashboards ask before they show a button.
//!
//! Users may do all that is served, so what nobody can do is all that is refused.
//!
//! Invariant: what is granted here is in discovery, too.

use std::collections::BTreeSet;

use hyper::StatusCode;
use serde_json::{Value, json};

use crate::rest::{
    discovery::rules,
    resources::Derived,
    response::{self, Reply},
    route::{self, Place},
    status::{Failure, cut},
    verbs::mutate::parsed,
};

/// What is the same whatever objects there are.
const PAGES: [&str; 9] =
    ["/api", "/api/*", "/apis", "/apis/*", "/healthz", "/livez", "/openapi/*", "/readyz", "/version"];

/// Answers what a user asks about themselves.
pub(crate) fn answer(review: &Derived, user: &str, body: &[u8]) -> Result<Reply, Failure> {
    let (spec, status) = match review.kind {
        "SelfSubjectAccessReview" => {
            let spec = parsed(body)?.get_mut("spec").map(Value::take).unwrap_or_default();
            let reason = refusal(&spec);
            let status = json!({"allowed": reason.is_none(), "reason": reason.unwrap_or_default()});
            (spec, status)
        }
        "SelfSubjectRulesReview" => {
            let rule = json!({"verbs": ["get"], "nonResourceURLs": PAGES});
            (json!({}), json!({"resourceRules": all(), "nonResourceRules": [rule], "incomplete": false}))
        }
        _ => {
            // Kubernetes' name for those who may do everything.
            let groups = ["system:masters", "system:authenticated"];
            (Value::Null, json!({"userInfo": {"username": user, "groups": groups}}))
        }
    };
    let version = format!("{}/{}", review.version.group, review.version.version);
    let answer = json!({"kind": review.kind, "apiVersion": version, "metadata": {}, "spec": spec, "status": status});
    Ok(response::json(StatusCode::CREATED, &answer))
}

fn all() -> Vec<Value> {
    let rules = rules().into_iter();
    rules.map(|rule| json!({"verbs": rule.verbs, "apiGroups": [rule.group], "resources": [rule.resource]})).collect()
}

/// Why nobody can do what is asked about; `None` if every user may.
fn refusal(spec: &Value) -> Option<String> {
    let text = |path: &str| spec.pointer(path).and_then(Value::as_str).unwrap_or_default();
    if spec.get("nonResourceAttributes").is_some_and(Value::is_object) {
        let (verb, path) = (text("/nonResourceAttributes/verb"), text("/nonResourceAttributes/path"));
        let is_served = ["get", "*"].contains(&verb) && matches!(route::find(path), Some(Place::Page(_)));
        return (!is_served).then(|| cut(&format!("this cluster serves no {verb} of {path}")));
    }
    let [verb, group, resource] =
        ["verb", "group", "resource"].map(|field| text(&format!("/resourceAttributes/{field}")));
    let name = match text("/resourceAttributes/subresource") {
        "" => resource.to_owned(),
        part => format!("{resource}/{part}"),
    };
    let is_meant = |group_of: &str, found: &str| resource == "*" || found == name && [group_of, "*"].contains(&group);
    let rules = rules().into_iter().filter(|rule| is_meant(rule.group, &rule.resource));
    let verbs: BTreeSet<&str> = rules.flat_map(|rule| rule.verbs).copied().collect();
    if verbs.is_empty() {
        let place = if group.is_empty() { String::new() } else { format!(" in {group}") };
        return Some(cut(&format!("this cluster serves no {name}{place}")));
    }
    let is_served = verb == "*" || verbs.contains(verb);
    (!is_served).then(|| {
        let verbs: Vec<_> = verbs.into_iter().collect();
        cut(&format!("nobody can {verb} {name} here, only {}", verbs.join(", ")))
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::rest::resources::DERIVED;

    /// What is answered to a review of this kind.
    fn told(kind: &str, body: &[u8]) -> Value {
        let review = DERIVED.iter().find(|derived| derived.kind == kind).unwrap();
        let reply = answer(review, "ada", body).unwrap();
        assert_eq!(reply.status(), StatusCode::CREATED);
        serde_json::from_slice(&reply.into_body().collect().now_or_never().unwrap().unwrap().to_bytes()).unwrap()
    }

    fn can_i(verb: &str, group: &str, resource: &str, subresource: &str) -> String {
        let asked = json!({"verb": verb, "group": group, "resource": resource, "subresource": subresource});
        let status =
            told("SelfSubjectAccessReview", json!({"spec": {"resourceAttributes": asked}}).to_string().as_bytes());
        let reason = status["status"]["reason"].as_str().unwrap();
        if status["status"]["allowed"] == true { "yes".to_owned() } else { format!("no - {reason}") }
    }

    #[test]
    fn kubectl_auth_can_i_says_no_to_what_nobody_can_do() {
        assert_eq!(can_i("create", "apps", "deployments", ""), "yes");
        assert_eq!(can_i("create", "", "pods", "exec"), "yes");
        assert_eq!(can_i("*", "", "*", ""), "yes");
        assert_eq!(can_i("delete", "", "events", ""), "no - nobody can delete events here, only get, list, watch");
        assert_eq!(can_i("get", "example.com", "gizmos", ""), "no - this cluster serves no gizmos in example.com");
        assert_eq!(can_i("list", "", "deployments", ""), "no - this cluster serves no deployments");
        let page = |path: &str| {
            let spec = json!({"nonResourceAttributes": {"verb": "get", "path": path}});
            told("SelfSubjectAccessReview", json!({"spec": spec}).to_string().as_bytes())["status"]["allowed"].clone()
        };
        assert_eq!((page("/version"), page("/logs")), (json!(true), json!(false)));
    }

    #[test]
    fn newer_clients_ask_in_protobuf() {
        // kubectl auth can-i get pods/log: a pod of this name
        let body = b"k8s\0\n2\n\x17authorization.k8s.io/v1\x12\x17SelfSubjectAccessReview\x12?\n\
            \x10\n\0\x12\0\x1a\0\"\0*\x002\x008\0B\0\x12!\n\x1f\n\x07default\x12\x03get\x1a\0\"\0*\x04pods2\0:\x03log\
            \x1a\x08\x08\0\x12\0\x1a\0 \0\x1a\0\"\0";
        let review = told("SelfSubjectAccessReview", body);
        assert_eq!(review["spec"]["resourceAttributes"]["name"], "log");
        assert_eq!(review["status"], json!({"allowed": true, "reason": ""}));
    }

    #[test]
    fn kubectl_auth_whoami_names_the_user_and_can_i_list_shows_what_is_served() {
        assert_eq!(told("SelfSubjectReview", b"")["status"]["userInfo"]["username"], "ada");
        let rules = told("SelfSubjectRulesReview", b"");
        let rules = rules["status"]["resourceRules"].as_array().unwrap();
        let logs = json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods/log"]});
        assert!(rules.contains(&logs), "{rules:?}");
    }
}
