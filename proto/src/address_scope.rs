//! The addresses to which a node may connect on behalf of a tenant.
//!
//! The programs on a node's loopback, and the metadata service on its link, trust whoever reaches them.
//! Every component that takes a destination from a tenant applies [`check_destination`], or rules that
//! build on [`AddressScope`], to the resolved address that it is about to dial.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use thiserror::Error;

/// The metadata services of clouds that are outside the link-local ranges: those of Alibaba Cloud and
/// Azure, and those of AWS and Google Cloud for IPv6.
const METADATA_SERVICES: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

/// How far an address has the same meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressScope {
    /// The connecting machine. Linux also connects an unspecified address there.
    Loopback,
    /// The machine's link: link-local, multicast and broadcast addresses, and metadata services.
    Link,
    /// Any other address, public or private.
    Routable,
}

impl AddressScope {
    /// Returns the scope of an address. An IPv4-mapped address has that of its IPv4 form.
    #[must_use]
    pub fn of(address: IpAddr) -> Self {
        let address = address.to_canonical();
        if address.is_loopback() || address.is_unspecified() {
            return Self::Loopback;
        }
        let is_on_link = match address {
            IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        if is_on_link || address.is_multicast() || METADATA_SERVICES.contains(&address) {
            return Self::Link;
        }
        Self::Routable
    }
}

/// Whether a destination may be on loopback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoopbackAccess {
    /// It may not.
    Denied,
    /// It may, because it can be a registry. The caller must keep any other server's answer to itself.
    ForRegistries,
}

/// An address that a tenant may not make a node connect to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{0} is a loopback, link-local or multicast address")]
pub struct LocalAddress(pub IpAddr);

/// Checks that a node may connect to an address that a tenant has chosen.
///
/// # Errors
/// Fails if the address would reach the private services of the node or of its link.
pub fn check_destination(address: IpAddr, loopback: LoopbackAccess) -> Result<(), LocalAddress> {
    match (AddressScope::of(address), loopback) {
        (AddressScope::Routable, _) | (AddressScope::Loopback, LoopbackAccess::ForRegistries) => Ok(()),
        (AddressScope::Link, _) | (AddressScope::Loopback, LoopbackAccess::Denied) => Err(LocalAddress(address)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_an_address_has_its_scope() {
        let cases = [
            (AddressScope::Loopback, "127.0.0.1 127.255.3.4 0.0.0.0 ::1 :: ::ffff:127.0.0.1 ::ffff:0.0.0.0"),
            (AddressScope::Link, "169.254.169.254 ::ffff:169.254.0.1 fe80::1 224.0.0.1 ff02::1 255.255.255.255"),
            (AddressScope::Link, "100.100.100.200 ::ffff:168.63.129.16 fd00:ec2::254 fd20:ce::254"),
            (AddressScope::Routable, "10.0.0.1 192.0.2.1 100.100.100.201 ::ffff:192.168.0.1 fd00::1 2001:db8::1"),
        ];
        for (scope, addresses) in cases {
            for address in addresses.split(' ').map(|text| text.parse::<IpAddr>().unwrap()) {
                assert_eq!(AddressScope::of(address), scope, "{address}");
                let is_allowed = |loopback| check_destination(address, loopback).is_ok();
                assert_eq!(is_allowed(LoopbackAccess::Denied), scope == AddressScope::Routable, "{address}");
                assert_eq!(is_allowed(LoopbackAccess::ForRegistries), scope != AddressScope::Link, "{address}");
            }
        }
    }
}
