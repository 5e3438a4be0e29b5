//! Verification of ID tokens, and the mapping of their claims to a user as in kube-apiserver (pure).
//!
//! Invariant: no claim but `iss` is used before the signature has been verified, and the result
//! never has a name or a group that is reserved for the cluster.

use quorate_objects::identity::{BUILT_IN, SYSTEM_PREFIX};
use quorate_policy::security_settings::ClaimRules;
use quorate_proto::clock::Timestamp;
use serde_json::{Map, Value};

use super::{TokenError, jwt::Jwt, keys::SigningKey, printable};
use crate::backend::IdToken;

/// Seconds by which the provider's clock may be ahead of this node's.
const NOT_BEFORE_LEEWAY_SECONDS: i64 = 300;

/// Maximum size of a user or group name in bytes, without its prefix.
const MAX_NAME_SIZE: usize = 1024;

/// The explicit media types that denote an ID token. Most providers declare just `JWT`, or nothing.
const ID_TOKEN_MEDIA_TYPES: [&str; 2] = ["id_token+jwt", "id+jwt"];

/// The claims in which Keycloak and Cognito name the type of a token.
const TYPE_CLAIMS: [&str; 2] = ["typ", "token_use"];

/// The values of [`TYPE_CLAIMS`] that an ID token may have, in any case.
const ID_TOKEN_TYPES: [&str; 3] = ["id", "id_token", "jwt"];

/// Verifies a token and returns the user that it identifies.
pub(crate) fn verify(
    token: &str,
    rules: &ClaimRules,
    keys: &[SigningKey],
    wall: Timestamp,
) -> Result<IdToken, TokenError> {
    let token = Jwt::parse(token)?;
    let issuer = token.claims.get("iss").and_then(Value::as_str).unwrap_or_default();
    if issuer != rules.issuer {
        return Err(TokenError::Issuer(printable(issuer)));
    }
    let algorithm = token.algorithm()?;
    let key = keys.iter().find(|key| key.has_signed(&token, algorithm)).ok_or(TokenError::Signature)?;

    check_type(&token)?;
    let expires = check_times(&token, wall)?;
    check_audience(&token.claims, rules)?;
    check_subject(&token.claims)?;
    check_required_claims(&token.claims, rules)?;
    Ok(IdToken {
        username: username(&token.claims, rules)?,
        groups: groups(&token.claims, rules)?,
        expires,
        rules: rules.clone(),
        key: key.material().to_owned(),
    })
}

/// Refuses the other tokens that a provider signs with the same key, often for the same audience.
fn check_type(token: &Jwt<'_>) -> Result<(), TokenError> {
    // Such as `at+jwt` for an access token (RFC 9068), or `logout+jwt`.
    let declared = token.media_type().unwrap_or_default().to_ascii_lowercase();
    let subtype = declared.strip_prefix("application/").unwrap_or(&declared);
    if subtype.ends_with("+jwt") && !ID_TOKEN_MEDIA_TYPES.contains(&subtype) {
        return Err(TokenError::NotAnIdToken(format!("its header has the type `{}`", printable(subtype))));
    }
    for claim in TYPE_CLAIMS {
        let Some(value) = token.claims.get(claim).and_then(Value::as_str) else { continue };
        if !ID_TOKEN_TYPES.iter().any(|accepted| value.eq_ignore_ascii_case(accepted)) {
            return Err(TokenError::NotAnIdToken(format!("its claim `{claim}` is `{}`", printable(value))));
        }
    }
    // A logout token need not declare its type, but it always has this claim.
    if token.claims.contains_key("events") {
        return Err(TokenError::NotAnIdToken("it has the claim `events` of a logout token".to_owned()));
    }
    Ok(())
}

/// Checks `exp`, `iat` and `nbf`. Returns the expiry.
fn check_times(token: &Jwt<'_>, wall: Timestamp) -> Result<i64, TokenError> {
    let expires = token.time("exp")?.ok_or_else(|| invalid_claim("exp", "a number"))?;
    if expires <= wall.as_second() {
        return Err(TokenError::Expired);
    }
    if token.time("iat")?.is_none() {
        return Err(invalid_claim("iat", "a number"));
    }
    if token.time("nbf")?.is_some_and(|start| start > wall.as_second() + NOT_BEFORE_LEEWAY_SECONDS) {
        return Err(TokenError::NotYetValid);
    }
    Ok(expires)
}

