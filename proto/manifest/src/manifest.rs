//! Manifest parsing: YAML or JSON to schema-checked objects, with file and line in every error.
//!
//! The reader accepts the files that `kubectl` accepts and produces the same objects. A file is
//! decoded (`encoding`), split into documents (`stream`) and composed into values (`yaml`), after
//! any necessary syntax repair (`repair`). JSON is parsed as YAML. Lists are flattened, and objects
//! in an older API version are converted to the storage version.
//!
//! Invariant: a file is parsed completely or rejected. Every limit is checked before memory is
//! allocated beyond it.

mod encoding;
mod error;
mod repair;
mod scalar;
mod span;
mod stream;
mod yaml;

use quorate_objects::{
    kinds::{Kind, is_custom_api_version},
    meta::version_conversion,
    object::{Object, ObjectError},
    quoting::sanitize,
};
use quorate_schema::schema::{self, FieldError, FieldErrorKind, FieldReport, Path, Step, Warning};
use serde_json::Value;

pub use self::error::{ManifestDiagnostic, ManifestError};
use self::{
    span::SourceSpan,
    yaml::{Node, Options},
};

/// The start of the message for a key that occurs twice in one map. The quoted key follows.
pub const DUPLICATE_KEY: &str = "duplicate key";

/// Maximum size in bytes of a single value or object.
pub const MAX_BYTES: usize = 3 << 19;

/// Maximum size of a manifest file.
/// Manual: limits/store; unit: bytes
pub const MAX_FILE_BYTES: usize = 64 << 20;

/// Maximum nesting depth of lists and maps.
pub const MAX_DEPTH: usize = 64;

/// Maximum number of keys, scalars, lists and maps in a manifest file.
/// Manual: limits/store
pub const MAX_FILE_VALUES: usize = 8_000_000;

/// An object from a manifest.
#[derive(Debug, Clone)]
pub struct ManifestObject {
    /// The object as written, converted to the storage version. No defaults are applied.
    pub object: Object,
    /// The location where the object starts.
    pub origin: Origin,
    /// Warnings about fields that have no effect or may have been misread.
    pub warnings: Vec<Warning>,
    span: SourceSpan,
}

/// A line of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// The file, as it was given.
    pub file: String,
    /// The line, counted from 1.
    pub line: u64,
}

impl ManifestObject {
    /// Returns the line of a field name or list item. A missing field has the line of its closest
    /// ancestor.
    #[must_use]
    pub fn line(&self, path: &Path) -> u64 {
        self.span.line_of(path)
    }

    /// Returns the location of a field, such as `web.yaml:14`.
    #[must_use]
    pub fn locate(&self, path: &Path) -> Origin {
        Origin { file: self.origin.file.clone(), line: self.line(path) }
    }
}

impl std::fmt::Display for Origin {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}:{}", self.file, self.line)
    }
}

/// The support report for one manifest object, which may be invalid.
#[derive(Debug, Clone)]
pub struct ManifestReport {
    /// The name used in messages, such as `deployment.apps/web`. `None` if the name or kind is
    /// missing.
    pub name: Option<String>,
    /// The object, if the value has the required identifying fields.
    pub object: Option<Object>,
    /// The location where the object starts.
    pub origin: Origin,
    /// The support level of the object's fields.
    pub survey: FieldReport,
    span: SourceSpan,
}

impl ManifestReport {
    /// Returns the location of a field, such as `web.yaml:14`.
    #[must_use]
    pub fn locate(&self, path: &Path) -> Origin {
        Origin { file: self.origin.file.clone(), line: self.span.line_of(path) }
    }
}

