//! What a node has in memory of its standbys: the keepers of its copies, and the channels to its primaries' tasks.

pub(crate) mod pool;
pub(crate) mod process;

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use quorate_proto::{
    clock::{Instant, Timestamp},
    rpc::volume::StandbyCopy,
};
use quorate_standby::protocol::Round;
use quorate_storage::standby::Report;
use quorate_volume::error::VolumeError;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};

use self::pool::Keeper;

/// The state of a node's standbys. Cheap to clone.
#[derive(Clone, Default)]
pub struct Standbys(pub(crate) Arc<Mutex<Registry>>);

/// The state behind [`Standbys`]. The key of each map is the name of the standby's record.
#[derive(Default)]
pub(crate) struct Registry {
    keepers: BTreeMap<String, Arc<tokio::sync::Mutex<Keeper>>>,
    /// The last round of each whole copy. Its time also counts the rounds that found nothing.
    pub rounds: BTreeMap<String, Round>,
    /// The channel to each primary's task.
    pub primaries: BTreeMap<String, mpsc::Sender<LastRound>>,
    /// What each primary's task has found, whether or not the record has it yet.
    pub reports: BTreeMap<String, Report>,
    /// The time of the last lease that this node may have granted for each of its copies.
    pub grants: BTreeMap<String, Instant>,
    /// Whether the cluster would lose its quorum without this node.
    pub is_needed_for_quorum: bool,
}

impl Standbys {
    /// Records whether the cluster would lose its quorum without this node. If so, the node's copies never take over
    /// automatically.
    pub fn set_needed_for_quorum(&self, is_needed: bool) {
        self.0.lock().is_needed_for_quorum = is_needed;
    }

    /// Returns the whole copies that this node keeps, by the name of their record.
    #[must_use]
    pub fn copies(&self, now: Timestamp) -> BTreeMap<String, StandbyCopy> {
        let describe = |round: &Round| StandbyCopy {
            time: round.time / 1000,
            lag_seconds: u64::try_from(now.as_millisecond().saturating_sub(round.time) / 1000).unwrap_or_default(),
            release: round.release.clone(),
        };
        self.0.lock().rounds.iter().map(|(name, round)| (name.clone(), describe(round))).collect()
    }

    pub(crate) fn round(&self, name: &str) -> Option<Round> {
        self.0.lock().rounds.get(name).cloned()
    }

    pub(crate) fn keeper(&self, name: &str) -> Arc<tokio::sync::Mutex<Keeper>> {
        Arc::clone(self.0.lock().keepers.entry(name.to_owned()).or_default())
    }
}

/// The request of a move whose pods have stopped, for a round with all their writes.
pub(crate) struct LastRound {
    pub operation: String,
    pub done: oneshot::Sender<Result<(), String>>,
}

/// The reason why a session of rounds has ended. The tenant reads it.
#[derive(Debug, Error)]
pub(crate) enum SessionError {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    /// A child process has failed, and says why.
    #[error("{0}")]
    Child(String),
    #[error("node {node}: {because}")]
    Refused { node: String, because: String },
    #[error("a comparison has found a difference, so all data is read again")]
    Differs,
    #[error("the volume of claim {0} has become empty, so the standby keeps its last copy")]
    Emptied(String),
    #[error("the standby's node has data of the later term {0}, as after a restore of the store, so nothing is copied")]
    Outdated(u64),
}
