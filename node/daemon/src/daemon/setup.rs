//! Node setup in two steps, for a node that runs as a service.
//!
//! [`bootstrap`] and [`enroll`] write a node's files and return, so that the operator sees their
//! errors directly and the join token is never stored. [`resume`] then runs the node.
//!
//! Invariant: [`resume`] never creates a cluster or a data directory.

use std::path::Path;

use futures_util::future::LocalBoxFuture;
use ipnet::Ipv4Net;
use quorate_membership::bootstrap::OnBootstrap;
use quorate_mesh::Identity;
use quorate_objects::dual_stack::Ipv6Ranges;
use quorate_proto::{
    error::{ApiError, Reason},
    ids::ClusterId,
    rpc::cluster::NodeRole,
};
use quorate_state::data_dir::{self, DataDir, DataDirError};
use thiserror::Error;
use tokio_util::sync::CancellationToken;

use super::{Daemon, NOT_STARTED, Settings, check_same_cluster, contains_node, parse_token, run, runtime::Selection};

/// A summary of the node in a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredNode {
    /// The node's name.
    pub name: String,
    /// The node's cluster.
    pub cluster: ClusterId,
    /// Whether the node has left its cluster.
    pub left: bool,
    /// The role in the node's certificate, or `Member` if the certificate is unreadable.
    pub role: NodeRole,
    /// The last known number of members and witnesses, including this node unless it is a worker.
    pub members: usize,
    /// The cluster's service CIDR.
    pub service_range: Ipv4Net,
    /// The cluster's pod CIDR.
    pub pod_range: Ipv4Net,
    /// The IPv6 ranges of a dual-stack cluster.
    pub ipv6: Option<Ipv6Ranges>,
}

/// An error from [`resume`].
#[derive(Debug, Error)]
pub enum ResumeError {
    /// The data directory holds no node that can start. A restart does not help.
    #[error("{0}")]
    NotANode(ApiError),
    /// The node failed to start, or stopped after a fatal error.
    #[error("{0}")]
    Failed(ApiError),
}

/// Reads the summary of the node in `data`, if there is one. The node may be running.
///
/// # Errors
/// Fails with the summary `what` if the node's record is unreadable or corrupt.
pub fn stored_node(data: &Path, what: &str) -> Result<Option<StoredNode>, ApiError> {
    let record = data_dir::read_record(data).map_err(|error| error.to_api_error(what))?;
    Ok(record.map(|record| StoredNode {
        name: record.name,
        cluster: record.cluster.cluster_id,
        left: record.left,
        role: stored_role(data),
        members: record.peers.len().max(1),
        service_range: record.cluster.service_range,
        pod_range: record.cluster.pod_range,
        ipv6: record.cluster.ipv6,
    }))
}

/// Returns the role in the node's certificate. An unreadable one counts as a member's, and the
/// node's start then reports the error.
pub(super) fn stored_role(data: &Path) -> NodeRole {
    Identity::load(data).map(|identity| identity.role).unwrap_or_default()
}

/// Returns whether a daemon holds the lock of the data directory.
#[must_use]
pub fn is_in_use(data: &Path) -> bool {
    matches!(DataDir::open(data), Err(DataDirError::Locked(_)))
}

/// Checks that a join token is for the cluster of the node in `data`. The node may be running.
///
/// # Errors
/// Fails if the token is malformed or belongs to another cluster.
pub fn check_token(data: &Path, token: &str) -> Result<(), ApiError> {
    check_same_cluster(data, &parse_token(token)?)
}

/// Like [`super::up`], but returns instead of running the node. Idempotent.
///
/// # Errors
/// See [`super::up`].
pub fn bootstrap(settings: Settings, on_bootstrap: OnBootstrap<'_>) -> LocalBoxFuture<'_, Result<(), ApiError>> {
    Box::pin(async move {
        let daemon = Daemon::prepare(settings)?;
        daemon.load_or_bootstrap(on_bootstrap).await?;
        daemon.seal_if_requested().await
    })
}

/// Like [`super::join()`], but returns instead of running the node. Idempotent.
///
/// # Errors
/// See [`super::join()`].
pub fn enroll(settings: Settings, token: &str, fresh: bool) -> LocalBoxFuture<'_, Result<(), ApiError>> {
    Box::pin(async move {
        let token = parse_token(token)?;
        let daemon = Daemon::prepare(settings)?;
        daemon.load_or_join(&token, fresh, &CancellationToken::new()).await?;
        daemon.seal_if_requested().await
    })
}

