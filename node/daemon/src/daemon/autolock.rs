//! Autolock: keeps the node's keys sealed on disk, and unlocks them when the daemon starts.
//!
//! A locked node opens neither its store nor its port, and leaves its containers running. It is
//! unlocked by the configured passphrase, by `quorate unlock` on its Unix socket, or by a member
//! that still has the node registered. The node authenticates to that member with `identity.pem`,
//! which is therefore not sealed.
//!
//! Invariant: only [`disable`] turns a sealed key file into a clear one.

use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use quorate_host::clock::SystemClock;
use quorate_membership::mdns;
use quorate_mesh::{ClusterKey, Identity, join};
use quorate_peer as peer;
use quorate_proto::{
    clock::Clock,
    codec::cap,
    error::{ApiError, Reason, chain},
    limits::backoff::Backoff,
    rpc::{
        Request, Response,
        cluster::{ClusterRequest, NodeRole, Passphrase},
    },
};
use quorate_state::data_dir::{self, DataDir, DataDirError, NodeRecord, Seal, SealError, SealedKeys};
use tokio::{
    net::{UnixListener, UnixStream},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{Daemon, NOT_STARTED, Settings, contains_node, setup::stored_role, start::bind, startup_error};

/// The summary line of errors from unsealing the keys.
pub const UNLOCK_FAILED: &str = "failed to unlock the node";

/// The summary line of errors from sealing the keys.
const SEAL_FAILED: &str = "failed to seal the node's keys";

/// The summary line of errors from [`enable`] and [`disable`].
const CHANGE_FAILED: &str = "failed to change the node's autolock setting";

/// Bounds of the delay between requests to the peers.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);

/// Timeout for a local client to send its request, and again to read the response.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay after a failure to accept a local connection.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns whether the keys in a data directory are sealed. The node may be running.
#[must_use]
pub fn is_sealed(data: &Path) -> bool {
    data_dir::is_sealed(data)
}

/// Seals the keys of a stopped node with the passphrase `new`. Keys that are already sealed are
/// first unlocked with `settings.passphrase`, or else by a peer.
///
/// # Errors
/// Fails if the daemon is running, the keys cannot be unlocked, or a member would have no
/// passphrase.
pub fn enable(settings: &Settings, new: Option<Passphrase>) -> BoxFuture<'_, Result<(), ApiError>> {
    Box::pin(async move {
        let (data_dir, keys) = open_stopped_node(settings).await?;
        let seal = generate_seal(stored_role(data_dir.path()), new).await?;
        data_dir.save_sealed_keys(&keys, seal).map_err(|error| error.to_api_error(SEAL_FAILED))
    })
}

/// Stores the keys of a stopped node in clear text. They are unlocked as by [`enable`].
///
/// # Errors
/// Fails if the daemon is running or the keys cannot be unlocked.
pub fn disable(settings: &Settings) -> BoxFuture<'_, Result<(), ApiError>> {
    Box::pin(async move {
        let (data_dir, keys) = open_stopped_node(settings).await?;
        data_dir.save_clear_keys(&keys).map_err(|error| error.to_api_error(CHANGE_FAILED))
    })
}

/// Locks the data directory of a stopped node, and returns it with the node's keys.
async fn open_stopped_node(settings: &Settings) -> Result<(DataDir, Vec<ClusterKey>), ApiError> {
    let failed = |error: DataDirError| match error {
        DataDirError::Locked(_) => error
            .to_api_error(CHANGE_FAILED)
            .hint("stop the daemon first, for example with `systemctl stop quorate`; containers keep running"),
        error => error.to_api_error(CHANGE_FAILED),
    };
    let no_node = || {
        ApiError::new(Reason::NotFound, CHANGE_FAILED, format!("{} contains no node", settings.data.display()))
            .hint("run the command as root, and check --data-dir")
    };
    if !contains_node(&settings.data) {
        return Err(no_node());
    }
    let data_dir = DataDir::open(&settings.data).map_err(failed)?;
    let record = data_dir.load_for_start().map_err(failed)?.filter(|record| !record.left).ok_or_else(no_node)?;
    match (data_dir.sealed_keys().map_err(failed)?, &settings.passphrase) {
        (None, _) => {}
        (Some(sealed), Some(passphrase)) => unseal(&data_dir, sealed, passphrase.clone()).await?,
        (Some(_), None) => {
            let identity = Identity::load(data_dir.path()).map_err(|error| startup_error(&error))?;
            let discovered = mdns::discover(identity.cluster, identity.node).await;
            let members = [peer_addresses(settings, &identity, &record).await, discovered].concat();
            let key = request_key(&identity, &members, Arc::new(SystemClock::start())).await.map_err(|error| {
                ApiError::new(error.reason, UNLOCK_FAILED, format!("no peer supplied the key: {}", error.because))
                    .hint("provide the current passphrase with --passphrase-file FILE, or - for a prompt")
            })?;
            return Ok((data_dir, vec![key]));
        }
    }
    let keys = data_dir.cluster_keys().map_err(failed)?;
    Ok((data_dir, keys))
}

