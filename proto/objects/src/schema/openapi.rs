//! The tables as JSON schemas, as OpenAPI documents have them: what `kubectl explain` shows, and editors offer.
//!
//! Below a field that is not honoured there is nothing to say, and of what only the cluster writes, only names and types.
//!
//! Invariant: a field is described as manifests are checked.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::{
    Field,
    field_table::{FieldRow, Label, TABLE, Type, TypeRow},
};
use crate::kinds::Kind;

/// The types of these kinds and all that they are made of, by name.
#[must_use]
pub fn definitions(kinds: impl IntoIterator<Item = &'static Kind>) -> BTreeMap<&'static str, Value> {
    let number_or_text = json!({"oneOf": [{"type": "number"}, {"type": "string"}]});
    let mut found = BTreeMap::from([("IntOrString", number_or_text.clone()), ("Quantity", number_or_text)]);
    let mut written: Vec<_> = kinds.into_iter().filter_map(|kind| Some(TABLE.of(kind)?.name)).collect();
    let mut told = Vec::new();
    // What users write comes first: it has labels, also where the cluster writes it elsewhere.
    while let Some((name, by_users)) = written.pop().map(|name| (name, true)).or_else(|| Some((told.pop()?, false))) {
        if found.contains_key(name) {
            continue;
        }
        if let Some(row) = TABLE.types.get(name) {
            found.insert(name, definition(row, by_users));
            for field in row.fields.values() {
                let below = field.type_.innermost().map(|(name, _)| name);
                match field.rule.label {
                    Label::Honoured if by_users => written.extend(below),
                    Label::Warned | Label::Refused if by_users => {}
                    _ => told.extend(below),
                }
            }
        }
    }
    found
}

fn definition(row: &'static TypeRow, by_users: bool) -> Value {
    let property = |(name, field): (&&'static str, &'static FieldRow)| {
        let is_shown = !by_users || matches!(field.rule.label, Label::Honoured | Label::Server);
        let mut schema = schema(&field.type_, is_shown);
        if by_users {
            let support = Field::of(String::new(), String::new(), field.required, &field.rule).support();
            // What stands beside a reference counts for nothing.
            if schema.get("$ref").is_some() {
                schema = json!({"allOf": [schema]});
            }
            if let Value::Object(schema) = &mut schema {
                schema.insert("description".to_owned(), support.into());
            }
        }
        ((*name).to_owned(), schema)
    };
    let properties: Map<_, _> = row.fields.iter().map(property).collect();
    let required: Vec<_> = row.fields.iter().filter(|(_, field)| field.required).map(|(name, _)| name).collect();
    let mut definition = json!({"type": "object", "properties": properties});
    // An empty list is none to OpenAPI.
    if let (Value::Object(definition), false) = (&mut definition, required.is_empty()) {
        definition.insert("required".to_owned(), json!(required));
    }
    definition
}

/// The schema of a value. Unless `is_shown`, what is in it is left out.
fn schema(type_: &Type, is_shown: bool) -> Value {
    let reference = |name: &str| json!({"$ref": format!("#/components/schemas/{name}")});
    match type_ {
        Type::String => json!({"type": "string"}),
        Type::Int32 => json!({"type": "integer", "format": "int32"}),
        Type::Int64 => json!({"type": "integer", "format": "int64"}),
        Type::Number => json!({"type": "number"}),
        Type::Boolean => json!({"type": "boolean"}),
        Type::Time => json!({"type": "string", "format": "date-time"}),
        Type::Bytes => json!({"type": "string", "format": "byte"}),
        Type::IntOrString => reference("IntOrString"),
        Type::Quantity => reference("Quantity"),
        Type::List(item) => json!({"type": "array", "items": schema(item, is_shown)}),
        Type::Map(value) => json!({"type": "object", "additionalProperties": schema(value, is_shown)}),
        Type::Object(name) if is_shown => reference(name),
        // `kubectl` explains nothing where a schema says nothing.
        Type::Object(_) | Type::Any => json!({"type": "object"}),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::{DEPLOYMENTS, PODS};

    #[test]
    fn a_field_has_its_type_and_what_becomes_of_it() {
        let definitions = definitions([&DEPLOYMENTS]);
        let spec = &definitions["DeploymentSpec"];
        let replicas = json!({"type": "integer", "format": "int32", "description": "honoured"});
        assert_eq!(spec["properties"]["replicas"], replicas);
        let template = json!({"allOf": [{"$ref": "#/components/schemas/PodTemplateSpec"}], "description": "honoured"});
        assert_eq!(spec["properties"]["template"], template);
        assert_eq!(spec["required"], json!(["selector", "template"]));
        assert_eq!(definitions["DeploymentStatus"]["properties"]["replicas"].get("description"), None);
    }

    #[test]
    fn every_type_that_is_referred_to_is_there_and_none_below_what_is_refused() {
        fn references(value: &Value, found: &mut Vec<String>) {
            match value {
                Value::Object(fields) => {
                    let name = fields.get("$ref").and_then(Value::as_str);
                    found.extend(name.and_then(|name| name.strip_prefix("#/components/schemas/")).map(str::to_owned));
                    fields.values().for_each(|value| references(value, found));
                }
                Value::Array(items) => items.iter().for_each(|value| references(value, found)),
                _ => {}
            }
        }
        let definitions = definitions([&PODS]);
        let mut found = Vec::new();
        definitions.values().for_each(|definition| references(definition, &mut found));
        assert!(found.contains(&"Container".to_owned()));
        for name in found {
            assert!(definitions.contains_key(name.as_str()), "{name}");
        }
        assert!(!definitions.contains_key("AWSElasticBlockStoreVolumeSource"));
    }
}
