//! Fuzz targets for CEL expressions and for the schemas of CustomResourceDefinitions.
//!
//! `make fuzz` runs libFuzzer on these targets. A target panics only on a bug.

use quorate_objects::object::Object;
use serde_json::{Value, json};

use crate::{
    cel::{self, Budget, Program},
    offline,
};

/// Compiles and evaluates an expression. Both must be deterministic.
pub fn run_expression(bytes: &[u8]) {
    let Ok(program) = Program::compile(&String::from_utf8_lossy(bytes), &["self"]) else { return };
    let variables = [("self", cel::from_json(&json!({"a": 1, "list": ["é", "b"], "map": {"k": 1.5}})))];
    let [first, second] = [(); 2].map(|()| program.evaluate(&variables, &mut Budget::default()).is_ok());
    assert_eq!(first, second);
}

/// Returns valid expressions for the seed corpus.
#[must_use]
pub fn expression_seeds() -> Vec<Vec<u8>> {
    let seeds = [
        r#"self.list.all(i, x, x.matches('^[\\w-]{1,3}$') || size(x + "\u00e9") > i) ? -self.a : 0x1u"#,
        "self.?map.k.orValue(1e3) < double(quantity('1Ki').asInteger()) && duration('1m') > duration('1.5s')",
        "{'a': [?self.?b, b'\\x00']}.map(k, '%s'.format([k]).split('')).exists(l, cidr('::/0').containsIP(l[0]))",
    ];
    seeds.map(Vec::from).into()
}

/// Validates a JSON pair of a schema and a value, as a CRD and as the `spec` of its object.
pub fn check_schema(bytes: &[u8]) {
    let Ok((schema, value)) = serde_json::from_slice::<(Value, Value)>(bytes) else { return };
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": schema}}});
    let crd = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "as.a.b"},
        "spec": {
            "group": "a.b", "scope": "Cluster", "names": {"plural": "as", "kind": "A"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    });
    let object = json!({"apiVersion": "a.b/v1", "kind": "A", "metadata": {"name": "a"}, "spec": value});
    let objects: Vec<_> = [crd, object].into_iter().flat_map(Object::from_value).collect();
    let registry = offline::registry(&objects);
    for error in objects.iter().flat_map(|object| offline::errors(object, None, &registry)) {
        assert!(!error.message.is_empty());
    }
}

/// Returns valid pairs of a schema and a value for the seed corpus.
#[must_use]
pub fn schema_seeds() -> Vec<Vec<u8>> {
    let item = json!({
        "type": "object", "required": ["k"], "x-kubernetes-validations": [{"rule": "self.n < 9", "fieldPath": ".n"}],
        "properties": {
            "k": {"type": "string", "pattern": "^[^\\s]{1,9}$", "format": "date", "oneOf": [{"minLength": 1}]},
            "n": {"type": "number", "default": 2, "multipleOf": 0.5, "enum": [2, 3]},
        },
    });
    let list =
        json!({"type": "array", "items": item, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]});
    vec![json!([list, [{"k": "2027-01-15"}]]).to_string().into()]
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use proptest::{prelude::*, sample::Index, test_runner::TestRunner};

    use super::*;

    #[test]
    fn targets_survive_mutated_seeds_and_saved_inputs() {
        type Run = fn(&[u8]);
        let targets: [(_, Run, _); 2] =
            [("cel", run_expression, expression_seeds()), ("schemas", check_schema, schema_seeds())];
        let edits = prop::collection::vec((any::<Index>(), prop::sample::select(&b"019-.aeu\\'[](){}^?"[..])), 0..3);
        for (name, target, seeds) in targets {
            for seed in seeds {
                let property = |edits: Vec<(Index, u8)>| {
                    let mut bytes = seed.clone();
                    edits.into_iter().for_each(|(index, byte)| bytes[index.index(seed.len())] = byte);
                    target(&bytes);
                    Ok(())
                };
                TestRunner::deterministic().run(&edits, property).unwrap();
            }
            let found = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/found").join(name);
            fs::read_dir(found).into_iter().flatten().for_each(|file| target(&fs::read(file.unwrap().path()).unwrap()));
        }
    }
}
