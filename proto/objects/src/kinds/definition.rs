//! The kinds that a CustomResourceDefinition (CRD) declares: their names, versions and subresources.
//!
//! Schemas are not parsed here. The API server compiles them when it first needs them.
//!
//! Invariant: a definition's group is not reserved, so its storage keys are disjoint from those of
//! the built-in kinds, of Quorate's internal records and of the key-value store.

use std::{borrow::Cow, cmp::Reverse};

use serde_json::{Map, Value};

use super::{Access, KINDS, Kind};
use crate::json_list::items;

/// The finalizer that keeps a deleted CRD until its custom resources are deleted.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// Quorate's own API group. Its subdomains are reserved too.
const OWN_GROUP: &str = "quorate.dev";

/// The built-in groups that have no stored kinds.
const VIRTUAL_GROUPS: [&str; 4] = ["authentication.k8s.io", "authorization.k8s.io", "events.k8s.io", "metrics.k8s.io"];

/// An established CRD.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Definition {
    /// The kind in its preferred version. Its access is `Internal` if no version is served.
    pub kind: Kind,
    /// All versions, in descending [priority](version_priority).
    pub versions: Vec<CustomVersion>,
    /// The `apiVersion` in which objects are written to the store.
    pub storage_api_version: String,
    /// The kind name of a list, such as `WidgetList`.
    pub list_kind: String,
    /// The categories, such as `all`.
    pub categories: Vec<String>,
}

/// One version of a custom kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CustomVersion {
    /// The kind in this version. Its access is `Internal` if the version is not served.
    pub kind: Kind,
    /// Whether `status` is a subresource. Otherwise it is an ordinary field.
    pub has_status: bool,
    /// The fields behind the `scale` subresource, if there is one.
    pub scale: Option<ScalePaths>,
    /// The warning for clients of a deprecated version.
    pub deprecation_warning: Option<String>,
}

/// The fields of an object that its `scale` subresource exposes, each as a list of field names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScalePaths {
    /// The desired replica count.
    pub spec_replicas: Vec<String>,
    /// The observed replica count.
    pub status_replicas: Vec<String>,
    /// The label selector, in its string form. Empty if there is none.
    pub label_selector: Vec<String>,
}

impl Definition {
    /// Reads a stored CRD under its accepted names. Returns `None` if it is not established.
    #[must_use]
    pub fn established(crd: &Map<String, Value>) -> Option<Self> {
        let status = crd.get("status")?;
        let mut conditions = items(&status["conditions"]).iter();
        conditions.find(|condition| condition["type"] == "Established" && condition["status"] == "True")?;
        Self::new(crd.get("spec")?, &status["acceptedNames"])
    }

    /// Reads the `spec` of a defaulted CRD under the given names. Returns `None` if the group is
    /// reserved or a required field is missing.
    #[must_use]
    pub fn new(spec: &Value, names: &Value) -> Option<Self> {
        let text = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
        let unversioned = Kind {
            kind: text(&names["kind"])?.into(),
            group: text(&spec["group"]).filter(|group| !is_reserved_group(group))?.into(),
            version: Cow::default(),
            // Users can write the accepted names, but must not choose another CRD's storage keys.
            plural: text(&spec["names"]["plural"])?.into(),
            singular: text(&names["singular"])?.into(),
            short: items(&names["shortNames"]).iter().filter_map(text).map(Cow::from).collect(),
            namespaced: spec["scope"] == "Namespaced",
            access: Access::Full,
        };
        unversioned.key(None, "name").ok()?;
        let declared = items(&spec["versions"]);
        let storage = CustomVersion::new(&unversioned, declared.iter().find(|version| version["storage"] == true)?)?;
        let versions = declared.iter().map(|version| CustomVersion::new(&unversioned, version));
        let mut versions: Vec<_> = versions.collect::<Option<_>>()?;
        versions.sort_by(|one, other| version_priority(&one.kind.version).cmp(&version_priority(&other.kind.version)));
        let preferred = versions.iter().find(|version| version.kind.is_served()).unwrap_or(&storage);
        Some(Self {
            kind: preferred.kind.clone(),
            storage_api_version: storage.kind.api_version(),
            list_kind: text(&names["listKind"])?,
            categories: items(&names["categories"]).iter().filter_map(text).collect(),
            versions,
        })
    }

