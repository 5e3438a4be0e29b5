use data_encoding::BASE64URL_NOPAD;
use proptest::{prelude::*, sample::Index, test_runner::RngSeed};
use ring::hmac;
use serde_json::json;

use super::*;
use crate::{
    oidc::{
        MAX_TOKEN_SIZE,
        testing::{ISSUER, TestSigner, claims, encode},
    },
    testing::wall,
};

fn rules() -> ClaimRules {
    ClaimRules {
        issuer: ISSUER.to_owned(),
        client_id: "quorate".to_owned(),
        username_claim: "email".to_owned(),
        groups_claim: Some("groups".to_owned()),
        ..ClaimRules::default()
    }
}

/// Verifies a correctly signed token whose claims have the merge patch `changes`.
fn verify_claims(changes: &Value, rules: &ClaimRules) -> Result<IdToken, TokenError> {
    let signer = TestSigner::generate("EdDSA");
    verify(&signer.sign(&claims(changes)), rules, &signer.keys(), wall())
}

#[test]
fn each_algorithm_verifies_only_with_its_key() {
    let other_keys = TestSigner::generate("EdDSA").keys();
    for algorithm in ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"] {
        let signer = TestSigner::generate(algorithm);
        let token = signer.sign(&claims(&json!({})));
        let verified = verify(&token, &rules(), &[other_keys.clone(), signer.keys()].concat(), wall());
        assert_eq!(verified.unwrap().username, "ada@example.org", "{algorithm}");
        assert_eq!(verify(&token, &rules(), &other_keys, wall()), Err(TokenError::Signature), "{algorithm}");
    }
}

#[test]
fn header_cannot_weaken_verification() {
    let (signer, forger) = (TestSigner::generate("ES256"), TestSigner::generate("ES256"));
    let check = |token: &str| verify(token, &rules(), &signer.keys(), wall()).map(drop);
    let payload = claims(&json!({}));
    for name in ["none", "None", "", "HS256", "ES512", "es256"] {
        let message = format!("{}.{}", encode(&json!({"alg": name})), encode(&payload));
        let public_key_as_secret = hmac::Key::new(hmac::HMAC_SHA256, signer.jwk.to_string().as_bytes());
        let tag = BASE64URL_NOPAD.encode(hmac::sign(&public_key_as_secret, message.as_bytes()).as_ref());
        for token in [format!("{message}."), format!("{message}.{tag}")] {
            assert_eq!(check(&token), Err(TokenError::Algorithm(name.to_owned())));
        }
    }
    let own_key = json!({"alg": "ES256", "jwk": forger.jwk});
    assert_eq!(check(&forger.sign_with_header(&own_key, &payload)), Err(TokenError::Signature));
    for (header, expected) in [
        (json!({"alg": "ES256"}), Ok(())),
        (json!({"alg": "ES256", "kid": "another"}), Err(TokenError::Signature)),
        (json!({"alg": "RS256"}), Err(TokenError::Signature)),
        (json!({"alg": "ES256", "crit": ["b64"], "b64": false}), Err(TokenError::CriticalExtension)),
    ] {
        assert_eq!(check(&signer.sign_with_header(&header, &payload)), expected, "{header}");
    }
    let size = MAX_TOKEN_SIZE + 1;
    assert_eq!(check(&"a".repeat(size)), Err(TokenError::TooLarge { size, limit: MAX_TOKEN_SIZE }));
}

#[test]
fn key_that_names_an_algorithm_verifies_no_other() {
    let mut signer = TestSigner::generate("PS256");
    signer.jwk["alg"] = json!("RS256");
    let token = signer.sign(&claims(&json!({})));
    assert_eq!(verify(&token, &rules(), &signer.keys(), wall()), Err(TokenError::Signature));
}

