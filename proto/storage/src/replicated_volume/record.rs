//! The stored record of a replicated volume, and the changes that controllers and operators make.
//!
//! The changes that nodes make are in [`super::transition`].

use std::fmt;

use serde::{Deserialize, Serialize};

/// Sizes are rounded up to a multiple of this.
pub const SIZE_UNIT_BYTES: u64 = 1 << 20;
/// Minimum size of a replicated volume. Smaller requests are rounded up, to leave room for the journal of ext4.
/// Manual: limits/volumes; unit: bytes
pub const MIN_SIZE_BYTES: u64 = 32 << 20;
/// Maximum size of a replicated volume.
/// Manual: limits/volumes; unit: bytes
///
/// An image is one file, and ext4 limits a file to just under 16 TiB.
pub const MAX_SIZE_BYTES: u64 = 15 << 40;
/// The most replaced copies that may await deletion.
pub const MAX_RETIRED: usize = 16;
/// A restore skips this many terms, so that it repeats none that began after the backup.
const RESTORE_TERM_STRIDE: u64 = 1 << 32;

/// One copy of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Replica {
    /// The node that holds the copy.
    pub node: String,
    /// A random number that tells this copy from any other, also on the same node.
    pub generation: u64,
    /// The size that the node has allocated, or 0 until it has created the copy.
    pub allocated_bytes: u64,
}

impl Replica {
    /// Returns a copy that its node has yet to create.
    #[must_use]
    pub fn new(node: &str, generation: u64) -> Self {
        Self { node: node.to_owned(), generation, allocated_bytes: 0 }
    }
}

/// A request to give up one copy, which the node of the other copy carries out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Replacement {
    /// The node whose copy is given up.
    pub lost: String,
    /// The copy that takes its place.
    pub spare: Replica,
}

/// The stage of a volume's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// No pod has used the volume, so the owner may format it.
    Unformatted,
    /// The volume has a file system, and is never formatted again.
    Formatted,
    /// The record comes from a backup, so it does not show which copy is newer.
    Restored,
    /// The nodes delete their copies.
    Deleting,
}

/// The state of a replicated volume in the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The two copies, on different nodes.
    pub replicas: [Replica; 2],
    /// Rises with each promotion and replacement. Nodes connect only within one term.
    pub term: u64,
    /// The only node that may continue without its peer.
    pub owner: String,
    /// Whether the other node may take over, provided that its disk is `UpToDate`.
    pub standby: bool,
    /// The stage of the volume's life.
    pub phase: Phase,
    /// The requested size.
    pub size_bytes: u64,
    /// The size that the file system is known to have reached.
    pub capacity_bytes: u64,
    /// The node that an operator has allowed to take over with old data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forced: Option<String>,
    /// The replacement that waits for the surviving node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacement: Option<Replacement>,
    /// The copies that their nodes must delete. No other copy is ever deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retired: Vec<Replica>,
}

/// A record with its revision in the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    /// The record.
    pub record: Record,
    /// Rises with every commit, even one that changes no field.
    pub revision: u64,
}

/// The reason why a controller's or an operator's request is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Both copies would be on one node.
    #[error("node {0} already has a copy of the volume; choose another node")]
    SameNode(String),
    /// The node is not one of the two.
    #[error("node {0} has no copy of the volume")]
    NoCopy(String),
    /// The size is above [`MAX_SIZE_BYTES`].
    #[error("{0} bytes exceed the limit of 15 TiB for a replicated volume")]
    TooLarge(u64),
    /// The size is below the current one.
    #[error("a replicated volume cannot shrink below its {0} bytes")]
    Shrinks(u64),
    /// There is no data to save.
    #[error("the volume has never been used; create it again on other nodes")]
    Unformatted,
    /// The volume is being deleted.
    #[error("the volume is being deleted")]
    Deleting,
    /// The generation does not identify the new copy.
    #[error("generation {0} already names a copy of the volume")]
    GenerationInUse(u64),
    /// Too many copies await deletion.
    #[error("{MAX_RETIRED} replaced copies await deletion; start or delete their nodes")]
    TooManyRetired,
}

