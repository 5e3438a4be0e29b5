//! The standby node's side: it checks the calls of the primary, and passes them to the process that keeps the copy.
//!
//! Invariant: a session starts only after a linearizable read has named its primary, and after the terms on both disks
//! have been compared.

use std::{path::PathBuf, time::Duration};

use futures_util::future::BoxFuture;
use quorate_fs::atomic_file;
use quorate_peer::{self as peer, LinkError, Reader, Writer};
use quorate_proto::ids::NodeId;
use quorate_standby::{
    pool,
    protocol::{MAX_FRAME, MAX_SEGMENT, PoolRequest, PoolState},
};
use quorate_storage::standby::Standby;
use quorate_volume::{error::VolumeError, files, space::Space};
use tokio::{io::AsyncWriteExt as _, time::timeout};

use super::{
    SessionError, copies_directory,
    link::{Answer, Body, Call, Refusal},
    process::Process,
    read_term,
};
use crate::VolumeHost;

/// Time that a primary has to send a call. It allows for a segment on a link with 100 kbit/s.
const CALL_TIMEOUT: Duration = Duration::from_mins(5);

/// The holder of one copy. Its lock excludes every other user of the copy's directory.
#[derive(Default)]
pub(super) struct Keeper {
    session: Option<Session>,
}

struct Session {
    primary: NodeId,
    id: u64,
    /// The number of calls that have been answered.
    answered: u64,
    last_state: PoolState,
    pool: PoolProcess,
}

/// The process that keeps a copy, with the checks that its requests need.
pub(super) struct PoolProcess {
    host: VolumeHost,
    name: String,
    process: Process,
    journal_bytes: u64,
}

/// Serves one call of the node `from`.
///
/// # Errors
/// Fails if the stream breaks or the call is malformed.
pub fn serve(
    host: &VolumeHost,
    from: NodeId,
    mut writer: Writer,
    mut reader: Reader,
) -> BoxFuture<'_, Result<(), LinkError>> {
    Box::pin(async move {
        let call = timeout(CALL_TIMEOUT, peer::receive::<Call>(&mut reader, MAX_FRAME)).await;
        let call = call.map_err(|elapsed| LinkError::Broken(elapsed.into()))??;
        peer::send(&mut writer, &Box::pin(answer(host, from, call)).await, MAX_FRAME).await?;
        writer.shutdown().await.map_err(LinkError::Broken)
    })
}

async fn answer(host: &VolumeHost, from: NodeId, call: Call) -> Answer {
    if !matches!(Standby::find(&host.snapshot(), &call.standby), Ok(Some(_))) {
        return Err(Refusal::Later("it does not know this standby yet".to_owned()));
    }
    let keeper = host.standbys.keeper(&call.standby);
    let mut keeper = keeper.lock().await;
    // If this future is dropped, so is the session, whose process may be in the middle of a request.
    let mut session = match keeper.session.take_if(|session| session.primary == from && session.id == call.session) {
        Some(session) => session,
        None if call.sequence == 0 => Box::pin(keeper.begin(host, from, &call)).await?,
        None => return Err(Refusal::Ended("it has restarted, or has had to give up the round".to_owned())),
    };
    if call.sequence == session.answered {
        let state = Box::pin(session.pool.answer(call.body, call.term)).await;
        session.last_state = state.map_err(|error| Refusal::Ended(error.to_string()))?;
        session.answered += 1;
    }
    Ok(keeper.session.insert(session).last_state.clone())
}

