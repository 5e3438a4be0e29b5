//! The cause of an outage, if it is this machine's node.
//!
//! A daemon that waits for disk space, is locked or is fenced answers only on its local socket. To a
//! command that uses a context, it looks like a machine that is down or behind a firewall.

use std::path::Path;

use quorate_client::{
    error::CliError,
    local_node::{self, Health},
};
use quorate_proto::error::{ApiError, Reason};

use crate::commands::kubeconfig::is_local_address;

/// Adds the state of the daemon at `socket` to the error of a command that got no answer from `endpoints`.
pub(crate) async fn explain(error: CliError, endpoints: &[String], socket: &Path) -> CliError {
    let CliError::Api(errors) = &error else { return error };
    let [failure @ ApiError { reason: Reason::Unavailable, .. }] = errors.as_slice() else { return error };
    let local_endpoints = endpoints.iter().filter(|endpoint| is_local_address(endpoint)).count();
    if local_endpoints == 0 {
        return error;
    }
    // A worker that runs well also rejects root's requests, but with another reason.
    let Health::Degraded(state @ ApiError { reason: Reason::Unavailable, .. }) = local_node::health(socket).await
    else {
        return error;
    };
    if state.because == failure.because {
        return error; // The command has used the socket.
    }
    let mut because = format!("the daemon on this machine runs, but serves no requests: {}", state.because);
    if local_endpoints < endpoints.len() {
        because = format!("{because}; {}", failure.because);
    }
    ApiError { because, hint: state.hint, ..failure.clone() }.into()
}

#[cfg(test)]
mod tests {
    use quorate_mesh::quic::frame;
    use quorate_proto::{
        codec::cap,
        rpc::{Request, Response},
    };
    use tokio::net::UnixListener;

    use super::*;

    /// Explains a failure to reach `endpoints` on a machine whose daemon waits for disk space.
    async fn explain_with_full_disk(endpoints: &[&str]) -> String {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("api.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let daemon = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            frame::read::<Request>(&mut stream, cap::API).await.unwrap();
            let state = ApiError::new(Reason::Unavailable, "failed", "the disk has 3 MiB free").hint("free up space");
            frame::write(&mut stream, &Response::Error(state), cap::API).await.unwrap();
            std::future::pending().await
        };
        let failure = ApiError::new(Reason::Unavailable, "failed to connect", "no response").hint("check the firewall");
        let endpoints: Vec<_> = endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect();
        tokio::select! {
            explained = explain(failure.into(), &endpoints, &socket) => explained.to_string(),
            never = daemon => never,
        }
    }

    #[tokio::test]
    async fn daemon_that_waits_for_space_is_not_called_unreachable() {
        let alone = explain_with_full_disk(&["127.0.0.1:7443"]).await;
        assert!(alone.contains("3 MiB free") && alone.contains("free up space"), "{alone}");
        assert!(!alone.contains("no response") && !alone.contains("firewall"), "{alone}");
        let with_peer = explain_with_full_disk(&["127.0.0.1:7443", "n2.example:7443"]).await;
        assert!(with_peer.contains("3 MiB free") && with_peer.contains("no response"), "{with_peer}");
    }

    #[tokio::test]
    async fn outage_of_another_cluster_is_not_blamed_on_this_machine() {
        let remote = explain_with_full_disk(&["n2.example:7443"]).await;
        assert!(remote.contains("firewall") && !remote.contains("3 MiB"), "{remote}");
    }
}
