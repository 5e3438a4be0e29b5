//! Recovery from permanent quorum loss.
//!
//! Inspects the local node's data and restarts it as the only member, in a new epoch of its
//! cluster.
//!
//! ```text
//! node.json: recovering = the new epoch   the daemon refuses to start until recovery finishes
//! store: single-member group              one atomic batch (quorate-raft)
//! node.json: epoch, adoption              the daemon starts, removes the lost members and
//!                                         accepts joins
//! ```
//!
//! Invariant: the daemon is not running during recovery. After a crash at any step, the node is
//! unchanged or the same command completes the recovery.

mod peer_check;

use std::{collections::BTreeMap, path::Path, sync::Arc};

use futures_util::future::BoxFuture;
use quorate_mesh::Identity;
use quorate_objects::{kinds::NODES, node_role::NodeRole, object::Object};
use quorate_options::log_summary::{EntryId, LogSummary};
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason, chain},
    ids::{ClusterId, NodeId},
    rpc::handshake::Epoch,
};
use quorate_raft::{OpenError, is_disk_full, recovery::quorum_loss};
use quorate_state::data_dir::{DataDir, DataDirError, NodeRecord, RecoveryKind};

pub use quorate_raft::recovery::quorum_loss::{Position, RecoveryPoint, SurvivorState};

use quorate_host::clock::SystemClock;

/// The `what` of every recovery error.
const RECOVERY_FAILED: &str = "failed to recover the cluster";

/// The state of a stopped node, read from its data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SurvivorReport {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The node ID.
    pub node: NodeId,
    /// The node name.
    pub name: String,
    /// The node's epoch.
    pub epoch: Epoch,
    /// The state of the node's store.
    pub survivor: SurvivorState,
    /// Member names, for the members that the store knows.
    pub names: BTreeMap<NodeId, String>,
}

impl SurvivorReport {
    /// Returns the node's log position, for comparing surviving members.
    #[must_use]
    pub fn summary(&self) -> LogSummary {
        let last = self.survivor.last.map(|Position { term, index }| EntryId { term, index });
        LogSummary::new(&self.name, last, self.cluster, self.epoch)
    }
}

/// A member's data directory, locked while no daemon is using it.
struct StoppedNode {
    data_dir: DataDir,
    record: NodeRecord,
    identity: Identity,
}

impl StoppedNode {
    fn open(data: &Path) -> Result<Self, ApiError> {
        let refuse = |error: DataDirError| match error {
            DataDirError::Locked(_) => {
                let because = format!("a daemon is running in {}", data.display());
                ApiError::new(Reason::Conflict, RECOVERY_FAILED, because)
                    .hint("stop it first, and confirm that the other voters are permanently lost: see `quorate status`")
            }
            error => error.to_api_error(RECOVERY_FAILED),
        };
        let none = || {
            ApiError::new(Reason::NotFound, RECOVERY_FAILED, format!("{} contains no node", data.display()))
                .hint("run the command on a surviving node, or specify its --data-dir")
        };
        // Check first, because opening would create the directory.
        if !data.join("node.json").exists() {
            return Err(none());
        }
        let data_dir = DataDir::open(data).map_err(refuse)?;
        let record = data_dir.record().map_err(refuse)?.ok_or_else(none)?;
        // Some fenced stores still open, such as rolled-back copies and those that diverge from the
        // majority. They must not be chosen as the best survivor.
        if let Some(fenced) = data_dir.fence_record().map_err(refuse)? {
            let because = format!("{} has been fenced since {}: {}", record.name, fenced.since, fenced.because);
            return Err(ApiError::new(Reason::Conflict, RECOVERY_FAILED, because).hint(format!(
                "try another surviving node, or restore a backup; if neither exists, remove {} to recover from this \
                 node's data",
                data_dir.path().join("fenced.json").display()
            )));
        }
        let identity = Identity::load(data_dir.path())
            .map_err(|error| ApiError::new(Reason::Invalid, RECOVERY_FAILED, chain(&error)).hint("check --data-dir"))?;
        if identity.role != NodeRole::Member {
            let because = format!("{} is a {}, and lacks the cluster's keys", record.name, identity.role);
            return Err(ApiError::new(Reason::Conflict, RECOVERY_FAILED, because)
                .hint("run the command on a surviving member, or restore a backup"));
        }
        Ok(Self { data_dir, record, identity })
    }

