//! Unix socket server for local root access without a certificate.
//!
//! Each connection carries one request, framed as on a QUIC stream. A client that closes both
//! directions cancels its request. A client that only shuts down its write side still receives the
//! response.
//!
//! Invariant: only root or the daemon's own user can connect. The socket has mode 0600, and the
//! peer's credentials are checked.

use std::{
    fs::Permissions,
    io,
    os::{
        fd::AsFd as _,
        unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    },
    path::Path,
};

use quorate_apiserver::Caller;
use quorate_fs::if_exists;
use quorate_peer::{self as peer, LinkError, Reader, Writer};
use quorate_proto::{
    codec::cap,
    error::{ApiError, chain},
    limits::backoff::Backoff,
    rpc::{Request, Response},
};
use quorate_task::{Pass, PassResult, Runner, Task};
use tokio::{
    io::Interest,
    net::{UnixListener, UnixStream},
};

use crate::server::{Services, until_cancelled};

/// Timeout for a rejected client to send its request, and again to read the error.
const REJECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

/// User name of local callers.
pub(super) const ROOT_USER: &str = "root";

/// The service behind the socket.
pub(crate) trait LocalService: Clone + Send + Sync + 'static {
    /// Serves one request.
    fn serve_local(&self, writer: Writer, reader: Reader) -> impl Future<Output = Result<(), LinkError>> + Send;
}

impl LocalService for Services {
    async fn serve_local(&self, writer: Writer, reader: Reader) -> Result<(), LinkError> {
        self.serve_request(Caller::local(ROOT_USER), None, writer, reader).await
    }
}

/// Binds the socket, replacing a stale one left by an earlier daemon.
///
/// # Errors
/// Fails if the socket cannot be created, or if a daemon with another data directory is listening
/// on it.
pub(crate) fn bind(path: &Path) -> io::Result<UnixListener> {
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        return Err(io::Error::new(io::ErrorKind::AddrInUse, "another daemon is listening on this socket"));
    }
    if let Some(directory) = path.parent() {
        std::fs::DirBuilder::new().recursive(true).mode(0o755).create(directory)?;
    }
    if_exists(std::fs::remove_file(path))?;
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Responds to every request with `error` until the future is dropped. Retries after accept errors.
pub(crate) async fn reject_all(listener: &UnixListener, error: ApiError) -> ApiError {
    loop {
        let response = async {
            let (mut stream, _) = listener.accept().await?;
            let incoming = peer::receive::<Request>(&mut stream, cap::API);
            if tokio::time::timeout(REJECT_TIMEOUT, incoming).await.is_ok_and(|received| received.is_ok()) {
                let rejection = Response::Error(error.clone());
                tokio::time::timeout(REJECT_TIMEOUT, peer::send(&mut stream, &rejection, cap::API)).await.map(drop)?;
            }
            Ok::<_, io::Error>(())
        };
        if let Err(error) = response.await {
            tracing::debug!(%error, "failed to respond to local request");
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    }
}

/// Starts the task that serves the socket's connections.
pub(crate) fn spawn(listener: UnixListener, services: impl LocalService, runner: &Runner) {
    runner.spawn("unix_socket_server", SocketServer { listener, services, runner: runner.clone() });
}

struct SocketServer<Service> {
    listener: UnixListener,
    services: Service,
    runner: Runner,
}

impl<Service: LocalService> Task for SocketServer<Service> {
    const RETRY: Backoff = Backoff::fixed(std::time::Duration::from_millis(100));

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        pass.serve(self.accept_all()).await
    }
}

impl<Service: LocalService> SocketServer<Service> {
    async fn accept_all(&self) -> PassResult {
        loop {
            let (stream, _) = self.listener.accept().await?;
            let own = nix::unistd::geteuid().as_raw();
            if !stream.peer_cred().is_ok_and(|peer| peer.uid() == 0 || peer.uid() == own) {
                tracing::warn!("rejected local connection: the caller is neither root nor the daemon's user");
                continue;
            }
            let services = self.services.clone();
            self.runner.tracker.spawn(self.runner.shutdown.clone().run_until_cancelled_owned(async move {
                if let Err(error) = serve_connection(stream, services).await {
                    tracing::debug!(error = %chain(&error), "local request failed");
                }
            }));
        }
    }
}

pub(super) async fn serve_connection(stream: UnixStream, services: impl LocalService) -> Result<(), LinkError> {
    let duplicate = duplicate_socket(&stream).map_err(LinkError::Broken)?;
    let (reader, writer) = stream.into_split();
    let served = services.serve_local(Box::new(writer), Box::new(reader));
    until_cancelled(served, wait_for_hangup(&duplicate)).await
}

/// Duplicates the socket, so that polling its readiness does not interfere with the reader and
/// writer.
fn duplicate_socket(stream: &UnixStream) -> io::Result<UnixStream> {
    UnixStream::from_std(stream.as_fd().try_clone_to_owned()?.into())
}

/// Waits until the peer has closed both directions. Plain writability is ignored.
async fn wait_for_hangup(duplicate: &UnixStream) {
    while let Ok(ready) = duplicate.ready(Interest::WRITABLE).await {
        if ready.is_write_closed() {
            return;
        }
        // Returning `WouldBlock` clears the readiness, so the next call waits for a new event.
        let cleared = duplicate.try_io(Interest::WRITABLE, || Err::<(), _>(io::ErrorKind::WouldBlock.into()));
        debug_assert!(cleared.is_err());
    }
}

#[cfg(test)]
mod tests;
