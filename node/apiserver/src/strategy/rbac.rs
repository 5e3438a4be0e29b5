//! Strategies of the `rbac.authorization.k8s.io` group.

use quorate_objects::object::Object;

use super::Strategy;
use crate::{printers::Column, validation::names};

/// The strategy of Roles and ClusterRoles.
pub(super) struct RoleStrategy;

impl Strategy for RoleStrategy {
    fn validate_name(&self, name: &str) -> Result<(), String> {
        names::path_segment(name)
    }

    fn columns(&self) -> Vec<Column> {
        vec![Column::name(), Column::path("CREATED AT", &["metadata", "creationTimestamp"], "")]
    }
}

/// The strategy of RoleBindings and ClusterRoleBindings.
pub(super) struct RoleBindingStrategy;

impl Strategy for RoleBindingStrategy {
    fn validate_name(&self, name: &str) -> Result<(), String> {
        names::path_segment(name)
    }

    fn columns(&self) -> Vec<Column> {
        let role = |binding: &Object| {
            ["kind", "name"].map(|field| binding.text(&["roleRef", field]).unwrap_or_default()).join("/")
        };
        vec![
            Column::name(),
            Column::computed("ROLE", role),
            Column::age(),
            Column::computed("USERS", |binding| subjects(binding, "User")).wide(),
            Column::computed("GROUPS", |binding| subjects(binding, "Group")).wide(),
            Column::computed("SERVICEACCOUNTS", |binding| subjects(binding, "ServiceAccount")).wide(),
        ]
    }
}

/// Lists the subjects of one kind.
fn subjects(binding: &Object, kind: &str) -> String {
    let subjects = binding.items(&["subjects"]).iter().filter(|subject| subject["kind"] == kind);
    let names = subjects.map(|subject| {
        let [namespace, name] = ["namespace", "name"].map(|field| subject[field].as_str().unwrap_or_default());
        if kind == "ServiceAccount" { format!("{namespace}/{name}") } else { name.to_owned() }
    });
    names.collect::<Vec<_>>().join(", ")
}
