//! The kind registry: the built-in kinds and the kinds of all established CRDs.
//!
//! Every snapshot maintains the registry of its own revision.
//!
//! Invariant: the built-in kinds are always present and come first, so they win an ambiguous name.
//! No two kinds share a key prefix.

use std::{iter, sync::Arc};

use quorate_proto::kv::key::Key;

use super::{ALL, CustomVersion, Definition, KINDS, Kind, OLDER_VERSIONS, SCALABLE};

/// The built-in kinds, followed by the custom kinds in the order of their CRDs' names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Registry {
    definitions: Vec<Arc<Definition>>,
}

impl Registry {
    /// Returns the registry that has only the built-in kinds.
    #[must_use]
    pub fn builtin() -> &'static Self {
        static BUILTIN: Registry = Registry { definitions: Vec::new() };
        &BUILTIN
    }

    /// Adds, replaces or removes the kinds of the CRD called `name`. A definition with another name
    /// counts as a removal, because it would share its keys with another CRD.
    pub fn set(&mut self, name: &str, definition: Option<Definition>) {
        let (plural, group) = name.split_once('.').unwrap_or_default();
        let position = self.position(group, plural);
        if let Ok(index) = position {
            self.definitions.remove(index);
        }
        if let Some(definition) = definition.filter(|definition| definition.name() == name) {
            self.definitions.insert(position.unwrap_or_else(|index| index), Arc::new(definition));
        }
    }

    fn position(&self, group: &str, plural: &str) -> Result<usize, usize> {
        self.definitions.binary_search_by(|found| (&*found.kind.plural, &*found.kind.group).cmp(&(plural, group)))
    }

    /// Returns the established CRDs. An entry keeps its allocation until its CRD changes.
    #[must_use]
    pub fn definitions(&self) -> &[Arc<Definition>] {
        &self.definitions
    }

    /// Returns the CRD of a custom kind.
    #[must_use]
    pub fn definition(&self, kind: &Kind) -> Option<&Arc<Definition>> {
        self.definitions.get(self.position(&kind.group, &kind.plural).ok()?)
    }

    /// Returns the version of a CRD that declares a custom kind.
    #[must_use]
    pub fn custom_version(&self, kind: &Kind) -> Option<&CustomVersion> {
        self.definition(kind)?.versions.iter().find(|version| version.kind.version == kind.version)
    }

    /// Returns whether a kind has the `scale` subresource.
    #[must_use]
    pub fn is_scalable(&self, kind: &Kind) -> bool {
        SCALABLE.contains(&kind) || self.custom_version(kind).is_some_and(|version| version.scale.is_some())
    }

    /// Returns the field that holds the desired replica count of a scalable kind.
    #[must_use]
    pub fn replicas_path(&self, kind: &Kind) -> Vec<&str> {
        let custom = self.custom_version(kind).and_then(|version| version.scale.as_ref());
        custom
            .map_or_else(|| vec!["spec", "replicas"], |scale| scale.spec_replicas.iter().map(String::as_str).collect())
    }

    /// Returns the kind name of a list of objects, such as `PodList`.
    #[must_use]
    pub fn list_kind(&self, kind: &Kind) -> String {
        self.definition(kind).map_or_else(|| format!("{}List", kind.kind), |definition| definition.list_kind.clone())
    }

    /// Returns the categories of a kind, such as `all`.
    #[must_use]
    pub fn categories(&self, kind: &Kind) -> Vec<&str> {
        match self.definition(kind) {
            Some(definition) => definition.categories.iter().map(String::as_str).collect(),
            None => ALL.contains(&kind).then_some("all").into_iter().collect(),
        }
    }

    /// Iterates over all kinds in their preferred versions, including the internal ones.
    pub fn iter(&self) -> impl Iterator<Item = &Kind> {
        KINDS.iter().copied().chain(self.definitions.iter().map(|definition| &definition.kind))
    }

    /// Iterates over the served kinds, in their preferred versions.
    pub fn served(&self) -> impl Iterator<Item = &Kind> {
        self.iter().filter(|kind| kind.is_served())
    }

    /// Lists one name of each served kind for a message, such as `namespaces, nodes, …`.
    #[must_use]
    pub fn list_served(&self, name: impl Fn(&Kind) -> &str) -> String {
        self.served().map(name).collect::<Vec<_>>().join(", ")
    }

    /// Iterates over all served versions of all kinds, preferred versions first.
    pub fn served_versions(&self) -> impl Iterator<Item = &Kind> {
        self.served().chain(OLDER_VERSIONS.iter()).chain(self.other_custom_versions())
    }

    /// Iterates over the served versions of the custom kinds, except for the preferred ones.
    fn other_custom_versions(&self) -> impl Iterator<Item = &Kind> {
        self.definitions.iter().flat_map(|definition| definition.served().skip(1))
    }

    /// Iterates over the kinds whose objects live in a namespace.
    pub fn namespaced(&self) -> impl Iterator<Item = &Kind> {
        self.iter().filter(|kind| kind.namespaced)
    }

    /// Looks up a kind by plural, singular, short name or kind name, optionally with the group
    /// (`deployments.apps`) or with version and group (`deployments.v1.apps`). Also accepts
    /// [`Kind::request_name`].
    #[must_use]
    pub fn by_name(&self, text: &str) -> Option<&Kind> {
        if let Some((name, version)) = text.split_once('/') {
            let (plural, group) = name.split_once('.')?;
            let definition = self.definitions.get(self.position(group, plural).ok()?)?;
            return definition.served().find(|kind| kind.version == version);
        }
        let text = text.to_ascii_lowercase();
        let (name, group) = text.split_once('.').map_or((text.as_str(), None), |(name, group)| (name, Some(group)));
        self.iter().chain(self.other_custom_versions()).find(|kind| {
            has_name(kind, name)
                && group.is_none_or(|group| {
                    group == kind.group || group.split_once('.') == Some((&*kind.version, &*kind.group))
                })
        })
    }

    /// Looks up a kind by the `apiVersion` and `kind` of an object.
    #[must_use]
    pub fn by_type_meta(&self, api_version: &str, kind: &str) -> Option<&Kind> {
        let mut candidates = self.iter().chain(self.other_custom_versions());
        candidates.find(|candidate| candidate.kind == kind && candidate.api_version() == api_version)
    }

    /// Like [`Self::by_type_meta`], but ignores the version, as for an owner reference that was
    /// written before its version was retired.
    #[must_use]
    pub fn by_group_kind(&self, api_version: &str, kind: &str) -> Option<&Kind> {
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        self.iter().find(|candidate| candidate.kind == kind && candidate.group == group)
    }

    /// Returns the kind of the object stored under `key`.
    #[must_use]
    pub fn by_key(&self, key: &Key) -> Option<&Kind> {
        self.iter().find(|kind| kind.matches_key(key))
    }
}

