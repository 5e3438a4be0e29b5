//! The loopback gateway behind `quorate dashboard`.
//!
//! It serves the pages over plain HTTP, which browsers trust on a loopback address, and forwards
//! their requests to a node with the user's certificate or ID token. Other users of the machine can
//! connect too, so a browser must first redeem a one-time code for a session.
//!
//! Invariant: a request is forwarded only if it has a session, a loopback `Host` and no foreign
//! `Origin`.

pub(crate) mod upstream;

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use hyper::{Request, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_proto::{
    error::{ApiError, Reason},
    random::Random,
};
use ring::digest::{SHA256, digest};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
};
use tokio_util::task::TaskTracker;

use self::upstream::Upstream;
use crate::{
    assets,
    http::{self, REQUEST_FAILED, Reply},
    route::Route,
    session::{self, Origin, SIGN_IN_FAILED, Scheme},
};

/// Delay after a failed `accept`. Without a free file descriptor it would fail again immediately.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Serves the dashboard to the browsers of one user.
pub struct Gateway {
    upstream: Arc<Upstream>,
    random: Arc<dyn Random>,
    /// The token that sessions are split from. It is valid only for this process.
    token: String,
    /// The only valid sign-in code. It is replaced when it is redeemed.
    code: watch::Sender<String>,
    tasks: TaskTracker,
}

impl Gateway {
    /// Creates a gateway to the nodes of `upstream`.
    #[must_use]
    pub fn new(upstream: Arc<Upstream>, random: Arc<dyn Random>) -> Self {
        let (token, code) = (secret(&*random), watch::Sender::new(secret(&*random)));
        Self { upstream, random, token, code, tasks: TaskTracker::new() }
    }

    /// Returns the current one-time code and its successors.
    #[must_use]
    pub fn codes(&self) -> watch::Receiver<String> {
        self.code.subscribe()
    }

    /// Serves the connections of a listener on a loopback address.
    pub fn serve(self, listener: TcpListener) -> BoxFuture<'static, !> {
        Box::pin(async move {
            let gateway = Arc::new(self);
            loop {
                match listener.accept().await {
                    Ok((stream, _)) => {
                        gateway.tasks.spawn(Arc::clone(&gateway).serve_connection(stream));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a browser's connection");
                        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    }
                }
            }
        })
    }

    async fn serve_connection(self: Arc<Self>, stream: TcpStream) {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "failed to configure a browser's connection");
            return;
        }
        let service = service_fn(move |request| {
            let gateway = Arc::clone(&self);
            async move { Ok::<_, !>(gateway.respond(request).await.unwrap_or_else(|error| http::error_status(&error))) }
        });
        let connection = http1::Builder::new().timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), service);
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "a browser's connection failed");
        }
    }

    async fn respond(&self, mut request: Request<Incoming>) -> Result<Reply, ApiError> {
        let origin = Origin::check(&request, Scheme::Http)?;
        if !origin.is_loopback() {
            // Any other name may belong to a site that has rebound it to this address.
            let error = ApiError::new(Reason::Forbidden, REQUEST_FAILED, "its `Host` is not a loopback address");
            return Err(error.hint("open the link that `quorate dashboard` printed"));
        }
        match Route::of(&request) {
            Route::Redirect => Ok(http::redirect_to_index()),
            Route::Asset(name) => assets::serve(&name, request.headers()),
            Route::SignIn => {
                self.redeem(&session::read_token(request.into_body()).await?)?;
                origin.start_session(&self.token, &*self.random)
            }
            Route::SignOut => origin.end_session(),
            Route::DescribeLogin | Route::StartLogin | Route::PollLogin => {
                Err(ApiError::new(Reason::NotFound, SIGN_IN_FAILED, "only a node's own page offers single sign-on")
                    .hint("open the link that `quorate dashboard` printed"))
            }
            Route::Health | Route::Problems | Route::NodeLoss | Route::Volumes(_) | Route::Command | Route::Api => {
                if !is_same_secret(&origin.take_token(request.headers_mut())?, &self.token) {
                    return Err(session::no_session());
                }
                self.upstream.forward(request, &self.tasks).await
            }
        }
    }

    fn redeem(&self, presented: &str) -> Result<(), ApiError> {
        let redeemed = self.code.send_if_modified(|code| {
            let is_valid = is_same_secret(presented, code);
            if is_valid {
                *code = secret(&*self.random);
            }
            is_valid
        });
        if redeemed {
            return Ok(());
        }
        Err(ApiError::new(Reason::Unauthorized, SIGN_IN_FAILED, "the link is invalid or has already been used")
            .hint("open the last link that `quorate dashboard` printed"))
    }
}

fn secret(random: &dyn Random) -> String {
    format!("{:032x}", random.id())
}

/// Compares digests, so that the duration reveals nothing about the secret.
fn is_same_secret(presented: &str, secret: &str) -> bool {
    digest(&SHA256, presented.as_bytes()).as_ref() == digest(&SHA256, secret.as_bytes()).as_ref()
}

#[cfg(test)]
mod tests;
