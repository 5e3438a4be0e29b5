//! Idempotent retries.
//!
//! A client that loses the response to a delete retries it and would get `NotFound`, because the
//! first attempt succeeded. The object state does not show who deleted it. Before returning such an
//! error, the handler looks up the request ID in the store's deduplication table. The same applies to
//! a create that would get `AlreadyExists`.
//!
//! Invariant: the lookup changes no object. For a request that was never proposed, the store
//! records a no-op.

use quorate_objects::{
    kinds::{NODES, OLDER_VERSIONS, Registry},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::RequestId,
    kv::{
        key::Key,
        query::ReadConsistency,
        txn::{Document, Outcome, Revision, Txn},
    },
    rpc::{
        ChangeKind, Reference, Request, Response,
        image::{ImageAction, ImageRequest, ImageResponse},
        write::{PatchType, Preconditions, WriteOperation, WriteRequest},
    },
};

use crate::{
    backend::{ObjectStore, WriteResult},
    custom_resources::Header,
    errors::StatusError,
    pipeline::decode,
};

/// Maximum number of attempts of a write whose transaction conflicts with concurrent writes. Of `n`
/// writers to one object only one succeeds per round, so this must be many times `n`.
pub(super) const MAX_WRITE_ATTEMPTS: u32 = 1000;

/// Returns the ID under which an attempt of a request is proposed. Attempts are counted from 0.
pub(super) fn attempt_id(request: RequestId, attempt: u32) -> RequestId {
    RequestId(request.0.wrapping_add(attempt.into()))
}

/// Returns the ID and the successful response of a request that removes a token or an image.
pub(super) fn removal(request: &Request) -> Option<(RequestId, Response)> {
    match request {
        Request::RevokeToken { request, .. } => Some((*request, Response::Done)),
        Request::Image(
            ImageRequest::Remove { request, .. }
            | ImageRequest::InNamespace { action: ImageAction::Remove { request, .. }, .. },
        ) => Some((*request, Response::Image(ImageResponse::Done))),
        _ => None,
    }
}

/// Returns whether a write can have failed because an earlier attempt of it succeeded.
pub(super) fn may_follow_success(write: &WriteRequest, failure: &StatusError) -> bool {
    use WriteOperation::{Apply, Create, Delete, Evict, Patch, Replace};
    match (&write.operation, failure.error.reason) {
        _ if write.dry_run => false,
        _ if failure.may_be_retry => true,
        (Create(_) | Replace(_) | Apply(_), _) => false,
        (_, Reason::NotFound) => true,
        (Delete(_, options) | Evict(_, options), Reason::Conflict) => options.preconditions != Preconditions::default(),
        // A `test` or `remove` operation fails when it is repeated.
        (Patch(_, patch), Reason::Invalid | Reason::Conflict) => patch.patch_type == PatchType::Json,
        _ => false,
    }
}

/// Reconstructs the result of an earlier attempt, if one succeeded and its object can still be
/// read. Fails like [`ObjectStore::propose`].
pub(super) async fn earlier_result(
    store: &dyn ObjectStore,
    registry: &Registry,
    write: &WriteRequest,
) -> Result<Option<WriteResult>, ApiError> {
    let Some(revision) = applied_revision(store, write.request).await? else { return Ok(None) };
    store.snapshot(ReadConsistency::AtLeast(revision)).await?;
    Ok(result_at(store, registry, write, revision).await)
}

/// Reconstructs the result of a write that was applied at `revision`, which this node has reached.
/// Returns `None` if the revision was compacted.
pub(super) async fn result_at(
    store: &dyn ObjectStore,
    registry: &Registry,
    write: &WriteRequest,
    revision: Revision,
) -> Option<WriteResult> {
    let key_of =
        |object: &Reference| registry.by_name(&object.kind)?.key(object.namespace.as_deref(), &object.name).ok();
    let (change, key) = match &write.operation {
        WriteOperation::Create(object) => (ChangeKind::Created, document_key(object, registry, write.request)?),
        WriteOperation::Replace(object) | WriteOperation::Apply(object) => {
            (ChangeKind::Configured, document_key(object, registry, write.request)?)
        }
        WriteOperation::Delete(object, _) | WriteOperation::Evict(object, _) => (ChangeKind::Deleted, key_of(object)?),
        WriteOperation::Patch(object, _) | WriteOperation::Scale(object, _) => {
            (ChangeKind::Configured, key_of(object)?)
        }
        WriteOperation::Leave(node) => (ChangeKind::Configured, NODES.key(None, node).ok()?),
    };
    let last_state = match store.get_at(&key, revision).await.ok()? {
        Some(state) => state,
        // For a deleted object, return its last state.
        None => store.get_at(&key, Revision(revision.0.saturating_sub(1))).await.ok()??,
    };
    let change = match change {
        // An apply can create its object too.
        _ if last_state.created == revision => ChangeKind::Created,
        // The ID belongs to another write, and the right to create an object is none to read it.
        ChangeKind::Created => return None,
        change => change,
    };
    let object = Object::from_document(&last_state.document).ok()?;
    Some(WriteResult::new(change, object, Some(revision), Vec::new()))
}

/// Returns the key of the object in a request's document, whose name may be generated.
fn document_key(document: &Document, registry: &Registry, request: RequestId) -> Option<Key> {
    let Header { api_version, kind, metadata } = serde_json::from_slice(&document.0).ok()?;
    let older = OLDER_VERSIONS.iter().find(|older| older.kind == kind && older.api_version() == api_version);
    let kind = older.or_else(|| registry.by_type_meta(&api_version, &kind))?;
    let text = |field: &str| metadata[field].as_str().filter(|text| !text.is_empty());
    let name = match text("name") {
        Some(name) => name.to_owned(),
        None => decode::generated_name(metadata["generateName"].as_str()?, request),
    };
    kind.key(text("namespace"), &name).ok()
}

/// Returns the revision at which an earlier attempt of a request was applied.
pub(super) async fn applied_revision(
    store: &dyn ObjectStore,
    request: RequestId,
) -> Result<Option<Revision>, ApiError> {
    // This key never exists, so a transaction that expects it is a no-op.
    let Ok(absent_key) = Key::new("", "requests", None, "none") else { return Ok(None) };
    for attempt in 0..MAX_WRITE_ATTEMPTS {
        let no_op = Txn::new().expect(absent_key.clone(), Some(Revision(0)));
        match store.propose(attempt_id(request, attempt), no_op).await? {
            Outcome::Applied(revision) => return Ok(Some(revision)),
            Outcome::Stale(key) if key == absent_key => return Ok(None),
            // That attempt conflicted and was retried under the next ID.
            Outcome::Stale(_) => {}
        }
    }
    Ok(None)
}
