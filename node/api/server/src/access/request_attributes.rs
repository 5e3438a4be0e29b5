//! Maps QUIC requests to the attributes of the equivalent REST requests.
//!
//! Requests without a Kubernetes equivalent are resources in the API group `quorate.dev`.
//!
//! Invariant: [`attributes`] has no wildcard arm, so a new request does not compile until it
//! has attributes.

use quorate_objects::{
    kinds::{DEPLOYMENTS, Kind, NAMESPACES, NODES, PODS, Registry, SECRETS},
    meta::selector::FieldSelector,
    source,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::{Command, Document},
    rpc::{
        Delegation, Logs, Reference, Request, Selection,
        cluster::ClusterRequest,
        image::{ImageAction, ImageRequest},
        kv::KvRequest,
        project::{OperationKind, ProjectAction, ProjectRequest},
        streaming::{Connect, StreamKind},
        upgrade::UpgradeRequest,
        user::UserRequest,
        write::{WriteOperation, WriteRequest},
    },
};
use serde::Deserialize;

use crate::{
    access::volume_attributes,
    backend::{Attributes, GROUP},
    errors::{ErrorSubject, Verb, unknown_kind},
    pipeline::{decode, subresources::Part},
};

/// Returns the attributes of a request, or `None` if it needs no permission. Requests that only
/// nodes may send are refused elsewhere.
pub(crate) fn attributes(request: &Request, kinds: &Registry) -> Result<Option<Attributes>, ApiError> {
    let own = |verb, resource| Attributes::new(verb, GROUP, resource);
    Ok(Some(match request {
        // Every user may list the members, which the CLI does for every command, and renew the certificate that the user presents.
        Request::Endpoints
        | Request::NodeSummary
        | Request::Summary
        | Request::Status
        | Request::Certify { .. }
        | Request::Heartbeat { .. }
        | Request::Report { .. } => {
            return Ok(None);
        }
        // The handler leaves out what the user may not read.
        Request::Problems { .. } => return Ok(None),
        Request::Get { object, .. } => referenced("get", "", object, kinds)?,
        Request::List(selection) => {
            // The CLI gets the table row of one object with a list.
            let list = selected("list", selection, kinds)?;
            if list.name.is_empty() { list } else { Attributes { verb: "get".to_owned(), ..list } }
        }
        Request::ListPage { selection, .. } => selected("list", selection, kinds)?,
        Request::Watch(selection) | Request::WatchFrom { selection, .. } => selected("watch", selection, kinds)?,
        Request::Write(WriteRequest {
            operation,
            subresource,
            request: _,
            field_manager: _,
            field_validation: _,
            dry_run: _,
        }) => {
            let attributes = written(operation, kinds)?;
            let kind = Kind::from_name(&attributes.resource).filter(|kind| kind.group == attributes.group);
            let part = kind.zip(subresource.as_deref()).and_then(|(kind, name)| Part::find(kind, name));
            // The pipeline restricts a write only to `status` or to a part. Any other needs access
            // to the object.
            match (operation, subresource.as_deref(), part) {
                (WriteOperation::Replace(_) | WriteOperation::Patch(..), Some("status"), _) => {
                    Attributes { subresource: "status".to_owned(), ..attributes }
                }
                (WriteOperation::Replace(_) | WriteOperation::Patch(..), _, Some(part)) => {
                    let verb = if part == Part::Binding { "create".to_owned() } else { attributes.verb.clone() };
                    Attributes { verb, subresource: part.name().to_owned(), ..attributes }
                }
                _ => attributes,
            }
        }
        Request::Apply { object, .. } => submitted("patch", object, kinds)?,
        Request::Create { object, .. } => submitted("create", object, kinds)?,
        Request::Replace { object, .. } => submitted("update", object, kinds)?,
        Request::Patch { object, .. } => referenced("patch", "", object, kinds)?,
        Request::Delete { object, .. } => referenced("delete", "", object, kinds)?,
        Request::Evict { object, .. } => referenced("create", "eviction", object, kinds)?,
        Request::Scale { object, .. } => referenced("patch", "scale", object, kinds)?,
        Request::Leave { node, .. } => on_object("delete", &NODES, "", "", node),
        Request::Logs(Logs { namespace, pod, .. }) | Request::LogsSince { logs: Logs { namespace, pod, .. }, .. } => {
            on_object("get", &PODS, "log", namespace, pod)
        }
        Request::Connect(Connect { namespace, pod, purpose, .. }) => {
            let subresource = match purpose {
                StreamKind::Exec { .. }
                | StreamKind::ExecWith { .. }
                | StreamKind::Read { .. }
                | StreamKind::Write { .. } => "exec",
                StreamKind::Attach { .. } | StreamKind::AttachAndStart { .. } => "attach",
                StreamKind::Port(_) => "portforward",
            };
            on_object("create", &PODS, subresource, namespace, pod)
        }
        Request::Reasons { object, .. } => Attributes::new("get", object.group(), object.resource())
            .on(object.namespace().unwrap_or_default(), object.name()),
        Request::Usage { .. } => Attributes::new("list", "metrics.k8s.io", "pods"),
        Request::UsageIn { namespace } => Attributes::new("list", "metrics.k8s.io", "pods").on(namespace, ""),
        // For `quorate status`, `quorate upgrade status`, and the [problems](#diagnosis) of nodes and of the cluster.
        // Manual: permissions/commands
        Request::Overview { .. } | Request::NodeLoss { .. } | Request::SelfTest => own("get", "clusters/status"),
        // For `quorate token create`.
        // Manual: permissions/commands
        Request::CreateToken { .. } => own("create", "jointokens"),
        Request::Cluster(request) => match request {
            ClusterRequest::CreateWorkerToken { .. } => own("create", "jointokens"),
            // Not a verb on Nodes, which many charts may update.
            //
            // For `quorate node promote` and `quorate node demote`.
            // Manual: permissions/commands
            ClusterRequest::Promote(node) | ClusterRequest::Demote(node) => own("update", "noderoles").on("", node),
            // For `quorate ca rotate`, and for the commands that rotate the data key or unlock a node.
            // Manual: permissions/commands
            ClusterRequest::RotateAuthority { .. }
            | ClusterRequest::RotateDataKey
            | ClusterRequest::Unlock(_)
            | ClusterRequest::DecryptSecrets
            | ClusterRequest::EncryptSecrets => own("update", "clusterkeys"),
            ClusterRequest::Upgrade(request) => upgrade(request),
        },
        // For `quorate token list`.
        // Manual: permissions/commands
        Request::ListTokens => own("list", "jointokens"),
        // For `quorate token revoke`.
        // Manual: permissions/commands
        Request::RevokeToken { id, .. } => own("delete", "jointokens").on("", id),
        // Not `get`, so that a role that may read everything cannot copy the store.
        //
        // For `quorate backup save`, `quorate backup now`, `quorate restore namespace` and `quorate backup verify
        // --site`.
        // Manual: permissions/commands
        Request::Backup { .. } => own("create", "backups"),
        Request::Store(request) => match request {
            // For reads with `quorate kv`.
            // Manual: permissions/commands
            KvRequest::Query { .. } | KvRequest::TimeToLive(_) | KvRequest::Leases => own("get", "keys"),
            // For `quorate kv watch`.
            // Manual: permissions/commands
            KvRequest::Watch(_) => own("watch", "keys"),
            // Compaction also discards the history of objects.
            //
            // For `quorate kv compact`.
            // Manual: permissions/commands
            KvRequest::Execute(Command::Compact { .. }) => own("create", "compactions"),
            // For writes, transactions and leases with `quorate kv`.
            // Manual: permissions/commands
            KvRequest::Execute(
                Command::Apply { .. }
                | Command::Conditional { .. }
                | Command::Grant { .. }
                | Command::Revoke { .. }
                | Command::Checkpoint { .. },
            )
            | KvRequest::KeepAlive(_) => own("update", "keys"),
        },
        Request::Image(request) => match request {
            // For `quorate image list`.
            // Manual: permissions/commands
            ImageRequest::List => own("list", "images"),
            // For the upload of `quorate image load`.
            // Manual: permissions/commands
            ImageRequest::Upload { .. } => own("create", "images/upload"),
            // For `quorate image load`.
            // Manual: permissions/commands
            ImageRequest::Load { .. } | ImageRequest::Fetch { .. } => own("create", "images"),
            // For `quorate image remove`.
            // Manual: permissions/commands
            ImageRequest::Remove { name, .. } => own("delete", "images").on("", name),
            // A pod in that namespace can use the same pull secrets and the same local images.
            ImageRequest::Resolve(query) => on_object("create", &PODS, "", &query.namespace, ""),
            ImageRequest::InNamespace { namespace, action: ImageAction::List | ImageAction::Find(_) } => {
                on_object("list", &PODS, "", namespace, "")
            }
            // Whoever may create a pod chooses its image anyway.
            ImageRequest::InNamespace { namespace, .. } => on_object("create", &PODS, "", namespace, ""),
        },
        Request::Volume(request) => volume_attributes::attributes(request),
        Request::Project(ProjectRequest { namespace, action, .. }) => match action {
            // The handler accepts it only from the operation, which must be able to report that its user has lost a role.
            ProjectAction::Report(_) => return Ok(None),
            ProjectAction::Status { command: None, .. } => on_object("list", &PODS, "", namespace, ""),
            // Each step is authorized too. The digest of a command depends on its passwords, so viewers cannot test one.
            _ => on_object("patch", &DEPLOYMENTS, "", namespace, ""),
        },
        Request::Delegate(delegation) => of_delegation(delegation),
        Request::User(request) => match request {
            // For `quorate user add`.
            // Manual: permissions/commands
            UserRequest::Add(user) => own("create", "users").on("", &user.name),
            // For `quorate user list`.
            // Manual: permissions/commands
            UserRequest::List => own("list", "users"),
            // For `quorate user revoke`.
            // Manual: permissions/commands
            UserRequest::Revoke { name, .. } => own("delete", "users").on("", name),
        },
    }))
}

