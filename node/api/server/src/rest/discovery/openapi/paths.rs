//! The paths and operations of a kind, in the syntax of OpenAPI v2 or v3.
//!
//! `kubectl` reads from the `patch` operation whether the server validates fields, supports dry
//! runs and accepts strategic merge patches.

use quorate_objects::kinds::Kind;
use serde_json::{Map, Value, json};

use super::{GVK_EXTENSION, SCALE, gvk, list_schema_name, reference, schema_name, v2};
use crate::{
    registry::ResourceRegistry,
    rest::{
        discovery::{subresources, verbs},
        response::JSON,
        route::GroupVersion,
    },
};

/// A version of the OpenAPI specification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    V2,
    V3,
}

/// A verb, its HTTP method, its `x-kubernetes-action` and its query parameters.
type Operation = (&'static str, &'static str, &'static str, &'static str);

const WRITE_PARAMETERS: &str = "dryRun fieldManager fieldValidation";

const LIST: Operation = (
    "list",
    "get",
    "list",
    "allowWatchBookmarks continue fieldSelector labelSelector limit resourceVersion resourceVersionMatch \
     sendInitialEvents timeoutSeconds watch",
);

const COLLECTION_OPERATIONS: [Operation; 3] = [
    LIST,
    ("create", "post", "post", WRITE_PARAMETERS),
    (
        "deletecollection",
        "delete",
        "deletecollection",
        "dryRun fieldSelector gracePeriodSeconds labelSelector propagationPolicy",
    ),
];

const OBJECT_OPERATIONS: [Operation; 4] = [
    ("get", "get", "get", "resourceVersion"),
    ("update", "put", "put", WRITE_PARAMETERS),
    ("patch", "patch", "patch", "dryRun fieldManager fieldValidation force"),
    ("delete", "delete", "delete", "dryRun gracePeriodSeconds propagationPolicy"),
];

/// The patch formats. The last one requires the merge keys of a built-in schema.
const PATCH_TYPES: [&str; 4] = [
    "application/apply-patch+yaml",
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
];

/// Returns the path of a group version, such as `/apis/apps/v1`.
pub(super) fn root(GroupVersion { group, version }: GroupVersion<'_>) -> String {
    if group.is_empty() { format!("/api/{version}") } else { format!("/apis/{group}/{version}") }
}

pub(super) fn scale_gvk() -> Value {
    json!({"group": "autoscaling", "version": "v1", "kind": "Scale"})
}

/// Returns the path items of a kind and of its `status` and `scale` subresources.
pub(super) fn of_kind(kind: &Kind, registry: &ResourceRegistry, dialect: Dialect) -> Vec<(String, Value)> {
    let root = root(GroupVersion::from_kind(kind));
    let collection = format!("{root}/{}{}", if kind.namespaced { "namespaces/{namespace}/" } else { "" }, kind.plural);
    let own = Resource {
        dialect,
        gvk: gvk(kind, &kind.kind),
        schema: schema_name(kind),
        list_schema: list_schema_name(kind, registry),
        has_merge_keys: kind.is_builtin(),
    };
    let mut items = vec![
        own.path_item(collection.clone(), &COLLECTION_OPERATIONS, verbs(kind)),
        own.path_item(format!("{collection}/{{name}}"), &OBJECT_OPERATIONS, verbs(kind)),
    ];
    items.extend(kind.namespaced.then(|| own.path_item(format!("{root}/{}", kind.plural), &[LIST], verbs(kind))));
    let scale = Resource { gvk: scale_gvk(), schema: Some(SCALE.to_owned()), list_schema: None, ..own };
    for subresource in subresources(kind, registry.kinds()) {
        let resource = match subresource.name {
            "status" => &own,
            "scale" => &scale,
            _ => continue,
        };
        items.push(resource.path_item(
            format!("{collection}/{{name}}/{}", subresource.name),
            &OBJECT_OPERATIONS,
            subresource.verbs,
        ));
    }
    items
}

/// The type of the objects behind a path.
struct Resource {
    dialect: Dialect,
    gvk: Value,
    schema: Option<String>,
    list_schema: Option<String>,
    has_merge_keys: bool,
}

impl Resource {
    fn path_item(&self, path: String, operations: &[Operation], verbs: &[&str]) -> (String, Value) {
        let supported = operations.iter().filter(|(verb, ..)| verbs.contains(verb));
        let mut item: Map<_, _> =
            supported.map(|operation| (operation.1.to_owned(), self.operation(operation))).collect();
        let variables = path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
        let parameters: Vec<Value> = variables.map(|name| self.parameter(name, "path")).collect();
        // Go's types drop an empty list, so a document that has one would not survive them.
        if !parameters.is_empty() {
            item.insert("parameters".to_owned(), parameters.into());
        }
        (path, item.into())
    }

    fn parameter(&self, name: &str, location: &str) -> Value {
        let type_ = match name {
            "allowWatchBookmarks" | "force" | "sendInitialEvents" | "watch" => "boolean",
            "gracePeriodSeconds" | "limit" | "timeoutSeconds" => "integer",
            _ => "string",
        };
        let mut parameter = match self.dialect {
            Dialect::V2 => json!({"name": name, "in": location, "type": type_}),
            Dialect::V3 => json!({"name": name, "in": location, "schema": {"type": type_}}),
        };
        if location == "path" {
            parameter["required"] = true.into();
        }
        parameter
    }

    fn operation(&self, &(verb, method, action, parameters): &Operation) -> Value {
        let schema = |name: Option<&String>| {
            let schema = name.map_or_else(|| json!({"type": "object"}), |name| reference(name));
            if self.dialect == Dialect::V2 { v2::downgrade(schema) } else { schema }
        };
        let (body, media_types) = match method {
            "post" | "put" => (Some(schema(self.schema.as_ref())), &[JSON][..]),
            "patch" if self.has_merge_keys && self.schema.is_some() => (Some(schema(None)), &PATCH_TYPES[..]),
            "patch" => (Some(schema(None)), &PATCH_TYPES[..3]),
            _ => (None, &[][..]),
        };
        let result = schema(
            if verb == "list" { &self.list_schema } else { &self.schema }.as_ref().filter(|_| method != "delete"),
        );
        let mut parameters: Vec<_> = parameters.split(' ').map(|name| self.parameter(name, "query")).collect();
        let mut operation = json!({"x-kubernetes-action": action, GVK_EXTENSION: self.gvk});
        let response = match self.dialect {
            Dialect::V2 => json!({"description": "OK", "schema": result}),
            Dialect::V3 => json!({"description": "OK", "content": {JSON: {"schema": result}}}),
        };
        operation["responses"] = json!({if verb == "create" { "201" } else { "200" }: response});
        match (body, self.dialect) {
            (Some(body), Dialect::V2) => {
                operation["consumes"] = json!(media_types);
                parameters.push(json!({"name": "body", "in": "body", "required": true, "schema": body}));
            }
            (Some(body), Dialect::V3) => {
                let content: Map<_, _> =
                    media_types.iter().map(|name| ((*name).to_owned(), json!({"schema": body}))).collect();
                operation["requestBody"] = json!({"required": true, "content": content});
            }
            (None, _) => {}
        }
        operation["parameters"] = parameters.into();
        operation
    }
}
