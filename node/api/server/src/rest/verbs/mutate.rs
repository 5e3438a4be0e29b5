//! Mutating REST verbs: POST, PUT, PATCH and DELETE.
//!
//! Each verb is decoded into a [`WriteRequest`] for the write handler, which does all the work.

use std::borrow::Cow;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::{Method, StatusCode};
use quorate_manifest::manifest;
use quorate_objects::{
    kinds::{Kind, NAMESPACES},
    meta::version_conversion,
    object::Object,
};
use quorate_proto::{
    error::Reason,
    kv::{query::ReadConsistency, txn::Document},
    rpc::{
        ChangeKind, OutputFormat, Reference,
        write::{FieldValidation, Patch, PatchType, WriteOperation, WriteRequest},
    },
};
use serde_json::{Value, json};

use crate::{
    backend::WriteResult,
    errors::{ErrorSubject, Verb},
    pipeline::{decode, field_validation, managed_fields::MAX_MANAGER, status::STATUS, subresources::Part},
    rest::{
        handler::RestHandler,
        protobuf,
        query::Query,
        resources::scale,
        response::{self, JSON, Reply},
        route::{Subresource, Target},
        status::{HttpError, HttpErrorKind},
        verbs::{delete_options, duplicate_fields, get},
    },
    scale::scale_of,
    zero_values,
};

/// The content type of a server-side apply.
pub(crate) const APPLY_PATCH: &str = "application/apply-patch+yaml";

/// Number of objects of a collection that are deleted concurrently. The store commits concurrent
/// proposals together, and each object still passes through admission.
const CONCURRENT_DELETES: usize = 256;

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
    /// Assigns a pod to a node.
    Bind,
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
            ("PUT", Subresource::Main | Subresource::Status, true) => Ok(Self::Replace),
            ("PATCH", Subresource::Main | Subresource::Status, true) if content_type == APPLY_PATCH => Ok(Self::Apply),
            ("PATCH", Subresource::Main | Subresource::Status, true) => {
                patch_type(&target.kind, content_type).map(Self::Patch)
            }
            ("DELETE", Subresource::Main, true) => Ok(Self::Delete),
            // Programs omit names by mistake. As in Kubernetes, that must not delete all namespaces
            // and their contents.
            ("DELETE", Subresource::Main, false) if !all_namespaces && target.kind != NAMESPACES => Ok(Self::DeleteAll),
            ("POST", Subresource::Part(Part::Binding), true) => Ok(Self::Bind),
            ("PUT", Subresource::Part(part), true) if part.verbs().contains(&"update") => Ok(Self::Replace),
            ("PATCH", Subresource::Part(part), true) if part.verbs().contains(&"patch") => match content_type {
                APPLY_PATCH => Ok(Self::Apply),
                _ => patch_type(&target.kind, content_type).map(Self::Patch),
            },
            ("POST", Subresource::Eviction, true) => Ok(Self::Evict),
            ("PUT" | "PATCH", Subresource::Scale, true) => Ok(Self::Scale { full: method == Method::PUT }),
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

/// Converts a `Binding` to a merge patch of its pod.
fn binding_patch(binding: &Value) -> Result<Value, HttpError> {
    let is_node = binding["target"]["kind"].as_str().is_none_or(|kind| kind.is_empty() || kind == "Node");
    let node = binding["target"]["name"].as_str().filter(|name| is_node && !name.is_empty());
    let node = node.ok_or_else(|| HttpError::bad_request("`target` of the Binding must name a Node"))?;
    let metadata = json!(
        ["uid", "resourceVersion", "annotations"]
            .into_iter()
            .map(|field| (field, &binding["metadata"][field]))
            .collect::<std::collections::BTreeMap<_, _>>()
    );
    Ok(json!({"metadata": quorate_schema::patch::without_nulls(&metadata), "spec": {"nodeName": node}}))
}

/// Maps a content type to a patch type. Custom resources have no strategic merge keys.
fn patch_type(kind: &Kind, content_type: &str) -> Result<PatchType, HttpError> {
    match content_type {
        "application/merge-patch+json" => Ok(PatchType::Merge),
        "application/strategic-merge-patch+json" if kind.is_builtin() => Ok(PatchType::Strategic),
        "application/json-patch+json" => Ok(PatchType::Json),
        other => {
            let because = format!("unsupported patch type `{other}`");
            let hint = "send a merge patch: application/merge-patch+json";
            Err(HttpError::new(HttpErrorKind::UnsupportedMediaType, because, hint))
        }
    }
}

