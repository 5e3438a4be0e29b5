//! What every change to an object that exists has in common, whatever it came from.
//!
//! Invariant: what only the cluster sets stays, what must not change does not, and an object that is as asked for already is not written.

use quorate_objects::{
    kinds::{Kind, NODES, PERSISTENTVOLUMES},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    error::{Reason, Refusal},
    kv::txn::{Revision, Txn},
    rpc::ChangeKind,
};

use crate::{
    defaults,
    errors::Subject,
    pipeline::{
        Moment, Plan,
        admission::{self, node_capacity},
        delete, metadata, service_allocator, within_limits,
    },
    validation,
};

/// Plans that `stored` becomes `next`. With `seen`, only if it was last written then.
pub(crate) fn plan(
    subject: &Subject,
    kind: &'static Kind,
    stored: &Stored,
    mut next: Object,
    seen: Option<Revision>,
    snapshot: &Snapshot,
    moment: &Moment<'_>,
) -> Result<Plan, Refusal> {
    metadata::carry(&stored.object, &mut next, moment);
    if kind == &NODES {
        keep_identity(&stored.object, &mut next, &["unschedulable", "taints"]);
    } else if kind == &PERSISTENTVOLUMES {
        keep_identity(&stored.object, &mut next, &["claimRef", "persistentVolumeReclaimPolicy"]);
    }
    defaults::outdated(&stored.object, &mut next);
    defaults::fill(kind, &mut next);
    defaults::identify(kind, &mut next);
    admission::keep_given(kind, &stored.object, &mut next);
    service_allocator::carry(kind, &stored.object, &mut next);
    // What was written before there was a default, or past this pipeline, is compared as if it had it.
    let mut known = stored.object.clone();
    defaults::fill(kind, &mut known);
    if next == known {
        return Ok(Plan::unchanged(stored, ChangeKind::Unchanged, Vec::new()));
    }
    if let Some(seen) = seen.filter(|seen| *seen != stored.modified) {
        let because = format!("it was changed since revision {seen}: it is now at {}", stored.modified);
        return Err(subject
            .refuse(Reason::Conflict, because)
            .hint("read it again and make the change to what it is now, or leave out `metadata.resourceVersion`"));
    }
    let mut problems = validation::change(kind, &known, &next);
    problems.extend(validation::object(kind, &next));
    if !problems.is_empty() {
        return Err(subject.invalid(&problems));
    }
    admission::only_default(kind, subject, &next, snapshot)?;
    metadata::generation(&known, &mut next);
    let txn = if delete::is_finished(kind, &stored.object, &next) {
        service_allocator::release(&stored.object, snapshot, Txn::new()).remove(stored.key.clone(), stored.modified)
    } else {
        let txn = admission::change(kind, subject, (&known, &next), snapshot)?;
        let txn = node_capacity::take(kind, subject, (Some(&known), &next), snapshot, txn)?;
        let txn = service_allocator::assign(subject, kind, Some(&stored.object), &mut next, snapshot, moment, txn)?;
        txn.update(stored.key.clone(), stored.modified, next.to_document())
    };
    let txn = within_limits(subject, txn, Some(&stored.object), &next)?;
    let warnings = admission::warnings(kind, Some(&known), &next, snapshot);
    Ok(Plan { txn, object: next, change: ChangeKind::Configured, warnings, seen: Some(stored.modified) })
}

/// Of the spec of what the cluster makes, users change only these fields: what a node or a volume is stays.
fn keep_identity(stored: &Object, next: &mut Object, fields: &[&str]) {
    let wanted: Vec<_> = fields.iter().map(|field| (*field, next.at(&["spec", field]).cloned())).collect();
    match stored.at(&["spec"]) {
        Some(spec) => next.set(&["spec"], spec.clone()),
        None => next.unset(&["spec"]),
    }
    for (field, value) in wanted {
        match value {
            Some(value) => next.set(&["spec", field], value),
            None => next.unset(&["spec", field]),
        }
    }
}
