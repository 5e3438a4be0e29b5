//! Prometheus metrics of the store. They have etcd's names where they mean the same.

use std::{fs, io, path::Path, sync::LazyLock};

use prometheus_client::{
    metrics::{
        counter::{ConstCounter, Counter},
        gauge::ConstGauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};

use crate::status::Status;

/// The time to write and sync one batch of log entries, from 0.25 ms to 8 s.
pub(crate) static WAL_FSYNC: LazyLock<Histogram> =
    LazyLock::new(|| Histogram::new(exponential_buckets(0.00025, 2.0, 16)));

/// The number of times that this process has seen a new leader.
pub(crate) static LEADER_CHANGES: LazyLock<Counter> = LazyLock::new(Counter::default);

/// The state of a store at the time of a scrape.
#[derive(Debug)]
pub(crate) struct StoreGauges {
    pub(crate) status: Status,
    pub(crate) is_voter: bool,
    pub(crate) last_index: u64,
    pub(crate) applied_index: u64,
    pub(crate) pending_proposals: usize,
    pub(crate) size: u64,
    pub(crate) free_space: u64,
}

impl StoreGauges {
    pub(crate) fn register(&self, registry: &mut Registry) {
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
pub(crate) fn directory_size(directory: &Path) -> io::Result<u64> {
    let size = |entry: io::Result<fs::DirEntry>| match entry?.metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        metadata => metadata.map(|metadata| metadata.len()),
    };
    fs::read_dir(directory)?.map(size).sum()
}
