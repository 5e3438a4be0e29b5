//! How important a pod is: by its priority class, or the default one.
//!
//! A pod gets its priority when it is made, and keeps it whatever becomes of the class (Kubernetes' admission plugin `Priority`). Pods that
//! controllers make get theirs when they are bound; until then it is that of their class.
//!
//! Invariant: a class that is not there is an error; it is never taken for the default.

use serde_json::Value;
use thiserror::Error;

use crate::{kinds::PRIORITYCLASSES, object::Object, snapshot::Snapshot};

/// The highest value that users may give a class; above are those of the cluster itself.
pub const MOST: i32 = 1_000_000_000;

/// The classes every cluster has, with their values and what they are for.
pub const SYSTEM: [(&str, i32, &str); 2] = [
    ("system-cluster-critical", 2_000_000_000, "for what the whole cluster needs, on whichever node"),
    ("system-node-critical", 2_000_001_000, "for what a node needs, and which cannot run on another"),
];

/// How important a pod is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Priority {
    /// The larger, the more important.
    pub value: i32,
    /// Whether it only waits for room, and never preempts less important pods: `preemptionPolicy: Never`.
    pub only_waits: bool,
}

/// Why a pod has no priority.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PriorityError {
    /// There is no such class.
    #[error("there is no PriorityClass `{0}`")]
    NoClass(String),
    /// It asks for another one than that of its class.
    #[error("`spec.{field}` is {found}, but follows from the priority class, by which it is {expected}")]
    Other {
        /// `priority` or `preemptionPolicy`.
        field: &'static str,
        /// What the pod says.
        found: String,
        /// What its class says.
        expected: String,
    },
}

/// The priority of a pod: its own, or, if it has none yet, that of its class.
///
/// # Errors
/// If that class is not there.
pub fn of(pod: &Object, objects: &Snapshot) -> Result<Priority, PriorityError> {
    if pod.at(&["spec", "priority"]).is_some() {
        return Ok(read(pod, &["spec", "priority"], &["spec", "preemptionPolicy"]));
    }
    Ok(class(pod, objects)?.map_or_else(Priority::default, |class| read(class, &["value"], &["preemptionPolicy"])))
}

/// Writes into a pod what follows from its class: `priority`, `preemptionPolicy`, and the name of the class if it is the default one.
///
/// # Errors
/// If the class is not there, or the pod says otherwise.
pub fn settle(pod: &mut Object, objects: &Snapshot) -> Result<(), PriorityError> {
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
                return Err(PriorityError::Other { field, found, expected });
            }
        }
    }
    Ok(())
}

/// The class a pod names, or the default one: of several, that with the lowest value.
fn class<'a>(pod: &Object, objects: &'a Snapshot) -> Result<Option<&'a Object>, PriorityError> {
    if let Some(name) = pod.text(&["spec", "priorityClassName"]).filter(|name| !name.is_empty()) {
        let class = objects.find(&PRIORITYCLASSES, None, name);
        return class.map(|class| Some(&class.object)).ok_or_else(|| PriorityError::NoClass(name.to_owned()));
    }
    let classes = objects.list(&PRIORITYCLASSES).map(|class| &class.object);
    let defaults = classes.filter(|class| class.at(&["globalDefault"]) == Some(&Value::Bool(true)));
    Ok(defaults.min_by_key(|class| read(class, &["value"], &[]).value))
}

fn read(object: &Object, value: &[&str], policy: &[&str]) -> Priority {
    let value = object.at(value).and_then(Value::as_i64).unwrap_or_default();
    let value = i32::try_from(value).unwrap_or(if value < 0 { i32::MIN } else { i32::MAX });
    Priority { value, only_waits: object.text(policy) == Some("Never") }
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
    fn a_pod_has_the_priority_of_its_class_or_of_the_default_one_and_keeps_it() {
        let objects = cluster(&[("gold", 1000, false), ("usual", 10, true), ("other", 20, true)]);
        for (spec, value, name) in [(json!({"priorityClassName": "gold"}), 1000, "gold"), (json!({}), 10, "usual")] {
            let mut pod = pod(&spec);
            assert_eq!(of(&pod, &objects), Ok(Priority { value, only_waits: true }));
            settle(&mut pod, &objects).unwrap();
            assert_eq!(pod.text(&["spec", "priorityClassName"]), Some(name));
            assert_eq!(of(&pod, &Snapshot::default()), Ok(Priority { value, only_waits: true }));
        }
        let mut plain = pod(&json!({}));
        settle(&mut plain, &cluster(&[])).unwrap();
        assert_eq!(plain.at(&["spec"]), Some(&json!({"priority": 0, "preemptionPolicy": "PreemptLowerPriority"})));
    }

    #[test]
    fn a_class_that_is_not_there_or_says_otherwise_is_an_error() {
        let objects = cluster(&[("gold", 1000, false)]);
        let refused = |spec| settle(&mut pod(&spec), &objects).unwrap_err().to_string();
        assert_eq!(refused(json!({"priorityClassName": "silver"})), "there is no PriorityClass `silver`");
        assert_eq!(
            refused(json!({"priorityClassName": "gold", "priority": 5})),
            "`spec.priority` is 5, but follows from the priority class, by which it is 1000"
        );
        assert!(refused(json!({"priority": 5})).starts_with("`spec.priority` is 5"));
    }
}
