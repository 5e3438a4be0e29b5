//! Speaks HTTP/1.1 on one connection, until either side or the node ends it, or something else is agreed on to speak with a pod.
//!
//! Invariant: what a connection holds in memory is bounded: a head, a body, and what its client has not taken yet of one frame.

pub(crate) mod limits;
mod write_timeout;

use std::{
    convert::Infallible,
    pin::pin,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures_util::{future::BoxFuture, stream::BoxStream};
use hyper::{Request as HttpRequest, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_proto::{
    clock::Clock,
    error::{Refusal, chain},
    random::Random,
    rpc::{
        Answer, Request,
        streaming::{Connect, Input},
    },
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc,
};
use tokio_util::sync::CancellationToken;

use self::write_timeout::Stalled;
use crate::rest::{
    handler::{Agreed, Gateway},
    streaming::carry,
};

/// How long a client may take for the head of a request, or keep an idle connection: longer than clients written in Go do, 90 s, so that none
/// is ended while it is used again.
const HEAD: Duration = Duration::from_secs(100);

/// How much is read ahead, and kept of what is to be written. A head beyond this is refused without a word; see [`crate::limits`] for others.
const BUFFER: usize = 64 << 10;

/// How long answers may go on when the node stops.
const GRACE: Duration = Duration::from_secs(5);

/// Answers requests; whoever owns the API implements it.
pub trait Backend: Send + Sync + 'static {
    /// The answers to a request of a user. Nothing happens before they are polled; a request whose answers are dropped is given up.
    fn handle(&self, user: &str, request: Request) -> BoxStream<'static, Answer>;

    /// Connects a user with a pod until either has gone. What the user says comes by `input`, whose end means that they went away; what is answered
    /// goes to `output`, and how it ended is the last of it. Nothing happens before this is polled; a connection that is dropped is given up.
    fn connect(
        &self,
        user: &str,
        connect: Connect,
        input: BoxStream<'static, Result<Input, Refusal>>,
        output: mpsc::Sender<Answer>,
    ) -> BoxFuture<'static, ()>;
}

/// Serves one connection of a user who has proved who they are, until either side or `shutdown` ends it.
pub async fn serve<C>(
    connection: C,
    user: Arc<str>,
    backend: Arc<dyn Backend>,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    shutdown: CancellationToken,
) where
    C: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (agreed, listed) = (Mutex::default(), Mutex::default());
    let gateway = Arc::new(Gateway { user, backend, clock, random, shutdown: shutdown.clone(), agreed, listed });
    let answering = Arc::clone(&gateway);
    let service = service_fn(move |request: HttpRequest<Incoming>| {
        let gateway = Arc::clone(&answering);
        async move { Ok::<_, Infallible>(gateway.answer(request).await) }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEAD).max_buf_size(BUFFER);
    let ended = {
        let connection = TokioIo::new(Stalled::new(connection));
        let mut served = pin!(http.serve_connection(connection, service).with_upgrades());
        tokio::select! {
            ended = served.as_mut() => ended,
            () = shutdown.cancelled() => {
                served.as_mut().graceful_shutdown();
                tokio::time::timeout(GRACE, served).await.unwrap_or(Ok(()))
            }
        }
    };
    if let Err(error) = ended {
        tracing::debug!(error = %chain(&error), "a connection of the Kubernetes API broke off");
    }
    let agreed = gateway.agreed.lock().unwrap_or_else(PoisonError::into_inner).take();
    if let Some(agreed) = agreed {
        // Boxed: hardly any connection needs a future as large.
        Box::pin(go_on::<C>(agreed, &shutdown)).await;
    }
}

/// Goes on with a connection on which something else than HTTP was agreed on.
async fn go_on<C>(agreed: Agreed, shutdown: &CancellationToken)
where
    C: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let Agreed { upgrade, mut protocol, pods } = agreed;
    let carried = async {
        let upgraded = upgrade.await.map(|upgraded| upgraded.downcast::<TokioIo<Stalled<C>>>());
        let Ok(Ok(parts)) = upgraded else { return };
        // Whoever reads page by page what a command writes takes nothing for long. Little waits for them.
        let connection = parts.io.into_inner().into_inner();
        carry(connection, &parts.read_buf, &mut *protocol, pods, shutdown).await;
    };
    let stopped = async {
        shutdown.cancelled().await;
        tokio::time::sleep(GRACE).await;
    };
    tokio::select! {
        () = carried => {}
        () = stopped => {}
    }
}

#[cfg(test)]
pub(crate) mod tests;
