//! The strategy of CustomResourceDefinitions: their defaults and validation.
//!
//! Source: apiextensions-apiserver `pkg/apis/apiextensions/v1/defaults.go` and
//! `pkg/apis/apiextensions/validation/validation.go`.

use std::collections::BTreeSet;

use quorate_objects::{
    kinds::{Kind, is_reserved_group},
    object::Object,
};
use quorate_schema::schema;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{
    path::Path,
    schema::{Schema, list},
    structural,
    validate::quote,
};
use crate::{
    cel::Budget,
    errors::{FieldError, FieldReason},
    printers::Column,
    strategy::Strategy,
    validation::{immutable_field, names},
    webhook::ClientConfig,
};

/// The annotation that a CRD in one of Kubernetes' own domains must have.
const APPROVAL: &str = "api-approved.kubernetes.io";

const STORED_VERSIONS: [&str; 2] = ["status", "storedVersions"];

/// The versions of `ConversionReview` that the API server can send.
pub(super) const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];

/// Maximum number of selectable fields per version, as in Kubernetes.
/// Manual: limits/custom-resources
const MAX_SELECTABLE_FIELDS: usize = 8;

/// Maximum number of versions of a CRD.
/// Manual: limits/custom-resources
///
/// Each has its own entries in discovery and OpenAPI.
const MAX_VERSIONS: usize = 100;

/// Maximum number of printer columns per version.
/// Manual: limits/custom-resources
const MAX_COLUMNS: usize = 100;

pub(crate) struct CustomResourceDefinitionStrategy;

impl Strategy for CustomResourceDefinitionStrategy {
    /// Also removes the unknown keywords from all schemas.
    fn prune_unknown_fields(&self, kind: &Kind, crd: &mut Value) -> Vec<String> {
        let fields = schema::prune_unknown_fields(kind, crd);
        let mut keywords = Vec::new();
        let versions = crd.pointer_mut("/spec/versions").and_then(Value::as_array_mut).into_iter().flatten();
        for (index, version) in versions.enumerate() {
            if let Some(schema) = version.pointer_mut("/schema/openAPIV3Schema") {
                let path = format!("spec.versions[{index}].schema.openAPIV3Schema");
                structural::prune_unknown_keywords(&Path::Root(&path), schema, &mut keywords);
            }
        }
        [fields, keywords].concat()
    }

    /// Sets the default names and conversion strategy.
    fn set_defaults(&self, crd: &mut Object) {
        let kind = crd.text(&["spec", "names", "kind"]).unwrap_or_default().to_owned();
        let service = ["spec", "conversion", "webhook", "clientConfig", "service"];
        let port = [&service[..], &["port"]].concat();
        let defaults = [
            (&["spec", "names", "singular"][..], json!(kind.to_lowercase()), !kind.is_empty()),
            (&["spec", "names", "listKind"], json!(format!("{kind}List")), !kind.is_empty()),
            (&["spec", "conversion", "strategy"], json!("None"), true),
            (&port, json!(443), crd.at(&service).is_some()),
        ];
        for (path, value, applies) in defaults {
            if applies && crd.at(path).is_none_or(|value| value == "") {
                crd.set(path, value);
            }
        }
        if crd.at(&["spec", "preserveUnknownFields"]) == Some(&Value::Bool(false)) {
            crd.unset(&["spec", "preserveUnknownFields"]);
        }
    }

    /// Sets the status of a new CRD. The CRD controller accepts its names.
    fn prepare_for_create(&self, crd: &mut Object) {
        crd.set(&["status"], json!({"acceptedNames": {"kind": "", "plural": ""}}));
        record_storage_version(crd);
    }

    fn prepare_for_update(&self, _: &Object, next: &mut Object) {
        record_storage_version(next);
    }

    fn validate_create(&self, crd: &Object, errors: &mut Vec<FieldError>) {
        validate_spec(crd, errors);
    }

