//! Says of an object, without a cluster, what admission would refuse it for beyond its fields: names, grammars, what does not go together.
//!
//! Invariant: it is the same validation; only what depends on other objects or on the cluster is not asked.

use quorate_objects::{
    admission::{
        Denied,
        pod_security::{self, Level, Violations},
    },
    kinds::{Kind, PODS},
    object::Object,
    patch::without_nulls,
};
use serde_json::Value;

use crate::{defaults, validation};

/// One thing that is wrong with an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// A sentence that names the field.
    pub message: String,
    /// What to do instead, where we know.
    pub hint: Option<String>,
}

/// What is wrong with an object whose fields are acceptable; in a namespace, if there is one to look at. Nothing, if its kind is not known
/// here.
#[must_use]
pub fn problems(object: &Object, namespace: Option<&Object>) -> Vec<Problem> {
    let Some(kind) = Kind::of(object.api_version(), object.kind()) else { return Vec::new() };
    let mut value = Value::Object(object.as_map().clone());
    defaults::fold(kind, &mut value);
    let Ok(mut object) = Object::from_value(without_nulls(&value)) else { return Vec::new() };
    if let Some(begun) = object.text(&["metadata", "generateName"]).filter(|_| object.name().is_empty()) {
        let name = format!("{begun}x"); // as the cluster would end it
        object.set(&["metadata", "name"], name);
    }
    defaults::fill(kind, &mut object);
    let mut problems = validation::new_object(kind, &object);
    problems.extend(validation::object(kind, &object));
    let spec = object.at(&["spec"]).filter(|_| kind == &PODS);
    let enforced = namespace.map_or(Level::Privileged, Level::enforced);
    let insecure = spec.and_then(|spec| Violations::of(enforced, spec)).map(Denied::Insecure);
    let problems = problems.into_iter().map(|problem| Problem { message: problem.text, hint: problem.hint });
    problems.chain(insecure.map(|denied| Problem { message: denied.to_string(), hint: None })).collect()
}

/// What is to be known of an object that nothing is wrong with; in a namespace, if there is one to look at.
#[must_use]
pub fn warnings(object: &Object, namespace: Option<&Object>) -> Vec<String> {
    let insecure = namespace.and_then(|namespace| pod_security::warning(namespace, object));
    let kind = Kind::of(object.api_version(), object.kind());
    insecure.into_iter().chain(kind.and_then(|kind| validation::shortcoming(kind, object))).collect()
}
