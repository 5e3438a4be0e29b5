//! The errors of a pull, and their causes.
//!
//! Invariant: tenants read these errors, so none repeats the answer of a server that is not a registry.

use std::{fmt, io, time::Duration};

use quorate_image::{
    digest::Digest,
    document::{DocumentError, MAX_DOCUMENT_SIZE},
    store::StoreError,
};
use quorate_proto::{address_scope::LocalAddress, error::chain, rpc::image::ImageNameError};
use serde::Deserialize;

use crate::{
    excerpt::excerpt,
    login::LoginError,
    protocol::{Cause, Failure},
    settings::SettingsError,
    tls::{self, CertificateError},
};

/// The remedy for a request that the address policy has stopped.
const UNRESTRICTED_HINT: &str = "an administrator can set `unrestricted = true` for the registry in registries.toml";

/// The error document of the distribution specification.
#[derive(Deserialize)]
struct ErrorDocument {
    errors: Vec<ErrorEntry>,
}

#[derive(Deserialize)]
struct ErrorEntry {
    code: ErrorCode,
    #[serde(default)]
    message: String,
}

/// The codes that decide how a pull continues. `NOT_FOUND` is Harbor's addition.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum ErrorCode {
    BlobUnknown,
    ManifestUnknown,
    NameUnknown,
    NotFound,
    Denied,
    Unauthorized,
    Toomanyrequests,
    #[serde(other)]
    Other,
}

/// What may be told of a response with an error status.
#[derive(Debug)]
pub(crate) struct Refusal {
    status: u16,
    code: Option<ErrorCode>,
    message: Option<String>,
    pub(crate) retry_after: Option<Duration>,
}

impl Refusal {
    /// Other APIs have errors of the same shape, so the message is kept only if the server has declared
    /// itself a registry.
    pub(crate) fn parse(status: u16, body: &[u8], is_from_registry: bool) -> Self {
        let document = serde_json::from_slice::<ErrorDocument>(body).ok();
        let Some(first) = document.and_then(|document| document.errors.into_iter().next()) else {
            return Self { status, code: None, message: None, retry_after: None };
        };
        let message = Some(excerpt(&first.message)).filter(|message| is_from_registry && !message.is_empty());
        Self { status, code: Some(first.code), message, retry_after: None }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.message {
            Some(message) => write!(formatter, "{message} (status {})", self.status)?,
            None => write!(formatter, "status {}", self.status)?,
        }
        match self.retry_after {
            Some(delay) => write!(formatter, ", and it asks for a pause of {} s", delay.as_secs()),
            None => Ok(()),
        }
    }
}

impl From<Refusal> for RequestError {
    fn from(refusal: Refusal) -> Self {
        use ErrorCode::{
            BlobUnknown, Denied, ManifestUnknown, NameUnknown, NotFound, Other, Toomanyrequests, Unauthorized,
        };
        let text = refusal.to_string();
        match (refusal.code, refusal.status) {
            (_, 408 | 500..) => Self::Server(refusal),
            (Some(BlobUnknown | ManifestUnknown | NameUnknown | NotFound), _) | (None | Some(Other), 404) => {
                Self::NotFound(text)
            }
            (Some(Denied | Unauthorized), _) | (None | Some(Other), 403) => Self::Denied,
            (Some(Toomanyrequests), _) | (None | Some(Other), 429) => Self::RateLimited(refusal),
            _ => Self::Unexpected(text),
        }
    }
}

/// A failed request to a registry. No message has a URL, because that of a redirect can be signed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("failed to connect to {route}: {because}")]
    Connect { route: String, cause: Cause, because: String },
    #[error("the connection failed: {0}")]
    Interrupted(String),
    #[error("authentication is required")]
    LoginMissing,
    #[error("the login of {0:?} was rejected")]
    LoginRejected(String),
    #[error("the token server refused: {reason}")]
    TokenRefused { has_login: bool, reason: String },
    #[error("access is denied, or the repository does not exist")]
    Denied,
    #[error("not found: {0}")]
    NotFound(String),
    #[error("the rate limit is exceeded: {0}; wait, add a pull secret, or use a mirror")]
    RateLimited(Refusal),
    #[error("the server failed: {0}")]
    Server(Refusal),
    #[error("the token server failed: {0}")]
    TokenServer(Refusal),
    #[error("the response is too large: the limit for a manifest, a token or an error is {MAX_DOCUMENT_SIZE} bytes")]
    Oversized,
    #[error("unexpected response: {0}")]
    Unexpected(String),
    #[error("the URL of the registry, its token server or a redirect is not a valid HTTP URL")]
    InvalidUrl,
    #[error("refused to connect: {0}; {UNRESTRICTED_HINT}")]
    Forbidden(LocalAddress),
    #[error(
        "the token server returned no registry token, and may be a private service, because it is on loopback or \
         has no verified certificate; {UNRESTRICTED_HINT}"
    )]
    PrivateToken,
    #[error(
        "the registry names a server that is on loopback or has no verified certificate, and that points to yet \
         another server; {UNRESTRICTED_HINT}"
    )]
    PrivateRedirect,
    #[error("the download is no longer needed")]
    Cancelled,
}

