//! The pod features that only some nodes support, and how a node declares them.
//!
//! A Node of Kubernetes 1.34 has a field only for user namespaces, so a node lists all its features in
//! one condition. Unlike a label, only the node can set it. The agent does not rely on it, and asks its
//! runtime before it admits a pod.
//!
//! Invariant: a node supports only what it declares.

use std::collections::BTreeSet;

use super::resources::is_pod_level_set;
use crate::{accessors::PodSpec, object::Object};

/// The Node condition whose message lists the supported features. A node without any has no such condition.
pub const CONDITION: &str = "PodFeatures";

/// A feature that depends on the node's container runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PodFeature {
    /// `hostUsers: false`.
    UserNamespaces,
    /// Volumes of the type `image`.
    ImageVolumes,
    /// Pod-level `resources`.
    PodLevelResources,
}

impl PodFeature {
    /// All features.
    pub const ALL: [Self; 3] = [Self::UserNamespaces, Self::ImageVolumes, Self::PodLevelResources];

    /// Returns the name in [`CONDITION`], which is that of Kubernetes' feature gate.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::UserNamespaces => "UserNamespacesSupport",
            Self::ImageVolumes => "ImageVolume",
            Self::PodLevelResources => "PodLevelResources",
        }
    }

    /// Returns the words for the setting in messages.
    #[must_use]
    pub const fn setting(self) -> &'static str {
        match self {
            Self::UserNamespaces => "`hostUsers: false`",
            Self::ImageVolumes => "image volumes",
            Self::PodLevelResources => "pod-level `resources`",
        }
    }

    /// Returns what a node needs to support the feature.
    #[must_use]
    pub const fn requirement(self) -> &'static str {
        match self {
            Self::UserNamespaces => "`--runtime native` and Linux 6.3",
            Self::ImageVolumes | Self::PodLevelResources => "`--runtime native`",
        }
    }

    /// Returns the sentence that `node`, such as "node n1", lacks the feature.
    #[must_use]
    pub fn refusal(self, node: &str) -> String {
        format!("{node} does not support {}; that needs {}", self.setting(), self.requirement())
    }

    /// Returns whether a pod or a template uses the feature.
    fn is_used_by(self, spec: PodSpec<'_>) -> bool {
        match self {
            Self::UserNamespaces => spec.as_json()["hostUsers"] == false,
            Self::ImageVolumes => spec.volumes().any(|volume| volume.as_json()["image"].is_object()),
            Self::PodLevelResources => is_pod_level_set(spec),
        }
    }
}

/// A set of features: those that a pod needs, or those that a node supports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodFeatures(BTreeSet<PodFeature>);

impl PodFeatures {
    /// Returns the features that a pod or a template needs.
    #[must_use]
    pub fn required_by(spec: PodSpec<'_>) -> Self {
        PodFeature::ALL.into_iter().filter(|feature| feature.is_used_by(spec)).collect()
    }

    /// Returns the features that a node declares. Names from later releases are ignored.
    #[must_use]
    pub fn supported_by(node: &Object) -> Self {
        let condition = node.as_node().status().condition(CONDITION).filter(|condition| condition.is_true());
        let message = condition.and_then(|condition| condition.message()).unwrap_or_default();
        PodFeature::ALL.into_iter().filter(|feature| message.split(',').any(|name| name == feature.name())).collect()
    }

    /// Returns the message of [`CONDITION`].
    #[must_use]
    pub fn encode(&self) -> String {
        self.0.iter().map(|feature| feature.name()).collect::<Vec<_>>().join(",")
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the first of these features that is not `supported`.
    #[must_use]
    pub fn first_missing(&self, supported: &Self) -> Option<PodFeature> {
        self.0.difference(&supported.0).next().copied()
    }
}

impl FromIterator<PodFeature> for PodFeatures {
    fn from_iter<I: IntoIterator<Item = PodFeature>>(features: I) -> Self {
        Self(features.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_effective_settings_need_a_feature() {
        for (spec, expected) in [
            (json!({"hostUsers": true, "resources": {"limits": {}}, "volumes": [{"emptyDir": {}}]}), ""),
            (json!({"hostUsers": false}), "UserNamespacesSupport"),
            (json!({"volumes": [{"emptyDir": {}}, {"image": {}}]}), "ImageVolume"),
            (json!({"resources": {"requests": {"cpu": "1"}}}), "PodLevelResources"),
            (json!({"resources": {"limits": {"memory": "1Gi"}}}), "PodLevelResources"),
        ] {
            assert_eq!(PodFeatures::required_by(PodSpec::new(&spec)).encode(), expected, "{spec}");
        }
    }

    #[test]
    fn node_supports_only_what_it_declares() {
        for (status, message, expected) in [
            ("True", "Later,PodLevelResources,ImageVolume", "ImageVolume,PodLevelResources"),
            ("True", "ImageVolumeWithDigest", ""),
            ("False", "ImageVolume", ""),
        ] {
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": {
                "conditions": [{"type": CONDITION, "status": status, "message": message}],
            }});
            let supported = PodFeatures::supported_by(&Object::from_value(node).unwrap());
            assert_eq!(supported.encode(), expected, "{status} {message}");
        }
    }
}
