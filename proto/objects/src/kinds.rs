//! The registry of kinds: names, scope, access and table columns.
//!
//! The API server, the CLI, tables and discovery all read it. Adding a kind takes an entry here, a
//! controller and tests. The entries are in `kinds/`, one file per API group.
//!
//! Invariant: names, plurals and short names are unique. This is the only list of kinds.

mod apps;
mod autoscaling;
mod batch;
mod core;
mod policy;
mod quorate;
mod scheduling;
mod storage;

use quorate_proto::kv::key::{Key, KeyError};

pub use self::{
    apps::{CONTROLLERREVISIONS, DAEMONSETS, DEPLOYMENTS, REPLICASETS, STATEFULSETS},
    autoscaling::HORIZONTALPODAUTOSCALERS,
    batch::{CRONJOBS, JOBS},
    core::{
        CONFIGMAPS, EVENTS, LIMITRANGES, NAMESPACES, NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS,
        RESOURCEQUOTAS, SECRETS, SERVICEACCOUNTS, SERVICES,
    },
    policy::DISRUPTIONBUDGETS,
    quorate::{ADDRESSES, CLUSTERS, IMAGES, JOINTOKENS, range_name},
    scheduling::PRIORITYCLASSES,
    storage::STORAGECLASSES,
};

/// All kinds in listing and apply order, with dependencies first.
pub const KINDS: &[&Kind] = &[
    &NAMESPACES,
    &NODES,
    &LIMITRANGES,
    &RESOURCEQUOTAS,
    &PRIORITYCLASSES,
    &CONFIGMAPS,
    &SECRETS,
    &SERVICEACCOUNTS,
    &SERVICES,
    &DISRUPTIONBUDGETS,
    &STORAGECLASSES,
    &PERSISTENTVOLUMES,
    &PERSISTENTVOLUMECLAIMS,
    &PODS,
    &REPLICASETS,
    &DEPLOYMENTS,
    &DAEMONSETS,
    &STATEFULSETS,
    &CONTROLLERREVISIONS,
    &JOBS,
    &CRONJOBS,
    &HORIZONTALPODAUTOSCALERS,
    &EVENTS,
    &CLUSTERS,
    &JOINTOKENS,
    &ADDRESSES,
    &IMAGES,
];

/// The kinds that have a settable replica count.
pub const SCALABLE: &[&Kind] = &[&DEPLOYMENTS, &REPLICASETS, &STATEFULSETS];

/// The kinds in the `all` category, in `kubectl`'s display order.
pub const ALL: [&Kind; 9] = [
    &PODS,
    &SERVICES,
    &DAEMONSETS,
    &DEPLOYMENTS,
    &REPLICASETS,
    &STATEFULSETS,
    &HORIZONTALPODAUTOSCALERS,
    &CRONJOBS,
    &JOBS,
];

/// The registry entry of one kind.
#[derive(Debug, PartialEq, Eq)]
pub struct Kind {
    /// The API group; empty for the core group.
    pub group: &'static str,
    /// The served version.
    pub version: &'static str,
    /// The kind name, such as `Pod`.
    pub kind: &'static str,
    /// The resource name, such as `pods`.
    pub plural: &'static str,
    /// The singular name, such as `pod`.
    pub singular: &'static str,
    /// The short names, such as `po`.
    pub short: &'static [&'static str],
    /// Whether its objects live in a namespace.
    pub namespaced: bool,
    /// The operations that users may perform.
    pub access: Access,
    /// The columns of its table, in order.
    pub columns: &'static [Column],
}

/// The operations that users may perform on a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Users create, change and delete it.
    Full,
    /// Users can read, update and delete objects, but only the cluster creates them (nodes,
    /// persistent volumes).
    NoCreate,
    /// Users can only read objects. The cluster writes them (events, controller revisions).
    ReadOnly,
    /// Not served: the cluster's own records.
    Internal,
}

/// A column of a table.
#[derive(Debug, PartialEq, Eq)]
pub struct Column {
    /// The heading, in capitals as `kubectl` prints it.
    pub name: &'static str,
    /// Whether it is shown only by `-o wide`.
    pub wide: bool,
    /// The source of the column's values.
    pub cell: Cell,
}

/// The source of a table cell's text.
#[derive(Debug, PartialEq, Eq)]
pub enum Cell {
    /// The value at a path, and the placeholder for a missing value.
    Path(&'static [&'static str], &'static str),
    /// The age of the timestamp at a path, such as `5m`, `3h12m` or `2d`.
    Age(&'static [&'static str]),
    /// Computed from the whole object, by the function of this name in `node/apiserver/src/printers.rs`.
    Computed(&'static str),
}