/// Reports the support level of every field of every object in a file, including invalid objects.
///
/// # Errors
/// Fails if the text exceeds a limit (see [`read`]) or is not valid YAML or JSON.
pub fn survey(bytes: &(impl AsRef<[u8]> + ?Sized), file: &str) -> Result<Vec<ManifestReport>, ManifestError> {
    let report = |Node { value, span }| {
        let value = version_conversion::convert_manifest(value);
        let (name, origin) = (display_name(&value), Origin { file: file.to_owned(), line: span.line });
        let (object, mut survey) = match to_object(value) {
            Ok(object) => {
                let survey = if object.is_custom() { FieldReport::default() } else { schema::survey(&object) };
                (Some(object), survey)
            }
            Err(error) => (None, FieldReport { errors: vec![field_error(&error)], ..FieldReport::default() }),
        };
        survey.warnings.extend(span.warnings());
        ManifestReport { name, object, origin, survey, span }
    };
    Ok(parse_file(bytes.as_ref(), file)?.into_iter().map(report).collect())
}

/// Parses a file that uses manifest syntax but holds a single value instead of objects. `file` is
/// the name used in errors.
///
/// # Errors
/// Fails if the text exceeds [`MAX_BYTES`] or another limit, has a duplicate key, or is not valid
/// YAML or JSON.
pub fn parse_value(text: &str, file: &str) -> Result<Value, ManifestError> {
    check_size(text.as_bytes(), MAX_BYTES, file)?;
    let mut documents = yaml::documents(text, file, Options::VALUE)?;
    Ok(if documents.len() == 1 { documents.remove(0).value } else { Value::Null })
}

/// Parses all objects of a file in order. `file` is the name used in errors.
///
/// # Errors
/// Fails if the file is malformed or exceeds a limit ([`MAX_FILE_BYTES`], [`MAX_FILE_VALUES`],
/// [`MAX_DEPTH`]). Otherwise reports all errors in all objects together.
pub fn read(bytes: &(impl AsRef<[u8]> + ?Sized), file: &str) -> Result<Vec<ManifestObject>, ManifestError> {
    let mut objects = Vec::new();
    let mut diagnostics = Vec::new();
    for Node { value, span } in parse_file(bytes.as_ref(), file)? {
        match check_object(value, span, file) {
            Ok(object) => objects.push(object),
            Err(found) => diagnostics.extend(found),
        }
    }
    diagnostics.sort_by_key(|diagnostic| diagnostic.line);
    if diagnostics.is_empty() {
        Ok(objects)
    } else {
        Err(ManifestError::Objects { file: file.to_owned(), diagnostics })
    }
}

fn check_size(bytes: &[u8], limit: usize, file: &str) -> Result<(), ManifestError> {
    if bytes.len() > limit { Err(ManifestError::TooLarge { file: file.to_owned(), limit }) } else { Ok(()) }
}

/// Returns the documents of a file, with each list replaced by its items.
fn parse_file(bytes: &[u8], file: &str) -> Result<Vec<Node>, ManifestError> {
    check_size(bytes, MAX_FILE_BYTES, file)?;
    let decoded = encoding::decode(bytes);
    let mut objects = Vec::new();
    for document in yaml::documents(&decoded.text, file, Options::file(decoded.lossy))? {
        flatten(document, &mut objects);
    }
    Ok(objects)
}

/// Flattens a `List`, or a typed list such as `PodList`, recursively. As in responses of the API
/// server, the items of a typed list may omit their `apiVersion` and `kind`.
fn flatten(Node { mut value, span }: Node, objects: &mut Vec<Node>) {
    let text = |field| value.get(field).and_then(Value::as_str).unwrap_or_default().to_owned();
    let (api_version, kind) = (text("apiVersion"), text("kind"));
    let is_list = match is_custom_api_version(&api_version) {
        // A custom resource can have a field called `items`.
        true => kind.ends_with("List") && value.pointer("/metadata/name").is_none(),
        false => !kind.is_empty() && Kind::from_type_meta(&api_version, &kind).is_none(),
    };
    let items = match value.get_mut("items").filter(|_| is_list) {
        Some(Value::Array(items)) => std::mem::take(items),
        Some(Value::Null) => Vec::new(),
        _ => return objects.push(Node { value, span }),
    };
    let item_kind = kind.strip_suffix("List").filter(|item_kind| !item_kind.is_empty());
    let spans = span.into_fields().remove("items").map(SourceSpan::into_items).unwrap_or_default();
    for (mut value, span) in items.into_iter().zip(spans) {
        if let (Value::Object(item), Some(item_kind)) = (&mut value, item_kind) {
            item.entry("apiVersion").or_insert_with(|| api_version.as_str().into());
            item.entry("kind").or_insert_with(|| item_kind.into());
        }
        flatten(Node { value, span }, objects);
    }
}

