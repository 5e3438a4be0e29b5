//! The permissions of volume requests, and their names in the audit log (pure).
//!
//! A tenant's requests need verbs on claims, so the default roles of Kubernetes cover them.

use quorate_proto::rpc::volume::{Intent, VolumeRequest};

use crate::backend::{Attributes, GROUP};

/// Returns the attributes by which a request is authorized and audited.
pub(crate) fn attributes(request: &VolumeRequest) -> Attributes {
    // No claim is named, because an operation extends to the claims that share a pod.
    let on_claims = |verb, namespace: &str| Attributes::new(verb, "", "persistentvolumeclaims").on(namespace, "");
    match request {
        VolumeRequest::List { namespace }
        | VolumeRequest::Standbys { namespace }
        | VolumeRequest::Operations { namespace, .. } => on_claims("list", namespace.as_deref().unwrap_or_default()),
        VolumeRequest::Snapshots { namespace, .. } => on_claims("list", namespace),
        VolumeRequest::Writers { namespace } => Attributes::new("create", "", "pods").on(namespace, ""),
        VolumeRequest::Start { namespace, .. }
        | VolumeRequest::Cancel { namespace: Some(namespace), .. }
        | VolumeRequest::Verify { namespace: Some(namespace), .. } => on_claims("update", namespace),
        VolumeRequest::ReadBackup(wanted) => on_claims("update", &wanted.namespace),
        VolumeRequest::Promote { .. } | VolumeRequest::Nodes => volume_administration(),
        VolumeRequest::BackUpSite { .. }
        | VolumeRequest::Cancel { namespace: None, .. }
        | VolumeRequest::Verify { namespace: None, .. } => site_backups(),
        // It reads the site's backups, which have every Secret. Each object is then created with the user's rights.
        VolumeRequest::RestoreObjects { .. } | VolumeRequest::RestoreProject { .. } => site_backups(),
        // A manual backup is out of a tenant's reach.
        //
        // For `quorate backup delete`.
        // Manual: permissions/commands
        VolumeRequest::DeleteBackup { .. } => Attributes::new("delete", GROUP, "backups"),
        // For showing the target and its schedule with `quorate backup target` and `quorate backup schedule --cluster`.
        // Manual: permissions/commands
        VolumeRequest::Target => Attributes::new("get", GROUP, "backuptargets"),
        // For changing the target's schedule with `quorate backup schedule --cluster`.
        // Manual: permissions/commands
        VolumeRequest::SetTarget { .. }
        | VolumeRequest::SetSchedule { .. }
        | VolumeRequest::SetFullSchedule { .. }
        | VolumeRequest::SetTimeOfDay { .. }
        | VolumeRequest::ResetTarget { .. } => Attributes::new("update", GROUP, "backuptargets"),
    }
}

/// Returns the permission to start, see and cancel backups of the site.
pub(crate) fn site_backups() -> Attributes {
    Attributes::new("create", GROUP, "backups")
}

/// Returns a permission that a user may have in place of a request's [`attributes`]. A user who may back up the site
/// may follow that backup, and make those of the volumes, which it needs to be complete.
pub(crate) fn alternative_permission(request: &VolumeRequest) -> Option<Attributes> {
    let is_part_of_site_backup = matches!(
        request,
        VolumeRequest::Target
            | VolumeRequest::List { .. }
            | VolumeRequest::Operations { .. }
            | VolumeRequest::Start { intent: Intent::Backup, .. }
    );
    is_part_of_site_backup.then(site_backups)
}

/// Returns the permission to see the host paths and other storage of workloads.
pub(crate) fn workloads(namespace: Option<&str>) -> Attributes {
    Attributes::new("list", "", "pods").on(namespace.unwrap_or_default(), "")
}

/// Returns the permission to cordon nodes, which also lets a user start and cancel the moves of a drain.
pub(crate) fn evacuations() -> Attributes {
    Attributes::new("patch", "", "nodes")
}

/// Returns the permission to decide which node has a volume.
fn volume_administration() -> Attributes {
    Attributes::new("update", "", "persistentvolumes")
}

/// Returns the permission to choose the node of a volume, with its hint.
pub(super) fn choice_of_node() -> (Attributes, &'static str) {
    (volume_administration(), "only an administrator may choose the node of a volume")
}