/// What a forced promotion may lose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The node is the owner or the standby, so it lacks writes only if it has failed too.
    SinceOwnFailure {
        /// The node whose copy will be overwritten.
        other: String,
    },
    /// The other node may have continued alone.
    SinceLastConnection {
        /// The node whose copy will be overwritten.
        other: String,
    },
}

impl fmt::Display for Loss {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (other, extent) = match self {
            Self::SinceOwnFailure { other } => {
                (other, "the last writes before this node lost power, and all since its disk failed, if it did")
            }
            Self::SinceLastConnection { other } => (other, "every write since the two copies were last in sync"),
        };
        write!(formatter, "{extent} may be lost; the copy on node {other} is overwritten when that node returns")
    }
}

fn round_size(requested_bytes: u64) -> Result<u64, RequestError> {
    if requested_bytes > MAX_SIZE_BYTES {
        return Err(RequestError::TooLarge(requested_bytes));
    }
    Ok(requested_bytes.max(MIN_SIZE_BYTES).next_multiple_of(SIZE_UNIT_BYTES))
}

impl Record {
    /// Returns the record of a new volume, which the first copy's node owns.
    ///
    /// # Errors
    /// If the copies share a node or a generation, or the size is too large.
    pub fn new(first: Replica, second: Replica, requested_bytes: u64) -> Result<Self, RequestError> {
        if first.node == second.node {
            return Err(RequestError::SameNode(first.node));
        }
        if first.generation == second.generation {
            return Err(RequestError::GenerationInUse(first.generation));
        }
        Ok(Self {
            owner: first.node.clone(),
            replicas: [first, second],
            term: 0,
            standby: false,
            phase: Phase::Unformatted,
            size_bytes: round_size(requested_bytes)?,
            capacity_bytes: 0,
            forced: None,
            replacement: None,
            retired: Vec::new(),
        })
    }

    /// Returns the copy on `node`.
    #[must_use]
    pub fn replica(&self, node: &str) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    /// Returns the other copy, given a node that has one.
    #[must_use]
    pub fn peer(&self, node: &str) -> &Replica {
        let [first, second] = &self.replicas;
        if first.node == node { second } else { first }
    }

    /// Returns whether the record lets `node` become primary. The scheduler places pods by this.
    #[must_use]
    pub fn may_promote(&self, node: &str) -> bool {
        if self.replica(node).is_none() {
            return false;
        }
        match self.phase {
            Phase::Deleting => false,
            Phase::Restored => self.is_forced(node),
            Phase::Unformatted | Phase::Formatted => self.owner == node || self.standby || self.is_forced(node),
        }
    }

    /// Returns whether an operator has allowed `node` to take over with old data.
    #[must_use]
    pub fn is_forced(&self, node: &str) -> bool {
        self.forced.as_deref() == Some(node)
    }

    /// Returns DRBD's shared secret, which differs for each volume and term. It keeps a deposed
    /// primary from connecting. It is not a credential, and may appear in an argument vector.
    #[must_use]
    pub fn connection_token(&self) -> String {
        let [first, second] = &self.replicas;
        format!("{:x}-{:x}-{:x}", first.generation, second.generation, self.term)
    }

    /// Requests a larger size.
    ///
    /// # Errors
    /// If the size is too large, or smaller than the current one.
    pub fn grow(&mut self, requested_bytes: u64) -> Result<(), RequestError> {
        let size_bytes = round_size(requested_bytes)?;
        if size_bytes < self.size_bytes {
            return Err(RequestError::Shrinks(self.size_bytes));
        }
        self.size_bytes = size_bytes;
        Ok(())
    }

    /// Asks the surviving node to replace the copy on `lost`. The spare may be on that same node.
    /// Clearing [`Self::replacement`] withdraws the request.
    ///
    /// # Errors
    /// If the volume has no data, or the spare does not fit beside the surviving copy.
    pub fn request_replacement(&mut self, lost: &str, spare: Replica) -> Result<(), RequestError> {
        self.require_data_on(lost)?;
        if self.peer(lost).node == spare.node {
            return Err(RequestError::SameNode(spare.node));
        }
        if self.replicas.iter().chain(&self.retired).any(|replica| replica.generation == spare.generation) {
            return Err(RequestError::GenerationInUse(spare.generation));
        }
        if self.retired.len() >= MAX_RETIRED {
            return Err(RequestError::TooManyRetired);
        }
        self.replacement = Some(Replacement { lost: lost.to_owned(), spare });
        Ok(())
    }

