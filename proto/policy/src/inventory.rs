//! The inventory of the metadata and fields that Quorate acts on, and of who may write them.
//!
//! The API server enforces the inventory on every write, and `docs/reference/metadata.md` is
//! generated from it. A repository test fails if a key in Quorate's domain has no entry.
//!
//! Invariant: on a Node, a key in Quorate's domain is writable only if its entry says so. Many charts
//! may patch Nodes, and must not be able to give a worker the cluster's keys.

mod enforcement;
mod ineffective_keys;
mod kubernetes_entries;
mod own_entries;
mod volume_entries;

use quorate_objects::kinds::Kind;

pub use self::{
    enforcement::{RequiredPermission, enforce, is_exempt_from_collection, remove_protected, required_permissions},
    ineffective_keys::ineffective_key_warnings,
};

/// The domain of Quorate's keys, which is also the API group of every [`Permission`].
pub const DOMAIN: &str = "quorate.dev";

/// One key, field or object that Quorate acts on.
#[derive(Debug, Clone, Copy)]
pub struct Entry {
    /// The key, or a prefix of keys if it ends in a slash.
    pub key: &'static str,
    /// The kinds on which it has an effect. Empty for all kinds.
    pub kinds: &'static [&'static Kind],
    /// The part of an object that holds it.
    pub location: Location,
    /// Who may write it.
    pub writer: Writer,
    /// What it decides, in Markdown.
    pub effect: &'static str,
}

/// The part of an object that an entry's key names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location {
    /// A key of `metadata.labels`.
    Label,
    /// A key of `metadata.annotations`.
    Annotation,
    /// An item of `metadata.finalizers`.
    Finalizer,
    /// The key of an item of `spec.taints`.
    Taint,
    /// The type of an item of `status.conditions`.
    Condition,
    /// A field, as a path with dots.
    Field,
    /// A whole object, as `NAMESPACE/NAME`.
    Object,
    /// The value of a field that names a part of Quorate, such as its provisioner.
    Value,
}

/// Who may write an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    /// Users who may edit the object.
    Editors,
    /// The cluster. Editors may change it too, because that gives them nothing that they lack.
    ClusterAndEditors,
    /// Only the cluster. A client's change is discarded with a warning.
    Cluster,
    /// Editors who also have this permission. A change by any other is forbidden.
    Permission(Permission),
    /// The described writers. A subresource or a rule of the kind enforces that, not the inventory.
    Other(&'static str),
}

/// An RBAC verb on a cluster-scoped resource in the API group [`DOMAIN`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Permission {
    /// The verb.
    pub verb: &'static str,
    /// The plural resource name.
    pub resource: &'static str,
}

impl Entry {
    /// Returns whether the entry describes `key`.
    #[must_use]
    pub fn matches(&self, key: &str) -> bool {
        if self.key.ends_with('/') { key.starts_with(self.key) } else { key == self.key }
    }

    fn applies_to(&self, kind: &Kind) -> bool {
        self.kinds.is_empty() || self.kinds.iter().any(|listed| listed.is_same_resource(kind))
    }
}

impl Location {
    /// Returns the location's name in messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Label => "label",
            Self::Annotation => "annotation",
            Self::Finalizer => "finalizer",
            Self::Taint => "taint",
            Self::Condition => "condition",
            Self::Field => "field",
            Self::Object => "object",
            Self::Value => "value",
        }
    }
}

/// Iterates over all entries.
pub fn entries() -> impl Iterator<Item = &'static Entry> {
    own_entries::ENTRIES.iter().chain(volume_entries::ENTRIES).chain(kubernetes_entries::ENTRIES)
}

/// Returns whether the prefix of a key is [`DOMAIN`] or one of its subdomains.
#[must_use]
pub fn is_own_key(key: &str) -> bool {
    let Some((prefix, _)) = key.split_once('/') else { return false };
    prefix.strip_suffix(DOMAIN).is_some_and(|subdomain| subdomain.is_empty() || subdomain.ends_with('.'))
}

#[cfg(test)]
mod tests;
