//! The subset of OpenAPI that `kubectl` uses: patchable kinds, dry-run support and the schemas for
//! `kubectl explain`.
//!
//! Up to 1.28, `kubectl apply` requires OpenAPI v2, which it reads as protobuf. Since 1.27 it also
//! reads v3. Only the v3 documents have field types. With v2 schemas, older clients would validate
//! locally and reject manifests that are valid here.
//!
//! The patch format is deliberately omitted. Otherwise `kubectl apply` would merge lists by these
//! schemas, which have no merge keys.
//!
//! Invariant: every patchable kind has a path.

use std::collections::BTreeSet;

use quorate_objects::{
    kinds::{Access, Kind, OLDER_VERSIONS, Registry},
    schema,
};
use quorate_proto::codec::protobuf;
use serde_json::{Map, Value, json};

use crate::rest::{discovery::kinds, route::GroupVersion};

/// Content type of the v2 document. It has a dot where `kubectl` requests an `@`, because 1.20
/// cannot parse that in a response.
pub(crate) const V2: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// Extension that names the kind of an operation.
const GVK_EXTENSION: &str = "x-kubernetes-group-version-kind";

/// Query parameters that `kubectl` looks up before it sends them.
const PARAMETERS: [&str; 2] = ["dryRun", "fieldValidation"];

/// Builds the v2 document: a `Document` of `github.com/google/gnostic/openapiv2/OpenAPIv2.proto`.
pub(crate) fn v2(registry: &Registry) -> Vec<u8> {
    let info = [field(1, b"Quorate"), field(2, b"1")].concat();
    let paths: Vec<u8> = registry
        .served_versions()
        .filter(|kind| is_patchable(kind))
        .flat_map(|kind| {
            let parameters = PARAMETERS.iter().flat_map(|name| {
                let query = [field(2, b"query"), field(4, name.as_bytes())].concat();
                // ParametersItem.parameter, Parameter.non_body_parameter, NonBodyParameter.query_parameter_sub_schema
                field(8, &field(1, &field(2, &field(3, &query))))
            });
            let extension =
                [field(1, GVK_EXTENSION.as_bytes()), field(2, &field(2, gvk(kind).to_string().as_bytes()))].concat();
            let patch: Vec<u8> = parameters.chain(field(13, &extension)).collect();
            field(2, &[field(1, path(kind).as_bytes()), field(2, &field(8, &patch))].concat())
        })
        .collect();
    [field(1, b"2.0"), field(2, &info), field(8, &paths)].concat()
}

/// Builds the v3 index, which links to the document of each group version.
pub(crate) fn v3(versions: BTreeSet<GroupVersion<'_>>) -> Value {
    let paths = versions.into_iter().map(|GroupVersion { group, version }| {
        let path = if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") };
        let location = json!({"serverRelativeURL": format!("/openapi/v3/{path}")});
        (path, location)
    });
    json!({"paths": paths.collect::<Map<_, _>>()})
}

/// Builds the v3 document of a group version.
pub(crate) fn v3_document(version: GroupVersion<'_>, registry: &Registry) -> Value {
    let parameters: Vec<_> = PARAMETERS.iter().map(|name| json!({"name": name, "in": "query"})).collect();
    let paths = kinds(version, registry).map(|kind| {
        let mut operations = json!({"get": {"responses": {}, GVK_EXTENSION: gvk(kind)}});
        if let (Value::Object(operations), true) = (&mut operations, is_patchable(kind)) {
            let patch = json!({"parameters": parameters, "responses": {}, GVK_EXTENSION: gvk(kind)});
            operations.insert("patch".to_owned(), patch);
        }
        (path(kind), operations)
    });
    // Older API versions get no schemas, because their fields may differ from the newest version's.
    let newest = || kinds(version, registry).filter(|kind| !OLDER_VERSIONS.contains(kind));
    let mut schemas = schema::definitions(newest());
    for kind in newest() {
        if let Some(Value::Object(schema)) = schemas.get_mut(&*kind.kind) {
            schema.insert(GVK_EXTENSION.to_owned(), json!([gvk(kind)]));
        }
    }
    let info = json!({"title": "Quorate", "version": "1"});
    let paths: Map<_, _> = paths.collect();
    json!({"openapi": "3.0.0", "info": info, "paths": paths, "components": {"schemas": schemas}})
}

fn is_patchable(kind: &Kind) -> bool {
    matches!(kind.access, Access::Full | Access::NoCreate)
}

fn gvk(kind: &Kind) -> Value {
    json!({"group": kind.group, "version": kind.version, "kind": kind.kind})
}

fn path(kind: &Kind) -> String {
    let root = if kind.group.is_empty() { "api".to_owned() } else { format!("apis/{}", kind.group) };
    let namespace = if kind.namespaced { "namespaces/{namespace}/" } else { "" };
    format!("/{root}/{}/{namespace}{}/{{name}}", kind.version, kind.plural)
}

/// Encodes a length-delimited protobuf field.
fn field(number: u64, bytes: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    protobuf::put_bytes(&mut field, number, bytes);
    field
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v2_document_has_header_and_patchable_paths() {
        let document = v2(Registry::builtin());
        assert!(document.starts_with(b"\x0a\x032.0\x12\x0c\x0a\x07Quorate\x12\x011\x42"), "version, info, paths");
        let text = String::from_utf8_lossy(&document);
        assert!(text.contains("/apis/apps/v1/namespaces/{namespace}/deployments/{name}"));
        assert!(text.contains(r#"{"group":"apps","kind":"Deployment","version":"v1"}"#));
    }

    #[test]
    fn field_length_is_encoded_as_varint() {
        assert_eq!(field(1, &[0; 300])[..3], [0x0a, 0xac, 0x02]);
        assert_eq!(field(8, b"a"), [0x42, 1, b'a']);
    }

    #[test]
    fn v3_document_advertises_dry_run_for_patches() {
        let apps = GroupVersion { group: "apps", version: "v1" };
        let index = v3([apps].into());
        assert_eq!(index["paths"]["apis/apps/v1"]["serverRelativeURL"], "/openapi/v3/apis/apps/v1");
        let patch = &v3_document(apps, Registry::builtin())["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"]
            ["patch"];
        assert_eq!(
            (&patch["parameters"][0]["name"], &patch[GVK_EXTENSION]["kind"]),
            (&json!("dryRun"), &json!("Deployment"))
        );
        assert_eq!(patch.get("requestBody"), None, "kubectl apply must merge lists by its built-in types");
    }

    #[test]
    fn v3_schemas_match_the_gvk_of_their_paths() {
        let core = v3_document(GroupVersion { group: "", version: "v1" }, Registry::builtin());
        for (path, kind) in [
            ("/api/v1/namespaces/{namespace}/pods/{name}", "Pod"),
            ("/api/v1/namespaces/{namespace}/events/{name}", "Event"),
        ] {
            let schema = &core["components"]["schemas"][kind];
            assert_eq!(schema[GVK_EXTENSION], json!([core["paths"][path]["get"][GVK_EXTENSION]]), "{kind}");
            assert_eq!(schema["properties"]["kind"]["type"], "string");
        }
    }
}
