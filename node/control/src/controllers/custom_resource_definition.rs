//! CustomResourceDefinition (CRD) controller.
//!
//! Accepts the names of a CRD unless another CRD of its group uses them, and then establishes it.
//! When a CRD is deleted, deletes its custom resources and then removes the cleanup finalizer.
//! Source: apiextensions-apiserver `pkg/controller/{status,establish,finalizer}`.
//!
//! Invariant: no two CRDs of a group accept the same name. If several request a free name, the
//! oldest one gets it.

use quorate_objects::{
    kinds::{CLEANUP_FINALIZER, CUSTOMRESOURCEDEFINITIONS, Definition, Kind},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{clock::Timestamp, kv::txn::Txn};
use serde_json::{Value, json};

use crate::{
    controllers::garbage_collector,
    decision::{Decision, ReconcileContext},
    object::edit::{Condition, delete, set_condition, update, update_or_remove},
    state::ClusterState,
};

const REQUESTED: [&str; 2] = ["spec", "names"];
const ACCEPTED: [&str; 2] = ["status", "acceptedNames"];

/// The fields whose names must be distinct within a group: resource names, and kind names.
const NAME_CLASSES: [&[(&str, &str)]; 2] = [
    &[("plural", "PluralConflict"), ("singular", "SingularConflict"), ("shortNames", "ShortNamesConflict")],
    &[("kind", "KindConflict"), ("listKind", "ListKindConflict")],
];

/// Establishes a CRD, or cleans up after a deleted one.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    crd: &Stored,
    decision: &mut Decision,
) {
    let object = &crd.object;
    if object.is_terminating() {
        if object.finalizers().contains(&CLEANUP_FINALIZER) {
            finalize(state.objects, crd, context.wall, decision);
        }
    } else if object.at(&REQUESTED) != object.at(&ACCEPTED)
        || !object.is_true("NamesAccepted")
        || !object.is_true("Established")
    {
        accept_names(state.objects, crd, context.wall, decision);
    }
}

fn accept_names(objects: &Snapshot, crd: &Stored, wall: Timestamp, decision: &mut Decision) {
    let group = |stored: &Stored| stored.object.text(&["spec", "group"]).map(str::to_owned);
    let others = objects.list(&CUSTOMRESOURCEDEFINITIONS).filter(|other| other.key != crd.key);
    let others: Vec<_> = others.filter(|other| group(other) == group(crd)).collect();
    let mut accepted = crd.object.at(&REQUESTED).and_then(Value::as_object).cloned().unwrap_or_default();
    let mut conflict = None;
    for class in NAME_CLASSES {
        let in_class = |object, path| class.iter().flat_map(move |(field, _)| names(object, path, field));
        let own: Vec<_> = in_class(&crd.object, ACCEPTED).collect();
        let mut used: Vec<_> = others.iter().flat_map(|other| in_class(&other.object, ACCEPTED)).collect();
        // An older CRD may accept a name in this same pass.
        let older = others.iter().filter(|other| (other.created, &other.key) < (crd.created, &crd.key));
        used.extend(older.flat_map(|other| in_class(&other.object, REQUESTED)));
        for (field, reason) in class {
            if let Some(name) =
                names(&crd.object, REQUESTED, field).find(|name| used.contains(name) && !own.contains(name))
            {
                conflict = Some((*reason, format!("{name:?} is already in use")));
                accepted.remove(*field);
                let previous = crd.object.at(&["status", "acceptedNames", field]);
                accepted.extend(previous.map(|previous| ((*field).to_owned(), previous.clone())));
            }
        }
    }
    // Typed clients require these fields.
    for field in ["plural", "kind"] {
        accepted.entry(field).or_insert_with(|| json!(""));
    }

    let mut next = crd.object.clone();
    next.set(&ACCEPTED, accepted);
    let (status, reason, message) = match &conflict {
        Some((reason, message)) => ("False", *reason, message.as_str()),
        None => ("True", "NoConflicts", "no conflicts found"),
    };
    set_condition(&mut next, Condition { kind: "NamesAccepted", status, reason, message }, wall);
    // An established CRD stays established under its previous names.
    if !next.is_true("Established") {
        let (reason, message) = match conflict {
            Some(_) => ("NotAccepted", "not all names are accepted"),
            None => ("InitialNamesAccepted", "the initial names have been accepted"),
        };
        set_condition(&mut next, Condition { kind: "Established", status, reason, message }, wall);
    }
    if let Some((_, message)) = conflict {
        decision.explain(&crd.key, format!("the name {message} by another CRD of the group"));
    }
    decision.propose(update(Txn::new(), crd, &next));
}

/// Iterates over the names in one field of a CRD's requested or accepted names.
fn names<'a>(crd: &'a Object, [part, names]: [&str; 2], field: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let path = [part, names, field];
    crd.text(&path).into_iter().chain(crd.items(&path).iter().filter_map(Value::as_str))
}

fn finalize(objects: &Snapshot, crd: &Stored, wall: Timestamp, decision: &mut Decision) {
    // The requested names identify the stored objects even if the CRD is not established.
    let spec = crd.object.at(&["spec"]).unwrap_or(&Value::Null);
    let kind = Definition::new(spec, &spec["names"]).map(|definition| definition.kind);
    let instances: Vec<_> = kind.iter().flat_map(|kind| objects.list(kind)).collect();
    let mut next = crd.object.clone();
    let (status, reason, message) = if !instances.is_empty() {
        decision.propose_each(instances.iter().map(|instance| delete(Txn::new(), instance, wall)));
        decision.explain(&crd.key, format!("waiting for {} custom resources to be deleted", instances.len()));
        ("True", "InstanceDeletionInProgress", "CustomResource deletion is in progress")
    } else if kind.is_some_and(|kind| has_uncollected_dependents(objects, &kind)) {
        decision.explain(&crd.key, "waiting for the garbage collector to delete the dependents of its objects");
        return;
    } else {
        next.remove_finalizer(CLEANUP_FINALIZER);
        ("False", "InstanceDeletionCompleted", "removed all instances")
    };
    set_condition(&mut next, Condition { kind: "Terminating", status, reason, message }, wall);
    decision.propose(update_or_remove(Txn::new(), crd, &next));
}

/// Returns whether the garbage collector has yet to delete a dependent of a deleted custom resource.
/// It can do so only while the owner's kind exists.
fn has_uncollected_dependents(objects: &Snapshot, kind: &Kind) -> bool {
    objects.all().filter(|stored| stored.object.is_owned() && !stored.object.is_terminating()).any(|stored| {
        stored.object.owners().iter().any(|owner| owner.kind == kind.kind)
            && garbage_collector::owners_absent(objects, stored).is_some()
    })
}

#[cfg(test)]
mod tests;
