//! Manifest parsing: YAML or JSON to schema-checked objects, with file and line in every error.
//!
//! JSON is parsed as YAML. A `List` is flattened and empty documents are skipped. Objects in an
//! older API version are converted to the storage version. Scalars follow YAML 1.1, as in
//! Kubernetes: `yes` and `on` are true, and `0644` is octal. Aliases and merge keys are expanded as
//! by `kubectl`, within size limits, because a few lines could expand to gigabytes.
//!
//! Invariant: a file is parsed completely or rejected. Every limit is checked before memory is
//! allocated beyond it.

mod error;
mod yaml;

use serde_json::Value;

use crate::{
    meta::version_conversion,
    object::{Object, ObjectError},
    schema::{self, FieldError, FieldReport, Path, Step, Warning},
};

pub use self::error::{ManifestDiagnostic, ManifestError};
use self::yaml::SourceSpan;

/// Maximum size of a manifest file in bytes.
pub const MAX_BYTES: usize = 3 << 19;

/// Maximum number of documents, and of objects, in a file.
pub const MAX_DOCUMENTS: usize = 1_000;

/// Maximum nesting depth of lists and maps.
pub const MAX_DEPTH: usize = 64;

/// Maximum number of values (scalars, lists, maps) in a file.
pub const MAX_VALUES: usize = 250_000;

/// An object from a manifest.
#[derive(Debug, Clone)]
pub struct ManifestObject {
    /// The object as written, converted to the storage version. No defaults are applied.
    pub object: Object,
    /// The location where the object starts.
    pub origin: Origin,
    /// Warnings about fields that are stored but have no effect.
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
        self.span.line(path)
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
        Origin { file: self.origin.file.clone(), line: self.span.line(path) }
    }
}

/// Reports the support level of every field of every object in a file, including invalid objects.
///
/// # Errors
/// Fails if the text exceeds a limit (see [`read`]) or is not valid YAML or JSON.
pub fn survey(text: &str, file: &str) -> Result<Vec<ManifestReport>, ManifestError> {
    let mut surveyed = Vec::new();
    for (value, span) in yaml::documents(text, file)? {
        flatten(value, span, &mut |value, span| {
            let value = version_conversion::convert_manifest(value);
            let (name, origin) = (display_name(&value), Origin { file: file.to_owned(), line: span.first_line() });
            let (object, survey) = match to_object(value) {
                Ok(object) => {
                    let survey = schema::survey(&object);
                    (Some(object), survey)
                }
                Err(error) => {
                    let (path, message, hint) = describe_error(&error);
                    let problem = FieldError { path, message, hint: hint.map(str::to_owned) };
                    (None, FieldReport { errors: vec![problem], ..FieldReport::default() })
                }
            };
            surveyed.push(ManifestReport { name, object, origin, survey, span });
        });
    }
    if surveyed.len() > MAX_DOCUMENTS {
        return Err(ManifestError::TooManyObjects { file: file.to_owned(), objects: surveyed.len() });
    }
    Ok(surveyed)
}

/// Parses a file that uses manifest syntax but holds a single value instead of objects. `file` is
/// the name used in errors.
///
/// # Errors
/// Fails if the text exceeds a limit (see [`read`]) or is not valid YAML or JSON.
pub fn parse_value(text: &str, file: &str) -> Result<Value, ManifestError> {
    let mut documents = yaml::documents(text, file)?;
    Ok(if documents.len() == 1 { documents.remove(0).0 } else { Value::Null })
}

/// Parses all objects of a file in order. `file` is the name used in errors.
///
/// # Errors
/// Fails if the text is malformed or exceeds a limit ([`MAX_BYTES`], [`MAX_DOCUMENTS`],
/// [`MAX_DEPTH`], [`MAX_VALUES`]). Otherwise reports all errors in all objects together.
pub fn read(text: &str, file: &str) -> Result<Vec<ManifestObject>, ManifestError> {
    let mut objects = Vec::new();
    let mut diagnostics = Vec::new();
    for (value, span) in yaml::documents(text, file)? {
        flatten(value, span, &mut |value, span| match check_object(value, span, file) {
            Ok(object) => objects.push(object),
            Err(found) => diagnostics.extend(found),
        });
    }
    if objects.len() > MAX_DOCUMENTS {
        return Err(ManifestError::TooManyObjects { file: file.to_owned(), objects: objects.len() });
    }
    diagnostics.sort_by_key(|diagnostic| diagnostic.line);
    if diagnostics.is_empty() {
        Ok(objects)
    } else {
        Err(ManifestError::Objects { file: file.to_owned(), diagnostics })
    }
}

