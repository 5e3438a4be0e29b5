//! Whether a data directory holds a node, nothing of one, or only a part.
//!
//! Three files make a node: what it remembers, the cluster key, and its identity. If one of them is gone, the others still belong to a
//! member of some cluster, so nothing is founded or joined over them. A store that is gone is another matter: with the three files the node
//! gets a new id, and its peers fill it anew (`node/src/daemon/fenced.rs`). What was written down of a node that was to join and never ran is
//! no node either, as long as the cluster can be asked for it again.
//!
//! Invariant: looking changes nothing, and only a directory with nothing of a node in it counts as one without a node.

use std::path::Path;

use quorate_mesh::{Identity, IdentityError, join};
use quorate_proto::error::chain;

use super::{Home, HomeError, Record};

/// Where the Raft group's log and state are, in a data directory.
const STORE: &str = "store";

/// What there is of a node in a data directory, by name.
pub(crate) fn parts(data: &Path) -> Vec<&'static str> {
    let mut parts = vec!["node.json", "cluster.key", "identity.pem", STORE];
    parts.retain(|part| data.join(part).exists());
    parts
}

impl Home {
    /// What the node remembers of itself, if it may start with that; `None` if there is no node here yet.
    ///
    /// # Errors
    /// If only a part of a node is here, or something was begun with it that has to be finished first.
    pub(crate) fn startable(&self) -> Result<Option<Record>, HomeError> {
        let (record, parts) = (self.record(), parts(&self.path));
        let flaws = self.flaws(&record);
        // The record counts the starts. It is written first, and removed first: without it, the rest is an older node's.
        let has_run = match &record {
            Ok(Some(record)) => record.incarnation > 0 || parts.contains(&STORE),
            Ok(None) | Err(_) => !parts.is_empty(),
        };
        match record {
            Ok(None) if self.restoring().exists() => Err(HomeError::Restoring(self.path.clone())),
            Ok(Some(Record { recovering: Some(_), .. })) => Err(HomeError::Recovering(self.path.clone())),
            // One that has left does not start again, whatever else there is of it.
            Ok(Some(record)) if record.left || flaws.is_empty() => Ok(Some(record)),
            _ if !has_run && join::is_begun(&self.path) => Err(HomeError::Joining(self.path.clone())),
            Ok(None) if parts.is_empty() => Ok(None),
            // The cluster was not founded to the end: nobody was told of it, and it holds nothing.
            Ok(Some(record)) if record.founding.is_some() && !parts.contains(&STORE) => Ok(None),
            _ => Err(HomeError::Incomplete(flaws)),
        }
    }

    /// What is wrong with each of the files that make a node.
    fn flaws(&self, record: &Result<Option<Record>, HomeError>) -> Vec<String> {
        let missing = |name: &str| chain(&HomeError::Missing(self.path.join(name)));
        let record = match record {
            Ok(Some(_)) => None,
            Ok(None) => Some(missing("node.json")),
            Err(error) => Some(chain(error)),
        };
        let key = self.cluster_key().err().map(|error| chain(&error));
        let identity = Identity::load(&self.path).err().map(|error| match error {
            IdentityError::Absent(_) => missing("identity.pem"),
            IdentityError::Damaged { path, source } => chain(&HomeError::Damaged { path, because: chain(&source) }),
            error => chain(&error),
        });
        [record, key, identity].into_iter().flatten().collect()
    }
}
