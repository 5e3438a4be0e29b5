//! OpenAPI schemas generated from the field table, for `kubectl explain` and editor completion.
//!
//! The children of unsupported fields are omitted. Server-managed types have only field names and
//! types.
//!
//! Invariant: the schemas describe fields as validation checks them.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::{
    Field,
    field_table::{FieldRow, FieldType, SupportLevel, TABLE, TypeRow},
};
use crate::kinds::Kind;

/// Returns the schemas of `kinds` and of all types that they reference, by name.
#[must_use]
pub fn definitions<'a>(kinds: impl IntoIterator<Item = &'a Kind>) -> BTreeMap<&'static str, Value> {
    let number_or_text = json!({"oneOf": [{"type": "number"}, {"type": "string"}]});
    let mut found = BTreeMap::from([("IntOrString", number_or_text.clone()), ("Quantity", number_or_text)]);
    let mut user_types: Vec<_> = kinds.into_iter().filter_map(|kind| Some(TABLE.for_kind(kind)?.name)).collect();
    let mut server_types = Vec::new();
    // Process user-written types first, so that they keep their support labels even if the server
    // also writes them elsewhere.
    while let Some((name, by_users)) =
        user_types.pop().map(|name| (name, true)).or_else(|| Some((server_types.pop()?, false)))
    {
        if found.contains_key(name) {
            continue;
        }
        if let Some(row) = TABLE.types.get(name) {
            found.insert(name, definition(row, by_users));
            for field in row.fields.values() {
                let below = field.type_.innermost().map(|(name, _)| name);
                match field.rule.label {
                    SupportLevel::Honoured if by_users => user_types.extend(below),
                    SupportLevel::Warned | SupportLevel::Refused if by_users => {}
                    _ => server_types.extend(below),
                }
            }
        }
    }
    found
}

fn definition(row: &'static TypeRow, by_users: bool) -> Value {
    let property = |(name, field): (&&'static str, &'static FieldRow)| {
        let is_shown = !by_users || matches!(field.rule.label, SupportLevel::Honoured | SupportLevel::Server);
        let mut schema = schema(&field.type_, is_shown);
        if by_users {
            let support = Field::new(String::new(), String::new(), field.required, &field.rule).support();
            // OpenAPI ignores the siblings of a `$ref`.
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
    // OpenAPI does not allow an empty `required` list.
    if let (Value::Object(definition), false) = (&mut definition, required.is_empty()) {
        definition.insert("required".to_owned(), json!(required));
    }
    definition
}

/// Returns the schema of a type. Object types are opaque unless `is_shown` is set.
fn schema(type_: &FieldType, is_shown: bool) -> Value {
    let reference = |name: &str| json!({"$ref": format!("#/components/schemas/{name}")});
    match type_ {
        FieldType::String => json!({"type": "string"}),
        FieldType::Int32 => json!({"type": "integer", "format": "int32"}),
        FieldType::Int64 => json!({"type": "integer", "format": "int64"}),
        FieldType::Number => json!({"type": "number"}),
        FieldType::Boolean => json!({"type": "boolean"}),
        FieldType::Time => json!({"type": "string", "format": "date-time"}),
        FieldType::Bytes => json!({"type": "string", "format": "byte"}),
        FieldType::IntOrString => reference("IntOrString"),
        FieldType::Quantity => reference("Quantity"),
        FieldType::List(item) => json!({"type": "array", "items": schema(item, is_shown)}),
        FieldType::Map(value) => json!({"type": "object", "additionalProperties": schema(value, is_shown)}),
        FieldType::Object(name) if is_shown => reference(name),
        // `kubectl explain` shows nothing for an empty schema.
        FieldType::Object(_) | FieldType::Any => json!({"type": "object"}),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::{DEPLOYMENTS, PODS};

    #[test]
    fn field_schema_has_type_and_support_level() {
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
    fn references_resolve_and_refused_types_are_omitted() {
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