    /// Returns the name of the CRD, such as `widgets.example.com`.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}.{}", self.kind.plural, self.kind.group)
    }

    /// Iterates over the served versions, the preferred one first.
    pub fn served(&self) -> impl Iterator<Item = &Kind> {
        self.versions.iter().map(|version| &version.kind).filter(|kind| kind.is_served())
    }
}

impl CustomVersion {
    fn new(unversioned: &Kind, declared: &Value) -> Option<Self> {
        let access = if declared["served"] == true { Access::Full } else { Access::Internal };
        let kind = Kind { version: declared["name"].as_str()?.to_owned().into(), access, ..unversioned.clone() };
        let scale = declared["subresources"].get("scale").map(|scale| {
            let path = |field: &str| {
                let names = scale[field].as_str().unwrap_or_default().split('.');
                names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
            };
            ScalePaths {
                spec_replicas: path("specReplicasPath"),
                status_replicas: path("statusReplicasPath"),
                label_selector: path("labelSelectorPath"),
            }
        });
        let deprecation_warning = (declared["deprecated"] == true).then(|| {
            let own = declared["deprecationWarning"].as_str();
            own.map_or_else(|| format!("{} {} is deprecated", kind.api_version(), kind.kind), str::to_owned)
        });
        Some(Self { kind, has_status: declared["subresources"]["status"].is_object(), scale, deprecation_warning })
    }
}

/// Returns whether CRDs must not use an API group: it has no dot, is built in or belongs to Quorate.
#[must_use]
pub fn is_reserved_group(group: &str) -> bool {
    !group.contains('.')
        || group.strip_suffix(OWN_GROUP).is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('.'))
        || VIRTUAL_GROUPS.contains(&group)
        || KINDS.iter().any(|kind| kind.group == group)
}

/// Returns whether an `apiVersion` has a group that CRDs may use.
#[must_use]
pub fn is_custom_api_version(api_version: &str) -> bool {
    api_version.split_once('/').is_some_and(|(group, _)| !is_reserved_group(group))
}

/// Returns the sort key of an API version. As in Kubernetes, stable versions come before beta and
/// alpha versions, higher numbers come first, and all other names follow in alphabetical order.
#[must_use]
pub fn version_priority(version: &str) -> impl Ord + use<'_> {
    let numbers = version.strip_prefix('v').and_then(|rest| {
        let (stability, (major, minor)) = [(1, "beta"), (0, "alpha")]
            .into_iter()
            .find_map(|(stability, word)| Some((stability, rest.split_once(word)?)))
            .unwrap_or((2, (rest, "0")));
        Some((stability, major.parse::<u64>().ok()?, minor.parse::<u64>().ok()?))
    });
    (Reverse(numbers), version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_sorted_by_stability_then_number() {
        let expected =
            ["v10", "v2", "v1", "v11beta2", "v10beta3", "v3beta1", "v12alpha1", "v11alpha2", "foo1", "foo10"];
        let mut versions = expected;
        versions.reverse();
        versions.sort_by_key(|version| version_priority(version));
        assert_eq!(versions, expected);
    }

    #[test]
    fn builtin_and_internal_groups_are_reserved() {
        let kv = quorate_proto::rpc::kv::GROUP;
        for group in ["", "core", "apps", kv, "quorate.dev", "x.quorate.dev", "storage.k8s.io", "metrics.k8s.io"] {
            assert!(is_reserved_group(group), "{group}");
        }
        for group in ["example.com", "notquorate.dev", "gateway.networking.k8s.io", "snapshot.storage.k8s.io"] {
            assert!(!is_reserved_group(group), "{group}");
        }
    }
}
