//! As much of the OpenAPI documents as `kubectl` makes use of: which objects can be patched, that patches can be tried out, and what
//! `kubectl explain` shows.
//!
//! Up to 1.28 it applies nothing without the second version, which it reads as protobuf; since 1.27 it looks at the third, too. Only that has the
//! types of fields: by those of the second, older ones would look for mistakes themselves, and find what is none here.
//!
//! Invariant: a path is listed for every kind that can be patched. What a patch looks like is not said: else `kubectl apply` would merge lists as
//! the schemas say, which do not name their keys.

use std::collections::BTreeSet;

use quorate_objects::{
    kinds::{Access, Kind},
    meta::version_conversion::{self, OLDER},
    schema,
};
use serde_json::{Map, Value, json};

use crate::rest::{discovery::kinds, route::Version};

/// The content type of the second version, with a dot where `kubectl` itself asks with an `@`: 1.20 cannot read that in an answer.
pub(crate) const V2: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// Says which kind an operation is about.
const KIND: &str = "x-kubernetes-group-version-kind";

/// What `kubectl` looks for before it sends it.
const PARAMETERS: [&str; 2] = ["dryRun", "fieldValidation"];

/// The second version: a `Document` of `github.com/google/gnostic/openapiv2/OpenAPIv2.proto`.
pub(crate) fn v2() -> Vec<u8> {
    let info = [field(1, b"Quorate"), field(2, b"1")].concat();
    let paths: Vec<u8> = version_conversion::kinds()
        .filter(|kind| is_patched(kind))
        .flat_map(|kind| {
            let parameters = PARAMETERS.iter().flat_map(|name| {
                let query = [field(2, b"query"), field(4, name.as_bytes())].concat();
                // ParametersItem.parameter, Parameter.non_body_parameter, NonBodyParameter.query_parameter_sub_schema
                field(8, &field(1, &field(2, &field(3, &query))))
            });
            let about = [field(1, KIND.as_bytes()), field(2, &field(2, about(kind).to_string().as_bytes()))].concat();
            let patch: Vec<u8> = parameters.chain(field(13, &about)).collect();
            field(2, &[field(1, path(kind).as_bytes()), field(2, &field(8, &patch))].concat())
        })
        .collect();
    [field(1, b"2.0"), field(2, &info), field(8, &paths)].concat()
}

/// The third version: where each group's document is.
pub(crate) fn v3(versions: BTreeSet<Version>) -> Value {
    let paths = versions.into_iter().map(|Version { group, version }| {
        let path = if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") };
        let place = json!({"serverRelativeURL": format!("/openapi/v3/{path}")});
        (path, place)
    });
    json!({"paths": paths.collect::<Map<_, _>>()})
}

/// The document of a group.
pub(crate) fn v3_of(version: Version) -> Value {
    let parameters: Vec<_> = PARAMETERS.iter().map(|name| json!({"name": name, "in": "query"})).collect();
    let paths = kinds(version).map(|kind| {
        let mut operations = json!({"get": {"responses": {}, KIND: about(kind)}});
        if let (Value::Object(operations), true) = (&mut operations, is_patched(kind)) {
            let patch = json!({"parameters": parameters, "responses": {}, KIND: about(kind)});
            operations.insert("patch".to_owned(), patch);
        }
        (path(kind), operations)
    });
    // Of older versions there are no types: not all have the fields of the newest.
    let newest = || kinds(version).filter(|kind| !OLDER.contains(kind));
    let mut schemas = schema::definitions(newest());
    for kind in newest() {
        if let Some(Value::Object(schema)) = schemas.get_mut(kind.kind) {
            schema.insert(KIND.to_owned(), json!([about(kind)]));
        }
    }
    let info = json!({"title": "Quorate", "version": "1"});
    let paths: Map<_, _> = paths.collect();
    json!({"openapi": "3.0.0", "info": info, "paths": paths, "components": {"schemas": schemas}})
}

fn is_patched(kind: &Kind) -> bool {
    matches!(kind.access, Access::Full | Access::Adopted)
}

fn about(kind: &Kind) -> Value {
    json!({"group": kind.group, "version": kind.version, "kind": kind.kind})
}

fn path(kind: &Kind) -> String {
    let root = if kind.group.is_empty() { "api".to_owned() } else { format!("apis/{}", kind.group) };
    let namespace = if kind.namespaced { "namespaces/{namespace}/" } else { "" };
    format!("/{root}/{}/{namespace}{}/{{name}}", kind.version, kind.plural)
}

/// A field of a protobuf message that has a length: a text, or a message. Its number is below 16.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let mut field = vec![(number << 3) | 2];
    let mut length = bytes.len();
    while length > 0x7f {
        field.push((length & 0x7f) as u8 | 0x80);
        length >>= 7;
    }
    field.push(length as u8);
    field.extend_from_slice(bytes);
    field
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_version_begins_as_kubectl_reads_it_and_names_what_can_be_tried_out() {
        let document = v2();
        assert!(document.starts_with(b"\x0a\x032.0\x12\x0c\x0a\x07Quorate\x12\x011\x42"), "version, info, paths");
        let text = String::from_utf8_lossy(&document);
        assert!(text.contains("/apis/apps/v1/namespaces/{namespace}/deployments/{name}"));
        assert!(text.contains(r#"{"group":"apps","kind":"Deployment","version":"v1"}"#));
        assert!(!text.contains("/events/"), "only the cluster writes them");
    }

    #[test]
    fn a_length_of_more_than_seven_bits_is_written_in_several_bytes() {
        assert_eq!(field(1, &[0; 300])[..3], [0x0a, 0xac, 0x02]);
        assert_eq!(field(8, b"a"), [0x42, 1, b'a']);
    }

    #[test]
    fn the_third_version_says_of_each_kind_that_a_patch_can_be_tried_out() {
        let apps = Version { group: "apps", version: "v1" };
        let places = v3([apps].into());
        assert_eq!(places["paths"]["apis/apps/v1"]["serverRelativeURL"], "/openapi/v3/apis/apps/v1");
        let patch = &v3_of(apps)["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"]["patch"];
        assert_eq!((&patch["parameters"][0]["name"], &patch[KIND]["kind"]), (&json!("dryRun"), &json!("Deployment")));
        assert_eq!(patch.get("requestBody"), None, "kubectl apply merges lists by the types it knows itself");
    }

    #[test]
    fn kubectl_explain_finds_the_type_of_a_kind_by_what_its_path_is_about() {
        let core = v3_of(Version { group: "", version: "v1" });
        for (path, kind) in [
            ("/api/v1/namespaces/{namespace}/pods/{name}", "Pod"),
            ("/api/v1/namespaces/{namespace}/events/{name}", "Event"),
        ] {
            let schema = &core["components"]["schemas"][kind];
            assert_eq!(schema[KIND], json!([core["paths"][path]["get"][KIND]]), "{kind}");
            assert_eq!(schema["properties"]["kind"]["type"], "string");
        }
    }
}