    fn with_store<T>(
        &self,
        operation: impl FnOnce(&Path, ClusterId, NodeId) -> Result<T, OpenError>,
    ) -> Result<T, ApiError> {
        operation(&self.data_dir.store(), self.identity.cluster, self.identity.node).map_err(|error| open_error(&error))
    }

    fn inspect(&self) -> Result<SurvivorReport, ApiError> {
        let prefix = NODES.prefix(None);
        let (survivor, nodes) = self
            .with_store(|store, cluster, node| quorum_loss::inspect_store_with_keys(store, cluster, node, &prefix))?;
        let objects = nodes.iter().filter_map(|(_, versioned)| Object::from_document(&versioned.document).ok());
        let names = objects.filter_map(|node| Some((node.as_node().id()?, node.name().to_owned()))).collect();
        Ok(SurvivorReport {
            cluster: self.identity.cluster,
            node: self.identity.node,
            name: self.record.name.clone(),
            epoch: self.record.epoch,
            survivor,
            names,
        })
    }

    fn save_record(&self) -> Result<(), ApiError> {
        self.data_dir.save_record(&self.record).map_err(|error| error.to_api_error(RECOVERY_FAILED))
    }
}

/// Converts a store error. Inspecting a store needs some free space, so on a full disk the hint is
/// to free space instead of abandoning the data.
fn open_error(error: &OpenError) -> ApiError {
    let because = chain(error);
    let hint = if is_disk_full(error) {
        "free space on that disk and run the command again"
    } else {
        "try another surviving node; if none is intact, restore a backup: `quorate backup restore FILE`"
    };
    ApiError::new(Reason::Invalid, RECOVERY_FAILED, because).hint(hint)
}

/// Inspects the node in a data directory without modifying it.
///
/// # Errors
/// Fails if there is no node, a daemon is running, or the store is corrupt.
pub fn inspect(data: &Path) -> Result<SurvivorReport, ApiError> {
    StoppedNode::open(data)?.inspect()
}

/// Checks with the node's last known peers that recovery is safe. Modifies nothing.
///
/// # Errors
/// Fails if a peer has a leader or is in a later epoch, and for the same reasons as [`inspect`].
pub fn check_peers(data: &Path) -> BoxFuture<'_, Result<(), ApiError>> {
    Box::pin(async move {
        let StoppedNode { data_dir: _locked, record, identity } = StoppedNode::open(data)?;
        // An interrupted recovery must be completed, because the daemon cannot start until then.
        if record.recovering.is_some() {
            return Ok(());
        }
        let addresses = record.peer_addresses(identity.node);
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::start());
        match peer_check::find_conflict(&identity, record.epoch, addresses, &clock).await {
            Some(error) => Err(error),
            None => Ok(()),
        }
    })
}

/// Makes the node in a data directory the only member of its cluster, in a new epoch. Returns its
/// new state.
///
/// # Errors
/// Fails if there is no node, a daemon is running, or the store is corrupt or not writable.
pub fn recover(data: &Path, cut: RecoveryPoint) -> Result<SurvivorReport, ApiError> {
    let mut stopped = StoppedNode::open(data)?;
    // Check that the store opens before changing anything.
    stopped.inspect()?;
    let epoch = match stopped.record.recovering {
        Some(begun) => begun,
        None => stopped.record.epoch.successor(stopped.identity.node),
    };
    stopped.record.recovering = Some(epoch);
    stopped.save_record()?;
    stopped.with_store(|store, cluster, node| quorum_loss::recover(store, cluster, node, cut))?;
    stopped.record.recovering = None;
    stopped.record.epoch = epoch;
    stopped.record.adoption = Some(RecoveryKind::Recovered);
    // This node is the only member until others join.
    stopped.record.peers.clear();
    stopped.save_record()?;
    stopped.inspect()
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;

    use super::*;

    #[test]
    fn full_disk_hint_suggests_freeing_space() {
        let hint_for = |error: Errno| {
            let (path, source) = ("/var/lib/quorate/store".into(), error.into());
            open_error(&OpenError::Io { path, source }).hint.unwrap()
        };
        assert!(
            [Errno::ENOSPC, Errno::EDQUOT].map(hint_for).iter().all(|hint| hint.starts_with("free space on that disk"))
        );
        assert!(hint_for(Errno::EACCES).contains("another surviving node"));
    }
}