impl RestHandler {
    /// Executes a mutation.
    pub(crate) async fn mutate(
        &self,
        mutation: Mutation,
        target: &Target,
        query: &Query,
        body: &[u8],
    ) -> Result<Reply, HttpError> {
        if let Mutation::Scale { .. } = mutation {
            let scale = self.requested_scale(target, body).await?;
            return self.execute(mutation, target, query, scale.to_string().as_bytes()).await;
        }
        let warnings = self.check_duplicate_fields(mutation, target, query.field_validation()?, body)?;
        Ok(response::with_warnings(self.execute(mutation, target, query, body).await?, &warnings))
    }

    /// Applies `fieldValidation` to duplicate fields, which only the text of a body shows. Returns
    /// the warnings.
    fn check_duplicate_fields(
        &self,
        mutation: Mutation,
        target: &Target,
        validation: FieldValidation,
        body: &[u8],
    ) -> Result<Vec<String>, HttpError> {
        let verb = match mutation {
            _ if validation == FieldValidation::Ignore => return Ok(Vec::new()),
            Mutation::Create => Verb::Create,
            Mutation::Replace => Verb::Replace,
            Mutation::Patch(_) => Verb::Patch,
            Mutation::Apply => Verb::Apply,
            _ => return Ok(Vec::new()),
        };
        let duplicates = duplicate_fields::find(body);
        let duplicates: Vec<_> = duplicates.iter().map(|path| field_validation::finding("duplicate", path)).collect();
        if duplicates.is_empty() || validation == FieldValidation::Warn {
            return Ok(duplicates);
        }
        let kind = &target.kind;
        let unknown = match verb {
            Verb::Patch => Vec::new(),
            _ => self.backend.registry().strategy(kind).prune_unknown_fields(kind, &mut parse_body(body)?),
        };
        let unknown = unknown.iter().map(|path| field_validation::finding("unknown", path));
        let subject = ErrorSubject::new(verb, kind, target.name.as_deref().unwrap_or_default());
        Err(field_validation::strict_error(&subject, &unknown.chain(duplicates).collect::<Vec<_>>()).into())
    }

