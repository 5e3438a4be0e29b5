//! The record of a standby: a second node that keeps a copy of some claims, seconds behind.
//!
//! The leader's controller derives it from the claims' annotations, and the primary adds what it finds wrong. The lag
//! itself is not stored, so an idle standby writes nothing. See `docs/decisions/0060-standby-copies.md`.
//!
//! Invariant: the term grows whenever an operation has replaced or moved the data, and no copy is overwritten from a lower
//! term. The record outlasts a restore of the store, so that the nodes find their terms again.

use std::time::Duration;

use quorate_objects::{
    kinds::{Kind, PERSISTENTVOLUMECLAIMS, STANDBYS},
    object::Object,
    record::{Record, RecordError, RecordType},
    snapshot::{Snapshot, Stored},
};
use serde::{Deserialize, Serialize};

use crate::{in_place::InPlace, volume_backup::AnnotationError, volume_operation::NodeRef};

/// The annotation whose value `true` gives a claim a standby, together with the claims that its backup includes. The
/// value `false` leaves a claim out.
pub const STANDBY: &str = "quorate.dev/standby";

/// The annotation of a claim with the name of the node that is to keep its standby.
pub const STANDBY_NODE: &str = "quorate.dev/standby-node";

/// The annotation whose value `false` keeps a node from tracing the writes to its disks.
pub const TRACK_WRITES: &str = "quorate.dev/track-writes";

/// The annotation of a claim with the node on which a failover or a restore has left newer data.
pub const LEFT_DATA: &str = "quorate.dev/left-data";

/// The lag from which a standby is a problem.
pub const MAX_LAG: Duration = Duration::from_secs(60);

/// A standby. Fields can only be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Standby {
    /// The name of the record and of its directories: lowercase letters, digits and hyphens.
    pub name: String,
    /// The namespace of the claims.
    pub namespace: String,
    /// The Compose project that they belong to.
    pub project: Option<String>,
    /// Counts the times at which an operation has replaced or moved the data.
    pub term: u64,
    /// The node that has the data.
    pub primary: NodeRef,
    /// The node that keeps the copy.
    pub node: Option<NodeRef>,
    /// The volumes that are copied.
    pub volumes: Vec<StandbyVolume>,
    /// The claims that opt out. They start empty after the loss of the primary.
    pub left_out: Vec<String>,
    /// The reason why no node keeps the copy, or why the pods could not start there.
    pub obstacle: Option<String>,
    /// What the primary has found.
    pub report: Report,
}

/// A volume that is copied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StandbyVolume {
    /// The claim's name.
    pub claim: String,
    /// The name of its PersistentVolume.
    pub volume: String,
    /// The place of its data, if it is a volume in place.
    pub in_place: Option<InPlace>,
    /// The last marker that an operation has given its data. Another one starts a new term.
    pub marker: Option<String>,
}

/// The state of a copy. It changes rarely.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    /// Whether the standby node has a whole copy.
    pub has_copy: bool,
    /// The reason why the copy is more than [`MAX_LAG`] behind.
    pub delay: Option<String>,
    /// The Unix time at which a comparison has found a difference, for a day.
    pub difference: Option<i64>,
}

impl RecordType for Standby {
    const KIND: &'static Kind = &STANDBYS;
    const FIELD: &'static str = "standby";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn uid(&self) -> String {
        format!("standby-{}", self.name)
    }
}

impl Standby {
    /// Finds a standby by its name.
    ///
    /// # Errors
    /// Fails if the record is unreadable.
    pub fn find<'a>(snapshot: &'a Snapshot, name: &str) -> Result<Option<(&'a Stored, Self)>, RecordError> {
        Record::read(snapshot, name)
    }

    /// Iterates over the standbys that can be decoded. The others are problems.
    pub fn readable(snapshot: &Snapshot) -> impl Iterator<Item = (&Stored, Self)> {
        Record::list(snapshot).flatten()
    }

    /// Returns the standby that copies a claim.
    #[must_use]
    pub fn of_claim(snapshot: &Snapshot, claim: &Object) -> Option<Self> {
        let volume = claim.as_claim().bound_volume()?;
        let mut all = Self::readable(snapshot).map(|(_, standby)| standby);
        all.find(|standby| claim.namespace() == Some(&standby.namespace) && standby.has_volume(volume))
    }

    /// Returns whether the PersistentVolume with this name is copied.
    #[must_use]
    pub fn has_volume(&self, name: &str) -> bool {
        self.volumes.iter().any(|volume| volume.volume == name)
    }

    /// Returns the names of the claims that are copied.
    #[must_use]
    pub fn claim_names(&self) -> Vec<String> {
        self.volumes.iter().map(|volume| volume.claim.clone()).collect()
    }

    /// Returns those of the copied claims that exist.
    #[must_use]
    pub fn claims<'a>(&self, snapshot: &'a Snapshot) -> Vec<&'a Stored> {
        let find =
            |volume: &StandbyVolume| snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(&self.namespace), &volume.claim);
        self.volumes.iter().filter_map(find).map(AsRef::as_ref).collect()
    }

    /// Iterates over the primary and the standby node.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeRef> {
        [&self.primary].into_iter().chain(&self.node)
    }

    /// Returns the standby node if, for all that the store knows, it has a recent copy.
    #[must_use]
    pub fn current_node(&self) -> Option<&NodeRef> {
        self.node.as_ref().filter(|_| self.report.has_copy && self.report.delay.is_none())
    }

    /// Returns the command that starts the claims' pods on the standby.
    #[must_use]
    pub fn failover_command(&self) -> String {
        let claim = self.volumes.first().map_or("", |volume| &volume.claim);
        match &self.project {
            Some(project) => format!("quorate compose -p {project} -n {} failover", self.namespace),
            None => format!("quorate volume failover {claim} -n {}", self.namespace),
        }
    }
}

/// Returns whether a claim asks for a standby, or with `false` opts out of one.
#[must_use]
pub fn choice_of(claim: &Object) -> Option<bool> {
    claim.annotation(STANDBY)?.parse().ok()
}

/// Checks the value of [`STANDBY`].
#[must_use]
pub fn check_annotation(value: Option<&str>) -> Option<AnnotationError> {
    let is_invalid = value.is_some_and(|value| value.parse::<bool>().is_err());
    is_invalid.then(|| AnnotationError { key: STANDBY, requirement: "must be `true` or `false`".to_owned() })
}
