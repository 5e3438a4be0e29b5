//! Detection of a caller whose join this node's history lacks.
//!
//! A quorum that has booted older copies of its disks does not know the members that have joined since. They look like
//! removed nodes, except that their certificates name a revision at which this history never had them.

use quorate_mesh::RegisteredAt;
use quorate_objects::{kinds::NODES, object::Object};
use quorate_proto::{
    ids::NodeId,
    kv::{
        query::{Query, ReadConsistency},
        range::KeyRange,
    },
};
use quorate_raft::{ReadError, Store};

/// Returns whether the leader's history contradicts a node's registration, or `None` if that cannot be told now.
pub(super) async fn is_lost(store: &Store, node: NodeId, registered_at: RegisteredAt) -> Option<bool> {
    let mut remaining = Some(KeyRange::prefix(&NODES.prefix(None)).ok()?);
    while let Some(range) = remaining {
        let query = Query::new(range.clone()).at(registered_at.revision);
        let page = match store.query(ReadConsistency::Linearizable, &query).await {
            Ok(page) => page,
            Err(ReadError::FutureRevision { .. }) => return Some(true),
            // Without that revision, the node counts as removed.
            Err(ReadError::Compacted { .. }) => return Some(false),
            Err(_) => return None,
        };
        for row in &page.rows {
            if Object::from_document(row.document.as_ref()?).ok()?.as_node().id() == Some(node) {
                return Some(false);
            }
        }
        remaining = page.rows.last().filter(|_| page.more).and_then(|last| range.after(&last.key));
    }
    Some(true)
}