fn check_object(value: Value, span: SourceSpan, file: &str) -> Result<ManifestObject, Vec<ManifestDiagnostic>> {
    let value = version_conversion::convert_manifest(value);
    let name = display_name(&value);
    let origin = Origin { file: file.to_owned(), line: span.line };
    let object = to_object(value).map_err(|error| vec![invalid_object(&error, name.as_ref(), &span)])?;
    // The schema of a custom resource is in the cluster.
    match if object.is_custom() { Ok(Vec::new()) } else { schema::check(&object) } {
        Ok(warnings) => Ok(ManifestObject { object, origin, warnings: [warnings, span.warnings()].concat(), span }),
        Err(problems) => Err(problems
            .into_iter()
            .map(|problem| ManifestDiagnostic {
                object: name.clone(),
                line: span.line_of(&problem.path),
                message: problem.message,
                hint: problem.hint,
            })
            .collect()),
    }
}

fn invalid_object(error: &ObjectError, name: Option<&String>, span: &SourceSpan) -> ManifestDiagnostic {
    let FieldError { path, message, hint, .. } = field_error(error);
    ManifestDiagnostic { object: name.cloned(), line: span.line_of(&path), message, hint }
}

/// Converts a value to an object. An object with only `generateName` has an empty name until it is
/// created. As in `kubectl`, a cluster-scoped object loses its namespace.
fn to_object(mut value: Value) -> Result<Object, ObjectError> {
    if let Some(Value::Object(metadata)) = value.get_mut("metadata")
        && metadata.contains_key("generateName")
        && metadata.get("name").is_none_or(Value::is_null)
    {
        metadata.insert("name".to_owned(), "".into());
    }
    schema::coerce_values(&mut value);
    let mut object = Object::from_value(value)?;
    if Kind::from_type_meta(object.api_version(), object.kind()).is_some_and(|kind| !kind.namespaced) {
        object.unset(&["metadata", "namespace"]);
    }
    Ok(object)
}

/// Returns the error for a value that is not an object.
fn field_error(error: &ObjectError) -> FieldError {
    let message = error.to_string();
    let detail = message.clone();
    match error {
        ObjectError::Missing(field) => {
            let path = Path(field.split('.').map(|name| Step::Field(name.to_owned())).collect());
            let hint =
                (*field == "metadata.name").then(|| "set `metadata.name` on every object in the manifest".to_owned());
            FieldError { kind: FieldErrorKind::Required, path, message, detail, hint }
        }
        ObjectError::NotAMap(_) | ObjectError::Json(_) => {
            let hint = Some("a manifest must start with `apiVersion` and `kind`".to_owned());
            FieldError { kind: FieldErrorKind::Invalid, path: Path::default(), message, detail, hint }
        }
    }
}

/// Returns the name used in messages, such as `deployment.apps/web`.
fn display_name(value: &Value) -> Option<String> {
    let text = |value: Option<&Value>| Some(value?.as_str()?.to_owned());
    let (version, kind) = (text(value.get("apiVersion"))?, text(value.get("kind"))?);
    let metadata = value.get("metadata")?;
    let name = text(metadata.get("name")).or_else(|| text(metadata.get("generateName")))?;
    let kind = Kind::from_type_meta(&version, &kind).map_or_else(|| kind.to_lowercase(), Kind::qualified);
    Some(sanitize(&format!("{kind}/{name}")))
}

#[cfg(test)]
mod tests;
