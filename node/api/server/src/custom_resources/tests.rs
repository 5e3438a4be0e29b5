//! Tests of custom resources through the request handlers.

use futures_util::StreamExt as _;
use quorate_proto::{
    kv::query::ReadConsistency,
    random::Random as _,
    rpc::{
        EventKind, OutputFormat, Request, Response, Selection,
        write::{DeleteOptions, FieldValidation, Patch, PatchType, WriteOperation, WriteRequest},
    },
    testing::SeededRandom,
};
use serde_json::{Value, json};

use super::*;
use crate::{
    Api,
    handlers::ResponseStream,
    testing::{MemoryStore, TestCluster, api, document, reference, user},
};

const CRD: &str = "widgets.example.com";

/// Returns a CRD whose versions `v1` (stored) and `v2` have the given schema for `spec`.
pub(crate) fn crd(spec: &Value) -> Value {
    let status = json!({"type": "object", "properties": {"replicas": {"type": "integer"}}});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec, "status": status}}});
    let version = |name: &str| json!({"name": name, "served": true, "storage": name == "v1", "schema": schema});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": CRD},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "versions": [version("v1"), version("v2")],
            "names": {"plural": "widgets", "kind": "Widget", "shortNames": ["wd"]},
        },
    })
}

fn object_of(properties: &Value) -> Value {
    json!({"type": "object", "properties": properties})
}

fn widget(version: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": format!("example.com/{version}"), "kind": "Widget", "metadata": {"name": name}, "spec": spec})
}

fn selection(version: &str, fields: &str, format: OutputFormat) -> Selection {
    let (kind, labels, fields) = (format!("{CRD}/{version}"), String::new(), fields.to_owned());
    Selection { kind, namespace: None, labels, fields, format, read: ReadConsistency::Linearizable }
}

pub(crate) struct Server {
    pub(crate) api: Api,
    pub(crate) store: Arc<MemoryStore>,
    random: SeededRandom,
}

impl Server {
    fn new() -> Self {
        let store = MemoryStore::new(TestCluster::new().snapshot);
        // With the API server's seed, a client's request IDs would repeat the server's own.
        Self { api: api(&store), store, random: SeededRandom::new(1) }
    }

