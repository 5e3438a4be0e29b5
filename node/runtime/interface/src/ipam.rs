//! Pod IP address allocation (pure).
//!
//! Addresses are allocated round-robin, because a recently freed one may still appear in endpoints
//! or open connections.
//!
//! Invariant: an address in use is never allocated. A freed address is reused only after all other
//! free addresses.

use std::{collections::BTreeSet, net::Ipv4Addr};

use ipnet::Ipv4Net;

use super::RuntimeError;

/// Returns the last two addresses of a node's range, which belong to its self-test.
#[must_use]
pub fn self_test_addresses(range: Ipv4Net) -> [Ipv4Addr; 2] {
    let broadcast = range.broadcast().to_bits();
    [1, 2].map(|distance| Ipv4Addr::from_bits(broadcast.saturating_sub(distance)))
}

/// Returns the first free address after `last`, wrapping around at the end of the range.
///
/// # Errors
/// Fails if every address is in use.
pub fn next_free(range: Ipv4Net, last: Option<Ipv4Addr>, taken: &BTreeSet<Ipv4Addr>) -> Result<Ipv4Addr, RuntimeError> {
    // The first address belongs to the gateway.
    let reserved = self_test_addresses(range);
    let all = || range.hosts().skip(1).filter(|address| !reserved.contains(address));
    let later = all().filter(|address| last.is_none_or(|last| *address > last));
    later.chain(all()).find(|address| !taken.contains(address)).ok_or_else(|| RuntimeError::Host {
        what: "failed to allocate a pod IP".to_owned(),
        because: format!("all {} addresses in the node's range {range} are in use", all().count()),
    })
}

/// Like [`next_free`], but takes one of `published` only if no other is free. A power cut can make a node forget its last
/// addresses, to which the cluster still sends the clients of other pods.
///
/// # Errors
/// Fails if every address is in use.
pub fn next_unpublished(
    range: Ipv4Net,
    last: Option<Ipv4Addr>,
    taken: &BTreeSet<Ipv4Addr>,
    published: &BTreeSet<Ipv4Addr>,
) -> Result<Ipv4Addr, RuntimeError> {
    next_free(range, last, &(taken | published)).or_else(|_| next_free(range, last, taken))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Allocates from 10.214.1.0/29, where pods get .2 to .4. Addresses are given by their last
    /// octet.
    fn allocate(last: Option<u8>, taken: &[u8]) -> Result<u8, String> {
        let address = |byte: u8| Ipv4Addr::new(10, 214, 1, byte);
        let taken = taken.iter().copied().map(address).collect();
        let next = next_free("10.214.1.0/29".parse().unwrap(), last.map(address), &taken);
        next.map(|address| address.octets()[3]).map_err(|error| error.to_string())
    }

    #[test]
    fn address_of_another_pod_is_the_last_choice() {
        let addresses = |bytes: &[u8]| bytes.iter().map(|byte| Ipv4Addr::new(10, 214, 1, *byte)).collect();
        let next = |published| {
            next_unpublished("10.214.1.0/29".parse().unwrap(), None, &addresses(&[2]), &addresses(published))
        };
        assert_eq!([&[3][..], &[3, 4]].map(|published| next(published).unwrap().octets()[3]), [4, 3]);
    }

    #[test]
    fn addresses_are_allocated_round_robin() {
        assert_eq!(allocate(None, &[]), Ok(2));
        assert_eq!(allocate(Some(3), &[3]), Ok(4), "the recently freed 2 should be skipped");
        assert_eq!(allocate(Some(2), &[3]), Ok(4));
        assert_eq!(allocate(Some(4), &[2, 4]), Ok(3), "5 and 6 belong to the self-test");
        assert_eq!(allocate(Some(6), &[6]), Ok(2), "an earlier release has allocated 6");
        assert_eq!(allocate(Some(3), &[2, 4]), Ok(3), "3 is the only free address");
        let full = "failed to allocate a pod IP: all 3 addresses in the node's range 10.214.1.0/29 are in use";
        assert_eq!(allocate(Some(3), &[2, 3, 4]), Err(full.to_owned()));
    }
}
