//! The RBAC authorizer: a pure function of a user, request attributes and a snapshot.
//!
//! Invariant: a request is denied unless the user is in `system:masters` or a bound rule allows it.

use quorate_objects::{
    identity::parse_service_account_user,
    kinds::{CLUSTERROLEBINDINGS, CLUSTERROLES, ROLEBINDINGS, ROLES},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::error::{ApiError, Reason};
use serde_json::Value;

use crate::{
    backend::{Attributes, GROUP, UserInfo},
    errors::truncate,
};

/// Returns whether a user may make a request.
#[must_use]
pub fn is_allowed(user: &UserInfo, attributes: &Attributes, snapshot: &Snapshot) -> bool {
    user.is_administrator() || allowing_binding(user, attributes, snapshot).is_some()
}

/// Like [`is_allowed`], but returns the error for a denied request.
pub(crate) fn check(user: &UserInfo, attributes: &Attributes, snapshot: &Snapshot) -> Result<(), ApiError> {
    if is_allowed(user, attributes, snapshot) { Ok(()) } else { Err(denial(user, attributes)) }
}

/// Returns the first binding that allows a request.
pub(crate) fn allowing_binding<'a>(
    user: &UserInfo,
    attributes: &Attributes,
    snapshot: &'a Snapshot,
) -> Option<&'a Object> {
    bindings(user, &attributes.namespace, snapshot).find(|binding| {
        let role = bound_role(binding, snapshot);
        // A chart's role for all resources of its namespace was not written with these keys in mind.
        let needs_name = attributes.group == GROUP && attributes.resource == "keys" && binding.namespace().is_some();
        let allows = |rule: &Value| {
            rule_allows(rule, attributes) && (!needs_name || strings(rule, "resources").any(|name| name == "keys"))
        };
        role.is_some_and(|role| role.items(&["rules"]).iter().any(allows))
    })
}

/// Returns all rules that apply to a user in a namespace, or cluster-wide if it is empty.
pub(crate) fn rules<'a>(user: &UserInfo, namespace: &str, snapshot: &'a Snapshot) -> Vec<&'a Value> {
    let roles = bindings(user, namespace, snapshot).filter_map(|binding| bound_role(binding, snapshot));
    roles.flat_map(|role| role.items(&["rules"])).collect()
}

fn bindings<'a>(user: &UserInfo, namespace: &str, snapshot: &'a Snapshot) -> impl Iterator<Item = &'a Object> {
    let namespaced = (!namespace.is_empty()).then(|| snapshot.list_in(&ROLEBINDINGS, namespace));
    let all = snapshot.list(&CLUSTERROLEBINDINGS).chain(namespaced.into_iter().flatten());
    all.map(|stored| &stored.object).filter(move |binding| binds(binding, user))
}

/// Returns whether a user is one of a binding's subjects.
pub(crate) fn binds(binding: &Object, user: &UserInfo) -> bool {
    binding.items(&["subjects"]).iter().any(|subject| {
        let text = |field| subject.get(field).and_then(Value::as_str).filter(|text| !text.is_empty());
        match (text("kind"), text("name")) {
            (Some("User"), Some(name)) => name == user.username,
            (Some("Group"), Some(name)) => user.is_in(name),
            (Some("ServiceAccount"), Some(name)) => parse_service_account_user(&user.username)
                .is_some_and(|account| Some(account) == text("namespace").or(binding.namespace()).zip(Some(name))),
            _ => false,
        }
    })
}

/// Returns the role that a binding refers to.
pub(crate) fn bound_role<'a>(binding: &Object, snapshot: &'a Snapshot) -> Option<&'a Object> {
    let name = binding.text(&["roleRef", "name"])?;
    let stored = match binding.text(&["roleRef", "kind"])? {
        "ClusterRole" => snapshot.find(&CLUSTERROLES, None, name),
        "Role" => snapshot.find(&ROLES, Some(binding.namespace()?), name),
        _ => None,
    };
    stored.map(|stored| &stored.object)
}

/// Returns whether a policy rule allows a request.
pub(crate) fn rule_allows(rule: &Value, attributes: &Attributes) -> bool {
    let includes = |field, value: &str| strings(rule, field).any(|listed| listed == "*" || listed == value);
    if !includes("verbs", &attributes.verb) {
        return false;
    }
    if let Some(path) = &attributes.path {
        return strings(rule, "nonResourceURLs")
            .any(|url| url == path || url.ends_with('*') && path.starts_with(url.trim_end_matches('*')));
    }
    let Attributes { group, resource, subresource, name, .. } = attributes;
    let is_resource = |listed: &str| match listed.split_once('/') {
        None => listed == "*" || listed == resource && subresource.is_empty(),
        Some((parent, child)) => !child.is_empty() && child == subresource && (parent == "*" || parent == resource),
    };
    let mut names = strings(rule, "resourceNames").peekable();
    includes("apiGroups", group)
        && strings(rule, "resources").any(is_resource)
        && (names.peek().is_none() || !name.is_empty() && names.any(|listed| listed == name))
}

/// Iterates over one of the lists of a policy rule.
pub(crate) fn strings<'a>(rule: &'a Value, field: &str) -> impl Iterator<Item = &'a str> + Clone + use<'a> {
    rule.get(field).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str)
}

/// Creates the error for a denied request. Tools match on this wording of Kubernetes.
pub(crate) fn denial(user: &UserInfo, attributes: &Attributes) -> ApiError {
    let action = match &attributes.path {
        Some(path) => format!("path {:?}", truncate(path)),
        None => {
            let scope = match attributes.namespace.as_str() {
                "" => "at the cluster scope".to_owned(),
                namespace => format!("in the namespace {:?}", truncate(namespace)),
            };
            let (resource, group) = (truncate(&attributes.full_resource()), truncate(&attributes.group));
            format!("resource {resource:?} in API group {group:?} {scope}")
        }
    };
    forbidden(attributes, format!("User {:?} cannot {} {action}", truncate(&user.username), truncate(&attributes.verb)))
}

/// Creates a `Forbidden` error for the object of a request.
pub(crate) fn forbidden(attributes: &Attributes, because: String) -> ApiError {
    let Attributes { group, resource, name, .. } = attributes;
    let resource = truncate(&if group.is_empty() { resource.clone() } else { format!("{resource}.{group}") });
    let what = match (resource.as_str(), name.as_str()) {
        ("", _) => "forbidden".to_owned(),
        (_, "") => format!("{resource} is forbidden"),
        _ => format!("{resource} {:?} is forbidden", truncate(name)),
    };
    ApiError::new(Reason::Forbidden, what, because)
}