impl Daemon {
    /// Makes the node's keys available, and waits for that if the node is locked. Also seals clear
    /// keys if `--autolock` is set. Returns `false` on shutdown. Idempotent.
    pub(super) async fn unlock(&self, record: &NodeRecord, shutdown: &CancellationToken) -> Result<bool, ApiError> {
        let failed = |error: DataDirError| error.to_api_error(NOT_STARTED);
        let Some(sealed) = self.data_dir.sealed_keys().map_err(failed)? else {
            return self.seal_if_requested().await.map(|()| true);
        };
        if self.data_dir.cluster_keys().is_err() {
            let unlocking = Box::pin(self.wait_until_unlocked(&sealed, record));
            let Some(unlocked) = shutdown.run_until_cancelled(unlocking).await else { return Ok(false) };
            let by = unlocked?;
            tracing::info!(by, "unlocked the node");
        }
        if sealed.has_passphrase() {
            return Ok(true);
        }
        let role = stored_role(self.data_dir.path());
        if self.settings.passphrase.is_some() {
            self.reseal(generate_seal(role, self.settings.passphrase.clone()).await?)?;
        } else if role == NodeRole::Member {
            // The node was sealed as a worker and has been promoted.
            tracing::warn!(
                hint = "stop the daemon and run `quorate autolock enable` to set a passphrase",
                "this member's keys are sealed without a passphrase, so only another member can unlock it"
            );
        }
        Ok(true)
    }

    /// Seals the key file if `--autolock` is set and the file is in clear text.
    ///
    /// # Errors
    /// Returns `BadRequest` if the node is a member and has no passphrase.
    pub(super) async fn seal_if_requested(&self) -> Result<(), ApiError> {
        let data = self.data_dir.path();
        if !is_sealed(data)
            && let Some(seal) = self.requested_seal(stored_role(data)).await?
        {
            self.reseal(seal)?;
        }
        Ok(())
    }

    /// Generates the seal for the keys of a node with this role, if `--autolock` is set.
    pub(super) async fn requested_seal(&self, role: NodeRole) -> Result<Option<Seal>, ApiError> {
        if !self.settings.autolock {
            return Ok(None);
        }
        generate_seal(role, self.settings.passphrase.clone()).await.map(Some)
    }

    fn reseal(&self, seal: Seal) -> Result<(), ApiError> {
        let saved = self.data_dir.cluster_keys().and_then(|keys| self.data_dir.save_sealed_keys(&keys, seal));
        saved.map_err(|error| error.to_api_error(SEAL_FAILED))?;
        tracing::info!("sealed the node's keys");
        Ok(())
    }

    /// Waits until the node is unlocked, and returns the means for the log.
    async fn wait_until_unlocked(&self, sealed: &SealedKeys, record: &NodeRecord) -> Result<&'static str, ApiError> {
        if let Some(passphrase) = self.settings.passphrase.clone().filter(|_| sealed.has_passphrase()) {
            match unseal(&self.data_dir, sealed.clone(), passphrase).await {
                Ok(()) => return Ok("configured passphrase"),
                Err(error) => tracing::error!(because = error.because, "the configured passphrase failed to unlock"),
            }
        }
        let identity = Identity::load(self.data_dir.path()).map_err(|error| startup_error(&error))?;
        let listener = bind(self)?;
        tracing::warn!(hint = locked_hint(sealed), "the node is locked; its containers continue to run");
        tokio::select! {
            () = self.serve_locked(&listener, sealed) => Ok("quorate unlock"),
            key = self.obtain_key(&identity, record) => {
                self.data_dir.save_cluster_key(&key).map_err(|error| error.to_api_error(NOT_STARTED))?;
                Ok("peer")
            }
        }
    }

    /// Serves the Unix socket until a client unlocks the node. Requests are served one at a time,
    /// which bounds scrypt's memory.
    async fn serve_locked(&self, listener: &UnixListener, sealed: &SealedKeys) {
        loop {
            let mut stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept local connection");
                    sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let Some(request) = receive_request(&mut stream).await else { continue };
            let result = match request {
                Request::Cluster(ClusterRequest::Unlock(passphrase)) => {
                    unseal(&self.data_dir, sealed.clone(), passphrase.clone())
                        .await
                        .map(|()| self.keep_for_upgrades(passphrase))
                        .inspect_err(|error| tracing::warn!(because = error.because, "rejected an unlock request"))
                }
                _ => Err(locked_error(sealed)),
            };
            let is_unlocked = result.is_ok();
            let response = result.map_or_else(Response::Error, |()| Response::Done);
            if !matches!(timeout(LOCAL_TIMEOUT, peer::send(&mut stream, &response, cap::API)).await, Ok(Ok(()))) {
                tracing::debug!("failed to respond to local request");
            }
            if is_unlocked {
                return;
            }
        }
    }

    /// Keeps an operator's passphrase in memory, so that an upgrade does not lock the node again.
    fn keep_for_upgrades(&self, passphrase: Passphrase) {
        if self.settings.allow_upgrades {
            quorate_launcher::process::remember_passphrase(passphrase);
        }
    }

    /// Obtains the current key from a member, retrying indefinitely.
    async fn obtain_key(&self, identity: &Identity, record: &NodeRecord) -> ClusterKey {
        let mut backoff = Backoff::new(INITIAL_RETRY_DELAY, MAX_RETRY_DELAY);
        let (mut last_logged, mut discovered) = (None, Vec::new());
        loop {
            let members = [peer_addresses(&self.settings, identity, record).await, discovered].concat();
            let error = match request_key(identity, &members, Arc::clone(&self.clock)).await {
                Ok(key) => return key,
                Err(error) => error,
            };
            if last_logged.replace(error.reason) != Some(error.reason) {
                match error.reason {
                    Reason::NotFound => tracing::error!(
                        because = error.because,
                        hint = "to rejoin as a new node, run `quorate join TOKEN --fresh`",
                        "the node stays locked: it was removed from its cluster"
                    ),
                    _ => tracing::warn!(because = error.because, "no peer has unlocked the node yet; retrying"),
                }
            }
            // All peers may have new addresses, for example after a power failure.
            (discovered, ()) =
                tokio::join!(mdns::discover(identity.cluster, identity.node), sleep(backoff.next_delay()));
        }
    }
}

