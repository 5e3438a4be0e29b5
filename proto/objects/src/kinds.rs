//! Kinds: their names, scope and access, and the [`Registry`] that lists them.
//!
//! The built-in kinds are declared once, in `kinds/builtin.rs`. Their constants, such as [`PODS`],
//! are for code that is about one kind. Code that handles any kind uses the [`Registry`] of a
//! snapshot, which also has the kinds of its CustomResourceDefinitions.
//!
//! Invariant: the names, plurals and short names of the built-in kinds are unique.

mod builtin;
mod definition;
mod registry;

use std::borrow::Cow;

use quorate_proto::kv::key::{Key, KeyError};

pub use self::{
    builtin::*,
    definition::{
        CLEANUP_FINALIZER, CustomVersion, Definition, ScalePaths, is_custom_api_version, is_reserved_group,
        version_priority,
    },
    registry::Registry,
};

/// The names, scope and access of one kind. A built-in kind borrows its names, so cloning it does
/// not allocate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kind {
    /// The kind name, such as `Pod`.
    pub kind: Cow<'static, str>,
    /// The API group; empty for the core group.
    pub group: Cow<'static, str>,
    /// The served version.
    pub version: Cow<'static, str>,
    /// The resource name, such as `pods`.
    pub plural: Cow<'static, str>,
    /// The singular name, such as `pod`.
    pub singular: Cow<'static, str>,
    /// The short names, such as `po`.
    pub short: Cow<'static, [Cow<'static, str>]>,
    /// Whether its objects live in a namespace.
    pub namespaced: bool,
    /// The operations that users may perform.
    pub access: Access,
}

/// The operations that users may perform on a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Users create, change and delete it.
    Full,
    /// Not served: the cluster's own records.
    Internal,
}

impl Kind {
    /// Returns the `apiVersion`, such as `v1` or `apps/v1`.
    #[must_use]
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.to_string() } else { format!("{}/{}", self.group, self.version) }
    }

    /// Returns the name used in messages, such as `pod` or `deployment.apps`.
    #[must_use]
    pub fn qualified(&self) -> String {
        let group = self.storage_group();
        if group.is_empty() { self.singular.to_string() } else { format!("{}.{group}", self.singular) }
    }

    /// Returns the group in which objects are stored. `events.k8s.io` is a view of core Events.
    fn storage_group(&self) -> &str {
        if self.group == EVENTS_GROUP && self.plural == EVENTS.plural { "" } else { &self.group }
    }

    /// Returns the name that identifies this kind in a request. That of a custom kind includes the
    /// version, as in `widgets.example.com/v1`.
    #[must_use]
    pub fn request_name(&self) -> String {
        if self.is_builtin() { self.qualified() } else { format!("{}.{}", self.plural, self.api_version()) }
    }

    /// Returns the key of one object. The namespace defaults to `default`, and is ignored for a
    /// cluster-scoped kind.
    ///
    /// # Errors
    /// Fails if the name or the namespace cannot be part of a key.
    pub fn key(&self, namespace: Option<&str>, name: &str) -> Result<Key, KeyError> {
        let namespace = self.namespaced.then(|| namespace.unwrap_or("default"));
        Key::new(self.storage_group(), &self.plural, namespace, name)
    }

    /// Returns the key prefix of this kind, optionally restricted to one namespace.
    #[must_use]
    pub fn prefix(&self, namespace: Option<&str>) -> String {
        let group = if self.storage_group().is_empty() { "core" } else { &self.group };
        match namespace.filter(|_| self.namespaced) {
            Some(namespace) => format!("/{group}/{}/{namespace}/", self.plural),
            None => format!("/{group}/{}/", self.plural),
        }
    }

    /// Returns whether the API serves this kind.
    #[must_use]
    pub fn is_served(&self) -> bool {
        self.access != Access::Internal
    }

    /// Returns whether this is a built-in kind, in any of its API versions.
    #[must_use]
    pub fn is_builtin(&self) -> bool {
        KINDS.iter().any(|builtin| builtin.is_same_resource(self))
    }

    /// Returns whether both kinds are versions of the same resource.
    #[must_use]
    pub fn is_same_resource(&self, other: &Self) -> bool {
        self.plural == other.plural && self.storage_group() == other.storage_group()
    }

    /// Looks up a built-in kind like [`Registry::by_name`].
    #[must_use]
    pub fn from_name(text: &str) -> Option<&'static Self> {
        Registry::builtin().by_name(text)
    }

    /// Looks up a built-in kind like [`Registry::by_type_meta`].
    #[must_use]
    pub fn from_type_meta(api_version: &str, kind: &str) -> Option<&'static Self> {
        Registry::builtin().by_type_meta(api_version, kind)
    }

    /// Returns whether `key` belongs to this kind.
    #[must_use]
    pub fn matches_key(&self, key: &Key) -> bool {
        key.has_resource(self.storage_group(), &self.plural)
    }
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
            let names = [&kind.plural, &kind.singular].into_iter().chain(kind.short.iter());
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
            assert_eq!(Registry::builtin().by_key(&key), Some(*kind));
        }
    }

    #[test]
    fn no_kind_uses_kv_group() {
        assert!(KINDS.iter().all(|kind| kind.group != quorate_proto::rpc::kv::GROUP));
    }
}
