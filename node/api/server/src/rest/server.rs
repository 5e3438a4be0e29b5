//! HTTP/1.1 and HTTP/2 server for a single connection.
//!
//! Runs until either side closes the connection, the node shuts down, or the connection is upgraded
//! to a pod streaming protocol.
//!
//! Invariant: the memory of each request in progress is bounded by its head, its body and the
//! unsent part of one frame.

pub(crate) mod admission;
pub(crate) mod backpressure;
pub(crate) mod limits;
mod write_timeout;

use std::{
    ops::ControlFlow,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use futures_util::{future::BoxFuture, stream::BoxStream};
use hyper::{Request as HttpRequest, body::Incoming, service::service_fn, upgrade::OnUpgrade};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use quorate_proto::{
    clock::Clock,
    error::{ApiError, chain},
    kv::query::ReadConsistency,
    random::Random,
    rpc::{
        Request, Response,
        streaming::{Connect, Input},
        write::WriteRequest,
    },
};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use self::write_timeout::WriteTimeout;
use crate::{
    backend::{Caller, Connection, WriteResult},
    budgets::{BudgetExceeded, TenantBudgets},
    errors::StatusError,
    handlers::Api,
    registry::ResourceRegistry,
    rest::{
        access::Client,
        frontend::{Authenticator, Frontend},
        handler::{RestHandler, UpgradedConnection},
        streaming::{pump, response_relay},
    },
};

/// Timeout for reading a request head, which also limits idle connections. It exceeds the 90 s idle
/// timeout of Go clients, so that the server does not close a connection that a client is about to
/// reuse.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(100);

/// Size of the read and write buffers. A larger request head is rejected without an error message.
/// See [`limits`] for the other limits.
const MAX_BUFFER_SIZE: usize = 64 << 10;

/// Maximum number of concurrent HTTP/2 requests on one connection. Go clients open another
/// connection when they reach it.
/// Manual: limits/api
const MAX_STREAMS: u32 = 250;

/// Time that in-flight responses get to finish when the node shuts down.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// The request handlers behind the REST layer.
pub trait Backend: Send + Sync + 'static {
    /// Returns the API server, through which requests are proxied to pods and aggregated APIs.
    fn api(&self) -> &Api;

    /// Returns the web application that shares the port, if any.
    fn frontend(&self) -> Option<&dyn Frontend> {
        None
    }

    /// Returns the name of a node if the connection serves only that node's kubelet API.
    fn kubelet_node(&self) -> Option<&str> {
        None
    }

    /// Counts the connection towards the budgets of the tenant that has sent a request on it, unless
    /// it counts already. The default is for a backend that does not limit connections.
    ///
    /// # Errors
    /// Fails if the tenant has too many connections.
    fn count_connection(&self, _budgets: &TenantBudgets) -> Result<(), BudgetExceeded> {
        Ok(())
    }

    /// Returns the kinds that are currently served.
    fn registry(&self) -> Arc<ResourceRegistry>;

    /// Updates the registry, as [`crate::Api::refresh_registry`] does. The default is for a backend
    /// whose registry never changes.
    fn refresh_registry(&self, _read: ReadConsistency) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Returns the responses to a user's request. The stream is lazy, and dropping it cancels the
    /// request.
    fn handle(&self, user: &Caller, request: Request) -> BoxStream<'static, Response>;

    /// Executes a user's write, as [`crate::Api::write`] does.
    fn write<'a>(
        &'a self,
        user: &'a Caller,
        write: &'a WriteRequest,
    ) -> BoxFuture<'a, Result<WriteResult, StatusError>>;

    /// Connects a user to a pod until either side disconnects.
    ///
    /// `input` carries the user's data and ends when the user disconnects. Responses go to
    /// `output`, and the last one is the outcome. The future is lazy, and dropping it cancels the
    /// connection.
    fn connect(
        &self,
        user: &Caller,
        connect: Connect,
        input: BoxStream<'static, Result<Input, ApiError>>,
        output: mpsc::Sender<Response>,
    ) -> BoxFuture<'static, ()>;
}