/// Reads a local client's request. Returns `None` if the client is not authorized or sends none.
async fn receive_request(stream: &mut UnixStream) -> Option<Request> {
    let own = nix::unistd::geteuid().as_raw();
    if !stream.peer_cred().is_ok_and(|peer| peer.uid() == 0 || peer.uid() == own) {
        tracing::warn!("rejected local connection: the caller is neither root nor the daemon's user");
        return None;
    }
    timeout(LOCAL_TIMEOUT, peer::receive(stream, cap::API)).await.ok()?.ok()
}

/// Returns the last known addresses of the other members, and those of `--peer`.
async fn peer_addresses(settings: &Settings, identity: &Identity, record: &NodeRecord) -> Vec<SocketAddr> {
    let mut addresses = record.peer_addresses(identity.node);
    addresses.extend(settings.resolve_peers().await);
    addresses
}

/// Requests the node's key from the first of `members` that responds. The running node renews its
/// certificate itself, so the rest of the grant is discarded.
async fn request_key(
    identity: &Identity,
    members: &[SocketAddr],
    clock: Arc<dyn Clock>,
) -> Result<ClusterKey, ApiError> {
    if members.is_empty() {
        return Err(ApiError::new(Reason::Unavailable, UNLOCK_FAILED, "no other member is known"));
    }
    Ok(join::renew(identity, members, clock).await?.cluster_key)
}

async fn unseal(data_dir: &DataDir, sealed: SealedKeys, passphrase: Passphrase) -> Result<(), ApiError> {
    data_dir.unlock(run_scrypt(UNLOCK_FAILED, move || sealed.unseal(&passphrase)).await?);
    Ok(())
}

async fn generate_seal(role: NodeRole, passphrase: Option<Passphrase>) -> Result<Seal, ApiError> {
    if role == NodeRole::Member && passphrase.is_none() {
        let because = "autolock on a member requires a passphrase, because no peer can unlock it after all members \
            have lost power";
        return Err(ApiError::new(Reason::BadRequest, SEAL_FAILED, because).hint(
            "run the same command again with --autolock-passphrase-file FILE or on a terminal, or provide the \
             systemd credential `quorate-passphrase`; `quorate autolock enable` seals a stopped node",
        ));
    }
    run_scrypt(SEAL_FAILED, move || Seal::generate(passphrase.as_ref())).await
}

/// Runs an operation that derives a key from a passphrase on a blocking thread.
async fn run_scrypt<T: Send + 'static>(
    what: &str,
    operation: impl FnOnce() -> Result<T, SealError> + Send + 'static,
) -> Result<T, ApiError> {
    let joined = tokio::task::spawn_blocking(operation).await;
    joined.map_err(|error| ApiError::new(Reason::Internal, what, chain(&error)))?.map_err(|error| {
        let (reason, hint) = match error {
            SealError::WrongPassphrase => (Reason::Unauthorized, "use the passphrase with which this node was sealed"),
            SealError::NoPassphrase => (Reason::Conflict, "make a member reachable, which then unlocks this node"),
            SealError::Malformed(_) | SealError::Encrypt(_) => {
                (Reason::Internal, "rejoin the cluster as a new node: `quorate join TOKEN --fresh`")
            }
        };
        ApiError::new(reason, what, chain(&error)).hint(hint)
    })
}

const fn locked_hint(sealed: &SealedKeys) -> &'static str {
    match sealed.has_passphrase() {
        true => "run `quorate unlock` on this machine, or wait until the node reaches an unlocked member",
        false => "the node has no passphrase, and waits until it reaches an unlocked member; see the daemon log",
    }
}

/// Returns the error with which a locked node responds to all requests except `Unlock`.
fn locked_error(sealed: &SealedKeys) -> ApiError {
    let because = "the node is locked: its keys are sealed by autolock; its containers continue to run";
    ApiError::new(Reason::Unavailable, "failed to handle the request", because).hint(locked_hint(sealed))
}

#[cfg(test)]
mod tests;