    async fn execute(
        &self,
        mutation: Mutation,
        target: &Target,
        query: &Query,
        body: &[u8],
    ) -> Result<Reply, HttpError> {
        let (kind, dry_run) = (&target.kind, query.dry_run()?);
        let patch = |patch_type, body: &Value| {
            let patch = Patch { patch_type, body: document(body), api_version: Some(kind.api_version()) };
            WriteOperation::Patch(target.reference(), patch)
        };
        match mutation {
            Mutation::Create => {
                let object = with_path_identity(Verb::Create, target, parse_body(body)?)?;
                let name = object.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default().to_owned();
                let operation = WriteOperation::Create(document(&object));
                let result = self.submit(target, operation, query, dry_run).await;
                Ok(object_reply(kind, result.map_err(|failure| failure.with_object(kind, &name))?))
            }
            Mutation::Replace => {
                let object = document(&with_path_identity(Verb::Replace, target, parse_body(body)?)?);
                Ok(object_reply(kind, self.submit(target, WriteOperation::Replace(object), query, dry_run).await?))
            }
            Mutation::Patch(_) if query.flag("force") => {
                Err(HttpError::forbidden_option("force", "may not be specified for non-apply patch"))
            }
            Mutation::Patch(patch_type) => {
                let operation = patch(patch_type, &parse_body(body)?);
                Ok(object_reply(kind, self.submit(target, operation, query, dry_run).await?))
            }
            Mutation::Apply => {
                let operation = patch(PatchType::Apply { force: query.flag("force") }, &parse_body(body)?);
                Ok(object_reply(kind, self.submit(target, operation, query, dry_run).await?))
            }
            Mutation::Scale { full } => {
                let registry = self.backend.registry();
                let operation =
                    patch(PatchType::Merge, &scale::patch(kind, registry.kinds(), &parse_body(body)?, full)?);
                let result = self.submit(target, operation, query, dry_run).await?;
                Ok(response::json(StatusCode::OK, &scale_of(kind, registry.kinds(), &parse_object(&result.object)?)))
            }
            Mutation::Bind => {
                let operation = patch(PatchType::Merge, &binding_patch(&parse_body(body)?)?);
                let result = self.submit(target, operation, query, dry_run).await?;
                let reply = response::json(StatusCode::CREATED, &delete_options::success(&json!({})));
                Ok(response::with_warnings(reply, &result.warnings))
            }
            Mutation::Evict => {
                let eviction = parse_body(body)?;
                let (options, dry_run) =
                    delete_options::parse(kind, eviction.get("deleteOptions").unwrap_or(&Value::Null), query)?;
                self.submit(target, WriteOperation::Evict(target.reference(), options), query, dry_run)
                    .await
                    .map_err(HttpError::with_budget_cause)?;
                let details = json!({"name": target.name, "kind": kind.plural});
                Ok(response::json(StatusCode::CREATED, &delete_options::success(&details)))
            }
            Mutation::Delete => {
                let (options, dry_run) = delete_options::parse(kind, &parse_body(body)?, query)?;
                let result =
                    self.submit(target, WriteOperation::Delete(target.reference(), options), query, dry_run).await?;
                let response =
                    delete_options::response_body(kind, parse_object(&result.object)?, &self.backend.registry());
                Ok(response::with_warnings(response::json(StatusCode::OK, &response), &result.warnings))
            }
            Mutation::DeleteAll => {
                let (options, dry_run) = delete_options::parse(kind, &parse_body(body)?, query)?;
                let delete = |object| {
                    let operation = WriteOperation::Delete(object, options.clone());
                    async move {
                        match self.submit(target, operation, query, dry_run).await {
                            // Another client may have deleted the object already.
                            Err(failure) if failure.error.reason != Reason::NotFound => Err(failure),
                            _ => Ok(()),
                        }
                    }
                };
                let objects = stream::iter(self.selected_references(target, query).await?);
                objects.map(Ok).try_for_each_concurrent(CONCURRENT_DELETES, delete).await?;
                Ok(response::json(StatusCode::OK, &delete_options::success(&json!({"kind": kind.plural}))))
            }
        }
    }

    /// Executes an operation under a new request ID.
    async fn submit(
        &self,
        target: &Target,
        operation: WriteOperation,
        query: &Query,
        dry_run: bool,
    ) -> Result<WriteResult, HttpError> {
        let field_manager = Some(query.text("fieldManager")).filter(|name| !name.is_empty()).map(str::to_owned);
        let subresource = match target.subresource {
            Subresource::Status => Some(STATUS.to_owned()),
            Subresource::Part(part) => Some(part.name().to_owned()),
            Subresource::Scale => Some("scale".to_owned()),
            _ => None,
        };
        let (request, field_validation) = (self.random.request_id(), Some(query.field_validation()?));
        self.write(&WriteRequest { request, operation, field_manager, subresource, field_validation, dry_run }).await
    }

    /// Returns references to all objects that a request selects.
    async fn selected_references(&self, target: &Target, query: &Query) -> Result<Vec<Reference>, HttpError> {
        let selection = get::selection(target, query, OutputFormat::Objects, ReadConsistency::Linearizable);
        let reference = |metadata: &Value| {
            let text = |field: &str| metadata.get(field).and_then(Value::as_str).map(str::to_owned);
            let (kind, name) = (target.kind.request_name(), text("name").unwrap_or_default());
            Reference { kind, namespace: text("namespace"), name }
        };
        Ok(self.list_metadata(selection).await?.iter().map(reference).collect())
    }
}

/// Builds the response to a write, with the object converted to the requested version of its kind.
fn object_reply(kind: &Kind, WriteResult { change, object, warnings }: WriteResult) -> Reply {
    let code = if change == ChangeKind::Created { StatusCode::CREATED } else { StatusCode::OK };
    let object = zero_values::add_to_document(kind, version_conversion::convert_document(kind, object));
    response::with_warnings(response::buffered(code, JSON, object.0), &warnings)
}

