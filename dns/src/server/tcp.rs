//! DNS over TCP, with connection limits and idle timeouts.
//!
//! hickory's server accepts without a limit and cannot take over an accepted connection. This
//! module therefore accepts connections itself and shares the QUIC framing, which is identical (RFC
//! 7766 §8). Queries on a connection are served sequentially, so pipelining gains a client no extra
//! resources.
//!
//! Invariant: open connections never exceed the total and per-client limits. An excess connection
//! is closed immediately, without affecting open connections or UDP queries.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use quorate_proto::limits::{backoff::Backoff, budget::Budget};
use quorate_task::{Next, Pass, PassResult, Runner, Task};
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};

use crate::{
    framing::{self, FrameError},
    message::Transport,
    responder::Responder,
};

/// Timeout for receiving the next complete query, and for writing a response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed `accept`. Without a free file descriptor, an immediate retry would fail
/// again.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Accepts and serves connections.
pub(crate) struct TcpServer {
    pub(crate) responder: Responder,
    pub(crate) listener: TcpListener,
    pub(crate) budget: Budget<IpAddr>,
    pub(crate) runner: Runner,
}

impl Task for TcpServer {
    const RETRY: Backoff = Backoff::fixed(ACCEPT_RETRY_DELAY);

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        pass.serve(self.accept_all()).await.map_err(|error| format!("failed to accept a connection: {error}").into())
    }
}

impl TcpServer {
    async fn accept_all(&self) -> io::Result<Next> {
        loop {
            let (stream, source) = self.listener.accept().await?;
            let Some(permit) = self.budget.try_acquire(&source.ip().to_canonical(), false, 1) else {
                tracing::debug!(from = %source, "closed DNS connection: connection limit reached");
                continue;
            };
            let responder = self.responder.clone();
            self.runner.tracker.spawn(self.runner.shutdown.clone().run_until_cancelled_owned(async move {
                let _permit = permit;
                if let Err(error) = serve_connection(&responder, stream, source).await {
                    tracing::debug!(from = %source, %error, "DNS connection failed");
                }
            }));
        }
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
