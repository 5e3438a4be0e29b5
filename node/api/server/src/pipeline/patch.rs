//! Patching: merge, strategic merge and JSON patches, and the entry to server-side apply.
//!
//! A patch is applied to the object in the snapshot, in the API version that the client used. The
//! difference to the stored object is a merge patch, so all types share its limits and checks.
//!
//! Invariant: a patch that cannot be applied in full changes nothing.

mod operations;

use quorate_objects::{
    kinds::Kind,
    meta::version_conversion,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Document,
    rpc::{
        Reference,
        write::{Patch, PatchType},
    },
};
use quorate_schema::{
    go_types,
    patch::{difference, strategic},
    schema,
};
use serde_json::Value;

use crate::{
    errors::{ErrorSubject, FieldError, FieldReason, StatusError, Verb},
    pipeline::{self, RequestContext, WritePlan, decode, field_validation, server_side_apply, status, update},
    zero_values,
};

/// Plans a patch of any type.
pub(crate) fn plan(
    reference: &Reference,
    patch: &Patch,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
) -> Result<WritePlan, StatusError> {
    let apply = match patch.patch_type {
        PatchType::Merge => apply_merge_patch,
        PatchType::Strategic => apply_strategic_patch,
        PatchType::Json => apply_json_patch,
        PatchType::Apply { force } => {
            return server_side_apply::plan(reference, patch, force, snapshot, context);
        }
    };
    let (kind, subject, stored) = pipeline::existing(Verb::Patch, reference, snapshot, context.registry)?;
    let served = decode::served_version(kind, &subject, patch.api_version.as_deref())?;
    if patch.patch_type == PatchType::Merge && served == kind {
        return plan_merge(&subject, kind, stored, &patch.body, snapshot, context);
    }
    let body = decode::json(&subject, "the patch", &patch.body)?;
    let live = stored.to_served_object().into_value();
    let patched = apply(&subject, served, &body, &version_conversion::to_served_version(served, live.clone()))?;
    let desired = version_conversion::to_storage_version(served, patched, Some(&live));
    plan_merge(&subject, kind, stored, &to_merge_patch(&subject, &live, desired)?, snapshot, context)
}

/// Plans a merge patch in the storage version.
pub(super) fn plan_merge(
    subject: &ErrorSubject,
    kind: &Kind,
    stored: &Stored,
    patch: &Document,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
) -> Result<WritePlan, StatusError> {
    let strategy = context.registry.strategy(kind);
    let (patch, mut warnings) = decode::patch(kind, subject, patch, context)?;
    let mut next = stored.object.clone();
    next.merge(&patch);
    status::keep_stored_spec(&stored.object, &mut next, context);
    let mut next = next.into_value();
    schema::coerce_values(&mut next);
    warnings.extend(field_validation::apply(subject, kind, &mut next, Some(&stored.object), context)?);
    let next = pipeline::parse_object(subject, next)?;
    warnings.extend(decode::check_patched(strategy, subject, &stored.object, &next)?);
    if ![stored.object.uid(), ""].contains(&next.uid()) {
        return Err(subject.invalid(&[FieldError::immutable(
            FieldReason::Invalid,
            "metadata.uid",
            "cannot be changed",
        )]));
    }
    let expected_version = decode::resource_version(subject, &next)?;
    Ok(update::plan(subject, kind, stored, next, expected_version, snapshot, context)?.with_warnings(warnings))
}

/// Computes the merge patch from `live` to `desired`. It is returned as text, because decoding it
/// enforces the limits on size and nesting that make the stored object readable again.
pub(super) fn to_merge_patch(subject: &ErrorSubject, live: &Value, desired: Value) -> Result<Document, ApiError> {
    let desired = pipeline::parse_object(subject, desired)?.into_value();
    Ok(Document(difference(live, &desired).to_string().into()))
}

fn apply_merge_patch(subject: &ErrorSubject, _: &Kind, patch: &Value, live: &Value) -> Result<Value, ApiError> {
    if !patch.is_object() {
        return Err(subject.error(Reason::BadRequest, "a merge patch must be a JSON object (RFC 7386)"));
    }
    let mut object = pipeline::parse_object(subject, live.clone())?;
    object.merge(patch);
    Ok(object.into_value())
}

fn apply_strategic_patch(subject: &ErrorSubject, kind: &Kind, patch: &Value, live: &Value) -> Result<Value, ApiError> {
    if !patch.is_object() {
        return Err(subject.error(Reason::BadRequest, "a strategic merge patch must be a JSON object"));
    }
    Ok(strategic(kind, patch, live))
}

