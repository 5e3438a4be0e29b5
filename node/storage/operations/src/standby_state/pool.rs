//! The process that keeps a copy, and the session in which a primary fills it.

use std::path::PathBuf;

use quorate_proto::ids::NodeId;
use quorate_standby::protocol::{MAX_SEGMENT, PoolRequest, PoolState};
use quorate_volume::{error::VolumeError, space::Space};

use super::{SessionError, Standbys, process::Process};

/// The holder of one copy. Its lock excludes every other user of the copy's directory.
#[derive(Default)]
pub(crate) struct Keeper {
    pub session: Option<Session>,
}

pub(crate) struct Session {
    pub primary: NodeId,
    pub id: u64,
    /// The number of calls that have been answered.
    pub answered: u64,
    pub last_state: PoolState,
    pub pool: PoolProcess,
}

/// The process that keeps a copy, with the checks that its requests need.
pub(crate) struct PoolProcess {
    standbys: Standbys,
    name: String,
    directory: PathBuf,
    process: Process,
    journal_bytes: u64,
}

impl PoolProcess {
    pub(crate) fn start(standbys: Standbys, name: &str, directory: PathBuf) -> Result<Self, SessionError> {
        let process = Process::pool(&directory)?;
        Ok(Self { standbys, name: name.to_owned(), directory, process, journal_bytes: 0 })
    }

    pub(crate) async fn ask(&mut self, request: PoolRequest) -> Result<PoolState, SessionError> {
        if matches!(request, PoolRequest::Append(_))
            && let Err(error) = self.check_room().await
        {
            self.process.ask(&PoolRequest::Discard).await?;
            return Err(error.into());
        }
        let state = self.process.ask(&request).await?;
        self.journal_bytes = state.journal_bytes;
        let rounds = &mut self.standbys.0.lock().rounds;
        match &state.round {
            Some(round) if matches!(request, PoolRequest::Commit(_)) || !rounds.contains_key(&self.name) => {
                rounds.insert(self.name.clone(), round.clone());
            }
            Some(_) => {}
            None => drop(rounds.remove(&self.name)),
        }
        Ok(state)
    }

    /// Fails unless the disk has room for the next commit. A commit can need as much room again as its journal, and
    /// must never run out of space.
    pub(crate) async fn check_room(&self) -> Result<(), VolumeError> {
        let space = Space::measure(&self.directory).await?;
        space.admit(self.journal_bytes.saturating_add(2 * MAX_SEGMENT as u64))
    }
}
