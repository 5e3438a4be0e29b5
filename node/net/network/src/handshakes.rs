//! The TCP handshakes that the node's rules have recently seen: those with its pods, and those with the outside.
//!
//! Rules enter the destination of each SYN in one set, and the source of each SYN-ACK in another. The entries expire
//! by themselves, and all other packets leave the chain at its first rule. Only IPv4 is covered.
//!
//! Invariant: an attempt is entered only after the policies have admitted it, and that of an outside client only after
//! the machine's firewalls have too. A client that is kept out on purpose is thus never unserved.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddrV4},
};

use crate::{
    kernel::nft,
    ruleset::handshakes::{OUTSIDE_ANSWERS, OUTSIDE_ATTEMPTS, POD_ANSWERS, POD_ATTEMPTS, Set},
};

/// What the clients of the last half minute have tried, and what has answered them.
#[derive(Debug, Default)]
pub struct Handshakes {
    /// The ports of local pods that clients have tried.
    pub attempted: BTreeSet<SocketAddrV4>,
    /// Those that have accepted a client.
    pub answered: BTreeSet<SocketAddrV4>,
    /// Some outside servers that pods have tried.
    pub outside_attempted: BTreeSet<SocketAddrV4>,
    /// Whether any outside server has accepted a pod.
    pub has_outside_answer: bool,
}

impl Handshakes {
    /// Reads the sets. It blocks.
    ///
    /// # Errors
    /// Fails on a node without the kernel's data plane.
    pub fn read() -> io::Result<Self> {
        // The attempts come first, so that the answer to each has had time to arrive.
        let (mut attempted, outside_attempted) = (read(&POD_ATTEMPTS)?, read(&OUTSIDE_ATTEMPTS)?);
        let answered = read(&POD_ANSWERS)?;
        if answered.len() >= POD_ANSWERS.size / 2 {
            // Expired entries take room until they are collected, so answers may be missing.
            attempted.clear();
        }
        Ok(Self { attempted, answered, outside_attempted, has_outside_answer: !read(&OUTSIDE_ANSWERS)?.is_empty() })
    }
}

fn read(set: &Set) -> io::Result<BTreeSet<SocketAddrV4>> {
    let parse = |key: Vec<u8>| {
        let (address, port) = key.split_first_chunk::<4>()?;
        Some(SocketAddrV4::new(Ipv4Addr::from(*address), u16::from_be_bytes(*port.first_chunk()?)))
    };
    Ok(nft::set_keys(set.name)?.into_iter().filter_map(parse).collect())
}
