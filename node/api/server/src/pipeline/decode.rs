//! Request decoding: turns a request body into an object of a served kind.
//!
//! Enforces size limits and the strict schema, resolves the name and namespace, and strips
//! server-managed fields.
//!
//! Invariant: the size is checked before parsing, and every decoded field is known to the schema.

use quorate_objects::{
    kinds::{Kind, OLDER_VERSIONS, Registry},
    meta::version_conversion,
    object::{Object, ObjectError},
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::RequestId,
    kv::txn::{Document, MAX_TXN, Revision},
    random::Random,
    rpc::Reference,
};
use quorate_schema::{patch::MANAGED_FIELDS, schema};
use serde_json::{Map, Value};

use crate::{
    authorization,
    errors::{ErrorSubject, FieldError, StatusError, Verb, truncate, unknown_kind},
    pipeline::{RequestContext, RequestRng, field_validation, metadata, status},
    strategy::Strategy,
};

/// Maximum length of a `generateName` prefix in bytes. With its suffix, the name must still be a
/// DNS label.
const MAX_GENERATE_NAME: usize = 58;

/// Number of characters appended to `generateName`.
const SUFFIX_LEN: usize = 5;

/// A submitted object without its server-managed fields. Fields may still be `null`.
#[derive(Debug)]
pub(crate) struct DecodedObject<'a> {
    pub(crate) kind: &'a Kind,
    pub(crate) subject: ErrorSubject,
    pub(crate) object: Object,
    pub(crate) warnings: Vec<String>,
    /// The `metadata.resourceVersion` precondition, if the client sent one.
    pub(crate) expected_version: Option<Revision>,
    /// The `metadata.uid` that the client sent, which is a precondition of a replace.
    pub(crate) expected_uid: Option<String>,
}

/// Decodes a complete object and converts it to the storage version.
pub(crate) fn object<'a>(
    verb: Verb,
    document: &Document,
    snapshot: &Snapshot,
    context: &RequestContext<'a>,
) -> Result<DecodedObject<'a>, StatusError> {
    let value = json(&ErrorSubject::unknown(verb), "the object", document)?;
    let mut value = to_storage_version(verb, value, snapshot);
    let kind = kind_of(verb, &value, context.registry.kinds())?;
    let strategy = context.registry.strategy(kind);
    generate_name(verb, kind, &mut value, context)?;
    schema::coerce_values(&mut value);
    let named = value.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default();
    let subject = ErrorSubject::new(verb, kind, named);
    let mut warnings = field_validation::apply(&subject, kind, &mut value, None, context)?;
    let mut object = Object::from_value(value).map_err(|error| malformed(&subject, &error))?;
    authorization::authorize_verb(verb, kind, &subject)?;
    resolve_namespace(kind, &subject, &mut object)?;
    let expected_version = resource_version(&subject, &object)?;
    let expected_uid = Some(object.uid()).filter(|uid| !uid.is_empty()).map(str::to_owned);
    metadata::strip(&mut object);
    if !status::is_writable(kind, context) {
        object.unset(&["status"]);
    }
    if let Some(stored) = snapshot.find(kind, object.namespace(), object.name()) {
        status::keep_stored_spec(&stored.object, &mut object, context);
    }
    // A manifest that was exported from a cluster must not overwrite the current ownership.
    if verb == Verb::Apply {
        object.unset(&MANAGED_FIELDS);
    }
    warnings.extend(strategy.check_schema(&object).map_err(|problems| subject.invalid(&problems))?);
    let mut value = object.into_value();
    strategy.normalize(&mut value);
    let object = Object::from_value(value).map_err(|error| malformed(&subject, &error))?;
    Ok(DecodedObject { kind, subject, object, warnings, expected_version, expected_uid })
}

