//! Authorization of the writes that need a permission of their own, because they expose Secrets,
//! decide who authenticates, run a command in a pod, or reach a node's files.

use quorate_objects::{
    kinds::{Kind, NAMESPACES, PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_policy::{
    admission::changes_place,
    inventory::{self, RequiredPermission},
    pod_security::{ENFORCE, exceptions::EXCEPTIONS},
    security_settings::allows_host_paths_in,
};
use quorate_proto::{error::ApiError, rpc::ChangeKind};
use quorate_storage::{in_place::HOST_PATH, volume_backup};

use super::rbac;
use crate::backend::{Attributes, UserInfo};

/// Checks that `user` has the additional permissions for a write that was planned on `snapshot` and
/// results in `planned`.
pub(crate) fn check(
    user: &UserInfo,
    change: ChangeKind,
    planned: &Object,
    snapshot: &Snapshot,
) -> Result<(), ApiError> {
    // The inventory guards nothing on custom resources.
    let Some(kind) = Kind::from_type_meta(planned.api_version(), planned.kind()) else { return Ok(()) };
    let stored = snapshot.find(kind, planned.namespace(), planned.name()).map(|stored| &stored.object);
    // Whoever creates a pod chooses its commands anyway. Whoever may only annotate one must not.
    if kind == &PODS && stored.is_some_and(|stored| volume_backup::changes_command(stored, planned)) {
        let exec =
            Attributes::new("create", "", "pods/exec").on(planned.namespace().unwrap_or_default(), planned.name());
        let hint = "a backup command runs in the pod's container, so changing it needs this permission";
        rbac::check(user, &exec, snapshot).map_err(|denial| denial.hint(hint))?;
    }
    if kind == &PERSISTENTVOLUMECLAIMS && planned.annotation(HOST_PATH).is_some() && changes_place(stored, planned) {
        let create = Attributes::new("create", "", "pods").on(planned.namespace().unwrap_or_default(), "");
        let hint = "a volume in place gives what a pod's `hostPath` gives, so it needs this permission";
        rbac::check(user, &create, snapshot).map_err(|denial| denial.hint(hint))?;
        if !allows_host_paths_in(snapshot, planned.namespace()) {
            check_chooses_levels(user, snapshot)?;
        }
    }
    let changes_level = |stored: &Object| {
        stored.label(ENFORCE) != planned.label(ENFORCE)
            || stored.annotation(EXCEPTIONS) != planned.annotation(EXCEPTIONS)
    };
    if kind == &NAMESPACES && stored.is_some_and(changes_level) {
        check_chooses_levels(user, snapshot)?;
    }
    let required = inventory::required_permissions(kind, stored, planned, change == ChangeKind::Deleted);
    for RequiredPermission { permission, name, subject } in required {
        let attributes = Attributes::new(permission.verb, inventory::DOMAIN, permission.resource).on("", &name);
        rbac::check(user, &attributes, snapshot).map_err(|denial| {
            denial.hint(format!("a change to {subject} needs this permission, which only a ClusterRoleBinding grants"))
        })?;
    }
    Ok(())
}

/// Checks that `user` may lift Pod Security. A role within a namespace must not, even if it may change that Namespace.
pub(crate) fn check_chooses_levels(user: &UserInfo, snapshot: &Snapshot) -> Result<(), ApiError> {
    let hint = "Pod Security restricts this, so it needs a permission that only a ClusterRoleBinding grants";
    let check = |verb| rbac::check(user, &Attributes::new(verb, "", "namespaces"), snapshot);
    check("patch").or_else(|_| check("update")).map_err(|denial| denial.hint(hint))
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;

    #[test]
    fn new_place_of_a_claim_needs_the_right_to_create_pods() {
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"namespace": "shop", "name": "data", "annotations": {HOST_PATH: "/srv/data"}}});
        let claim = Object::from_value(claim).unwrap();
        let user = UserInfo::new("ann", ["annotators"]);
        let mut snapshot = Snapshot::default();
        let denial = check(&user, ChangeKind::Created, &claim, &snapshot).unwrap_err();
        assert!(denial.because.contains("pods"), "{denial:?}");

        let key = PERSISTENTVOLUMECLAIMS.key(Some("shop"), "data").unwrap();
        snapshot.commit(&Txn::new().put(key, claim.to_document())).unwrap();
        check(&user, ChangeKind::Configured, &claim, &snapshot).unwrap();
    }

    #[test]
    fn new_backup_command_of_an_existing_pod_needs_exec() {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "shop", "name": "db"}});
        let plain = Object::from_value(pod).unwrap();
        let mut annotated = plain.clone();
        annotated.set(&["metadata", "annotations", volume_backup::COMMAND], r#"["sync"]"#);
        let user = UserInfo::new("ann", ["annotators"]);
        let mut snapshot = Snapshot::default();
        check(&user, ChangeKind::Created, &annotated, &snapshot).unwrap();

        snapshot.commit(&Txn::new().put(PODS.key(Some("shop"), "db").unwrap(), plain.to_document())).unwrap();
        check(&user, ChangeKind::Configured, &plain, &snapshot).unwrap();
        let denial = check(&user, ChangeKind::Configured, &annotated, &snapshot).unwrap_err();
        assert!(denial.because.contains("pods/exec"), "{denial:?}");
    }
}
