//! Kubernetes patch types, selected by content type.
//!
//! A patch is applied to the current object. The difference is then submitted as a merge patch, on
//! condition that the object is unchanged.
//!
//! Invariant: a patch that cannot be applied in full changes nothing.

use json_patch::PatchOperation;
use quorate_objects::{
    kinds::Kind,
    object::Object,
    patch::{difference, strategic},
};
use quorate_proto::error::{ApiError, Reason};
use serde_json::{Map, Value};

use crate::rest::status::{HttpError, HttpErrorKind};

/// Maximum number of operations in a JSON patch.
const MAX_OPERATIONS: usize = 1_000;

/// Maximum nesting depth of parsed JSON.
const READ_DEPTH: usize = 128;
/// Maximum nesting depth during patching. Objects are processed recursively, and a stack overflow
/// would abort the node.
const MAX_DEPTH: usize = 2 * READ_DEPTH;

/// The format of a patch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PatchType {
    /// RFC 7386.
    Merge,
    /// Strategic merge patch, as sent by `kubectl apply`, `edit`, `set` and `patch`.
    Strategic,
    /// RFC 6902, as sent by `kubectl rollout undo`.
    Json,
}

impl PatchType {
    pub(crate) fn from_content_type(content_type: &str) -> Result<Self, HttpError> {
        match content_type {
            "application/merge-patch+json" => Ok(Self::Merge),
            "application/strategic-merge-patch+json" => Ok(Self::Strategic),
            "application/json-patch+json" => Ok(Self::Json),
            other => {
                let because = format!("unsupported patch type `{other}`");
                let hint = "send a merge patch: application/merge-patch+json";
                Err(HttpError::new(HttpErrorKind::UnsupportedMediaType, because, hint))
            }
        }
    }

    /// Applies a patch to `live` and returns the result.
    pub(crate) fn apply(self, kind: &Kind, patch: &Value, live: &Value) -> Result<Value, HttpError> {
        match self {
            Self::Merge => {
                let mut object = Object::from_value(live.clone()).map_err(|error| invalid(&error))?;
                object.merge(patch);
                Ok(object.into_value())
            }
            Self::Strategic if patch.is_object() => Ok(strategic(kind, patch, live)),
            Self::Strategic => Err(HttpError::bad_request("a strategic merge patch must be a JSON object")),
            Self::Json => apply_json_patch(patch, live),
        }
    }
}

/// Computes the merge patch from `live` to `desired`, conditional on a `resourceVersion`. Also
/// returns whether the client specified a version other than that of `live`, in which case a retry
/// cannot succeed.
pub(crate) fn conditional_diff(live: &Value, desired: Value) -> Result<(Value, bool), HttpError> {
    const REVISION: &str = "/metadata/resourceVersion";
    let desired = Object::from_value(desired).map_err(|error| invalid(&error))?.into_value();
    let live_version = live.pointer(REVISION);
    let expected = desired.pointer(REVISION).or(live_version).cloned().unwrap_or_default();
    let has_precondition = Some(&expected) != live_version;
    let mut change = difference(live, &desired);
    if let Value::Object(fields) = &mut change
        && let Value::Object(metadata) = fields.entry("metadata").or_insert_with(|| Value::Object(Map::new()))
    {
        metadata.insert("resourceVersion".to_owned(), expected);
    }
    Ok((change, has_precondition))
}

fn invalid(error: &dyn std::error::Error) -> HttpError {
    let because = format!("the result of the patch is not a valid object: {error}");
    ApiError::new(Reason::Invalid, "failed to patch the object", because).into()
}

