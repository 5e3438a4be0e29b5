//! API requests to another node that have one response and a deadline.

use std::time::Duration;

use quorate_proto::{
    codec::cap,
    error::ApiError,
    ids::NodeId,
    rpc::{Request, Response, cluster_status::ClusterHealth},
};
use thiserror::Error;

use crate::transport::{self, LinkError, PeerTransport, StreamHeader};

/// The reason why a request to another node gave no result.
#[derive(Debug, Error)]
pub enum CallError {
    /// The node has not responded in this time.
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
    /// The stream has failed.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The node has responded with an error.
    #[error("{}", .0.because)]
    Refused(ApiError),
    /// The response is that of another request.
    #[error("unexpected response")]
    UnexpectedResponse,
    /// The response cannot be parsed.
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
}

/// Sends a request, and returns any response other than `Response::Error`.
pub async fn call(
    links: &dyn PeerTransport,
    to: NodeId,
    request: &Request,
    timeout: Duration,
) -> Result<Response, CallError> {
    let exchange = transport::call(links, to, StreamHeader::ApiRequest, request, cap::API);
    let Ok(response) = tokio::time::timeout(timeout, exchange).await else {
        return Err(CallError::Timeout(timeout));
    };
    match response? {
        Response::Error(error) => Err(CallError::Refused(error)),
        response => Ok(response),
    }
}

/// Requests a node's cluster health summary. With `forwarded`, that node asks no other.
pub async fn overview(
    links: &dyn PeerTransport,
    to: NodeId,
    forwarded: bool,
    timeout: Duration,
) -> Result<ClusterHealth, CallError> {
    match call(links, to, &Request::Overview { forwarded }, timeout).await? {
        Response::Overview(document) => Ok(serde_json::from_slice(&document.0)?),
        _ => Err(CallError::UnexpectedResponse),
    }
}
