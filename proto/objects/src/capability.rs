//! The features that a node may lack because it runs an earlier release.
//!
//! [`crate::feature_gate`] decides whether the cluster as a whole may use one.
//!
//! Invariant: only the table in this file compares a feature with a release. A repository test fails if
//! other production code names one.

use crate::{
    node_role::{self, NodeRole},
    object::Object,
    release::Release,
};

const V0_2: Release = Release::new(0, 2, 0);
const V0_3: Release = Release::new(0, 3, 0);
const V0_4: Release = Release::new(0, 4, 0);
const V0_5: Release = Release::new(0, 5, 0);

/// Something that nodes can do since some release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    /// Takes part in the rotation of the CA, and does not trust its bridge certificates as roots.
    CaRotation,
    /// Notifies Teams, Discord and Telegram in their own formats.
    ChatFormats,
    /// Copies the data of a release, keeps the images of a namespace apart, and rolls back a release that crashes.
    ComposeReleases,
    /// Honours the annotations and container options with which Compose projects behave as under Docker.
    ComposeExtensions,
    /// Serves volumes in place, and stops, pauses and restarts a container without replacing it.
    ComposeProjects,
    /// Attaches, mounts and expands CSI and block volumes, and protects their attachments.
    CsiVolumes,
    /// Allocates the devices of DRA drivers.
    DynamicResourceAllocation,
    /// Reads encrypted Secrets, and records its public key.
    EncryptedSecrets,
    /// Serves the built-in kinds beyond the basic workloads, Services and local volumes.
    ExtendedKinds,
    /// Honours the [extended fields of pods](crate::pod::extended_spec), and those of other kinds that the
    /// API server holds back with them.
    ExtendedSpecs,
    /// Replaces the ID of a demoted member, and derives a new ID so that any member finds it again.
    IdReplacement,
    /// Stops a pod at once whose object was removed by force, and holds its shared claims meanwhile.
    ImmediateDeletion,
    /// Enforces the settings and annotations that restrict the access to an Ingress.
    IngressAccessControl,
    /// Knows the kubelet API, and that its port may be in `status.daemonEndpoints`.
    KubeletApi,
    /// Enforces `loadBalancerSourceRanges`.
    LoadBalancerSourceRanges,
    /// Leaves the `LoadBalancer` Services without a class to MetalLB.
    MetalLb,
    /// Works beside workers and witnesses.
    NodeRoles,
    /// Sends notifications as the leader.
    Notifications,
    /// Knows the setting `oidc-client-secret`, and does not disable single sign-on because of it.
    OidcClientSecret,
    /// Answers the TCP exchange of the self-test, and reports host paths that have become read-only.
    OutcomeChecks,
    /// Keeps Secrets in clear text after `quorate ca decrypt`.
    PausedEncryption,
    /// Finds the image pins of a template in a pin record.
    PinRecords,
    /// Sends a pinned image to a node that runs none of its pods.
    PinnedStandbyImages,
    /// Decodes a worker's reports of its drivers, expansions and free space.
    PluginReports,
    /// Declares the [pod features](crate::pod::features) of its runtime, and schedules by them.
    PodFeatures,
    /// Reports the metrics of probes.
    ProbeMetrics,
    /// Ignores the Nodes that have no machine.
    PlaceholderNodes,
    /// Restores the objects of one Compose project.
    ProjectRestore,
    /// Enforces RBAC and revocations, and issues and verifies service account tokens.
    Rbac,
    /// Provisions replicated volumes, and protects the annotation that declares support for them.
    ReplicatedVolumes,
    /// Routes pod traffic in the kernel, and reports its mode in a condition.
    RoutedPodNetwork,
    /// Scopes the ID of a request to its user and its contents.
    ScopedRequestIds,
    /// Forwards the SCTP ports of Services.
    Sctp,
    /// Applies the cluster's security settings.
    SecuritySettings,
    /// Tests itself, maintains the conditions with the results, and helps its peers to do so.
    SelfTest,
    /// Refuses to start an upgrade whose packages no trusted key has signed.
    SignedUpgrades,
    /// Follows repositories and images as the leader.
    Sources,
    /// Takes part in `quorate upgrade`.
    Upgrades,
    /// Verifies and deletes backups, orders them without a clock, keeps them by the calendar, and undoes restores.
    VerifiedBackups,
    /// Moves, backs up, restores and clones volumes.
    VolumeOperations,
    /// Measures volumes, and accepts the reports of free space.
    VolumeUsage,
}