fn has_name(kind: &Kind, name: &str) -> bool {
    let long = [&kind.plural, &kind.singular].into_iter();
    long.chain(kind.short.iter()).chain(iter::once(&kind.kind)).any(|own| own.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds::SERVICES;

    fn services_in(group: &str) -> Option<Definition> {
        let names = json!({
            "plural": "services", "singular": "service", "shortNames": ["svc"], "kind": "Service", "listKind": "Services",
        });
        let versions = json!([
            {"name": "v1beta1", "served": true, "storage": true},
            {"name": "v1", "served": true},
            {"name": "v2", "served": false},
        ]);
        Definition::new(&json!({"group": group, "names": names, "scope": "Cluster", "versions": versions}), &names)
    }

    #[test]
    fn custom_kind_is_found_in_its_served_versions() {
        let mut registry = Registry::default();
        registry.set("services.example.com", services_in("example.com"));
        let version = |kind: Option<&Kind>| kind.map(Kind::api_version).unwrap_or_default();
        assert_eq!(registry.by_name("svc"), Some(&SERVICES), "built-in kinds win an ambiguous name");
        for (name, expected) in [
            ("svc.example.com", "example.com/v1"),
            ("services.v1beta1.example.com", "example.com/v1beta1"),
            ("services.example.com/v1beta1", "example.com/v1beta1"),
            ("services.example.com/v2", ""),
        ] {
            assert_eq!(version(registry.by_name(name)), expected, "{name}");
        }
        assert_eq!(version(registry.by_type_meta("example.com/v1beta1", "Service")), "example.com/v1beta1");
        assert_eq!(registry.by_type_meta("example.com/v2", "Service"), None);
        assert_eq!(version(registry.by_group_kind("example.com/v2", "Service")), "example.com/v1");
        registry.set("services.example.com", None);
        assert_eq!(&registry, Registry::builtin());
    }

    #[test]
    fn request_name_is_not_confused_with_a_version() {
        let mut registry = Registry::default();
        for group in ["example.com", "v1.example.com"] {
            registry.set(&format!("services.{group}"), services_in(group));
        }
        for kind in registry.served_versions().filter(|kind| !kind.is_builtin()) {
            assert_eq!(registry.by_name(&kind.request_name()), Some(kind));
        }
    }

    #[test]
    fn definition_cannot_claim_the_keys_of_other_kinds() {
        for group in ["core", "quorate.dev", quorate_proto::rpc::kv::GROUP, "example.com/x"] {
            assert_eq!(services_in(group), None, "{group}");
        }
        let mut registry = Registry::default();
        registry.set("others.example.com", services_in("example.com"));
        assert_eq!(&registry, Registry::builtin());
    }
}