/// Flattens `v1` `List` objects recursively.
fn flatten(mut value: Value, span: SourceSpan, found: &mut impl FnMut(Value, SourceSpan)) {
    let is_list = value.get("kind").and_then(Value::as_str) == Some("List");
    match value.get_mut("items").map(Value::take) {
        Some(Value::Array(items)) if is_list => {
            let spans = span.into_items("items");
            for (item, span) in items.into_iter().zip(spans) {
                flatten(item, span, found);
            }
        }
        Some(items) => {
            value["items"] = items;
            found(value, span);
        }
        None => found(value, span),
    }
}

fn check_object(value: Value, span: SourceSpan, file: &str) -> Result<ManifestObject, Vec<ManifestDiagnostic>> {
    let value = version_conversion::convert_manifest(value);
    let name = display_name(&value);
    let origin = Origin { file: file.to_owned(), line: span.first_line() };
    let object = to_object(value).map_err(|error| vec![invalid_object(&error, name.as_ref(), &span)])?;
    match schema::check(&object) {
        Ok(warnings) => Ok(ManifestObject { object, origin, warnings, span }),
        Err(problems) => Err(problems
            .into_iter()
            .map(|problem| ManifestDiagnostic {
                object: name.clone(),
                line: span.line(&problem.path),
                message: problem.message,
                hint: problem.hint,
            })
            .collect()),
    }
}

fn invalid_object(error: &ObjectError, name: Option<&String>, span: &SourceSpan) -> ManifestDiagnostic {
    let (path, message, hint) = describe_error(error);
    ManifestDiagnostic { object: name.cloned(), line: span.line(&path), message, hint: hint.map(str::to_owned) }
}

/// Converts a value to an object. An object with only `generateName` has an empty name until it is
/// created. Strings without a value become empty.
fn to_object(mut value: Value) -> Result<Object, ObjectError> {
    if let Some(Value::Object(metadata)) = value.get_mut("metadata")
        && metadata.contains_key("generateName")
        && metadata.get("name").is_none_or(Value::is_null)
    {
        metadata.insert("name".to_owned(), "".into());
    }
    schema::fill_null_strings(&mut value);
    Object::from_value(value)
}

/// Returns the path, message and hint for a value that is not an object.
fn describe_error(error: &ObjectError) -> (Path, String, Option<&'static str>) {
    match error {
        ObjectError::Missing(field) => {
            let path = field.split('.').map(|name| Step::Field(name.to_owned())).collect();
            let hint = (*field == "metadata.name").then_some("set `metadata.name` on every object in the manifest");
            (Path(path), error.to_string(), hint)
        }
        ObjectError::NotAMap(_) | ObjectError::Json(_) => {
            (Path::default(), error.to_string(), Some("a manifest must start with `apiVersion` and `kind`"))
        }
    }
}

/// Returns the name used in messages, such as `deployment.apps/web`.
fn display_name(value: &Value) -> Option<String> {
    let text = |value: Option<&Value>| Some(value?.as_str()?.to_owned());
    let (version, kind) = (text(value.get("apiVersion"))?, text(value.get("kind"))?);
    let metadata = value.get("metadata")?;
    let name = text(metadata.get("name")).or_else(|| text(metadata.get("generateName")))?;
    let kind = crate::kinds::Kind::from_type_meta(&version, &kind)
        .map_or_else(|| kind.to_lowercase(), crate::kinds::Kind::qualified);
    Some(schema::sanitize(&format!("{kind}/{name}")))
}

#[cfg(test)]
mod tests;
