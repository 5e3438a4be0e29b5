//! Freezing and thawing of containers, directly in their cgroups.
//!
//! The engine's `pause` is not used. If it freezes an exec that is still starting, such as a probe,
//! `unpause` waits for that exec, and the container stays frozen for good.

use std::sync::Arc;

use quorate_fs::if_exists;
use quorate_runtime::{
    FreezerState, RuntimeError,
    host::{blocking, freezer::Freezer, stats::StatsReader},
};

use super::Docker;

impl Docker {
    pub(super) async fn change_freezer(&self, id: &str, state: FreezerState) -> Result<(), RuntimeError> {
        let (reader, id) = (Arc::clone(&self.stats), id.to_owned());
        blocking(move || match find_freezer(&reader, &id)? {
            Some(freezer) => freezer.change(&id, state),
            None => Err(RuntimeError::Rejected(format!("container {id} is not running, or has no cgroup freezer"))),
        })
        .await
    }

    /// Thaws this cluster's containers. A daemon that is killed during a backup leaves them frozen.
    pub(super) async fn thaw_all(&self) -> Result<(), RuntimeError> {
        // This omits those that a user has paused, which only the engine may resume.
        let mut filters = self.filters();
        filters.insert("status", vec!["running".to_owned()]);
        let running = self.list_all_containers(Some(&filters)).await?;
        let ids: Vec<String> = running.into_iter().filter_map(|container| container.id).collect();
        let reader = Arc::clone(&self.stats);
        blocking(move || ids.iter().try_for_each(|id| thaw(&reader, id))).await
    }
}

fn find_freezer(reader: &StatsReader, id: &str) -> Result<Option<Freezer>, RuntimeError> {
    reader
        .freezer(id)
        .map_err(|error| RuntimeError::host(format!("failed to find the cgroup of container {id}"), error))
}

fn thaw(reader: &StatsReader, id: &str) -> Result<(), RuntimeError> {
    let Some(freezer) = find_freezer(reader, id)? else { return Ok(()) };
    // A container that has exited since has lost its cgroup.
    if_exists(freezer.request(FreezerState::Thawed))
        .map(drop)
        .map_err(|error| RuntimeError::host(format!("failed to thaw container {id}"), error))
}
