//! The extension point for a web application that shares the REST API's port.
//!
//! Invariant: a frontend reaches the cluster only as an authenticated user, and each of its
//! requests is authorized and audited like one that arrives over QUIC.

use std::{fmt::Debug, ops::ControlFlow, sync::Arc};

use futures_util::{future::BoxFuture, stream::BoxStream};
use hyper::{HeaderMap, Request as HttpRequest, body::Incoming};
use quorate_proto::{
    error::ApiError,
    rpc::{Request, Response},
};

use crate::{
    backend::Caller,
    budgets::{Resource, Tenant},
    oidc::{DeviceAuthorization, DeviceGrant, PollOutcome},
    rest::{handler::RestHandler, response::Reply},
};

/// Delivers one user's requests to the API server and returns their responses.
pub type UserHandler = Box<dyn Fn(Request) -> BoxStream<'static, Response> + Send + Sync>;

/// A web application that sees every HTTP request before the REST API does.
pub trait Frontend: Debug + Send + Sync + 'static {
    /// Responds to a request, or passes it on to the REST API, possibly with other headers.
    fn intercept(
        &self,
        request: HttpRequest<Incoming>,
        authenticator: Authenticator,
    ) -> ControlFlow<BoxFuture<'static, Reply>, HttpRequest<Incoming>>;
}

/// Authenticates the requests of one HTTPS connection for a [`Frontend`].
pub struct Authenticator(pub(super) Arc<RestHandler>);

impl Authenticator {
    /// Returns the handler of the user whom the client certificate or the bearer token identifies.
    ///
    /// # Errors
    /// Fails if there is no valid credential, the headers request impersonation, or the user has
    /// too many requests in flight.
    pub fn authenticate<'a>(&'a self, headers: &'a HeaderMap) -> BoxFuture<'a, Result<UserHandler, ApiError>> {
        Box::pin(async move {
            let user = self.0.client.require_user(headers).await?;
            let permit = self.0.count_request(&user, Resource::Requests);
            let permit = permit.map_err(|exceeded| exceeded.to_too_many_requests())?;
            let caller = Caller::from(user);
            let backend = Arc::clone(&self.0.backend);
            let handle: UserHandler = Box::new(move |request| {
                let _held = &permit;
                backend.handle(&caller, request)
            });
            Ok(handle)
        })
    }

    /// Returns the tenant of that user, for a frontend that has budgets of its own.
    ///
    /// # Errors
    /// Fails if there is no valid credential, or the headers request impersonation.
    pub fn tenant<'a>(&'a self, headers: &'a HeaderMap) -> BoxFuture<'a, Result<Tenant, ApiError>> {
        Box::pin(async move { Ok(Tenant::from_user(&self.0.client.require_user(headers).await?)) })
    }

    /// Returns whether the cluster has an identity provider that supports the device flow.
    #[must_use]
    pub fn offers_login(&self) -> bool {
        self.0.backend.api().offers_device_login()
    }

    /// Starts a login at the identity provider.
    ///
    /// # Errors
    /// Fails if there is no provider, it gives no usable answer, or the client exceeds its rate limit.
    pub fn start_login(&self) -> BoxFuture<'_, Result<DeviceAuthorization, ApiError>> {
        Box::pin(self.0.backend.api().start_device_login(self.0.client.address))
    }

    /// Asks once for the result of a login. The ID token in it has not been verified.
    ///
    /// # Errors
    /// Fails like [`Self::start_login`], and if the login was denied or has expired.
    pub fn poll_login<'a>(&'a self, grant: &'a DeviceGrant) -> BoxFuture<'a, Result<PollOutcome, ApiError>> {
        Box::pin(self.0.backend.api().poll_device_login(self.0.client.address, grant))
    }
}
