//! The HTTP client of an identity provider, and discovery (OpenID Connect Discovery 1.0).
//!
//! Invariant: every request uses verified TLS, has a deadline and a limit on its response, and
//! follows no redirect.

use std::{io, pin::Pin, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::Full;
use hyper::{
    Method, Request,
    header::{ACCEPT, CONTENT_TYPE, HOST, USER_AGENT},
};
use quorate_http::http1::{self, FetchError, Limits};
use quorate_proto::{error::chain, rpc::login::BearerToken};
use serde::{Deserialize, Serialize};
use url::{Position, Url};

use super::{
    ProviderError,
    keys::{self, SigningKey},
    printable,
};
use crate::backend::{Connection, Destination, Security};

/// Timeout for one request, including the connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of a response in bytes.
const MAX_RESPONSE_SIZE: usize = 256 << 10;

/// Maximum size of a URL in bytes.
const MAX_URL_SIZE: usize = 2048;

/// Opens connections to the provider.
#[async_trait]
pub trait Dialer: Send + Sync {
    /// Connects to a destination and completes the TLS handshake.
    async fn dial(&self, destination: &Destination) -> io::Result<Pin<Box<dyn Connection>>>;
}

/// A public OAuth client of one provider.
#[derive(Clone, Copy)]
pub struct Provider<'a> {
    /// Opens the connections.
    pub dialer: &'a dyn Dialer,
    /// The certificates, in PEM, that vouch for the provider. Empty for the host's trusted roots.
    pub ca: &'a str,
    /// The client ID.
    pub client_id: &'a str,
    /// The secret, if the provider demands one even of a public client.
    pub client_secret: Option<&'a BearerToken>,
}

/// The parts of a provider's discovery document that are used.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Metadata {
    pub(crate) issuer: String,
    pub(crate) jwks_uri: Option<String>,
    pub(crate) authorization_endpoint: Option<String>,
    pub(crate) token_endpoint: Option<String>,
    pub(crate) device_authorization_endpoint: Option<String>,
    pub(crate) revocation_endpoint: Option<String>,
    pub(crate) code_challenge_methods_supported: Option<Vec<String>>,
}

impl Metadata {
    /// Parses the discovery document of `issuer`.
    pub(crate) fn parse(document: &[u8], issuer: &str) -> Result<Self, ProviderError> {
        const WHAT: &str = "discovery document";
        let mut metadata: Self =
            serde_json::from_slice(document).map_err(|error| ProviderError::invalid(WHAT, &error))?;
        if metadata.issuer != issuer {
            return Err(ProviderError::Issuer(printable(&metadata.issuer)));
        }
        // The result is stored in the cluster, so it must be small.
        if let Some(methods) = &mut metadata.code_challenge_methods_supported {
            methods.retain(|method| method == "S256");
            methods.truncate(1);
        }
        let Self { jwks_uri, token_endpoint, device_authorization_endpoint, revocation_endpoint, .. } = &metadata;
        let urls = [
            jwks_uri,
            &metadata.authorization_endpoint,
            token_endpoint,
            device_authorization_endpoint,
            revocation_endpoint,
        ];
        if urls.into_iter().flatten().any(|url| url.len() > MAX_URL_SIZE) {
            return Err(ProviderError::invalid(WHAT, &format!("a URL exceeds the limit of {MAX_URL_SIZE} bytes")));
        }
        Ok(metadata)
    }

    /// Returns whether the provider has the device flow. Its policy may still block it.
    #[must_use]
    pub const fn has_device_flow(&self) -> bool {
        self.device_authorization_endpoint.is_some()
    }

    /// Returns whether the provider supports PKCE (RFC 7636) with SHA-256.
    pub(super) fn supports_pkce(&self) -> bool {
        self.code_challenge_methods_supported.iter().flatten().any(|method| method == "S256")
    }
}

/// A complete response.
pub(super) struct Answer {
    url: Url,
    status: u16,
    pub(super) body: Vec<u8>,
}

impl Answer {
    /// Returns the body of a successful response.
    pub(super) fn into_success(self) -> Result<Vec<u8>, ProviderError> {
        if (200..300).contains(&self.status) {
            return Ok(self.body);
        }
        Err(ProviderError::Status { url: self.url.into(), status: self.status })
    }

    /// Returns whether the status reports a temporary failure, whatever the body says.
    pub(super) const fn is_server_error(&self) -> bool {
        self.status >= 500
    }
}

