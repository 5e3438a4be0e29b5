//! The update path shared by apply, replace, patch and scale.
//!
//! Invariant: server-managed and immutable fields are preserved, and an unchanged object is not
//! written.

use quorate_objects::{
    kinds::{Kind, NODES, PERSISTENTVOLUMES},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    error::Reason,
    kv::txn::{Revision, Txn},
    rpc::ChangeKind,
};

use crate::{
    defaults,
    errors::{ErrorSubject, StatusError},
    pipeline::{
        RequestContext, WritePlan,
        admission::{self, node_capacity},
        check_limits, delete, metadata, service_allocator,
    },
    validation,
};

/// Plans the update of `stored` to `next`. If `expected_version` is set, it must match the object's
/// revision.
pub(crate) fn plan(
    subject: &ErrorSubject,
    kind: &'static Kind,
    stored: &Stored,
    mut next: Object,
    expected_version: Option<Revision>,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
) -> Result<WritePlan, StatusError> {
    metadata::preserve(&stored.object, &mut next, context);
    if kind == &NODES {
        restrict_spec_update(&stored.object, &mut next, &["unschedulable", "taints"]);
    } else if kind == &PERSISTENTVOLUMES {
        restrict_spec_update(&stored.object, &mut next, &["claimRef", "persistentVolumeReclaimPolicy"]);
    }
    defaults::clear_stale_defaults(&stored.object, &mut next);
    defaults::set_defaults(kind, &mut next);
    defaults::set_identity_defaults(kind, &mut next);
    admission::preserve_admission_fields(kind, &stored.object, &mut next);
    service_allocator::preserve_allocations(kind, &stored.object, &mut next);
    // Default the stored object before comparing. It may predate a default or have bypassed this
    // pipeline.
    let mut known = stored.object.clone();
    defaults::set_defaults(kind, &mut known);
    if next == known {
        return Ok(WritePlan::unchanged(stored, ChangeKind::Unchanged, Vec::new()));
    }
    if let Some(expected_version) = expected_version.filter(|expected_version| *expected_version != stored.modified) {
        let because = format!(
            "the object has been modified since revision {expected_version}: it is now at revision {}",
            stored.modified
        );
        return Err(subject
            .error(Reason::Conflict, because)
            .hint("apply your changes to the latest version and try again, or omit `metadata.resourceVersion`")
            .into());
    }
    let mut problems = validation::update(kind, &known, &next);
    problems.extend(validation::object(kind, &next));
    if !problems.is_empty() {
        return Err(subject.invalid(&problems));
    }
    admission::check_single_default_class(kind, subject, &next, snapshot)?;
    metadata::bump_generation(&known, &mut next);
    let txn = if delete::completes_deletion(kind, &stored.object, &next) {
        service_allocator::release(&stored.object, snapshot, Txn::new()).remove(stored.key.clone(), stored.modified)
    } else {
        let txn = admission::update(kind, subject, (&known, &next), snapshot)?;
        let txn = node_capacity::reserve(kind, subject, (Some(&known), &next), snapshot, txn)?;
        let txn = service_allocator::allocate(subject, kind, Some(&stored.object), &mut next, snapshot, context, txn)?;
        txn.update(stored.key.clone(), stored.modified, next.to_document())
    };
    let txn = check_limits(subject, txn, Some(&stored.object), &next)?;
    let warnings = admission::warnings(kind, Some(&known), &next, snapshot);
    Ok(WritePlan {
        txn,
        object: next,
        change: ChangeKind::Configured,
        warnings,
        previous_revision: Some(stored.modified),
    })
}

/// Restricts a spec update of a cluster-created object to `fields`, which preserves the identity of
/// a node or volume.
fn restrict_spec_update(stored: &Object, next: &mut Object, fields: &[&str]) {
    let requested: Vec<_> = fields.iter().map(|field| (*field, next.at(&["spec", field]).cloned())).collect();
    match stored.at(&["spec"]) {
        Some(spec) => next.set(&["spec"], spec.clone()),
        None => next.unset(&["spec"]),
    }
    for (field, value) in requested {
        match value {
            Some(value) => next.set(&["spec", field], value),
            None => next.unset(&["spec", field]),
        }
    }
}
