//! Scoping of the IDs that QUIC clients choose (pure).
//!
//! The store has one deduplication table for all users, nodes and controllers. An ID from a client is
//! therefore replaced by a digest of the user and the whole request. Every member computes the same
//! digest, so a retry is recognized anywhere.
//!
//! Invariant: two requests share an ID only if the same user sent the same request twice.

use quorate_proto::{
    codec,
    error::{ApiError, Reason},
    ids::RequestId,
    kv::txn::Command,
    rpc::{
        Request,
        cluster::ClusterRequest,
        image::{ImageAction, ImageRequest},
        kv::KvRequest,
        project::{ProjectAction, ProjectRequest},
        user::UserRequest,
        volume::VolumeRequest,
    },
};
use ring::digest::{Context, SHA256};

use crate::backend::{Caller, UserInfo};

/// Replaces the IDs in a request with ones that no other user or request can have.
pub(super) fn scope_ids(request: &mut Request, caller: &Caller) -> Result<(), ApiError> {
    // All chunks of an upload share its ID, so that ID cannot depend on their contents.
    if let Request::Image(
        ImageRequest::Upload { upload, .. }
        | ImageRequest::Load { upload, .. }
        | ImageRequest::InNamespace {
            action: ImageAction::Upload { upload, .. } | ImageAction::Load { upload, .. }, ..
        },
    ) = request
    {
        *upload = digest(&caller.user(), &upload.0.to_be_bytes());
    }
    if request_id(request).is_none() {
        return Ok(());
    }
    // The request has passed the transport's size limit.
    let encoded = codec::encode(&*request, usize::MAX)
        .map_err(|error| ApiError::new(Reason::Internal, "failed to identify the request", error.to_string()))?;
    if let Some(id) = request_id(request) {
        *id = digest(&caller.user(), &encoded);
    }
    Ok(())
}

