//! The message by which a node offers to hold floating addresses (pure).
//!
//! It is a count of MAC addresses and those addresses, followed by entries of an IPv6 or IPv4-mapped
//! address and a byte of flags. Unknown flags are ignored, so that a later release can add some.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
};

use crate::kernel::interfaces::Mac;

/// Maximum number of MAC addresses and of offers. The message must fit into one packet of the tunnel.
const MAX_MACS: u8 = 32;
const MAX_OFFERS: usize = 3072;

const FITNESS_MASK: u8 = 0b11;
const ON_LINK: u8 = 1 << 2;
const HOLDING: u8 = 1 << 3;
const STICKY: u8 = 1 << 4;
const OUTDATED: u8 = 1 << 5;

/// How well a node can serve an address, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fitness {
    /// The node can serve only some of the address's ports.
    Partial,
    /// A Service needs local pods, and the node has only terminating or unready ones.
    Draining,
    /// The node can serve everything.
    Ready,
}

/// A node's standing for one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Offer {
    /// `None` if the node cannot hold the address.
    pub(super) fitness: Option<Fitness>,
    /// Whether the address is in one of the node's subnets.
    pub(super) is_on_link: bool,
    pub(super) is_holding: bool,
    /// Whether the node holds the address, and a move would cut its connections.
    pub(super) is_sticky: bool,
    /// Whether the node's copy of the cluster's state is outdated.
    pub(super) is_outdated: bool,
}

/// All offers of one node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Advertisement {
    /// The addresses by which others recognise the node's answers on the LAN.
    pub(super) macs: Vec<Mac>,
    pub(super) offers: BTreeMap<IpAddr, Offer>,
}

impl Advertisement {
    pub(super) fn encode(&self) -> Vec<u8> {
        let count = u8::try_from(self.macs.len()).unwrap_or(MAX_MACS).min(MAX_MACS);
        let mut bytes = vec![count];
        bytes.extend(self.macs.iter().take(count.into()).flatten());
        for (address, offer) in self.offers.iter().take(MAX_OFFERS) {
            let address = match address {
                IpAddr::V4(address) => address.to_ipv6_mapped(),
                IpAddr::V6(address) => *address,
            };
            let fitness: u8 = match offer.fitness {
                None => 0,
                Some(Fitness::Partial) => 1,
                Some(Fitness::Draining) => 2,
                Some(Fitness::Ready) => 3,
            };
            let on_link = if offer.is_on_link { ON_LINK } else { 0 };
            let holding = if offer.is_holding { HOLDING } else { 0 };
            let sticky = if offer.is_sticky { STICKY } else { 0 };
            let outdated = if offer.is_outdated { OUTDATED } else { 0 };
            bytes.extend(address.octets());
            bytes.push(fitness | on_link | holding | sticky | outdated);
        }
        bytes
    }

    /// Returns `None` if the message is truncated or exceeds a limit.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (count, rest) = bytes.split_first()?;
        let (macs, entries) = rest.split_at_checked(usize::from(*count) * size_of::<Mac>())?;
        let (entries, remainder) = entries.as_chunks::<17>();
        if *count > MAX_MACS || entries.len() > MAX_OFFERS || !remainder.is_empty() {
            return None;
        }
        let mut offers = BTreeMap::new();
        for entry in entries {
            let [octets @ .., flags] = *entry;
            let fitness = match flags & FITNESS_MASK {
                0 => None,
                1 => Some(Fitness::Partial),
                2 => Some(Fitness::Draining),
                _ => Some(Fitness::Ready),
            };
            let offer = Offer {
                fitness,
                is_on_link: flags & ON_LINK != 0,
                is_holding: flags & HOLDING != 0,
                is_sticky: flags & STICKY != 0,
                is_outdated: flags & OUTDATED != 0,
            };
            offers.insert(Ipv6Addr::from(octets).to_canonical(), offer);
        }
        Some(Self { macs: macs.as_chunks::<6>().0.to_vec(), offers })
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::testing::run_mutations;

    use super::*;
    use crate::floating::fuzz::{advertisement_seeds, decode_advertisement};

    #[test]
    fn encoding_is_stable_and_survives_mutations() {
        let offer = Offer {
            fitness: Some(Fitness::Draining),
            is_on_link: true,
            is_holding: true,
            is_sticky: true,
            is_outdated: true,
        };
        let sample = Advertisement { macs: vec![[2; 6]], offers: [(IpAddr::from([192, 0, 2, 1]), offer)].into() };
        let bytes = [&[1_u8][..], &[2; 6], &[0; 10], &[0xff, 0xff, 192, 0, 2, 1, 0b11_1110]].concat();
        assert_eq!(sample.encode(), bytes);
        assert_eq!(Advertisement::decode(&bytes), Some(sample));
        run_mutations(decode_advertisement, advertisement_seeds());
    }
}
