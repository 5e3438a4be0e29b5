//! Dual stack: the IPv6 addresses of pods and Services.
//!
//! A pod or a Service has the same offset in the cluster's IPv6 range as in its IPv4 range. One
//! allocation therefore yields both addresses, and no further state is stored.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use crate::{object::Object, settings, snapshot::Snapshot};

/// The number of bits by which an IPv6 address is longer than an IPv4 address.
pub const EXTRA_BITS: u8 = 96;

/// An IP address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// IPv4.
    Ipv4,
    /// IPv6.
    Ipv6,
}

impl Family {
    /// Both families.
    pub const ALL: [Self; 2] = [Self::Ipv4, Self::Ipv6];

    /// Returns the family of an address.
    #[must_use]
    pub const fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::Ipv4 } else { Self::Ipv6 }
    }

    /// Returns the name that `ipFamilies` and `addressType` use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ipv4 => "IPv4",
            Self::Ipv6 => "IPv6",
        }
    }

    /// Returns a Service's `ipFamilies`, with the primary family first. The list is never empty.
    #[must_use]
    pub fn of_service(service: &Object) -> Vec<Self> {
        let names = service.as_service().ip_families().iter();
        let families: Vec<_> =
            names.filter_map(|name| Self::ALL.into_iter().find(|family| name == family.name())).collect();
        if families.is_empty() { vec![Self::Ipv4] } else { families }
    }
}

/// The IPv6 ranges with which a cluster was founded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ipv6Ranges {
    /// The range of Service addresses.
    pub services: Ipv6Net,
    /// The range of pod addresses.
    pub pods: Ipv6Net,
}

/// Converts between the IPv4 and IPv6 addresses of pods and Services. The default is a cluster
/// without IPv6 ranges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct DualStack(Option<[(Ipv4Net, Ipv6Addr); 2]>);

impl DualStack {
    /// Pairs the cluster's ranges. Each IPv6 range must be at least as large as its IPv4 range.
    #[must_use]
    pub fn new(services: Ipv4Net, pods: Ipv4Net, ipv6: Option<Ipv6Ranges>) -> Self {
        Self(ipv6.map(|ipv6| [(services, ipv6.services.network()), (pods, ipv6.pods.network())]))
    }

    /// Reads the cluster's ranges.
    #[must_use]
    pub fn read(snapshot: &Snapshot) -> Self {
        *settings::read_cluster(snapshot, |cluster| Self::parse(cluster).unwrap_or_default())
    }

    fn parse(cluster: &Object) -> Option<Self> {
        let spec = cluster.at(&["spec"])?;
        let ipv6 = Ipv6Ranges::deserialize(spec.get("ipv6")?).ok()?;
        let range = |field: &str| spec[field].as_str()?.parse().ok();
        Some(Self::new(range("serviceRange")?, range("podRange")?, Some(ipv6)))
    }

    /// Returns whether the cluster has IPv6 ranges.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the IPv6 address of a pod or a Service.
    #[must_use]
    pub fn to_ipv6(&self, address: Ipv4Addr) -> Option<Ipv6Addr> {
        let (range, first) = self.0.iter().flatten().find(|(range, _)| range.contains(&address))?;
        Some(Ipv6Addr::from_bits(first.to_bits() | u128::from((address & range.hostmask()).to_bits())))
    }

    /// Returns the IPv6 network that corresponds to one of the IPv4 ranges, or to a part of one.
    #[must_use]
    pub fn to_ipv6_network(&self, network: Ipv4Net) -> Option<Ipv6Net> {
        Ipv6Net::new(self.to_ipv6(network.network())?, network.prefix_len() + EXTRA_BITS).ok()
    }

    /// Returns the IPv4 address of a pod or a Service. An IPv4 address is returned as it is.
    #[must_use]
    pub fn to_ipv4(&self, address: IpAddr) -> Option<Ipv4Addr> {
        match address {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(address) => self.0.iter().flatten().find_map(|(range, first)| {
                let offset = u32::try_from(address.to_bits().checked_sub(first.to_bits())?).ok()?;
                (offset <= range.hostmask().to_bits()).then(|| range.network() | Ipv4Addr::from_bits(offset))
            }),
        }
    }

    /// Returns the address of a pod or a Service in a family.
    #[must_use]
    pub fn in_family(&self, family: Family, address: Ipv4Addr) -> Option<IpAddr> {
        match family {
            Family::Ipv4 => Some(address.into()),
            Family::Ipv6 => self.to_ipv6(address).map(IpAddr::V6),
        }
    }

    /// Returns all addresses of a pod or a Service, IPv4 first.
    pub fn addresses(&self, address: Ipv4Addr) -> impl Iterator<Item = IpAddr> + use<> {
        [address.into()].into_iter().chain(self.to_ipv6(address).map(IpAddr::V6))
    }

    /// Returns the IPv6 address of a pod, if its node has given it one.
    #[must_use]
    pub fn pod_ipv6(&self, pod: &Object) -> Option<Ipv6Addr> {
        self.0?;
        let reported = pod.items(&["status", "podIPs"]).iter().find_map(|entry| entry["ip"].as_str()?.parse().ok())?;
        // A node that runs alone overrides only `podIP` in its copy of the pod.
        Some(self.to_ipv6(pod.as_pod().ip()?).unwrap_or(reported))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_keep_their_offset_in_both_directions() {
        let ipv6 = Ipv6Ranges { services: "fd00:1::/112".parse().unwrap(), pods: "fd00:2::/56".parse().unwrap() };
        let dual = DualStack::new("10.213.0.0/16".parse().unwrap(), "10.214.64.0/18".parse().unwrap(), Some(ipv6));
        for (ipv4, ipv6) in [("10.213.255.255", "fd00:1::ffff"), ("10.214.65.5", "fd00:2::105")] {
            assert_eq!(dual.to_ipv6(ipv4.parse().unwrap()), ipv6.parse().ok());
            assert_eq!(dual.to_ipv4(ipv6.parse().unwrap()), ipv4.parse().ok());
        }
        assert_eq!(dual.to_ipv6_network("10.214.66.0/24".parse().unwrap()), "fd00:2::200/120".parse().ok());
        assert_eq!(dual.to_ipv6([10, 214, 1, 5].into()), None);
        for outside in ["fd00:1::1:0", "fd00:2::4000", "fd00:2:0:1::5", "::1"] {
            assert_eq!(dual.to_ipv4(outside.parse().unwrap()), None, "{outside}");
        }
        assert_eq!(DualStack::default().addresses([10, 213, 0, 1].into()).count(), 1);
    }
}
