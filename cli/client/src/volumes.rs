//! Requests about volumes, their operations and their backups.

use std::time::Duration;

use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        Request, Response,
        volume::{Intent, VolumeRequest},
    },
};
use serde::de::DeserializeOwned;

use crate::client::{Client, VERSION_SKEW_HINT, unexpected};

/// Minimum timeout of a request for which a member opens a backup repository, which may be far away. The member
/// fails such a request when it makes no progress, and the connection fails with the member.
pub const REPOSITORY_TIMEOUT: Duration = Duration::from_hours(24);

/// Returns whether a member runs restic before it responds.
pub(crate) const fn opens_repository(request: &VolumeRequest) -> bool {
    matches!(
        request,
        VolumeRequest::Snapshots { .. }
            | VolumeRequest::ReadBackup(_)
            | VolumeRequest::SetTarget { target: Some(_), .. }
            | VolumeRequest::ResetTarget { .. }
            | VolumeRequest::RestoreObjects { .. }
            | VolumeRequest::RestoreProject { .. }
            | VolumeRequest::Start {
                intent: Intent::Restore { .. } | Intent::RestoreOn { .. } | Intent::TestRestore { .. },
                ..
            }
    )
}

/// Sends a request, and decodes the JSON of its response.
///
/// # Errors
/// Returns the server's error. A response that cannot be decoded is reported under `what`.
pub async fn request<T: DeserializeOwned>(client: &Client, request: VolumeRequest, what: &str) -> Result<T, ApiError> {
    let timeout = if opens_repository(&request) { REPOSITORY_TIMEOUT } else { Duration::ZERO };
    let client = client.with_minimum_timeout(timeout);
    match Box::pin(client.request(Request::Volume(request.clone()))).await? {
        Response::Volume(document) => serde_json::from_slice(&document.0).map_err(|error| {
            ApiError::new(Reason::Internal, what, format!("failed to decode the response: {error}"))
                .hint(VERSION_SKEW_HINT)
        }),
        response => Err(unexpected(&request, &response)),
    }
}
