//! Which endpoint gets the next connection: pure.
//!
//! A ready one; on this node, if there is one; of two such drawn at random, the one with fewer connections open. Two draws spread nearly
//! as evenly as asking all would, and do not send everyone to the same idle pod at once (Mitzenmacher, 2001).
//!
//! Where a client is to stay with its pod, its address decides, and nothing is remembered: of all ready endpoints, it has the one that
//! weighs most for it (rendezvous hashing: Thaler and Ravishankar, 1998). That is the same through every node, and when a pod comes or goes
//! only its share of the clients changes over.
//!
//! Invariant: a pod that is not ready, or was already tried for this connection, is never picked.

pub(crate) mod active_connections;

use std::net::{IpAddr, SocketAddrV4};

use quorate_objects::endpoints::PodPort;

/// Where a pod listens.
#[must_use]
pub const fn address(endpoint: &PodPort) -> SocketAddrV4 {
    SocketAddrV4::new(endpoint.endpoint.address, endpoint.port)
}

/// Picks an endpoint; `None` if there is none left. `open` tells how many connections an endpoint has, `random` is any random number.
pub fn pick<'a>(
    endpoints: &'a [PodPort],
    node: &str,
    tried: &[SocketAddrV4],
    open: impl Fn(SocketAddrV4) -> usize,
    random: u64,
) -> Option<&'a PodPort> {
    let usable = endpoints.iter().filter(|end| end.endpoint.ready && !tried.contains(&address(end)));
    let (here, elsewhere): (Vec<_>, Vec<_>) = usable.partition(|end| end.endpoint.node == node);
    let candidates = if here.is_empty() { elsewhere } else { here };
    let [low, high] = [random & 0xffff_ffff, random >> 32].map(|half| usize::try_from(half).unwrap_or_default());
    let count = candidates.len();
    if count < 2 {
        return candidates.first().copied();
    }
    let first = low % count;
    let second = (first + 1 + high % (count - 1)) % count;
    let [first, second] = [candidates[first], candidates[second]];
    Some(if open(address(second)) < open(address(first)) { second } else { first })
}

/// The endpoint that a client stays with; `None` if there is none left.
#[must_use]
pub fn stay<'a>(endpoints: &'a [PodPort], tried: &[SocketAddrV4], client: IpAddr) -> Option<&'a PodPort> {
    let usable = endpoints.iter().filter(|end| end.endpoint.ready && !tried.contains(&address(end)));
    usable.max_by_key(|end| weight(client, address(end)))
}

/// FNV-1a, 64 bits, over both addresses; the same in every release, since nodes must agree.
fn weight(client: IpAddr, endpoint: SocketAddrV4) -> u64 {
    let client = match client {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let bytes = client.into_iter().chain(endpoint.ip().octets()).chain(endpoint.port().to_be_bytes());
    let hash =
        bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    // What is compared first are its upper bits, which hardly know the last bytes.
    (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests;
