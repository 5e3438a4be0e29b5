//! Authorization rules (pure): RBAC for users, and fixed rules for nodes.
//!
//! Nodes can read, send heartbeats and report on what they run. Users can send all other requests,
//! if [`rbac`] allows them.
//!
//! Invariant: every request passes [`authorize`], one match without a wildcard arm, before it is
//! processed.

pub(crate) mod escalation;
pub(crate) mod guarded_writes;
pub(crate) mod rbac;
pub(crate) mod signers;

use quorate_objects::{
    kinds::{Access, Kind, PERSISTENTVOLUMES, PODS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::ClusterId,
    rpc::{Request, StatusUpdate, image::ImageRequest, kv::KvRequestError},
};

use crate::{
    backend::Caller,
    errors::{ErrorSubject, Verb, truncate},
};

/// Checks that this type of caller may send a request. `snapshot` is needed only for reports, to
/// check which pods are bound to the node.
pub(crate) fn authorize(
    caller: &Caller,
    request: &Request,
    snapshot: &Snapshot,
    cluster: ClusterId,
) -> Result<(), ApiError> {
    match request {
        Request::Get { .. }
        | Request::List(_)
        | Request::ListPage { .. }
        | Request::Watch(_)
        | Request::WatchFrom { .. }
        | Request::Logs(_)
        | Request::LogsSince { .. }
        | Request::Status
        | Request::Endpoints
        | Request::NodeSummary
        | Request::Summary
        | Request::Overview { .. }
        | Request::Usage { .. }
        | Request::Reasons { .. } => Ok(()),
        Request::Apply { .. }
        | Request::Create { .. }
        | Request::Replace { .. }
        | Request::Patch { .. }
        | Request::Delete { .. }
        | Request::Evict { .. }
        | Request::Scale { .. }
        | Request::Leave { .. }
        | Request::Write(_) => authorize_write(caller),
        Request::CreateToken { .. }
        | Request::ListTokens
        | Request::RevokeToken { .. }
        | Request::Backup { .. }
        | Request::User(_)
        | Request::Cluster(_)
        | Request::Problems { .. }
        | Request::NodeLoss { .. }
        | Request::SelfTest
        | Request::UsageIn { .. }
        | Request::Volume(_)
        | Request::Delegate(_)
        | Request::Project(_)
        | Request::Certify { .. } => only_users(caller),
        Request::Store(request) => {
            only_users(caller)?;
            request.check().map_err(|limit| match limit {
                KvRequestError::Progress(_) => {
                    ApiError::new(Reason::Invalid, "failed to start the watch", limit.to_string())
                }
                _ => forbidden(caller, limit.to_string()).hint("read and modify cluster objects by kind and name"),
            })
        }
        // A node may forward a user's connection to a pod, but never opens one on its own behalf.
        Request::Connect(connect) if connect.requested_by.is_some() => Ok(()),
        Request::Connect(_) => only_users(caller),
        Request::Image(request) => match request {
            // Nodes forward these on behalf of users.
            ImageRequest::Fetch { .. } | ImageRequest::List | ImageRequest::Resolve(_) => Ok(()),
            ImageRequest::Upload { .. }
            | ImageRequest::Load { .. }
            | ImageRequest::Remove { .. }
            | ImageRequest::InNamespace { .. } => only_users(caller),
        },
        Request::Heartbeat { .. } => only_nodes(caller),
        Request::Report { updates, .. } => {
            only_nodes(caller)?;
            updates.iter().try_for_each(|update| authorize_status_update(caller, update, snapshot, cluster))
        }
    }
}

/// Authorizes a write to an object. The pipeline then checks the kind with [`authorize_verb`].
pub(crate) fn authorize_write(caller: &Caller) -> Result<(), ApiError> {
    only_users(caller)
}

/// Checks whether users may apply `verb` to objects of `kind`.
pub(crate) fn authorize_verb(verb: Verb, kind: &Kind, subject: &ErrorSubject) -> Result<(), ApiError> {
    if kind.access == Access::Internal && !matches!(verb, Verb::Read | Verb::Connect) {
        return Err(subject.error(Reason::Forbidden, format!("{} are internal to the cluster", kind.plural)));
    }
    Ok(())
}

/// Returns the calling node's Node object, matched by ID and not by name.
pub(crate) fn caller_node<'a>(caller: &Caller, snapshot: &'a Snapshot, cluster: ClusterId) -> Option<&'a Object> {
    let Caller::Node { id, .. } = caller else { return None };
    let provider = format!("quorate://{cluster}/{id}");
    let node = snapshot.node_by_id(*id).map(|stored| &stored.object);
    node.filter(|node| node.as_node().spec().provider_id() == Some(&provider))
}

