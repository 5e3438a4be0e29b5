//! Reads and writes of the `scale` subresource of custom resources and aggregated APIs.
//!
//! A custom resource passes through RBAC, its schema and admission, as it does for `kubectl scale`.
//!
//! Invariant: a target is in the autoscaler's namespace, and a write compares the `resourceVersion` at
//! which the target had the expected replica count.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture};
use hyper::{Method, StatusCode};
use quorate_objects::{
    kinds::{Kind, Registry},
    meta::selector::Selector,
    object::Object,
};
use quorate_policy::workload::autoscaler::{FIELD_MANAGER, ObjectReference, RequestError, Rescale, Scale};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::{query::ReadConsistency, txn::Document},
    rpc::{
        Reference, Request, Response,
        write::{Patch, PatchType, WriteOperation, WriteRequest},
    },
};
use serde_json::{Value, json};

use super::{AutoscalerClient, api_path, malformed, to_detail};
use crate::{
    aggregation::Delegation,
    backend::{Attributes, Caller, Credential, User},
    scale::scale_of,
};

/// Maximum number of attempts of a write, which conflicts with each update of the target's status.
const MAX_ATTEMPTS: usize = 4;

/// The place where a target's `scale` subresource is served.
enum Endpoint {
    Custom { kind: Kind, kinds: Arc<Registry> },
    Aggregated { server: Delegation, path: String },
}

impl AutoscalerClient {
    /// Reads the scale of a custom resource or of an object of an aggregated API.
    ///
    /// # Errors
    /// Fails if the target does not exist, cannot be scaled, or cannot be read.
    pub fn read_scale<'a>(&'a self, target: &'a ObjectReference) -> BoxFuture<'a, Result<Scale, RequestError>> {
        Box::pin(async move {
            let endpoint = self.locate(target).await?;
            parse_scale(&self.get(&endpoint, target).await?)
        })
    }

    /// Changes the replica count of a custom resource or of an object of an aggregated API.
    ///
    /// # Errors
    /// Fails like [`Self::read_scale`], if the count is no longer the expected one, or if the write is
    /// rejected.
    pub fn rescale<'a>(
        &'a self,
        target: &'a ObjectReference,
        rescale: Rescale,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            let endpoint = self.locate(target).await?;
            for _ in 0..MAX_ATTEMPTS {
                let scale = self.get(&endpoint, target).await?;
                if parse_scale(&scale)?.replicas != rescale.from {
                    break;
                }
                match Box::pin(self.put(&endpoint, target, scale, rescale.to)).await {
                    Err(RequestError::Conflict) => {}
                    result => return result,
                }
            }
            Err(RequestError::Conflict)
        })
    }

    async fn locate(&self, target: &ObjectReference) -> Result<Endpoint, RequestError> {
        let not_scalable = || RequestError::NotScalable(target.kind.clone());
        let kinds = Arc::clone(self.snapshot().kinds());
        if kinds.by_group_kind(&target.api_version, &target.kind).is_some() {
            let kind = scalable_version(&kinds, target).ok_or_else(not_scalable)?;
            return Ok(Endpoint::Custom { kind, kinds });
        }
        let (server, resource) = self.discover(target).await?;
        if !resource.namespaced {
            return Err(not_scalable());
        }
        let segments = ["namespaces", target.namespace.as_str(), resource.name.as_str(), target.name.as_str(), "scale"];
        let path = api_path(&server, &segments);
        Ok(Endpoint::Aggregated { server, path })
    }

    /// Returns the `Scale` object of a target.
    async fn get(&self, endpoint: &Endpoint, target: &ObjectReference) -> Result<Value, RequestError> {
        let (kind, kinds) = match endpoint {
            Endpoint::Aggregated { server, path } => {
                return self.call(&target.namespace, server, Method::GET, path, Bytes::new()).await;
            }
            Endpoint::Custom { kind, kinds } => (kind, kinds),
        };
        let user = self.authorize(&attributes("get", kind, target)).await?;
        let request = Request::Get { object: reference(kind, target), read: ReadConsistency::Linearizable };
        let mut responses = self.api.handle(Caller::User(user), request);
        let document = match responses.next().await {
            Some(Response::Objects { objects, .. }) => objects.into_iter().next(),
            Some(Response::Error(error)) => return Err(classify(&error, kind, target)),
            _ => None,
        };
        let document = document.ok_or_else(|| RequestError::Malformed("it has no object".to_owned()))?;
        let object = Object::from_document(&document).map_err(|error| malformed(&error))?;
        Ok(scale_of(kind, kinds, &object))
    }

    /// Sets the replica count, if the target is still in the state that `scale` shows.
    async fn put(
        &self,
        endpoint: &Endpoint,
        target: &ObjectReference,
        mut scale: Value,
        replicas: i64,
    ) -> Result<(), RequestError> {
        let (kind, kinds) = match endpoint {
            Endpoint::Aggregated { server, path } => {
                if let Value::Object(fields) = &mut scale {
                    fields.insert("spec".to_owned(), json!({"replicas": replicas}));
                }
                let body = Bytes::from(scale.to_string());
                return match self.call::<Value>(&target.namespace, server, Method::PUT, path, body).await {
                    Err(RequestError::Status { code, .. }) if code == StatusCode::CONFLICT.as_u16() => {
                        Err(RequestError::Conflict)
                    }
                    result => result.map(drop),
                };
            }
            Endpoint::Custom { kind, kinds } => (kind, kinds),
        };
        let mut patch =
            kinds.replicas_path(kind).into_iter().rfold(json!(replicas), |inner, field| json!({field: inner}));
        if let Value::Object(fields) = &mut patch {
            fields.insert("metadata".to_owned(), json!({"resourceVersion": scale["metadata"]["resourceVersion"]}));
        }
        let patch = Patch::new(PatchType::Merge, Document(patch.to_string().into()));
        let operation = WriteOperation::Patch(reference(kind, target), patch);
        let write = WriteRequest {
            field_manager: Some(FIELD_MANAGER.to_owned()),
            subresource: Some("scale".to_owned()),
            ..WriteRequest::new(self.random.request_id(), operation, false)
        };
        let attributes = attributes("update", kind, target);
        let user = self.authorize(&attributes).await?;
        let audit = self.api.access().audit(&user, &attributes, None);
        let caller = Caller::User(user);
        let result = self.api.write(&caller, &write).await;
        audit.complete(result.as_ref().err().map(|failure| &failure.error));
        result.map(drop).map_err(|failure| classify(&failure.error, kind, target))
    }

    /// Checks a request against RBAC, and returns the user to execute it as.
    async fn authorize(&self, attributes: &Attributes) -> Result<Arc<User>, RequestError> {
        let decision = Box::pin(self.api.access().authorize(&self.user, attributes)).await;
        decision.map_err(|error| RequestError::Rejected(to_detail(&error.because)))?;
        // The request starts in this process, so it has no credential that could be revoked.
        let user = User::new(self.user.clone(), Credential::Local(self.user.username.clone()), None);
        Ok(Arc::new(User { authorized: Some(attributes.clone()), ..user }))
    }
}

