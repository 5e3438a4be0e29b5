//! Where a registry may send the node, and whose answers it may get (pure).
//!
//! A tenant chooses the registry, which chooses the token server and the targets of redirects. That
//! holds for a registry on loopback too, because node ports are open there.
//!
//! Invariant: a server that may be a private service gives another server nothing but a registry token.

use std::net::SocketAddr;

use quorate_proto::address_scope::{AddressScope, LocalAddress, LoopbackAccess, check_destination};
use url::Origin;

/// The server at the other end of a connection.
#[derive(Debug, Clone)]
pub(crate) struct Peer {
    pub(crate) origin: Origin,
    /// `None` behind a proxy.
    pub(crate) address: Option<SocketAddr>,
    /// Whether it has shown a trusted certificate for its name.
    pub(crate) is_verified: bool,
}

impl Peer {
    fn is_on_loopback(&self) -> bool {
        self.address.is_some_and(|address| AddressScope::of(address.ip()) == AddressScope::Loopback)
    }

    /// Returns whether it is set up to serve other machines, under the name by which it was reached.
    fn is_published(&self) -> bool {
        self.is_verified && !self.is_on_loopback()
    }
}

/// The rules for the requests of one session.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Trust<'a> {
    /// The server that the session reached first. `None` until then.
    pub(crate) registry: Option<&'a Peer>,
    /// Whether the node's administrator answers for the registry.
    pub(crate) is_unrestricted: bool,
}

impl Trust<'_> {
    /// Checks an address that `named_by` has chosen. Without one, it is the registry's own.
    pub(crate) fn check_address(self, address: SocketAddr, named_by: Option<&Peer>) -> Result<(), LocalAddress> {
        if self.is_unrestricted {
            return Ok(());
        }
        let may_use_loopback = named_by.or(self.registry).is_none_or(Peer::is_on_loopback);
        let loopback = if may_use_loopback { LoopbackAccess::ForRegistries } else { LoopbackAccess::Denied };
        check_destination(address.ip(), loopback)
    }

    /// Returns the only address to dial for an origin. Unless a certificate identifies the registry,
    /// a name server could otherwise put another server in its place during the session.
    pub(crate) fn pinned_address(self, origin: &Origin) -> Option<SocketAddr> {
        self.registry.filter(|registry| registry.origin == *origin && !registry.is_published())?.address
    }

    /// Returns whether the answers of a server must be kept from the registry and its owner.
    pub(crate) fn may_be_private(self, peer: &Peer) -> bool {
        let is_registry = self.registry.is_some_and(|registry| {
            registry.origin == peer.origin || (registry.address.is_some() && registry.address == peer.address)
        });
        !(self.is_unrestricted || is_registry || peer.is_published())
    }
}

#[cfg(test)]
mod tests {
    use url::Url;

    use super::*;

    fn peer(url: &str, address: &str) -> Peer {
        let origin = Url::parse(url).unwrap().origin();
        Peer { origin, address: address.parse().ok(), is_verified: url.starts_with("https:") }
    }

    fn restricted(registry: &Peer) -> Trust<'_> {
        Trust { registry: Some(registry), is_unrestricted: false }
    }

    #[test]
    fn only_loopback_leads_to_loopback_and_nothing_leads_to_the_link() {
        let local = peer("http://localhost:5000", "127.0.0.1:5000");
        let remote = peer("https://a.example", "192.0.2.1:443");
        let proxied = peer("https://a.example", "");
        let unconnected = Trust { registry: None, is_unrestricted: false };
        for address in ["127.0.0.1:80", "127.9.9.9:80", "0.0.0.0:80", "[::1]:80", "[::]:80", "[::ffff:127.0.0.1]:80"] {
            let address = address.parse().unwrap();
            assert!(unconnected.check_address(address, None).is_ok(), "{address}");
            assert!(restricted(&local).check_address(address, Some(&local)).is_ok(), "{address}");
            assert!(restricted(&local).check_address(address, Some(&remote)).is_err(), "{address}");
            for registry in [&remote, &proxied] {
                assert!(restricted(registry).check_address(address, Some(registry)).is_err(), "{address}");
                assert!(restricted(registry).check_address(address, None).is_err(), "a changed name: {address}");
            }
        }
        for address in ["169.254.169.254:80", "[fe80::1]:80", "[fd00:ec2::254]:80"] {
            let address = address.parse().unwrap();
            assert!(unconnected.check_address(address, None).is_err(), "{address}");
            assert!(restricted(&local).check_address(address, Some(&local)).is_err(), "{address}");
            assert!(Trust { is_unrestricted: true, ..unconnected }.check_address(address, None).is_ok(), "{address}");
        }
    }

    #[test]
    fn registry_keeps_its_address_unless_a_certificate_identifies_it() {
        for (registry, is_pinned) in [
            (peer("http://a.example", "192.0.2.1:80"), true),
            (peer("https://a.example", "127.0.0.1:443"), true),
            (peer("https://a.example", "192.0.2.1:443"), false),
        ] {
            let trust = restricted(&registry);
            assert_eq!(trust.pinned_address(&registry.origin), registry.address.filter(|_| is_pinned));
            assert_eq!(trust.pinned_address(&peer("http://b.example", "").origin), None);
        }
    }

    #[test]
    fn other_servers_are_private_unless_they_have_a_certificate_and_are_not_on_loopback() {
        let registry = peer("http://127.0.0.1:5000", "127.0.0.1:5000");
        for (server, is_private) in [
            (peer("http://localhost:5000", "127.0.0.1:5000"), false),
            (peer("https://auth.example", "192.0.2.1:443"), false),
            (peer("https://auth.example", ""), false),
            (peer("http://localhost:5001", "127.0.0.1:5001"), true),
            (peer("https://auth.example", "127.0.0.1:443"), true),
            (peer("http://auth.example", "192.0.2.1:80"), true),
            (peer("http://auth.example", ""), true),
        ] {
            assert_eq!(restricted(&registry).may_be_private(&server), is_private, "{server:?}");
        }
        assert!(restricted(&peer("http://a.example", "")).may_be_private(&peer("http://b.example", "")));
    }
}
