//! What a node does when its data directory was copied, and another process has its identity.
//!
//! A copy that finds the original where that was when it was copied does not start. If it does not find it, the others hear only the process that
//! was started later, and the earlier one stands aside. Either way the pods of the node run once: whoever takes no part stops its containers, keeps
//! their data, and says what can be done. A person decides which of the two is to stay: whichever is started next, once the other was stopped.
//!
//! Invariant: the process does not end by itself. Whatever looks after it would start it again, and so on in turns with the other one.

use std::net::SocketAddr;

use quorate_mesh::Identity;
use quorate_mesh::twin;
use quorate_proto::error::{Reason, Refusal};
use tokio_util::sync::CancellationToken;

use crate::daemon::{Daemon, data_dir::Record, start::refuse};

/// Where the original of this copy runs, if one answers where this node was when it last ran, and is not now.
pub(crate) async fn original(daemon: &Daemon, record: &Record) -> Option<SocketAddr> {
    // What is wrong with an identity that cannot be read is told when the node starts.
    let identity = Identity::load(daemon.home.path()).ok()?;
    let own = record.peers.iter().filter(|peer| peer.node == identity.node).flat_map(|peer| &peer.addresses);
    let former: Vec<_> = own.filter(|address| !daemon.addresses.contains(address)).copied().collect();
    twin(&identity, &former, &daemon.clock).await
}

/// Stops the containers of this node, and says why it takes no part to whoever asks on this machine, until the daemon is told to stop.
pub(crate) async fn stand_aside(daemon: &Daemon, record: &Record, refusal: Refusal, shutdown: &CancellationToken) {
    tracing::error!(because = refusal.because, hint = refusal.hint, "this node takes no part any more");
    let runtime = daemon.runtime(record.cluster.cluster_id, &record.name, record.pod_range);
    let answer = async {
        refuse(daemon, refusal).await;
        shutdown.cancelled().await;
    };
    let aside = async { tokio::join!(quorate_agent::halt(&*runtime, &record.name), answer) };
    shutdown.run_until_cancelled(aside).await;
}

/// Why a copy does not start while the original runs there.
pub(crate) fn copied(original: SocketAddr) -> Refusal {
    let because = format!("its data directory was copied: the node that it was copied from runs at {original}");
    Refusal::new(Reason::Unavailable, "the request was not done", because).hint(
        "this copy did not start; to have another node here, stop this daemon and run `quorate join TOKEN --fresh`; to have \
         that node go on here, stop it there for good, then start this daemon again",
    )
}

/// Why a node stands aside that was started later elsewhere.
pub(crate) fn refusal() -> Refusal {
    let because = "its data directory was copied: another process with the identity of this node was started later, and \
                   the others hear only that one";
    Refusal::new(Reason::Unavailable, "the request was not done", because).hint(
        "its containers are stopped, and their data stays; to keep both machines, stop this daemon and run \
         `quorate join TOKEN --fresh` here; to keep only this one, stop the other for good, then start this one again: if it is \
         no member any more by then, it says how it becomes one",
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_mesh::join::Peer;

    use super::*;
    use crate::{
        daemon::tests::{lived, settings},
        testing::{answering, nobody},
    };

    #[tokio::test]
    async fn a_copy_finds_the_original_where_that_was_and_does_not_look_for_it_where_it_is_itself() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        lived(&data).await;
        let mut daemon = Daemon::prepare(settings(&data)).unwrap();
        let identity = Identity::load(&data).unwrap();
        let stop = CancellationToken::new();
        let mesh = answering(identity.clone(), nobody(), None, Arc::clone(&daemon.clock), &stop);
        let (node, address) = (identity.node, mesh.local_address());
        let record = daemon.remembered().unwrap().unwrap();
        let record = Record { peers: vec![Peer { node, addresses: vec![address] }], ..record };
        assert_eq!(original(&daemon, &record).await, Some(address));
        daemon.addresses = vec![address];
        assert_eq!(original(&daemon, &record).await, None);
        stop.cancel();
    }

    #[test]
    fn a_copy_says_where_the_original_runs_and_how_either_can_stay() {
        let said = copied(([10, 0, 0, 2], 7443).into()).to_string();
        for part in ["directory was copied", "runs at 10.0.0.2:7443", "join TOKEN --fresh", "start this daemon again"] {
            assert!(said.contains(part), "{said}");
        }
    }

    #[test]
    fn a_node_that_was_copied_says_what_happened_and_how_each_of_the_two_can_stay() {
        let said = refusal().to_string();
        for part in ["directory was copied", "was started later", "join TOKEN --fresh", "start this one again"] {
            assert!(said.contains(part), "{said}");
        }
    }
}
