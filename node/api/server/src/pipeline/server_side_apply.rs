//! Server-side apply, as used by `kubectl apply --server-side`, Helm and controllers.
//!
//! The manifest is merged into the object in the snapshot, or creates the object. Field ownership
//! is stored in the object's `managedFields`. [`server_side_apply`] implements the merge.
//!
//! Invariant: a field owned by another manager is taken over only if the request sets `force`.

use quorate_objects::{meta::version_conversion, snapshot::Snapshot};
use quorate_proto::{
    clock::rfc3339,
    error::Reason,
    kv::txn::Document,
    rpc::{Reference, write::Patch},
};
use quorate_schema::{go_types, patch::server_side_apply, schema};

use crate::{
    authorization,
    errors::{FieldError, StatusError, Verb, not_found},
    pipeline::{self, RequestContext, WritePlan, decode, managed_fields, patch, status},
};

/// Plans a server-side apply.
pub(super) fn plan(
    reference: &Reference,
    patch: &Patch,
    force: bool,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
) -> Result<WritePlan, StatusError> {
    let (kind, subject) = decode::reference(Verb::Apply, reference, context.registry.kinds())?;
    authorization::authorize_verb(Verb::Apply, kind, &subject)?;
    if context.options.field_manager.is_none_or(str::is_empty) {
        let problem =
            FieldError::required("fieldManager", "is required for apply patch").hint("add `?fieldManager=NAME`");
        return Err(subject.invalid(&[problem]));
    }
    let strategy = context.registry.strategy(kind);
    let served = decode::served_version(kind, &subject, patch.api_version.as_deref())?;
    let namespace = kind.namespaced.then(|| reference.namespace.as_deref().unwrap_or("default"));
    let manifest = decode::json(&subject, "the manifest", &patch.body)?;
    let manifest = decode::with_identity(&subject, served, namespace, Some(&reference.name), manifest)?;
    let mut manifest = version_conversion::to_storage_version(served, manifest, None);
    if manifest.pointer("/metadata/managedFields").is_some_and(|entries| !entries.is_null()) {
        let because = "`metadata.managedFields` must not be set in an apply request";
        return Err(subject.error(Reason::BadRequest, because).into());
    }
    // As in Kubernetes, `fieldValidation` cannot permit a field that would have no manager.
    if let Some(path) = strategy.prune_unknown_fields(kind, &mut manifest).first() {
        return Err(subject.error(Reason::BadRequest, format!(".{path}: field not declared in schema")).into());
    }
    status::restrict_manifest(kind, &mut manifest, context);
    schema::coerce_values(&mut manifest);
    strategy.normalize(&mut manifest);
    let stored = snapshot.find(kind, namespace, &reference.name);
    if let Some(spec) = manifest.get_mut("spec") {
        // The same amount in another notation must not conflict with its manager.
        schema::canonicalize_quantities(kind, spec, stored.and_then(|stored| stored.object.at(&["spec"])));
    }
    let time = rfc3339(context.wall);
    let merge_into = |live| {
        server_side_apply(strategy.merge_schema(kind), &managed_fields::manager(context, &time), &manifest, live, force)
            .map_err(|conflicts| StatusError::apply_conflict(&conflicts))
    };
    let Some(stored) = stored else {
        if !context.options.subresource.is_empty() {
            return Err(not_found(&subject, kind, namespace, &reference.name));
        }
        return pipeline::create(&Document(merge_into(None)?.to_string().into()), snapshot, context);
    };
    let live = stored.to_served_object().into_value();
    // Another notation of a value does not conflict with its manager. The update restores the stored one.
    let mut comparable = live.clone();
    if let Some(manifest) = manifest.as_object() {
        go_types::keep_notation(kind, manifest, &mut comparable);
    }
    let change = patch::to_merge_patch(&subject, &live, merge_into(Some(&comparable))?)?;
    Ok(patch::plan_merge(&subject, kind, stored, &change, snapshot, context)?.or_created_earlier(stored, context))
}

#[cfg(test)]
mod tests {
    use quorate_proto::{
        error::ApiError,
        rpc::{
            ChangeKind,
            write::{PatchType, WriteOperation},
        },
    };
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{TestCluster, document, reference};

    fn apply(
        world: &mut TestCluster,
        manager: Option<&str>,
        force: bool,
        manifest: &Value,
    ) -> Result<WritePlan, ApiError> {
        let patch = Patch::new(PatchType::Apply { force }, document(manifest));
        world.write(WriteOperation::Patch(reference("cm", "c"), patch), |write| {
            write.field_manager = manager.map(Into::into);
        })
    }

    #[test]
    fn field_manager_is_required() {
        let mut world = TestCluster::new();
        for manager in [None, Some(""), Some("a\nb"), Some(&*"a".repeat(129))] {
            assert_eq!(apply(&mut world, manager, false, &json!({})).unwrap_err().reason, Reason::Invalid);
        }
        assert_eq!(apply(&mut world, Some("helm"), false, &json!({})).unwrap().change, ChangeKind::Created);
    }

    #[test]
    fn field_of_another_manager_changes_only_with_force() {
        let mut world = TestCluster::new();
        let (first, second) = (json!({"data": {"a": "1"}}), json!({"data": {"a": "2"}}));
        apply(&mut world, Some("helm"), false, &first).unwrap();
        assert_eq!(apply(&mut world, Some("helm"), false, &first).unwrap().change, ChangeKind::Unchanged);
        assert_eq!(apply(&mut world, Some("flux"), false, &second).unwrap_err().reason, Reason::Conflict);
        assert_eq!(apply(&mut world, Some("flux"), true, &second).unwrap().object.text(&["data", "a"]), Some("2"));
    }

    #[test]
    fn manifest_must_describe_the_addressed_object() {
        for manifest in [json!({"kind": "Secret"}), json!({"metadata": {"name": "other"}})] {
            let error = apply(&mut TestCluster::new(), Some("helm"), false, &manifest).unwrap_err();
            assert_eq!(error.reason, Reason::BadRequest, "{manifest}");
        }
    }
}
