//! DNS over TCP, with connection limits and idle timeouts.
//!
//! hickory's server accepts without a limit and cannot take over an accepted connection. This
//! module therefore accepts connections itself and shares the QUIC framing, which is identical (RFC
//! 7766 §8). Queries on a connection are served sequentially, so pipelining gains a client no extra
//! resources.
//!
//! Invariant: open connections never exceed the total and per-client limits. An excess connection
//! is closed immediately, without affecting open connections or UDP queries.

use std::{net::SocketAddr, time::Duration};

use quorate_proto::limits::fair_share::FairShareLimiter;
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    config::Limits,
    message::Transport,
    responder::Responder,
    server::framing::{self, FrameError},
};

/// Timeout for receiving the next complete query, and for writing a response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed `accept`. Without a free file descriptor, an immediate retry would fail
/// again.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Accepts and serves connections until `shutdown` is cancelled.
pub(crate) async fn serve(
    responder: Responder,
    listener: TcpListener,
    limits: Limits,
    tasks: TaskTracker,
    shutdown: CancellationToken,
) {
    let limiter = FairShareLimiter::new(limits.connections).with_max_per_address(limits.connections_per_client);
    while let Some(accepted) = shutdown.run_until_cancelled(listener.accept()).await {
        let (stream, source) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "failed to accept DNS connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let Some(permit) = limiter.try_acquire(source.ip()) else {
            tracing::debug!(from = %source, "closed DNS connection: connection limit reached");
            continue;
        };
        let (responder, shutdown) = (responder.clone(), shutdown.clone());
        tasks.spawn(async move {
            let _permit = permit;
            if let Some(Err(error)) = shutdown.run_until_cancelled(serve_connection(&responder, stream, source)).await {
                tracing::debug!(from = %source, %error, "DNS connection failed");
            }
        });
    }
}

/// Serves queries sequentially until the client closes the connection or times out.
async fn serve_connection(responder: &Responder, mut stream: TcpStream, source: SocketAddr) -> Result<(), FrameError> {
    while let Ok(read) = timeout(IDLE_TIMEOUT, framing::read(&mut stream)).await {
        let Some(query) = read? else { break };
        let Some(response) = responder.handle_message(&query, Transport::Tcp, source).await else { continue };
        match timeout(IDLE_TIMEOUT, framing::write(&mut stream, &response)).await {
            Ok(written) => written.map_err(FrameError::Io)?,
            Err(_) => break,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
