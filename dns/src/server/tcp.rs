//! Questions over TCP: who may connect, how many at once, and for how long.
//!
//! hickory's server accepts without a limit, and cannot be handed a connection that somebody else accepted. So connections are accepted
//! here, and messages are framed as on a QUIC stream, where they are the same (RFC 7766, 8). The questions of a connection are answered one
//! after the other, so that nobody has more of us by asking on one of them without waiting.
//!
//! Invariant: no more connections are open than the limits say, in all and from one address. One beyond them is closed at once; those that
//! are open, and questions over UDP, do not notice.

use std::{net::SocketAddr, time::Duration};

use quorate_proto::limits::fair_share::Places;
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    responder::{Limits, Names, Transport},
    server::framing::{self, FrameError},
};

/// How long a connection may take for its next question, whole, and to take an answer.
const IDLE: Duration = Duration::from_secs(10);
/// How long nothing is accepted after that failed: without a free file descriptor it would fail again at once.
const PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections and answers on them until the token stops it.
pub(crate) async fn serve(
    names: Names,
    listener: TcpListener,
    limits: Limits,
    tasks: TaskTracker,
    shutdown: CancellationToken,
) {
    let places = Places::new(limits.connections).each(limits.connections_each);
    while let Some(accepted) = shutdown.run_until_cancelled(listener.accept()).await {
        let (stream, source) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "a connection with questions was not accepted");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        let Some(place) = places.take(source.ip()) else {
            tracing::debug!(from = %source, "a connection beyond the limits was closed");
            continue;
        };
        let (names, shutdown) = (names.clone(), shutdown.clone());
        tasks.spawn(async move {
            let _place = place;
            if let Some(Err(error)) = shutdown.run_until_cancelled(connection(&names, stream, source)).await {
                tracing::debug!(from = %source, %error, "a connection with questions broke off");
            }
        });
    }
}

/// Answers question by question, until there is no more or it takes too long.
async fn connection(names: &Names, mut stream: TcpStream, source: SocketAddr) -> Result<(), FrameError> {
    while let Ok(read) = timeout(IDLE, framing::read(&mut stream)).await {
        let Some(question) = read? else { break };
        let Some(answer) = names.answer(&question, Transport::Tcp, source).await else { continue };
        match timeout(IDLE, framing::write(&mut stream, &answer)).await {
            Ok(written) => written.map_err(FrameError::Broken)?,
            Err(_) => break,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