/// Stores the runtime of the stopped node, after a switch if the settings ask for another. Returns `None`
/// if there is no node that runs real pods. Idempotent.
///
/// # Errors
/// Fails if the choice cannot be stored, or if the switch is refused or fails.
pub fn settle_runtime(settings: Settings) -> LocalBoxFuture<'static, Result<Option<Selection>, ApiError>> {
    Box::pin(async move {
        let daemon = Daemon::prepare(settings)?;
        let Some(record) = daemon.load_record()? else { return Ok(None) };
        Box::pin(daemon.settle_runtime(&record)).await
    })
}

/// Runs the node in the data directory until `shutdown` is cancelled or the node leaves its
/// cluster.
///
/// # Errors
/// Fails if there is no such node, or if it cannot run.
pub fn resume(settings: Settings, shutdown: CancellationToken) -> LocalBoxFuture<'static, Result<(), ResumeError>> {
    Box::pin(run_stored_node(settings, shutdown))
}

async fn run_stored_node(settings: Settings, shutdown: CancellationToken) -> Result<(), ResumeError> {
    let no_node = ResumeError::NotANode(no_node_error(&settings.data));
    if !contains_node(&settings.data) {
        return Err(no_node);
    }
    let mut daemon = Daemon::prepare(settings).map_err(ResumeError::Failed)?;
    let record = match daemon.data_dir.load_for_start() {
        Ok(Some(record)) => daemon.ensure_not_left(record).map_err(ResumeError::NotANode)?,
        Ok(None) => return Err(no_node),
        Err(error @ DataDirError::File { .. }) => return Err(ResumeError::Failed(error.to_api_error(NOT_STARTED))),
        Err(error) => return Err(ResumeError::NotANode(error.to_api_error(NOT_STARTED))),
    };
    daemon.seal_if_requested().await.map_err(|error| match error.reason {
        Reason::BadRequest => ResumeError::NotANode(error),
        _ => ResumeError::Failed(error),
    })?;
    let is_settled = daemon.adopt_runtime(&record, &shutdown).await.map_err(|error| match error.reason {
        // Only the operator can stop the pods of the old runtime.
        Reason::Conflict => ResumeError::NotANode(error),
        _ => ResumeError::Failed(error),
    })?;
    if !is_settled {
        return Ok(());
    }
    Box::pin(run::run(daemon, record, shutdown)).await.map_err(ResumeError::Failed)
}

fn no_node_error(data: &Path) -> ApiError {
    let because = format!("this machine is not a node: {} contains no node identity", data.display());
    ApiError::new(Reason::NotFound, NOT_STARTED, because).hint(
        "run `quorate init` to create a cluster, or `quorate join --service TOKEN` to join one; if the machine was a \
         node, check that the disk of its data directory is mounted",
    )
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use quorate_membership::bootstrap::BootstrapCredentials;

    use super::*;
    use crate::daemon::tests::{settings, stopped};

    #[tokio::test]
    async fn resume_never_creates_a_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        let result = resume(settings(&data), stopped()).await;
        assert!(matches!(result, Err(ResumeError::NotANode(_))), "{result:?}");
        assert!(!data.exists());
    }

    #[tokio::test]
    async fn bootstrap_that_died_before_saving_a_context_hands_out_its_credentials_once() {
        let directory = tempfile::tempdir().unwrap();
        let (whole, cut) = (directory.path().join("whole"), directory.path().join("cut"));
        let copy_files = |_: BootstrapCredentials| {
            std::fs::create_dir(&cut).unwrap();
            for entry in std::fs::read_dir(&whole).unwrap().map(Result::unwrap) {
                std::fs::copy(entry.path(), cut.join(entry.file_name())).unwrap();
            }
            Ok(())
        };
        bootstrap(settings(&whole), Box::new(copy_files)).await.unwrap();
        let mut clusters = Vec::new();
        for _ in 0..2 {
            let record = |credentials: BootstrapCredentials| {
                clusters.push(credentials.administrator.cluster);
                Ok(())
            };
            bootstrap(settings(&cut), Box::new(record)).await.unwrap();
        }
        assert_eq!(clusters, [stored_node(&whole, "").unwrap().unwrap().cluster]);
        assert!(!whole.join("administrator.pem").exists() && !cut.join("administrator.pem").exists());
    }

    #[tokio::test]
    async fn repeated_bootstrap_creates_one_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let (data, created) = (directory.path(), Cell::new(Vec::new()));
        for _ in 0..2 {
            let record = |credentials: BootstrapCredentials| {
                created.set([created.take(), vec![credentials.cluster]].concat());
                Ok(())
            };
            bootstrap(settings(data), Box::new(record)).await.unwrap();
            resume(settings(data), stopped()).await.unwrap();
        }
        assert_eq!(created.take(), [stored_node(data, "").unwrap().unwrap().cluster]);
    }
}