    /// Validates an update. The `spec` is validated only if it changes.
    fn validate_update(&self, stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
        let identity: [&[&str]; 4] =
            [&["spec", "group"], &["spec", "names", "plural"], &["spec", "scope"], &["spec", "names", "kind"]];
        let immutable = if stored.is_true("Established") { &identity[..] } else { &identity[..2] };
        immutable.iter().for_each(|path| immutable_field(stored, next, path, errors));
        if stored.at(&["spec"]) != next.at(&["spec"]) {
            validate_spec(next, errors);
        }
        for (index, name) in next.items(&STORED_VERSIONS).iter().enumerate() {
            if next.items(&["spec", "versions"]).iter().all(|version| version["name"] != *name) {
                let error =
                    invalid(&Path::Root("status.storedVersions").index(index), name, "must appear in spec.versions");
                errors.push(
                    error.hint(
                        "rewrite the objects in a newer version, then remove this one from `status.storedVersions`",
                    ),
                );
            }
        }
    }

    fn columns(&self) -> Vec<Column> {
        vec![Column::name(), Column::path("CREATED AT", &["metadata", "creationTimestamp"], "")]
    }
}

/// Adds the storage version to `status.storedVersions`.
fn record_storage_version(crd: &mut Object) {
    let storage = crd.items(&["spec", "versions"]).iter().find(|version| version["storage"] == true);
    let stored = crd.items(&STORED_VERSIONS);
    if let Some(name) = storage.map(|version| &version["name"]).filter(|name| !stored.contains(name)) {
        crd.set(&STORED_VERSIONS, stored.iter().chain([name]).cloned().collect::<Vec<_>>());
    }
}

fn invalid(path: &Path<'_>, value: &Value, requirement: &str) -> FieldError {
    path.error(FieldReason::Invalid, format!("{}: {requirement}", quote(value)))
}

fn too_many(path: &Path<'_>, items: &[Value], limit: usize) -> FieldError {
    path.error(FieldReason::TooMany, format!("{}: must have at most {limit} items", items.len()))
}

/// Checks a required enumeration. `if_unknown` is the reason for a value that is not empty.
fn check_one_of(
    if_unknown: FieldReason,
    path: &Path<'_>,
    value: &Value,
    allowed: &[&str],
    errors: &mut Vec<FieldError>,
) {
    if allowed.iter().any(|name| value == name) {
        return;
    }
    let reason = if value.is_null() || value == "" { FieldReason::Required } else { if_unknown };
    errors.push(path.error(reason, format!("{}: supported values: \"{}\"", quote(value), allowed.join("\", \""))));
}

fn check_label(path: &Path<'_>, name: &str, errors: &mut Vec<FieldError>) {
    errors.extend(names::label_1035(name).err().map(|error| error.at(&path.to_string())));
}

/// Validates the `spec` of a defaulted CRD, and the name and annotation that depend on it.
fn validate_spec(crd: &Object, errors: &mut Vec<FieldError>) {
    let (spec, path) = (crd.at(&["spec"]).unwrap_or(&Value::Null), Path::Root("spec"));
    validate_group(crd, &spec["group"], errors);
    validate_names(&path.field("names"), &spec["names"], errors);
    check_one_of(FieldReason::NotSupported, &path.field("scope"), &spec["scope"], &["Cluster", "Namespaced"], errors);
    if spec["preserveUnknownFields"] == true {
        let requirement = "must be false: set x-kubernetes-preserve-unknown-fields in the schema instead";
        errors.push(invalid(&path.field("preserveUnknownFields"), &json!(true), requirement));
    }
    validate_conversion(&path.field("conversion"), &spec["conversion"], errors);

    let (versions, path) = (list(&spec["versions"]), path.field("versions"));
    if versions.len() > MAX_VERSIONS {
        return errors.push(too_many(&path, versions, MAX_VERSIONS));
    }
    if versions.iter().filter(|version| version["storage"] == true).count() != 1 {
        errors.push(path.error(FieldReason::Invalid, "must have exactly one version marked as storage version"));
    }
    if versions.iter().map(|version| version["name"].as_str()).collect::<BTreeSet<_>>().len() < versions.len() {
        errors.push(path.error(FieldReason::Invalid, "must contain unique version names"));
    }
    let mut budget = Budget::default();
    for (index, version) in versions.iter().enumerate() {
        validate_version(&path.index(index), version, &mut budget, errors);
    }
}

