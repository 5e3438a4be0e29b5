//! Back from a quorum that is lost for good: what this machine's node has, and how it goes on alone, in a new epoch of its cluster.
//!
//! ```text
//! node.json: recovering = the new epoch     from here on the daemon does not start before it is done
//! store: a group of one                     one batch (quorate-raft)
//! node.json: epoch, adoption                the daemon starts, removes the members it goes on without, and lets others join
//! ```
//!
//! Invariant: the daemon does not run meanwhile. After a crash at any step the node is as it was, or the same command finishes it.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use quorate_mesh::Identity;
use quorate_objects::{kinds::NODES, object::Object};
use quorate_proto::{
    clock::Clock,
    error::{Reason, Refusal, chain},
    ids::{ClusterId, NodeId},
    rpc::handshake::Epoch,
};
use quorate_raft::{Fault, OpenError, recovery::quorum_loss};

pub use quorate_raft::recovery::quorum_loss::{Cut, Position, Survivor};

pub use crate::recovery::log_position::{Summary, SummaryError};

use crate::{
    clock::SystemClock,
    daemon::data_dir::{Home, HomeError, Record},
    membership::registration,
    recovery::member_cleanup::Adoption,
};

/// What is refused.
pub(super) const NOT_RECOVERED: &str = "the cluster was not recovered";

/// What the node in a data directory has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Survey {
    /// Its cluster.
    pub cluster: ClusterId,
    /// Who it is.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// The epoch it is in.
    pub epoch: Epoch,
    /// What its store has.
    pub survivor: Survivor,
    /// The members' names, of those that its state knows.
    pub names: BTreeMap<NodeId, String>,
}

impl Survey {
    /// How far its log goes, for whoever compares survivors.
    #[must_use]
    pub fn summary(&self) -> Summary {
        Summary::new(&self.name, self.survivor.last, self.cluster, self.epoch)
    }
}

/// A member's data directory that no daemon uses.
struct Stopped {
    home: Home,
    record: Record,
    identity: Identity,
}

impl Stopped {
    fn open(data: &Path) -> Result<Self, Refusal> {
        let refuse = |error: HomeError| match error {
            HomeError::Locked(_) => {
                let because = format!("the daemon runs in {}", data.display());
                Refusal::new(Reason::Conflict, NOT_RECOVERED, because)
                    .hint("stop it first, and be sure that the other voters are lost for good: see `quorate status`")
            }
            error => error.refusal(NOT_RECOVERED),
        };
        let none = || {
            Refusal::new(Reason::NotFound, NOT_RECOVERED, format!("{} holds no node", data.display()))
                .hint("run it on a machine whose node is left, or name its --data-dir")
        };
        // Opening would make the directory.
        if !data.join("node.json").exists() {
            return Err(none());
        }
        let home = Home::open(data).map_err(refuse)?;
        let record = home.record().map_err(refuse)?.ok_or_else(none)?;
        // Some of these stores still open: older copies, and those that most members contradict. None may pass for the best of the survivors.
        if let Some(fenced) = home.fenced().map_err(refuse)? {
            let because = format!("{} is fenced since {}: {}", record.name, fenced.since, fenced.because);
            return Err(Refusal::new(Reason::Conflict, NOT_RECOVERED, because).hint(format!(
                "try another survivor, or restore a backup; if there is neither, remove {} to go on with what this one has",
                home.path().join("fenced.json").display()
            )));
        }
        let identity = Identity::load(home.path())
            .map_err(|error| Refusal::new(Reason::Invalid, NOT_RECOVERED, chain(&error)).hint("check --data-dir"))?;
        Ok(Self { home, record, identity })
    }

    fn look<T>(&self, look: impl FnOnce(&Path, ClusterId, NodeId) -> Result<T, OpenError>) -> Result<T, Refusal> {
        look(&self.home.store(), self.identity.cluster, self.identity.node).map_err(|error| not_opened(&error))
    }

