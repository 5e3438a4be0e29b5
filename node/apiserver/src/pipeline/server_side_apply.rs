//! Server-side apply: what `kubectl apply --server-side`, Helm and controllers send.
//!
//! The manifest is merged into the object as it was read, as a patch is, and written only if that is still so. Who applied which fields is kept in
//! the object itself; what it means is in `proto/src/patch/apply.rs`.
//!
//! Invariant: nobody's field is taken over unless the request says `force`.

use hyper::StatusCode;
use quorate_objects::{manifest, meta::version_conversion, patch::server_side};
use quorate_proto::{error::Reason, kv::query::Read, rpc::Request};
use serde_json::Value;

use crate::{
    pipeline::patch,
    rest::{
        handler::Gateway,
        query::Query,
        response::Reply,
        route::Target,
        status::Failure,
        verbs::mutate::{TRIES, document, parsed, placed},
    },
};

/// The content type. What comes with it is YAML or JSON.
pub(crate) const TYPE: &str = "application/apply-patch+yaml";

/// The most characters of a manager's name, as in Kubernetes.
const MAX_MANAGER: usize = 128;

impl Gateway {
    /// Applies a manifest to the object as it is, or creates it.
    pub(crate) async fn apply(
        &self,
        target: &Target,
        query: &Query,
        body: &[u8],
        dry_run: bool,
    ) -> Result<Reply, Failure> {
        let manager = manager(query)?;
        let kind = version_conversion::newest(target.kind);
        let manifest = version_conversion::kept(target.kind, placed(target, read(body)?)?, None);
        if manifest.pointer("/metadata/managedFields").is_some_and(|entries| !entries.is_null()) {
            return Err(Failure::bad("`metadata.managedFields` is written by applying, and not applied itself"));
        }
        let mut tries = 0;
        loop {
            let live = match self.object(target.reference(), Read::Linearizable).await {
                Ok(live) => Some(parsed(&live.0)?),
                Err(failure) if failure.refusal.reason == Reason::NotFound => None,
                Err(failure) => return Err(failure),
            };
            let applied = server_side(kind, &manifest, live.as_ref(), manager, query.flag("force"));
            let applied = applied.map_err(|fields| Failure::contested(&fields))?;
            let request = self.random.request_id();
            let (write, code, insists) = match &live {
                Some(live) => {
                    let (change, insists) = patch::change(live, applied)?;
                    let (object, patch) = (target.reference(), document(&change));
                    (Request::Patch { request, object, patch, dry_run }, StatusCode::OK, insists)
                }
                None => {
                    let object = document(&applied);
                    (Request::Create { request, object, dry_run }, StatusCode::CREATED, false)
                }
            };
            match self.written(&write).await {
                Err(failure)
                    if matches!(failure.refusal.reason, Reason::Conflict | Reason::AlreadyExists)
                        && !insists
                        && tries < TRIES =>
                {
                    tries += 1;
                }
                done => return Ok(done?.reply(target.kind, code)),
            }
        }
    }
}

/// Who applies.
fn manager(query: &Query) -> Result<&str, Failure> {
    match query.text("fieldManager") {
        "" => Err(Failure::bad("`fieldManager` is missing: it says who applies").hint("add `?fieldManager=NAME`")),
        name if name.chars().count() > MAX_MANAGER || name.chars().any(char::is_control) => {
            Err(Failure::bad(format!("`fieldManager` has at most {MAX_MANAGER} characters, all of them printable")))
        }
        name => Ok(name),
    }
}

/// Reads a manifest. Most clients send JSON, which YAML would read too, but not as quickly.
fn read(body: &[u8]) -> Result<Value, Failure> {
    if let Ok(value) = serde_json::from_slice(body) {
        return Ok(value);
    }
    let text = str::from_utf8(body).map_err(|_| Failure::bad("its body is no text in UTF-8"))?;
    manifest::value(text, "its body").map_err(|error| Failure::bad(error.to_string()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_manifest_is_json_or_yaml() {
        let expected = json!({"kind": "Pod", "metadata": {"name": "web"}});
        assert_eq!(read(br#"{"kind": "Pod", "metadata": {"name": "web"}}"#), Ok(expected.clone()));
        assert_eq!(read(b"kind: Pod\nmetadata:\n  name: web\n"), Ok(expected));
        assert!(read(b"kind: [").is_err());
    }

    #[test]
    fn whoever_applies_has_a_name() {
        assert_eq!(manager(&Query::parse(Some("fieldManager=helm&force=true"))), Ok("helm"));
        assert_eq!(manager(&Query::parse(None)).unwrap_err().code().1, "BadRequest");
    }
}
