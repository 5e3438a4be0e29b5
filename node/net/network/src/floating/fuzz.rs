//! Fuzz target for the advertisements of other nodes.

use std::net::IpAddr;

use super::advertisement::{Advertisement, Fitness, Offer};

/// Decodes the input as an advertisement.
///
/// # Panics
/// If encoding and decoding it again changes it.
pub fn decode_advertisement(bytes: &[u8]) {
    if let Some(decoded) = Advertisement::decode(bytes) {
        assert_eq!(Advertisement::decode(&decoded.encode()), Some(decoded));
    }
}

/// Returns an empty advertisement, and one with an offer of each family.
#[must_use]
pub fn advertisement_seeds() -> Vec<Vec<u8>> {
    let held = Offer {
        fitness: Some(Fitness::Ready),
        is_on_link: true,
        is_holding: true,
        is_sticky: true,
        is_outdated: false,
    };
    let offers = [(IpAddr::from([192_u8, 0, 2, 1]), held), (IpAddr::from([0xfd_u8; 16]), Offer::default())];
    let full = Advertisement { macs: vec![[2; 6], [4; 6]], offers: offers.into() };
    vec![Advertisement::default().encode(), full.encode()]
}
