//! DNS over TCP, with connection limits and idle timeouts.
//!
//! hickory's server accepts without a limit and cannot take over an accepted connection. This
//! module therefore accepts connections itself and shares the QUIC framing, which is identical (RFC
//! 7766 §8). Queries on a connection are served sequentially, so pipelining gains a client no extra
//! resources.
//!
//! Invariant: open connections never exceed the total and per-client limits. An excess connection
//! is closed immediately, without affecting open connections or UDP queries.

use std::{future::poll_fn, net::SocketAddr, task::Poll, time::Duration};

use quorate_proto::task_health::TaskHandle;
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    config::Limits,
    framing::{self, FrameError},
    message::Transport,
    responder::Responder,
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
    task: TaskHandle,
    shutdown: CancellationToken,
) {
    let budget = limits.connection_budget();
    task.succeeded();
    while let Some((stream, source)) = shutdown.run_until_cancelled(accept(&listener, &task)).await {
        let Some(permit) = budget.try_acquire(&source.ip().to_canonical(), false, 1) else {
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

/// Returns the next connection, and retries after errors. It reports only errors and the recovery
/// from them, because a report takes a lock and most connections carry a single query.
async fn accept(listener: &TcpListener, task: &TaskHandle) -> (TcpStream, SocketAddr) {
    let mut is_failing = false;
    loop {
        let accepted = poll_fn(|context| {
            let polled = listener.poll_accept(context);
            // An empty queue also ends the failure, because the next client may be hours away.
            if is_failing && !matches!(polled, Poll::Ready(Err(_))) {
                is_failing = false;
                task.succeeded();
            }
            polled
        })
        .await;
        match accepted {
            Ok(connection) => return connection,
            Err(error) => {
                tracing::warn!(%error, "failed to accept DNS connection");
                task.failed(format!("failed to accept a connection: {error}"));
                is_failing = true;
            }
        }
        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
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
