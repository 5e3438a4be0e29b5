//! The identity of a namespace, which tells it from the others that have had its name.
//!
//! A deleted namespace leaves its backups behind, and the next one of that name may be another team's.

use quorate_objects::{
    kinds::NAMESPACES,
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::rpc::volume::BackupSnapshot;

/// The annotation of a namespace that continues an earlier one. A restore sets it.
pub const NAMESPACE_IDENTITY: &str = "quorate.dev/namespace-identity";

/// The namespaces that belong to the cluster's administrators, and are the same in a cluster that replaces it.
const PERMANENT: [&str; 2] = ["default", "kube-system"];

const MAX_IDENTITY_BYTES: usize = 63;

/// Returns the identity of a Namespace. It is safe in a tag of restic and in a command.
#[must_use]
pub fn of(namespace: &Object) -> &str {
    if PERMANENT.contains(&namespace.name()) {
        return namespace.name();
    }
    let continued = namespace.annotation(NAMESPACE_IDENTITY).filter(|identity| is_valid(identity));
    continued.unwrap_or(namespace.uid())
}

fn is_valid(identity: &str) -> bool {
    let is_of_uid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=MAX_IDENTITY_BYTES).contains(&identity.len()) && identity.bytes().all(is_of_uid)
}

/// Returns whether a namespace was created after a revision of this cluster, and continues no earlier one.
#[must_use]
pub fn began_after(namespace: &Stored, revision: u64) -> bool {
    of(&namespace.object) == namespace.object.uid() && namespace.created.0 > revision
}

/// Marks the backups that are not of the namespace that has this name now.
pub fn mark_earlier(backups: &mut [BackupSnapshot], snapshot: &Snapshot, name: &str) {
    let Some(namespace) = snapshot.find(&NAMESPACES, None, name) else { return };
    for backup in backups {
        backup.is_of_earlier_namespace = match (&backup.namespace_identity, backup.revision) {
            (Some(identity), _) => identity != of(&namespace.object),
            // Version 0.4 recorded only the revision, which means nothing in another cluster.
            (None, Some(revision)) => !backup.is_foreign && began_after(namespace, revision),
            (None, None) => false,
        };
    }
}

/// Returns the command that declares the present namespace to be the continuation of an earlier one.
#[must_use]
pub fn adopt_command(name: &str, identity: &str) -> String {
    format!("quorate annotate namespace {name} {NAMESPACE_IDENTITY}={identity} --overwrite")
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Txn;
    use serde_json::{Value, json};

    use super::*;

    fn earlier_ids(name: &str, annotations: &Value) -> String {
        let mut snapshot = Snapshot::default();
        let metadata = json!({"name": name, "uid": "second", "annotations": annotations});
        let namespace = Object::from_value(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}));
        let key = NAMESPACES.key(None, name).unwrap();
        snapshot.commit(&Txn::new().put(key, namespace.unwrap().to_document())).unwrap();
        let backup = |id: &str, identity: Option<&str>, revision, is_foreign| BackupSnapshot {
            id: id.to_owned(),
            namespace_identity: identity.map(str::to_owned),
            revision,
            is_foreign,
            ..BackupSnapshot::default()
        };
        let mut backups = [
            backup("a", Some("first"), Some(9), false),
            backup("b", Some("second"), Some(9), false),
            backup("c", None, Some(0), false),
            backup("d", None, Some(9), false),
            backup("e", None, Some(0), true),
            backup("f", Some("default"), Some(0), true),
        ];
        mark_earlier(&mut backups, &snapshot, name);
        backups.into_iter().filter(|backup| backup.is_of_earlier_namespace).map(|backup| backup.id).collect()
    }

    #[test]
    fn backups_of_another_namespace_of_the_same_name_are_marked() {
        assert_eq!(earlier_ids("shop", &json!({})), "acf");
        assert_eq!(earlier_ids("shop", &json!({NAMESPACE_IDENTITY: "first"})), "bf");
        assert_eq!(earlier_ids("shop", &json!({NAMESPACE_IDENTITY: "first,complete"})), "acf");
        assert_eq!(earlier_ids("default", &json!({})), "ab");
    }
}
