//! The authorization code grant of a native app (RFC 8252), with PKCE (RFC 7636).
//!
//! PKCE is always used, because Entra ID supports it without announcing it.
//!
//! Invariant: only a redirect with this login's `state` ends the login. Any page can make the browser
//! send a request to a loopback port.

use futures_util::future::BoxFuture;
use quorate_proto::{random::Random, rpc::login::BearerToken};
use url::form_urlencoded;

use super::{
    Metadata, Provider, ProviderError, Tokens,
    device_flow::{challenge_of, new_verifier},
    jwt::Jwt,
    provider::endpoint,
};

/// The authorization code in a redirect, or the provider's refusal.
pub(super) type Redirect = Result<BearerToken, ProviderError>;

/// A login that waits for the user's browser.
#[derive(Debug)]
pub struct CodeAuthorization {
    /// The HTTPS page on which the user logs in.
    pub page: String,
    pub(super) state: BearerToken,
    redirect_uri: String,
    nonce: BearerToken,
    code_verifier: BearerToken,
}

impl Provider<'_> {
    /// Prepares a login that requests `openid` and `extra_scopes`.
    ///
    /// # Errors
    /// Fails if the provider has no authorization endpoint with HTTPS.
    pub fn authorize_code(
        &self,
        metadata: &Metadata,
        extra_scopes: &[String],
        redirect_uri: String,
        random: &dyn Random,
    ) -> Result<CodeAuthorization, ProviderError> {
        let mut page = endpoint("authorization_endpoint", metadata.authorization_endpoint.as_deref())?;
        let state = new_verifier(random);
        let nonce = new_verifier(random);
        let code_verifier = new_verifier(random);
        page.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", self.client_id)
            .append_pair("redirect_uri", &redirect_uri)
            .append_pair("scope", format!("openid {}", extra_scopes.join(" ")).trim_end())
            .append_pair("state", &state.0)
            .append_pair("nonce", &nonce.0)
            .append_pair("code_challenge", &challenge_of(&code_verifier))
            .append_pair("code_challenge_method", "S256");
        Ok(CodeAuthorization { page: page.into(), state, redirect_uri, nonce, code_verifier })
    }

    /// Exchanges an authorization code for tokens.
    ///
    /// # Errors
    /// Fails if the provider does not respond, refuses the code or returns the token of another login.
    pub fn redeem_code<'a>(
        &'a self,
        metadata: &'a Metadata,
        authorization: &'a CodeAuthorization,
        code: &'a BearerToken,
    ) -> BoxFuture<'a, Result<Tokens, ProviderError>> {
        Box::pin(async move {
            let fields = [
                ("grant_type", "authorization_code"),
                ("code", code.0.as_str()),
                ("redirect_uri", authorization.redirect_uri.as_str()),
                ("code_verifier", authorization.code_verifier.0.as_str()),
            ];
            let tokens = self.request_tokens(metadata, &fields).await?;
            // This detects an injected code even if the provider ignores PKCE. The cluster verifies the rest.
            let token = Jwt::parse(&tokens.id_token.0).map_err(|error| ProviderError::invalid("ID token", &error))?;
            if token.claims.get("nonce").is_none_or(|nonce| *nonce != authorization.nonce.0) {
                return Err(ProviderError::invalid("ID token", &"it lacks the `nonce` of this login"));
            }
            Ok(tokens)
        })
    }
}

/// Parses the query of a redirect. Returns `None` unless it belongs to the login with `state`.
pub(crate) fn parse_redirect(query: &str, state: &str) -> Option<Redirect> {
    let field = |wanted: &str| {
        form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == wanted).map(|(_, value)| value.into_owned())
    };
    if field("state")? != state {
        return None;
    }
    if let Some(error) = field("error") {
        return Some(Err(ProviderError::from_oauth(&error, field("error_description").as_deref())));
    }
    Some(field("code").map(BearerToken).ok_or_else(|| ProviderError::invalid("redirect", &"it has no `code`")))
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};
    use quorate_proto::testing::ConstantRandom;
    use serde_json::json;

    use super::*;
    use crate::oidc::testing::{ISSUER, ScriptedProvider, TestSigner, claims};

    #[tokio::test]
    async fn token_of_another_login_is_refused() {
        let url = Some(ISSUER.to_owned());
        let metadata = Metadata { authorization_endpoint: url.clone(), token_endpoint: url, ..Metadata::default() };
        let own = new_verifier(&ConstantRandom(0));
        for (nonce, is_accepted) in [(json!(own), true), (json!("other"), false), (json!(null), false)] {
            let token = TestSigner::generate("EdDSA").sign(&claims(&json!({"nonce": nonce})));
            let script = ScriptedProvider::new([(200, json!({"id_token": token}))]);
            let login = script.client().authorize_code(&metadata, &[], String::new(), &ConstantRandom(0)).unwrap();
            let redeemed = script.client().redeem_code(&metadata, &login, &BearerToken("c".to_owned())).await;
            assert_eq!(redeemed.is_ok(), is_accepted, "{nonce}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn redirect_counts_only_with_its_state(code in ".*", state in "[ab]{0,2}") {
            let fields = [("code", &code), ("state", &state)];
            let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
            prop_assert_eq!(parse_redirect(&query, "a"), (state == "a").then_some(Ok(BearerToken(code))));
            let denial = parse_redirect(&format!("{query}&error=access_denied"), "a");
            prop_assert_eq!(denial, (state == "a").then_some(Err(ProviderError::Denied)));
        }
    }
}
