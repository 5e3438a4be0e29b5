//! Carries out what changes objects: POST, PUT, PATCH and DELETE.
//!
//! Invariant: a change that is tried again on what others made of the object has an id of its own; a question that is asked again has not.

use hyper::{Method, StatusCode};
use quorate_objects::{
    kinds::{Kind, NAMESPACES},
    meta::version_conversion::{self, OLDER},
    object::Object,
};
use quorate_proto::{
    error::Reason,
    kv::{query::Read, txn::Document},
    rpc::{Answer, Reference, Request, Shape},
};
use serde_json::{Map, Value, json};

use crate::{
    pipeline::{
        patch::{self, PatchType},
        server_side_apply,
    },
    rest::{
        handler::Gateway,
        protobuf,
        query::Query,
        resources::scale,
        response::{self, JSON, Reply},
        route::{Part, Target},
        status::{Failure, Why},
        verbs::{
            delete_options::{self, Deletion},
            get,
        },
    },
};

/// How often a patch is made anew because others changed the object meanwhile.
pub(crate) const TRIES: u32 = 16;

/// What is to be done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Create,
    Replace,
    Patch(PatchType),
    /// Server-side apply.
    Apply,
    /// `whole`: by all of a scale, not by what changes in it.
    Scale {
        whole: bool,
    },
    Evict,
    Delete,
    /// All objects that are selected.
    DeleteAll,
}

impl Change {
    /// What a method means for what a path leads to.
    pub(crate) fn of(method: &Method, target: &Target, content_type: &str) -> Result<Self, Failure> {
        // Nothing is made or deleted in all namespaces at once.
        let everywhere = target.kind.namespaced && target.namespace.is_none();
        match (method.as_str(), target.part, target.name.is_some()) {
            ("POST", Part::Whole, false) if !everywhere => Ok(Self::Create),
            ("PUT", Part::Whole, true) => Ok(Self::Replace),
            ("PATCH", Part::Whole, true) if content_type == server_side_apply::TYPE => Ok(Self::Apply),
            ("PATCH", Part::Whole, true) => PatchType::of(content_type).map(Self::Patch),
            ("DELETE", Part::Whole, true) => Ok(Self::Delete),
            // Programs leave out a name by mistake. As in Kubernetes, that does not delete all namespaces, with all that is in them.
            ("DELETE", Part::Whole, false) if !everywhere && target.kind != &NAMESPACES => Ok(Self::DeleteAll),
            ("POST", Part::Eviction, true) => Ok(Self::Evict),
            ("PUT" | "PATCH", Part::Scale, true) => Ok(Self::Scale { whole: method == Method::PUT }),
            (_, Part::Status, _) => {
                let because = "`status` says what is so, and only the cluster writes it";
                Err(Failure::new(Why::Method, because, "change `spec`; `status` follows"))
            }
            (method, ..) => {
                let hint = "`kubectl api-resources -o wide` shows what can be done with objects";
                Err(Failure::new(Why::Method, format!("{method} cannot be done here"), hint))
            }
        }
    }
}

