//! The access that restored RoleBindings give (pure).
//!
//! Invariant: no binding is restored for a user whom the cluster has revoked since the backup.

use quorate_objects::{
    kinds::{ROLEBINDINGS, USERS},
    object::Object,
    snapshot::Snapshot,
};
use serde_json::Value;

use crate::access::authentication::credential_id;

/// A binding of a backup without its revoked users.
#[derive(Debug)]
pub(super) struct Grant {
    /// The subjects that remain.
    pub subjects: Vec<Value>,
    /// The names of the users who have been removed.
    pub revoked: Vec<String>,
    role: String,
}

impl Grant {
    /// Compares a binding in `backup` with the users of the `present` cluster.
    pub(super) fn new(binding: &Object, backup: &Snapshot, present: &Snapshot) -> Self {
        let role = binding.text(&["roleRef", "name"]).unwrap_or_default().to_owned();
        let mut grant = Self { subjects: Vec::new(), revoked: Vec::new(), role };
        for subject in binding.items(&["subjects"]) {
            match subject["name"].as_str().filter(|_| subject["kind"] == "User") {
                Some(user) if is_revoked_since(user, backup, present) => grant.revoked.push(user.to_owned()),
                _ => grant.subjects.push(subject.clone()),
            }
        }
        grant
    }

    /// Returns whether nobody is left of a binding that had subjects.
    pub(super) const fn is_void(&self) -> bool {
        self.subjects.is_empty() && !self.revoked.is_empty()
    }

    /// Describes what the restore of the binding with this name does.
    pub(super) fn describe(&self, name: &str) -> String {
        let (kind, role) = (&ROLEBINDINGS.singular, &self.role);
        let text = |subject: &Value, field: &str| subject[field].as_str().unwrap_or_default().to_owned();
        let subjects =
            self.subjects.iter().map(|it| format!("{} {}", text(it, "kind").to_lowercase(), text(it, "name")));
        let subjects = subjects.collect::<Vec<_>>().join(", ");
        let revoked = self.revoked.join(", ");
        if self.is_void() {
            format!("{kind}/{name} is left out, because user {revoked} has been revoked since the backup")
        } else if self.revoked.is_empty() {
            format!("{kind}/{name} gives the role {role} to {subjects}")
        } else {
            format!("{kind}/{name} gives the role {role} to {subjects}, but not to the revoked user {revoked}")
        }
    }
}

/// Returns whether a user has been revoked since the backup. A user who has been added again counts as revoked, because
/// the new credential has come with the intended role.
fn is_revoked_since(name: &str, backup: &Snapshot, present: &Snapshot) -> bool {
    let Some(user) = present.find(&USERS, None, name) else { return false };
    let Some(credential) = credential_id(&user.object) else { return true };
    backup.find(&USERS, None, name).is_some_and(|earlier| credential_id(&earlier.object) != Some(credential))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::TestCluster;

    fn users(credentials: &Value) -> Snapshot {
        let mut cluster = TestCluster::new();
        for (name, id) in credentials.as_object().unwrap() {
            let spec = if id.is_null() { json!({}) } else { json!({"credentialID": id}) };
            let metadata = json!({"name": name});
            cluster.put(
                json!({"apiVersion": USERS.api_version(), "kind": USERS.kind, "metadata": metadata, "spec": spec}),
            );
        }
        cluster.snapshot
    }

    #[test]
    fn users_who_were_revoked_since_the_backup_are_removed() {
        let backup = users(&json!({"kept": "1", "revoked": "2", "added-again": "3"}));
        let present = users(&json!({"kept": "1", "revoked": null, "added-again": "4", "new": "5"}));
        let names = ["kept", "revoked", "added-again", "new", "of-sso"];
        let mut subjects = names.map(|name| json!({"kind": "User", "name": name})).to_vec();
        subjects.push(json!({"kind": "Group", "name": "revoked"}));
        let binding = Object::from_value(json!({
            "apiVersion": ROLEBINDINGS.api_version(), "kind": ROLEBINDINGS.kind, "metadata": {"name": "team"},
            "roleRef": {"name": "admin"}, "subjects": subjects,
        }));
        assert_eq!(
            Grant::new(&binding.unwrap(), &backup, &present).describe("team"),
            "rolebinding/team gives the role admin to user kept, user new, user of-sso, group revoked, but not to the \
             revoked user revoked, added-again"
        );
    }
}
