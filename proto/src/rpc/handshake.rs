//! The node-to-node handshake: the first frame that each side sends, with its identity and a
//! connection number.
//!
//! Invariant: the peer's identity comes from its certificate. A hello that contradicts it closes
//! the connection.

use std::{fmt, net::SocketAddr};

use serde::{Deserialize, Serialize};

use crate::{
    codec::bounded_vec,
    ids::{ClusterId, NodeId},
};

/// Maximum number of addresses that a node advertises.
pub const MAX_ADDRESSES: usize = 16;

/// The handshake frame, sent by the dialling side first. New variants must be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hello {
    /// Sent by nodes in the first epoch.
    V1(PeerInfo),
    /// Sent by nodes in any later epoch.
    V2 {
        /// The sender's epoch.
        epoch: Epoch,
        /// The sender's identity.
        introduction: PeerInfo,
    },
}

impl Hello {
    /// Creates the hello variant for `epoch`.
    #[must_use]
    pub fn new(epoch: Epoch, introduction: PeerInfo) -> Self {
        if epoch == Epoch::default() { Self::V1(introduction) } else { Self::V2 { epoch, introduction } }
    }

    /// Returns the epoch and the peer information.
    #[must_use]
    pub fn into_parts(self) -> (Epoch, PeerInfo) {
        match self {
            Self::V1(introduction) => (Epoch::default(), introduction),
            Self::V2 { epoch, introduction } => (epoch, introduction),
        }
    }
}

/// A recovery generation of a cluster. A new epoch starts when a surviving member recovers the
/// cluster after permanent quorum loss. Nodes in different epochs share a cluster ID but must never
/// form one Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Epoch {
    /// The number of earlier epochs. The cluster is bootstrapped in epoch 0.
    pub number: u64,
    /// The node that started the epoch, which distinguishes two independent recoveries. Zero in
    /// epoch 0.
    pub survivor: NodeId,
}

impl Epoch {
    /// Returns the next epoch, started by `survivor`.
    #[must_use]
    pub const fn successor(self, survivor: NodeId) -> Self {
        Self { number: self.number + 1, survivor }
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.number {
            0 => formatter.write_str("0"),
            number => write!(formatter, "{number}, started by node {}", self.survivor),
        }
    }
}

/// A node's self-description in the handshake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerInfo {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The sender's ID, which must match its certificate.
    pub node: NodeId,
    /// A persistent counter of the sender's starts. A higher incarnation replaces all connections
    /// of a lower one.
    pub incarnation: u64,
    /// The sequence number of this connection between the two nodes. The dialling side chooses it
    /// and the other side echoes it.
    pub dial: u64,
    /// The version of the sender's binary.
    pub build: String,
    /// The sender's advertised addresses, at most [`MAX_ADDRESSES`].
    #[serde(deserialize_with = "bounded_vec::at_most::<256, _, _>")]
    pub addresses: Vec<SocketAddr>,
    /// The receiver's address as observed by the sender.
    pub seen: SocketAddr,
    /// The clock of the sender's machine as a Unix timestamp, even if the sender does not use it.
    pub wall: i64,
}
