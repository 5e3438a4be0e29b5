//! Collects the store's metrics for a scrape.

use std::{io, path::Path};

use openraft::async_runtime::watch::WatchReceiver as _;
use prometheus_client::registry::Registry;

use super::Store;
use crate::{
    metrics::{StoreGauges, directory_size},
    storage::database,
};

impl Store {
    /// Adds the store's current metrics to `registry`. Blocks while it lists the store's files.
    ///
    /// # Errors
    /// Fails if the size of the store or its free space cannot be read.
    pub fn register_metrics(&self, registry: &mut Registry) -> io::Result<()> {
        let inner = &self.inner;
        let status = inner.status.borrow().clone();
        let (last_index, applied) = {
            let raft = inner.metrics.borrow_watched();
            (raft.last_log_index, raft.last_applied.as_ref().map(|applied| applied.index))
        };
        let directory = inner.running.as_deref().and_then(Path::parent);
        let gauges = StoreGauges {
            is_voter: status.members.iter().any(|member| member.id == inner.node && member.voter),
            status,
            last_index: last_index.unwrap_or_default(),
            applied_index: applied.unwrap_or_default(),
            pending_proposals: inner.proposing.len(),
            size: directory.map_or(Ok(0), |directory| directory_size(&database(directory)))?,
            free_space: inner.engine.free_space()?,
        };
        gauges.register(registry);
        Ok(())
    }
}
