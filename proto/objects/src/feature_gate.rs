//! The cluster's stored release, and the gates that it opens.
//!
//! The leader stores a release once every member and witness has it and cannot roll back. Gates read
//! only that record, so a node that is late or offline never closes one again.
//!
//! Invariant: nothing that a release cannot read is stored while a member or a witness runs that
//! release, or can be rolled back to it.

use quorate_proto::{ids::ClusterId, version::Version};
use serde::{Deserialize, Serialize};

use crate::{
    capability::Capability,
    kinds::{CLUSTERS, Kind},
    record::{Record, RecordError, RecordType},
    snapshot::Snapshot,
};

/// The release that all members and witnesses have for good. It never decreases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterVersion {
    /// The cluster that has stored it. An older release may restore a backup that contains the record.
    pub cluster: ClusterId,
    /// A minor release.
    pub release: Version,
}

impl RecordType for ClusterVersion {
    const KIND: &'static Kind = &CLUSTERS;
    const FIELD: &'static str = "release";
    const IS_BOUND_TO_CLUSTER: bool = true;

    fn name(&self) -> String {
        Self::NAME.to_owned()
    }

    fn uid(&self) -> String {
        format!("{}-{}", Self::NAME, self.cluster)
    }
}

impl ClusterVersion {
    /// The name of the object that holds the record.
    pub const NAME: &str = "release";

    /// Returns the record of a cluster that has this program's release.
    #[must_use]
    pub const fn current(cluster: ClusterId) -> Self {
        Self { cluster, release: Version::CURRENT.without_patch() }
    }

    /// Reads the stored release. A cluster has none until its first upgrade to a release that stores it.
    ///
    /// # Errors
    /// Fails if the record is unreadable.
    pub fn read(snapshot: &Snapshot) -> Result<Option<Version>, RecordError> {
        Ok(Record::<Self>::read(snapshot, Self::NAME)?.map(|(_, stored)| stored.release))
    }
}

/// Returns whether the cluster may use a capability.
///
/// # Errors
/// Fails if the stored release is unreadable.
pub fn is_open(snapshot: &Snapshot, capability: Capability) -> Result<bool, RecordError> {
    Ok(ClusterVersion::read(snapshot)?.is_some_and(|stored| stored >= capability.first_version()))
}
