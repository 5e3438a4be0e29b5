//! Mutating REST verbs: POST, PUT, PATCH and DELETE.
//!
//! Invariant: a write that is recomputed after a conflict gets a new request ID. A retry of the
//! same request keeps its ID.

use hyper::{Method, StatusCode};
use quorate_objects::{
    kinds::{Kind, NAMESPACES},
    meta::version_conversion::{self, OLDER_VERSIONS},
    object::Object,
};
use quorate_proto::{
    error::Reason,
    kv::{query::ReadConsistency, txn::Document},
    rpc::{OutputFormat, Reference, Request, Response},
};
use serde_json::{Map, Value, json};

use crate::{
    pipeline::{
        patch::{self, PatchType},
        server_side_apply,
    },
    rest::{
        handler::RestHandler,
        protobuf,
        query::Query,
        resources::scale,
        response::{self, JSON, Reply},
        route::{Subresource, Target},
        status::{HttpError, HttpErrorKind},
        verbs::{
            delete_options::{self, DeleteOptions},
            get,
        },
    },
};

/// Maximum number of times that a patch is recomputed after a conflict.
pub(crate) const MAX_PATCH_RETRIES: u32 = 16;

/// The requested mutation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutation {
    Create,
    Replace,
    Patch(PatchType),
    /// Server-side apply.
    Apply,
    /// `full` is true if the body is a complete `Scale` object instead of a patch.
    Scale {
        full: bool,
    },
    Evict,
    Delete,
    /// Deletes all selected objects.
    DeleteAll,
}

impl Mutation {
    /// Maps an HTTP method and its target to a mutation.
    pub(crate) fn from_request(method: &Method, target: &Target, content_type: &str) -> Result<Self, HttpError> {
        // Objects cannot be created or deleted across all namespaces.
        let all_namespaces = target.kind.namespaced && target.namespace.is_none();
        match (method.as_str(), target.subresource, target.name.is_some()) {
            ("POST", Subresource::Main, false) if !all_namespaces => Ok(Self::Create),
            ("PUT", Subresource::Main, true) => Ok(Self::Replace),
            ("PATCH", Subresource::Main, true) if content_type == server_side_apply::APPLY_CONTENT_TYPE => {
                Ok(Self::Apply)
            }
            ("PATCH", Subresource::Main, true) => PatchType::from_content_type(content_type).map(Self::Patch),
            ("DELETE", Subresource::Main, true) => Ok(Self::Delete),
            // Programs omit names by mistake. As in Kubernetes, that must not delete all namespaces
            // and their contents.
            ("DELETE", Subresource::Main, false) if !all_namespaces && target.kind != &NAMESPACES => {
                Ok(Self::DeleteAll)
            }
            ("POST", Subresource::Eviction, true) => Ok(Self::Evict),
            ("PUT" | "PATCH", Subresource::Scale, true) => Ok(Self::Scale { full: method == Method::PUT }),
            (_, Subresource::Status, _) => {
                let because = "`status` is managed by the cluster and is read-only";
                Err(HttpError::new(HttpErrorKind::MethodNotAllowed, because, "change `spec` instead"))
            }
            (method, ..) => {
                let hint = "`kubectl api-resources -o wide` lists the supported verbs";
                Err(HttpError::new(
                    HttpErrorKind::MethodNotAllowed,
                    format!("{method} is not allowed on this resource"),
                    hint,
                ))
            }
        }
    }
}

