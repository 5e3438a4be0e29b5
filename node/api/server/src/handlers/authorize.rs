//! Applies access control to the requests that the REST layer has not authorized.

use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use quorate_objects::kinds::Registry;
use quorate_proto::{
    error::ApiError,
    rpc::{Request, Response, kv::KvRequest, volume::VolumeRequest},
};

use crate::{
    access::{
        RequestRecord,
        request_attributes::{additional_permissions, attributes},
        volume_attributes,
    },
    backend::{Attributes, Caller, User},
    handlers::{ResponseStream, Shared},
    metrics::OpenStream,
};

impl Shared {
    /// Authorizes, executes and audits a request.
    pub(super) async fn serve(self: Arc<Self>, caller: Caller, request: Request) -> Result<ResponseStream, ApiError> {
        let verb = long_running_verb(&request);
        let revoked = (caller.authorized().is_none() && verb.is_some())
            .then(|| self.access.stream_ended(&caller, verb == Some("WATCH")));
        let (caller, audit) = self.authorize(caller, &request).await?;
        let responses = self.dispatch_idempotent(caller, request).await;
        audit.complete(responses.as_ref().err());
        let responses = match verb.map(OpenStream::new) {
            Some(open) => responses?.inspect(move |_| _ = &open).boxed(),
            None => responses?,
        };
        Ok(match revoked {
            Some(revoked) => end_with_error(responses, revoked),
            None => responses,
        })
    }

    /// Authorizes a user's request. Returns the caller to execute it as, and its audit record.
    pub(super) async fn authorize(
        &self,
        caller: Caller,
        request: &Request,
    ) -> Result<(Caller, RequestRecord), ApiError> {
        let user = match &caller {
            Caller::User(user) if user.authorized.is_none() => user,
            _ => return Ok((caller, RequestRecord::default())),
        };
        let attributes = match attributes(request, Registry::builtin()) {
            Err(_) => match self.access.decide(|snapshot| attributes(request, snapshot.kinds())).await {
                // The handler has the better message for a request that names no valid object.
                Err(_) if user.info.is_administrator() => Some(Attributes::default()),
                custom => custom?,
            },
            Ok(attributes) => attributes,
        };
        let Some(attributes) = attributes else { return Ok((caller, RequestRecord::default())) };
        let mut decision = match request {
            Request::Store(request) if attributes.resource == "keys" => {
                Box::pin(self.authorize_keys(&user.info, &attributes, request)).await
            }
            _ => self.access.authorize(&user.info, &attributes).await,
        };
        if decision.is_err()
            && let Request::Volume(request) = request
            && let Some(alternative) = volume_attributes::alternative_permission(request)
        {
            // The refusal names the usual permission.
            decision = Box::pin(self.access.authorize(&user.info, &alternative)).await.or(decision);
        }
        for (additional, hint) in additional_permissions(request) {
            if decision.is_ok() {
                let denial = Box::pin(self.access.authorize(&user.info, &additional)).await;
                decision = denial.map_err(|error| error.hint(hint));
            }
        }
        let uri =
            if let Request::Volume(request) = request { Some(volume_attributes::audit_uri(request)) } else { None };
        if let Err(error) = decision {
            self.access.audit(user, &attributes, uri.as_deref()).complete(Some(&error));
            return Err(error);
        }
        let user = Arc::new(User { authorized: Some(attributes), ..User::clone(user) });
        let audit = user.authorized.as_ref().map(|attributes| self.access.audit(&user, attributes, uri.as_deref()));
        Ok((Caller::User(user), audit.unwrap_or_default().require_room()?))
    }
}

/// Returns the verb under which a request is counted while it streams, if it does.
const fn long_running_verb(request: &Request) -> Option<&'static str> {
    match request {
        Request::Watch(_) | Request::WatchFrom { .. } | Request::Store(KvRequest::Watch(_)) => Some("WATCH"),
        Request::Logs(_)
        | Request::LogsSince { .. }
        | Request::Backup { .. }
        | Request::Volume(VolumeRequest::ReadBackup(_)) => Some("CONNECT"),
        _ => None,
    }
}

/// Ends a stream early with the error that `failure` completes with.
fn end_with_error(
    responses: ResponseStream,
    failure: impl Future<Output = ApiError> + Send + 'static,
) -> ResponseStream {
    stream::unfold(Some((responses, Box::pin(failure))), |state| async move {
        let (mut responses, mut failure) = state?;
        tokio::select! {
            biased;
            error = &mut failure => Some((Response::Error(error), None)),
            response = responses.next() => Some((response?, Some((responses, failure)))),
        }
    })
    .boxed()
}
