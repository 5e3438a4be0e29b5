//! The webhook client, shared by admission and conversion: posts a JSON review and reads the answer.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Request, StatusCode,
    header::{ACCEPT, CONTENT_TYPE, HOST},
};
use quorate_http::http1::{self, FetchError, Limits};
use quorate_manifest::manifest::{self, ManifestError};
use quorate_objects::{k8s::ByteString, snapshot::Snapshot};
use quorate_offload::offload;
use serde::Deserialize;
use serde_json::Value;
use thiserror::Error;
use url::Url;

use crate::{
    backend::{ClusterBackend, Destination, Security},
    egress::{self, EgressError, ServiceReference},
    errors::{FieldError, truncate},
};

/// Maximum size of an admission webhook's response.
/// Manual: limits/api; unit: bytes
const MAX_RESPONSE: usize = 8 << 20;

const JSON: &str = "application/json";
const YAML: &[u8] = b"application/yaml";

/// The location of a webhook: Kubernetes' `WebhookClientConfig`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ClientConfig {
    url: Option<String>,
    service: Option<ServiceReference>,
    ca_bundle: Option<ByteString>,
}

/// The reason why a webhook's URL is invalid. The message follows the field's path.
#[derive(Debug, Error)]
pub(crate) enum UrlError {
    #[error("must have the form `https://host[:port][/path]`")]
    NotHttps,
    #[error("must not have a user, a query or a fragment")]
    ExtraComponent,
}

/// The reason why a webhook gave no usable answer.
#[derive(Debug, Error)]
pub(crate) enum WebhookError {
    #[error("its URL {0}")]
    Url(UrlError),
    #[error("its path or host is not valid in a request")]
    Request(#[from] hyper::http::Error),
    #[error(transparent)]
    Egress(#[from] EgressError),
    /// Clients match on the text before the time, which is that of Kubernetes.
    #[error("Post \"{url}\": context deadline exceeded: it did not respond within {} s", timeout.as_secs())]
    Timeout { url: String, timeout: Duration },
    #[error("it responded with status {status}: {body}")]
    Status { status: StatusCode, body: String },
    #[error("its response exceeds the limit of {MAX_RESPONSE} bytes (8 MiB)")]
    TooLarge,
    #[error("its response is malformed")]
    Malformed(#[from] serde_json::Error),
    #[error("its response is malformed")]
    MalformedYaml(#[source] Box<ManifestError>),
}

impl ClientConfig {
    /// Posts `review` to the webhook and returns the JSON of its response.
    pub(crate) async fn call(
        &self,
        backend: &dyn ClusterBackend,
        snapshot: &Snapshot,
        review: &Value,
        timeout: Duration,
    ) -> Result<Value, WebhookError> {
        let (destination, path) = self.resolve(snapshot)?;
        let path = format!("{path}?timeout={}s", timeout.as_secs());
        let request = Request::post(&path)
            .header(HOST, destination.authority())
            .header(CONTENT_TYPE, JSON)
            .header(ACCEPT, JSON)
            .body(Full::new(Bytes::from(review.to_string())))?;
        let limits = Limits { timeout, max_body_bytes: MAX_RESPONSE };
        let response = http1::fetch(egress::connect(backend, &destination), request, limits).await;
        let response = response.map_err(|error| match error {
            FetchError::Connect(error) => WebhookError::Egress(error),
            FetchError::Exchange(error) => WebhookError::Egress(error.into()),
            FetchError::Timeout => {
                WebhookError::Timeout { url: format!("https://{}{path}", destination.authority()), timeout }
            }
            FetchError::TooLarge => WebhookError::TooLarge,
        })?;
        let (head, body) = response.into_parts();
        if !head.status.is_success() {
            let body = truncate(String::from_utf8_lossy(&body).trim());
            return Err(WebhookError::Status { status: head.status, body });
        }
        let is_yaml = head.headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(YAML));
        parse_body(&body, is_yaml)
    }

    /// Validates the configuration, which is the field at `path`.
    pub(crate) fn validate(&self, path: &str, errors: &mut Vec<FieldError>) {
        match (&self.url, &self.service) {
            (Some(url), None) => {
                if let Err(error) = parse_url(url) {
                    errors.push(FieldError::invalid(&format!("{path}.url"), error));
                }
            }
            (None, Some(service)) => {
                let path = format!("{path}.service");
                if service.namespace.is_empty() || service.name.is_empty() {
                    errors.push(FieldError::required(&path, "must have a `namespace` and a `name`"));
                }
                if service.port == Some(0) {
                    errors.push(FieldError::invalid(&format!("{path}.port"), "must be between 1 and 65535"));
                }
                if service.path.as_ref().is_some_and(|path| !path.is_empty() && !path.starts_with('/')) {
                    errors.push(FieldError::invalid(&format!("{path}.path"), "must start with `/`"));
                }
            }
            _ => errors.push(FieldError::required(path, "must specify exactly one of `url`, `service`")),
        }
    }

    fn resolve(&self, snapshot: &Snapshot) -> Result<(Destination, String), WebhookError> {
        let security = Security::Verified(self.ca_bundle.clone().unwrap_or_default().0.into());
        if let Some(service) = &self.service {
            let path = service.path.as_deref().filter(|path| !path.is_empty()).unwrap_or("/");
            return Ok((Destination::service(snapshot, service, security)?, path.to_owned()));
        }
        let url = parse_url(self.url.as_deref().unwrap_or_default()).map_err(WebhookError::Url)?;
        Ok((Destination::from_url(&url, security), url.path().to_owned()))
    }
}

/// Parses a response. Any type but YAML is read as JSON, because a Go server that sets no type sends
/// `text/plain`.
fn parse_body(body: &[u8], is_yaml: bool) -> Result<Value, WebhookError> {
    if !is_yaml {
        return Ok(serde_json::from_slice(body)?);
    }
    let parsed = offload(|| manifest::parse_value(&String::from_utf8_lossy(body), "the response"));
    parsed.map_err(|error| WebhookError::MalformedYaml(Box::new(error)))
}

fn parse_url(text: &str) -> Result<Url, UrlError> {
    let url = Url::parse(text).ok().filter(|url| url.scheme() == "https");
    let url = url.ok_or(UrlError::NotHttps)?;
    if !url.username().is_empty() || url.password().is_some() || url.query().is_some() || url.fragment().is_some() {
        return Err(UrlError::ExtraComponent);
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn response_is_yaml_only_if_its_type_says_so() {
        let body = b"response:\n  allowed: true\n";
        assert_eq!(parse_body(body, true).unwrap(), json!({"response": {"allowed": true}}));
        assert!(matches!(parse_body(body, false), Err(WebhookError::Malformed(_))));
    }
}
