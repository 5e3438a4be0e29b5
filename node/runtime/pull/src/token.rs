//! The messages of a registry's token authentication: the challenge and the token (pure).

use data_encoding::BASE64URL_NOPAD;
use quorate_image::go_json;
use serde_json::Value;

/// A registry's demand for a bearer token.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Challenge {
    /// The URL of the token server.
    pub(crate) realm: String,
    pub(crate) service: Option<String>,
    /// The access that the request lacked, if it is only that to pull a repository.
    pub(crate) scope: Option<String>,
}

impl Challenge {
    /// Finds the `Bearer` challenge in a `WWW-Authenticate` header, which can list several.
    pub(crate) fn parse(header: &str) -> Option<Self> {
        let mut is_bearer = false;
        let mut realm = None;
        let mut service = None;
        let mut scope = None;
        for item in split_list(header) {
            let (scheme, parameter) = split_scheme(item.trim());
            if let Some(scheme) = scheme {
                if realm.is_some() {
                    break;
                }
                is_bearer = scheme.eq_ignore_ascii_case("bearer");
            }
            let Some((name, value)) = parameter.split_once('=').filter(|_| is_bearer) else { continue };
            match name.trim().to_ascii_lowercase().as_str() {
                "realm" => realm = Some(unquote(value.trim())),
                "service" => service = Some(unquote(value.trim())),
                "scope" => scope = Some(unquote(value.trim())).filter(|scope| is_pull_scope(scope)),
                _ => {}
            }
        }
        Some(Self { realm: realm?, service, scope })
    }
}

fn is_pull_scope(scope: &str) -> bool {
    let repository = scope.strip_prefix("repository:").and_then(|rest| rest.strip_suffix(":pull"));
    repository.is_some_and(|repository| !repository.contains([':', ' ']))
}

/// Splits at the commas outside quotes.
fn split_list(header: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    header.split(move |character| {
        match character {
            _ if is_escaped => is_escaped = false,
            '\\' if is_quoted => is_escaped = true,
            '"' => is_quoted = !is_quoted,
            _ => {}
        }
        character == ',' && !is_quoted
    })
}

/// Separates the scheme, with which the first item of a challenge starts, from the item's parameter.
fn split_scheme(item: &str) -> (Option<&str>, &str) {
    let (word, rest) = item.split_at(item.find([' ', '\t', '=']).unwrap_or(item.len()));
    let rest = rest.trim_start();
    if word.is_empty() || rest.starts_with('=') { (None, item) } else { (Some(word), rest) }
}

fn unquote(value: &str) -> String {
    let Some(quoted) = value.strip_prefix('"') else { return value.to_owned() };
    let mut text = String::new();
    let mut characters = quoted.chars();
    while let Some(character) = characters.next() {
        match character {
            '"' => break,
            '\\' => text.extend(characters.next()),
            _ => text.push(character),
        }
    }
    text
}

/// Returns the token in the response of a token server.
pub(crate) fn read_token(body: &[u8]) -> Option<String> {
    let response: Value = serde_json::from_slice(body).ok()?;
    let text = |name: &str| go_json::field(&response, name)?.as_str().filter(|token| !token.is_empty());
    text("token").or_else(|| text("access_token")).map(str::to_owned)
}

/// Returns whether a token has the format that the Distribution registry requires: a JWT whose claim
/// `access` lists what it grants. The signature does not matter, because the question is only whether
/// the issuer meant it for a registry.
pub(crate) fn is_registry_token(token: &str) -> bool {
    let [_header, payload, _signature] = token.split('.').collect::<Vec<_>>()[..] else { return false };
    let Ok(payload) = BASE64URL_NOPAD.decode(payload.trim_end_matches('=').as_bytes()) else { return false };
    let Ok(claims) = serde_json::from_slice::<Value>(&payload) else { return false };
    let is_grant = |grant: &Value| grant["type"] == "repository" && grant["name"].is_string();
    match claims.get("access") {
        Some(Value::Array(grants)) => grants.iter().all(is_grant),
        // Servers in Go write an empty list like this.
        Some(Value::Null) => true,
        _ => false,
    }
}

/// Returns an unsigned JWT with these claims.
#[cfg(test)]
pub(crate) fn jwt(claims: &Value) -> String {
    format!("e30.{}.c2ln", BASE64URL_NOPAD.encode(claims.to_string().as_bytes()))
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};
    use serde_json::json;

    use super::*;

    #[test]
    fn bearer_challenge_is_found_among_others() {
        let expected =
            Some(Challenge { realm: "https://a/t?x=1,2".to_owned(), service: Some("s".to_owned()), scope: None });
        for header in [
            r#"Bearer realm="https://a/t?x=1,2",service="s",scope="repository:a:pull,push""#,
            r#"Basic realm="Bearer realm=\"b\", ", bearer Service = s , REALM="https://a/t?x=1,2""#,
            r#"Negotiate, Bearer service=s,, realm="https://a/t?x=1,2", Basic realm="b", service="c""#,
        ] {
            assert_eq!(Challenge::parse(header), expected, "{header}");
        }
        for header in ["", "Bearer", r#"Basic realm="a""#, r#"realm="a""#, r#"Bearer service="a", Basic realm="b""#] {
            assert_eq!(Challenge::parse(header), None, "{header}");
        }
    }

    #[test]
    fn either_field_holds_the_token() {
        for body in [r#"{"token":"a","access_token":"b"}"#, r#"{"token":"","access_token":"a"}"#] {
            assert_eq!(read_token(body.as_bytes()).as_deref(), Some("a"), "{body}");
        }
        assert_eq!(read_token(br#"{"Token": "a"}"#).as_deref(), Some("a"));
        assert_eq!(read_token(b"{}"), None);
    }

    #[test]
    fn only_a_jwt_with_repository_grants_is_a_registry_token() {
        for access in [json!([{"type": "repository", "name": "web", "actions": ["pull"]}]), json!([]), json!(null)] {
            assert!(is_registry_token(&jwt(&json!({"access": access}))), "{access}");
        }
        for claims in [json!({"sub": "root"}), json!({"access": "all"}), json!({"access": ["admin"]}), json!(1)] {
            assert!(!is_registry_token(&jwt(&claims)), "{claims}");
        }
        assert!(!is_registry_token("opaque") && !is_registry_token("a.b.c"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn quoted_values_survive(realm in r#"[a-c ,="\\é]{0,12}"#, service in r#"[a-c ,="\\é]{0,12}"#) {
            let quote = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"");
            let header = format!(r#"Bearer realm="{}", service="{}""#, quote(&realm), quote(&service));
            prop_assert_eq!(Challenge::parse(&header), Some(Challenge { realm, service: Some(service), scope: None }));
        }
    }
}