impl RequestError {
    /// Converts an error of the lookup, the address policy, the connection or its handshake. `route`
    /// names the host and the proxy.
    pub(crate) fn from_connect(route: String, error: io::Error) -> Self {
        match error.downcast::<LocalAddress>() {
            Ok(denial) => Self::Forbidden(denial),
            Err(error) => {
                let (cause, because) = tls::handshake_failure(&error).unwrap_or((Cause::Unreachable, chain(&error)));
                Self::Connect { route, cause, because }
            }
        }
    }

    /// Converts an error in the head or the body of a response. Those of hyper quote neither.
    pub(crate) fn from_exchange(error: &hyper::Error) -> Self {
        Self::Interrupted(chain(error))
    }

    pub(crate) fn stalled(limit: Duration) -> Self {
        Self::Interrupted(format!("timed out after {} s without data", limit.as_secs()))
    }

    pub(crate) const fn cause(&self) -> Cause {
        match self {
            Self::Connect { cause, .. } => *cause,
            Self::Interrupted(_) => Cause::Unreachable,
            Self::LoginMissing | Self::TokenRefused { has_login: false, .. } => Cause::LoginMissing,
            Self::LoginRejected(_) | Self::TokenRefused { has_login: true, .. } => Cause::LoginRejected,
            Self::Denied => Cause::AccessDenied,
            Self::NotFound(_) => Cause::NotFound,
            _ => Cause::Other,
        }
    }

    /// Returns the pause that the server has asked for.
    pub(crate) const fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::RateLimited(refusal) | Self::Server(refusal) | Self::TokenServer(refusal) => refusal.retry_after,
            _ => None,
        }
    }

    /// Returns whether a server has answered, and is likely to answer better soon. A rate limit that names no
    /// time may be one for each second, as that of ECR Public is.
    pub(crate) const fn is_temporary(&self) -> bool {
        matches!(self, Self::Server(_) | Self::TokenServer(_) | Self::RateLimited(_))
    }

    /// Returns whether the request lacked valid authorization.
    pub(crate) const fn is_refusal(&self) -> bool {
        matches!(self.cause(), Cause::LoginMissing | Cause::LoginRejected | Cause::AccessDenied)
    }
}

/// A failed pull.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PullError {
    #[error("invalid image name")]
    Name(#[from] ImageNameError),
    #[error("failed to start the pull")]
    Start(#[source] io::Error),
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(transparent)]
    Certificates(#[from] CertificateError),
    #[error(transparent)]
    Login(#[from] LoginError),
    /// The URL is not repeated, because it can have a password.
    #[error("the daemon's `HTTPS_PROXY` and `HTTP_PROXY` must have the form http://HOST:PORT or https://HOST:PORT")]
    Proxy,
    #[error(transparent)]
    Manifest(#[from] RequestError),
    #[error("failed to download {digest}")]
    Blob { digest: String, source: RequestError },
    /// The parser's error is not repeated, because it can quote the response.
    #[error("failed to parse the manifest: check that the server is a registry")]
    NotAManifest,
    /// The actual digest is not repeated, because a short response can be guessed from it.
    #[error("expected content with digest {0}, but received other content: push the image again")]
    DigestMismatch(Digest),
    #[error(transparent)]
    Document(DocumentError),
    #[error(transparent)]
    Store(StoreError),
}

impl From<DocumentError> for PullError {
    fn from(error: DocumentError) -> Self {
        match error {
            DocumentError::Syntax { kind: "manifest", .. } => Self::NotAManifest,
            error => Self::Document(error),
        }
    }
}

impl From<StoreError> for PullError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::DigestMismatch { expected, .. } => Self::DigestMismatch(expected),
            error => Self::Store(error),
        }
    }
}

impl PullError {
    pub(crate) fn cause(&self) -> Cause {
        match self {
            Self::Manifest(error) => error.cause(),
            // The image exists, so a pod must not fall back to another one.
            Self::Blob { source: RequestError::NotFound(_), .. } => Cause::Other,
            Self::Blob { source, .. } => source.cause(),
            Self::Document(DocumentError::NoPlatform { .. } | DocumentError::OperatingSystem(_)) => Cause::NoPlatform,
            Self::Store(error) if error.is_disk_full() => Cause::DiskFull,
            Self::Store(StoreError::Io { .. } | StoreError::Damaged(_) | StoreError::LayerCollision(_)) => Cause::Store,
            _ => Cause::Other,
        }
    }

    /// Returns whether the same server may answer differently to another login. Some hide a private
    /// repository as missing, and rate limits are per user.
    pub(crate) const fn depends_on_login(&self) -> bool {
        match self {
            Self::Manifest(RequestError::NotFound(_) | RequestError::RateLimited(_) | RequestError::Unexpected(_)) => {
                true
            }
            Self::Manifest(error) => error.is_refusal(),
            Self::Login(_) => true,
            _ => false,
        }
    }
}

impl From<PullError> for Failure {
    fn from(error: PullError) -> Self {
        Self { cause: error.cause(), message: chain(&error) }
    }
}