/// Converts an object from an older API version. A replace keeps the stored fields that the older
/// version cannot express.
fn to_storage_version(verb: Verb, value: Value, snapshot: &Snapshot) -> Value {
    let text = |pointer| value.pointer(pointer).and_then(Value::as_str).filter(|text| !text.is_empty());
    let is_version_of =
        |kind: &&Kind| text("/kind") == Some(&*kind.kind) && text("/apiVersion") == Some(&kind.api_version());
    let Some(older) = OLDER_VERSIONS.iter().find(is_version_of) else { return value };
    let name = text("/metadata/name").filter(|_| verb == Verb::Replace);
    let stored = name.and_then(|name| snapshot.find(older, text("/metadata/namespace"), name));
    let live = stored.map(|stored| stored.object.clone().into_value());
    version_conversion::to_storage_version(older, value, live.as_ref())
}

/// Resolves the API version that a request names. `None` selects the storage version, `kind`.
pub(crate) fn served_version<'a>(
    kind: &'a Kind,
    subject: &ErrorSubject,
    api_version: Option<&str>,
) -> Result<&'a Kind, ApiError> {
    let Some(api_version) = api_version else { return Ok(kind) };
    let mut versions = std::iter::once(kind).chain(OLDER_VERSIONS.iter());
    versions.find(|served| served.is_same_resource(kind) && served.api_version() == api_version).ok_or_else(|| {
        let because = format!("kind `{}` is not served in version `{}`", kind.kind, truncate(api_version));
        subject.error(Reason::BadRequest, because)
    })
}

/// Fills in an object's type, namespace and name from the target of the request, because typed
/// clients omit them. Fails if the object has other values.
pub(crate) fn with_identity(
    subject: &ErrorSubject,
    kind: &Kind,
    namespace: Option<&str>,
    name: Option<&str>,
    mut object: Value,
) -> Result<Value, ApiError> {
    let Value::Object(fields) = &mut object else {
        return Err(subject.error(Reason::BadRequest, "the request body is not an object"));
    };
    set_identity_field(subject, fields, "apiVersion", &kind.api_version())?;
    set_identity_field(subject, fields, "kind", &kind.kind)?;
    let Value::Object(metadata) = fields.entry("metadata").or_insert_with(|| Map::new().into()) else {
        return Err(subject.error(Reason::BadRequest, "`metadata` is not an object"));
    };
    // Charts set a namespace on cluster-scoped objects, and Kubernetes ignores it.
    if !kind.namespaced {
        metadata.remove("namespace");
    }
    for (field, value) in [("namespace", namespace), ("name", name)] {
        if let Some(value) = value {
            set_identity_field(subject, metadata, field, value)?;
        }
    }
    Ok(object)
}

/// Sets an empty field to `expected`. Fails if the field has another value.
fn set_identity_field(
    subject: &ErrorSubject,
    fields: &mut Map<String, Value>,
    field: &str,
    expected: &str,
) -> Result<(), ApiError> {
    let found = fields.entry(field).or_insert(Value::Null);
    if found.is_null() || *found == "" {
        *found = expected.into();
    }
    if *found == expected {
        return Ok(());
    }
    let (expected, found) = (truncate(expected), truncate(&found.to_string()));
    let because = format!("`{field}` must be \"{expected}\" to match the request path, but is {found}");
    Err(subject.error(Reason::BadRequest, because))
}

/// Decodes a merge patch. Also returns warnings for fields that are ignored.
pub(crate) fn patch(
    kind: &Kind,
    subject: &ErrorSubject,
    document: &Document,
    context: &RequestContext<'_>,
) -> Result<(Value, Vec<String>), ApiError> {
    let mut patch = json(subject, "the patch", document)?;
    let Value::Object(fields) = &mut patch else {
        return Err(subject.error(Reason::BadRequest, "a merge patch must be a JSON object (RFC 7386)"));
    };
    let mut warnings = Vec::new();
    let ignored_status = if status::is_writable(kind, context) { None } else { fields.remove("status") };
    // An apply yields `null` for a status that its manifest does not mention.
    if ignored_status.is_some_and(|status| !status.is_null()) {
        warnings.push("`status` is managed by the cluster and was ignored".to_owned());
    }
    context.registry.strategy(kind).normalize(&mut patch);
    Ok((patch, warnings))
}

