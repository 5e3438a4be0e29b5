//! Type configuration for openraft.
//!
//! These types are never stored or sent, because openraft's serde output is not a stable format.
//! `raft/src/record.rs` defines the types for that.

use std::fmt;

use bytes::Bytes;
use openraft::type_config::alias;
use quorate_proto::{ids::NodeId, kv::txn::CommandOutcome};
use serde::{Deserialize, Serialize};

pub(crate) use crate::consensus::runtime::Runtime;
use crate::consensus::{snapshot_builder::LazySnapshot, state_machine::StateMachine};

openraft::declare_raft_types!(
    /// The membership has no addresses, because they change and are discovered at run time. Random
    /// numbers come from one seed, so that a simulation is reproducible.
    pub(crate) TypeConfig:
        D = Proposal,
        R = Reply,
        NodeId = NodeId,
        Node = openraft::EmptyNode,
        AsyncRuntime = Runtime,
);

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type LeaderId = alias::LeaderIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type Payload = alias::PayloadOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<NodeId, openraft::EmptyNode>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot = alias::SnapshotOf<TypeConfig, LazySnapshot>;

/// A command as the log stores it: its envelope, encoded once by the proposing node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal(pub(crate) Bytes);

impl fmt::Display for Proposal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a command of {} bytes", self.0.len())
    }
}

/// The result of applying an entry: the outcome of a command. It is `None` for Raft's own entries,
/// and for a command whose first attempt is older than the deduplication window.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reply(pub(crate) Option<CommandOutcome>);
