//! The kind registry: the set of kinds that exist, which can change at run time.
//!
//! Invariant: the built-in kinds are always present and come first, so they win an ambiguous name.
//! No two kinds of a group share a name, and so no two kinds share a key prefix.

use std::{iter, sync::LazyLock};

use quorate_proto::{
    kv::key::{Key, KeyError},
    rpc::kv,
};
use thiserror::Error;

use super::{KINDS, Kind, OLDER_VERSIONS};

/// The built-in kinds, followed by the registered kinds in the order of their registration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registry {
    kinds: Vec<Kind>,
}

/// The reason why a kind cannot be registered or unregistered.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RegistryError {
    /// The group is empty, has no dot, or belongs to Quorate.
    #[error("API group `{0}` is reserved: use a domain name such as `example.com`")]
    ReservedGroup(String),
    /// The group and plural do not form a storage key.
    #[error("the kind's group and plural do not form a valid storage key")]
    InvalidKey(#[source] KeyError),
    /// Another kind of the same group has one of the names.
    #[error("the name `{name}` is already used by {existing}")]
    NameConflict {
        /// The conflicting name.
        name: String,
        /// The qualified name of the kind that has it.
        existing: String,
    },
    /// The kind is built in, or was never registered.
    #[error("{0} was not registered at run time")]
    NotRegistered(String),
}

impl Registry {
    /// Returns the registry that has only the built-in kinds. Clone it to register more.
    #[must_use]
    pub fn builtin() -> &'static Self {
        static BUILTIN: LazyLock<Registry> =
            LazyLock::new(|| Registry { kinds: KINDS.iter().copied().cloned().collect() });
        &BUILTIN
    }

    /// Adds a kind.
    ///
    /// # Errors
    /// Fails if its group is reserved, or its names are invalid or already used in its group.
    pub fn register(&mut self, kind: Kind) -> Result<(), RegistryError> {
        let is_internal = |other: &Kind| !other.is_served() && other.group == kind.group;
        if !kind.group.contains('.') || kind.group == kv::GROUP || self.iter().any(is_internal) {
            return Err(RegistryError::ReservedGroup(kind.group.into_owned()));
        }
        kind.key(None, "name").map_err(RegistryError::InvalidKey)?;
        for other in self.iter().filter(|other| other.group == kind.group) {
            if let Some(name) = names(&kind).find(|name| has_name(other, name)) {
                return Err(RegistryError::NameConflict { name: name.to_owned(), existing: other.qualified() });
            }
        }
        self.kinds.push(kind);
        Ok(())
    }

    /// Removes a registered kind. Its objects stay in the store, so delete them first.
    ///
    /// # Errors
    /// Fails if the kind is built in or not registered.
    pub fn unregister(&mut self, kind: &Kind) -> Result<(), RegistryError> {
        let index = self.iter().position(|other| other.is_same_resource(kind)).filter(|_| !kind.is_builtin());
        self.kinds.remove(index.ok_or_else(|| RegistryError::NotRegistered(kind.qualified()))?);
        Ok(())
    }

    /// Iterates over all kinds, including the internal ones.
    pub fn iter(&self) -> impl Iterator<Item = &Kind> {
        self.kinds.iter()
    }

    /// Iterates over the served kinds, in their storage versions.
    pub fn served(&self) -> impl Iterator<Item = &Kind> {
        self.iter().filter(|kind| kind.is_served())
    }

    /// Lists one name of each served kind for a message, such as `namespaces, nodes, …`.
    #[must_use]
    pub fn list_served(&self, name: impl Fn(&Kind) -> &str) -> String {
        self.served().map(name).collect::<Vec<_>>().join(", ")
    }

    /// Iterates over all served versions of all kinds, storage versions first.
    pub fn served_versions(&self) -> impl Iterator<Item = &Kind> {
        self.served().chain(OLDER_VERSIONS.iter())
    }

    /// Iterates over the kinds whose objects live in a namespace.
    pub fn namespaced(&self) -> impl Iterator<Item = &Kind> {
        self.iter().filter(|kind| kind.namespaced)
    }

    /// Looks up a kind by plural, singular, short name or kind name, optionally with the group
    /// (`deployments.apps`) or with version and group (`deployments.v1.apps`).
    #[must_use]
    pub fn by_name(&self, text: &str) -> Option<&Kind> {
        let text = text.to_ascii_lowercase();
        let (name, group) = text.split_once('.').map_or((text.as_str(), None), |(name, group)| (name, Some(group)));
        self.iter().find(|kind| {
            has_name(kind, name)
                && group.is_none_or(|group| {
                    group == kind.group || group.split_once('.') == Some((&*kind.version, &*kind.group))
                })
        })
    }

    /// Looks up a kind by the `apiVersion` and `kind` of an object.
    #[must_use]
    pub fn by_type_meta(&self, api_version: &str, kind: &str) -> Option<&Kind> {
        self.iter().find(|candidate| candidate.kind == kind && candidate.api_version() == api_version)
    }

    /// Returns the kind of the object stored under `key`.
    #[must_use]
    pub fn by_key(&self, key: &Key) -> Option<&Kind> {
        self.iter().find(|kind| kind.matches_key(key))
    }
}

/// Iterates over all names of a kind.
fn names(kind: &Kind) -> impl Iterator<Item = &str> {
    let long = [&kind.plural, &kind.singular].into_iter();
    long.chain(kind.short.iter()).chain(iter::once(&kind.kind)).map(|name| &**name)
}

fn has_name(kind: &Kind, name: &str) -> bool {
    names(kind).any(|own| own.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::{SERVICES, STORAGECLASSES};

    fn service_in(group: &str) -> Kind {
        Kind { group: group.to_owned().into(), ..SERVICES }
    }

    #[test]
    fn registered_kind_is_found_until_it_is_unregistered() {
        let (mut registry, kind) = (Registry::builtin().clone(), service_in("example.com"));
        registry.register(kind.clone()).unwrap();
        assert_eq!(registry.by_name("svc"), Some(&SERVICES), "built-in kinds win an ambiguous name");
        assert_eq!(registry.by_name("svc.example.com"), Some(&kind));
        assert_eq!(registry.by_name("services.v1.example.com"), Some(&kind));
        assert_eq!(registry.by_type_meta("example.com/v1", "Service"), Some(&kind));
        assert_eq!(registry.by_key(&kind.key(None, "web").unwrap()), Some(&kind));
        registry.unregister(&kind).unwrap();
        assert_eq!(&registry, Registry::builtin());
        assert!(matches!(registry.unregister(&kind), Err(RegistryError::NotRegistered(_))));
    }

    #[test]
    fn builtin_kinds_and_reserved_groups_are_protected() {
        let mut registry = Registry::builtin().clone();
        for group in ["", "core", "apps", "quorate.dev", kv::GROUP] {
            assert!(matches!(registry.register(service_in(group)), Err(RegistryError::ReservedGroup(_))), "{group}");
        }
        assert!(matches!(registry.register(service_in("example.com/x")), Err(RegistryError::InvalidKey(_))));
        assert!(matches!(registry.register(STORAGECLASSES), Err(RegistryError::NameConflict { .. })));
        assert!(matches!(registry.unregister(&SERVICES), Err(RegistryError::NotRegistered(_))));
        assert_eq!(&registry, Registry::builtin());
    }
}
