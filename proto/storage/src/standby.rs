//! The record of a standby: a second node that keeps a copy of some claims, seconds behind.
//!
//! The leader's controller derives the record from the claims' annotations, and the primary adds what it finds wrong.
//! The lag itself is not stored, so an idle standby writes nothing. See `docs/decisions/0060-standby-copies.md`.
//!
//! Invariant: the term grows whenever an operation has replaced or moved the data, and no copy is overwritten from a lower
//! term. The record outlasts a restore of the store, so that the nodes find their terms again.

pub mod lease;

use std::{collections::BTreeSet, time::Duration};

use quorate_objects::{
    kinds::{Kind, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, STANDBYS},
    meta::duration,
    object::Object,
    record::{Record, RecordError, RecordType},
    snapshot::{Snapshot, Stored},
};
use serde::{Deserialize, Serialize};

use self::lease::{Arming, ArmingState, FAILOVER_DELAY};
use crate::{in_place::InPlace, node_ref::NodeRef, persistent_volume};

/// `"true"` gives a claim a [standby](standby.md), together with the claims that its backup includes. `"false"` leaves a
/// claim out.
/// Manual: annotations/quorate; on: Claim
pub const STANDBY: &str = "quorate.dev/standby";

/// The node that keeps the claim's standby.
/// Manual: annotations/quorate; on: Claim
pub const STANDBY_NODE: &str = "quorate.dev/standby-node";

/// When the claim's standby [takes over](standby.md#automatic-failover): `automatic`, `manual` or after a duration.
/// Manual: annotations/quorate; on: Claim
pub const STANDBY_FAILOVER: &str = "quorate.dev/standby-failover";

/// The values that [`STANDBY_FAILOVER`] can have, for error messages.
pub const FAILOVER_CHOICES: &str = "`automatic`, `manual` or a duration from `30s` to `24h`";

const MAX_FAILOVER_DELAY: Duration = Duration::from_hours(24);

/// `"false"` keeps a node from tracing the writes to its disks. It then finds the changes for its standbys by hashes.
/// Manual: annotations/quorate; on: Node
pub const TRACK_WRITES: &str = "quorate.dev/track-writes";

/// The annotation of a claim that lists the nodes on which a failover or a restore has left newer data, with commas.
pub const LEFT_DATA: &str = "quorate.dev/left-data";

/// Follows a node in [`LEFT_DATA`] once the claim has returned to it, which has set that data aside.
const SET_ASIDE: &str = ":aside";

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
    /// The Compose project that the claims belong to.
    pub project: Option<String>,
    /// Counts the times at which an operation has replaced or moved the data.
    pub term: u64,
    /// The last term that a restore or a failover has started. Only such a term may begin with an emptied volume.
    pub restored_in: u64,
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
    /// The seconds without the primary after which the standby takes over. `None` if the owner has chosen manual
    /// failover.
    #[serde(default)]
    pub failover_seconds: Option<u64>,
    /// The reason why no lease could keep the primary from serving, or why a takeover would have no quorum.
    #[serde(default)]
    pub manual_because: Option<String>,
    /// Whether the standby may take over now.
    #[serde(default)]
    pub arming: Arming,
    /// The last takeover that has begun.
    #[serde(default)]
    pub takeover: Option<Takeover>,
}

/// An automatic failover. Its times are Unix timestamps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Takeover {
    /// The name of the node that was lost.
    pub from: String,
    /// The name of the standby node.
    pub to: String,
    /// The time up to which the copy had every write.
    pub copied_until: i64,
    /// The end of the last lease, after which the lost node has acknowledged no write.
    pub served_until: i64,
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
    /// The last marker that an operation has given the volume's data. A new marker starts a new term.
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
    /// The Unix time at which a comparison has found a difference. It is cleared after a day.
    pub difference: Option<i64>,
    /// The claim whose volume has lost all its files. The field stays set until a restore, because an application that
    /// starts on an empty volume fills it again.
    pub emptied: Option<String>,
    /// Whether the disk of a volume is not mounted.
    pub lacks_disk: bool,
    /// Whether the standby node has data of a later term, as after a restore of the store.
    pub is_outdated: bool,
}

impl Report {
    /// Returns what has happened to the primary's data, if only the copy may still have it.
    #[must_use]
    pub fn damage(&self) -> Option<String> {
        let emptied = self.emptied.as_ref().map(|claim| format!("the volume of claim {claim} has become empty"));
        let unmounted = self.lacks_disk.then_some("the disk of a volume is not mounted");
        let outdated = self.is_outdated.then_some("the data is older than that of the standby's node");
        emptied.or_else(|| unmounted.or(outdated).map(str::to_owned))
    }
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