impl Keeper {
    async fn begin(&mut self, host: &VolumeHost, from: NodeId, call: &Call) -> Result<Session, Refusal> {
        let later = |error: &dyn std::error::Error| Refusal::Later(error.to_string());
        let role = host.calls.standby_role(&call.standby).await.map_err(|error| later(&error))?;
        if role.is_none_or(|role| role.source != Some(from) || role.term > call.term) {
            return Err(Refusal::Later("it waits for an operation, or for the cluster to assign it".to_owned()));
        }
        self.end_session();
        let ended = |error: SessionError| Refusal::Ended(error.to_string());
        let mut pool = Box::pin(PoolProcess::start(host, &call.standby)).await.map_err(ended)?;
        let copied = pool.ask(PoolRequest::Read).await.map_err(ended)?.round.map_or(0, |round| round.term);
        let own = copied.max(read_term(host, &call.standby).await.map_err(|error| later(&error))?);
        if own > call.term {
            return Err(Refusal::Ended(format!(
                "it has newer data (term {own}) than the primary (term {}), as after a restore of the store; nothing is \
                 copied until the standby is turned off and on again, which gives that data up",
                call.term
            )));
        }
        pool.check_room().await.map_err(|error| ended(error.into()))?;
        Ok(Session { primary: from, id: call.session, answered: 0, last_state: PoolState::default(), pool })
    }

    /// Ends the primary's session. Its round so far is given up.
    pub(super) fn end_session(&mut self) {
        self.session = None;
    }

    /// Deletes the copy. Files that a failover has linked into a volume stay there.
    pub(super) async fn delete(&mut self, host: &VolumeHost, name: &str) -> Result<(), VolumeError> {
        self.end_session();
        host.standbys.0.lock().rounds.remove(name);
        let directory = directory(host, name);
        files::blocking("remove", &directory, pool::invalidate).await?;
        files::remove(&directory).await?;
        files::blocking("remove", &directory.with_extension("lock"), atomic_file::remove_durable).await
    }
}

pub(super) fn directory(host: &VolumeHost, name: &str) -> PathBuf {
    copies_directory(host).join(name)
}

impl PoolProcess {
    /// The caller must hold the lock of the copy's [`Keeper`], whose session must have ended.
    pub(super) async fn start(host: &VolumeHost, name: &str) -> Result<Self, SessionError> {
        // Without its disk, the copy would go below the mount point.
        host.layout().check_disk(&[]).await?;
        files::blocking("create", host.layout().volumes(), |volumes| atomic_file::create_directory(volumes, 0o755))
            .await?;
        let process = Process::pool(&directory(host, name))?;
        Ok(Self { host: host.clone(), name: name.to_owned(), process, journal_bytes: 0 })
    }

    async fn answer(&mut self, body: Body, term: u64) -> Result<PoolState, SessionError> {
        match body {
            // Another node must not choose a path here.
            Body::Pool(PoolRequest::Stage { .. }) => Err(SessionError::Child("a primary stages nothing".to_owned())),
            Body::Pool(PoolRequest::Commit(round)) if round.term != term => {
                Err(SessionError::Child("the round belongs to another term".to_owned()))
            }
            Body::Pool(request) => self.ask(request).await,
            Body::Unchanged(time) => {
                if let Some(round) = self.host.standbys.0.lock().rounds.get_mut(&self.name) {
                    round.time = time;
                }
                Ok(PoolState::default())
            }
        }
    }

    pub(super) async fn ask(&mut self, request: PoolRequest) -> Result<PoolState, SessionError> {
        if matches!(request, PoolRequest::Append(_))
            && let Err(error) = self.check_room().await
        {
            self.process.ask(&PoolRequest::Discard).await?;
            return Err(error.into());
        }
        let state = self.process.ask(&request).await?;
        self.journal_bytes = state.journal_bytes;
        let rounds = &mut self.host.standbys.0.lock().rounds;
        match &state.round {
            Some(round) if matches!(request, PoolRequest::Commit(_)) || !rounds.contains_key(&self.name) => {
                rounds.insert(self.name.clone(), round.clone());
            }
            Some(_) => {}
            None => drop(rounds.remove(&self.name)),
        }
        Ok(state)
    }

    /// A commit can take as much room again as its journal, and must never run out of it.
    async fn check_room(&self) -> Result<(), VolumeError> {
        let space = Space::measure(&directory(&self.host, &self.name)).await?;
        space.admit(self.journal_bytes.saturating_add(2 * MAX_SEGMENT as u64))
    }
}
