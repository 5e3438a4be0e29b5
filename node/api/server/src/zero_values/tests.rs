//! Tests of the table, of the scanner against the parsed form, and of writing a served object back.

use quorate_objects::kinds::{EVENTS, PODS};
use quorate_proto::{random::Random as _, rpc::ChangeKind, testing::SeededRandom};

use super::*;
use crate::testing::{TestCluster, deployment, document};

/// Strings that a scanner could mistake for structure.
const TRICKY: [&str; 5] = ["", "\\", "\"}],", "{\"name\":[", "é\\\""];

fn scanned(kind: &Kind, object: &Value) -> Value {
    serde_json::from_slice(&add_to_document(kind, document(object)).0).unwrap()
}

fn draw(random: &SeededRandom, bound: usize) -> usize {
    let mut byte = [0];
    random.fill(&mut byte);
    usize::from(byte[0]) % bound
}

/// Generates an object with some of `fields`, whose values need not have the right type.
fn generate(fields: &[Field], random: &SeededRandom) -> Value {
    let tricky = || TRICKY[draw(random, TRICKY.len())];
    let mut object = Map::new();
    for field in fields {
        let inner = || generate(field.inner.as_deref().unwrap_or_default(), random);
        let (key, value) = match draw(random, 6) {
            0 | 1 => (field.name, inner()),
            2 => (field.name, json!([inner(), tricky(), 1])),
            3 => (field.name, json!(tricky())),
            4 => (tricky(), json!({"name": [null, {}]})),
            _ => continue,
        };
        object.insert(key.to_owned(), value);
    }
    Value::Object(object)
}

#[test]
fn every_kind_of_kubernetes_is_in_the_table() {
    for kind in KINDS.iter().copied().chain(OLDER_VERSIONS.iter()).filter(|kind| kind.group != "quorate.dev") {
        let name = go_types::type_name(&kind.api_version(), &kind.kind);
        assert!(go_types::fields(&name).is_some(), "run tools/schema/generate for {name}");
    }
}

#[test]
fn no_type_has_more_fields_than_the_scanner_can_mark() {
    fn check(fields: &[Field]) {
        assert!(fields.len() <= u64::BITS as usize, "the type with the field {}", fields[0].name);
        fields.iter().filter_map(|field| field.inner.as_deref()).for_each(check);
    }
    KIND_FIELDS.values().for_each(|fields| check(fields));
}

#[test]
fn event_gains_the_keys_that_clients_index() {
    let event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}, "source": {"host": "n1"}});
    let expected = json!({
        "apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}, "source": {"host": "n1"},
        "involvedObject": {}, "firstTimestamp": null, "lastTimestamp": null, "eventTime": null,
        "reportingComponent": "", "reportingInstance": "",
    });
    assert_eq!(scanned(&EVENTS, &event), expected);
}

#[test]
fn custom_resource_with_the_name_of_a_kind_is_unchanged() {
    let custom = json!({"apiVersion": "apps.example.com/v1", "kind": "Deployment", "metadata": {"name": "d"}});
    assert_eq!(add(custom.clone()), custom);
}

#[test]
fn scanner_agrees_with_the_parsed_form() {
    let random = SeededRandom::default();
    for kind in KINDS.iter().copied().chain(OLDER_VERSIONS.iter()) {
        for _ in 0..20 {
            let mut object = generate(fields_of(&kind.api_version(), &kind.kind), &random);
            object["apiVersion"] = json!(kind.api_version());
            object["kind"] = json!(kind.kind);
            assert_eq!(scanned(kind, &object), add(object.clone()), "{object}");
        }
    }
}

#[test]
fn malformed_text_is_returned_unchanged() {
    let whole = r#"{"spec":{"containers":[{"image":"a\"b"},7]}}"#;
    let truncated = (0..whole.len()).map(|length| &whole[..length]);
    for text in truncated.chain([r#"{"spec":[}"#, r#"{"spec":{]}"#]) {
        let stored = Document(text.to_owned().into());
        assert_eq!(add_to_document(&PODS, stored.clone()), stored, "{text}");
    }
}

#[test]
fn served_object_of_an_older_release_is_written_back_unchanged() {
    let mut world = TestCluster::new();
    let mut old = world.create(&deployment("web")).unwrap().object.into_value();
    let limit = json!({"name": "CPU", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}});
    old["spec"]["template"]["spec"]["containers"] =
        json!([{"name": "web", "image": "web:1", "imagePullPolicy": "IfNotPresent", "env": [limit]}]);
    old["metadata"].as_object_mut().unwrap().remove("managedFields");
    world.put(old.clone());
    let served = add(old);
    let container = &served["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(container["resources"], json!({}));
    assert_eq!(container["env"][0]["valueFrom"]["resourceFieldRef"]["divisor"], "0");
    assert_eq!(world.replace(&served).unwrap().change, ChangeKind::Unchanged);
}
