//! JSON as Go reads it, which is what the authors of images test with (pure).
//!
//! Go matches the keys of a struct in any letter case, lets the last of several win, and replaces
//! invalid UTF-8. An image with `user` in place of `User` would otherwise run as root.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// The fields of manifests, indexes and configs that are read, at any depth.
const FIELDS: [&str; 29] = [
    "schemaVersion",
    "mediaType",
    "artifactType",
    "manifests",
    "config",
    "layers",
    "digest",
    "size",
    "platform",
    "annotations",
    "architecture",
    "os",
    "variant",
    "rootfs",
    "diff_ids",
    "User",
    "Env",
    "Entrypoint",
    "Cmd",
    "WorkingDir",
    "StopSignal",
    "Volumes",
    "ExposedPorts",
    "Healthcheck",
    "Test",
    "Interval",
    "Timeout",
    "StartPeriod",
    "Retries",
];

/// The fields whose keys are data.
const MAPS: [&str; 3] = ["annotations", "Volumes", "ExposedPorts"];

/// Looks up a field of an object in any letter case.
#[must_use]
pub fn field<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    let mut members = object.as_object()?.iter().rev();
    members.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

/// Returns the [`FIELDS`] of a document in their usual spelling, and drops all others.
pub(crate) fn parse(bytes: &[u8]) -> serde_json::Result<Value> {
    let text = String::from_utf8_lossy(bytes);
    let mut deserializer = serde_json::Deserializer::from_str(&text);
    let value = KnownFields.deserialize(&mut deserializer)?;
    deserializer.end()?;
    Ok(value)
}

/// Go decodes a repeated key into the value that it already has, so objects add up.
fn merge(present: &mut Value, later: Value) {
    match (present, later) {
        (Value::Object(present), Value::Object(later)) => {
            for (key, value) in later {
                merge(present.entry(key).or_insert(Value::Null), value);
            }
        }
        (present, later) => *present = later,
    }
}

struct KnownFields;

impl<'de> DeserializeSeed<'de> for KnownFields {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for KnownFields {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some(key) = members.next_key::<String>()? {
            let Some(field) = FIELDS.into_iter().find(|field| field.eq_ignore_ascii_case(&key)) else {
                members.next_value::<IgnoredAny>()?;
                continue;
            };
            let value = if MAPS.contains(&field) { members.next_value()? } else { members.next_value_seed(Self)? };
            if !value.is_null() {
                merge(object.entry(field).or_insert(Value::Null), value);
            }
        }
        Ok(Value::Object(object))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Value, A::Error> {
        let mut array = Vec::new();
        while let Some(element) = elements.next_element_seed(Self)? {
            array.push(element);
        }
        Ok(Value::Array(array))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};
    use serde_json::json;

    use super::*;

    #[test]
    fn last_spelling_wins_and_keys_of_maps_stay() {
        let text = b"{\"user\":\"1\",\"User\":\"2\",\"USER\":null,\"volumes\":{\"/A\":{}},\"author\":\"\xff\"}";
        assert_eq!(parse(text).unwrap(), json!({"User": "2", "Volumes": {"/A": {}}}));
        let twice = br#"{"config":{"User":"1"},"Config":{"Env":[]}}"#;
        assert_eq!(parse(twice).unwrap(), json!({"config": {"User": "1", "Env": []}}));
        assert!(parse(b"{} {}").is_err());
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn field_is_found_in_any_case(field in prop::sample::select(&FIELDS[..]), upper in any::<u16>()) {
            let spell = |(at, letter): (usize, char)| {
                if upper >> at & 1 == 1 { letter.to_ascii_uppercase() } else { letter.to_ascii_lowercase() }
            };
            let key: String = field.char_indices().map(spell).collect();
            let text = json!({"Config": [{key: 1}]}).to_string();
            prop_assert_eq!(parse(text.as_bytes()).unwrap(), json!({"config": [{field: 1}]}));
        }
    }
}
