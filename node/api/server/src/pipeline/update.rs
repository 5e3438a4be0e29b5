//! The update path shared by apply, replace, patch and scale.
//!
//! Invariant: server-managed and immutable fields are preserved, and an unchanged object is not
//! written.

use quorate_objects::{
    kinds::Kind,
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_policy::inventory;
use quorate_proto::{
    error::Reason,
    kv::txn::{Revision, Txn},
    rpc::ChangeKind,
};
use quorate_schema::go_types;

use crate::{
    defaults,
    errors::{ErrorSubject, StandardFailure, StatusError},
    pipeline::{
        RequestContext, WritePlan,
        admission::{self, node_capacity},
        check_limits, delete, image_pins, managed_fields, metadata,
        mutation::{self, Mutation},
        parse_object, service_allocator, status, subresources,
    },
};

/// Plans the update of `stored` to `next`. If `expected_version` is set, it must match the object's
/// revision.
pub(crate) fn plan(
    subject: &ErrorSubject,
    kind: &Kind,
    stored: &Stored,
    mut next: Object,
    expected_version: Option<Revision>,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
) -> Result<WritePlan, StatusError> {
    let mut warnings = Vec::from_iter(image_pins::warning(kind, Some(&stored.object), &next));
    let is_mutated = mutation::substitute(subject, kind, &mut next, context)?;
    // What a Go client cannot tell apart is no change, to any of the comparisons below and in controllers.
    let mut sent = next.into_value();
    go_types::remove_unset(kind, &mut sent);
    go_types::keep_notation(kind, stored.object.as_map(), &mut sent);
    next = parse_object(subject, sent)?;
    warnings.extend(metadata::remove_duplicate_owners(&mut next));
    metadata::preserve(&stored.object, &mut next);
    status::restrict_update(subject, kind, &stored.object, &mut next, context)?;
    subresources::restrict_update(subject, kind, &stored.object, &mut next, context)?;
    image_pins::protect(kind, Some(&stored.object), &mut next);
    // The webhooks' result is planned again, and only that plan's warnings reach the client.
    if !matches!(context.mutation, Mutation::Pending) {
        warnings.extend(inventory::ineffective_key_warnings(kind, Some(&stored.object), &next));
        warnings.extend(inventory::enforce(kind, Some(&stored.object), &mut next));
    }
    let strategy = context.registry.strategy(kind);
    strategy.prepare_for_update(&stored.object, &mut next);
    strategy.set_defaults(&mut next);
    defaults::explicit::set(kind, Some(&stored.object), &mut next);
    strategy.set_identity_defaults(&mut next);
    service_allocator::preserve_allocations(kind, &stored.object, &mut next);
    // Default the stored object before comparing. It may predate a default or have bypassed this
    // pipeline.
    let mut known = stored.object.clone();
    strategy.set_defaults(&mut known);
    defaults::canonicalize_quantities(kind, &mut next, Some(&known));
    if !is_mutated {
        managed_fields::track(kind, Some(&known), &mut next, context);
    }
    let is_no_op = || managed_fields::have_same_content(&known, &next);
    if let Some(expected_version) = expected_version.filter(|expected_version| *expected_version != stored.modified) {
        // The CLI may resubmit an exported manifest. For Kubernetes clients the revision is a lock:
        // of two that increment a counter to the same value, one must fail.
        if context.options.field_validation.is_none() && is_no_op() {
            return Ok(WritePlan::unchanged(stored, ChangeKind::Unchanged, warnings));
        }
        let because = format!(
            "the object has been modified since revision {expected_version}: it is now at revision {}",
            stored.modified
        );
        let error = subject
            .error(Reason::Conflict, because)
            .hint("apply your changes to the latest version and try again, or omit `metadata.resourceVersion`");
        let standard = Some(StandardFailure::StaleResourceVersion);
        return Err(StatusError { may_be_retry: is_no_op(), standard, ..error.into() });
    }
    if matches!(context.mutation, Mutation::Pending) {
        return Ok(mutation::candidate(next, Some(stored.modified)));
    }
    if next == known {
        return Ok(WritePlan::unchanged(stored, ChangeKind::Unchanged, warnings));
    }
    managed_fields::record_apply_time(&mut next, context);
    let problems = strategy.update_errors(&known, &next);
    if !problems.is_empty() {
        return Err(subject.invalid(&problems));
    }
    admission::storage::check(subject, Some(&known), &next, snapshot)?;
    admission::check_single_default_class(kind, subject, &next, snapshot)?;
    warnings.extend(admission::isolation::check(kind, subject, Some(&known), &next, snapshot, context)?);
    metadata::bump_generation(strategy, kind, &known, &mut next);
    let txn = if delete::completes_deletion(kind, &stored.object, &next) {
        service_allocator::release(&stored.object, snapshot, Txn::new()).remove(stored.key.clone(), stored.modified)
    } else {
        let txn = admission::update(kind, subject, (&known, &next), snapshot)?;
        let txn = node_capacity::reserve(kind, subject, (Some(&known), &next), snapshot, txn)?;
        let txn = service_allocator::allocate(subject, kind, Some(&stored.object), &mut next, snapshot, context, txn)?;
        let txn = admission::claims::record(kind, subject, &next, snapshot, txn)?;
        txn.update(stored.key.clone(), stored.modified, next.to_document())
    };
    let txn = check_limits(subject, txn, Some(&stored.object), &next)?;
    warnings.extend(admission::warnings(kind, strategy, Some(&known), &next, snapshot));
    Ok(WritePlan {
        txn,
        object: next,
        change: ChangeKind::Configured,
        warnings,
        previous_revision: Some(stored.modified),
    })
}