/// Returns the most preferred version of a target's kind that can be scaled in a namespace.
fn scalable_version(kinds: &Registry, target: &ObjectReference) -> Option<Kind> {
    let mut versions = kinds.served_versions().filter(|kind| kind.group == target.group() && kind.kind == target.kind);
    versions.find(|kind| kind.namespaced && kinds.is_scalable(kind)).cloned()
}

fn attributes(verb: &str, kind: &Kind, target: &ObjectReference) -> Attributes {
    Attributes::new(verb, &kind.group, &format!("{}/scale", kind.plural)).on(&target.namespace, &target.name)
}

fn reference(kind: &Kind, target: &ObjectReference) -> Reference {
    Reference { kind: kind.request_name(), namespace: Some(target.namespace.clone()), name: target.name.clone() }
}

fn classify(error: &ApiError, kind: &Kind, target: &ObjectReference) -> RequestError {
    match error.reason {
        Reason::NotFound => RequestError::NoTarget { kind: kind.singular.to_string(), name: target.name.clone() },
        Reason::Conflict => RequestError::Conflict,
        _ => RequestError::Rejected(to_detail(&error.because)),
    }
}

fn parse_scale(scale: &Value) -> Result<Scale, RequestError> {
    if scale["kind"] != "Scale" {
        return Err(RequestError::Malformed("it is not a Scale".to_owned()));
    }
    let count = |part: &str| match &scale[part]["replicas"] {
        Value::Null => Ok(0), // Go omits a count of 0.
        count => count.as_i64().filter(|count| (0..=i64::from(i32::MAX)).contains(count)).ok_or_else(|| {
            RequestError::Malformed(format!("`{part}.replicas` is not an integer from 0 to {}", i32::MAX))
        }),
    };
    // The controller reports a selector that is missing or invalid.
    let selector = scale["status"]["selector"].as_str().and_then(|text| Selector::parse(text).ok());
    Ok(Scale {
        replicas: count("spec")?,
        observed_replicas: count("status")?,
        selector: selector.filter(|selector| !selector.is_empty()),
    })
}
