//! The write pipeline without a store, authorization or webhooks.

use quorate_objects::snapshot::Snapshot;
use quorate_proto::{clock::Timestamp, error::ApiError, kv::txn::Txn, rpc::write::WriteRequest};

use crate::{
    backend::ApiSettings,
    pipeline::{self, RequestContext, WriteOptions, mutation::Mutation},
    registry::ResourceRegistry,
};

/// Returns the transaction that the API server would propose for a write.
///
/// # Errors
/// Fails as the API server would.
pub fn plan(
    write: &WriteRequest,
    snapshot: &Snapshot,
    settings: &ApiSettings,
    wall: Timestamp,
) -> Result<Txn, ApiError> {
    let context = RequestContext {
        wall,
        request: write.request,
        nonce: None,
        settings,
        registry: &ResourceRegistry::builtin().updated(snapshot),
        options: WriteOptions::default(),
        mutation: Mutation::None,
    };
    Ok(pipeline::plan(write, snapshot, &context)?.txn)
}
