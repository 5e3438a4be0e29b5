//! What a cluster already holds of a project's storage, and the record of earlier decisions.
//!
//! Docker runs a project on one machine, so a path always means the same directory. Here `up` can
//! run on any machine, and the record keeps each mount where its data is.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

pub use quorate_objects::compose::{PIN_CLAIM, PROJECT_CLAIM, RECORD_LABEL, ROLE_ANNOTATION};
use quorate_storage::in_place::InPlace;
use serde::{Deserialize, Serialize};

/// The entry of [`MountRecord::host_paths`] that stands for the unknown paths of release 0.2.
pub(crate) const ANY_PATH: &str = "/";

/// The nodes of a cluster, and the storage in a project's namespace.
#[derive(Debug, Clone, Default)]
pub struct Cluster {
    /// The number of nodes that can run pods.
    pub node_count: usize,
    /// The labels of those nodes, by name. Empty if the user may not list nodes.
    pub nodes: BTreeMap<String, BTreeMap<String, String>>,
    /// The nodes that take no new pods, because they are cordoned or tainted.
    pub closed_nodes: BTreeSet<String>,
    /// The claims of the namespace, by name.
    pub claims: BTreeMap<String, ExistingClaim>,
    /// The services that have a workload, by [`crate::Service::name`].
    pub services: BTreeMap<String, DeployedService>,
    /// The record of the last `up`. Release 0.2 and `quorate apply` write none.
    pub record: Option<MountRecord>,
}

impl Cluster {
    /// Returns the project's innermost claim in place that contains an absolute path, with its name.
    pub(crate) fn claim_in_place(&self, path: &str) -> Option<(&str, &ExistingClaim)> {
        self.innermost_claim(path, |_| true)
    }

    /// Like [`Self::claim_in_place`], among the claims that are wanted.
    pub(crate) fn innermost_claim(
        &self,
        path: &str,
        is_wanted: impl Fn(&ExistingClaim) -> bool,
    ) -> Option<(&str, &ExistingClaim)> {
        let own = self.claims.iter().filter(|(_, claim)| claim.is_own && is_wanted(claim));
        let containing = own.filter(|(_, claim)| claim.in_place.as_ref().is_some_and(|place| place.contains(path)));
        let (name, claim) = containing.max_by_key(|(_, claim)| claim.in_place.as_ref().map(|it| it.directory.len()))?;
        Some((name.as_str(), claim))
    }

    /// Updates the record with the version of each directory that the services mount, as after a rollback.
    pub fn follow_versions(&mut self) {
        let mounted: Vec<String> = self.services.values().flat_map(|service| service.claims.clone()).collect();
        for name in self.recorded_claims().filter(|name| !mounted.contains(name)) {
            if let Some(version) = mounted.iter().find(|other| first_version(other) == first_version(name)) {
                name.clone_from(version);
            }
        }
    }

    /// Makes the next conversion mount a new claim in place of one that holds a directory.
    pub fn add_version(&mut self, claim: &str, version: &str) {
        for name in self.recorded_claims().filter(|name| *name == claim) {
            version.clone_into(name);
        }
        let earlier = self.claims.get(claim).cloned().unwrap_or_default();
        self.claims.insert(version.to_owned(), ExistingClaim { is_bound: false, ..earlier });
    }

    fn recorded_claims(&mut self) -> impl Iterator<Item = &mut String> {
        let directories = self.record.iter_mut().flat_map(|record| record.directories.values_mut());
        directories.filter_map(|directory| match &mut directory.place {
            Place::Claim { name, .. } => Some(name),
            Place::Copy | Place::Host { .. } => None,
        })
    }

