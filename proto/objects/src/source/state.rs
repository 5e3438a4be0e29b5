//! What a source has done, and what users have asked of it.
//!
//! Every viewer of the namespace reads this, and every editor may write it. So it holds no secret, and nothing in it
//! decides what is deployed, or with whose rights.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use quorate_proto::rpc::Delegation;
use serde::{Deserialize, Serialize};

use super::{Grant, object_name};
use crate::{kinds::CONFIGMAPS, object::Object, snapshot::Snapshot};

/// The key of the ConfigMap that describes the settings for people.
pub const ORIGIN_KEY: &str = "origin";
/// The key that is `true` while the source is paused.
pub const PAUSED_KEY: &str = "paused";
/// The key with an ID of the last pause.
pub const LAST_PAUSE_KEY: &str = "last-pause";
/// The key whose change makes the source run at once.
pub const REQUEST_KEY: &str = "request";
/// The start of a request that deploys only what differs from the last release, and keeps to the window and a pause.
pub const CHECK_PREFIX: &str = "check-";
/// The key with the [`DirectoryChoices`] of the request in JSON.
pub const DIRECTORIES_KEY: &str = "directories";
/// The key with the [`Status`] in JSON.
pub const STATUS_KEY: &str = "status";
/// The key with the output of the last deployment.
pub const LOG_KEY: &str = "log";
/// The key that lists the objects from a repository of manifests.
pub const OBJECTS_KEY: &str = "objects";

/// The number of digits by which people know a commit.
const SHORT_COMMIT_LEN: usize = 7;

/// The contents of a source's ConfigMap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    /// Whether it runs only on request.
    pub is_paused: bool,
    /// The ID of the last pause.
    pub last_pause: String,
    /// The ID of the last request to run.
    pub request: String,
    /// The last request's answers to conflicts.
    pub directories: DirectoryChoices,
    /// The result of its runs.
    pub status: Status,
}

/// The answers for mounted directories that both a commit and a container have changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryChoices {
    /// The directories whose data in the cluster stays.
    pub kept: Vec<PathBuf>,
    /// The directories whose data is replaced by the commit's files.
    pub replaced: Vec<PathBuf>,
}

/// The result of a source's runs. It is a stored format, so fields can only be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// The last request whose run has ended.
    pub answered: String,
    /// The fault that keeps the source from running.
    pub obstacle: Option<PollFailure>,
    /// The last deployment that the source has begun.
    pub attempt: Option<Attempt>,
    /// The last deployment before `attempt` that has changed something.
    pub previous: Option<Attempt>,
    /// The paths outside the followed directory that the last commit has used.
    pub other_paths: BTreeSet<String>,
    /// What the followed path holds, once a commit has shown it.
    pub contents: Option<Contents>,
    /// The commit that runs.
    pub commit: Option<String>,
    /// The ID of the project's release when `commit` was set. Another ID means that a user has deployed since.
    pub release: Option<String>,
    /// The last check of each container's image.
    pub images: BTreeMap<String, ImageStatus>,
}

/// What a followed path holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Contents {
    /// A Compose project.
    Compose,
    /// Manifests.
    Manifests,
}

/// One deployment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Attempt {
    /// The commit. It is empty for an update of images.
    pub commit: String,
    /// How far it has come.
    pub phase: Phase,
    /// The number of runs that have begun the deployment. It is zero if the commit gives the same release as an earlier
    /// commit.
    pub starts: u32,
    /// Why it has failed.
    pub cause: Option<String>,
    /// The remedy for the failure.
    pub hint: Option<String>,
    /// The warnings that `up` would have printed.
    pub warnings: Vec<String>,
    /// The source's request when the deployment began.
    pub request: String,
    /// The digests of the release. Two commits give the same release if they share a digest. `None` if version 0.5 has
    /// recorded the deployment.
    pub digests: Option<BTreeSet<String>>,
    /// The ID or the tag of its operation on the project, until the cluster has observed the outcome.
    pub operation: Option<String>,
    /// Whether it has begun to change something.
    pub has_changed: bool,
    /// Whether the cluster is returning to an earlier release.
    pub is_returning: bool,
    /// The next try, if the deployment has failed without changing anything, and for a cause that can pass.
    pub retry: Option<Retry>,
}

/// The next try of a commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Retry {
    /// The number of failures so far.
    pub failures: u32,
    /// The time of the last failure, as a Unix timestamp.
    pub failed_at: i64,
    /// The source's last pause at that time.
    pub last_pause: String,
    /// The project at that time.
    pub project: ProjectMark,
}

/// The state of a project by which a later command of a user is noticed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProjectMark {
    /// The ID of its last operation.
    pub operation: Option<String>,
    /// Its services that exist and are not stopped.
    pub services: BTreeSet<String>,
}

/// The progress of a deployment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// It runs, or was interrupted.
    #[default]
    Deploying,
    /// It has succeeded.
    Deployed,
    /// It has failed.
    Failed,
}

/// A fault that is not a commit's, and that each poll meets again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PollFailure {
    /// Whose fault it is.
    pub kind: PollFailureKind,
    /// The first cause.
    pub cause: String,
    /// Its start, as a Unix timestamp.
    pub since: i64,
}

/// The types of [`PollFailure`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PollFailureKind {
    /// The Git server or the registry does not deliver.
    Unreachable,
    /// The author has lost the rights, or the node cannot run the source.
    Stopped,
}

