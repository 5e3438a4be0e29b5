//! The `status` subresource, for every kind whose strategy has one.
//!
//! A write to the subresource changes only `status` and the metadata that the kind's strategy
//! permits. A write to the object itself cannot change `status`.

use quorate_objects::{kinds::Kind, object::Object};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    error::Reason,
};
use quorate_schema::{
    go_types,
    patch::without_nulls,
    schema::{self, FieldType},
};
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
    let strategy = context.registry.strategy(kind);
    if !strategy.has_status_subresource(kind) {
        let because = format!("a {} has no `status` subresource", kind.singular);
        return Err(subject.error(Reason::BadRequest, because).into());
    }
    let sent = std::mem::replace(next, stored.clone());
    match sent.at(&[STATUS]) {
        Some(status) if kind.is_builtin() => next.set(&[STATUS], without_nulls(status)),
        _ => copy_field(&sent, next, &[STATUS]),
    }
    if kind.is_builtin() {
        add_condition_times(kind, stored, next, context.wall);
    }
    strategy.status_metadata(kind).iter().for_each(|field| copy_field(&sent, next, &["metadata", field]));
    strategy.prepare_for_status_update(stored, next);
    // Controllers and agents read the status, so its types must be right.
    let known = schema::check_status(kind, stored);
    let added = schema::check_status(kind, next).into_iter().filter(|error| !known.contains(error));
    let problems: Vec<_> = added.map(FieldError::from).collect();
    if problems.is_empty() { Ok(()) } else { Err(subject.invalid(&problems)) }
}

/// Gives a write to `status` the stored `spec`, so that the one that it ignores is not validated either. A Go
/// client sends a whole struct, in which it may have filled in only the status.
pub(super) fn keep_stored_spec(stored: &Object, next: &mut Object, context: &RequestContext<'_>) {
    if context.options.subresource == STATUS {
        copy_field(stored, next, &["spec"]);
    }
}

/// Completes the standard conditions that lack `lastTransitionTime`. Go allows that, but the readers of a node,
/// in every release, would skip the whole object.
fn add_condition_times(kind: &Kind, stored: &Object, next: &mut Object, wall: Timestamp) {
    const PATH: [&str; 2] = [STATUS, "conditions"];
    const TIME: &str = "lastTransitionTime";
    let item_type = |parent: &str, field| match &go_types::find_field(parent, field)?.type_ {
        FieldType::List(item) => item.object_name(),
        other => other.object_name(),
    };
    let type_name = item_type(&kind.kind, STATUS).and_then(|status| item_type(status, "conditions"));
    if type_name != Some("Condition") || next.items(&PATH).is_empty() {
        return;
    }
    let mut conditions = next.items(&PATH).to_vec();
    for condition in conditions.iter_mut().filter(|condition| condition.is_object() && condition[TIME].is_null()) {
        let is_same = |known: &&Value| known["type"] == condition["type"] && known["status"] == condition["status"];
        let known = stored.items(&PATH).iter().find(is_same).and_then(|known| known.get(TIME));
        condition[TIME] = known.cloned().unwrap_or_else(|| rfc3339(wall).into());
    }
    next.set(&PATH, conditions);
}

/// Removes from an applied manifest the fields that the request cannot change, so that its manager
/// does not own them.
pub(super) fn restrict_manifest(kind: &Kind, manifest: &mut Value, context: &RequestContext<'_>) {
    let Value::Object(fields) = manifest else { return };
    if context.options.subresource == STATUS {
        fields.retain(|field, _| ["apiVersion", "kind", "metadata", STATUS].contains(&field.as_str()));
        if let Some(Value::Object(metadata)) = fields.get_mut("metadata") {
            let identity = ["name", "namespace", "uid", "resourceVersion"];
            let writable = context.registry.strategy(kind).status_metadata(kind);
            metadata.retain(|field, _| identity.iter().chain(writable).any(|kept| kept == field));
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