    /// Updates the record with the nodes to which moves and restores have brought the claims in place.
    pub fn follow_moves(&mut self) {
        let Some(mut record) = self.record.take() else { return };
        let node_of = |path: &str| self.claim_in_place(path).and_then(|(_, claim)| claim.node.clone());
        for directory in record.directories.values_mut() {
            if let Place::Host { node, path } = &mut directory.place
                && let Some(current) = node_of(path)
            {
                *node = current;
            }
        }
        for (path, pins) in &mut record.host_paths {
            // Services that select different nodes use different directories of the same name.
            if let Some(current) = node_of(path).filter(|_| pins.len() == 1) {
                *pins = BTreeSet::from([Pin::Node(current)]);
            }
        }
        self.record = Some(record);
    }
}

/// Returns the name of the first claim that has held the same directory. Each later version of the directory has that name
/// with a dot and a suffix. The result for any other claim is its own name.
#[must_use]
pub fn first_version(claim: &str) -> &str {
    claim.split_once('.').filter(|_| claim.starts_with("bind")).map_or(claim, |(first, _)| first)
}

/// A claim in the namespace.
#[derive(Debug, Clone, Default)]
pub struct ExistingClaim {
    /// Whether it has the project's label.
    pub is_own: bool,
    /// Its role. Release 0.2 records none.
    pub role: Option<ClaimRole>,
    /// Whether it asks for a standby, or opts out of one.
    pub has_standby: bool,
    /// Whether it has a volume.
    pub is_bound: bool,
    /// Whether several nodes can mount it.
    pub is_shared: bool,
    /// The node that has its data, or that serves a replicated volume, if that is known.
    pub node: Option<String>,
    /// Its storage class, if its volume is replicated or will be.
    pub replicated_class: Option<String>,
    /// Its storage request, as a quantity.
    pub size: Option<String>,
    /// The place of its data on its node, if it is a volume in place.
    pub in_place: Option<InPlace>,
    /// Whether it is a separate volume.
    pub is_separate: bool,
}

/// The storage of a workload in the cluster.
#[derive(Debug, Clone, Default)]
pub struct DeployedService {
    /// The node of its pods, if they are all on one.
    pub node: Option<String>,
    /// The claims of its template.
    pub claims: BTreeSet<String>,
    /// The host paths of its template.
    pub host_paths: BTreeSet<String>,
    /// The paths at which each container mounts a ConfigMap or a Secret, by the container's name.
    pub copies: BTreeMap<String, BTreeSet<String>>,
}

/// The purpose of a project's claim, which decides whether `down -v` deletes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimRole {
    /// A volume under the top-level `volumes`.
    Named,
    /// A volume without a name, from the file or from an image's `VOLUME`.
    Anonymous {
        /// The name of the service, as a DNS label.
        service: String,
        /// The path in the container.
        path: String,
    },
    /// The data of a bind mount.
    Directory,
    /// [`PIN_CLAIM`].
    Pin,
    /// [`PROJECT_CLAIM`].
    Project,
    /// A named volume that the file no longer defines, or now marks as external.
    Retained,
}

impl ClaimRole {
    /// Reads the value of [`ROLE_ANNOTATION`]. An unknown one is retained, because it may hold anything.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let anonymous = text.strip_prefix("anonymous:").and_then(|rest| rest.split_once(':'));
        match (text, anonymous) {
            (_, Some((service, path))) => Self::Anonymous { service: service.to_owned(), path: path.to_owned() },
            ("named", _) => Self::Named,
            ("directory", _) => Self::Directory,
            ("pin", _) => Self::Pin,
            ("home", _) => Self::Project,
            _ => Self::Retained,
        }
    }
}

impl fmt::Display for ClaimRole {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Named => formatter.write_str("named"),
            Self::Anonymous { service, path } => write!(formatter, "anonymous:{service}:{path}"),
            Self::Directory => formatter.write_str("directory"),
            Self::Pin => formatter.write_str("pin"),
            Self::Project => formatter.write_str("home"),
            Self::Retained => formatter.write_str("retained"),
        }
    }
}