fn validate_group(crd: &Object, value: &Value, errors: &mut Vec<FieldError>) {
    let (group, path) = (value.as_str().unwrap_or_default(), Path::Root("spec.group"));
    if let Err(error) = names::subdomain(group) {
        errors.push(error.at(&path.to_string()));
    } else if !group.contains('.') {
        errors.push(invalid(&path, value, "should be a domain with at least one dot"));
    } else if is_reserved_group(group) {
        errors.push(invalid(&path, value, "is reserved for built-in kinds").hint("use a domain of your own"));
    }
    if crd.name() != format!("{}.{group}", crd.text(&["spec", "names", "plural"]).unwrap_or_default()) {
        errors.push(invalid(
            &Path::Root("metadata.name"),
            &crd.name().into(),
            "must be spec.names.plural+\".\"+spec.group",
        ));
    }
    let is_protected =
        ["k8s.io", "kubernetes.io"].iter().any(|domain| group == *domain || group.ends_with(&format!(".{domain}")));
    let is_approval =
        |text: &str| text.starts_with("unapproved") || url::Url::parse(text).is_ok_and(|url| url.has_host());
    if is_protected && !crd.annotation(APPROVAL).is_some_and(is_approval) {
        let error = Path::Root("metadata.annotations")
            .key(APPROVAL)
            .error(FieldReason::Required, "protected groups must have approval annotation");
        errors.push(error.hint("set it to the URL of the approval, or to a reason that starts with `unapproved`"));
    }
}

fn validate_names(path: &Path<'_>, names: &Value, errors: &mut Vec<FieldError>) {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    for field in ["plural", "singular"] {
        check_label(&path.field(field), &text(&names[field]), errors);
    }
    for field in ["kind", "listKind"] {
        check_label(&path.field(field), &text(&names[field]).to_ascii_lowercase(), errors);
    }
    for field in ["shortNames", "categories"] {
        for (index, name) in list(&names[field]).iter().enumerate() {
            check_label(&path.field(field).index(index), &text(name), errors);
        }
    }
    if names["kind"] == names["listKind"] {
        errors.push(invalid(&path.field("listKind"), &names["listKind"], "kind and listKind may not be the same"));
    }
}

fn validate_conversion(path: &Path<'_>, conversion: &Value, errors: &mut Vec<FieldError>) {
    check_one_of(
        FieldReason::NotSupported,
        &path.field("strategy"),
        &conversion["strategy"],
        &["None", "Webhook"],
        errors,
    );
    let (webhook, path) = (&conversion["webhook"], path.field("webhook"));
    if conversion["strategy"] != "Webhook" {
        if webhook.get("clientConfig").is_some() {
            errors.push(path.error(FieldReason::Forbidden, "should not be set when strategy is not set to Webhook"));
        }
        return;
    }
    match ClientConfig::deserialize(&webhook["clientConfig"]) {
        Ok(config) => config.validate(&path.field("clientConfig").to_string(), errors),
        Err(_) if webhook.get("clientConfig").is_none() => {
            errors.push(
                path.field("clientConfig").error(FieldReason::Required, "required when strategy is set to Webhook"),
            );
        }
        Err(error) => errors.push(path.field("clientConfig").error(FieldReason::Invalid, error.to_string())),
    }
    let versions = list(&webhook["conversionReviewVersions"]);
    if !versions.iter().any(|version| REVIEW_VERSIONS.iter().any(|known| version == known)) {
        let reason = if versions.is_empty() { FieldReason::Required } else { FieldReason::Invalid };
        errors.push(path.field("conversionReviewVersions").error(reason, "must include at least one of v1, v1beta1"));
    }
}