fn digest(user: &UserInfo, content: &[u8]) -> RequestId {
    let mut hash = Context::new(&SHA256);
    for part in [user.username.as_bytes(), user.uid.as_bytes(), content] {
        // The length keeps the end of one part from passing for the start of the next.
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    RequestId(hash.finish().as_ref().first_chunk().map_or(0, |bytes| u128::from_be_bytes(*bytes)))
}

/// Returns the ID under which a request is proposed. There is no wildcard arm, so a new request
/// cannot be forgotten.
fn request_id(request: &mut Request) -> Option<&mut RequestId> {
    match request {
        Request::Apply { request, .. }
        | Request::Create { request, .. }
        | Request::Replace { request, .. }
        | Request::Patch { request, .. }
        | Request::Delete { request, .. }
        | Request::Evict { request, .. }
        | Request::Scale { request, .. }
        | Request::Leave { request, .. }
        | Request::CreateToken { request, .. }
        | Request::RevokeToken { request, .. }
        | Request::Cluster(ClusterRequest::CreateWorkerToken { request, .. })
        | Request::User(UserRequest::Revoke { request, .. })
        | Request::Image(ImageRequest::Load { request, .. } | ImageRequest::Remove { request, .. })
        | Request::Volume(
            VolumeRequest::Start { request, .. }
            | VolumeRequest::Cancel { request, .. }
            | VolumeRequest::SetTarget { request, .. }
            | VolumeRequest::SetSchedule { request, .. }
            | VolumeRequest::Promote { request, .. }
            | VolumeRequest::SetFullSchedule { request, .. }
            | VolumeRequest::SetTimeOfDay { request, .. }
            | VolumeRequest::ResetTarget { request }
            | VolumeRequest::Verify { request, .. }
            | VolumeRequest::DeleteBackup { request, .. }
            | VolumeRequest::BackUpSite { request },
        )
        | Request::Store(KvRequest::Execute(
            Command::Apply { request, .. }
            | Command::Conditional { request, .. }
            | Command::Compact { request, .. }
            | Command::Grant { request, .. }
            | Command::Revoke { request, .. }
            | Command::Checkpoint { request, .. },
        )) => Some(request),
        Request::Image(ImageRequest::InNamespace { action, .. }) => match action {
            ImageAction::Load { request, .. }
            | ImageAction::Remove { request, .. }
            | ImageAction::Retain { request, .. } => Some(request),
            ImageAction::Upload { .. }
            | ImageAction::List
            | ImageAction::Find(_)
            | ImageAction::ResolveOn { .. }
            | ImageAction::CountLayers(_) => None,
        },
        Request::Project(ProjectRequest { action: ProjectAction::Start(start), .. }) => Some(&mut start.request),
        Request::Write(write) => Some(&mut write.request),
        Request::User(UserRequest::Add(user)) => Some(&mut user.request),
        // The server proposes these under IDs of its own.
        Request::Report { .. }
        | Request::Delegate(_)
        | Request::Volume(VolumeRequest::RestoreObjects { .. } | VolumeRequest::RestoreProject { .. })
        | Request::Cluster(
            ClusterRequest::Promote(_)
            | ClusterRequest::Demote(_)
            | ClusterRequest::RotateAuthority { .. }
            | ClusterRequest::RotateDataKey
            | ClusterRequest::DecryptSecrets
            | ClusterRequest::EncryptSecrets
            | ClusterRequest::Upgrade(_)
            | ClusterRequest::Unlock(_),
        ) => None,
        Request::Get { .. }
        | Request::List(_)
        | Request::ListPage { .. }
        | Request::Watch(_)
        | Request::WatchFrom { .. }
        | Request::Logs(_)
        | Request::LogsSince { .. }
        | Request::Status
        | Request::ListTokens
        | Request::Heartbeat { .. }
        | Request::Endpoints
        | Request::NodeSummary
        | Request::Summary
        | Request::Project(_)
        | Request::Overview { .. }
        | Request::Backup { .. }
        | Request::Connect(_)
        | Request::Usage { .. }
        | Request::UsageIn { .. }
        | Request::Reasons { .. }
        | Request::Problems { .. }
        | Request::NodeLoss { .. }
        | Request::SelfTest
        | Request::Certify { .. }
        | Request::User(UserRequest::List)
        | Request::Volume(
            VolumeRequest::List { .. }
            | VolumeRequest::Operations { .. }
            | VolumeRequest::Snapshots { .. }
            | VolumeRequest::ReadBackup(_)
            | VolumeRequest::Target
            | VolumeRequest::Nodes
            | VolumeRequest::Standbys { .. }
            | VolumeRequest::Writers { .. },
        )
        | Request::Image(
            ImageRequest::Upload { .. } | ImageRequest::Fetch { .. } | ImageRequest::List | ImageRequest::Resolve(_),
        )
        | Request::Store(
            KvRequest::Query { .. }
            | KvRequest::Watch(_)
            | KvRequest::KeepAlive(_)
            | KvRequest::TimeToLive(_)
            | KvRequest::Leases,
        ) => None,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_proto::kv::txn::Txn;

    use super::*;

    fn scoped(user: &str, mut request: Request) -> Request {
        scope_ids(&mut request, &Caller::local(user)).unwrap();
        request
    }

    fn revoke(token: &str) -> Request {
        Request::RevokeToken { request: RequestId(1), id: token.to_owned() }
    }

    #[test]
    fn id_is_shared_only_by_the_same_request_of_the_same_user() {
        let id = |user: &str, request: Request| *request_id(&mut scoped(user, request)).unwrap();
        let put = Request::Store(KvRequest::Execute(Command::Apply { request: RequestId(1), txn: Txn::new() }));
        let first = id("ada", revoke("a"));
        assert_eq!(id("ada", revoke("a")), first);
        for other in [RequestId(1), id("bob", revoke("a")), id("ada", revoke("b")), id("ada", put)] {
            assert_ne!(other, first);
        }
    }

    #[test]
    fn upload_id_depends_on_the_user_but_not_on_the_chunk() {
        let upload = RequestId(1);
        let id = |user: &str, request: ImageRequest| match scoped(user, Request::Image(request)) {
            Request::Image(ImageRequest::Upload { upload, .. } | ImageRequest::Load { upload, .. }) => upload,
            other => panic!("{other:?}"),
        };
        let chunk = |offset| ImageRequest::Upload { upload, offset, part: Bytes::new() };
        let first = id("ada", chunk(0));
        assert_eq!(id("ada", chunk(7)), first);
        assert_eq!(id("ada", ImageRequest::Load { request: RequestId(2), upload, size: 7 }), first);
        assert_ne!(id("bob", chunk(0)), first);
    }
}