    fn survey(&self) -> Result<Survey, Refusal> {
        let prefix = NODES.prefix(None);
        let (survivor, nodes) =
            self.look(|store, cluster, node| quorum_loss::survey_with(store, cluster, node, &prefix))?;
        let objects = nodes.iter().filter_map(|(_, versioned)| Object::from_document(&versioned.document).ok());
        let names = objects.filter_map(|node| Some((registration::node_id(&node)?, node.name().to_owned()))).collect();
        Ok(Survey {
            cluster: self.identity.cluster,
            node: self.identity.node,
            name: self.record.name.clone(),
            epoch: self.record.epoch,
            survivor,
            names,
        })
    }

    fn remember(&self) -> Result<(), Refusal> {
        self.home.remember(&self.record).map_err(|error| error.refusal(NOT_RECOVERED))
    }
}

/// A full disk is no reason to give up what is on it: whoever looks at a store needs room for a part of it.
fn not_opened(error: &OpenError) -> Refusal {
    let because = chain(error);
    let hint = if Fault::tells_of_no_room(&because) {
        "make room on that disk, and run it again"
    } else {
        "try another survivor; if none is whole, restore a backup: `quorate backup restore FILE`"
    };
    Refusal::new(Reason::Invalid, NOT_RECOVERED, because).hint(hint)
}

/// Shows what the node in a data directory has. Changes nothing.
///
/// # Errors
/// If there is none, a daemon runs in it, or its store is damaged.
pub fn survey(data: &Path) -> Result<Survey, Refusal> {
    Stopped::open(data)?.survey()
}

/// Asks the members that were there when the node in a data directory was last heard whether it may go on without them. Changes nothing.
///
/// # Errors
/// If one of them hears a leader, or is in a later epoch; and as [`survey`].
pub async fn ask_others(data: &Path) -> Result<(), Refusal> {
    let Stopped { home: _locked, record, identity } = Stopped::open(data)?;
    // The daemon does not start before what was begun is finished.
    if record.recovering.is_some() {
        return Ok(());
    }
    let others = record.peers.into_iter().filter(|peer| peer.node != identity.node);
    let addresses = others.flat_map(|peer| peer.addresses).collect();
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::start());
    match crate::recovery::peer_check::objection(&identity, record.epoch, addresses, &clock).await {
        Some(refusal) => Err(refusal),
        None => Ok(()),
    }
}

/// Makes the node in a data directory the only member of its cluster, in a new epoch. What it has then.
///
/// # Errors
/// If there is none, a daemon runs in it, or its store is damaged or cannot be written.
pub fn recover(data: &Path, cut: Cut) -> Result<Survey, Refusal> {
    let mut stopped = Stopped::open(data)?;
    // What cannot be opened is found out before anything is begun.
    stopped.survey()?;
    let epoch = match stopped.record.recovering {
        Some(begun) => begun,
        None => stopped.record.epoch.after(stopped.identity.node),
    };
    stopped.record.recovering = Some(epoch);
    stopped.remember()?;
    stopped.look(|store, cluster, node| quorum_loss::recover(store, cluster, node, cut))?;
    stopped.record.recovering = None;
    stopped.record.epoch = epoch;
    stopped.record.adoption = Some(Adoption::Recovered);
    // Nobody but this node is a member until others join.
    stopped.record.peers.clear();
    stopped.remember()?;
    stopped.survey()
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;

    use super::*;

    #[test]
    fn whoever_has_no_room_to_look_at_a_survivor_is_told_to_make_some_and_not_to_give_it_up() {
        let told = |error: Errno| {
            let (path, source) = ("/var/lib/quorate/store".into(), error.into());
            not_opened(&OpenError::Io { path, source }).hint.unwrap()
        };
        assert!([Errno::ENOSPC, Errno::EDQUOT].map(told).iter().all(|hint| hint.starts_with("make room on that disk")));
        assert!(told(Errno::EACCES).contains("another survivor"));
    }
}