#[test]
fn claims_are_checked() {
    let now = wall().as_second();
    for (changes, expected) in [
        (json!({"aud": ["other", "quorate"], "azp": "quorate", "exp": now as f64 + 1.5, "nbf": now + 300}), ""),
        (json!({"email_verified": true}), ""),
        (json!({"email_verified": "true"}), ""),
        (json!({"iss": format!("{ISSUER}/")}), "its issuer is `https://id.test/`"),
        (json!({"iss": null}), "its issuer is ``"),
        (json!({"aud": "other"}), "not meant for the client `quorate`"),
        (json!({"aud": []}), "not meant for the client"),
        (json!({"aud": null}), "not meant for the client"),
        (json!({"aud": ["quorate"]}), ""),
        (json!({"aud": ["other", "quorate"]}), "several audiences, but no claim `azp`"),
        (json!({"aud": ["other", "quorate"], "azp": "other"}), "its claim `azp` is `other`"),
        (json!({"azp": "other"}), "issued to another client"),
        (json!({"azp": ["quorate"]}), "the claim `azp` of the ID token must be a string"),
        (json!({"sub": null}), "the claim `sub` of the ID token must be a string"),
        (json!({"sub": ""}), "the claim `sub`"),
        (json!({"sub": 7}), "the claim `sub`"),
        (json!({"iat": null}), "the claim `iat` of the ID token must be a number"),
        (json!({"exp": now}), "has expired"),
        (json!({"exp": null}), "the claim `exp` of the ID token must be a number"),
        (json!({"nbf": "0"}), "the claim `nbf` of the ID token must be a number"),
        (json!({"nbf": now + 301}), "not valid yet"),
        (json!({"email_verified": false}), "has not verified"),
        (json!({"email_verified": "false"}), "has not verified"),
        (json!({"email": null}), "has no claim `email`"),
        (json!({"email": ""}), "must be a string of 1 to 1024 bytes"),
        (json!({"email": ["ada"]}), "must be a string of 1 to 1024 bytes"),
        (json!({"email": "admin "}), "surrounding spaces"),
        (json!({"email": "ada\nbob"}), "control characters"),
        (json!({"email": "admin"}), "the user name `admin` is reserved"),
        (json!({"email": "root"}), "is reserved"),
        (json!({"email": "system:serviceaccount:kube-system:default"}), "is reserved"),
        (json!({"groups": ["shop", 7]}), "must be a string or a list of strings"),
    ] {
        let message = verify_claims(&changes, &rules()).err().map(|error| error.to_string()).unwrap_or_default();
        assert!(message.contains(expected) && message.is_empty() == expected.is_empty(), "{changes}: {message}");
    }
}

/// Verifies a token whose header has the type `typ`, if any.
fn verify_typed(typ: Option<&str>, changes: &Value) -> Result<IdToken, TokenError> {
    let signer = TestSigner::generate("EdDSA");
    let mut header = json!({"alg": "EdDSA", "kid": "k1"});
    json_patch::merge(&mut header, &json!({"typ": typ}));
    verify(&signer.sign_with_header(&header, &claims(changes)), &rules(), &signer.keys(), wall())
}

#[test]
fn id_tokens_in_the_shapes_of_common_providers_are_accepted() {
    for (provider, typ, changes) in [
        ("Keycloak", Some("JWT"), json!({"typ": "ID", "azp": "quorate", "sid": "s", "at_hash": "h", "acr": "1"})),
        ("Dex", None, json!({"at_hash": "h", "federated_claims": {"connector_id": "ldap"}, "sub": "C".repeat(300)})),
        ("Dex, with a peer", None, json!({"aud": ["peer", "quorate"], "azp": "quorate"})),
        ("Google", Some("JWT"), json!({"azp": "quorate", "hd": "example.org", "email_verified": true})),
        ("Entra", Some("JWT"), json!({"ver": "2.0", "tid": "t", "oid": "o", "nbf": 0, "roles": ["reader"]})),
        ("Okta", None, json!({"ver": 1, "jti": "ID.x", "amr": ["pwd"], "idp": "i", "auth_time": 1})),
        ("Auth0", Some("JWT"), json!({"sub": "auth0|7", "sid": "s", "nonce": "n"})),
        ("Authentik", Some("JWT"), json!({"acr": "goauthentik.io/providers/oauth2/default", "auth_time": 1})),
        ("Cognito", None, json!({"token_use": "id", "event_id": "e", "email_verified": "true"})),
        ("Zitadel", Some("JWT"), json!({"aud": ["quorate", "project"], "azp": "quorate", "client_id": "quorate"})),
        ("GitHub Actions", Some("JWT"), json!({"sub": "repo:a/b:ref:refs/heads/main", "event_name": "push"})),
        ("an explicit type", Some("application/id_token+jwt"), json!({})),
    ] {
        assert_eq!(verify_typed(typ, &changes).map(drop), Ok(()), "{provider}");
    }
}