impl Gateway {
    /// Carries out a change.
    pub(crate) async fn change(
        &self,
        change: Change,
        target: &Target,
        query: &Query,
        body: &[u8],
    ) -> Result<Reply, Failure> {
        let (request, object, dry_run) = (self.random.request_id(), target.reference(), query.dry_run()?);
        match change {
            Change::Create => {
                let object = placed(target, parsed(body)?)?;
                let name = object.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default().to_owned();
                let object = document(&version_conversion::kept(target.kind, object, None));
                let create = Request::Create { request, object, dry_run };
                let done = self.written(&create).await.map_err(|failure| failure.about(target.kind, &name))?;
                Ok(done.reply(target.kind, StatusCode::CREATED))
            }
            Change::Replace => {
                let wanted = placed(target, parsed(body)?)?;
                let live = match OLDER.contains(target.kind) {
                    true => Some(parsed(&self.object(object, Read::Linearizable).await?.0)?),
                    false => None,
                };
                let object = document(&version_conversion::kept(target.kind, wanted, live.as_ref()));
                let done = self.written(&Request::Replace { request, object, dry_run }).await?;
                Ok(done.reply(target.kind, StatusCode::OK))
            }
            Change::Patch(patch_type) => {
                let patch = parsed(body)?;
                Ok(self.patch(patch_type, target, &patch, dry_run).await?.reply(target.kind, StatusCode::OK))
            }
            Change::Apply => self.apply(target, query, body, dry_run).await,
            Change::Scale { whole } => {
                let patch = document(&scale::patch(&parsed(body)?, whole)?);
                let done = self.written(&Request::Patch { request, object, patch, dry_run }).await?;
                Ok(response::json(StatusCode::OK, &scale::of(&readable(&done.object)?)))
            }
            Change::Evict => {
                let eviction = parsed(body)?;
                let how = Deletion::read(eviction.get("deleteOptions").unwrap_or(&Value::Null), query)?;
                let details = json!({"name": object.name, "kind": target.kind.plural});
                let grace_seconds = how.grace_seconds;
                self.written(&Request::Evict { request, object, grace_seconds, dry_run: how.dry_run }).await?;
                Ok(response::json(StatusCode::CREATED, &delete_options::success(&details)))
            }
            Change::Delete => {
                let done = self.delete(object, &Deletion::read(&parsed(body)?, query)?).await?;
                let answer = delete_options::done(target.kind, readable(&done.object)?);
                Ok(response::warned(response::json(StatusCode::OK, &answer), &done.warnings))
            }
            Change::DeleteAll => {
                let how = Deletion::read(&parsed(body)?, query)?;
                for object in self.selected(target, query).await? {
                    // Others may be quicker.
                    if let Err(failure) = self.delete(object, &how).await
                        && failure.refusal.reason != Reason::NotFound
                    {
                        return Err(failure);
                    }
                }
                Ok(response::json(StatusCode::OK, &delete_options::success(&json!({"kind": target.kind.plural}))))
            }
        }
    }

    pub(crate) async fn written(&self, request: &Request) -> Result<Written, Failure> {
        match self.ask(request).await?.0 {
            Answer::Changed { object, warnings, .. } => Ok(Written { object, warnings }),
            _ => Err(Failure::unexpected()),
        }
    }

    /// Applies a patch to the object as it is, and has what it changes written if that is still so.
    async fn patch(
        &self,
        patch_type: PatchType,
        target: &Target,
        patch: &Value,
        dry_run: bool,
    ) -> Result<Written, Failure> {
        let mut tries = 0;
        loop {
            let live = parsed(&self.object(target.reference(), Read::Linearizable).await?.0)?;
            let wanted =
                patch_type.applied(target.kind, patch, &version_conversion::told(target.kind, live.clone()))?;
            let (change, insists) = patch::change(&live, version_conversion::kept(target.kind, wanted, Some(&live)))?;
            let (request, object) = (self.random.request_id(), target.reference());
            match self.written(&Request::Patch { request, object, patch: document(&change), dry_run }).await {
                Err(failure) if failure.refusal.reason == Reason::Conflict && !insists && tries < TRIES => tries += 1,
                done => return done,
            }
        }
    }

    async fn delete(&self, object: Reference, how: &Deletion) -> Result<Written, Failure> {
        if how.dry_run {
            let object = self.object(object, Read::Linearizable).await?;
            return Ok(Written { object, warnings: Vec::new() });
        }
        let Deletion { grace_seconds, propagation, .. } = *how;
        let request = self.random.request_id();
        self.written(&Request::Delete { request, object, grace_seconds, propagation }).await
    }

    /// The names of all objects that a request selects.
    async fn selected(&self, target: &Target, query: &Query) -> Result<Vec<Reference>, Failure> {
        let selection = get::selection(target, query, Shape::Objects, Read::Linearizable);
        let reference = |metadata: &Value| {
            let text = |field: &str| metadata.get(field).and_then(Value::as_str).map(str::to_owned);
            let (kind, name) = (target.kind.qualified(), text("name").unwrap_or_default());
            Reference { kind, namespace: text("namespace"), name }
        };
        Ok(self.known(selection).await?.iter().map(reference).collect())
    }
}

/// An object as it was written.
pub(crate) struct Written {
    object: Document,
    warnings: Vec<String>,
}

impl Written {
    /// Tells of the object as whoever asks for this version of its kind expects it.
    pub(crate) fn reply(self, kind: &Kind, code: StatusCode) -> Reply {
        response::warned(response::whole(code, JSON, version_conversion::document(kind, self.object).0), &self.warnings)
    }
}

