//! The device authorization grant (RFC 8628), and the refresh and revocation of its tokens.
//!
//! The client uses PKCE whenever the provider supports it, because a provider does not announce whether
//! it requires it.

use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use futures_util::future::BoxFuture;
use hyper::Method;
use quorate_proto::{clock::Timestamp, random::Random, rpc::login::BearerToken};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep};
use url::{Url, form_urlencoded};

use super::{
    Metadata, Provider, ProviderError,
    jwt::Jwt,
    printable,
    provider::{Answer, endpoint},
};

const DEVICE_CODE_GRANT: &str = "urn:ietf:params:oauth:grant-type:device_code";

/// Google announces PKCE, but documents it only for the authorization code grant.
const GOOGLE_ISSUER: &str = "https://accounts.google.com";

/// Seconds between polls if the provider names no interval, and the increase for each `slow_down`.
const DEFAULT_INTERVAL_SECONDS: u64 = 5;

/// Maximum number of seconds for which a code is polled.
const MAX_CODE_LIFETIME_SECONDS: u64 = 3600;

/// Number of random bytes in a PKCE verifier.
const VERIFIER_SIZE: usize = 32;

/// A login that waits for the user. Serializes as the dashboard's sign-in page reads it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DeviceAuthorization {
    /// The code that the user enters or compares.
    pub user_code: String,
    /// The HTTPS page on which the user confirms. It may include the code.
    pub verification_uri: String,
    /// The minimum number of seconds between polls.
    pub interval: u64,
    /// The number of seconds after which the code expires.
    pub expires_in: u64,
    /// Redeems the login.
    pub grant: DeviceGrant,
}

/// The secrets with which a client polls for the result of a login.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeviceGrant {
    device_code: BearerToken,
    code_verifier: Option<BearerToken>,
}

/// The result of one poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PollOutcome {
    /// The user has not decided yet.
    Pending,
    /// The client must poll less often from now on.
    SlowDown,
    /// The user has confirmed.
    Approved(Tokens),
}

/// The tokens of a login or a refresh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tokens {
    /// Authenticates the user to the cluster.
    pub id_token: BearerToken,
    /// Obtains the next ID token. After a refresh, `None` means that the previous one stays valid.
    pub refresh_token: Option<BearerToken>,
}

impl Tokens {
    /// Returns the Unix time at which the ID token expires, on a clock that showed `received` when it
    /// arrived. That clock may differ from the provider's, so the token's lifetime counts if it is known.
    #[must_use]
    pub fn expiry(&self, received: Timestamp) -> i64 {
        let Ok(token) = Jwt::parse(&self.id_token.0) else { return received.as_second() };
        match (token.time("iat"), token.time("exp")) {
            (Ok(Some(issued)), Ok(Some(expires))) => {
                received.as_second().saturating_add(expires.saturating_sub(issued))
            }
            (_, Ok(Some(expires))) => expires,
            _ => received.as_second(),
        }
    }
}

#[derive(Deserialize)]
struct AuthorizationResponse {
    device_code: BearerToken,
    user_code: String,
    verification_uri: Option<String>,
    /// Google's name for `verification_uri`. It is no alias, because a provider may send both.
    verification_url: Option<String>,
    verification_uri_complete: Option<String>,
    expires_in: u64,
    interval: Option<u64>,
}

#[derive(Deserialize)]
struct TokenResponse {
    id_token: Option<BearerToken>,
    refresh_token: Option<BearerToken>,
}

#[derive(Deserialize)]
struct ErrorResponse {
    error: String,
    error_description: Option<String>,
}