/// Serves one connection until either side closes it or `shutdown` is
/// cancelled.
pub fn serve(
    connection: Pin<Box<dyn Connection>>,
    client: Client,
    backend: Arc<dyn Backend>,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(serve_connection(connection, client, backend, clock, random, shutdown))
}

async fn serve_connection(
    connection: Pin<Box<dyn Connection>>,
    client: Client,
    backend: Arc<dyn Backend>,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    shutdown: CancellationToken,
) {
    let (user, pending_upgrade, unread) = (Caller::anonymous(), Arc::default(), Arc::default());
    let handler = Arc::new(RestHandler {
        client,
        user,
        backend,
        clock,
        random,
        shutdown: shutdown.clone(),
        is_headlamp: false,
        pending_upgrade,
        unread,
    });
    let (shared, first_request) = (Arc::clone(&handler), CancellationToken::new());
    let no_request = tokio::time::timeout(HEADER_READ_TIMEOUT, first_request.clone().cancelled_owned());
    let service = service_fn(move |request: HttpRequest<Incoming>| {
        let handler = Arc::clone(&shared);
        first_request.cancel();
        let routed = match handler.backend.frontend() {
            Some(frontend) => frontend.intercept(request, Authenticator(Arc::clone(&handler))),
            None => ControlFlow::Continue(request),
        };
        async move {
            Ok::<_, !>(match routed {
                ControlFlow::Break(reply) => reply.await,
                ControlFlow::Continue(request) => match handler.backend.kubelet_node() {
                    Some(node) => Box::pin(handler.handle_kubelet(node, request.into_parts().0)).await,
                    None => handler.authorize_and_handle(request).await,
                },
            })
        }
    });
    let mut http = auto::Builder::new(TokioExecutor::new());
    http.http2()
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_BUFFER_SIZE as u32)
        .max_send_buf_size(MAX_BUFFER_SIZE);
    http.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT).max_buf_size(MAX_BUFFER_SIZE);
    let result = {
        let connection = TokioIo::new(WriteTimeout::new(connection));
        let mut served = pin!(http.serve_connection_with_upgrades(connection, service));
        tokio::select! {
            result = served.as_mut() => result,
            // The HTTP/1.1 timeout starts only once the protocol is known.
            Err(_) = no_request => Ok(()),
            () = handler.unread.stalled() => Err("the client has stopped reading a response".into()),
            () = shutdown.cancelled() => {
                served.as_mut().graceful_shutdown();
                tokio::time::timeout(SHUTDOWN_GRACE, served).await.unwrap_or(Ok(()))
            }
        }
    };
    if let Err(error) = result {
        tracing::debug!(error = %chain(&*error), "Kubernetes API connection failed");
    }
    let pending_upgrade = handler.pending_upgrade.lock().take();
    if let Some(pending_upgrade) = pending_upgrade {
        // Boxed because the future is large and few connections need it.
        Box::pin(serve_upgraded(pending_upgrade, &shutdown)).await;
    }
}

/// Serves a connection after its upgrade from HTTP.
async fn serve_upgraded((upgrade, session): (OnUpgrade, UpgradedConnection), shutdown: &CancellationToken) {
    let relay = async {
        let upgraded = upgrade.await.map(auto::upgrade::downcast::<TokioIo<WriteTimeout<Pin<Box<dyn Connection>>>>>);
        let Ok(Ok(parts)) = upgraded else { return };
        let (connection, early) = (parts.io.into_inner(), &parts.read_buf);
        match session {
            // Drop the write timeout: a user who pages through a command's output may read nothing
            // for a long time. Little data is buffered meanwhile.
            UpgradedConnection::Pod(mut protocol, pods) => {
                pump(connection.into_inner(), early, &mut *protocol, *pods, shutdown).await;
            }
            UpgradedConnection::Response(reply, encoding) => {
                if let Err(error) = response_relay::relay(connection, early, *reply, encoding).await {
                    tracing::debug!(%error, "WebSocket connection failed");
                }
            }
        }
    };
    let stopped = async {
        shutdown.cancelled().await;
        tokio::time::sleep(SHUTDOWN_GRACE).await;
    };
    tokio::select! {
        () = relay => {}
        () = stopped => {}
    }
}

#[cfg(test)]
pub(crate) mod tests;
