//! Conversions between the stable record formats and openraft's types.
//!
//! Invariant: every value round-trips unchanged.

use std::{collections::BTreeMap, io};

use openraft::EmptyNode;
use quorate_proto::ids::NodeId;

use crate::{
    consensus::type_config::{self, Payload, Proposal},
    record::{Body, Entry, LogId, Membership, StoredMembership, Vote, corruption_error},
};

impl From<type_config::LogId> for LogId {
    fn from(id: type_config::LogId) -> Self {
        Self { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
    }
}

impl From<LogId> for type_config::LogId {
    fn from(id: LogId) -> Self {
        Self::new(type_config::LeaderId { term: id.term, node_id: id.node }, id.index)
    }
}

impl From<type_config::Vote> for Vote {
    fn from(vote: type_config::Vote) -> Self {
        Self { term: vote.leader_id.term, node: vote.leader_id.node_id, committed: vote.committed }
    }
}

impl From<Vote> for type_config::Vote {
    fn from(vote: Vote) -> Self {
        Self { leader_id: type_config::LeaderId { term: vote.term, node_id: vote.node }, committed: vote.committed }
    }
}

impl From<&type_config::Membership> for Membership {
    fn from(membership: &type_config::Membership) -> Self {
        Self {
            voters: membership.get_joint_config().clone(),
            members: membership.nodes().map(|(node, _)| *node).collect(),
        }
    }
}

impl Membership {
    pub(crate) fn into_openraft(self) -> io::Result<type_config::Membership> {
        let nodes: BTreeMap<NodeId, EmptyNode> = self.members.into_iter().map(|node| (node, EmptyNode {})).collect();
        type_config::Membership::new(self.voters, nodes)
            .map_err(|error| corruption_error(format!("invalid membership: {error}")))
    }
}

impl From<&type_config::StoredMembership> for StoredMembership {
    fn from(stored: &type_config::StoredMembership) -> Self {
        Self { log: stored.log_id().map(LogId::from), membership: stored.membership().into() }
    }
}

impl StoredMembership {
    pub(crate) fn into_openraft(self) -> io::Result<type_config::StoredMembership> {
        Ok(type_config::StoredMembership::new(self.log.map(type_config::LogId::from), self.membership.into_openraft()?))
    }
}

impl From<&type_config::Entry> for Entry {
    fn from(entry: &type_config::Entry) -> Self {
        let body = match &entry.payload {
            Payload::Blank => Body::Blank,
            Payload::Normal(Proposal(command)) => Body::Command(command.clone()),
            Payload::Membership(membership) => Body::Membership(membership.into()),
        };
        Self { id: entry.log_id.into(), body }
    }
}

impl Entry {
    pub(crate) fn into_openraft(self) -> io::Result<type_config::Entry> {
        let payload = match self.body {
            Body::Blank => Payload::Blank,
            Body::Command(command) => Payload::Normal(Proposal(command)),
            Body::Membership(membership) => Payload::Membership(membership.into_openraft()?),
        };
        Ok(type_config::Entry { log_id: self.id.into(), payload })
    }
}
