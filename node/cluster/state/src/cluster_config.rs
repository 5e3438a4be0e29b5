//! Cluster-wide configuration: address ranges, DNS zone and voter limit.
//!
//! The settings are chosen at `quorate up`, stored with the certificate authority in the singleton
//! `Cluster` object, and sent to every joining node.
//!
//! Invariant: the ranges never overlap, and never change once addresses have been allocated from
//! them.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use quorate_objects::{
    accessors::POD_CIDR_PREFIX_LEN,
    dual_stack::{DualStack, EXTRA_BITS, Ipv6Ranges},
    kinds::CLUSTERS,
    object::Object,
    settings::read_cluster,
    snapshot::Snapshot,
};
use quorate_options::voters::{InvalidVoterCount, MAX_VOTERS, check_voters};
use quorate_proto::ids::ClusterId;
use quorate_routing::network_settings::is_routable;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use thiserror::Error;

/// Name of the singleton `Cluster` object.
pub const CLUSTER: &str = "cluster";

/// The cluster's settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterSettings {
    /// The cluster ID.
    pub cluster_id: ClusterId,
    /// Range of service addresses. These are local on every node.
    pub service_range: Ipv4Net,
    /// Range of pod addresses. Each node gets a /24.
    pub pod_range: Ipv4Net,
    /// The IPv6 ranges of a dual-stack cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6: Option<Ipv6Ranges>,
    /// DNS suffix of cluster names.
    pub zone: String,
    /// Maximum number of voters: 1, 3, 5 or 7.
    #[serde(default = "max_voters")]
    pub max_voters: usize,
}

/// The default for clusters that were bootstrapped without this setting.
const fn max_voters() -> usize {
    MAX_VOTERS
}

/// An invalid cluster configuration.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SettingsError {
    /// The ranges overlap.
    #[error("the service range {service} and the pod range {pods} overlap")]
    Overlap {
        /// The service range.
        service: IpNet,
        /// The pod range.
        pods: IpNet,
    },
    /// A range is too small or too large.
    #[error("the {name} range {range} is a /{}: it must be between /{smallest} and /{largest}", range.prefix_len())]
    Size {
        /// `service` or `pod`.
        name: &'static str,
        /// The range.
        range: Ipv4Net,
        /// The longest allowed prefix.
        smallest: u8,
        /// The shortest allowed prefix.
        largest: u8,
    },
    /// An IPv6 range is smaller than its IPv4 range, or is reserved for another purpose.
    #[error("the IPv6 {name} range {range} must be a /{smallest} or larger, of unique local or global addresses")]
    Ipv6 {
        /// `service` or `pod`.
        name: &'static str,
        /// The range.
        range: Ipv6Net,
        /// The longest allowed prefix.
        smallest: u8,
    },
    /// The voter limit is invalid. An even number tolerates no more failures than the odd number
    /// below it.
    #[error(transparent)]
    Voters(#[from] InvalidVoterCount),
}

impl ClusterSettings {
    /// Validates the settings.
    ///
    /// # Errors
    /// Fails if the ranges overlap or have an invalid size, or if the voter limit is unsupported.
    pub fn check(&self) -> Result<(), SettingsError> {
        check_voters(self.max_voters)?;
        let (service, pods) = (self.service_range, self.pod_range);
        check_disjoint(service.into(), pods.into())?;
        for (name, range, smallest, largest) in
            [("service", service, 24, 12), ("pod", pods, POD_CIDR_PREFIX_LEN - 2, 8)]
        {
            if range.prefix_len() > smallest || range.prefix_len() < largest {
                return Err(SettingsError::Size { name, range, smallest, largest });
            }
        }
        let Some(ipv6) = self.ipv6 else { return Ok(()) };
        for (name, range, ipv4) in [("service", ipv6.services, service), ("pod", ipv6.pods, pods)] {
            let smallest = ipv4.prefix_len() + EXTRA_BITS;
            if range.prefix_len() > smallest || !is_routable(range.network().into()) {
                return Err(SettingsError::Ipv6 { name, range, smallest });
            }
        }
        check_disjoint(ipv6.services.into(), ipv6.pods.into())
    }

    /// Returns the conversion between the IPv4 and IPv6 addresses of pods and Services.
    #[must_use]
    pub fn dual_stack(&self) -> DualStack {
        DualStack::new(self.service_range, self.pod_range, self.ipv6)
    }