#[test]
fn other_tokens_of_the_provider_are_refused() {
    let logout = json!({"events": {"http://schemas.openid.net/event/backchannel-logout": {}}});
    for (typ, changes) in [
        (Some("at+jwt"), json!({"client_id": "quorate"})),
        (Some("application/AT+JWT"), json!({})),
        (Some("application/okta-internal-at+jwt"), json!({})),
        (Some("logout+jwt"), json!({})),
        (Some("secevent+jwt"), json!({})),
        (Some("token-introspection+jwt"), json!({})),
        (Some("JWT"), logout.clone()),
        (None, logout),
        (Some("JWT"), json!({"typ": "Bearer", "azp": "quorate"})),
        (Some("JWT"), json!({"typ": "Refresh"})),
        (Some("JWT"), json!({"typ": "Logout"})),
        (None, json!({"token_use": "access"})),
    ] {
        assert!(matches!(verify_typed(typ, &changes), Err(TokenError::NotAnIdToken(_))), "{typ:?} {changes}");
    }
}

#[test]
fn required_azp_selects_the_trusted_client() {
    let rules = ClaimRules { required_claims: [("azp".to_owned(), "peer".to_owned())].into(), ..rules() };
    assert!(verify_claims(&json!({"azp": "peer"}), &rules).is_ok());
    assert_eq!(verify_claims(&json!({"azp": "other"}), &rules), Err(TokenError::AuthorizedParty("other".to_owned())));
    assert!(verify_claims(&json!({"azp": "peer", "aud": "peer"}), &rules).is_err());
}

#[test]
fn required_claims_must_have_their_values() {
    let required = [("hd", "example.org"), ("mfa", "true")].map(|(name, value)| (name.to_owned(), value.to_owned()));
    let rules = ClaimRules { required_claims: required.into(), ..rules() };
    assert!(verify_claims(&json!({"hd": "example.org", "mfa": true}), &rules).is_ok());
    for changes in [json!({"mfa": true}), json!({"hd": "example.com", "mfa": true}), json!({"hd": ["example.org"]})] {
        assert_eq!(verify_claims(&changes, &rules), Err(TokenError::RequiredClaim("hd".to_owned())), "{changes}");
    }
}

#[test]
fn prefixes_apply_and_reserved_groups_are_dropped() {
    let groups = json!({"groups": ["shop", "system:masters", " system:masters", "tem:nodes", ""]});
    let groups_with = |prefix: &str| {
        verify_claims(&groups, &ClaimRules { groups_prefix: prefix.to_owned(), ..rules() }).unwrap().groups
    };
    assert_eq!(groups_with(""), ["shop", "tem:nodes"]);
    assert_eq!(groups_with("sso:"), ["sso:shop", "sso:system:masters", "sso:tem:nodes"]);
    assert_eq!(groups_with("sys"), ["sysshop", "syssystem:masters"]);
    assert_eq!(verify_claims(&json!({"groups": "one"}), &rules()).unwrap().groups, ["one"]);

    let by_subject = ClaimRules { username_claim: "sub".to_owned(), username_prefix: "sso:".to_owned(), ..rules() };
    let token = verify_claims(&json!({"sub": "admin", "email_verified": false}), &by_subject).unwrap();
    assert_eq!(token.username, "sso:admin");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn no_edit_of_a_token_is_accepted(
        position in any::<Index>(),
        inserted in "[A-Za-z0-9._=é -]{0,3}",
        removed in 0..3_usize,
    ) {
        let signer = TestSigner::generate("EdDSA");
        let token = signer.sign(&claims(&json!({})));
        let start = position.index(token.len());
        let mut edited = token.clone();
        edited.replace_range(start..token.len().min(start + removed), &inserted);
        prop_assert_eq!(verify(&edited, &rules(), &signer.keys(), wall()).is_ok(), edited == token);
    }

    #[test]
    fn no_claim_yields_a_reserved_name(
        prefix in "(s|sys|system|ad|sso:)?",
        name in "[ \t]?(system:|ystem:|tem:|:|admin|min|root)(masters)?[ \n]?",
    ) {
        let rules = ClaimRules { username_prefix: prefix.clone(), groups_prefix: prefix, ..rules() };
        if let Ok(token) = verify_claims(&json!({"email": name}), &rules) {
            let username = token.username.trim();
            prop_assert!(!username.starts_with("system:") && username != "admin" && username != "root");
        }
        let groups = verify_claims(&json!({"groups": [name]}), &rules).unwrap().groups;
        prop_assert!(groups.iter().all(|group| !group.trim().starts_with("system:")));
    }
}
