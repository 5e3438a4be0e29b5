//! A seeded property test over the whole schema: a Go client that writes back what it has read changes nothing.

use quorate_objects::{kinds::Kind, object::Object, snapshot::Stored};
use quorate_proto::{random::Random as _, rpc::ChangeKind, testing::SeededRandom};
use quorate_schema::schema;

use super::*;
use crate::{
    errors::{ErrorSubject, Verb},
    pipeline::{drop_nulls, update},
    testing::TestCluster,
    zero_values,
};

const OBJECTS_PER_KIND: usize = 40;
const MAX_DEPTH: usize = 9;

struct Generator(SeededRandom);

impl Generator {
    fn below(&self, bound: usize) -> usize {
        self.0.number() as usize % bound
    }

    fn pick(&self, choices: &Value) -> Value {
        choices[self.below(choices.as_array().unwrap().len())].clone()
    }

    fn object(&self, type_name: &str, depth: usize) -> Map<String, Value> {
        let mut object = Map::new();
        for field in go_types::fields(type_name).unwrap().values() {
            if let Some(inlined) = field.inlined() {
                object.extend(self.object(inlined, depth));
            } else if depth < MAX_DEPTH && self.below(depth / 2 + 1) == 0 {
                object.insert(field.name.to_owned(), self.value(&field.type_, depth + 1));
            }
        }
        object
    }

    /// About half of the values are zero.
    fn value(&self, type_: &FieldType, depth: usize) -> Value {
        match type_ {
            FieldType::String => self.pick(&json!(["", "text"])),
            FieldType::Int32 | FieldType::Int64 => self.pick(&json!([0, 7])),
            FieldType::Number => self.pick(&json!([0, 2.0, 0.5])),
            FieldType::Boolean => self.pick(&json!([false, true])),
            FieldType::IntOrString => self.pick(&json!([0, 80, "http"])),
            FieldType::Quantity => self.pick(&json!([0, 0.5, "0", "1024Mi"])),
            FieldType::Time => self.pick(&json!(["2027-01-15T08:00:00Z", "2027-01-15T09:00:00+01:00"])),
            FieldType::Bytes => self.pick(&json!(["", "aGVs\nbG8=", "aGVsbG8="])),
            FieldType::Any => json!({"free": ["form", 0]}),
            FieldType::List(item) => (0..self.below(3)).map(|_| self.value(item, depth)).collect(),
            FieldType::Map(item) => {
                (0..self.below(3)).map(|key| (format!("k{key}"), self.value(item, depth))).collect()
            }
            FieldType::Object(name) if go_types::is_schema_union(name) => self.object("JSONSchemaProps", depth).into(),
            FieldType::Object(name) => self.object(name, depth).into(),
        }
    }

    fn of_kind(&self, kind: &Kind) -> Option<Value> {
        let name = type_name(&kind.api_version(), &kind.kind);
        go_types::fields(&name).filter(|_| kind.group != "quorate.dev")?;
        let mut object = Value::Object(self.object(&name, 0));
        object["apiVersion"] = json!(kind.api_version());
        object["kind"] = json!(kind.kind);
        object["metadata"] = json!({"name": "a", "uid": "u", "generation": 1, "labels": {}, "finalizers": []});
        if kind.namespaced {
            object["metadata"]["namespace"] = json!("default");
        }
        Some(object)
    }
}

fn through_protobuf(object: &Value) -> Value {
    decode(response::object(object).strip_prefix(MAGIC).unwrap()).unwrap()
}

#[test]
fn every_kind_survives_protobuf() {
    let generator = Generator(SeededRandom::default());
    for kind in schema::kinds() {
        for object in (0..OBJECTS_PER_KIND).filter_map(|_| generator.of_kind(kind)) {
            let mut decoded = through_protobuf(&object);
            go_types::keep_notation(kind, object.as_object().unwrap(), &mut decoded);
            assert_eq!(decoded, object);
        }
    }
}

#[test]
fn writing_any_kind_back_as_go_would_changes_nothing() {
    let generator = Generator(SeededRandom::default());
    for kind in schema::kinds() {
        for object in (0..OBJECTS_PER_KIND).filter_map(|_| generator.of_kind(kind)) {
            let subject = ErrorSubject::new(Verb::Replace, kind, "a");
            let key = kind.key(kind.namespaced.then_some("default"), "a").unwrap();
            let revision = quorate_proto::kv::txn::Revision(1);
            let stored = Stored::from_object(key, Object::from_value(object.clone()).unwrap(), revision, revision);
            let write_back = |sent: Value| {
                let sent = drop_nulls(kind, &subject, Object::from_value(sent).unwrap()).unwrap();
                // A new cluster, so that each write gets the same request ID and thus the same Service address.
                let plan = TestCluster::new()
                    .dry_run(|state, context| update::plan(&subject, kind, &stored, sent, None, state, context));
                plan.map(|plan| (plan.change == ChangeKind::Unchanged, plan.object))
            };
            // A generated object need not be valid, so the server may repair or refuse even an exact copy.
            let exact = write_back(object.clone());
            let as_protobuf = through_protobuf(&object);
            let as_json = zero_values::add(as_protobuf.clone());
            assert_eq!(write_back(as_protobuf), exact, "{object}");
            assert_eq!(write_back(as_json), exact, "{object}");
        }
    }
}
