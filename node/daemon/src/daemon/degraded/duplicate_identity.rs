//! Duplicate node identity: handles a copied data directory that two processes use.
//!
//! A copy does not start if it finds the original at the address recorded in the directory.
//! Otherwise peers accept only the process that started later, and the earlier one steps down.
//! Either way the node's pods run only once. The inactive process stops its containers, retains
//! their data, and reports the options. The operator chooses which machine stays by stopping the
//! other and restarting that one.
//!
//! Invariant: the inactive process does not exit. Its supervisor would restart it, and the two
//! processes would displace each other forever.

use std::net::SocketAddr;

use quorate_mesh::{Identity, find_duplicate};
use quorate_proto::error::{ApiError, Reason};
use quorate_state::data_dir::NodeRecord;
use tokio_util::sync::CancellationToken;

use crate::daemon::{Daemon, start::reject_local_requests};

/// Returns the address of the original, if a node with this identity responds at a former address
/// that this machine no longer has.
pub(crate) async fn find_original(daemon: &Daemon, record: &NodeRecord) -> Option<SocketAddr> {
    // An unreadable identity is reported when the node starts.
    let identity = Identity::load(daemon.data_dir.path()).ok()?;
    let own = record.peers.iter().filter(|peer| peer.node == identity.node).flat_map(|peer| &peer.addresses);
    let former: Vec<_> = own.filter(|address| !daemon.addresses.contains(address)).copied().collect();
    find_duplicate(&identity, &former, &daemon.clock).await
}

/// Stops this node's containers and rejects local requests with `error`, until the daemon shuts
/// down.
pub(crate) async fn run_inactive(daemon: &Daemon, record: &NodeRecord, error: ApiError, shutdown: &CancellationToken) {
    tracing::error!(because = error.because, hint = error.hint, "node no longer participates in the cluster");
    crate::local::ingress::stop_proxies(daemon.data_dir.path());
    let runtime = daemon.runtime(record, None);
    let reject = async {
        reject_local_requests(daemon, error).await;
        shutdown.cancelled().await;
    };
    let stop = async {
        // The volumes have no link any more, and a container cannot stop while it hangs on one.
        daemon.release_volumes().await;
        quorate_agent::stop_all_containers(&*runtime, &record.name).await;
    };
    let inactive = async { tokio::join!(stop, reject) };
    shutdown.run_until_cancelled(inactive).await;
}

/// Returns the error of a copy whose original is still running at `original`.
pub(crate) fn copy_error(original: SocketAddr) -> ApiError {
    let because =
        format!("duplicate node identity: its data directory was copied, and the original node runs at {original}");
    ApiError::new(Reason::Unavailable, "failed to handle the request", because).hint(
        "this copy did not start; to add this machine as another node, stop this daemon and run \
         `quorate join TOKEN --fresh`; to move that node here, stop the original permanently, then start this \
         daemon again",
    )
}

/// Returns the error of a node that was superseded by a later start elsewhere.
pub(crate) fn superseded_error() -> ApiError {
    let because = "duplicate node identity: its data directory was copied, another process with this identity was \
        started later, and peers accept only that one";
    ApiError::new(Reason::Unavailable, "failed to handle the request", because).hint(
        "its containers are stopped and their data is retained; if this machine has the current data, stop the other \
         permanently, then start this one again (if it is no longer a member by then, it explains how to rejoin); \
         otherwise, to keep both machines, stop this daemon and run `quorate join TOKEN --fresh` here",
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_mesh::join::Peer;

    use super::*;
    use crate::{
        daemon::tests::{existing_node, settings},
        testing::{pending_handler, start_mesh},
    };

    #[tokio::test]
    async fn copy_probes_only_former_addresses_for_the_original() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        existing_node(&data).await;
        let mut daemon = Daemon::prepare(settings(&data)).unwrap();
        let identity = Identity::load(&data).unwrap();
        let stop = CancellationToken::new();
        let mesh = start_mesh(identity.clone(), pending_handler(), None, Arc::clone(&daemon.clock), &stop);
        let (node, address) = (identity.node, mesh.local_address());
        let record = daemon.load_record().unwrap().unwrap();
        let record = NodeRecord { peers: vec![Peer { node, addresses: vec![address] }], ..record };
        assert_eq!(find_original(&daemon, &record).await, Some(address));
        daemon.addresses = vec![address];
        assert_eq!(find_original(&daemon, &record).await, None);
        stop.cancel();
    }

    #[test]
    fn copy_error_names_original_and_both_remedies() {
        let message = copy_error(([10, 0, 0, 2], 7443).into()).to_string();
        for part in ["directory was copied", "runs at 10.0.0.2:7443", "join TOKEN --fresh", "start this daemon again"] {
            assert!(message.contains(part), "{message}");
        }
    }

    #[test]
    fn superseded_error_names_cause_and_both_remedies() {
        let message = superseded_error().to_string();
        for part in ["directory was copied", "was started later", "join TOKEN --fresh", "start this one again"] {
            assert!(message.contains(part), "{message}");
        }
    }
}
