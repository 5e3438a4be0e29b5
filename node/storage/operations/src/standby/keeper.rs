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
    protocol::{MAX_FRAME, PoolRequest, PoolState},
};
use quorate_storage::standby::Standby;
use quorate_volume::{error::VolumeError, files};
use tokio::{io::AsyncWriteExt as _, time::timeout};

use super::{
    SessionError, copies_directory,
    link::{Answer, Body, Call, Refusal},
    read_term,
};
use crate::{
    VolumeHost,
    standby_state::pool::{Keeper, PoolProcess, Session},
};

/// Time that a primary has to send a call. It allows for a segment on a link with 100 kbit/s.
const CALL_TIMEOUT: Duration = Duration::from_mins(5);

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
    // The session is taken out of the keeper, so that it is dropped with this future. Its process may then be in the
    // middle of a request.
    let mut session = match keeper.session.take_if(|session| session.primary == from && session.id == call.session) {
        Some(session) => session,
        None if call.sequence == 0 => Box::pin(keeper.begin(host, from, &call)).await?,
        None => return Err(Refusal::Ended("it has restarted, or has had to give up the round".to_owned())),
    };
    if call.sequence == session.answered {
        let state = Box::pin(perform(host, &mut session.pool, call)).await;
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
        let mut pool = Box::pin(start_pool(host, &call.standby)).await.map_err(ended)?;
        let copied = pool.ask(PoolRequest::Read).await.map_err(ended)?.round.map_or(0, |round| round.term);
        let own = copied.max(read_term(host, &call.standby).await.map_err(|error| later(&error))?);
        if own > call.term {
            return Err(Refusal::Newer(own));
        }
        pool.check_room().await.map_err(|error| ended(error.into()))?;
        Ok(Session { primary: from, id: call.session, answered: 0, last_state: PoolState::default(), pool })
    }

    /// Ends the primary's session. The segments that it has not committed are discarded.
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

/// Starts the process that keeps a copy. The caller must hold the lock of the copy's [`Keeper`], whose session must
/// have ended.
pub(super) async fn start_pool(host: &VolumeHost, name: &str) -> Result<PoolProcess, SessionError> {
    // If the volumes' disk is not mounted, the copy would be written to the directory under the mount point.
    host.layout().check_disk(&[]).await?;
    files::blocking("create", host.layout().volumes(), |volumes| atomic_file::create_directory(volumes, 0o755)).await?;
    PoolProcess::start(host.standbys.clone(), name, directory(host, name))
}

async fn perform(host: &VolumeHost, pool: &mut PoolProcess, call: Call) -> Result<PoolState, SessionError> {
    match call.body {
        // Another node must not choose a path here.
        Body::Pool(PoolRequest::Stage { .. }) => Err(SessionError::Child("a primary stages nothing".to_owned())),
        Body::Pool(PoolRequest::Commit(round)) if round.term != call.term => {
            Err(SessionError::Child("the round belongs to another term".to_owned()))
        }
        Body::Pool(request) => pool.ask(request).await,
        Body::Unchanged(time) => {
            if files::blocking("read", &directory(host, &call.standby), pool::last_round).await?.is_none() {
                host.standbys.0.lock().rounds.remove(&call.standby);
                return Err(SessionError::Child("its copy has been deleted".to_owned()));
            }
            if let Some(round) = host.standbys.0.lock().rounds.get_mut(&call.standby) {
                round.time = time;
            }
            Ok(PoolState::default())
        }
    }
}