/// Derives the default field manager from a `User-Agent` header, such as `kubectl/v1.34.0`.
pub(crate) fn manager_from_user_agent(user_agent: &str) -> String {
    let product = user_agent.chars().take_while(|letter| *letter != '/').filter(|letter| !letter.is_control());
    let name: String = product.take(MAX_MANAGER).collect();
    if name.is_empty() { "unknown".to_owned() } else { name }
}

/// Converts a YAML body to JSON, and returns other bodies unchanged. Most bodies of a server-side
/// apply are JSON, so that is tried before the slower YAML parser.
pub(crate) fn to_json<'a>(content_type: &str, body: &'a [u8]) -> Result<Cow<'a, [u8]>, HttpError> {
    let is_yaml = [APPLY_PATCH, "application/yaml"].contains(&content_type);
    if !is_yaml || body.is_empty() || serde_json::from_slice::<serde::de::IgnoredAny>(body).is_ok() {
        return Ok(body.into());
    }
    let text = str::from_utf8(body).map_err(|_| HttpError::bad_request("the request body is not valid UTF-8"))?;
    let value = quorate_offload::offload(|| manifest::parse_value(text, "the request body"));
    Ok(value.map_err(|error| yaml_error(&error))?.to_string().into_bytes().into())
}

/// Describes invalid YAML. For a duplicate key, it adds the phrase that Kubernetes clients look for.
fn yaml_error(error: &manifest::ManifestError) -> HttpError {
    if let manifest::ManifestError::Malformed { line, message, .. } = error
        && let Some(key) = message.strip_prefix(manifest::DUPLICATE_KEY)
    {
        let key = key.trim_matches([' ', '`']);
        return HttpError::bad_request(format!("{error} (line {line}: key \"{key}\" already set in map)"));
    }
    HttpError::bad_request(error.to_string())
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

fn document(value: &Value) -> Document {
    Document(value.to_string().into())
}

/// Parses an object returned by the request handlers.
pub(crate) fn parse_object(document: &Document) -> Result<Object, HttpError> {
    Object::from_document(document).map_err(|_| HttpError::unexpected())
}

/// Fills in an object's type, namespace and name from the request path.
fn with_path_identity(verb: Verb, target: &Target, object: Value) -> Result<Value, HttpError> {
    let (namespace, name) = (target.namespace.as_deref(), target.name.as_deref());
    let subject = ErrorSubject::new(verb, &target.kind, name.unwrap_or_default());
    Ok(decode::with_identity(&subject, &target.kind, namespace, name, object)?)
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::{DEPLOYMENTS, PODS};

    use super::*;
    use crate::rest::route::{self, Route};

    fn mutation_for(method: &Method, path: &str, content_type: &str) -> Result<Mutation, HttpError> {
        let Some(Route::Objects(target)) = route::find(path, quorate_objects::kinds::Registry::builtin()) else {
            panic!("{path}")
        };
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
            (&Method::DELETE, status.as_str()),
        ] {
            assert_eq!(
                mutation_for(method, path, "application/json").unwrap_err().code().1,
                "MethodNotAllowed",
                "{path}"
            );
        }
    }

    #[test]
    fn manifest_can_be_json_or_yaml() {
        let parse_manifest = |body: &[u8]| parse_body(&to_json(APPLY_PATCH, body)?);
        let expected = json!({"kind": "Pod", "metadata": {"name": "web"}});
        assert_eq!(parse_manifest(br#"{"kind": "Pod", "metadata": {"name": "web"}}"#), Ok(expected.clone()));
        assert_eq!(parse_manifest(b"kind: Pod\nmetadata:\n  name: web\n"), Ok(expected));
        assert!(parse_manifest(b"kind: [").is_err());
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
        assert_eq!(with_path_identity(Verb::Create, &target(PODS, None), typed), Ok(expected));
        for wrong in [
            json!({"kind": "Pod"}),
            json!({"metadata": {"namespace": "default"}}),
            json!({"metadata": {"name": "db"}}),
            json!([]),
        ] {
            assert!(
                with_path_identity(Verb::Replace, &target(DEPLOYMENTS, Some("web")), wrong.clone()).is_err(),
                "{wrong}"
            );
        }
    }
}