/// What a body says, whichever way; `null` if there is none.
pub(crate) fn parsed(body: &[u8]) -> Result<Value, Failure> {
    if let Some(message) = body.strip_prefix(protobuf::MAGIC) {
        return protobuf::read(message);
    }
    if body.is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_slice(body).map_err(|error| Failure::bad(format!("its body is not JSON: {error}")))
}

pub(crate) fn document(value: &Value) -> Document {
    Document(value.to_string().into())
}

/// Takes what the node answered for an object.
pub(crate) fn readable(document: &Document) -> Result<Object, Failure> {
    Object::from_document(document).map_err(|_| Failure::unexpected())
}

/// Puts an object where the path says: clients that know its type leave out what the path says already.
pub(crate) fn placed(target: &Target, mut object: Value) -> Result<Value, Failure> {
    let Value::Object(fields) = &mut object else { return Err(Failure::bad("its body is no object")) };
    say(fields, "apiVersion", &target.kind.api_version())?;
    say(fields, "kind", target.kind.kind)?;
    let metadata = fields.entry("metadata").or_insert_with(|| json!({}));
    let Value::Object(metadata) = metadata else { return Err(Failure::bad("`metadata` is no map")) };
    for (field, value) in [("namespace", &target.namespace), ("name", &target.name)] {
        if let Some(value) = value {
            say(metadata, field, value)?;
        }
    }
    Ok(object)
}

/// Has a field say what the path says, unless it says something else.
fn say(fields: &mut Map<String, Value>, field: &str, expected: &str) -> Result<(), Failure> {
    if fields.get(field).is_none_or(|found| found.is_null() || found == "") {
        fields.insert(field.to_owned(), expected.into());
    }
    match fields.get(field) {
        Some(found) if found != expected => {
            Err(Failure::bad(format!("`{field}` is not \"{expected}\" as in its path, but {found}")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::{DEPLOYMENTS, PODS};

    use super::*;
    use crate::rest::route::{self, Place};

    fn change(method: &Method, path: &str, content_type: &str) -> Result<Change, Failure> {
        let Some(Place::Objects(target)) = route::find(path) else { panic!("{path}") };
        Change::of(method, &target, content_type)
    }

    #[test]
    fn methods_mean_what_they_mean_to_kubernetes() {
        let pods = "/api/v1/namespaces/shop/pods";
        let web = format!("{pods}/web");
        // `kubectl` 1.20 makes secrets and namespaces without saying what its body is.
        assert_eq!(change(&Method::POST, pods, ""), Ok(Change::Create));
        assert_eq!(change(&Method::DELETE, pods, "application/json"), Ok(Change::DeleteAll));
        assert_eq!(change(&Method::DELETE, &web, "application/json"), Ok(Change::Delete));
        assert_eq!(change(&Method::POST, &format!("{web}/eviction"), "application/json"), Ok(Change::Evict));
        let strategic = "application/strategic-merge-patch+json";
        assert_eq!(change(&Method::PATCH, &web, strategic), Ok(Change::Patch(PatchType::Strategic)));
        assert_eq!(change(&Method::PATCH, &web, "application/apply-patch+yaml"), Ok(Change::Apply));
        let status = format!("{web}/status");
        for (method, path) in [
            (&Method::DELETE, "/api/v1/pods"),
            (&Method::DELETE, "/api/v1/namespaces/"),
            (&Method::PUT, pods),
            (&Method::PUT, status.as_str()),
        ] {
            assert_eq!(change(method, path, "application/json").unwrap_err().code().1, "MethodNotAllowed", "{path}");
        }
    }

    #[test]
    fn an_object_gets_what_its_path_says_and_must_not_contradict_it() {
        let target = |kind, name: Option<&str>| Target {
            kind,
            namespace: Some("shop".to_owned()),
            name: name.map(str::to_owned),
            part: Part::Whole,
        };
        let typed = json!({"metadata": {"generateName": "web-"}, "spec": {}});
        let expected = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"generateName": "web-", "namespace": "shop"}, "spec": {},
        });
        assert_eq!(placed(&target(&PODS, None), typed), Ok(expected));
        for wrong in [
            json!({"kind": "Pod"}),
            json!({"metadata": {"namespace": "default"}}),
            json!({"metadata": {"name": "db"}}),
            json!([]),
        ] {
            assert!(placed(&target(&DEPLOYMENTS, Some("web")), wrong.clone()).is_err(), "{wrong}");
        }
    }
}