    /// Returns the copied claims that still exist.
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
        self.node
            .as_ref()
            .filter(|_| self.report.has_copy && self.report.delay.is_none() && self.report.damage().is_none())
    }

    /// Returns the names of the claims that fail over, whether they are copied or not.
    #[must_use]
    pub fn all_claim_names(&self) -> Vec<String> {
        [self.claim_names(), self.left_out.clone()].concat()
    }

    /// Returns the time after which the standby takes over, or `None` if only a person may start this copy.
    #[must_use]
    pub fn failover_delay(&self) -> Option<Duration> {
        let Report { has_copy, difference, .. } = self.report;
        let is_sound = has_copy && difference.is_none() && self.report.damage().is_none();
        let is_possible = self.node.is_some() && self.obstacle.is_none() && self.manual_because.is_none();
        self.failover_seconds.filter(|_| is_sound && is_possible).map(Duration::from_secs)
    }

    /// Returns whether the standby would take over automatically after the loss of the primary.
    #[must_use]
    pub fn is_armed(&self) -> bool {
        self.arming.state != ArmingState::Disarmed && self.failover_delay().is_some()
    }

    /// Returns whether the primary is in the cluster and Ready.
    #[must_use]
    pub fn is_primary_ready(&self, snapshot: &Snapshot) -> bool {
        self.primary.find(snapshot).is_some_and(|node| node.object.as_node().is_ready())
    }

    /// Returns whether all volumes still belong to the primary. The record follows a move or a failover only after its end.
    #[must_use]
    pub fn has_data_on_primary(&self, snapshot: &Snapshot) -> bool {
        let Some(primary) = self.primary.find(snapshot) else { return false };
        let mut volumes = self.volumes.iter().map(|volume| snapshot.find(&PERSISTENTVOLUMES, None, &volume.volume));
        volumes.all(|volume| volume.is_some_and(|volume| persistent_volume::is_on(&volume.object, &primary.object)))
    }

    /// Names the project, or else the first claim.
    #[must_use]
    pub fn subject(&self) -> String {
        match &self.project {
            Some(project) => format!("project {project}"),
            None => format!("claim {}/{}", self.namespace, self.volumes.first().map_or("", |volume| &volume.claim)),
        }
    }

    /// Returns whether a claim's data may be given up on a node that is Ready, to start from the copy on `target`.
    #[must_use]
    pub fn replaces_damaged(&self, claim: &Object, target: &NodeRef) -> bool {
        let is_own = self.claim_names().iter().chain(&self.left_out).any(|name| name == claim.name());
        let is_target = claim.namespace() == Some(&self.namespace) && self.node.as_ref() == Some(target);
        is_own && is_target && self.report.damage().is_some()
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

/// Data that a failover or a restore has left on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeftData<'a> {
    /// The node's name.
    pub node: &'a str,
    /// Whether the data has been moved away from the volume's own path, which has received newer data since.
    pub is_set_aside: bool,
}

impl<'a> LeftData<'a> {
    /// Iterates over the data that a claim has left.
    pub fn of(claim: &'a Object) -> impl Iterator<Item = Self> {
        let entries = claim.annotation(LEFT_DATA).into_iter().flat_map(|list| list.split(','));
        entries.map(|entry| Self { node: entry.trim_end_matches(SET_ASIDE), is_set_aside: entry.ends_with(SET_ASIDE) })
    }

    /// Records that a claim's data is now on `node`, and that it has left its last writes on `lost`.
    pub fn record_arrival(claim: &mut Object, node: &str, lost: Option<&str>) {
        let earlier = LeftData::of(claim).map(|left| match left.is_set_aside || left.node == node {
            true => format!("{}{SET_ASIDE}", left.node),
            false => left.node.to_owned(),
        });
        let entries: BTreeSet<String> = earlier.chain(lost.map(str::to_owned)).collect();
        if !entries.is_empty() {
            claim.set(&["metadata", "annotations", LEFT_DATA], Vec::from_iter(entries).join(","));
        }
    }
}

/// When a standby takes over. The most cautious choice is the greatest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailoverChoice {
    /// Automatically, after this time without the primary.
    After(Duration),
    /// On request.
    Manual,
}

impl FailoverChoice {
    /// Parses one of [`FAILOVER_CHOICES`].
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.trim() {
            "automatic" => Some(Self::After(FAILOVER_DELAY)),
            "manual" => Some(Self::Manual),
            text => {
                duration::parse(text).filter(|it| (FAILOVER_DELAY..=MAX_FAILOVER_DELAY).contains(it)).map(Self::After)
            }
        }
    }
}

/// Returns whether a claim asks for a standby, or with `false` opts out of one.
#[must_use]
pub fn choice_of(claim: &Object) -> Option<bool> {
    claim.annotation(STANDBY)?.parse().ok()
}
