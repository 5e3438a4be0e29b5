//! Pod priority, resolved from the pod's PriorityClass or the global default.
//!
//! A pod's priority is set at creation and is unaffected by later changes to the class (Kubernetes'
//! `Priority` admission plugin). Pods created by controllers receive it when they are bound, and
//! use their class's value until then.
//!
//! Invariant: a missing class is an error and never falls back to the default.

use serde_json::Value;
use thiserror::Error;

use crate::{kinds::PRIORITYCLASSES, object::Object, snapshot::Snapshot};

/// Maximum value of a user-defined class. Higher values are reserved for system classes.
pub const MAX_USER_PRIORITY: i32 = 1_000_000_000;

/// The built-in classes, with their values and descriptions.
pub const SYSTEM_CLASSES: [(&str, i32, &str); 2] = [
    ("system-cluster-critical", 2_000_000_000, "for what the whole cluster needs, on whichever node"),
    ("system-node-critical", 2_000_001_000, "for what a node needs, and which cannot run on another"),
];

/// A pod's priority and preemption policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Priority {
    /// The priority. Higher values are more important.
    pub value: i32,
    /// Whether the pod waits for capacity instead of preempting lower-priority pods
    /// (`preemptionPolicy: Never`).
    pub never_preempts: bool,
}

/// The reason a pod's priority cannot be resolved.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PriorityError {
    /// The PriorityClass does not exist.
    #[error("no PriorityClass with name {0} was found")]
    ClassNotFound(String),
    /// The pod specifies a value that differs from its class.
    #[error("`spec.{field}` is {found}, but the priority class requires {expected}")]
    Mismatch {
        /// `priority` or `preemptionPolicy`.
        field: &'static str,
        /// The value in the pod.
        found: String,
        /// The value in the class.
        expected: String,
    },
}

/// Returns the pod's own priority, or that of its class if it has none yet.
///
/// # Errors
/// Fails if the class does not exist.
pub fn resolve(pod: &Object, objects: &Snapshot) -> Result<Priority, PriorityError> {
    let spec = pod.as_pod().spec();
    if let Some(value) = spec.priority() {
        return Ok(Priority::new(value, spec.preemption_policy()));
    }
    Ok(class(pod, objects)?.map_or_else(Priority::default, Priority::from_class))
}

/// Sets `priority` and `preemptionPolicy` from the pod's class, and `priorityClassName` if the
/// default class applies.
///
/// # Errors
/// Fails if the class does not exist or the pod specifies different values.
pub fn admit(pod: &mut Object, objects: &Snapshot) -> Result<(), PriorityError> {
    let class = class(pod, objects)?;
    let field = |field| class.and_then(|class| class.at(&[field])).cloned();
    if let Some(class) = class {
        pod.set(&["spec", "priorityClassName"], class.name());
    }
    let policy = field("preemptionPolicy").unwrap_or_else(|| "PreemptLowerPriority".into());
    for (field, expected) in [("priority", field("value").unwrap_or_else(|| 0.into())), ("preemptionPolicy", policy)] {
        match pod.at(&["spec", field]) {
            None => pod.set(&["spec", field], expected),
            Some(found) if *found == expected || class.is_none() && field == "preemptionPolicy" => {}
            Some(found) => {
                let [found, expected] = [found, &expected].map(Value::to_string);
                return Err(PriorityError::Mismatch { field, found, expected });
            }
        }
    }
    Ok(())
}

/// Sets `priorityClassName` if the default class applies, so that the quotas of that class count the pod.
pub fn set_default_class(pod: &mut Object, objects: &Snapshot) {
    if let Ok(Some(class)) = class(pod, objects) {
        pod.set(&["spec", "priorityClassName"], class.name());
    }
}

/// Returns the pod's class, or else the global default with the lowest value.
fn class<'a>(pod: &Object, objects: &'a Snapshot) -> Result<Option<&'a Object>, PriorityError> {
    if let Some(name) = pod.as_pod().spec().priority_class_name().filter(|name| !name.is_empty()) {
        let class = objects.find(&PRIORITYCLASSES, None, name);
        return class.map(|class| Some(&class.object)).ok_or_else(|| PriorityError::ClassNotFound(name.to_owned()));
    }
    let classes = objects.list(&PRIORITYCLASSES).map(|class| &class.object);
    let defaults = classes.filter(|class| class.at(&["globalDefault"]) == Some(&Value::Bool(true)));
    Ok(defaults.min_by_key(|class| Priority::from_class(class).value))
}

impl Priority {
    /// Saturates `value` to the range of `i32`.
    fn new(value: i64, preemption_policy: Option<&str>) -> Self {
        let value = i32::try_from(value).unwrap_or(if value < 0 { i32::MIN } else { i32::MAX });
        Self { value, never_preempts: preemption_policy == Some("Never") }
    }

    fn from_class(class: &Object) -> Self {
        Self::new(class.at(&["value"]).and_then(Value::as_i64).unwrap_or_default(), class.text(&["preemptionPolicy"]))
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;

    fn cluster(classes: &[(&str, i32, bool)]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for (name, value, default) in classes {
            let class = json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name},
                "value": value, "globalDefault": default, "preemptionPolicy": "Never"});
            let class = Object::from_value(class).unwrap().to_document();
            snapshot.commit(&Txn::new().create(PRIORITYCLASSES.key(None, name).unwrap(), class)).unwrap();
        }
        snapshot
    }

    fn pod(spec: &Value) -> Object {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": spec});
        Object::from_value(pod).unwrap()
    }

    #[test]
    fn priority_comes_from_class_or_default_and_is_retained() {
        let objects = cluster(&[("gold", 1000, false), ("usual", 10, true), ("other", 20, true)]);
        for (spec, value, name) in [(json!({"priorityClassName": "gold"}), 1000, "gold"), (json!({}), 10, "usual")] {
            let mut pod = pod(&spec);
            assert_eq!(resolve(&pod, &objects), Ok(Priority { value, never_preempts: true }));
            admit(&mut pod, &objects).unwrap();
            assert_eq!(pod.as_pod().spec().priority_class_name(), Some(name));
            assert_eq!(resolve(&pod, &Snapshot::default()), Ok(Priority { value, never_preempts: true }));
        }
        let mut plain = pod(&json!({}));
        admit(&mut plain, &cluster(&[])).unwrap();
        assert_eq!(plain.at(&["spec"]), Some(&json!({"priority": 0, "preemptionPolicy": "PreemptLowerPriority"})));
    }

    #[test]
    fn missing_or_mismatched_class_is_rejected() {
        let objects = cluster(&[("gold", 1000, false)]);
        let refused = |spec| admit(&mut pod(&spec), &objects).unwrap_err().to_string();
        assert_eq!(refused(json!({"priorityClassName": "silver"})), "no PriorityClass with name silver was found");
        assert_eq!(
            refused(json!({"priorityClassName": "gold", "priority": 5})),
            "`spec.priority` is 5, but the priority class requires 1000"
        );
        assert!(refused(json!({"priority": 5})).starts_with("`spec.priority` is 5"));
    }
}