/// Returns what the author of a source must be allowed, also later: to change its settings.
pub(super) fn of_delegation(delegation: &Delegation) -> Attributes {
    on_object("update", &SECRETS, "", &delegation.namespace, &source::object_name(&delegation.source))
}

/// Returns the attributes under which a request of `quorate upgrade` is audited.
fn upgrade(request: &UpgradeRequest) -> Attributes {
    let step = |verb, subresource: &str| Attributes {
        subresource: subresource.to_owned(),
        ..Attributes::new(verb, GROUP, "upgrades")
    };
    match request {
        UpgradeRequest::Status => Attributes::new("get", GROUP, "clusters/status"),
        UpgradeRequest::Upload { .. } => step("create", "upload"),
        UpgradeRequest::Start(start) | UpgradeRequest::StartSigned(start, _) if start.dry_run => {
            step("create", "check")
        }
        UpgradeRequest::Start(start) | UpgradeRequest::StartSigned(start, _) => {
            // The audit event names the code that the nodes are told to run.
            let digests: Vec<&str> = start.packages.iter().map(|package| package.sha256.as_str()).collect();
            step("create", "").on("", &digests.join(","))
        }
        UpgradeRequest::Abort => step("update", "abort"),
        UpgradeRequest::Rollback => step("update", "rollback"),
        UpgradeRequest::Finalize => step("update", "finalize"),
        UpgradeRequest::Trust(keys) => step("update", "trust").on("", &keys.join(",")),
    }
}