impl Capability {
    /// Returns the release that introduced the capability.
    pub(crate) const fn first_release(self) -> Release {
        match self {
            Self::CaRotation
            | Self::EncryptedSecrets
            | Self::ExtendedKinds
            | Self::LoadBalancerSourceRanges
            | Self::NodeRoles
            | Self::Rbac
            | Self::RoutedPodNetwork => V0_2,
            Self::ComposeExtensions
            | Self::CsiVolumes
            | Self::DynamicResourceAllocation
            | Self::ExtendedSpecs
            | Self::IdReplacement
            | Self::IngressAccessControl
            | Self::KubeletApi
            | Self::MetalLb
            | Self::Notifications
            | Self::PausedEncryption
            | Self::PinRecords
            | Self::PinnedStandbyImages
            | Self::PluginReports
            | Self::PodFeatures
            | Self::ProbeMetrics
            | Self::ReplicatedVolumes
            | Self::ScopedRequestIds
            | Self::Sctp
            | Self::SecuritySettings
            | Self::Upgrades
            | Self::VolumeOperations
            | Self::VolumeUsage => V0_3,
            Self::ComposeProjects
            | Self::ImmediateDeletion
            | Self::PlaceholderNodes
            | Self::SelfTest
            | Self::VerifiedBackups => V0_4,
            Self::ChatFormats
            | Self::ComposeReleases
            | Self::OidcClientSecret
            | Self::OutcomeChecks
            | Self::ProjectRestore
            | Self::SignedUpgrades
            | Self::Sources => V0_5,
        }
    }

    /// Returns whether a version has the capability. One that cannot be parsed counts as current.
    #[must_use]
    pub fn is_in_version(self, version: &str) -> bool {
        Release::parse(version).is_none_or(|release| release >= self.first_release())
    }
}

impl Object {
    /// Returns whether a Node has a capability. A node whose release is unknown counts as current.
    #[must_use]
    pub fn supports(&self, capability: Capability) -> bool {
        node_role::version(self).is_none_or(|version| capability.is_in_version(version))
    }

    /// Like [`Self::supports`], but a node whose release is unknown has no capabilities. A worker needs
    /// this, because a member of release 0.2 leaves all versions out of its view.
    #[must_use]
    pub fn is_known_to_support(&self, capability: Capability) -> bool {
        node_role::release(self).is_some_and(|release| release >= capability.first_release())
    }

    /// Returns whether a Node is a member that lacks a capability. The version that any other role
    /// reports is ignored, because such a node may not weaken the cluster.
    #[must_use]
    pub fn is_member_without(&self, capability: Capability) -> bool {
        node_role::role(self) == NodeRole::Member && !self.supports(capability)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(version: Option<&str>) -> Object {
        let status = json!({"nodeInfo": {"kubeletVersion": version}});
        Object::from_value(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": status}))
            .unwrap()
    }

    #[test]
    fn capability_begins_with_its_release() {
        for (version, has_rbac, has_csi) in
            [("v0.1.9", false, false), ("v0.2.0+ab", true, false), ("v0.3.0-rc.1", true, true), ("v0.4.0", true, true)]
        {
            let node = node(Some(version));
            for (capability, expected) in [(Capability::Rbac, has_rbac), (Capability::CsiVolumes, has_csi)] {
                assert_eq!(capability.is_in_version(version), expected, "{version} {capability:?}");
                assert_eq!(node.supports(capability), expected, "{version} {capability:?}");
                assert_eq!(node.is_known_to_support(capability), expected, "{version} {capability:?}");
            }
        }
    }

    #[test]
    fn unknown_release_is_current_unless_proof_is_needed() {
        for version in [None, Some(""), Some("test")] {
            assert!(node(version).supports(Capability::CsiVolumes), "{version:?}");
            assert!(!node(version).is_known_to_support(Capability::Rbac), "{version:?}");
        }
    }

    #[test]
    fn only_a_member_holds_a_capability_back() {
        let mut node = node(Some("v0.1.0"));
        assert!(node.is_member_without(Capability::Rbac));
        node_role::set_role(&mut node, NodeRole::Worker);
        assert!(!node.is_member_without(Capability::Rbac));
    }
}
