//! The loopback server to which the provider redirects the browser after a login.

use std::{io, net::Ipv4Addr, sync::OnceLock, time::Duration};

use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use hyper::{
    Request, Response, StatusCode, body::Incoming, header::CONTENT_TYPE, server::conn::http1, service::service_fn,
};
use hyper_util::rt::TokioIo;
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};

use super::code_flow::{CodeAuthorization, Redirect, parse_redirect};

/// Browsers open spare connections and leave them idle, so several are served at once.
const MAX_CONNECTIONS: usize = 32;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// A bound loopback port.
#[derive(Debug)]
pub struct RedirectListener {
    listener: TcpListener,
    port: u16,
}

impl RedirectListener {
    /// Listens on the first free one of `ports`.
    ///
    /// # Errors
    /// Fails with the error of the last port.
    pub async fn bind(ports: &[u16]) -> io::Result<Self> {
        let mut failure = io::Error::from(io::ErrorKind::AddrInUse);
        for &port in ports {
            // A server on `::1` would receive the redirect, because browsers try that address first.
            let ipv6 = TcpListener::bind(("::1", port)).await;
            if ipv6.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
                continue;
            }
            match TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
                Ok(listener) => return Ok(Self { listener, port }),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Returns the redirect URI, which must be registered at the provider.
    #[must_use]
    pub fn uri(&self) -> String {
        format!("http://localhost:{}", self.port)
    }

    /// Waits for the authorization code of a login, or for its refusal. The caller sets the deadline.
    pub fn receive(self, authorization: &CodeAuthorization) -> BoxFuture<'_, io::Result<Redirect>> {
        Box::pin(async move {
            let mut connections = FuturesUnordered::new();
            loop {
                tokio::select! {
                    accepted = self.listener.accept(), if connections.len() < MAX_CONNECTIONS => {
                        connections.push(serve(accepted?.0, &authorization.state.0));
                    }
                    Some(served) = connections.next() => {
                        if let Some(redirect) = served {
                            return Ok(redirect);
                        }
                    }
                }
            }
        })
    }
}

/// Answers one request, with a text that repeats nothing of it.
async fn serve(stream: TcpStream, state: &str) -> Option<Redirect> {
    let received = OnceLock::new();
    let service = service_fn(|request: Request<Incoming>| {
        let redirect = request.uri().query().and_then(|query| parse_redirect(query, state));
        let (status, text) = match redirect {
            Some(redirect) => {
                received.get_or_init(|| redirect);
                (StatusCode::OK, "You can close this page. `quorate login` shows the result in your terminal.\n")
            }
            None => (StatusCode::BAD_REQUEST, "This request does not belong to the running `quorate login`.\n"),
        };
        std::future::ready(Response::builder().status(status).header(CONTENT_TYPE, "text/plain").body(text.to_owned()))
    });
    let connection = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
    if let Ok(Err(error)) = timeout(CONNECTION_TIMEOUT, connection).await {
        tracing::debug!(%error, "a connection to the redirect listener failed");
    }
    received.into_inner()
}