/// Returns the permissions that a request needs besides its [`attributes`], each with a hint.
pub(crate) fn additional_permissions(request: &VolumeRequest) -> Vec<(Attributes, &'static str)> {
    let mut permissions = Vec::new();
    if let VolumeRequest::Start { namespace, intent, .. } = request
        && !matches!(intent, Intent::Backup | Intent::Checkpoint { .. } | Intent::TestRestore { .. })
    {
        let hint = "a move, a restore or a migration deletes the pods that use the claims";
        permissions.push((Attributes::new("delete", "", "pods").on(namespace, ""), hint));
    }
    if let VolumeRequest::Start { intent: Intent::Move { node: Some(_), .. } | Intent::RestoreOn { .. }, .. } = request
    {
        permissions.push(choice_of_node());
    }
    if let VolumeRequest::ReadBackup(wanted) = request {
        let hint = "the files of a backup are those that a command in the namespace's pods can read";
        permissions.push((Attributes::new("create", "", "pods").on(&wanted.namespace, ""), hint));
    }
    if let VolumeRequest::SetTarget { .. } | VolumeRequest::ResetTarget { .. } = request {
        let hint = "the target receives all volumes and Secrets, so only a cluster administrator may set it";
        permissions.push((Attributes::new("*", "*", "*"), hint));
    }
    permissions
}

/// Returns the `requestURI` of a request's audit event, which tells apart requests with the same
/// attributes. It omits a target's location, which is not validated yet and may contain a password.
pub(crate) fn audit_uri(request: &VolumeRequest) -> String {
    let path = match request {
        VolumeRequest::List { .. } => "list".to_owned(),
        VolumeRequest::Standbys { .. } => "standbys".to_owned(),
        VolumeRequest::Operations { .. } => "operations".to_owned(),
        VolumeRequest::Snapshots { .. } => "snapshots".to_owned(),
        VolumeRequest::Start { claims, intent, .. } => {
            let action = match intent {
                Intent::Move { .. } => "move",
                Intent::Failover { .. } | Intent::Takeover => "failover",
                Intent::Backup => "backup",
                Intent::Checkpoint { .. } => "checkpoint",
                Intent::Restore { .. } | Intent::RestoreOn { .. } | Intent::RestoreCheckpoint { .. } => "restore",
                Intent::Migrate { .. } => "migrate",
                Intent::Undo { .. } => "undo",
                Intent::TestRestore { .. } => "test-restore",
            };
            format!("{action}/{}", claims.join(","))
        }
        VolumeRequest::Cancel { id, .. } => format!("cancel/{id}"),
        VolumeRequest::Target => "target".to_owned(),
        VolumeRequest::Nodes => "nodes".to_owned(),
        VolumeRequest::Writers { .. } => "writers".to_owned(),
        VolumeRequest::SetTarget { target: Some(_), .. } => "target/set".to_owned(),
        VolumeRequest::SetTarget { target: None, .. } => "target/remove".to_owned(),
        VolumeRequest::ResetTarget { .. } => "target/reset".to_owned(),
        VolumeRequest::SetSchedule { .. }
        | VolumeRequest::SetFullSchedule { .. }
        | VolumeRequest::SetTimeOfDay { .. } => "schedule".to_owned(),
        VolumeRequest::ReadBackup(wanted) => format!("read-backup/{}/{}", wanted.snapshot, wanted.claim),
        VolumeRequest::Verify { .. } => "verify".to_owned(),
        VolumeRequest::DeleteBackup { namespace: Some(namespace), id, .. } => format!("delete-backup/{namespace}/{id}"),
        VolumeRequest::DeleteBackup { namespace: None, id, .. } => format!("delete-site-backup/{id}"),
        VolumeRequest::RestoreObjects { namespace, dry_run, .. }
        | VolumeRequest::RestoreProject { namespace, dry_run, .. } => {
            let query = if *dry_run { "?dryRun=All" } else { "" };
            format!("restore-objects/{namespace}{query}")
        }
        VolumeRequest::BackUpSite { .. } => "site-backup".to_owned(),
        VolumeRequest::Promote { namespace, claim, node, dry_run, .. } => {
            let query = if *dry_run { "?dryRun=All" } else { "" };
            format!("promote/{namespace}/{claim}/{node}{query}")
        }
    };
    format!("/volume/{path}")
}