/// The places of a project's bind mounts, including those that the file no longer has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MountRecord {
    /// The relative paths, which start with `.` for the project's directory or `~` for the home directory.
    pub(crate) directories: BTreeMap<String, Directory>,
    /// The nodes on which each absolute path has been mounted. Constraints can select several.
    pub(crate) host_paths: BTreeMap<String, BTreeSet<Pin>>,
    /// The pinned services.
    pub(crate) services: BTreeMap<String, Pin>,
    /// Whether `down -v` has run since the last `up`. A node that has files at a path then takes it over.
    pub(crate) is_released: bool,
    /// The node that `host-gateway` stands for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) host_gateway: Option<String>,
    /// The mounted paths that an `up` on their node has found to be on a network mount, or to be special files.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) unclaimable: BTreeSet<String>,
}

impl MountRecord {
    /// Returns the record for a project of release 0.2 that has [`PIN_CLAIM`].
    #[must_use]
    pub fn of_pin_claim() -> Self {
        let host_paths = BTreeMap::from([(ANY_PATH.to_owned(), BTreeSet::from([Pin::Claim]))]);
        Self { host_paths, ..Self::default() }
    }

    /// Returns what `down -v` must keep, because it leaves the data of bind mounts. `None` if there is nothing.
    #[must_use]
    pub fn release(mut self) -> Option<Self> {
        self.directories.retain(|_, directory| directory.place != Place::Copy);
        self.services.clear();
        self.host_gateway = None;
        self.is_released = true;
        let is_empty = self.directories.is_empty() && self.host_paths.is_empty();
        (!is_empty).then_some(self)
    }

    /// Returns whether only [`PIN_CLAIM`] tells the node of an absolute path.
    #[must_use]
    pub fn needs_pin_claim(&self) -> bool {
        self.host_paths.values().any(|pins| pins.contains(&Pin::Claim))
    }
}

/// A relative path that has been mounted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Directory {
    pub(crate) place: Place,
    /// Whether it has been mounted without `ro` since it came to this place.
    pub(crate) is_written: bool,
}

/// The storage behind a relative path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Place {
    /// A ConfigMap or a Secret, which `up`, `start` and `restart` renew. A service that is tied to the node of `up`
    /// anyway mounts the path itself.
    Copy,
    /// A claim, or a path inside the claim of a parent directory.
    Claim { name: String, sub_path: Option<String> },
    /// A path on a node.
    Host { node: String, path: String },
}

impl fmt::Display for Place {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Copy => formatter.write_str("a read-only copy"),
            Self::Claim { name, sub_path: None } => write!(formatter, "the volume `{name}`"),
            Self::Claim { name, sub_path: Some(path) } => write!(formatter, "`{path}` in the volume `{name}`"),
            Self::Host { node, path } => write!(formatter, "{path} on node {node}"),
        }
    }
}

/// The mechanism that keeps a service on its node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Pin {
    /// A node affinity.
    Node(String),
    /// [`PIN_CLAIM`].
    Claim,
    /// Nothing but the service's own constraints and claims.
    Constraints,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn roles_round_trip_and_an_unknown_one_is_retained() {
        let anonymous = ClaimRole::Anonymous { service: "db".to_owned(), path: "/a:b".to_owned() };
        for role in [ClaimRole::Named, anonymous, ClaimRole::Directory, ClaimRole::Pin, ClaimRole::Retained] {
            assert_eq!(ClaimRole::parse(&role.to_string()), role);
        }
        assert_eq!(ClaimRole::parse("replicated"), ClaimRole::Retained);
    }

    #[test]
    fn stored_format_does_not_change() {
        let stored = json!({
            "directories": {
                "./conf": {"place": "copy", "isWritten": false},
                "./data": {"place": {"host": {"node": "n1", "path": "/shop/data"}}, "isWritten": true},
                "~/a/b": {"place": {"claim": {"name": "bind-a", "subPath": "b"}}, "isWritten": true},
            },
            "hostPaths": {"/srv": [{"node": "n1"}, "claim"]},
            "services": {"web": "constraints"},
            "isReleased": false,
        });
        let record: MountRecord = serde_json::from_value(stored.clone()).unwrap();
        assert_eq!(serde_json::to_value(record).unwrap(), stored);
    }
}
