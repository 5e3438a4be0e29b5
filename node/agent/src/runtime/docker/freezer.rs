//! Freezing and thawing of containers, for which the engine uses the cgroup freezer.

use bollard::query_parameters::ListContainersOptionsBuilder;

use super::{Docker, QUERY_TIMEOUT, ignore_not_found};
use crate::runtime::{FreezerState, RuntimeError};

impl Docker {
    pub(super) async fn change_freezer(&self, id: &str, state: FreezerState) -> Result<(), RuntimeError> {
        match state {
            FreezerState::Frozen => {
                self.call("freezing a container", QUERY_TIMEOUT, async |client| client.pause_container(id).await).await
            }
            FreezerState::Thawed => {
                self.call("thawing a container", QUERY_TIMEOUT, async |client| client.unpause_container(id).await).await
            }
        }
    }

    /// Thaws this cluster's containers. A daemon that is killed during a backup leaves them frozen.
    pub(super) async fn thaw_all(&self) -> Result<(), RuntimeError> {
        let mut filters = self.filters();
        filters.insert("status", vec!["paused".to_owned()]);
        let options = || ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        let listing = self
            .call("listing containers", QUERY_TIMEOUT, async |client| client.list_containers(Some(options())).await);
        for id in listing.await?.into_iter().filter_map(|container| container.id) {
            tracing::info!(container = id, "thawing a container that was left frozen");
            ignore_not_found(self.change_freezer(&id, FreezerState::Thawed).await)?;
        }
        Ok(())
    }
}