    /// Returns what forcing the promotion of `node` may lose.
    ///
    /// # Errors
    /// If the node has no copy with data.
    pub fn loss_if_forced(&self, node: &str) -> Result<Loss, RequestError> {
        self.require_data_on(node)?;
        let other = self.peer(node).node.clone();
        if self.phase == Phase::Formatted && (self.owner == node || self.standby) {
            return Ok(Loss::SinceOwnFailure { other });
        }
        Ok(Loss::SinceLastConnection { other })
    }

    /// Lets `node` take over once, even with old data, and returns what that may lose.
    ///
    /// # Errors
    /// If the node has no copy with data.
    pub fn force_promotion(&mut self, node: &str) -> Result<Loss, RequestError> {
        let loss = self.loss_if_forced(node)?;
        self.forced = Some(node.to_owned());
        Ok(loss)
    }

    /// Marks a record that comes from a backup, or from a store that may have lost commits.
    pub fn mark_restored(&mut self) {
        self.term = self.term.saturating_add(RESTORE_TERM_STRIDE);
        self.standby = false;
        self.forced = None;
        self.replacement = None;
        // An unformatted volume may have been formatted and used since the backup.
        if self.phase != Phase::Deleting {
            self.phase = Phase::Restored;
        }
    }

    /// Tells the nodes to delete their copies.
    pub fn delete(&mut self) {
        if self.phase == Phase::Deleting {
            return;
        }
        self.phase = Phase::Deleting;
        self.standby = false;
        self.forced = None;
        self.replacement = None;
        self.retired.extend(self.replicas.iter().cloned());
    }

    /// Stops waiting for a node that has left the cluster to delete its copies.
    pub fn forget_node(&mut self, node: &str) {
        self.retired.retain(|replica| replica.node != node);
    }

    /// Returns whether every copy is deleted, so that the record, minor and port can be freed.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.phase == Phase::Deleting && self.retired.is_empty()
    }

    fn require_data_on(&self, node: &str) -> Result<(), RequestError> {
        if self.replica(node).is_none() {
            return Err(RequestError::NoCopy(node.to_owned()));
        }
        match self.phase {
            Phase::Unformatted => Err(RequestError::Unformatted),
            Phase::Deleting => Err(RequestError::Deleting),
            Phase::Formatted | Phase::Restored => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn formatted() -> Record {
        let record = Record::new(Replica::new("a", 1), Replica::new("b", 2), (64 << 20) + 1).unwrap();
        Record { phase: Phase::Formatted, ..record }
    }

    #[test]
    fn sizes_are_rounded_up_and_limited() {
        let mut record = formatted();
        assert_eq!(record.size_bytes, 65 << 20);
        assert_eq!(record.grow(64 << 20), Err(RequestError::Shrinks(65 << 20)));
        assert_eq!(record.grow(u64::MAX), Err(RequestError::TooLarge(u64::MAX)));
        assert_eq!(record, formatted());
    }

    #[test]
    fn unsuitable_spares_are_refused() {
        for (lost, spare, error) in [
            ("c", Replica::new("d", 3), RequestError::NoCopy("c".into())),
            ("b", Replica::new("a", 3), RequestError::SameNode("a".into())),
            ("b", Replica::new("c", 2), RequestError::GenerationInUse(2)),
        ] {
            assert_eq!(formatted().request_replacement(lost, spare), Err(error));
        }
    }

    #[test]
    fn forced_promotion_states_its_loss() {
        let mut record = formatted();
        assert_eq!(record.loss_if_forced("a"), Ok(Loss::SinceOwnFailure { other: "b".into() }));
        record.mark_restored();
        assert!(!record.may_promote("a"));
        assert_eq!(record.force_promotion("a"), Ok(Loss::SinceLastConnection { other: "b".into() }));
        assert!(record.may_promote("a"));
    }

    #[test]
    fn longest_token_fits_the_limit_of_drbd() {
        let mut record = Record::new(Replica::new("a", u64::MAX), Replica::new("b", u64::MAX - 1), 0).unwrap();
        record.term = u64::MAX;
        assert!(record.connection_token().len() < 64);
    }
}