/// Returns the permissions that a request needs in addition to that for its [`attributes`], each with
/// the hint for its denial.
///
/// An upgrade runs code as root on every node, so no role short of full control may allow it. Only
/// those who could create a pod with another user may run a command as another user.
pub(crate) fn additional_permissions(request: &Request) -> Vec<(Attributes, &'static str)> {
    match request {
        Request::Connect(connect) if connect.purpose.requested_user().is_some() => {
            let hint = "running a command as another user needs the right to create pods";
            vec![(Attributes::new("create", "", "pods").on(&connect.namespace, ""), hint)]
        }
        // Only a rule with a wildcard matches a wildcard.
        Request::Cluster(ClusterRequest::Upgrade(request)) if *request != UpgradeRequest::Status => {
            vec![(Attributes::new("*", "*", "*"), "only a cluster administrator may do this")]
        }
        Request::Volume(request) => volume_attributes::additional_permissions(request),
        // Its restores would be refused only after it has replaced another operation and stopped the services.
        Request::Project(ProjectRequest { action: ProjectAction::Start(start), .. })
            if start.kind == OperationKind::Recovery =>
        {
            vec![volume_attributes::choice_of_node()]
        }
        _ => Vec::new(),
    }
}

/// Returns the name that a field selector restricts a list or watch to, or an empty string.
pub(crate) fn selected_name(field_selector: &str) -> String {
    // An invalid selector is authorized as an unrestricted list. The handler then rejects it.
    let Ok(selector) = FieldSelector::parse(field_selector) else { return String::new() };
    selector.required_value("metadata.name").unwrap_or_default().to_owned()
}

fn written(operation: &WriteOperation, kinds: &Registry) -> Result<Attributes, ApiError> {
    match operation {
        WriteOperation::Create(object) => submitted("create", object, kinds),
        WriteOperation::Replace(object) => submitted("update", object, kinds),
        WriteOperation::Apply(object) => submitted("patch", object, kinds),
        WriteOperation::Patch(object, _) => referenced("patch", "", object, kinds),
        WriteOperation::Delete(object, _) => referenced("delete", "", object, kinds),
        WriteOperation::Evict(object, _) => referenced("create", "eviction", object, kinds),
        WriteOperation::Scale(object, _) => referenced("patch", "scale", object, kinds),
        WriteOperation::Leave(node) => Ok(on_object("delete", &NODES, "", "", node)),
    }
}