impl Kind {
    /// `apiVersion`: `v1`, `apps/v1`.
    #[must_use]
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.to_owned() } else { format!("{}/{}", self.group, self.version) }
    }

    /// Returns the name used in messages, such as `pod` or `deployment.apps`.
    #[must_use]
    pub fn qualified(&self) -> String {
        if self.group.is_empty() { self.singular.to_owned() } else { format!("{}.{}", self.singular, self.group) }
    }

    /// The key of one object. The namespace is left out for cluster-scoped kinds and `default` where it is missing.
    ///
    /// # Errors
    /// If the name or the namespace cannot be part of a key.
    pub fn key(&self, namespace: Option<&str>, name: &str) -> Result<Key, KeyError> {
        let namespace = self.namespaced.then(|| namespace.unwrap_or("default"));
        Key::new(self.group, self.plural, namespace, name)
    }

    /// Returns the key prefix of this kind, optionally restricted to one namespace.
    #[must_use]
    pub fn prefix(&self, namespace: Option<&str>) -> String {
        let group = if self.group.is_empty() { "core" } else { self.group };
        match namespace.filter(|_| self.namespaced) {
            Some(namespace) => format!("/{group}/{}/{namespace}/", self.plural),
            None => format!("/{group}/{}/", self.plural),
        }
    }

    /// Looks up a kind by plural, singular, short name or kind name, optionally with the group
    /// (`deployments.apps`).
    #[must_use]
    pub fn from_name(text: &str) -> Option<&'static Self> {
        let text = text.to_ascii_lowercase();
        let (name, group) = text.split_once('.').map_or((text.as_str(), None), |(name, group)| (name, Some(group)));
        KINDS.iter().copied().find(|kind| {
            let group_fits =
                group.is_none_or(|group| group == kind.group || format!("{}.{}", kind.version, kind.group) == group);
            let names = [kind.plural, kind.singular];
            group_fits && (names.contains(&name) || kind.short.contains(&name) || kind.kind.eq_ignore_ascii_case(name))
        })
    }

    /// Finds a kind by the `apiVersion` and `kind` of a manifest.
    #[must_use]
    pub fn from_type_meta(api_version: &str, kind: &str) -> Option<&'static Self> {
        KINDS.iter().copied().find(|row| row.kind == kind && row.api_version() == api_version)
    }

    /// Returns the kind of the object stored under `key`.
    #[must_use]
    pub fn from_key(key: &Key) -> Option<&'static Self> {
        KINDS.iter().copied().find(|row| row.matches_key(key))
    }

    /// Returns whether `key` belongs to this kind.
    #[must_use]
    pub fn matches_key(&self, key: &Key) -> bool {
        self.plural == key.resource() && self.group == key.group()
    }
}

const NAME: Column = Column { name: "NAME", wide: false, cell: Cell::Path(&["metadata", "name"], "") };
const AGE: Column = Column { name: "AGE", wide: false, cell: Cell::Age(&["metadata", "creationTimestamp"]) };

const fn computed(name: &'static str, function: &'static str) -> Column {
    Column { name, wide: false, cell: Cell::Computed(function) }
}

const fn wide(name: &'static str, cell: Cell) -> Column {
    Column { name, wide: true, cell }
}

const fn path(name: &'static str, path: &'static [&'static str], missing: &'static str) -> Column {
    Column { name, wide: false, cell: Cell::Path(path, missing) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn kind_is_found_by_all_its_names() {
        for name in ["deployments", "deployment", "deploy", "Deployment", "deployments.apps", "deployment.v1.apps"] {
            assert_eq!(Kind::from_name(name), Some(&DEPLOYMENTS), "{name}");
        }
        assert_eq!(Kind::from_name("pods.apps"), None);
        assert_eq!(Kind::from_type_meta("apps/v1", "Deployment"), Some(&DEPLOYMENTS));
        assert_eq!(Kind::from_type_meta("v1", "Deployment"), None);
    }

    #[test]
    fn kind_names_are_unique() {
        let mut seen = BTreeSet::new();
        for kind in KINDS {
            let names = [kind.plural, kind.singular].into_iter().chain(kind.short.iter().copied());
            for name in names.collect::<BTreeSet<_>>() {
                assert!(seen.insert(name), "{name} is used twice");
            }
        }
    }

    #[test]
    fn keys_start_with_kind_prefix() {
        for kind in KINDS {
            let key = kind.key(Some("shop"), "x").unwrap();
            assert!(key.as_str().starts_with(&kind.prefix(Some("shop"))));
            assert!(key.as_str().starts_with(&kind.prefix(None)));
            assert_eq!(Kind::from_key(&key), Some(*kind));
        }
    }

    #[test]
    fn no_kind_uses_kv_group() {
        assert!(KINDS.iter().all(|kind| kind.group != quorate_proto::rpc::kv::GROUP));
    }
}