impl Provider<'_> {
    /// Fetches the discovery document of `issuer`.
    ///
    /// # Errors
    /// Fails if the provider does not respond, or the document is invalid or names another issuer.
    pub fn discover<'a>(&'a self, issuer: &'a str) -> BoxFuture<'a, Result<Metadata, ProviderError>> {
        Box::pin(async move {
            let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
            let answer = self.send(Method::GET, parse_url("issuer", &url)?, String::new()).await?;
            Metadata::parse(&answer.into_success()?, issuer)
        })
    }

    /// Fetches the keys that sign ID tokens.
    pub(crate) async fn signing_keys(&self, metadata: &Metadata) -> Result<Vec<SigningKey>, ProviderError> {
        let url = endpoint("jwks_uri", metadata.jwks_uri.as_deref())?;
        keys::parse_key_set(&self.send(Method::GET, url, String::new()).await?.into_success()?)
    }

    /// Sends a request. A POST has `form` as its body.
    pub(super) async fn send(&self, method: Method, url: Url, form: String) -> Result<Answer, ProviderError> {
        let request = request(method, &url, form)?;
        let destination = Destination::from_url(&url, Security::Verified(Bytes::copy_from_slice(self.ca.as_bytes())));
        let limits = Limits { timeout: REQUEST_TIMEOUT, max_body_bytes: MAX_RESPONSE_SIZE };
        let response = http1::fetch(self.dialer.dial(&destination), request, limits).await;
        let response = response.map_err(|error| match error {
            FetchError::Connect(error) => no_response(&url, &chain(&error)),
            FetchError::Exchange(error) => no_response(&url, &chain(&error)),
            FetchError::Timeout => no_response(&url, &format!("it took more than {} s", REQUEST_TIMEOUT.as_secs())),
            FetchError::TooLarge => {
                ProviderError::invalid("response", &format!("it exceeds the limit of {} KiB", MAX_RESPONSE_SIZE >> 10))
            }
        })?;
        Ok(Answer { url, status: response.status().as_u16(), body: response.into_body().into() })
    }
}

fn request(method: Method, url: &Url, form: String) -> Result<Request<Full<Bytes>>, ProviderError> {
    let mut request = Request::builder()
        .uri(&url[Position::BeforePath..Position::AfterQuery])
        // A provider that derives its issuer from this header must not see the default port in it.
        .header(HOST, &url[Position::BeforeHost..Position::AfterPort])
        .header(ACCEPT, "application/json")
        .header(USER_AGENT, "quorate");
    if method == Method::POST {
        request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    }
    request.method(method).body(Full::new(Bytes::from(form))).map_err(|error| ProviderError::invalid("URL", &error))
}

fn no_response(url: &Url, because: &str) -> ProviderError {
    ProviderError::Unreachable { url: url.to_string(), because: printable(because) }
}

/// Parses the endpoint that the discovery document has in the field `name`.
pub(super) fn endpoint(name: &'static str, url: Option<&str>) -> Result<Url, ProviderError> {
    parse_url(name, url.ok_or(ProviderError::NoEndpoint(name))?)
}

/// Parses an HTTPS URL. Its text is then printable ASCII, and safe as the target of a link.
fn parse_url(name: &'static str, text: &str) -> Result<Url, ProviderError> {
    let url = Url::parse(text).ok().filter(|url| url.scheme() == "https" && url.as_str().len() <= MAX_URL_SIZE);
    url.ok_or_else(|| {
        ProviderError::invalid(name, &format!("it must be an HTTPS URL of at most {MAX_URL_SIZE} bytes, not `{text}`"))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::oidc::testing::{ISSUER, ScriptedProvider};

    #[tokio::test]
    async fn discovery_keeps_the_issuers_path_and_omits_the_default_port() {
        let script = ScriptedProvider::new([(200, json!({"issuer": "https://id.test/realm/", "other": 1}))]);
        let metadata = script.client().discover("https://id.test/realm/").await.unwrap();
        assert_eq!(script.received()[0].target, "id.test/realm/.well-known/openid-configuration");
        assert_eq!(script.client().signing_keys(&metadata).await, Err(ProviderError::NoEndpoint("jwks_uri")));
    }

    #[tokio::test(start_paused = true)]
    async fn bad_answers_name_their_cause() {
        let script = ScriptedProvider::new([
            (200, json!({"issuer": "https://id.test/\u{1b}"})),
            (302, json!({})),
            (200, json!("<html>")),
            (200, json!("a".repeat(MAX_RESPONSE_SIZE))),
            (200, json!({"issuer": ISSUER, "jwks_uri": "a".repeat(MAX_URL_SIZE + 1)})),
        ]);
        for expected in [
            "calls itself `https://id.test/\u{fffd}`, which `oidc-issuer-url` must match exactly",
            "https://id.test/.well-known/openid-configuration responded with status 302",
            "the identity provider's discovery document is invalid",
            "it exceeds the limit of 256 KiB",
            "a URL exceeds the limit of 2048 bytes",
            "it took more than 10 s",
        ] {
            let message = script.client().discover(ISSUER).await.unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        }
    }

    #[tokio::test]
    async fn keys_are_never_fetched_without_tls() {
        let metadata = Metadata { jwks_uri: Some("http://id.test/keys".to_owned()), ..Metadata::default() };
        let error = ScriptedProvider::new([]).client().signing_keys(&metadata).await.unwrap_err();
        assert!(error.to_string().contains("jwks_uri is invalid: it must be an HTTPS URL"), "{error}");
    }
}
