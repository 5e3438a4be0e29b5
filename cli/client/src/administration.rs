//! Requests for the cluster's status, and those that administer node roles, tokens and keys.

use std::time::Duration;

use quorate_proto::{
    error::ApiError,
    rpc::{ClusterStatus, Request, Response, cluster::ClusterRequest, cluster_status::ClusterHealth},
};

use crate::{
    client::{Client, unexpected},
    output::decode_json,
};

/// Starts an operation that continues in the cluster.
///
/// # Errors
/// Returns the server's error.
pub async fn start(client: &Client, operation: ClusterRequest) -> Result<(), ApiError> {
    match client.request(Request::Cluster(operation.clone())).await? {
        Response::Done => Ok(()),
        response => Err(unexpected(&operation, &response)),
    }
}

/// Requests the cluster's health summary.
///
/// # Errors
/// Fails if no node responds.
pub async fn health(client: &Client) -> Result<ClusterHealth, ApiError> {
    let request = Request::Overview { forwarded: false };
    match client.request(request.clone()).await? {
        Response::Overview(document) => decode_json(&document),
        response => Err(unexpected(&request, &response)),
    }
}

/// Requests the contacted node's local view of the cluster.
pub async fn fetch_status(client: &Client) -> Result<ClusterStatus, ApiError> {
    match client.request(Request::Status).await? {
        Response::Status(status) => Ok(status),
        response => Err(unexpected(&Request::Status, &response)),
    }
}

/// Requests the addresses at which the nodes serve clients.
pub async fn fetch_endpoints(client: &Client) -> Result<Vec<String>, ApiError> {
    match client.request(Request::Endpoints).await? {
        Response::Endpoints(endpoints) => Ok(endpoints),
        response => Err(unexpected(&Request::Endpoints, &response)),
    }
}

/// Creates a join token.
pub async fn create_token(client: &Client, lifetime: Duration, uses: u32) -> Result<String, ApiError> {
    let request = client.request_id();
    let request = Request::CreateToken { request, lifetime_seconds: lifetime.as_secs(), uses };
    match client.request(request.clone()).await? {
        Response::Token(token) => Ok(token),
        response => Err(unexpected(&request, &response)),
    }
}
