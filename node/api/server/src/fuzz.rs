//! Fuzz targets for CEL expressions, the schemas of CustomResourceDefinitions, ID tokens, and the
//! receivers of notifications.
//!
//! `make fuzz` runs libFuzzer on these targets. A target panics only on a bug.

use data_encoding::BASE64URL_NOPAD;
use quorate_objects::object::Object;
use quorate_policy::security_settings::ClaimRules;
use quorate_proto::clock::Timestamp;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

use crate::{
    cel::{self, Budget, Program},
    notification_settings::Receiver,
    offline,
    oidc::{Metadata, claims, code_flow::parse_redirect, keys::parse_key_set},
};

/// Parses a receiver of notifications. One that is accepted must be accepted again after it is stored.
pub fn parse_receiver(bytes: &[u8]) {
    let Ok(receiver) = Receiver::parse(bytes) else { return };
    let stored = json!(receiver).to_string();
    assert!(Receiver::parse(stored.as_bytes()) == Ok(receiver));
}

/// Returns valid receivers for the seed corpus.
#[must_use]
pub fn receiver_seeds() -> Vec<Vec<u8>> {
    let ca = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----";
    let seeds = [
        json!({"format": "ntfy", "url": "http://a:b@[::1]:8080/topic?c=d", "site": "Zürich", "intervalSeconds": 60}),
        json!({"format": "json", "url": "https://hooks.test/a", "token": "b", "ca": ca, "test": "1"}),
    ];
    seeds.iter().map(|seed| seed.to_string().into_bytes()).collect()
}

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
        "cel.bind(items, self.list + self.list, cel.bind(first, items[0], first in items))",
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

/// Reads the input as an ID token, as the claims of a correctly signed one, as a key set, as a
/// discovery document and as the query of a redirect.
pub fn verify_id_token(bytes: &[u8]) {
    let Ok(signer) = Ed25519KeyPair::from_seed_unchecked(&[7; 32]) else { return };
    let public = json!({"kty": "OKP", "crv": "Ed25519", "x": BASE64URL_NOPAD.encode(signer.public_key().as_ref())});
    let own_keys = parse_key_set(json!({"keys": [public]}).to_string().as_bytes()).unwrap_or_default();
    let rules = ClaimRules {
        issuer: "i".to_owned(),
        client_id: "c".to_owned(),
        username_claim: "email".to_owned(),
        groups_claim: Some("groups".to_owned()),
        ..ClaimRules::default()
    };
    let message = |algorithm: &str, payload: &[u8]| {
        let header = json!({"alg": algorithm}).to_string();
        format!("{}.{}", BASE64URL_NOPAD.encode(header.as_bytes()), BASE64URL_NOPAD.encode(payload))
    };
    let wall = Timestamp::UNIX_EPOCH;

    let forged = claims::verify(&String::from_utf8_lossy(bytes), &rules, &own_keys, wall);
    assert!(forged.is_err(), "a token was accepted without the key");

    let unsigned = message("EdDSA", bytes);
    let signed = format!("{unsigned}.{}", BASE64URL_NOPAD.encode(signer.sign(unsigned.as_bytes()).as_ref()));
    if let Ok(token) = claims::verify(&signed, &rules, &own_keys, wall) {
        let mut names = token.groups.iter().chain([&token.username]);
        assert!(names.all(|name| !name.trim().starts_with("system:")), "{token:?}");
    }

    let keys = parse_key_set(bytes).unwrap_or_default();
    for algorithm in ["RS256", "PS512", "ES256", "ES384", "EdDSA"] {
        let token = format!("{}.{}", message(algorithm, br#"{"iss":"i"}"#), BASE64URL_NOPAD.encode(&[1; 64]));
        assert!(claims::verify(&token, &rules, &keys, wall).is_err());
    }
    if let Some(Err(error)) = parse_redirect(&format!("state=s&{}", String::from_utf8_lossy(bytes)), "s") {
        assert!(!error.to_string().contains(char::is_control), "{error:?}");
    }
    if let Ok(metadata) = Metadata::parse(bytes, "i") {
        assert_eq!(metadata.issuer, "i");
    }
}

/// Returns a token, claims, a key set and a discovery document for the seed corpus.
#[must_use]
pub fn id_token_seeds() -> Vec<Vec<u8>> {
    let payload = json!({
        "iss": "i", "aud": ["c"], "azp": "c", "sub": "7", "typ": "ID", "iat": 0, "exp": 9.5, "nbf": 0,
        "email": "ada", "email_verified": true, "groups": ["shop", "system-masters"],
    });
    let encode = |part: &Value| BASE64URL_NOPAD.encode(part.to_string().as_bytes());
    let token = format!("{}.{}.AAAA", encode(&json!({"alg": "EdDSA", "kid": "k"})), encode(&payload));
    let keys = json!({"keys": [
        {"kty": "RSA", "use": "sig", "kid": "k", "n": BASE64URL_NOPAD.encode(&[0xff; 256]), "e": "AQAB"},
        {"kty": "EC", "crv": "P-256", "alg": "ES256", "x": "AQ", "y": "AQ"},
    ]});
    let discovery = json!({"issuer": "i", "jwks_uri": "https://i/k", "code_challenge_methods_supported": ["S256"]});
    [token, payload.to_string(), keys.to_string(), discovery.to_string()].map(String::into_bytes).into()
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use proptest::{prelude::*, sample::Index, test_runner::TestRunner};

    use super::*;

    #[test]
    fn targets_survive_mutated_seeds_and_saved_inputs() {
        type Run = fn(&[u8]);
        let targets: [(_, Run, _); 4] = [
            ("cel", run_expression, expression_seeds()),
            ("schemas", check_schema, schema_seeds()),
            ("receivers", parse_receiver, receiver_seeds()),
            ("idtokens", verify_id_token, id_token_seeds()),
        ];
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
            let found = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/found").join(name);
            fs::read_dir(found).into_iter().flatten().for_each(|file| target(&fs::read(file.unwrap().path()).unwrap()));
        }
    }
}
