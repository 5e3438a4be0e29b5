//! Tells the floating addresses that the kernel has from the host's own.

use std::net::IpAddr;

use ipnet::IpNet;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};

/// The label of floating IPv4 addresses. Address discovery skips labels that start with `quorate`.
pub(super) const FLOATING_LABEL: &str = "quoratevip";

/// The longest lifetime of a floating address, in seconds. A daemon that restarts must be back by then.
pub(crate) const MAX_LEASE_SECONDS: u32 = 15;

/// A floating address on an interface.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lease {
    pub(crate) interface: u32,
    pub(crate) address: IpAddr,
}

/// The addresses of all interfaces.
#[derive(Debug, Default)]
pub(crate) struct HostAddresses {
    /// The addresses that do not float, with the prefix lengths of their subnets.
    pub(crate) own: Vec<IpNet>,
    pub(crate) leases: Vec<Lease>,
}

impl HostAddresses {
    pub(super) fn from_messages(messages: &[AddressMessage]) -> Self {
        let mut addresses = Self::default();
        for message in messages {
            let (mut local, mut peer) = (None, None);
            let (mut has_label, mut is_short_lived) = (false, false);
            for attribute in &message.attributes {
                match attribute {
                    AddressAttribute::Local(address) => local = Some(*address),
                    AddressAttribute::Address(address) => peer = Some(*address),
                    AddressAttribute::Label(label) => has_label = label == FLOATING_LABEL,
                    AddressAttribute::CacheInfo(lifetime) => is_short_lived = lifetime.ifa_valid <= MAX_LEASE_SECONDS,
                    _ => {}
                }
            }
            // The two differ only on a point-to-point link, and IPv6 omits the local one otherwise.
            let Some(address) = local.or(peer) else { continue };
            let header = &message.header;
            // IPv6 has no labels, but nothing else sets this combination.
            let has_flags = header.flags.contains(AddressHeaderFlags::NoDad | AddressHeaderFlags::Deprecated);
            if has_label || header.prefix_len == 128 && has_flags && is_short_lived {
                addresses.leases.push(Lease { interface: header.index, address });
            } else {
                addresses.own.extend(IpNet::new(address, header.prefix_len));
            }
        }
        addresses
    }
}
