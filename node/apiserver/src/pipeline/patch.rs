//! The patches that clients of Kubernetes send, by their content type.
//!
//! A patch is applied to the object as it was read, and what it changes is sent on, to be done only if the object is still as it was.
//!
//! Invariant: a patch that is not understood in full changes nothing.

use json_patch::PatchOperation;
use quorate_objects::{
    kinds::Kind,
    object::Object,
    patch::{difference, strategic},
};
use quorate_proto::error::{Reason, Refusal};
use serde_json::{Map, Value};

use crate::rest::status::{Failure, Why};

/// The most operations of a JSON patch.
const MAX_OPERATIONS: usize = 1_000;

/// How many levels JSON has at most when it was read.
const READ_DEPTH: usize = 128;
/// How many an object may get while it is patched. What handles it calls itself for each, and a stack that overflows ends the node.
const MAX_DEPTH: usize = 2 * READ_DEPTH;

/// How a patch says what it changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PatchType {
    /// RFC 7386.
    Merge,
    /// Kubernetes' own: what `kubectl apply`, `edit`, `set` and `patch` send.
    Strategic,
    /// RFC 6902: what `kubectl rollout undo` sends.
    Json,
}

impl PatchType {
    pub(crate) fn of(content_type: &str) -> Result<Self, Failure> {
        match content_type {
            "application/merge-patch+json" => Ok(Self::Merge),
            "application/strategic-merge-patch+json" => Ok(Self::Strategic),
            "application/json-patch+json" => Ok(Self::Json),
            other => {
                let because = format!("a patch of the type `{other}` is not known");
                let hint = "send a merge patch: application/merge-patch+json";
                Err(Failure::new(Why::Format, because, hint))
            }
        }
    }

    /// What a value becomes by a patch.
    pub(crate) fn applied(self, kind: &Kind, patch: &Value, live: &Value) -> Result<Value, Failure> {
        match self {
            Self::Merge => {
                let mut object = Object::from_value(live.clone()).map_err(|error| invalid(&error))?;
                object.merge(patch);
                Ok(object.into_value())
            }
            Self::Strategic if patch.is_object() => Ok(strategic(kind, patch, live)),
            Self::Strategic => Err(Failure::bad("a strategic merge patch is a map")),
            Self::Json => operations(patch, live),
        }
    }
}

/// The merge patch that makes `wanted` of `live`, if that is still as it was read, and whether the patch insists on another revision than that:
/// then reading again is of no use.
pub(crate) fn change(live: &Value, wanted: Value) -> Result<(Value, bool), Failure> {
    const REVISION: &str = "/metadata/resourceVersion";
    let wanted = Object::from_value(wanted).map_err(|error| invalid(&error))?.into_value();
    let seen = live.pointer(REVISION);
    let expected = wanted.pointer(REVISION).or(seen).cloned().unwrap_or_default();
    let insists = Some(&expected) != seen;
    let mut change = difference(live, &wanted);
    if let Value::Object(fields) = &mut change
        && let Value::Object(metadata) = fields.entry("metadata").or_insert_with(|| Value::Object(Map::new()))
    {
        metadata.insert("resourceVersion".to_owned(), expected);
    }
    Ok((change, insists))
}

fn invalid(error: &dyn std::error::Error) -> Failure {
    let because = format!("the patch makes no object of it: {error}");
    Refusal::new(Reason::Invalid, "the object was not patched", because).into()
}

fn operations(patch: &Value, live: &Value) -> Result<Value, Failure> {
    let operations: Vec<PatchOperation> = serde_json::from_value(patch.clone())
        .map_err(|error| Failure::bad(format!("this is no JSON patch (RFC 6902): {error}")))?;
    if operations.len() > MAX_OPERATIONS {
        let because = format!("the patch has {} operations, the limit is {MAX_OPERATIONS}", operations.len());
        return Err(Refusal::new(Reason::TooLarge, "the object was not patched", because).into());
    }
    let levels = |path: &str| path.matches('/').count();
    let (mut patched, mut depth) = (live.clone(), READ_DEPTH);
    for operation in &operations {
        // A few copies of copies unfold into gigabytes.
        if matches!(operation, PatchOperation::Copy(_)) {
            return Err(Failure::bad("`copy` is not done in a JSON patch").hint("`add` the value itself"));
        }
        // Each may go on where the last one ended.
        let path = levels(operation.path().as_str());
        depth = match operation {
            PatchOperation::Move(moved) => depth + path.saturating_sub(levels(moved.from.as_str())),
            _ => depth.max(path + READ_DEPTH),
        };
        if depth > MAX_DEPTH {
            let because = format!("the patch may make it deeper than {MAX_DEPTH} levels, which is the limit");
            return Err(Refusal::new(Reason::TooLarge, "the object was not patched", because).into());
        }
        json_patch::patch(&mut patched, std::slice::from_ref(operation)).map_err(|error| {
            Refusal::new(Reason::Invalid, "the object was not patched", format!("the JSON patch does not fit: {error}"))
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

    /// What is sent on for a patch, and whether it is of no use to read again.
    fn sent(patch_type: PatchType, patch: &Value) -> Result<(Value, bool), Failure> {
        change(&live(), patch_type.applied(&DEPLOYMENTS, patch, &live())?)
    }

    #[test]
    fn only_what_a_patch_changes_is_sent_on_and_only_for_the_object_that_was_read() {
        let expected = json!({"metadata": {"resourceVersion": "7"}, "spec": {"paused": null, "replicas": 4}});
        let strategic = json!({"spec": {"replicas": 4, "paused": null}});
        assert_eq!(sent(PatchType::Strategic, &strategic), Ok((expected.clone(), false)));
        assert_eq!(sent(PatchType::Merge, &strategic), Ok((expected.clone(), false)));
        let operations = json!([
            {"op": "test", "path": "/spec/replicas", "value": 3},
            {"op": "replace", "path": "/spec/replicas", "value": 4},
            {"op": "remove", "path": "/spec/paused"},
        ]);
        assert_eq!(sent(PatchType::Json, &operations), Ok((expected, false)));
    }

    #[test]
    fn a_patch_that_names_a_revision_is_done_for_that_one_or_not_at_all() {
        let patch = json!({"metadata": {"resourceVersion": "5"}, "spec": {"replicas": 4}});
        let expected = json!({"metadata": {"resourceVersion": "5"}, "spec": {"replicas": 4}});
        assert_eq!(sent(PatchType::Strategic, &patch), Ok((expected, true)));
    }

    #[test]
    fn a_json_patch_cannot_make_an_object_deeper_than_the_stack() {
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
            assert_eq!(sent(PatchType::Json, &patch).unwrap_err().code().1, "RequestEntityTooLarge");
        }
    }

    #[test]
    fn a_json_patch_that_does_not_fit_or_unfolds_changes_nothing() {
        for (operation, reason) in [
            (json!({"op": "test", "path": "/spec/replicas", "value": 1}), "Invalid"),
            (json!({"op": "replace", "path": "", "value": 1}), "Invalid"),
            (json!({"op": "copy", "from": "", "path": "/spec/x"}), "BadRequest"),
            (json!({"op": "move"}), "BadRequest"),
        ] {
            let failure = sent(PatchType::Json, &json!([operation])).unwrap_err();
            assert_eq!(failure.code().1, reason, "{operation}");
        }
    }
}
