//! The summary of a release, which is one deployment of a project.
//!
//! Each is a ConfigMap, so that everyone who sees the project sees its history. The objects and files of a release
//! contain passwords, and are in Secrets.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::object::Object;

/// The label of a release's ConfigMap and of its Secret, and the annotation of a claim that it has last run on. Its
/// value is the release's ID.
pub const RELEASE: &str = "quorate.dev/compose-release";

/// The annotation of a claim with the ID of its copy from the last good release, which newer copies do not displace.
pub const KEPT_COPY: &str = "quorate.dev/compose-kept-copy";

/// The annotation of a claim in place with a JSON list of files in its root, which keep their contents through a restore.
/// A rollback sets it for the project's Compose files.
pub const KEPT_FILES: &str = "quorate.dev/compose-kept-files";

/// The key of the ConfigMap with the [`Release`] in JSON.
pub const SUMMARY_KEY: &str = "release";

/// A release. It is a stored format, so fields can only be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Release {
    /// The number and a random suffix. Numbers start again after `down -v`, while backups from before it remain.
    pub id: String,
    /// The release's position in the project's history, from 1.
    pub number: u32,
    /// The start of the release, as a Unix timestamp.
    pub time: i64,
    /// The user who has made it.
    pub author: String,
    /// The command that has made it.
    pub source: Source,
    /// The commit of its files, if `quorate follow` has deployed them.
    pub commit: Option<String>,
    /// The image of each container, as its template names it.
    pub images: BTreeMap<String, String>,
    /// The names under which its loaded images are kept.
    pub retained_images: Vec<String>,
    /// How it has ended.
    pub outcome: Outcome,
    /// The time at which all its services were first seen to be ready, as a Unix timestamp. The loss of a node in the
    /// minute after that moves it.
    pub ready_at: Option<i64>,
    /// The claims that its services mount. `None` if version 0.5 has recorded the release.
    pub claims: Option<BTreeSet<String>>,
    /// Why it has failed.
    pub cause: Option<String>,
    /// The project's data from just before the release. `None` if the release has started no new pod and no task.
    pub data_before: Option<DataCopy>,
    /// Whether it has the services and files of the release before it, and exists only for its copy of the data.
    pub is_repetition: bool,
    /// The services that had finished as tasks when the release last ran. `None` if version 0.5 has recorded the
    /// release.
    pub finished_tasks: Option<BTreeSet<String>>,
    /// Whether it has left the history, and remains only for the backups that name it.
    pub is_archived: bool,
}

/// The command that has made a release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub enum Source {
    /// `up`, from the project's files.
    #[default]
    Up,
    /// No command. The release describes what was running before the project's first recorded deployment.
    Found,
    /// A scheduled update of images.
    ImageUpdate,
    /// `rollback`.
    Rollback {
        /// The number of the release that it repeats.
        to: u32,
    },
    /// `restore`.
    Restore {
        /// The number of the release that it repeats.
        to: u32,
    },
}

impl Source {
    /// Returns the number of the earlier release that a rollback or a restore returns to.
    #[must_use]
    pub const fn repeats(self) -> Option<u32> {
        match self {
            Self::Rollback { to } | Self::Restore { to } => Some(to),
            Self::Up | Self::Found | Self::ImageUpdate => None,
        }
    }
}

/// The end of a release's deployment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    /// Its operation still runs, or was ended early.
    #[default]
    Deploying,
    /// Its containers have started, and have not been seen to be healthy.
    Started,
    /// Its services have become ready.
    Ready,
    /// A service has not become ready, or has crashed in its first minute.
    Failed,
}

/// A copy of a project's data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DataCopy {
    /// One for each node with data. There is none if no copy could be made.
    pub parts: Vec<CopyPart>,
    /// The claims with data that no part has. A separate volume is named by its path.
    pub left_out: Vec<String>,
}

/// The copy of some claims at one point in time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CopyPart {
    /// Where it is.
    pub kind: CopyKind,
    /// The ID of the backup, or else of the operation.
    pub id: String,
    /// The claims.
    pub claims: Vec<String>,
}

/// The place of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CopyKind {
    /// In the backup target.
    Backup,
    /// On the node of the claims.
    Checkpoint,
    /// On the node of the claims, as the data that a restore has replaced.
    Replaced,
}

impl Release {
    /// Reads the summary in a ConfigMap. Returns `None` if the ConfigMap belongs to no release.
    #[must_use]
    pub fn read(config_map: &Object) -> Option<serde_json::Result<Self>> {
        config_map.label(RELEASE)?;
        Some(serde_json::from_str(config_map.text(&["data", SUMMARY_KEY]).unwrap_or_default()))
    }

    /// Returns whether nothing is known to be wrong with it.
    #[must_use]
    pub const fn is_good(&self) -> bool {
        matches!(self.outcome, Outcome::Started | Outcome::Ready)
    }

    /// Returns whether it is good, or has been ready before a crash in its first minute.
    #[must_use]
    pub const fn has_served(&self) -> bool {
        self.is_good() || self.ready_at.is_some()
    }

    /// Returns whether it is a rollback or a restore that has brought back earlier data.
    #[must_use]
    pub fn has_replaced_data(&self) -> bool {
        self.data_before.iter().flat_map(|copy| &copy.parts).any(|part| part.kind == CopyKind::Replaced)
    }

    /// Returns the commands that roll this release back, for a hint.
    #[must_use]
    pub fn rollback_hint(&self, project: &str, namespace: &str) -> String {
        let command = format!("quorate compose -p {project} -n {namespace} rollback");
        let mut hint = format!("`{command}`, which keeps the data as it is now");
        if self.data_before.as_ref().is_some_and(|copy| !copy.parts.is_empty()) {
            hint.push_str("; with `--data`, it also returns to the data from before the release");
        }
        hint
    }
}

/// Returns the number in a release's ID.
#[must_use]
pub fn number_of(id: &str) -> Option<u32> {
    id.split_once('-')?.0.parse().ok()
}