/// Checks the result of a patch. The object's identity must be unchanged, and the patch must add no
/// schema errors. Existing errors, such as fields written by a newer version, are tolerated.
pub(crate) fn check_patched(
    strategy: &dyn Strategy,
    subject: &ErrorSubject,
    before: &Object,
    after: &Object,
) -> Result<Vec<String>, StatusError> {
    let identity = |object: &Object| {
        [object.api_version(), object.kind(), object.name(), object.namespace().unwrap_or_default()].map(str::to_owned)
    };
    if identity(before) != identity(after) {
        let because = "a patch must not change `apiVersion`, `kind`, `metadata.name` or `metadata.namespace`";
        return Err(subject.error(Reason::BadRequest, because).into());
    }
    let known = strategy.check_schema(before);
    match strategy.check_schema(after) {
        Ok(warnings) => {
            let known = known.unwrap_or_default();
            Ok(warnings.into_iter().filter(|warning| !known.contains(warning)).collect())
        }
        Err(mut problems) => {
            let known = known.err().unwrap_or_default();
            problems.retain(|problem| !known.contains(problem));
            if problems.is_empty() { Ok(Vec::new()) } else { Err(subject.invalid(&problems)) }
        }
    }
}

/// Resolves a reference to its kind and error subject.
pub(crate) fn reference<'a>(
    verb: Verb,
    reference: &Reference,
    registry: &'a Registry,
) -> Result<(&'a Kind, ErrorSubject), ApiError> {
    let kind = resolve_kind(verb, &reference.kind, registry)?;
    let subject = ErrorSubject::new(verb, kind, &reference.name);
    if reference.name.is_empty() {
        return Err(subject.error(Reason::BadRequest, format!("the name of the {} is missing", kind.singular)));
    }
    Ok((kind, subject))
}

/// Resolves a user-supplied name to a served kind.
pub(crate) fn resolve_kind<'a>(verb: Verb, written: &str, registry: &'a Registry) -> Result<&'a Kind, ApiError> {
    registry.by_name(written).filter(|kind| kind.is_served()).ok_or_else(|| {
        let subject = ErrorSubject::unknown(verb);
        // Clients derive this form of name from a CRD, so the CRD has changed or is gone.
        if written.contains('/') {
            return subject
                .error(Reason::NotFound, format!("the resource `{}` is no longer served", truncate(written)));
        }
        unknown_kind(&subject, written, registry)
    })
}

/// Parses the object's `metadata.resourceVersion`, if it is set.
pub(crate) fn resource_version(subject: &ErrorSubject, object: &Object) -> Result<Option<Revision>, ApiError> {
    match object.at(&["metadata", "resourceVersion"]) {
        None | Some(Value::Null) => Ok(None),
        // No object has revision 0, and Kubernetes reads it as no precondition.
        Some(Value::String(text)) if text.is_empty() || text == "0" => Ok(None),
        Some(Value::String(text)) if text.bytes().all(|byte| byte.is_ascii_digit()) => match text.parse() {
            Ok(revision) => Ok(Some(Revision(revision))),
            Err(_) => Err(invalid_resource_version(subject, text)),
        },
        Some(other) => Err(invalid_resource_version(subject, &other.to_string())),
    }
}

fn invalid_resource_version(subject: &ErrorSubject, text: &str) -> ApiError {
    subject.error(
        Reason::BadRequest,
        format!("`metadata.resourceVersion` must be a quoted number, not `{}`", truncate(text)),
    )
}

/// Parses a request body, which `what` names in errors.
pub(super) fn json(subject: &ErrorSubject, what: &str, document: &Document) -> Result<Value, ApiError> {
    let size = document.0.len();
    if size > MAX_TXN {
        let because = format!("{what} is {size} bytes, which exceeds the limit of {MAX_TXN} (1.5 MiB)");
        return Err(subject.error(Reason::TooLarge, because));
    }
    serde_json::from_slice(&document.0)
        .map_err(|error| subject.error(Reason::BadRequest, format!("{what} is not valid JSON: {error}")))
}

