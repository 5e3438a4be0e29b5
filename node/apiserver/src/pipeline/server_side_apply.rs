//! Server-side apply, as used by `kubectl apply --server-side`, Helm and controllers.
//!
//! Like a patch, the manifest is merged into the current object, and the result is written only if
//! the object is unchanged. Field ownership is stored in the object's `managedFields`.
//! `proto/objects/src/patch/server_side_apply.rs` implements the merge.
//!
//! Invariant: a field owned by another manager is taken over only if the request sets `force`.

use hyper::StatusCode;
use quorate_objects::{manifest, meta::version_conversion, patch::server_side_apply};
use quorate_proto::{error::Reason, kv::query::ReadConsistency, rpc::Request};
use serde_json::Value;

use crate::{
    pipeline::patch,
    rest::{
        handler::RestHandler,
        query::Query,
        response::Reply,
        route::Target,
        status::HttpError,
        verbs::mutate::{MAX_PATCH_RETRIES, document, parse_body, with_path_identity},
    },
};

/// Content type of an apply request. The body is YAML or JSON.
pub(crate) const APPLY_CONTENT_TYPE: &str = "application/apply-patch+yaml";

/// Maximum length of a field manager's name in characters, as in Kubernetes.
const MAX_MANAGER: usize = 128;

impl RestHandler {
    /// Applies a manifest to the current object, or creates the object.
    pub(crate) async fn apply(
        &self,
        target: &Target,
        query: &Query,
        body: &[u8],
        dry_run: bool,
    ) -> Result<Reply, HttpError> {
        let manager = manager(query)?;
        let kind = version_conversion::storage_version(target.kind);
        let manifest = version_conversion::to_storage_version(
            target.kind,
            with_path_identity(target, parse_manifest(body)?)?,
            None,
        );
        if manifest.pointer("/metadata/managedFields").is_some_and(|entries| !entries.is_null()) {
            return Err(HttpError::bad_request("`metadata.managedFields` must not be set in an apply request"));
        }
        let mut tries = 0;
        loop {
            let live = match self.get_object(target.reference(), ReadConsistency::Linearizable).await {
                Ok(live) => Some(parse_body(&live.0)?),
                Err(failure) if failure.error.reason == Reason::NotFound => None,
                Err(failure) => return Err(failure),
            };
            let applied = server_side_apply(kind, &manifest, live.as_ref(), manager, query.flag("force"));
            let applied = applied.map_err(|fields| HttpError::apply_conflict(&fields))?;
            let request = self.random.request_id();
            let (write, code, has_precondition) = match &live {
                Some(live) => {
                    let (change, has_precondition) = patch::conditional_diff(live, applied)?;
                    let (object, patch) = (target.reference(), document(&change));
                    (Request::Patch { request, object, patch, dry_run }, StatusCode::OK, has_precondition)
                }
                None => {
                    let object = document(&applied);
                    (Request::Create { request, object, dry_run }, StatusCode::CREATED, false)
                }
            };
            match self.submit_write(&write).await {
                Err(failure)
                    if matches!(failure.error.reason, Reason::Conflict | Reason::AlreadyExists)
                        && !has_precondition
                        && tries < MAX_PATCH_RETRIES =>
                {
                    tries += 1;
                }
                done => return Ok(done?.reply(target.kind, code)),
            }
        }
    }
}

/// Returns the validated `fieldManager` parameter.
fn manager(query: &Query) -> Result<&str, HttpError> {
    match query.text("fieldManager") {
        "" => {
            Err(HttpError::bad_request("`fieldManager` is required for apply requests")
                .hint("add `?fieldManager=NAME`"))
        }
        name if name.chars().count() > MAX_MANAGER || name.chars().any(char::is_control) => {
            Err(HttpError::bad_request(format!("`fieldManager` must be at most {MAX_MANAGER} printable characters")))
        }
        name => Ok(name),
    }
}

/// Parses a manifest. Most clients send JSON, so that is tried before the slower YAML parser.
fn parse_manifest(body: &[u8]) -> Result<Value, HttpError> {
    if let Ok(value) = serde_json::from_slice(body) {
        return Ok(value);
    }
    let text = str::from_utf8(body).map_err(|_| HttpError::bad_request("the request body is not valid UTF-8"))?;
    manifest::parse_value(text, "the request body").map_err(|error| HttpError::bad_request(error.to_string()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn manifest_can_be_json_or_yaml() {
        let expected = json!({"kind": "Pod", "metadata": {"name": "web"}});
        assert_eq!(parse_manifest(br#"{"kind": "Pod", "metadata": {"name": "web"}}"#), Ok(expected.clone()));
        assert_eq!(parse_manifest(b"kind: Pod\nmetadata:\n  name: web\n"), Ok(expected));
        assert!(parse_manifest(b"kind: [").is_err());
    }

    #[test]
    fn field_manager_is_required() {
        assert_eq!(manager(&Query::parse(Some("fieldManager=helm&force=true"))), Ok("helm"));
        assert_eq!(manager(&Query::parse(None)).unwrap_err().code().1, "BadRequest");
    }
}
