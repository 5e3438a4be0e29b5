//! The streams and requests that a node of each role may send to a member, and what it may read (pure).
//!
//! Invariant: only members read objects through the API, or act on behalf of users.

use quorate_peer::StreamHeader;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Document,
    rpc::{Request, Response, cluster::NodeRole, cluster_status::ClusterHealth, image::ImageRequest},
};

/// Returns whether a node may open a stream.
pub(super) fn may_open(role: NodeRole, header: StreamHeader) -> bool {
    match header {
        StreamHeader::ApiRequest
        | StreamHeader::AddressLookup
        | StreamHeader::Clock
        | StreamHeader::QuicClient
        | StreamHeader::HttpsClient
        | StreamHeader::Upgrade => true,
        StreamHeader::RaftCall | StreamHeader::RaftPipe => role != NodeRole::Worker,
        StreamHeader::Tunnel
        | StreamHeader::Withdrawal
        | StreamHeader::Image
        | StreamHeader::VolumeTransfer
        | StreamHeader::Standby
        | StreamHeader::Lease
        | StreamHeader::SelfTest => role != NodeRole::Witness,
        StreamHeader::WorkerSync | StreamHeader::PodToken | StreamHeader::VolumeCall => role == NodeRole::Worker,
        StreamHeader::KubeletClient => role != NodeRole::Member,
        StreamHeader::Report | StreamHeader::WorkerHeartbeats => role == NodeRole::Member,
    }
}

/// Checks that a node may send a request. The API server then checks that a report concerns only
/// that node and its pods.
pub(super) fn check_request(role: NodeRole, request: &Request) -> Result<(), ApiError> {
    let is_allowed = match request {
        Request::Heartbeat { .. } | Request::Report { .. } | Request::Status | Request::Overview { .. } => true,
        // An agent asks which other nodes hold an image before it removes its own copy.
        Request::Image(ImageRequest::List) => role != NodeRole::Witness,
        _ => role == NodeRole::Member,
    };
    if is_allowed {
        return Ok(());
    }
    Err(ApiError::new(
        Reason::Forbidden,
        format!("request from a {role} is forbidden"),
        "it may only report its own status",
    )
    .hint("connect to a member; a node that has just left the cluster is no longer one"))
}

/// Removes from a response what a node may not read. `role` is `None` for a user.
///
/// Root on a worker or a witness can run `quorate status`, but is no administrator. The errors of other
/// nodes' tasks can name objects and paths that it cannot otherwise see.
pub(super) fn redact(role: Option<NodeRole>, response: Response) -> Response {
    match (role, response) {
        (Some(NodeRole::Worker | NodeRole::Witness), Response::Overview(document)) => match without_tasks(&document) {
            Ok(redacted) => Response::Overview(redacted),
            Err(error) => Response::Error(ApiError::new(
                Reason::Internal,
                "failed to encode the cluster status",
                error.to_string(),
            )),
        },
        (_, response) => response,
    }
}

fn without_tasks(overview: &Document) -> Result<Document, serde_json::Error> {
    let mut health: ClusterHealth = serde_json::from_slice(&overview.0)?;
    health.tasks.clear();
    Ok(Document(serde_json::to_vec(&health)?.into()))
}