/// The last check of a container's image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageStatus {
    /// The time of the check, as a Unix timestamp.
    pub checked: i64,
    /// The image that the container had.
    pub running: String,
    /// The newer image that the container's tag had, if any.
    pub available: Option<String>,
    /// Whether the last deployment includes the `available` image.
    pub is_selected: bool,
    /// True once the `available` image has been deployed. Only a request deploys it again.
    pub is_tried: bool,
    /// Why the deployment of the `available` image has failed.
    pub failure: Option<String>,
}

impl State {
    /// Reads a source's ConfigMap.
    ///
    /// # Errors
    /// Fails if its status is invalid.
    pub fn read(config_map: &Object) -> serde_json::Result<Self> {
        let value = |key: &str| config_map.text(&["data", key]);
        Ok(Self {
            is_paused: value(PAUSED_KEY) == Some("true"),
            last_pause: value(LAST_PAUSE_KEY).unwrap_or_default().to_owned(),
            request: value(REQUEST_KEY).unwrap_or_default().to_owned(),
            directories: value(DIRECTORIES_KEY).map(serde_json::from_str).transpose()?.unwrap_or_default(),
            status: serde_json::from_str(value(STATUS_KEY).unwrap_or("{}"))?,
        })
    }

    /// Returns whether a user waits for a run.
    #[must_use]
    pub fn is_requested(&self) -> bool {
        self.request != self.status.answered
    }

    /// Returns whether the last deployment has yet to begin for the request on which a user waits.
    #[must_use]
    pub fn has_new_request(&self) -> bool {
        self.is_requested() && self.status.attempt.as_ref().is_none_or(|attempt| attempt.request != self.request)
    }

    /// Returns the next try of the last commit, unless a pause has ended its tries.
    #[must_use]
    pub fn retry(&self) -> Option<&Retry> {
        let retry = self.status.attempt.as_ref()?.retry.as_ref()?;
        (retry.last_pause == self.last_pause && !self.is_paused).then_some(retry)
    }

    /// Ends a run that has met an obstacle.
    pub fn record_obstacle(&mut self, kind: PollFailureKind, cause: String, now: i64) {
        let known = self.status.obstacle.as_ref().filter(|known| known.kind == kind);
        // A cause can differ in each poll, as in a number of milliseconds, and an idle source must not write.
        if known.is_none() || self.is_requested() {
            let since = known.map_or(now, |known| known.since);
            self.status.obstacle = Some(PollFailure { kind, cause, since });
        }
        self.status.answered.clone_from(&self.request);
    }
}

impl Status {
    /// Returns whether a deployment has begun and not ended.
    #[must_use]
    pub fn is_unfinished(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.phase == Phase::Deploying)
    }

    /// Returns the ID of the operation whose outcome is still open.
    #[must_use]
    pub fn operation(&self) -> Option<&str> {
        self.attempt.as_ref()?.operation.as_deref()
    }
}

/// The commit that a source runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RunningCommit {
    /// The source's namespace.
    pub namespace: String,
    /// The source's name.
    pub name: String,
    /// The commit, in hexadecimal digits.
    pub commit: String,
}

impl RunningCommit {
    /// Reads a source's ConfigMap. Returns `None` if it names no valid commit.
    #[must_use]
    pub fn read(config_map: &Object) -> Option<Self> {
        // `quorate problems` reports an invalid status.
        let commit = State::read(config_map).ok()?.status.commit?;
        let is_valid = matches!(commit.len(), 40 | 64) && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
        let name = super::name_of(config_map.name()).filter(|_| is_valid)?;
        Some(Self { namespace: config_map.namespace()?.to_owned(), name: name.to_owned(), commit })
    }

    /// Lists the first few as `NAME=COMMIT`, and counts the rest.
    #[must_use]
    pub fn summarize(commits: &[Self]) -> String {
        crate::diagnosis::enumerate(commits.iter().map(|it| format!("{}={}", it.name, short_commit(&it.commit))))
    }
}

/// Returns the commit of each source that has an author.
#[must_use]
pub fn running_commits(snapshot: &Snapshot) -> Vec<RunningCommit> {
    let commits = Grant::list(snapshot).flatten().filter_map(|(_, grant)| {
        let Delegation { namespace, source, .. } = &grant.delegation;
        RunningCommit::read(&snapshot.find(&CONFIGMAPS, Some(namespace), &object_name(source))?.object)
    });
    commits.collect()
}

/// Returns the start of a commit's ID.
#[must_use]
pub fn short_commit(commit: &str) -> &str {
    &commit[..commit.floor_char_boundary(SHORT_COMMIT_LEN)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_obstacle_changes_the_status_only_for_a_request() {
        let mut state = State::default();
        state.record_obstacle(PollFailureKind::Unreachable, "after 3 ms".to_owned(), 100);
        let first = state.clone();
        state.record_obstacle(PollFailureKind::Unreachable, "after 4 ms".to_owned(), 160);
        assert_eq!(state, first);

        state.request = "a".to_owned();
        state.record_obstacle(PollFailureKind::Unreachable, "denied".to_owned(), 220);
        assert!(!state.is_requested());
        let expected = PollFailure { kind: PollFailureKind::Unreachable, cause: "denied".to_owned(), since: 100 };
        assert_eq!(state.status.obstacle, Some(expected));
    }
}