/// Checks that the token is meant for the cluster's client, and was issued to it.
fn check_audience(claims: &Map<String, Value>, rules: &ClaimRules) -> Result<(), TokenError> {
    let audiences = claims.get("aud").and_then(strings).unwrap_or_default();
    if !audiences.contains(&rules.client_id.as_str()) {
        return Err(TokenError::Audience(rules.client_id.clone()));
    }
    let Some(party) = claims.get("azp").filter(|party| !party.is_null()) else {
        // Any of the other audiences may have requested the token.
        let has_others = audiences.iter().any(|audience| *audience != rules.client_id);
        return if has_others { Err(TokenError::NoAuthorizedParty) } else { Ok(()) };
    };
    let party = party.as_str().ok_or_else(|| invalid_claim("azp", "a string"))?;
    // An administrator who requires another client's `azp` trusts that client.
    let trusted = rules.required_claims.get("azp").unwrap_or(&rules.client_id);
    if party == trusted { Ok(()) } else { Err(TokenError::AuthorizedParty(printable(party))) }
}

fn check_subject(claims: &Map<String, Value>) -> Result<(), TokenError> {
    let subject = claims.get("sub").and_then(Value::as_str).unwrap_or_default();
    if subject.is_empty() { Err(invalid_claim("sub", "a string that is not empty")) } else { Ok(()) }
}

fn check_required_claims(claims: &Map<String, Value>, rules: &ClaimRules) -> Result<(), TokenError> {
    for (name, required) in &rules.required_claims {
        if !claims.get(name).is_some_and(|value| has_value(value, required)) {
            return Err(TokenError::RequiredClaim(name.clone()));
        }
    }
    Ok(())
}

/// Compares a claim with the text of a setting, in which `true` also stands for the Boolean.
fn has_value(claim: &Value, expected: &str) -> bool {
    match claim {
        Value::String(text) => text == expected,
        Value::Bool(flag) => expected.parse::<bool>() == Ok(*flag),
        _ => false,
    }
}

fn username(claims: &Map<String, Value>, rules: &ClaimRules) -> Result<String, TokenError> {
    let claim = &rules.username_claim;
    let value = claims.get(claim).ok_or_else(|| TokenError::NoUsername(claim.clone()))?;
    let name = value.as_str().filter(|name| is_plain_name(name)).ok_or_else(|| {
        invalid_claim(claim, "a string of 1 to 1024 bytes without control characters or surrounding spaces")
    })?;
    // A provider that omits the claim is trusted to issue only verified addresses.
    if claim == "email" && claims.get("email_verified").is_some_and(|verified| !has_value(verified, "true")) {
        return Err(TokenError::EmailNotVerified);
    }
    let username = format!("{}{name}", rules.username_prefix);
    if username.starts_with(SYSTEM_PREFIX) || BUILT_IN.contains(&username.as_str()) {
        return Err(TokenError::ReservedName(printable(&username)));
    }
    Ok(username)
}

fn groups(claims: &Map<String, Value>, rules: &ClaimRules) -> Result<Vec<String>, TokenError> {
    let Some(claim) = &rules.groups_claim else { return Ok(Vec::new()) };
    let Some(value) = claims.get(claim).filter(|value| !value.is_null()) else { return Ok(Vec::new()) };
    let names = strings(value).ok_or_else(|| invalid_claim(claim, "a string or a list of strings"))?;
    // Groups only add permissions, so leaving one out is safe, and its members can still log in.
    let plain = names.into_iter().filter(|name| is_plain_name(name));
    let prefixed = plain.map(|name| format!("{}{name}", rules.groups_prefix));
    Ok(prefixed.filter(|group| !group.starts_with(SYSTEM_PREFIX)).collect())
}

/// Returns whether a name survives an HTTP header unchanged. Aggregated API servers receive names
/// that way, and would trim ` system:masters` to a reserved group.
fn is_plain_name(name: &str) -> bool {
    (1..=MAX_NAME_SIZE).contains(&name.len()) && name.trim() == name && !name.contains(char::is_control)
}

/// Reads a claim that is one string or a list of strings.
fn strings(claim: &Value) -> Option<Vec<&str>> {
    match claim {
        Value::String(one) => Some(vec![one.as_str()]),
        Value::Array(many) => many.iter().map(Value::as_str).collect(),
        _ => None,
    }
}

fn invalid_claim(name: &str, expected: &'static str) -> TokenError {
    TokenError::Claim { name: name.to_owned(), expected }
}

#[cfg(test)]
mod tests;
