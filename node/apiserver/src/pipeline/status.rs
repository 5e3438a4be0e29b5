//! The `status` subresource, for every kind whose strategy has one.
//!
//! A write to the subresource changes only `status` and, for a built-in kind, labels and
//! annotations. A write to the object itself cannot change `status`.

use quorate_objects::{
    accessors::EXTENDED_RESOURCES,
    kinds::{DEPLOYMENTS, Kind, NODES},
    object::Object,
    patch::without_nulls,
    schema,
};
use quorate_proto::error::Reason;
use serde_json::Value;

use crate::{
    errors::{ErrorSubject, FieldError, StatusError},
    pipeline::{RequestContext, subresources::Part},
    strategy::Strategy,
};

/// The name of the subresource and of its field.
pub(crate) const STATUS: &str = "status";

/// Returns whether `status` is not an ordinary field of a kind.
pub(super) fn is_separate(strategy: &dyn Strategy, kind: &Kind) -> bool {
    kind.is_builtin() || strategy.has_status_subresource(kind)
}

/// Returns whether the request can change `status`.
pub(super) fn is_writable(kind: &Kind, context: &RequestContext<'_>) -> bool {
    context.options.subresource == STATUS
        || Part::find(kind, context.options.subresource) == Some(Part::Approval)
        || !is_separate(context.registry.strategy(kind), kind)
}

/// Returns the metadata fields that a write to the subresource can change.
fn writable_metadata(kind: &Kind) -> &'static [&'static str] {
    match kind.is_builtin() {
        // Kubernetes makes this exception.
        true if kind == &DEPLOYMENTS => &["annotations", "managedFields"],
        true => &["annotations", "labels", "managedFields"],
        false => &["managedFields"],
    }
}

/// Resets the parts of `next` that the request cannot change, and checks a written `status`.
pub(super) fn restrict_update(
    subject: &ErrorSubject,
    kind: &Kind,
    stored: &Object,
    next: &mut Object,
    context: &RequestContext<'_>,
) -> Result<(), StatusError> {
    if context.options.subresource != STATUS {
        if !is_writable(kind, context) {
            copy_field(stored, next, &[STATUS]);
        }
        return Ok(());
    }
    if !context.registry.strategy(kind).has_status_subresource(kind) {
        let because = format!("a {} has no `status` subresource", kind.singular);
        return Err(subject.error(Reason::BadRequest, because).into());
    }
    let sent = std::mem::replace(next, stored.clone());
    match sent.at(&[STATUS]) {
        Some(status) if kind.is_builtin() => next.set(&[STATUS], without_nulls(status)),
        _ => copy_field(&sent, next, &[STATUS]),
    }
    writable_metadata(kind).iter().for_each(|field| copy_field(&sent, next, &["metadata", field]));
    if kind == &NODES {
        record_extended_resources(stored, next);
    }
    // Controllers and agents read the status, so its types must be right.
    let known = schema::check_status(kind, stored);
    let added = schema::check_status(kind, next).into_iter().filter(|error| !known.contains(error));
    let problems: Vec<_> = added
        .map(|error| FieldError { field: Some(error.path.to_string()), text: error.message, hint: error.hint })
        .collect();
    if problems.is_empty() { Ok(()) } else { Err(subject.invalid(&problems)) }
}

/// Records the extended resources that a user has added to a node's capacity, and makes them allocatable.
fn record_extended_resources(stored: &Object, next: &mut Object) {
    let is_added = |name: &str| name.contains('/') && stored.at(&[STATUS, "capacity", name]).is_none();
    let mut resources = next.at(&[STATUS, "capacity"]).and_then(Value::as_object).cloned().unwrap_or_default();
    resources.retain(|name, _| is_added(name) || stored.as_node().has_extended_resource(name));
    let annotation = ["metadata", "annotations", EXTENDED_RESOURCES];
    match resources.keys().map(String::as_str).collect::<Vec<_>>().join(",") {
        names if names.is_empty() => next.unset(&annotation),
        names => next.set(&annotation, names),
    }
    resources.into_iter().for_each(|(name, amount)| next.set(&[STATUS, "allocatable", &name], amount));
}

/// Removes from an applied manifest the fields that the request cannot change, so that its manager
/// does not own them.
pub(super) fn restrict_manifest(kind: &Kind, manifest: &mut Value, context: &RequestContext<'_>) {
    let Value::Object(fields) = manifest else { return };
    if context.options.subresource == STATUS {
        fields.retain(|field, _| ["apiVersion", "kind", "metadata", STATUS].contains(&field.as_str()));
        if let Some(Value::Object(metadata)) = fields.get_mut("metadata") {
            let identity = ["name", "namespace", "uid", "resourceVersion"];
            metadata.retain(|field, _| identity.iter().chain(writable_metadata(kind)).any(|kept| kept == field));
        }
    } else if !is_writable(kind, context) {
        fields.remove(STATUS);
    }
}

/// Copies a field, or its absence, from one object to another.
pub(super) fn copy_field(from: &Object, to: &mut Object, path: &[&str]) {
    match from.at(path) {
        Some(value) => to.set(path, value.clone()),
        None => to.unset(path),
    }
}
