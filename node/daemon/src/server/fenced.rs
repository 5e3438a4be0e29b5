//! The response of a fenced node to every request, whether it has started fenced or was fenced while it ran.

use quorate_proto::error::{ApiError, Reason};
use quorate_raft::{Fault, Store};

/// Hint for the only node of a cluster, whose data has no replica.
pub(crate) const NO_REPLICA_HINT: &str =
    "no other node has a copy of its data: restore a backup (see docs/guides/rebuild-site.md)";

/// Returns the error if the store has lost its data while the node runs.
pub(super) fn check(store: &Store) -> Option<ApiError> {
    let fault = store.fault().filter(Fault::is_data_loss)?;
    let alone = store.status().borrow().members.len() <= 1;
    Some(rejection(format!("this node has been fenced: {fault}"), alone))
}

/// Builds the error. `alone` means that the node has no peers to replicate from.
pub(crate) fn rejection(because: String, alone: bool) -> ApiError {
    let hint = match alone {
        true => format!("its containers continue to run; {NO_REPLICA_HINT}"),
        false => "its containers continue to run; it rejoins automatically once the other nodes have a quorum (see \
            `quorate status` on one of them); if it was the only voter, as in a two-node cluster, run \
            `quorate cluster recover` on another node"
            .to_owned(),
    };
    ApiError::new(Reason::Unavailable, "failed to handle the request", because).hint(hint)
}
