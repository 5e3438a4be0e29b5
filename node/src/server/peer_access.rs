//! The streams and requests that a node of each role may send to a member (pure).
//!
//! Invariant: only members read objects through the API, or act on behalf of users.

use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{Request, cluster::NodeRole, image::ImageRequest},
};

use crate::peer::StreamHeader;

/// Returns whether a node may open a stream.
pub(super) fn may_open(role: NodeRole, header: StreamHeader) -> bool {
    match header {
        StreamHeader::ApiRequest
        | StreamHeader::AddressLookup
        | StreamHeader::QuicClient
        | StreamHeader::HttpsClient => true,
        StreamHeader::RaftCall | StreamHeader::RaftPipe => role != NodeRole::Worker,
        StreamHeader::Tunnel | StreamHeader::Withdrawal | StreamHeader::Image => role != NodeRole::Witness,
        StreamHeader::WorkerSync | StreamHeader::PodToken => role == NodeRole::Worker,
        StreamHeader::Report | StreamHeader::WorkerHeartbeats => role == NodeRole::Member,
    }
}

/// Checks that a node may send a request. The API server then checks that a report concerns only
/// that node and its pods.
pub(super) fn check_request(role: NodeRole, request: &Request) -> Result<(), ApiError> {
    let is_for_all = matches!(
        request,
        Request::Heartbeat { .. }
            | Request::Report { .. }
            | Request::Status
            | Request::Endpoints
            | Request::Overview { .. }
            | Request::Image(ImageRequest::List)
    );
    if is_for_all || role == NodeRole::Member {
        return Ok(());
    }
    Err(ApiError::new(
        Reason::Forbidden,
        format!("request from a {role} is forbidden"),
        "it may only report its own status",
    ))
}