impl Provider<'_> {
    /// Starts a login that requests `openid` and `extra_scopes`.
    ///
    /// # Errors
    /// Fails if the provider does not respond, lacks the device flow or refuses the client.
    pub fn authorize_device<'a>(
        &'a self,
        metadata: &'a Metadata,
        extra_scopes: &'a [String],
        random: &'a dyn Random,
    ) -> BoxFuture<'a, Result<DeviceAuthorization, ProviderError>> {
        Box::pin(async move {
            let url = endpoint("device_authorization_endpoint", metadata.device_authorization_endpoint.as_deref())?;
            let scope = format!("openid {}", extra_scopes.join(" "));
            let uses_pkce = metadata.supports_pkce() && metadata.issuer != GOOGLE_ISSUER;
            let code_verifier = uses_pkce.then(|| new_verifier(random));
            let challenge = code_verifier.as_ref().map(challenge_of);
            let mut fields = vec![("scope", scope.trim_end())];
            if let Some(challenge) = &challenge {
                fields.extend([("code_challenge", challenge.as_str()), ("code_challenge_method", "S256")]);
            }
            let response: AuthorizationResponse = decode("device authorization", self.post(url, &fields).await?)?;

            let page = response.verification_uri_complete.filter(|page| !page.is_empty());
            let page = page.or(response.verification_uri).or(response.verification_url);
            let page = endpoint("verification_uri", page.as_deref())?;
            Ok(DeviceAuthorization {
                user_code: printable(&response.user_code),
                verification_uri: page.into(),
                interval: response.interval.unwrap_or(DEFAULT_INTERVAL_SECONDS).clamp(1, MAX_CODE_LIFETIME_SECONDS),
                expires_in: response.expires_in.min(MAX_CODE_LIFETIME_SECONDS),
                grant: DeviceGrant { device_code: response.device_code, code_verifier },
            })
        })
    }

    /// Asks once for the result of a login.
    pub(crate) async fn poll(&self, metadata: &Metadata, grant: &DeviceGrant) -> Result<PollOutcome, ProviderError> {
        let mut fields = vec![("grant_type", DEVICE_CODE_GRANT), ("device_code", grant.device_code.0.as_str())];
        if let Some(verifier) = &grant.code_verifier {
            fields.push(("code_verifier", verifier.0.as_str()));
        }
        match self.request_tokens(metadata, &fields).await {
            Ok(tokens) => Ok(PollOutcome::Approved(tokens)),
            Err(ProviderError::Refused { code, .. }) if code == "authorization_pending" => Ok(PollOutcome::Pending),
            Err(ProviderError::Refused { code, .. }) if code == "slow_down" => Ok(PollOutcome::SlowDown),
            Err(error) => Err(error),
        }
    }

    /// Polls until the user has confirmed the login. It continues through an outage of the provider.
    ///
    /// # Errors
    /// Fails if the login is denied or its code expires.
    pub fn wait_for_approval<'a>(
        &'a self,
        metadata: &'a Metadata,
        authorization: &'a DeviceAuthorization,
    ) -> BoxFuture<'a, Result<Tokens, ProviderError>> {
        Box::pin(async move {
            let deadline = Instant::now() + Duration::from_secs(authorization.expires_in);
            let mut interval = Duration::from_secs(authorization.interval);
            let mut last_failure = None;
            while Instant::now() + interval < deadline {
                sleep(interval).await;
                last_failure = None;
                match self.poll(metadata, &authorization.grant).await {
                    Ok(PollOutcome::Approved(tokens)) => return Ok(tokens),
                    Ok(PollOutcome::Pending) => continue,
                    Ok(PollOutcome::SlowDown) => {}
                    Err(error) if error.is_transient() => last_failure = Some(error),
                    Err(error) => return Err(error),
                }
                interval += Duration::from_secs(DEFAULT_INTERVAL_SECONDS);
            }
            Err(last_failure.unwrap_or(ProviderError::Expired))
        })
    }

    /// Obtains a new ID token. The provider may invalidate `refresh_token`, so the caller must store
    /// the result, and must not send the same token twice at once.
    ///
    /// # Errors
    /// Fails if the provider does not respond, has ended the session or issues no ID token.
    pub fn refresh<'a>(
        &'a self,
        metadata: &'a Metadata,
        refresh_token: &'a BearerToken,
    ) -> BoxFuture<'a, Result<Tokens, ProviderError>> {
        Box::pin(async move {
            let fields = [("grant_type", "refresh_token"), ("refresh_token", refresh_token.0.as_str())];
            self.request_tokens(metadata, &fields).await
        })
    }

    /// Revokes a refresh token (RFC 7009).
    ///
    /// # Errors
    /// Fails if the provider does not respond, lacks revocation or refuses it.
    pub fn revoke<'a>(
        &'a self,
        metadata: &'a Metadata,
        refresh_token: &'a BearerToken,
    ) -> BoxFuture<'a, Result<(), ProviderError>> {
        Box::pin(async move {
            let url = endpoint("revocation_endpoint", metadata.revocation_endpoint.as_deref())?;
            let fields = [("token", refresh_token.0.as_str()), ("token_type_hint", "refresh_token")];
            success_body(self.post(url, &fields).await?).map(drop)
        })
    }

    pub(super) async fn request_tokens(
        &self,
        metadata: &Metadata,
        fields: &[(&str, &str)],
    ) -> Result<Tokens, ProviderError> {
        let url = endpoint("token_endpoint", metadata.token_endpoint.as_deref())?;
        let response: TokenResponse = decode("token response", self.post(url, fields).await?)?;
        let id_token = response.id_token.filter(|token| !token.0.is_empty()).ok_or(ProviderError::NoIdToken)?;
        Ok(Tokens { id_token, refresh_token: response.refresh_token.filter(|token| !token.0.is_empty()) })
    }

    async fn post(&self, url: Url, fields: &[(&str, &str)]) -> Result<Answer, ProviderError> {
        self.send(Method::POST, url, self.encode_form(fields)).await
    }

    fn encode_form(&self, fields: &[(&str, &str)]) -> String {
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.append_pair("client_id", self.client_id);
        if let Some(secret) = self.client_secret {
            form.append_pair("client_secret", &secret.0);
        }
        form.extend_pairs(fields).finish()
    }
}

pub(super) fn new_verifier(random: &dyn Random) -> BearerToken {
    let mut bytes = [0; VERIFIER_SIZE];
    random.fill(&mut bytes);
    BearerToken(BASE64URL_NOPAD.encode(&bytes))
}

pub(super) fn challenge_of(verifier: &BearerToken) -> String {
    BASE64URL_NOPAD.encode(digest(&SHA256, verifier.0.as_bytes()).as_ref())
}

fn decode<T: DeserializeOwned>(what: &'static str, answer: Answer) -> Result<T, ProviderError> {
    serde_json::from_slice(&success_body(answer)?).map_err(|error| ProviderError::invalid(what, &error))
}

/// Returns the body of a response that is not an OAuth error. Providers send those with various
/// status codes, including 200.
fn success_body(answer: Answer) -> Result<Vec<u8>, ProviderError> {
    let refusal = serde_json::from_slice::<ErrorResponse>(&answer.body).ok().filter(|_| !answer.is_server_error());
    let Some(ErrorResponse { error, error_description }) = refusal else { return answer.into_success() };
    Err(ProviderError::from_oauth(&error, error_description.as_deref()))
}

#[cfg(test)]
mod tests;
