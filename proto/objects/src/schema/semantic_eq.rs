//! Whether two values say the same, although fields are in one of them that say nothing.
//!
//! Clients that are written in Go send back more than they read, and less: `resources: {}` and `creationTimestamp: null` where nothing was, and
//! nothing for `readOnly: false` or an empty text. To Kubernetes all of that is one.
//!
//! Invariant: values that are equal say the same, and what is empty counts wherever it is more than nothing.

use serde_json::{Map, Value};

use super::field_table::{TABLE, Type};

/// Fields of which an empty value is more than none: `labelSelector: {}` selects all, and `runAsNonRoot: false` overrules the pod's.
const MEANT: [&str; 7] = [
    "allowPrivilegeEscalation",
    "enableServiceLinks",
    "labelSelector",
    "mode",
    "namespaceSelector",
    "priority",
    "runAsNonRoot",
];

/// The type of a field that is not known: it says what it says.
static UNKNOWN: Type = Type::Any;

/// Whether two values of a type say the same, whatever maps from strings have under the key `aside`.
pub(crate) fn is_same(one: &Value, other: &Value, type_: &Type, aside: &str) -> bool {
    if one == other {
        return true;
    }
    match (type_, one, other) {
        (Type::List(item), Value::Array(one), Value::Array(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| is_same(one, other, item, aside))
        }
        (Type::Map(item), Value::Object(one), Value::Object(other)) => {
            let is_in_both = |key: &String| {
                one.get(key).zip(other.get(key)).is_some_and(|(one, other)| is_same(one, other, item, aside))
            };
            one.keys().chain(other.keys()).all(|key| key == aside || is_in_both(key))
        }
        (Type::Object(name), Value::Object(one), Value::Object(other)) => {
            let known = TABLE.types.get(name).map(|row| &row.fields);
            let type_of = |field: &str| known.and_then(|fields| fields.get(field)).map_or(&UNKNOWN, |row| &row.type_);
            one.keys().chain(other.keys()).all(|field| match (one.get(field), other.get(field)) {
                (Some(one), Some(other)) if is_same(one, other, type_of(field), aside) => true,
                (one, other) => one.into_iter().chain(other).all(|value| says_nothing(field, value, type_of(field))),
            })
        }
        _ => false,
    }
}

/// Whether a field says no more than if it was not there.
fn says_nothing(field: &str, value: &Value, type_: &Type) -> bool {
    match (type_, value) {
        (_, Value::Null) => true,
        _ if MEANT.contains(&field) => false,
        (Type::List(_), Value::Array(items)) => items.is_empty(),
        (Type::Map(_), Value::Object(map)) => map.is_empty(),
        (Type::Object(_), Value::Object(_)) => is_same(value, &Value::Object(Map::new()), type_, ""),
        (Type::String, Value::String(text)) => text.is_empty(),
        (Type::Quantity, Value::String(text)) => text == "0",
        (Type::Boolean, Value::Bool(is_so)) => !is_so,
        // Those of 64 bits all count: users, groups, seconds.
        (Type::Int32, Value::Number(number)) => number.as_i64() == Some(0),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn is_same_container(one: Value, other: Value) -> bool {
        let pod = |mut container: Value| {
            container["name"] = json!("web");
            json!({ "containers": [container] })
        };
        let ([one, other], pod_spec) = ([one, other].map(pod), Type::Object("PodSpec"));
        let is_so = is_same(&one, &other, &pod_spec, "");
        assert_eq!(is_same(&other, &one, &pod_spec, ""), is_so, "whichever comes first");
        is_so
    }

    #[test]
    fn what_clients_add_and_leave_out_says_nothing() {
        let reads = |divisor: Value| json!([{"name": "A", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu", "divisor": divisor}}}]);
        for (said, sent) in [
            (json!({}), json!({"resources": {}, "command": null, "args": [], "securityContext": {"capabilities": {}}})),
            (json!({"resources": {"limits": {}}}), json!({"resources": {}})),
            (json!({"env": [{"name": "A", "value": ""}], "stdin": false}), json!({"env": [{"name": "A"}]})),
            (json!({"livenessProbe": {"initialDelaySeconds": 0, "exec": {}}}), json!({"livenessProbe": {"exec": {}}})),
            (json!({"env": reads(Value::Null)}), json!({"env": reads(json!("0"))})),
        ] {
            assert!(is_same_container(said.clone(), sent.clone()), "{said} {sent}");
        }
    }

    #[test]
    fn what_pods_differ_by_counts_also_if_it_is_empty() {
        let limited = |cpu: &str| json!({"resources": {"limits": {"cpu": cpu}}});
        for (one, other) in [
            (json!({"image": "web:1"}), json!({"image": "web:2"})),
            (json!({"tty": true}), json!({})),
            (json!({"securityContext": {"runAsNonRoot": false}}), json!({"securityContext": {}})),
            (json!({"securityContext": {"runAsUser": 0}}), json!({})),
            (limited("0"), json!({"resources": {"limits": {}}})),
            (limited("0"), limited("1")),
            (json!({"args": ["a", ""]}), json!({"args": ["a"]})),
            (json!({"newer": false}), json!({})),
        ] {
            assert!(!is_same_container(one.clone(), other.clone()), "{one} {other}");
        }
        let term = |selector: Value| json!({"topologyKey": "zone", "labelSelector": selector});
        let term_type = Type::Object("PodAffinityTerm");
        assert!(!is_same(&term(json!({})), &term(Value::Null), &term_type, ""), "one selects all pods, and one none");
        let labelled = |labels: Value| json!({ "labels": labels });
        let metadata = Type::Object("ObjectMeta");
        let (old, new) = (labelled(json!({"old": "", "hash": "1"})), labelled(json!({"hash": "2"})));
        assert!(!is_same(&old, &new, &metadata, "hash") && !is_same(&new, &labelled(json!({})), &metadata, ""));
        assert!(is_same(&new, &labelled(json!({})), &metadata, "hash"));
    }
}