impl RestHandler {
    /// Executes a mutation.
    pub(crate) async fn mutate(
        &self,
        operation: Mutation,
        target: &Target,
        query: &Query,
        body: &[u8],
    ) -> Result<Reply, HttpError> {
        let (request, object, dry_run) = (self.random.request_id(), target.reference(), query.dry_run()?);
        match operation {
            Mutation::Create => {
                let object = with_path_identity(target, parse_body(body)?)?;
                let name = object.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default().to_owned();
                let object = document(&version_conversion::to_storage_version(target.kind, object, None));
                let create = Request::Create { request, object, dry_run };
                let done =
                    self.submit_write(&create).await.map_err(|failure| failure.with_object(target.kind, &name))?;
                Ok(done.reply(target.kind, StatusCode::CREATED))
            }
            Mutation::Replace => {
                let desired = with_path_identity(target, parse_body(body)?)?;
                let live = match OLDER_VERSIONS.contains(target.kind) {
                    true => Some(parse_body(&self.get_object(object, ReadConsistency::Linearizable).await?.0)?),
                    false => None,
                };
                let object = document(&version_conversion::to_storage_version(target.kind, desired, live.as_ref()));
                let done = self.submit_write(&Request::Replace { request, object, dry_run }).await?;
                Ok(done.reply(target.kind, StatusCode::OK))
            }
            Mutation::Patch(patch_type) => {
                let patch = parse_body(body)?;
                Ok(self.patch(patch_type, target, &patch, dry_run).await?.reply(target.kind, StatusCode::OK))
            }
            Mutation::Apply => self.apply(target, query, body, dry_run).await,
            Mutation::Scale { full } => {
                let patch = document(&scale::patch(&parse_body(body)?, full)?);
                let done = self.submit_write(&Request::Patch { request, object, patch, dry_run }).await?;
                Ok(response::json(StatusCode::OK, &scale::from_object(&parse_object(&done.object)?)))
            }
            Mutation::Evict => {
                let eviction = parse_body(body)?;
                let options = DeleteOptions::parse(eviction.get("deleteOptions").unwrap_or(&Value::Null), query)?;
                let details = json!({"name": object.name, "kind": target.kind.plural});
                let grace_seconds = options.grace_seconds;
                self.submit_write(&Request::Evict { request, object, grace_seconds, dry_run: options.dry_run }).await?;
                Ok(response::json(StatusCode::CREATED, &delete_options::success(&details)))
            }
            Mutation::Delete => {
                let done = self.delete(object, &DeleteOptions::parse(&parse_body(body)?, query)?).await?;
                let response = delete_options::response_body(target.kind, parse_object(&done.object)?);
                Ok(response::with_warnings(response::json(StatusCode::OK, &response), &done.warnings))
            }
            Mutation::DeleteAll => {
                let options = DeleteOptions::parse(&parse_body(body)?, query)?;
                for object in self.selected_references(target, query).await? {
                    // Another client may have deleted the object already.
                    if let Err(failure) = self.delete(object, &options).await
                        && failure.error.reason != Reason::NotFound
                    {
                        return Err(failure);
                    }
                }
                Ok(response::json(StatusCode::OK, &delete_options::success(&json!({"kind": target.kind.plural}))))
            }
        }
    }

    pub(crate) async fn submit_write(&self, request: &Request) -> Result<WriteResult, HttpError> {
        match self.call(request).await?.0 {
            Response::Changed { object, warnings, .. } => Ok(WriteResult { object, warnings }),
            _ => Err(HttpError::unexpected()),
        }
    }

    /// Applies a patch to the current object and writes the result if the object is unchanged,
    /// retrying on conflict.
    async fn patch(
        &self,
        patch_type: PatchType,
        target: &Target,
        patch: &Value,
        dry_run: bool,
    ) -> Result<WriteResult, HttpError> {
        let mut tries = 0;
        loop {
            let live = parse_body(&self.get_object(target.reference(), ReadConsistency::Linearizable).await?.0)?;
            let desired = patch_type.apply(
                target.kind,
                patch,
                &version_conversion::to_served_version(target.kind, live.clone()),
            )?;
            let (operation, has_precondition) = patch::conditional_diff(
                &live,
                version_conversion::to_storage_version(target.kind, desired, Some(&live)),
            )?;
            let (request, object) = (self.random.request_id(), target.reference());
            match self.submit_write(&Request::Patch { request, object, patch: document(&operation), dry_run }).await {
                Err(failure)
                    if failure.error.reason == Reason::Conflict && !has_precondition && tries < MAX_PATCH_RETRIES =>
                {
                    tries += 1
                }
                done => return done,
            }
        }
    }

    async fn delete(&self, object: Reference, options: &DeleteOptions) -> Result<WriteResult, HttpError> {
        if options.dry_run {
            let object = self.get_object(object, ReadConsistency::Linearizable).await?;
            return Ok(WriteResult { object, warnings: Vec::new() });
        }
        let DeleteOptions { grace_seconds, propagation, .. } = *options;
        let request = self.random.request_id();
        self.submit_write(&Request::Delete { request, object, grace_seconds, propagation }).await
    }

    /// Returns references to all objects that a request selects.
    async fn selected_references(&self, target: &Target, query: &Query) -> Result<Vec<Reference>, HttpError> {
        let selection = get::selection(target, query, OutputFormat::Objects, ReadConsistency::Linearizable);
        let reference = |metadata: &Value| {
            let text = |field: &str| metadata.get(field).and_then(Value::as_str).map(str::to_owned);
            let (kind, name) = (target.kind.qualified(), text("name").unwrap_or_default());
            Reference { kind, namespace: text("namespace"), name }
        };
        Ok(self.list_metadata(selection).await?.iter().map(reference).collect())
    }
}

/// The result of a write.
pub(crate) struct WriteResult {
    object: Document,
    warnings: Vec<String>,
}

impl WriteResult {
    /// Builds the response, converted to the requested version of the kind.
    pub(crate) fn reply(self, kind: &Kind, code: StatusCode) -> Reply {
        response::with_warnings(
            response::buffered(code, JSON, version_conversion::convert_document(kind, self.object).0),
            &self.warnings,
        )
    }
}

