//! A worker's view as a read-only object store, for the image service.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::{StreamExt as _, stream};
use quorate_apiserver::{ChangeStream, ObjectStore};
use quorate_objects::snapshot::Snapshot;
use quorate_proto::{
    error::{ApiError, Reason},
    ids::RequestId,
    kv::{
        key::Key,
        query::{Page, Query, ReadConsistency},
        txn::{Outcome, Revision, Txn, Versioned},
    },
};
use quorate_state::snapshots::Snapshots;

pub(super) struct ViewStore(pub Snapshots);

fn no_store() -> ApiError {
    ApiError::new(Reason::Forbidden, "failed to access the store", "this node is a worker").hint("use a member")
}

#[async_trait]
impl ObjectStore for ViewStore {
    /// Returns the latest view. Its revision advances only with the objects in it, so it cannot be
    /// waited for.
    async fn snapshot(&self, read: ReadConsistency) -> Result<Arc<Snapshot>, ApiError> {
        if read == ReadConsistency::Linearizable { Err(no_store()) } else { Ok(self.latest()) }
    }

    fn latest(&self) -> Arc<Snapshot> {
        Arc::clone(&self.0.borrow())
    }

    async fn propose(&self, _: RequestId, _: Txn) -> Result<Outcome, ApiError> {
        Err(no_store())
    }

    fn changes(&self, _: String, _: Revision, _: ReadConsistency) -> ChangeStream {
        stream::iter([Err(no_store())]).boxed()
    }

    async fn changed_keys(&self, _: Revision) -> Result<Vec<Key>, ApiError> {
        Err(no_store())
    }

    async fn get_at(&self, _: &Key, _: Revision) -> Result<Option<Versioned>, ApiError> {
        Err(no_store())
    }

    async fn query(&self, _: &Query) -> Result<Page, ApiError> {
        Err(no_store())
    }
}
