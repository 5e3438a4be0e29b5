//! The dashboard on a node's HTTPS port.
//!
//! A request with a session continues as if it had sent the session's bearer token. Requests of
//! other clients reach the REST API unchanged.

use std::{fmt, future::ready, ops::ControlFlow, sync::Arc};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture};
use hyper::{HeaderMap, Request as HttpRequest, StatusCode, body::Incoming, header::AUTHORIZATION};
use quorate_apiserver::rest::{Authenticator, Frontend, UserHandler};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Document,
    random::Random,
    rpc::{Request, Response, cluster_status::ClusterHealth, volume::VolumeRequest},
};

use crate::{
    assets,
    command::{CommandRunner, Executor},
    http::{self, JSON, Reply},
    route::Route,
    session::{self, Origin, Scheme, bearer},
    single_sign_on::{self, Progress},
};

/// The dashboard of one node. It holds no state for a browser.
#[derive(Clone)]
pub struct Dashboard {
    executor: Executor,
    random: Arc<dyn Random>,
}

impl Dashboard {
    /// Creates a dashboard whose commands `runner` executes.
    #[must_use]
    pub fn new(runner: Arc<dyn CommandRunner>, random: Arc<dyn Random>) -> Self {
        Self { executor: Executor::new(runner), random }
    }

    async fn respond(
        self,
        route: Route,
        request: HttpRequest<Incoming>,
        authenticator: Authenticator,
    ) -> Result<Reply, ApiError> {
        let origin = Origin::check(&request, Scheme::Https)?;
        let (head, body) = request.into_parts();
        match route {
            Route::Redirect | Route::Api => Ok(http::redirect_to_index()),
            Route::Asset(name) => assets::serve(&name, &head.headers),
            Route::SignIn => self.sign_in(&session::read_token(body).await?, &origin, &authenticator).await,
            Route::DescribeLogin => Ok(single_sign_on::describe(&authenticator)),
            Route::StartLogin => single_sign_on::start(&authenticator).await,
            Route::PollLogin => {
                let token = match single_sign_on::poll(&authenticator, body).await? {
                    Progress::Waiting(reply) => return Ok(reply),
                    Progress::Approved(token) => token,
                };
                self.sign_in(&token, &origin, &authenticator).await
            }
            Route::SignOut => origin.end_session(),
            Route::Health => health(authenticator.authenticate(&head.headers).await?).await,
            Route::Problems => problems(authenticator.authenticate(&head.headers).await?).await,
            Route::NodeLoss => node_loss(authenticator.authenticate(&head.headers).await?).await,
            Route::Volumes(namespace) => volumes(authenticator.authenticate(&head.headers).await?, namespace).await,
            Route::Command => {
                let tenant = authenticator.tenant(&head.headers).await?;
                self.executor.execute(body, &tenant, authenticator.authenticate(&head.headers).await?).await
            }
        }
    }

    /// Starts a session, if the cluster accepts the token.
    async fn sign_in(&self, token: &str, origin: &Origin, authenticator: &Authenticator) -> Result<Reply, ApiError> {
        let headers = HeaderMap::from_iter([(AUTHORIZATION, bearer(token)?)]);
        authenticator.authenticate(&headers).await.map(drop)?;
        origin.start_session(token, &*self.random)
    }
}

impl fmt::Debug for Dashboard {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Dashboard").finish_non_exhaustive()
    }
}

impl Frontend for Dashboard {
    fn intercept(
        &self,
        mut request: HttpRequest<Incoming>,
        authenticator: Authenticator,
    ) -> ControlFlow<BoxFuture<'static, Reply>, HttpRequest<Incoming>> {
        if let Err(error) = resume_session(&mut request) {
            return ControlFlow::Break(ready(http::error_status(&error)).boxed());
        }
        match Route::of(&request) {
            Route::Api => ControlFlow::Continue(request),
            route => {
                let reply = self.clone().respond(route, request, authenticator);
                ControlFlow::Break(reply.map(|reply| reply.unwrap_or_else(|error| http::error_status(&error))).boxed())
            }
        }
    }
}

/// Replaces the session of a request, if it has one, by the session's bearer token.
fn resume_session(request: &mut HttpRequest<Incoming>) -> Result<(), ApiError> {
    if session::key(request.headers()).is_some() {
        let token = Origin::check(request, Scheme::Https)?.take_token(request.headers_mut())?;
        request.headers_mut().insert(AUTHORIZATION, bearer(&token)?);
    }
    Ok(())
}

/// Sends a request whose response is one JSON document. `what` is the first line of the error for any
/// other response.
async fn read_document(handler: UserHandler, request: Request, what: &str) -> Result<Document, ApiError> {
    let mut responses = handler(request);
    match responses.next().await {
        Some(Response::Problems(document) | Response::Volume(document) | Response::Overview(document)) => Ok(document),
        Some(Response::Error(error)) => Err(error),
        _ => Err(ApiError::new(Reason::Internal, what, "the API server returned an unexpected response")),
    }
}

/// Returns the list that `quorate problems` shows to the same user.
async fn problems(handler: UserHandler) -> Result<Reply, ApiError> {
    let document = read_document(handler, Request::Problems { namespace: None }, "failed to list problems").await?;
    Ok(http::buffered(StatusCode::OK, JSON, document.0))
}

/// Returns the verdict on the loss of a node that `quorate status` shows to the same user.
async fn node_loss(handler: UserHandler) -> Result<Reply, ApiError> {
    let request = Request::NodeLoss { node: None };
    let document = read_document(handler, request, "failed to predict the loss of a node").await?;
    Ok(http::buffered(StatusCode::OK, JSON, document.0))
}

/// Returns the list that `quorate volume list` shows to the same user.
async fn volumes(handler: UserHandler, namespace: Option<String>) -> Result<Reply, ApiError> {
    let request = Request::Volume(VolumeRequest::List { namespace });
    let document = read_document(handler, request, "failed to list volumes").await?;
    Ok(http::buffered(StatusCode::OK, JSON, document.0))
}

/// Returns the [`ClusterHealth`] that `quorate status` shows. The status code is 503 while this
/// node cannot reach a leader, which makes a gateway try another node.
async fn health(handler: UserHandler) -> Result<Reply, ApiError> {
    const FAILED: &str = "failed to read the cluster's health";
    let document = read_document(handler, Request::Overview { forwarded: false }, FAILED).await?;
    let health: ClusterHealth = serde_json::from_slice(&document.0)
        .map_err(|error| ApiError::new(Reason::Internal, FAILED, error.to_string()))?;
    let has_leader = health.leader.is_some() && health.problem.is_none();
    Ok(http::buffered(if has_leader { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, JSON, document.0))
}
