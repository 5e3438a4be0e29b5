use quorate_proto::testing::ConstantRandom;
use serde_json::{Value, json};

use super::*;
use crate::{
    oidc::testing::{ISSUER, ScriptedProvider, TestSigner, claims},
    testing::wall,
};

fn metadata() -> Metadata {
    Metadata {
        token_endpoint: Some(format!("{ISSUER}/token")),
        device_authorization_endpoint: Some(format!("{ISSUER}/device")),
        ..Metadata::default()
    }
}

/// Returns the response that starts a login, with the merge patch `changes`.
fn started(changes: &Value) -> (u16, Value) {
    let mut body =
        json!({"device_code": "d&1", "user_code": "AB-CD", "verification_uri": "https://id.test/go", "expires_in": 60});
    json_patch::merge(&mut body, changes);
    (200, body)
}

fn refusal(status: u16, code: &str) -> (u16, Value) {
    (status, json!({"error": code}))
}

async fn log_in(script: &ScriptedProvider, metadata: &Metadata) -> Result<Tokens, ProviderError> {
    let authorization = script.client().authorize_device(metadata, &["email".to_owned()], &ConstantRandom(0)).await?;
    script.client().wait_for_approval(metadata, &authorization).await
}

#[tokio::test(start_paused = true)]
async fn polling_keeps_the_interval_and_slows_down_on_request_and_on_failure() {
    let script = ScriptedProvider::new([
        started(&json!({"interval": 2})),
        refusal(400, "authorization_pending"),
        refusal(400, "slow_down"),
        refusal(401, "authorization_pending"),
        refusal(503, "server_error"),
        (200, json!({"id_token": "id", "access_token": "unused"})),
    ]);
    let tokens = log_in(&script, &metadata()).await.unwrap();
    assert_eq!(tokens, Tokens { id_token: BearerToken("id".to_owned()), refresh_token: None });
    let received = script.received();
    let gaps: Vec<_> = received.windows(2).map(|pair| (pair[1].at - pair[0].at).as_secs()).collect();
    assert_eq!(gaps, [2, 2, 7, 7, 12]);
    assert_eq!(received[0].body, "client_id=quorate&scope=openid+email");
    assert!(received[1].body.ends_with("device_code&device_code=d%261"), "{}", received[1].body);
}

#[tokio::test(start_paused = true)]
async fn login_ends_on_denial_and_on_expiry() {
    for (responses, expected) in [
        (vec![refusal(400, "access_denied")], ProviderError::Denied),
        (vec![refusal(200, "authorization_declined")], ProviderError::Denied),
        (vec![refusal(400, "expired_token")], ProviderError::Expired),
        (vec![refusal(400, "authorization_pending"); 11], ProviderError::Expired),
        (vec![(200, json!({"access_token": "only"}))], ProviderError::NoIdToken),
    ] {
        let script = ScriptedProvider::new([started(&json!({}))].into_iter().chain(responses));
        assert_eq!(log_in(&script, &metadata()).await, Err(expected));
    }
    let silent = ScriptedProvider::new([started(&json!({}))]);
    assert!(matches!(log_in(&silent, &metadata()).await, Err(ProviderError::Unreachable { .. })));
}

#[tokio::test(start_paused = true)]
async fn pkce_is_used_if_the_provider_supports_it() {
    let verifier = BearerToken("dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk".to_owned());
    assert_eq!(challenge_of(&verifier), "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM", "RFC 7636, appendix B");

    let script = ScriptedProvider::new([started(&json!({})), (200, json!({"id_token": "id"}))]);
    let metadata = Metadata { code_challenge_methods_supported: Some(vec!["S256".to_owned()]), ..metadata() };
    log_in(&script, &metadata).await.unwrap();
    let (received, verifier) = (script.received(), new_verifier(&ConstantRandom(0)));
    let challenge = format!("&code_challenge={}&code_challenge_method=S256", challenge_of(&verifier));
    assert!(received[0].body.ends_with(&challenge), "{}", received[0].body);
    assert!(received[1].body.ends_with(&format!("&code_verifier={}", verifier.0)), "{}", received[1].body);
}

#[tokio::test]
async fn text_from_the_provider_is_made_safe() {
    let script = ScriptedProvider::new([
        started(&json!({"user_code": "\u{1b}[2J", "verification_uri_complete": "https://id.test/?c=\u{1b}\u{202e}x"})),
        started(&json!({"verification_uri": "javascript:alert(1)"})),
        (400, json!({"error": "invalid_scope", "error_description": "no\r\n\u{1b}]0;"})),
    ]);
    let (client, metadata) = (script.client(), metadata());
    let shown = client.authorize_device(&metadata, &[], &ConstantRandom(0)).await.unwrap();
    assert_eq!(shown.user_code, "\u{fffd}[2J");
    assert_eq!(shown.verification_uri, "https://id.test/?c=%1B%E2%80%AEx");
    for expected in ["must be an HTTPS URL", "refused the request with `invalid_scope`: no  \u{fffd}]0;"] {
        let message = client.authorize_device(&metadata, &[], &ConstantRandom(0)).await.unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn expiry_follows_the_lifetime_on_the_local_clock() {
    let signer = TestSigner::generate("EdDSA");
    let an_hour_ahead = wall() + Duration::from_secs(3600);
    let expiry = |changes: Value| {
        Tokens { id_token: BearerToken(signer.sign(&claims(&changes))), refresh_token: None }.expiry(an_hour_ahead)
    };
    assert_eq!(expiry(json!({})), an_hour_ahead.as_second() + 600);
    assert_eq!(expiry(json!({"iat": null})), wall().as_second() + 600);
}

#[tokio::test(start_paused = true)]
async fn googles_dialect_logs_in() {
    let script = ScriptedProvider::new([
        started(&json!({"verification_uri": null, "verification_url": "https://id.test/device"})),
        refusal(428, "authorization_pending"),
        refusal(403, "slow_down"),
        (200, json!({"id_token": "id"})),
    ]);
    let secret = BearerToken("s&1".to_owned());
    let client = Provider { client_secret: Some(&secret), ..script.client() };
    let methods = Some(vec!["S256".to_owned()]);
    let metadata =
        Metadata { issuer: GOOGLE_ISSUER.to_owned(), code_challenge_methods_supported: methods, ..metadata() };
    let authorization = client.authorize_device(&metadata, &[], &ConstantRandom(0)).await.unwrap();
    assert_eq!(authorization.verification_uri, "https://id.test/device");
    client.wait_for_approval(&metadata, &authorization).await.unwrap();
    let poll = script.received().remove(3).body;
    assert!(poll.contains("&client_secret=s%261&") && !poll.contains("code_verifier"), "{poll}");
}