/// Applies a JSON patch. Its paths can address the keys that only the served form of `live` has.
pub(crate) fn apply_json_patch(
    subject: &ErrorSubject,
    kind: &Kind,
    patch: &Value,
    live: &Value,
) -> Result<Value, ApiError> {
    let mut patched = operations::apply(subject, patch, zero_values::add(live.clone()))?;
    if let Value::Object(live) = live {
        go_types::keep_notation(kind, live, &mut patched);
    }
    Ok(patched)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{operations::MAX_DEPTH, *};
    use crate::testing::{TestCluster, autoscaler, deployment, document, reference};

    /// Plans a patch of a paused deployment with three replicas.
    fn patched(patch_type: PatchType, body: &Value) -> Result<WritePlan, ApiError> {
        let mut world = TestCluster::new();
        let mut manifest = deployment("web");
        manifest["spec"]["paused"] = json!(true);
        world.create(&manifest).unwrap();
        let patch = Patch::new(patch_type, document(body));
        world.run(|snapshot, context| plan(&reference("deploy", "web"), &patch, snapshot, context))
    }

    #[test]
    fn all_patch_types_give_the_same_result() {
        let fields = json!({"spec": {"replicas": 4, "paused": null}});
        let merged = patched(PatchType::Merge, &fields).unwrap().object;
        assert_eq!((merged.at(&["spec", "replicas"]), merged.at(&["spec", "paused"])), (Some(&json!(4)), None));
        assert_eq!(patched(PatchType::Strategic, &fields).unwrap().object, merged);
        let operations = json!([
            {"op": "test", "path": "/spec/replicas", "value": 3},
            {"op": "replace", "path": "/spec/replicas", "value": 4},
            {"op": "remove", "path": "/spec/paused"},
        ]);
        assert_eq!(patched(PatchType::Json, &operations).unwrap().object, merged);
    }

    #[test]
    fn patch_with_resource_version_keeps_its_precondition() {
        let fields = json!({"metadata": {"resourceVersion": "99"}, "spec": {"replicas": 4}});
        let operations = json!([
            {"op": "replace", "path": "/metadata/resourceVersion", "value": "99"},
            {"op": "replace", "path": "/spec/replicas", "value": 4},
        ]);
        for (patch_type, body) in
            [(PatchType::Merge, &fields), (PatchType::Strategic, &fields), (PatchType::Json, &operations)]
        {
            assert_eq!(patched(patch_type, body).unwrap_err().reason, Reason::Conflict, "{patch_type:?}");
        }
    }

    #[test]
    fn patch_in_older_version_is_converted() {
        let mut world = TestCluster::new();
        world.create(&autoscaler("web")).unwrap();
        let mut patch_in = |version: &str| {
            let body = document(&json!({"spec": {"targetCPUUtilizationPercentage": 50}}));
            let patch = Patch { api_version: Some(version.to_owned()), ..Patch::new(PatchType::Merge, body) };
            world.run(|snapshot, context| plan(&reference("hpa", "web"), &patch, snapshot, context))
        };
        let stored = patch_in("autoscaling/v1").unwrap().object.into_value();
        assert_eq!(stored["apiVersion"], "autoscaling/v2");
        assert_eq!(stored["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"], 50);
        assert_eq!(patch_in("autoscaling/v9").unwrap_err().reason, Reason::BadRequest);
    }

    #[test]
    fn json_patch_depth_is_limited() {
        let add = |levels: usize| json!({"op": "add", "path": format!("/spec{}", "/a".repeat(levels)), "value": {}});
        let added = (1..MAX_DEPTH).map(add).collect();
        let wrap = |_| {
            [
                json!({"op": "add", "path": "/spec/b", "value": {}}),
                json!({"op": "move", "from": "/spec/a", "path": "/spec/b/a"}),
                json!({"op": "move", "from": "/spec/b", "path": "/spec/a"}),
            ]
        };
        let moved = [add(1)].into_iter().chain((0..MAX_DEPTH).flat_map(wrap)).collect();
        for patch in [Value::Array(added), Value::Array(moved)] {
            assert_eq!(patched(PatchType::Json, &patch).unwrap_err().reason, Reason::TooLarge);
        }
    }

    #[test]
    fn json_patch_copies_are_limited() {
        let copies = (0..20).map(|number| json!({"op": "copy", "from": "/spec", "path": format!("/spec/{number}")}));
        assert_eq!(patched(PatchType::Json, &copies.collect()).unwrap_err().reason, Reason::TooLarge);
    }

    #[test]
    fn failing_json_patch_is_rejected() {
        for (operation, reason) in [
            (json!({"op": "test", "path": "/spec/replicas", "value": 1}), Reason::Invalid),
            (json!({"op": "replace", "path": "", "value": 1}), Reason::Invalid),
            (json!({"op": "move"}), Reason::Invalid),
        ] {
            assert_eq!(patched(PatchType::Json, &json!([operation])).unwrap_err().reason, reason, "{operation}");
        }
    }
}
