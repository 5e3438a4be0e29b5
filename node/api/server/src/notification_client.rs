//! The HTTP client that delivers a notification or a heartbeat.
//!
//! It follows no redirect, which would pass the credentials on, and never reads a response's body,
//! which may repeat the URL.
//!
//! Invariant: no error contains any part of the receiver's URL or token.

use std::{io, pin::Pin, time::Duration};

use bytes::Bytes;
use data_encoding::BASE64;
use futures_util::future::BoxFuture;
use http_body_util::Full;
use hyper::{
    Method, Request, StatusCode,
    header::{AUTHORIZATION, HOST, RETRY_AFTER, USER_AGENT},
};
use percent_encoding::percent_decode_str;
use quorate_http::{forward_proxy, http1};
use quorate_proto::error::chain;
use thiserror::Error;
use url::{Position, Url};

use crate::{
    backend::{ClusterBackend, Connection, Destination, Security},
    notification_settings::{Receiver, ReceiverError, has_user_info},
};

/// Maximum time in which a receiver must answer a request, including the connection.
/// Manual: limits/notifications
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The contents of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Payload {
    /// The headers that depend on the format, such as the content type.
    pub headers: Vec<(&'static str, String)>,
    /// The body of a POST. Without one, the request is a GET.
    pub body: Option<String>,
}

/// The reason why a receiver has not confirmed a request.
#[derive(Debug, Error)]
pub enum DeliveryError {
    /// The settings are invalid.
    #[error(transparent)]
    Settings(#[from] ReceiverError),
    /// The URL or a header has a character that HTTP does not allow.
    #[error("failed to build the request")]
    Request(#[from] hyper::http::Error),
    /// There is no connection. The cause is text, from which the host's name was removed.
    #[error("failed to connect: {0}")]
    Connect(String),
    /// The connection broke, or the response is not HTTP.
    #[error("{0}")]
    Exchange(String),
    /// The receiver did not respond in time.
    #[error("it did not respond within {} s", REQUEST_TIMEOUT.as_secs())]
    Timeout,
    /// The receiver responded with a status other than a success.
    #[error("it responded with status {status}")]
    Status {
        /// The status.
        status: StatusCode,
        /// The delay that the receiver asked for.
        retry_after: Option<Duration>,
    },
}

/// Sends `payload` to a receiver.
///
/// # Errors
/// Fails unless the receiver responds with a success in time.
pub fn deliver<'a>(
    backend: &'a dyn ClusterBackend,
    receiver: &'a Receiver,
    payload: Payload,
) -> BoxFuture<'a, Result<(), DeliveryError>> {
    Box::pin(async move {
        let exchange = exchange(backend, receiver, payload);
        tokio::time::timeout(REQUEST_TIMEOUT, exchange).await.map_err(|_| DeliveryError::Timeout)?
    })
}

async fn exchange(backend: &dyn ClusterBackend, receiver: &Receiver, payload: Payload) -> Result<(), DeliveryError> {
    let url = receiver.parsed_url()?;
    let mut request = request(receiver, &url, payload)?;
    let destination = destination(receiver, &url);
    // A certificate error names the host, which is the secret part of some services' URLs.
    let failed = |error: io::Error| DeliveryError::Connect(without_host(&chain(&error), &destination.host));
    let proxy = if url.scheme() == "http" { backend.http_proxy(&url).await.map_err(failed)? } else { None };
    let connection: Pin<Box<dyn Connection>> = match proxy {
        Some(proxy) => {
            forward_proxy::to_absolute_form(&mut request, &proxy)?;
            Box::pin(forward_proxy::connect(&proxy).await.map_err(|error| failed(error.into()))?)
        }
        None => backend.dial(&destination).await.map_err(failed)?,
    };
    let response = http1::send(connection, request).await.map_err(|error| DeliveryError::Exchange(chain(&error)))?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let header = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    let retry_after = header.and_then(|seconds| seconds.parse().ok()).map(Duration::from_secs);
    Err(DeliveryError::Status { status, retry_after })
}

/// Hides the quotations of a host. TLS errors put names in quotes, and a short name such as `n` must
/// not be replaced inside words.
fn without_host(message: &str, host: &str) -> String {
    message.replace(&format!("\"{host}\""), "(hidden)")
}

fn destination(receiver: &Receiver, url: &Url) -> Destination {
    let security = if url.scheme() == "https" {
        Security::Verified(Bytes::from(receiver.ca.clone().unwrap_or_default()))
    } else {
        Security::None
    };
    Destination::from_url(url, security)
}

fn request(receiver: &Receiver, url: &Url, payload: Payload) -> Result<Request<Full<Bytes>>, DeliveryError> {
    let mut request = Request::builder()
        .uri(&url[Position::BeforePath..Position::AfterQuery])
        .header(HOST, &url[Position::BeforeHost..Position::AfterPort]);
    if payload.headers.iter().all(|(name, _)| USER_AGENT != *name) {
        request = request.header(USER_AGENT, "quorate");
    }
    if let Some(token) = &receiver.token {
        request = request.header(AUTHORIZATION, format!("Bearer {token}"));
    } else if has_user_info(url) {
        let user = percent_decode_str(url.username()).decode_utf8_lossy();
        let password = percent_decode_str(url.password().unwrap_or_default()).decode_utf8_lossy();
        let credentials = BASE64.encode(format!("{user}:{password}").as_bytes());
        request = request.header(AUTHORIZATION, format!("Basic {credentials}"));
    }
    for (name, value) in payload.headers {
        request = request.header(name, value);
    }
    let method = if payload.body.is_some() { Method::POST } else { Method::GET };
    Ok(request.method(method).body(Full::new(payload.body.map_or_else(Bytes::new, Bytes::from)))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notification_settings::Format;

    #[test]
    fn credentials_of_a_url_become_basic_authentication() {
        let receiver = Receiver::new(Format::Heartbeat, "http://ada:a+b%40&=c@[::1]:8080/ping?a=1#part".to_owned());
        let url = receiver.parsed_url().unwrap();
        let request = request(&receiver, &url, Payload { headers: Vec::new(), body: None }).unwrap();
        assert_eq!(request.method(), Method::GET);
        assert_eq!(request.uri(), "/ping?a=1");
        assert_eq!(request.headers()[HOST], "[::1]:8080");
        assert_eq!(request.headers()[AUTHORIZATION], format!("Basic {}", BASE64.encode(b"ada:a+b@&=c")));
        let expected = Destination {
            host: "::1".to_owned(),
            port: 8080,
            server_name: "::1".to_owned(),
            security: Security::None,
            is_chosen_by_tenant: false,
        };
        assert_eq!(destination(&receiver, &url), expected);
    }

    #[test]
    fn https_is_verified_against_the_bundle_or_the_trusted_roots() {
        let mut receiver = Receiver::new(Format::Json, "https://hooks.test/a".to_owned());
        let url = receiver.parsed_url().unwrap();
        assert_eq!(destination(&receiver, &url).security, Security::Verified(Bytes::new()));
        receiver.ca = Some("PEM".to_owned());
        assert_eq!(destination(&receiver, &url).security, Security::Verified(Bytes::from_static(b"PEM")));
    }

    #[test]
    fn certificate_error_does_not_name_the_host() {
        assert_eq!(without_host("not valid for name \"n\"", "n"), "not valid for name (hidden)");
    }
}