    /// Returns the cluster DNS address, which is at offset 10 of the service range.
    #[must_use]
    pub fn dns_address(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.service_range.network().to_bits() + 10)
    }

    /// Returns the per-node pod ranges in ascending order. The first subnet is skipped so that a
    /// node's number matches its subnet's.
    pub fn node_ranges(&self) -> impl Iterator<Item = Ipv4Net> + use<> {
        self.pod_range.subnets(POD_CIDR_PREFIX_LEN).into_iter().flatten().skip(1)
    }

    /// Builds the `Cluster` object, with `rest` merged into its spec.
    #[must_use]
    pub fn to_object(&self, rest: &Value) -> Option<Object> {
        let mut object = Object::from_value(json!({
            "apiVersion": CLUSTERS.api_version(), "kind": CLUSTERS.kind, "metadata": {"name": CLUSTER}, "spec": self,
        }))
        .ok()?;
        object.merge(&json!({ "spec": rest }));
        Some(object)
    }

    /// Reads the settings from a snapshot. Returns `None` before the cluster is bootstrapped.
    #[must_use]
    pub fn read(snapshot: &Snapshot) -> Option<Self> {
        let parse = |cluster: &Object| Self::deserialize(cluster.at(&["spec"])?).ok();
        Option::clone(&read_cluster(snapshot, parse))
    }
}

fn check_disjoint(service: IpNet, pods: IpNet) -> Result<(), SettingsError> {
    if service.contains(&pods) || pods.contains(&service) {
        Err(SettingsError::Overlap { service, pods })
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(service: &str, pods: &str) -> ClusterSettings {
        ClusterSettings {
            cluster_id: ClusterId(7),
            service_range: service.parse().unwrap(),
            pod_range: pods.parse().unwrap(),
            ipv6: None,
            zone: "cluster.local".to_owned(),
            max_voters: MAX_VOTERS,
        }
    }

    #[test]
    fn invalid_settings_are_rejected_with_reason() {
        assert_eq!(settings("10.213.0.0/16", "10.214.0.0/16").check(), Ok(()));
        let error_for = |service, pods| settings(service, pods).check().unwrap_err().to_string();
        assert_eq!(
            error_for("10.0.0.0/12", "10.14.0.0/16"),
            "the service range 10.0.0.0/12 and the pod range 10.14.0.0/16 overlap"
        );
        assert_eq!(
            error_for("10.213.0.0/28", "10.214.0.0/16"),
            "the service range 10.213.0.0/28 is a /28: it must be between /24 and /12"
        );
        let dual = |services: &str, pods: &str| {
            let ipv6 = Some(Ipv6Ranges { services: services.parse().unwrap(), pods: pods.parse().unwrap() });
            ClusterSettings { ipv6, ..settings("10.213.0.0/16", "10.214.0.0/16") }
                .check()
                .map_err(|error| error.to_string())
        };
        assert_eq!(dual("fd00:1::/112", "fd00:2::/56"), Ok(()));
        assert!(dual("fd00:1::/113", "fd00:2::/56").unwrap_err().contains("must be a /112 or larger"));
        assert!(dual("fd00:1::/112", "fe80::/64").is_err() && dual("fd00:2::/112", "fd00:2::/56").is_err());
        let even = ClusterSettings { max_voters: 4, ..settings("10.213.0.0/16", "10.214.0.0/16") };
        assert_eq!(even.check().unwrap_err().to_string(), "the maximum number of voters must be 1, 3, 5 or 7, not 4");
    }

    #[test]
    fn node_ranges_and_dns_address_follow_from_ranges() {
        let settings = settings("10.213.0.0/16", "10.214.0.0/16");
        let ranges: Vec<_> = settings.node_ranges().take(2).map(|range| range.to_string()).collect();
        assert_eq!(ranges, ["10.214.1.0/24", "10.214.2.0/24"]);
        assert_eq!(settings.dns_address().to_string(), "10.213.0.10");
    }

    #[test]
    fn missing_max_voters_defaults_to_five() {
        let mut stored = serde_json::to_value(settings("10.213.0.0/16", "10.214.0.0/16")).unwrap();
        stored.as_object_mut().unwrap().remove("maxVoters").unwrap();
        assert_eq!(serde_json::from_value::<ClusterSettings>(stored).unwrap().max_voters, 5);
    }

    #[test]
    fn settings_round_trip_with_extra_spec_fields() {
        let settings = settings("10.213.0.0/16", "10.214.0.0/16");
        let object = settings.to_object(&json!({"authority": {"certificate": "…"}})).unwrap();
        let mut snapshot = Snapshot::default();
        let key = CLUSTERS.key(None, CLUSTER).unwrap();
        snapshot.commit(&quorate_proto::kv::txn::Txn::new().create(key, object.to_document())).unwrap();
        assert_eq!(ClusterSettings::read(&snapshot), Some(settings));
    }
}