    /// Creates a CRD, and establishes it as the CRD controller would.
    pub(crate) async fn with(crd: &Value) -> Self {
        let server = Self::new();
        let names = server.create(crd).await.unwrap()["spec"]["names"].take();
        let status = json!({"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]});
        server.patch_status("crd", CRD, &json!({"status": status})).await.unwrap();
        server
    }

    async fn write(&self, operation: WriteOperation, adjust: impl FnOnce(&mut WriteRequest)) -> Result<Value, String> {
        let mut write = WriteRequest::new(self.random.request_id(), operation, false);
        adjust(&mut write);
        let result = self.api.write(&user(), &write).await.map_err(|failure| failure.error.to_string())?;
        Ok(serde_json::from_slice(&result.object.0).unwrap())
    }

    async fn create(&self, object: &Value) -> Result<Value, String> {
        self.write(WriteOperation::Create(document(object)), |_| {}).await
    }

    async fn replace(&self, object: &Value) -> Result<Value, String> {
        self.write(WriteOperation::Replace(document(object)), |_| {}).await
    }

    async fn patch(&self, patch: &Value) -> Result<Value, String> {
        self.write(WriteOperation::Patch(reference("wd", "a"), Patch::new(PatchType::Merge, document(patch))), |_| {})
            .await
    }

    async fn patch_status(&self, kind: &str, name: &str, patch: &Value) -> Result<Value, String> {
        let operation = WriteOperation::Patch(reference(kind, name), Patch::new(PatchType::Merge, document(patch)));
        self.write(operation, |write| write.subresource = Some("status".to_owned())).await
    }

    async fn read(&self, request: Request) -> Result<Vec<Value>, String> {
        match self.api.handle(user(), request).next().await {
            Some(Response::Objects { objects, .. }) => {
                Ok(objects.iter().map(|object| serde_json::from_slice(&object.0).unwrap()).collect())
            }
            Some(Response::Error(error)) => Err(error.to_string()),
            other => panic!("{other:?}"),
        }
    }

    async fn list(&self, version: &str, fields: &str) -> Result<Vec<Value>, String> {
        self.read(Request::List(selection(version, fields, OutputFormat::Objects))).await
    }

    fn stored_version(&self, name: &str) -> String {
        let snapshot = self.store.current();
        snapshot.find(snapshot.kinds().by_name("wd").unwrap(), None, name).unwrap().object.api_version().to_owned()
    }
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, String>, expected: &str) {
    let error = result.unwrap_err();
    assert!(error.contains(expected), "expected {expected:?} in: {error}");
}

async fn next_event(watch: &mut ResponseStream) -> (EventKind, Value) {
    match watch.next().await {
        Some(Response::Event { kind, object }) => (kind, serde_json::from_slice(&object.0).unwrap()),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn kind_is_served_only_once_established() {
    let (server, crd) = (Server::new(), crd(&json!({"type": "object"})));
    let created = server.create(&crd).await.unwrap();
    assert_eq!(
        [&created["spec"]["names"]["singular"], &created["spec"]["names"]["listKind"]],
        ["widget", "WidgetList"]
    );
    assert_eq!(created["status"]["storedVersions"], json!(["v1"]));
    assert_fails(server.create(&widget("v1", "a", &json!({}))).await, "does not have a resource type");
    assert_fails(server.list("v1", "").await, "`widgets.example.com/v1` is no longer served");
    assert_eq!(Server::with(&crd).await.list("v1", "").await, Ok(Vec::new()));
}

#[tokio::test]
async fn objects_are_pruned_and_defaulted() {
    let open = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let server = Server::with(&crd(&object_of(&json!({
        "size": {"type": "integer", "default": 1}, "note": {"type": "string"}, "unset": {"type": "string", "nullable": true, "default": "x"},
        "nested": {"type": "object", "default": {}, "properties": {"on": {"type": "boolean", "default": true}}},
        "open": open,
        "embedded": {"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true},
    }))))
    .await;
    let embedded = |metadata: Value| json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"x": 1}});
    let spec = json!({
        "size": null, "note": null, "unset": null, "typo": 1, "open": {"a": {"b": null}},
        "embedded": embedded(json!({"name": "p", "typo": 1})),
    });
    let manifest = widget("v1", "a", &spec);
    let create = |validation| {
        server.write(WriteOperation::Create(document(&manifest)), move |write| write.field_validation = validation)
    };
    assert_fails(create(None).await, "`spec.typo` is an unknown field");
    assert_fails(
        create(Some(FieldValidation::Strict)).await,
        r#"unknown field "spec.embedded.metadata.typo", unknown field "spec.typo""#,
    );
    let expected = json!({
        "size": 1, "unset": null, "nested": {"on": true}, "open": {"a": {"b": null}}, "embedded": embedded(json!({"name": "p"})),
    });
    assert_eq!(create(Some(FieldValidation::Warn)).await.unwrap()["spec"], expected);
}

#[tokio::test]
async fn values_are_validated_in_the_wording_of_kubernetes() {
    let keyed = json!({"type": "object", "required": ["k"], "properties": {"k": {"type": "string"}}});
    for (schema, valid, invalid, message) in [
        (json!({"type": "integer"}), json!(2.0), json!("2"), r#"spec in body must be of type integer: "string""#),
        (json!({"x-kubernetes-int-or-string": true}), json!("5%"), json!(true), "must be of type integer,string"),
        (
            json!({"type": "string", "enum": ["a"]}),
            json!("a"),
            json!("b"),
            r#"Unsupported value: "b": supported values: "a""#,
        ),
        (json!({"type": "string", "pattern": "^a+$"}), json!("aa"), json!("b"), "should match '^a+$'"),
        (json!({"type": "string", "format": "ipv4"}), json!("1.1.1.1"), json!("b"), "must be of type ipv4"),
        (json!({"type": "string", "maxLength": 1}), json!("é"), json!("ab"), "Too long"),
        (
            json!({"type": "number", "minimum": 1, "exclusiveMinimum": true}),
            json!(2),
            json!(1),
            "should be greater than 1",
        ),
        (json!({"type": "number", "multipleOf": 0.1}), json!(0.3), json!(0.35), "should be a multiple of 0.1"),
        (json!({"type": "integer", "oneOf": [{"minimum": 1}, {"minimum": 2}]}), json!(1), json!(2), "(oneOf)"),
        (json!({"type": "integer", "not": {"maximum": 0}}), json!(1), json!(0), "(not)"),
        (json!({"type": "array", "items": keyed}), json!([]), json!([{}]), "`spec[0].k` Required value"),
        (
            json!({"type": "array", "items": keyed, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]}),
            json!([{"k": "a"}, {"k": "b"}]),
            json!([{"k": "a"}, {"k": "a"}]),
            r#"`spec[1]` Duplicate value: {"k":"a"}"#,
        ),
    ] {
        let server = Server::with(&crd(&schema)).await;
        assert_fails(server.create(&widget("v1", "a", &invalid)).await, message);
        server.create(&widget("v1", "a", &valid)).await.unwrap();
    }
}

#[tokio::test]
async fn invalid_definitions_are_rejected() {
    let rule = |rule: &str| json!({"type": "object", "x-kubernetes-validations": [{"rule": rule}]});
    for (schema, message) in [
        (json!({}), "properties[spec].type` Required value"),
        (json!({"type": "array"}), "items` Required value"),
        (json!({"type": "string", "$ref": "#"}), "$ref is not supported"),
        (json!({"type": "string", "maxlength": 1}), "maxlength` is an unknown keyword"),
        (json!({"type": "string", "pattern": "("}), "must be a valid regular expression"),
        (json!({"type": "string", "anyOf": [{"default": "a"}]}), "must be empty to be structural"),
        (json!({"type": "integer", "default": "a"}), "default in body must be of type integer"),
        (
            json!({"type": "array", "items": {"type": "object"}, "x-kubernetes-list-type": "map"}),
            "must not be empty if",
        ),
        (rule("self."), "compilation failed: Syntax error: expected an identifier"),
        (rule("self.typo > 0"), "compilation failed: undefined field 'typo'"),
        (json!({"type": "array", "items": rule("self == oldSelf")}), "oldSelf cannot be used"),
    ] {
        assert_fails(Server::new().create(&crd(&schema)).await, message);
    }
    for (pointer, value, message) in [
        ("/spec/group", json!("quorate.dev"), "is reserved"),
        ("/spec/group", json!("kv"), "at least one dot"),
        ("/spec/group", json!("x.k8s.io"), "protected groups must have approval annotation"),
        ("/metadata/name", json!("other.example.com"), "must be spec.names.plural"),
        ("/spec/versions/1/storage", json!(true), "exactly one version marked as storage version"),
    ] {
        let mut crd = crd(&json!({"type": "object"}));
        *crd.pointer_mut(pointer).unwrap() = value;
        assert_fails(Server::new().create(&crd).await, message);
    }
}

#[tokio::test]
async fn stricter_schema_ratchets_and_new_defaults_apply_on_read() {
    let server = Server::with(&crd(&object_of(&json!({"a": {"type": "integer"}})))).await;
    server.create(&widget("v1", "a", &json!({"a": 9}))).await.unwrap();
    let a = json!({"type": "integer", "maximum": 5, "x-kubernetes-validations": [{"rule": "self < 3"}]});
    server.replace(&crd(&object_of(&json!({"a": a, "b": {"type": "integer", "default": 1}})))).await.unwrap();
    assert_eq!(server.list("v1", "").await.unwrap()[0]["spec"], json!({"a": 9, "b": 1}));
    server.patch(&json!({"spec": {"b": 2}})).await.unwrap();
    assert_fails(server.patch(&json!({"spec": {"a": 8}})).await, "should be less than or equal to 5");
    assert_fails(server.patch(&json!({"spec": {"a": 4}})).await, "failed rule: self < 3");
}

#[tokio::test]
async fn rules_report_their_message_reason_and_field() {
    let integer = json!({"type": "integer"});
    let mut schema =
        object_of(&json!({"min": integer, "max": integer, "every": {"type": "string", "format": "duration"}}));
    schema["x-kubernetes-validations"] = json!([
        {"rule": "self.min <= self.max", "messageExpression": "'above ' + string(self.max)", "fieldPath": ".min"},
        {"rule": "self.max >= oldSelf.max", "message": "cannot shrink", "reason": "FieldValueForbidden"},
        {"rule": "oldSelf.hasValue() || self.min == 0", "optionalOldSelf": true, "message": "must start at 0"},
        {"rule": "!has(self.every) || self.every >= duration('1m')"},
        {"rule": "self.max < 99 || lists.range(9999).all(a, lists.range(9999).all(b, true))"},
    ]);
    let server = Server::with(&crd(&schema)).await;
    assert_fails(server.create(&widget("v1", "a", &json!({"min": 1, "max": 2}))).await, "must start at 0");
    assert_fails(server.create(&widget("v1", "a", &json!({"min": 0}))).await, "no such key: max evaluating rule");
    server.create(&widget("v1", "a", &json!({"min": 0, "max": 2, "every": "90s"}))).await.unwrap();
    assert_fails(server.patch(&json!({"spec": {"min": 3}})).await, r#"`spec.min` Invalid value: "object": above 2"#);
    assert_fails(server.patch(&json!({"spec": {"max": 1}})).await, "`spec` Forbidden: cannot shrink");
    assert_fails(server.patch(&json!({"spec": {"every": "5s"}})).await, "failed rule: !has(self.every)");
    assert_fails(server.patch(&json!({"spec": {"max": 99}})).await, "call cost exceeds limit of 1000000");
}

#[tokio::test]
async fn defaults_cannot_inflate_an_object_without_bound() {
    let item = object_of(&json!({"text": {"type": "string", "default": "x".repeat(100_000)}}));
    let server = Server::with(&crd(&json!({"type": "array", "items": item}))).await;
    assert_fails(server.create(&widget("v1", "a", &json!(vec![json!({}); 20_000]))).await, "after defaulting");
}

#[tokio::test]
async fn versions_are_converted_and_migrated_by_an_update() {
    let mut crd = crd(&json!({"type": "string"}));
    let server = Server::with(&crd).await;
    let mut watch = server.api.handle(user(), Request::Watch(selection("v2", "", OutputFormat::Objects)));
    server.create(&widget("v2", "a", &json!("x"))).await.unwrap();
    assert_eq!(next_event(&mut watch).await.1["apiVersion"], "example.com/v2");
    server.create(&widget("v1", "b", &json!("x"))).await.unwrap();
    assert_eq!(next_event(&mut watch).await.1["apiVersion"], "example.com/v2");
    assert_eq!(server.stored_version("a"), "example.com/v1");

    (crd["spec"]["versions"][0]["storage"], crd["spec"]["versions"][1]["storage"]) = (json!(false), json!(true));
    assert_eq!(server.replace(&crd).await.unwrap()["status"]["storedVersions"], json!(["v1", "v2"]));
    assert!(matches!(watch.next().await, Some(Response::Error(error)) if error.reason == Reason::Expired));
    assert!(watch.next().await.is_none());
    let unchanged = server.list("v2", "").await.unwrap().remove(0);
    assert_eq!(server.replace(&unchanged).await.unwrap()["metadata"]["generation"], 1);
    assert_eq!(server.stored_version("a"), "example.com/v2");
    assert!(server.list("v1", "").await.unwrap().iter().all(|object| object["apiVersion"] == "example.com/v1"));

    crd["spec"]["versions"].as_array_mut().unwrap().remove(0);
    assert_fails(server.replace(&crd).await, "must appear in spec.versions");
}

#[tokio::test]
async fn unreachable_webhook_fails_only_requests_that_need_it() {
    let mut crd = crd(&json!({"type": "string"}));
    let service = json!({"namespace": "default", "name": "convert"});
    let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": {"service": service}});
    crd["spec"]["conversion"] = json!({"strategy": "Webhook", "webhook": webhook});
    let server = Server::with(&crd).await;
    server.create(&widget("v1", "a", &json!("x"))).await.unwrap();
    assert_eq!(server.list("v1", "").await.unwrap().len(), 1);
    assert_fails(server.list("v2", "").await, "conversion webhook for widgets.example.com failed");
    assert_fails(server.create(&widget("v2", "b", &json!("x"))).await, "service `default/convert` not found");
}

#[tokio::test]
async fn status_is_an_ordinary_field_unless_it_is_a_subresource() {
    let mut crd = crd(&object_of(&json!({"size": {"type": "integer"}})));
    let server = Server::with(&crd).await;
    server.create(&widget("v2", "a", &json!({}))).await.unwrap();
    let summary = |object: Value| json!([object["status"]["replicas"], object["metadata"]["generation"]]);
    assert_eq!(summary(server.patch(&json!({"status": {"replicas": 1}})).await.unwrap()), json!([1, 2]));

    let scale = json!({"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.replicas"});
    crd["spec"]["versions"][1]["subresources"] = json!({"status": {}, "scale": scale});
    server.replace(&crd).await.unwrap();
    assert_eq!(summary(server.patch(&json!({"status": {"replicas": 2}})).await.unwrap()), json!([1, 2]));
    assert_eq!(
        summary(server.patch_status("wd", "a", &json!({"status": {"replicas": 3}})).await.unwrap()),
        json!([3, 2])
    );
    assert_fails(
        server.patch_status("wd", "a", &json!({"status": {"replicas": "x"}})).await,
        "must be of type integer",
    );
    assert_eq!(server.write(WriteOperation::Scale(reference("wd", "a"), 4), |_| {}).await.unwrap()["spec"]["size"], 4);
}

#[tokio::test]
async fn columns_and_selectable_fields_come_from_the_definition() {
    let mut crd = crd(&object_of(&json!({"colour": {"type": "string"}})));
    crd["spec"]["versions"][0]["selectableFields"] = json!([{"jsonPath": ".spec.colour"}]);
    crd["spec"]["versions"][0]["additionalPrinterColumns"] = json!([
        {"name": "Colour", "type": "string", "jsonPath": ".spec.colour"},
        {"name": "Ready", "type": "string", "jsonPath": ".status.conditions[?(@.type == \"Ready\")].status"},
    ]);
    let server = Server::with(&crd).await;
    for (name, colour) in [("a", "red"), ("b", "blue")] {
        server.create(&widget("v1", name, &json!({"colour": colour}))).await.unwrap();
    }
    let table =
        server.api.handle(user(), Request::List(selection("v1", "spec.colour=blue", OutputFormat::Table))).next().await;
    let Some(Response::Table(table)) = table else { panic!("{table:?}") };
    assert_eq!(table.rows.iter().map(|row| &row.cells).collect::<Vec<_>>(), [&["b", "blue", ""]]);
    assert_fails(server.list("v2", "spec.colour=blue").await, "spec.colour");
}

#[tokio::test]
async fn server_side_apply_follows_the_list_and_map_types() {
    let string = json!({"type": "string"});
    let item = json!({"type": "object", "required": ["name"], "properties": {"name": string}});
    let server = Server::with(&crd(&object_of(&json!({
        "keyed": {"type": "array", "items": item, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]},
        "set": {"type": "array", "items": string, "x-kubernetes-list-type": "set"},
        "list": {"type": "array", "items": string},
        "whole": {"type": "object", "additionalProperties": string, "x-kubernetes-map-type": "atomic"},
    }))))
    .await;
    let apply = |manager: &'static str, spec: Value| {
        let patch = Patch::new(PatchType::Apply { force: false }, document(&widget("v2", "a", &spec)));
        server.write(WriteOperation::Patch(reference("wd", "a"), patch), |write| {
            write.field_manager = Some(manager.to_owned());
        })
    };
    apply("one", json!({"keyed": [{"name": "a"}], "set": ["a"], "list": ["a"], "whole": {"a": "1"}})).await.unwrap();
    let merged = apply("two", json!({"keyed": [{"name": "b"}], "set": ["b"]})).await.unwrap();
    assert_eq!(
        [&merged["spec"]["keyed"], &merged["spec"]["set"]],
        [&json!([{"name": "a"}, {"name": "b"}]), &json!(["a", "b"])]
    );
    assert_fails(apply("two", json!({"list": ["b"]})).await, ".spec.list");
    assert_fails(apply("two", json!({"whole": {"b": "2"}})).await, ".spec.whole");
}

#[tokio::test]
async fn client_side_apply_keeps_the_fields_of_other_writers() {
    let server = Server::with(&crd(&json!({"type": "object", "additionalProperties": {"type": "integer"}}))).await;
    let apply = |spec: Value| server.write(WriteOperation::Apply(document(&widget("v2", "a", &spec))), |_| {});
    apply(json!({"a": 1, "b": 1})).await.unwrap();
    server.patch(&json!({"metadata": {"finalizers": ["a.b/c"]}, "spec": {"c": 1}})).await.unwrap();
    let applied = apply(json!({"a": 2})).await.unwrap();
    assert_eq!(applied["spec"], json!({"a": 2, "c": 1}));
    assert_eq!(applied["metadata"]["finalizers"], json!(["a.b/c"]));
}

#[tokio::test]
async fn deleted_definition_waits_for_cleanup_and_admits_no_objects() {
    let server = Server::with(&crd(&json!({"type": "string"}))).await;
    let mut manifest = widget("v1", "a", &json!("x"));
    manifest["metadata"]["finalizers"] = json!(["finalizers.example.com"]);
    server.create(&manifest).await.unwrap();
    let deleted = server.write(WriteOperation::Delete(reference("crd", CRD), DeleteOptions::default()), |_| {}).await;
    assert_eq!(deleted.unwrap()["metadata"]["finalizers"], json!([quorate_objects::kinds::CLEANUP_FINALIZER]));
    assert_fails(server.create(&widget("v1", "b", &json!("x"))).await, "custom resource definition is terminating");
    server.patch(&json!({"metadata": {"finalizers": null}})).await.unwrap();
}