fn apply_json_patch(patch: &Value, live: &Value) -> Result<Value, HttpError> {
    let operations: Vec<PatchOperation> = serde_json::from_value(patch.clone())
        .map_err(|error| HttpError::bad_request(format!("invalid JSON patch (RFC 6902): {error}")))?;
    if operations.len() > MAX_OPERATIONS {
        let because = format!("the patch has {} operations, the limit is {MAX_OPERATIONS}", operations.len());
        return Err(ApiError::new(Reason::TooLarge, "failed to patch the object", because).into());
    }
    let levels = |path: &str| path.matches('/').count();
    let (mut patched, mut depth) = (live.clone(), READ_DEPTH);
    for operation in &operations {
        // Nested copies can expand to gigabytes.
        if matches!(operation, PatchOperation::Copy(_)) {
            return Err(HttpError::bad_request("the `copy` operation is not supported in a JSON patch")
                .hint("use `add` with the value instead"));
        }
        // Each operation can nest below the result of the previous one.
        let path = levels(operation.path().as_str());
        depth = match operation {
            PatchOperation::Move(moved) => depth + path.saturating_sub(levels(moved.from.as_str())),
            _ => depth.max(path + READ_DEPTH),
        };
        if depth > MAX_DEPTH {
            let because = format!("the patch could nest the object deeper than the limit of {MAX_DEPTH} levels");
            return Err(ApiError::new(Reason::TooLarge, "failed to patch the object", because).into());
        }
        json_patch::patch(&mut patched, std::slice::from_ref(operation)).map_err(|error| {
            ApiError::new(
                Reason::Invalid,
                "failed to patch the object",
                format!("the JSON patch does not apply: {error}"),
            )
        })?;
    }
    Ok(patched)
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::DEPLOYMENTS;
    use serde_json::json;

    use super::*;

    fn live() -> Value {
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": "web", "resourceVersion": "7", "annotations": {"a": "1"}},
            "spec": {"replicas": 3, "paused": true},
        })
    }

    /// Returns the merge patch that is submitted for a patch, and whether it has a client
    /// precondition.
    fn submitted(patch_type: PatchType, patch: &Value) -> Result<(Value, bool), HttpError> {
        conditional_diff(&live(), patch_type.apply(&DEPLOYMENTS, patch, &live())?)
    }

    #[test]
    fn patch_is_reduced_to_a_conditional_diff() {
        let expected = json!({"metadata": {"resourceVersion": "7"}, "spec": {"paused": null, "replicas": 4}});
        let strategic = json!({"spec": {"replicas": 4, "paused": null}});
        assert_eq!(submitted(PatchType::Strategic, &strategic), Ok((expected.clone(), false)));
        assert_eq!(submitted(PatchType::Merge, &strategic), Ok((expected.clone(), false)));
        let operations = json!([
            {"op": "test", "path": "/spec/replicas", "value": 3},
            {"op": "replace", "path": "/spec/replicas", "value": 4},
            {"op": "remove", "path": "/spec/paused"},
        ]);
        assert_eq!(submitted(PatchType::Json, &operations), Ok((expected, false)));
    }

    #[test]
    fn patch_with_resource_version_keeps_its_precondition() {
        let patch = json!({"metadata": {"resourceVersion": "5"}, "spec": {"replicas": 4}});
        let expected = json!({"metadata": {"resourceVersion": "5"}, "spec": {"replicas": 4}});
        assert_eq!(submitted(PatchType::Strategic, &patch), Ok((expected, true)));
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
            assert_eq!(submitted(PatchType::Json, &patch).unwrap_err().code().1, "RequestEntityTooLarge");
        }
    }

    #[test]
    fn failing_or_copying_json_patch_is_rejected() {
        for (operation, reason) in [
            (json!({"op": "test", "path": "/spec/replicas", "value": 1}), "Invalid"),
            (json!({"op": "replace", "path": "", "value": 1}), "Invalid"),
            (json!({"op": "copy", "from": "", "path": "/spec/x"}), "BadRequest"),
            (json!({"op": "move"}), "BadRequest"),
        ] {
            let failure = submitted(PatchType::Json, &json!([operation])).unwrap_err();
            assert_eq!(failure.code().1, reason, "{operation}");
        }
    }
}
