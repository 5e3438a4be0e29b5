//! Collects the store's metrics for a scrape. They have etcd's names where they mean the same.

use std::{fs, io, path::Path};

use openraft::async_runtime::watch::WatchReceiver as _;
use prometheus_client::{
    metrics::{counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};

use super::Store;
use crate::{
    metrics::{LEADER_CHANGES, WAL_FSYNC},
    status::Status,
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
        let gauges = StoreGauges {
            is_voter: status.members.iter().any(|member| member.id == inner.node && member.voter),
            status,
            last_index: last_index.unwrap_or_default(),
            applied_index: applied.unwrap_or_default(),
            pending_proposals: inner.proposing.len(),
            size: self.size_on_disk()?,
            free_space: inner.engine.free_space()?,
        };
        gauges.register(registry);
        Ok(())
    }

    /// Returns the size of this node's state files in bytes.
    ///
    /// # Errors
    /// Fails if their directory cannot be read.
    pub fn size_on_disk(&self) -> io::Result<u64> {
        let directory = self.inner.running.as_deref().and_then(Path::parent);
        directory.map_or(Ok(0), |directory| directory_size(&database(directory)))
    }
}

/// The state of a store at the time of a scrape.
#[derive(Debug)]
struct StoreGauges {
    status: Status,
    is_voter: bool,
    last_index: u64,
    applied_index: u64,
    pending_proposals: usize,
    size: u64,
    free_space: u64,
}

impl StoreGauges {
    /// Manual: metrics/daemon; rows: metrics
    fn register(&self, registry: &mut Registry) {
        let Status { leader, leading, term, revision, members, .. } = &self.status;
        let voters = members.iter().filter(|member| member.voter).count();
        for (name, help, value) in [
            ("etcd_server_has_leader", "Whether this node knows a leader", leader.is_some().into()),
            ("etcd_server_is_leader", "Whether this node is the leader", (*leading).into()),
            ("etcd_server_is_learner", "Whether this node has no vote", (!self.is_voter).into()),
            ("etcd_server_proposals_pending", "Proposals in flight on this node", self.pending_proposals as u64),
            ("etcd_debugging_mvcc_current_revision", "The revision that this node has applied", revision.0),
            ("etcd_mvcc_db_total_size_in_bytes", "Size of the store's state files", self.size),
            ("quorate_store_disk_free_bytes", "Free space on the store's disk", self.free_space),
            ("quorate_raft_term", "The current Raft term", *term),
            ("quorate_raft_last_log_index", "Index of the last entry in this node's log", self.last_index),
            ("quorate_raft_members", "Members of the Raft group", members.len() as u64),
            ("quorate_raft_voters", "Voting members of the Raft group", voters as u64),
        ] {
            registry.register(name, help, ConstGauge::new(value));
        }
        let applied = ConstCounter::new(self.applied_index);
        registry.register("etcd_server_proposals_applied", "Log entries that this node has applied", applied);
        registry.register("etcd_server_leader_changes_seen", "Leader changes seen", LEADER_CHANGES.clone());
        registry.register("etcd_disk_wal_fsync_duration_seconds", "Time to write and sync the WAL", WAL_FSYNC.clone());
    }
}

/// Sums the sizes of the files in a directory. A file that a compaction removes meanwhile counts as
/// empty.
fn directory_size(directory: &Path) -> io::Result<u64> {
    let size = |entry: io::Result<fs::DirEntry>| match entry?.metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        metadata => metadata.map(|metadata| metadata.len()),
    };
    fs::read_dir(directory)?.map(size).sum()
}
