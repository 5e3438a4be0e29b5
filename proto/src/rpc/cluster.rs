//! Requests that administer node roles, keys and upgrades.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::upgrade::UpgradeRequest;
use crate::ids::RequestId;

/// The part that a node plays in its cluster. This is a wire type, so append new variants only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NodeRole {
    /// Replicates the store, holds the cluster's keys, serves the API and runs pods.
    #[default]
    Member,
    /// Runs pods, and receives only the objects that they and its data plane need.
    Worker,
    /// Replicates the store and votes, but holds no keys and runs no pods.
    Witness,
}

impl NodeRole {
    /// Returns the role's name in labels and messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Member => "member",
            Self::Worker => "worker",
            Self::Witness => "witness",
        }
    }
}

impl fmt::Display for NodeRole {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

/// An administrative request. New variants must be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterRequest {
    /// Creates a join token that admits only workers. Response: `Token`.
    CreateWorkerToken {
        /// The idempotency key.
        request: RequestId,
        /// The token's lifetime in seconds.
        lifetime_seconds: u64,
        /// The number of nodes that may join with the token.
        uses: u32,
    },
    /// Starts to turn the named worker into a member. Idempotent. Response: `Done`.
    Promote(String),
    /// Starts to turn the named member into a worker. Idempotent. Response: `Done`.
    Demote(String),
    /// Starts to replace the CA, the cluster key, the data key and the token signing key, unless a
    /// rotation is in progress. Response: `Done`.
    RotateAuthority {
        /// The minimum time for which the previous CA and its tokens stay valid.
        grace_seconds: u32,
    },
    /// Starts to encrypt all Secrets with a new data key. Response: `Done`.
    RotateDataKey,
    /// Unseals the keys of a locked node. Only its Unix socket accepts it. Response: `Done`.
    Unlock(Passphrase),
    /// The request of `ca decrypt` in release 0.5. It is always refused.
    DecryptSecrets,
    /// The request of `ca encrypt` in release 0.5. It is always refused.
    EncryptSecrets,
    /// A request of `quorate upgrade`. Response: see [`UpgradeRequest`].
    Upgrade(UpgradeRequest),
}

/// A passphrase in transit. Hidden from `Debug` output.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Passphrase(pub String);

impl fmt::Debug for Passphrase {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("…")
    }
}