/// Parses a JSON or protobuf body. An empty body is `null`.
pub(crate) fn parse_body(body: &[u8]) -> Result<Value, HttpError> {
    if let Some(message) = body.strip_prefix(protobuf::MAGIC) {
        return protobuf::decode(message);
    }
    if body.is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_slice(body)
        .map_err(|error| HttpError::bad_request(format!("the request body is not valid JSON: {error}")))
}

pub(crate) fn document(value: &Value) -> Document {
    Document(value.to_string().into())
}

/// Parses an object returned by the request handlers.
pub(crate) fn parse_object(document: &Document) -> Result<Object, HttpError> {
    Object::from_document(document).map_err(|_| HttpError::unexpected())
}

/// Fills in an object's type, namespace and name from the path, because typed clients omit them.
pub(crate) fn with_path_identity(target: &Target, mut object: Value) -> Result<Value, HttpError> {
    let Value::Object(fields) = &mut object else {
        return Err(HttpError::bad_request("the request body is not an object"));
    };
    set_from_path(fields, "apiVersion", &target.kind.api_version())?;
    set_from_path(fields, "kind", target.kind.kind)?;
    let metadata = fields.entry("metadata").or_insert_with(|| json!({}));
    let Value::Object(metadata) = metadata else { return Err(HttpError::bad_request("`metadata` is not an object")) };
    for (field, value) in [("namespace", &target.namespace), ("name", &target.name)] {
        if let Some(value) = value {
            set_from_path(metadata, field, value)?;
        }
    }
    Ok(object)
}

/// Sets an empty field to its value from the path. Fails if the field has another value.
fn set_from_path(fields: &mut Map<String, Value>, field: &str, expected: &str) -> Result<(), HttpError> {
    if fields.get(field).is_none_or(|found| found.is_null() || found == "") {
        fields.insert(field.to_owned(), expected.into());
    }
    match fields.get(field) {
        Some(found) if found != expected => Err(HttpError::bad_request(format!(
            "`{field}` must be \"{expected}\" to match the request path, but is {found}"
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::{DEPLOYMENTS, PODS};

    use super::*;
    use crate::rest::route::{self, Route};

    fn mutation_for(method: &Method, path: &str, content_type: &str) -> Result<Mutation, HttpError> {
        let Some(Route::Objects(target)) = route::find(path) else { panic!("{path}") };
        Mutation::from_request(method, &target, content_type)
    }

    #[test]
    fn methods_map_to_kubernetes_verbs() {
        let pods = "/api/v1/namespaces/shop/pods";
        let web = format!("{pods}/web");
        // `kubectl` 1.20 creates secrets and namespaces without a content type.
        assert_eq!(mutation_for(&Method::POST, pods, ""), Ok(Mutation::Create));
        assert_eq!(mutation_for(&Method::DELETE, pods, "application/json"), Ok(Mutation::DeleteAll));
        assert_eq!(mutation_for(&Method::DELETE, &web, "application/json"), Ok(Mutation::Delete));
        assert_eq!(mutation_for(&Method::POST, &format!("{web}/eviction"), "application/json"), Ok(Mutation::Evict));
        let strategic = "application/strategic-merge-patch+json";
        assert_eq!(mutation_for(&Method::PATCH, &web, strategic), Ok(Mutation::Patch(PatchType::Strategic)));
        assert_eq!(mutation_for(&Method::PATCH, &web, "application/apply-patch+yaml"), Ok(Mutation::Apply));
        let status = format!("{web}/status");
        for (method, path) in [
            (&Method::DELETE, "/api/v1/pods"),
            (&Method::DELETE, "/api/v1/namespaces/"),
            (&Method::PUT, pods),
            (&Method::PUT, status.as_str()),
        ] {
            assert_eq!(
                mutation_for(method, path, "application/json").unwrap_err().code().1,
                "MethodNotAllowed",
                "{path}"
            );
        }
    }

    #[test]
    fn object_is_completed_from_path_and_must_match_it() {
        let target = |kind, name: Option<&str>| Target {
            kind,
            namespace: Some("shop".to_owned()),
            name: name.map(str::to_owned),
            subresource: Subresource::Main,
        };
        let typed = json!({"metadata": {"generateName": "web-"}, "spec": {}});
        let expected = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"generateName": "web-", "namespace": "shop"}, "spec": {},
        });
        assert_eq!(with_path_identity(&target(&PODS, None), typed), Ok(expected));
        for wrong in [
            json!({"kind": "Pod"}),
            json!({"metadata": {"namespace": "default"}}),
            json!({"metadata": {"name": "db"}}),
            json!([]),
        ] {
            assert!(with_path_identity(&target(&DEPLOYMENTS, Some("web")), wrong.clone()).is_err(), "{wrong}");
        }
    }
}
