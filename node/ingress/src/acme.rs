//! ACME client (RFC 8555) with stateless HTTP-01 challenges.
//!
//! The response to a challenge is its token and the account's thumbprint. Every node reads the
//! thumbprint from the account's Secret, so an order writes nothing to the store.

use std::{collections::BTreeSet, error::Error, io, pin::Pin, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, Response, Uri, client::conn::http1, header::HOST};
use hyper_util::rt::TokioIo;
use instant_acme::{
    AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, HttpClient, Identifier, NewAccount, NewOrder,
    Order, OrderStatus, RetryPolicy,
};
use thiserror::Error;
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use crate::tls::Io;

/// The name of the account's Secret in `kube-system`.
pub const ACCOUNT_SECRET: &str = "quorate-acme-account";
/// The key of that Secret with the account's thumbprint.
pub const THUMBPRINT: &str = "thumbprint";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(90));
/// Time for every node to load a new Ingress or account before the server validates a challenge.
const PROPAGATION_DELAY: Duration = Duration::from_secs(2);
/// Maximum size of a response in bytes.
const MAX_RESPONSE: usize = 1 << 20;

type BoxError = Box<dyn Error + Send + Sync>;

/// Opens verified TLS connections to the ACME server.
#[async_trait]
pub trait Connector: Send + Sync + 'static {
    /// Performs the handshake and verifies that the server is `host`.
    async fn secure(&self, stream: TcpStream, host: &str) -> io::Result<Box<dyn Io>>;
}

/// A failed exchange with the ACME server.
#[derive(Debug, Error)]
pub enum AcmeError {
    /// The server is unreachable or returned an error.
    #[error("the ACME request failed")]
    Request(#[from] instant_acme::Error),
    /// The stored account cannot be parsed.
    #[error("the Secret kube-system/{ACCOUNT_SECRET} is invalid; delete it to register a new account")]
    Credentials(#[from] serde_json::Error),
    /// The server did not accept a challenge.
    #[error("the ACME server could not validate the host ({0}); check its DNS record and that port 80 reaches a node")]
    Validation(String),
}

impl AcmeError {
    /// Returns whether the server reported a rate limit.
    #[must_use]
    pub fn is_rate_limit(&self) -> bool {
        matches!(self, Self::Request(instant_acme::Error::Api(problem))
            if problem.r#type.as_deref() == Some("urn:ietf:params:acme:error:rateLimited"))
    }
}

/// An account at an ACME server.
pub struct Account(instant_acme::Account);

impl Account {
    /// Registers an account and agrees to the server's terms of service. Also returns the
    /// credentials for [`Self::load`].
    ///
    /// # Errors
    /// Fails if the server is unreachable or refuses the registration.
    pub async fn register(
        connector: Arc<dyn Connector>,
        directory: &str,
        email: Option<&str>,
    ) -> Result<(Self, Vec<u8>), AcmeError> {
        let contact = email.map(|email| format!("mailto:{email}"));
        let contact = contact.as_deref();
        let new =
            NewAccount { contact: contact.as_slice(), terms_of_service_agreed: true, only_return_existing: false };
        let builder = instant_acme::Account::builder_with_http(Box::new(Client(connector)));
        let (account, credentials) = builder.create(&new, directory.to_owned(), None).await?;
        Ok((Self(account), serde_json::to_vec(&credentials)?))
    }

    /// Loads a registered account.
    ///
    /// # Errors
    /// Fails if the credentials are invalid or the server is unreachable.
    pub async fn load(connector: Arc<dyn Connector>, credentials: &[u8]) -> Result<Self, AcmeError> {
        let builder = instant_acme::Account::builder_with_http(Box::new(Client(connector)));
        Ok(Self(builder.from_credentials(serde_json::from_slice(credentials)?).await?))
    }

    /// Returns the thumbprint of the account's key (RFC 7638).
    #[must_use]
    pub fn thumbprint(&self) -> &str {
        self.0.key_thumbprint()
    }

    /// Orders a certificate for a signing request in DER. Returns the chain in PEM.
    ///
    /// # Errors
    /// Fails if the server is unreachable, refuses the order or cannot validate a host.
    pub async fn order(&self, hosts: &BTreeSet<String>, signing_request: &[u8]) -> Result<String, AcmeError> {
        let identifiers: Vec<_> = hosts.iter().cloned().map(Identifier::Dns).collect();
        let mut order = self.0.new_order(&NewOrder::new(&identifiers)).await?;
        sleep(PROPAGATION_DELAY).await;
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status == AuthorizationStatus::Pending {
                let challenge = authorization.challenge(ChallengeType::Http01);
                challenge.ok_or(instant_acme::Error::Unsupported("HTTP-01"))?.set_ready().await?;
            }
        }
        if order.poll_ready(&POLLING).await? != OrderStatus::Ready {
            return Err(AcmeError::Validation(challenge_error(&mut order).await?));
        }
        order.finalize_csr(signing_request).await?;
        Ok(order.poll_certificate(&POLLING).await?)
    }
}

/// Returns the server's explanation of the first failed challenge.
async fn challenge_error(order: &mut Order) -> Result<String, AcmeError> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let challenges = &authorization.refresh().await?.challenges;
        if let Some(problem) = challenges.iter().find_map(|challenge| challenge.error.as_ref()) {
            return Ok(problem.to_string());
        }
    }
    Ok("the order is invalid".to_owned())
}

/// An HTTP client that opens one connection per request.
struct Client(Arc<dyn Connector>);

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let connector = Arc::clone(&self.0);
        Box::pin(async move {
            let uri = request.uri().clone();
            let result = timeout(REQUEST_TIMEOUT, exchange(&*connector, request)).await;
            let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
            result.map_err(|error| instant_acme::Error::Other(format!("{uri}: {error}").into()))
        })
    }
}

async fn exchange(connector: &dyn Connector, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, BoxError> {
    let (mut head, body) = request.into_parts();
    let authority = head.uri.authority().ok_or("the URL has no host")?.clone();
    let host = authority.host().trim_matches(['[', ']']);
    let stream = TcpStream::connect((host, authority.port_u16().unwrap_or(443))).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(connector.secure(stream, host).await?)).await?;
    head.headers.insert(HOST, authority.as_str().parse()?);
    head.uri = head.uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
    let request = Request::from_parts(head, Full::new(body.collect().await?.to_bytes()));
    let response = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, MAX_RESPONSE).collect().await?.to_bytes();
        Ok(Response::from_parts(head, Full::new(body)).into())
    };
    // The connection ends when the sender is dropped, and reports its errors through the response.
    tokio::join!(response, connection).0
}