fn malformed(subject: &ErrorSubject, error: &ObjectError) -> StatusError {
    match error {
        ObjectError::Missing(field) => subject.invalid(&[FieldError::required(field, "is missing or not a string")]),
        ObjectError::Json(_) | ObjectError::NotAMap(_) => subject.error(Reason::Invalid, error.to_string()).into(),
    }
}

fn kind_of<'a>(verb: Verb, value: &Value, registry: &'a Registry) -> Result<&'a Kind, StatusError> {
    let subject = ErrorSubject::unknown(verb);
    let text = |field: &'static str| match value.get(field) {
        Some(Value::String(text)) if !text.is_empty() => Ok(text.as_str()),
        _ => Err(subject.invalid(&[FieldError::required(field, "is missing or not a string")])),
    };
    let (api_version, kind) = (text("apiVersion")?, text("kind")?);
    if let Some(found) = registry.by_type_meta(api_version, kind).filter(|kind| kind.is_served()) {
        return Ok(found);
    }
    let meant = registry.by_name(kind).filter(|meant| meant.is_served());
    Err(match meant {
        Some(meant) => subject
            .error(
                Reason::BadRequest,
                format!("kind `{}` is not served in version `{}`", truncate(kind), truncate(api_version)),
            )
            .hint(format!("use `apiVersion: {}` and `kind: {}`", meant.api_version(), meant.kind)),
        None => unknown_kind(&subject, kind, registry),
    }
    .into())
}

/// Generates a name from `metadata.generateName` if the object has none.
fn generate_name(verb: Verb, kind: &Kind, value: &mut Value, context: &RequestContext<'_>) -> Result<(), StatusError> {
    let Some(Value::Object(metadata)) = value.get_mut("metadata") else { return Ok(()) };
    if metadata.get("name").is_some_and(|name| name.as_str() != Some("") && !name.is_null()) {
        return Ok(());
    }
    let Some(base) = metadata.get("generateName").and_then(Value::as_str).map(str::to_owned) else { return Ok(()) };
    let subject = ErrorSubject::new(verb, kind, &base);
    if verb != Verb::Create {
        let sentence = "generates a new name each time, so it can only be used to create an object";
        let problem = FieldError::forbidden("metadata.generateName", sentence);
        return Err(subject.invalid(&[problem.hint("use `quorate create`, or set `metadata.name`")]));
    }
    metadata.insert("name".to_owned(), generated_name(&base, context.request).into());
    Ok(())
}

/// Returns the name that all attempts of a request generate from the prefix `base`.
pub(crate) fn generated_name(base: &str, request: RequestId) -> String {
    let end = base.char_indices().map(|(index, _)| index).take_while(|index| *index <= MAX_GENERATE_NAME).last();
    let base = if base.len() <= MAX_GENERATE_NAME { base } else { &base[..end.unwrap_or_default()] };
    format!("{base}{}", RequestRng(request).suffix(SUFFIX_LEN))
}

/// Resolves the object's namespace, which defaults to `default`, and checks that its key is valid.
pub(crate) fn resolve_namespace(kind: &Kind, subject: &ErrorSubject, object: &mut Object) -> Result<(), StatusError> {
    let namespace = object.at(&["metadata", "namespace"]);
    match namespace {
        None | Some(Value::Null) if kind.namespaced => object.set(&["metadata", "namespace"], "default"),
        Some(Value::String(text)) if text.is_empty() && kind.namespaced => {
            object.set(&["metadata", "namespace"], "default");
        }
        Some(Value::String(text)) if !text.is_empty() && !kind.namespaced => {
            let because = format!("a {} is cluster-scoped: `metadata.namespace` must not be set", kind.singular);
            return Err(subject.error(Reason::Invalid, because).into());
        }
        _ => {}
    }
    if !kind.namespaced {
        object.unset(&["metadata", "namespace"]);
    }
    kind.key(object.namespace(), object.name()).map(|_| ()).map_err(|error| {
        subject.invalid(&[FieldError::invalid("metadata", format!("does not form a valid storage key: {error}"))])
    })
}
