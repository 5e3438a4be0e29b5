//! Which address a new pod gets (pure).
//!
//! An address that was just freed may still be known elsewhere, as an endpoint or by open connections. So they are given in turn.
//!
//! Invariant: no address is given that is taken; one that was freed comes again only after all others that are free.

use std::{collections::BTreeSet, net::Ipv4Addr};

use ipnet::Ipv4Net;

use super::RuntimeError;

/// The first free address after the one that was given last; after the end of the range comes its beginning.
///
/// # Errors
/// If all are taken.
pub(super) fn next(
    range: Ipv4Net,
    last: Option<Ipv4Addr>,
    taken: &BTreeSet<Ipv4Addr>,
) -> Result<Ipv4Addr, RuntimeError> {
    // The first one is the gateway's.
    let all = || range.hosts().skip(1);
    let later = all().filter(|address| last.is_none_or(|last| *address > last));
    later.chain(all()).find(|address| !taken.contains(address)).ok_or_else(|| RuntimeError::Machine {
        what: "the pod got no address".to_owned(),
        because: format!("all {} of {range} are taken, and its node has no more", all().count()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// By their last bytes, in 10.214.1.0/29: pods get 2 to 6.
    fn given(last: Option<u8>, taken: &[u8]) -> Result<u8, String> {
        let address = |byte: u8| Ipv4Addr::new(10, 214, 1, byte);
        let taken = taken.iter().copied().map(address).collect();
        let next = next("10.214.1.0/29".parse().unwrap(), last.map(address), &taken);
        next.map(|address| address.octets()[3]).map_err(|error| error.to_string())
    }

    #[test]
    fn addresses_are_given_in_turn_and_none_twice() {
        assert_eq!(given(None, &[]), Ok(2));
        assert_eq!(given(Some(3), &[3]), Ok(4), "2 was freed just now");
        assert_eq!(given(Some(4), &[5]), Ok(6));
        assert_eq!(given(Some(6), &[2, 6]), Ok(3));
        assert_eq!(given(Some(3), &[2, 4, 5, 6]), Ok(3), "it is the only one that is free");
        let full = "the pod got no address: all 5 of 10.214.1.0/29 are taken, and its node has no more";
        assert_eq!(given(Some(3), &[2, 3, 4, 5, 6]), Err(full.to_owned()));
    }
}