fn validate_version(path: &Path<'_>, version: &Value, budget: &mut Budget, errors: &mut Vec<FieldError>) {
    check_label(&path.field("name"), version["name"].as_str().unwrap_or_default(), errors);
    if let Some(warning) = version["deprecationWarning"].as_str()
        && (version["deprecated"] != true || warning.len() > 256 || warning.contains(char::is_control))
    {
        let requirement = "must have at most 256 printable characters, and can only be set for deprecated versions";
        errors.push(invalid(&path.field("deprecationWarning"), &version["deprecationWarning"], requirement));
    }
    if let Some(scale) = version["subresources"].get("scale") {
        validate_scale(&path.field("subresources.scale"), scale, errors);
    }
    validate_columns(&path.field("additionalPrinterColumns"), list(&version["additionalPrinterColumns"]), errors);
    let schema_path = path.field("schema.openAPIV3Schema");
    let Some(source) = version["schema"].get("openAPIV3Schema") else {
        return errors.push(schema_path.error(FieldReason::Required, "schemas are required"));
    };
    let schema = structural::validate(&schema_path, source, budget, errors);
    validate_selectable_fields(&path.field("selectableFields"), list(&version["selectableFields"]), &schema, errors);
}

/// Splits a path such as `.spec.replicas` into its field names.
fn field_names(path: &Value) -> Option<Vec<&str>> {
    let names: Vec<_> = path.as_str()?.strip_prefix('.')?.split('.').collect();
    // Setting the field nests the object this deeply.
    (names.len() <= 32 && names.iter().all(|name| !name.is_empty() && !name.contains('['))).then_some(names)
}

fn validate_scale(path: &Path<'_>, scale: &Value, errors: &mut Vec<FieldError>) {
    let fields = [
        ("specReplicasPath", &["spec"][..]),
        ("statusReplicasPath", &["status"]),
        ("labelSelectorPath", &["spec", "status"]),
    ];
    for (field, roots) in fields.into_iter().filter(|(field, _)| scale.get(field).is_some()) {
        if !field_names(&scale[field]).is_some_and(|names| names.len() > 1 && roots.contains(&names[0])) {
            errors.push(invalid(
                &path.field(field),
                &scale[field],
                &format!("should be a json path under .{}", roots.join(" or .")),
            ));
        }
    }
}

fn validate_columns(path: &Path<'_>, columns: &[Value], errors: &mut Vec<FieldError>) {
    if columns.len() > MAX_COLUMNS {
        return errors.push(too_many(path, columns, MAX_COLUMNS));
    }
    for (index, column) in columns.iter().enumerate() {
        let path = path.index(index);
        check_one_of(FieldReason::Invalid, &path.field("type"), &column["type"], &COLUMN_TYPES, errors);
        // As in Kubernetes, any other mistake in the path only leaves the column empty.
        if !column["jsonPath"].as_str().is_some_and(|text| text.starts_with('.')) {
            errors.push(invalid(
                &path.field("jsonPath"),
                &column["jsonPath"],
                "must be a simple json path starting with .",
            ));
        }
    }
}

fn validate_selectable_fields(path: &Path<'_>, fields: &[Value], schema: &Schema, errors: &mut Vec<FieldError>) {
    if fields.len() > MAX_SELECTABLE_FIELDS {
        return errors.push(too_many(path, fields, MAX_SELECTABLE_FIELDS));
    }
    for (index, field) in fields.iter().enumerate() {
        let names = field_names(&field["jsonPath"]).filter(|names| names[0] != "metadata");
        let target = names.and_then(|names| names.iter().try_fold(schema, |schema, name| schema.field(name)));
        let (item, value) = (path.index(index), &field["jsonPath"]);
        if fields[..index].contains(field) {
            errors.push(item.field("jsonPath").error(FieldReason::Duplicate, quote(value)));
        } else if !target.is_some_and(|target| matches!(target.type_, Some("string" | "boolean" | "integer"))) {
            let requirement = "must point to a field of type string, boolean or integer outside of metadata";
            errors.push(invalid(&item.field("jsonPath"), value, requirement));
        }
    }
}
