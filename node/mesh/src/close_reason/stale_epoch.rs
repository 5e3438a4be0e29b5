//! What a node is told that meets another epoch of its cluster.
//!
//! A survivor that went on alone, because the quorum was lost for good, began a new epoch. Whoever comes back from before is refused, and told the
//! number of the present one, at the end of the reason with which its connection is closed.
//!
//! Invariant: only a number greater than the node's own says that the cluster went on without it. So neither a node that a peer does not know, in
//! their common epoch, takes itself for left behind, nor one of two survivors that both went on alone.

use quinn::ConnectionError;
use quorate_proto::{kv::txn::Revision, rpc::handshake::Epoch};

use crate::mesh::{allow_list::told_at, connection::Close};

/// Closes a connection with a node that does not belong to this epoch. `known` is how far this node has come, if it goes by that.
pub(crate) fn refuse(connection: &quinn::Connection, own: Epoch, known: Revision) {
    let close = Close::OtherEpoch;
    let reason = format!("{}{}; this is epoch {}", close.reason(), told_at(known), own.number);
    connection.close(close.code(), reason.as_bytes());
}

/// The number of the other side's epoch, if it closed the connection because this node does not belong to it.
pub(crate) fn told(error: &ConnectionError) -> Option<u64> {
    Close::OtherEpoch.told(error)
}

#[cfg(test)]
mod tests {
    use quinn::ApplicationClose;

    use super::*;

    #[test]
    fn another_epoch_is_believed_only_with_its_number() {
        let told = |close: Close, reason: &'static str| {
            let close = ApplicationClose { error_code: close.code(), reason: reason.as_bytes().into() };
            told(&ConnectionError::ApplicationClosed(close))
        };
        assert_eq!(told(Close::OtherEpoch, "this is epoch 7"), Some(7));
        assert_eq!(told(Close::NotMember, "this is epoch 7"), None);
        for reason in ["", "7", "this is epoch ", "this is epoch -7", "this is epoch 99999999999999999999"] {
            assert_eq!(told(Close::OtherEpoch, reason), None, "{reason}");
        }
    }
}
