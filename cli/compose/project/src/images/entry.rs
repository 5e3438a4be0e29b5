//! The record's entry for one image name (pure). It is a stored format, so fields need defaults.

use std::collections::BTreeMap;

use quorate_proto::rpc::{
    image::ImageName,
    image_config::{ImageConfig, ImageDescription},
};
use serde::{Deserialize, Serialize};

/// Maximum number of engines that an entry remembers. Each run of a CI job may bring a new one.
const MAX_ENGINES: usize = 8;

/// Where the image of an entry comes from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Origin {
    /// A registry serves it by digest.
    Registry,
    /// A user has loaded or built it.
    Loaded,
    /// This project has loaded it from a client's engine.
    Engine,
    /// A node has it, and no registry has confirmed a digest.
    #[default]
    Node,
}

/// The image that a name refers to for a project.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Entry {
    pub(super) origin: Origin,
    /// The digest in the name's repository, if the origin is a registry.
    pub(super) digest: Option<String>,
    /// The image ID on the node that resolved the name.
    pub(super) id: String,
    pub(super) config: ImageConfig,
    /// The time of the last pull by name, in seconds since the Unix epoch.
    pub(super) pulled_at: Option<i64>,
    /// The IDs that were loaded under the name. If the cluster has other IDs, a user has loaded the image again since.
    pub(super) loaded_ids: Vec<String>,
    /// The image ID that each client's engine had under the name, by the engine's ID.
    pub(super) engines: BTreeMap<String, Option<String>>,
}

impl Entry {
    pub(super) fn new(origin: Origin, description: ImageDescription) -> Self {
        Self { origin, id: description.id, config: description.config, ..Self::default() }
    }

    /// Creates the entry for a pull at the time `now`, which supersedes `previous`.
    pub(super) fn pulled(description: ImageDescription, previous: Option<&Self>, now: i64) -> Self {
        // A new digest for the same image would restart the pods for nothing.
        let unchanged = previous.filter(|previous| previous.id == description.id);
        let digest = unchanged.and_then(|previous| previous.digest.clone());
        let digest = digest.or_else(|| description.source.as_deref().and_then(digest_of));
        let origin = if digest.is_some() { Origin::Registry } else { Origin::Node };
        Self { digest, pulled_at: Some(now), ..Self::new(origin, description) }
    }

    /// Returns the reference by which templates name the image.
    pub(super) fn reference(&self, name: &str) -> String {
        self.digest.as_deref().map_or_else(|| name.to_owned(), |digest| with_digest(name, digest))
    }

    /// Describes how this entry came to replace `previous`. The words follow the image's reference.
    pub(super) fn change_from(&self, previous: Option<&Self>) -> &'static str {
        // With a digest, the ID depends on the node's platform. Without a digest, only the ID identifies the image.
        let is_same = |other: &Self| other.digest == self.digest && (self.digest.is_some() || other.id == self.id);
        match self.origin {
            _ if previous.is_some_and(is_same) => "is unchanged",
            Origin::Loaded | Origin::Engine => "taken from the loaded images",
            Origin::Node if self.pulled_at.is_none() => "found on a node",
            Origin::Registry | Origin::Node => "pulled",
        }
    }

    /// Records the image that an engine has under the name.
    pub(super) fn remember_engine(&mut self, engine: &str, image: Option<String>) {
        if self.engines.len() >= MAX_ENGINES && !self.engines.contains_key(engine) {
            self.engines.pop_first();
        }
        self.engines.insert(engine.to_owned(), image);
    }
}

/// Returns the digest of a digest reference.
pub(super) fn digest_of(reference: &str) -> Option<String> {
    Some(reference.parse::<ImageName>().ok()?.digest()?.to_owned())
}

/// Appends a digest to a name that has none. The tag stays for readers.
pub(super) fn with_digest(name: &str, digest: &str) -> String {
    if name.contains('@') { name.to_owned() } else { format!("{name}@{digest}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(digit: &str) -> String {
        format!("sha256:{}", digit.repeat(64))
    }

    fn description(id: &str, digit: &str) -> ImageDescription {
        let source = Some(format!("web@{}", digest(digit)));
        ImageDescription { id: id.to_owned(), source, ..ImageDescription::default() }
    }

    #[test]
    fn reference_changes_only_with_the_image() {
        let first = Entry::pulled(description("one", "1"), None, 0);
        assert_eq!(first.reference("web:1"), format!("web:1@{}", digest("1")));
        assert_eq!(Entry::pulled(description("one", "2"), Some(&first), 0).digest, Some(digest("1")));
        assert_eq!(Entry::pulled(description("two", "2"), Some(&first), 0).digest, Some(digest("2")));

        let named_by_digest = format!("web@{}", digest("3"));
        assert_eq!(first.reference(&named_by_digest), named_by_digest);
    }

    #[test]
    fn change_is_reported_although_the_reference_stays() {
        let pulled = |id: &str, digit: &str| Entry::pulled(description(id, digit), None, 0);
        let loaded = |id: &str| Entry::new(Origin::Loaded, description(id, "1"));
        for (previous, entry, expected) in [
            (None, pulled("one", "1"), "pulled"),
            (Some(pulled("one", "1")), pulled("other platform", "1"), "is unchanged"),
            (Some(pulled("one", "1")), pulled("two", "2"), "pulled"),
            (None, loaded("one"), "taken from the loaded images"),
            (Some(loaded("one")), loaded("two"), "taken from the loaded images"),
            (Some(pulled("one", "1")), loaded("two"), "taken from the loaded images"),
            (Some(loaded("one")), loaded("one"), "is unchanged"),
            (None, Entry::new(Origin::Node, description("one", "1")), "found on a node"),
        ] {
            assert_eq!(entry.change_from(previous.as_ref()), expected, "{previous:?} to {entry:?}");
        }
    }

    #[test]
    fn engines_are_bounded() {
        let mut entry = Entry::default();
        for engine in (0..20).rev() {
            entry.remember_engine(&engine.to_string(), None);
        }
        assert_eq!(entry.engines.len(), MAX_ENGINES);
        assert!(entry.engines.contains_key("0"));
    }
}
