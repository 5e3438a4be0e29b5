//! What a source has done, and what users have asked of it.
//!
//! Every viewer of the namespace reads this, and every editor may write it. So it holds no secret, and nothing in it
//! decides what is deployed, or with whose rights.

use std::collections::BTreeMap;

use quorate_proto::rpc::Delegation;
use serde::{Deserialize, Serialize};

use super::{Grant, object_name};
use crate::{kinds::CONFIGMAPS, object::Object, snapshot::Snapshot};

/// The key of the ConfigMap that describes the settings for people.
pub const ORIGIN_KEY: &str = "origin";
/// The key that is `true` while the source is paused.
pub const PAUSED_KEY: &str = "paused";
/// The key whose change makes the source run at once.
pub const REQUEST_KEY: &str = "request";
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
    /// The ID of the last request to run.
    pub request: String,
    /// The result of its runs.
    pub status: Status,
}

/// The result of a source's runs. It is a stored format, so fields can only be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// The last request whose run has ended.
    pub answered: String,
    /// What keeps it from running.
    pub obstacle: Option<Obstacle>,
    /// The last deployment that it has begun.
    pub attempt: Option<Attempt>,
    /// The release to which it is returning after a failure.
    pub returning_to: Option<u32>,
    /// What its path holds, once a commit has shown that.
    pub contents: Option<Contents>,
    /// The commit that runs.
    pub commit: Option<String>,
    /// The ID of the project's release when `commit` was set. Another one means that a user has deployed since.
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
    /// The number of runs that have begun it.
    pub starts: u32,
    /// Why it has failed.
    pub cause: Option<String>,
    /// The remedy for that.
    pub hint: Option<String>,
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
pub struct Obstacle {
    /// Whose fault it is.
    pub kind: ObstacleKind,
    /// The first cause.
    pub cause: String,
    /// Its start, as a Unix timestamp.
    pub since: i64,
}

/// The types of [`Obstacle`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ObstacleKind {
    /// The Git server or the registry does not deliver.
    Unreachable,
    /// The author has lost the rights, or the node cannot run the source.
    Stopped,
}

/// The last check of a container's image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageStatus {
    /// Its time, as a Unix timestamp.
    pub checked: i64,
    /// The image that the container had.
    pub running: String,
    /// The other image that its tag had.
    pub available: Option<String>,
    /// Whether that is being deployed.
    pub is_selected: bool,
    /// Whether that has been deployed, which then is not repeated.
    pub is_tried: bool,
    /// Why that has failed.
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
            request: value(REQUEST_KEY).unwrap_or_default().to_owned(),
            status: serde_json::from_str(value(STATUS_KEY).unwrap_or("{}"))?,
        })
    }

    /// Returns whether a user waits for a run.
    #[must_use]
    pub fn is_requested(&self) -> bool {
        self.request != self.status.answered
    }

    /// Ends a run that has met an obstacle.
    pub fn record_obstacle(&mut self, kind: ObstacleKind, cause: String, now: i64) {
        let known = self.status.obstacle.as_ref().filter(|known| known.kind == kind);
        // A cause can differ in each poll, as in a number of milliseconds, and an idle source must not write.
        if known.is_none() || self.is_requested() {
            let since = known.map_or(now, |known| known.since);
            self.status.obstacle = Some(Obstacle { kind, cause, since });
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
        state.record_obstacle(ObstacleKind::Unreachable, "after 3 ms".to_owned(), 100);
        let first = state.clone();
        state.record_obstacle(ObstacleKind::Unreachable, "after 4 ms".to_owned(), 160);
        assert_eq!(state, first);

        state.request = "a".to_owned();
        state.record_obstacle(ObstacleKind::Unreachable, "denied".to_owned(), 220);
        assert!(!state.is_requested());
        let expected = Obstacle { kind: ObstacleKind::Unreachable, cause: "denied".to_owned(), since: 100 };
        assert_eq!(state.status.obstacle, Some(expected));
    }
}