fn only_users(caller: &Caller) -> Result<(), ApiError> {
    match caller {
        Caller::User(_) => Ok(()),
        Caller::Node { .. } => Err(forbidden(caller, "nodes may only read and report status")),
    }
}

fn only_nodes(caller: &Caller) -> Result<(), ApiError> {
    match caller {
        Caller::User(_) => Err(forbidden(caller, "only nodes may send heartbeats and status reports")),
        Caller::Node { .. } => Ok(()),
    }
}

/// Checks that a node reports only on itself and on its own pods and volumes. An update for an
/// object that does not exist is allowed here and skipped later.
fn authorize_status_update(
    caller: &Caller,
    update: &StatusUpdate,
    snapshot: &Snapshot,
    cluster: ClusterId,
) -> Result<(), ApiError> {
    let own = caller_node(caller, snapshot, cluster).map(Object::name);
    let pod = |namespace: &str, name: &str, uid: &str| {
        let bound = snapshot
            .find(&PODS, Some(namespace), name)
            .filter(|stored| stored.object.uid() == uid)
            .map(|stored| stored.object.as_pod().node_name());
        match bound {
            Some(node) if node.is_none() || node != own => Err(forbidden(
                caller,
                format!("pod {}/{} is not bound to this node", truncate(namespace), truncate(name)),
            )),
            _ => Ok(()),
        }
    };
    match update {
        StatusUpdate::Pod { namespace, name, uid, .. }
        | StatusUpdate::PodTerminated { namespace, name, uid }
        | StatusUpdate::Image { namespace, name, uid, .. }
        | StatusUpdate::ImageReplaced { namespace, name, uid, .. } => pod(namespace, name, uid),
        StatusUpdate::Node { .. }
        | StatusUpdate::CsiDrivers { .. }
        | StatusUpdate::DraDriverRemoved { .. }
        | StatusUpdate::VolumeSpace(_) => Ok(()),
        // The claim's pod may just have been removed, so planning refuses this update alone.
        StatusUpdate::ClaimExpansion { .. } => Ok(()),
        StatusUpdate::VolumeRemoved { volume, uid } => {
            let found = snapshot.find(&PERSISTENTVOLUMES, None, volume).filter(|stored| stored.object.uid() == uid);
            let node = caller_node(caller, snapshot, cluster);
            match found {
                Some(stored)
                    if !node.is_some_and(|node| quorate_storage::persistent_volume::is_on(&stored.object, node)) =>
                {
                    Err(forbidden(caller, format!("volume {} is not on this node", truncate(volume))))
                }
                _ => Ok(()),
            }
        }
        StatusUpdate::Event { event } => {
            let Ok(event) = serde_json::from_slice::<serde_json::Value>(&event.0) else { return Ok(()) };
            let text = |field: &str| event["involvedObject"][field].as_str().unwrap_or_default();
            match text("kind") {
                "Pod" => pod(text("namespace"), text("name"), text("uid")),
                // The volume may just have moved. Planning drops a worker's event unless it is on that worker.
                "PersistentVolumeClaim" if event["reason"] == quorate_storage::volume_space::UNMEASURED_REASON => {
                    Ok(())
                }
                "Node" if own.is_none_or(|own| own == text("name")) => Ok(()),
                kind => {
                    let about = format!(
                        "the event refers to {} `{}`, which does not belong to this node",
                        truncate(kind),
                        truncate(text("name"))
                    );
                    Err(forbidden(caller, about))
                }
            }
        }
    }
}

fn forbidden(caller: &Caller, because: impl Into<String>) -> ApiError {
    let who = match caller {
        Caller::User(user) => format!("user `{}`", truncate(&user.info.username)),
        Caller::Node { name: Some(name), .. } => format!("node `{}`", truncate(name)),
        Caller::Node { id, name: None } => format!("node {id}"),
    };
    ApiError::new(Reason::Forbidden, format!("request from {who} is forbidden"), because)
}

#[cfg(test)]
pub(crate) mod tests;