fn selected(verb: &str, selection: &Selection, kinds: &Registry) -> Result<Attributes, ApiError> {
    let kind = decode::resolve_kind(Verb::Read, &selection.kind, kinds)?;
    let namespace = selection.namespace.as_deref().unwrap_or_default();
    Ok(on_object(verb, kind, "", namespace, &selected_name(&selection.fields)))
}

fn referenced(verb: &str, subresource: &str, object: &Reference, kinds: &Registry) -> Result<Attributes, ApiError> {
    let kind = decode::resolve_kind(Verb::Read, &object.kind, kinds)?;
    Ok(on_object(verb, kind, subresource, object.namespace.as_deref().unwrap_or("default"), &object.name))
}

/// The fields of a document that identify its object. A duplicate or mistyped field is an error, so
/// the write pipeline cannot read another identity from the same document.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Identity {
    api_version: String,
    kind: String,
    metadata: Names,
}

#[derive(Deserialize)]
struct Names {
    name: Option<String>,
    namespace: Option<String>,
}

fn submitted(verb: &str, document: &Document, kinds: &Registry) -> Result<Attributes, ApiError> {
    let subject = ErrorSubject::unknown(Verb::Apply);
    let Identity { api_version, kind, metadata } = serde_json::from_slice(&document.0)
        .map_err(|error| subject.error(Reason::BadRequest, format!("failed to identify the object: {error}")))?;
    let older = || kinds.served_versions().find(|served| served.kind == kind && served.api_version() == api_version);
    let kind =
        kinds.by_type_meta(&api_version, &kind).or_else(older).ok_or_else(|| unknown_kind(&subject, &kind, kinds))?;
    let namespace = metadata.namespace.filter(|namespace| !namespace.is_empty());
    // As in REST, where the path of a create has no name, `resourceNames` cannot allow a create.
    let name = metadata.name.filter(|_| verb != "create").unwrap_or_default();
    Ok(on_object(verb, kind, "", namespace.as_deref().unwrap_or("default"), &name))
}

/// Returns the attributes of a request for objects of a kind. As in Kubernetes, a Namespace counts
/// as being in itself.
fn on_object(verb: &str, kind: &Kind, subresource: &str, namespace: &str, name: &str) -> Attributes {
    let namespace = match kind.namespaced {
        true => namespace,
        false if kind == &NAMESPACES && verb != "watch" => name,
        false => "",
    };
    Attributes {
        subresource: subresource.to_owned(),
        ..Attributes::new(verb, &kind.group, &kind.plural).on(namespace, name)
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::{
        ids::RequestId,
        rpc::{
            project::StartOperation,
            write::{Patch, PatchType},
        },
    };
    use serde_json::json;

    use super::*;
    use crate::testing::{document, reference};

    #[test]
    fn restore_on_another_node_needs_its_permission_from_the_start() {
        let resources = |kind| {
            let (tag, command, order) = (String::new(), String::new(), document(&json!({})));
            let action =
                ProjectAction::Start(StartOperation { request: RequestId(1), tag, kind, command, after: None, order });
            let request = Request::Project(ProjectRequest { namespace: "shop".into(), project: "shop".into(), action });
            Vec::from_iter(additional_permissions(&request).into_iter().map(|(attributes, _)| attributes.resource))
        };
        assert_eq!(resources(OperationKind::Recovery), ["persistentvolumes"]);
        assert!(resources(OperationKind::Restore).is_empty());
    }

    #[test]
    fn write_to_a_part_needs_permission_on_its_subresource() {
        for (kind, subresource, expected) in [
            ("pods", "binding", ["create", "binding"]),
            ("pods", "ephemeralcontainers", ["patch", "ephemeralcontainers"]),
            ("csr", "approval", ["patch", "approval"]),
            ("configmaps", "resize", ["patch", ""]),
        ] {
            let patch = WriteOperation::Patch(reference(kind, "x"), Patch::new(PatchType::Merge, document(&json!({}))));
            let mut write = WriteRequest::new(RequestId(1), patch, false);
            write.subresource = Some(subresource.to_owned());
            let found = attributes(&Request::Write(write), Registry::builtin()).unwrap().unwrap();
            assert_eq!([found.verb.as_str(), found.subresource.as_str()], expected, "{kind}/{subresource}");
        }
    }
}
