//! Idempotent retries.
//!
//! A client that loses the response to a delete retries it and would get `NotFound`, because the
//! first attempt succeeded. The object state does not show who deleted it. Before returning that
//! error, the handler looks up the request ID in the store's deduplication table.
//!
//! Invariant: the lookup changes no object. For a request that was never proposed, the store
//! records a no-op.

use quorate_objects::{
    kinds::{Kind, NODES},
    object::Object,
};
use quorate_proto::{
    error::ApiError,
    ids::RequestId,
    kv::{
        key::Key,
        query::ReadConsistency,
        txn::{Outcome, Revision, Txn},
    },
    rpc::{
        ChangeKind, Reference, Request, Response,
        image::{ImageRequest, ImageResponse},
    },
};

use crate::{
    backend::ObjectStore,
    handlers::{MAX_CONFLICT_RETRIES, changed_response},
};

/// A request whose target must exist and may no longer exist afterwards.
pub(crate) struct RetriedRequest {
    request: RequestId,
    target: RetryTarget,
}

enum RetryTarget {
    Object(ChangeKind, Reference),
    Token,
    Image,
}

impl RetriedRequest {
    /// Returns `Some` if `request` is of a type that needs this lookup.
    pub(crate) fn from_request(request: &Request) -> Option<Self> {
        let (request, target) = match request {
            Request::Delete { request, object, .. } | Request::Evict { request, object, dry_run: false, .. } => {
                (request, RetryTarget::Object(ChangeKind::Deleted, object.clone()))
            }
            Request::Patch { request, object, dry_run: false, .. } | Request::Scale { request, object, .. } => {
                (request, RetryTarget::Object(ChangeKind::Configured, object.clone()))
            }
            Request::Leave { request, node } => {
                let node = Reference { kind: NODES.qualified(), namespace: None, name: node.clone() };
                (request, RetryTarget::Object(ChangeKind::Configured, node))
            }
            Request::RevokeToken { request, .. } => (request, RetryTarget::Token),
            Request::Image(ImageRequest::Remove { request, .. }) => (request, RetryTarget::Image),
            _ => return None,
        };
        Some(Self { request: *request, target })
    }

    /// Reconstructs the response to an earlier attempt, if one succeeded and its object can still
    /// be read.
    ///
    /// # Errors
    /// Fails like [`ObjectStore::propose`].
    pub(crate) async fn earlier_response(&self, store: &dyn ObjectStore) -> Result<Option<Response>, ApiError> {
        let Some(revision) = self.applied_revision(store).await? else { return Ok(None) };
        let (change, Reference { kind, namespace, name }) = match &self.target {
            RetryTarget::Object(change, reference) => (*change, reference),
            RetryTarget::Token => return Ok(Some(Response::Done)),
            RetryTarget::Image => return Ok(Some(Response::Image(ImageResponse::Done))),
        };
        store.snapshot(ReadConsistency::AtLeast(revision)).await?;
        let key = Kind::from_name(kind).and_then(|kind| kind.key(namespace.as_deref(), name).ok());
        let object_at = |at: u64| key.as_ref().and_then(|key| store.get_at(key, Revision(at)).ok().flatten());
        // For a deleted object, return its last state.
        let last_state = object_at(revision.0).or_else(|| object_at(revision.0.saturating_sub(1)));
        let object = last_state.and_then(|last_state| Object::from_document(&last_state.document).ok());
        Ok(object.map(|object| changed_response(change, object, Some(revision), Vec::new())))
    }

    /// Returns the revision at which an earlier attempt was applied.
    async fn applied_revision(&self, store: &dyn ObjectStore) -> Result<Option<Revision>, ApiError> {
        // This key never exists, so a transaction that expects it is a no-op.
        let Ok(absent_key) = Key::new("", "requests", None, "none") else { return Ok(None) };
        for attempt in 0..=MAX_CONFLICT_RETRIES {
            let id = RequestId(self.request.0.wrapping_add(attempt));
            match store.propose(id, Txn::new().expect(absent_key.clone(), Some(Revision(0)))).await? {
                Outcome::Applied(revision) => return Ok(Some(revision)),
                Outcome::Stale(key) if key == absent_key => return Ok(None),
                // That attempt conflicted and was retried under the next ID.
                Outcome::Stale(_) => {}
            }
        }
        Ok(None)
    }
}
