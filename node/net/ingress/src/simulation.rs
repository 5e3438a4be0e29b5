//! The routing table without a proxy around it.

use quorate_objects::snapshot::Snapshot;

use crate::{router::Router, tls::Tls};

/// Builds the routing table of a node with its endpoints, as the proxy does. Returns the number of backends.
#[must_use]
pub fn build_table(snapshot: &Snapshot, node: &str, tls: &dyn Tls) -> usize {
    let mut router = Router::default();
    router.update(snapshot, node, tls);
    router.table.backends.len()
}
