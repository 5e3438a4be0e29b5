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
const REPOSITORY_TIMEOUT: Duration = Duration::from_hours(24);

const UPGRADE_HINT: &str = "check the versions in `quorate nodes`, and upgrade all nodes";

/// Returns whether a member runs restic before it responds.
pub(crate) const fn opens_repository(request: &VolumeRequest) -> bool {
    matches!(
        request,
        VolumeRequest::Snapshots { .. }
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

/// Returns whether only a node with `Capability::VerifiedBackups` can decode a request.
const fn needs_verified_backups(request: &VolumeRequest) -> bool {
    matches!(
        request,
        VolumeRequest::SetFullSchedule { .. }
            | VolumeRequest::ResetTarget { .. }
            | VolumeRequest::Verify { .. }
            | VolumeRequest::DeleteBackup { .. }
            | VolumeRequest::RestoreObjects { .. }
            | VolumeRequest::Start {
                intent: Intent::Undo { .. } | Intent::TestRestore { .. } | Intent::RestoreOn { .. },
                ..
            }
    )
}

/// Sends a request, and decodes the JSON of its response.
///
/// # Errors
/// Returns the server's error. A node that does not know the request is reported under `what`.
pub async fn request<T: DeserializeOwned>(client: &Client, request: VolumeRequest, what: &str) -> Result<T, ApiError> {
    let timeout = if opens_repository(&request) { REPOSITORY_TIMEOUT } else { Duration::ZERO };
    let client = client.with_minimum_timeout(timeout);
    match Box::pin(client.request(Request::Volume(request.clone()))).await {
        Ok(Response::Volume(document)) => serde_json::from_slice(&document.0).map_err(|error| {
            ApiError::new(Reason::Internal, what, format!("failed to decode the response: {error}"))
                .hint(VERSION_SKEW_HINT)
        }),
        Ok(response) => Err(unexpected(&request, &response)),
        // A node that can decode these requests refuses them with other reasons.
        Err(error) if error.reason == Reason::BadRequest && needs_verified_backups(&request) => {
            let because = "the node runs a release before 0.4, which does not know this request";
            Err(ApiError::new(Reason::BadRequest, what, because).hint(UPGRADE_HINT))
        }
        Err(error) if error.reason == Reason::BadRequest && is_older_node(&client).await => {
            let because = "the node runs a release before 0.3, which has no volume operations";
            Err(ApiError::new(Reason::BadRequest, what, because).hint(UPGRADE_HINT))
        }
        Err(error) => Err(error),
    }
}

/// Returns whether the node rejects a request that has no arguments, and thus cannot decode any.
async fn is_older_node(client: &Client) -> bool {
    let probed = Box::pin(client.request(Request::Volume(VolumeRequest::Target))).await;
    probed.is_err_and(|error| error.reason == Reason::BadRequest)
}
