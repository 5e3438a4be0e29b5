//! The API on the Unix socket of a worker or witness, where root is no administrator.
//!
//! It answers what `quorate status`, `quorate doctor` and the service's readiness check need.

use std::{sync::Arc, time::Duration};

use quorate_membership::registration;
use quorate_objects::kinds::{NODES, Registry};
use quorate_peer::{self as peer, LinkError, PeerTransport, Reader, Upstream, Writer, api_call};
use quorate_proto::{
    codec::cap,
    error::{ApiError, Reason, chain},
    ids::ClusterId,
    kv::{query::ReadConsistency, txn::Document},
    rpc::{
        ClusterStatus, Reference, Request, Response,
        cluster_status::{ClusterHealth, MemberState},
    },
};
use quorate_raft::Status;
use quorate_self_test::SelfTest;
use quorate_state::{local_node::LocalNode, snapshots::Snapshots};
use quorate_task::TaskRegistry;
use tokio::sync::watch;

use super::{respond, unix_socket::LocalService};
use crate::backend::{cluster_status, task_status};

/// Timeout for a member's description of the cluster.
const OVERVIEW_TIMEOUT: Duration = Duration::from_millis(2500);

/// Answers from the local snapshot. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LimitedApi {
    pub local: LocalNode,
    pub cluster: ClusterId,
    pub simulated: bool,
    pub snapshots: Snapshots,
    pub upstream: Upstream,
    pub member_state: watch::Receiver<MemberState>,
    pub links: Arc<dyn PeerTransport>,
    pub self_test: SelfTest,
    pub task_registry: TaskRegistry,
}

impl LocalService for LimitedApi {
    async fn serve_local(&self, writer: Writer, mut reader: Reader) -> Result<(), LinkError> {
        let request = peer::receive(&mut reader, cap::API).await?;
        let response = match request {
            Request::SelfTest => self.self_test.run_once().await,
            request => self.handle(request).await,
        };
        respond(writer, &response.unwrap_or_else(Response::Error)).await
    }
}

impl LimitedApi {
    pub(super) async fn handle(&self, request: Request) -> Result<Response, ApiError> {
        match request {
            Request::Status => Ok(Response::Status(self.status())),
            Request::Overview { forwarded } => self.overview(forwarded).await,
            Request::Endpoints => {
                let snapshot = self.snapshots.borrow();
                let addresses = snapshot.members().flat_map(|member| registration::addresses(&member.object));
                Ok(Response::Endpoints(addresses.map(|address| address.to_string()).collect()))
            }
            Request::Get { object, read } if self.is_own_node(&object) => self.own_node(read),
            _ => Err(ApiError::new(
                Reason::Forbidden,
                "failed to handle the request",
                "this node is not a member, so its root user is no administrator",
            )
            .hint("run the command on a member, or use a context, which also works through this node")),
        }
    }

    fn status(&self) -> ClusterStatus {
        let LocalNode { node, name, .. } = &self.local;
        cluster_status::local_status(
            &Status::default(),
            &self.snapshots.borrow(),
            self.cluster,
            (*node, name),
            self.simulated,
        )
    }

    fn is_own_node(&self, object: &Reference) -> bool {
        object.name == self.local.name && Registry::builtin().by_name(&object.kind) == Some(&NODES)
    }

    fn own_node(&self, read: ReadConsistency) -> Result<Response, ApiError> {
        let (snapshot, is_current) =
            (self.snapshots.borrow(), read == ReadConsistency::Stale || self.upstream.borrow().is_some());
        let node = snapshot.node_by_id(self.local.node).filter(|_| is_current);
        let node =
            node.ok_or_else(|| ApiError::new(Reason::Unavailable, "failed to read this node's state", NO_MEMBER))?;
        Ok(Response::Objects { revision: snapshot.revision(), objects: vec![node.to_served_document()] })
    }

    async fn overview(&self, forwarded: bool) -> Result<Response, ApiError> {
        let standing = *self.member_state.borrow();
        let mut overview = match self.remote_overview(forwarded).await {
            Some(overview) => ClusterHealth { answered: self.local.name.clone(), standing, ..overview },
            None => {
                cluster_status::from_local_state(&self.status(), &Status::default(), &self.snapshots.borrow(), standing)
            }
        };
        if overview.members.is_empty() {
            overview.problem = Some(NO_MEMBER.to_owned());
        }
        task_status::add_local(&mut overview, &self.task_registry);
        let encoded = serde_json::to_vec(&overview);
        let encoded = encoded.map_err(|error| {
            ApiError::new(Reason::Internal, "failed to encode the cluster status", error.to_string())
        })?;
        Ok(Response::Overview(Document(encoded.into())))
    }

    async fn remote_overview(&self, forwarded: bool) -> Option<ClusterHealth> {
        if forwarded {
            return None;
        }
        let member = (*self.upstream.borrow())?;
        let overview = api_call::overview(&*self.links, member, false, OVERVIEW_TIMEOUT).await;
        overview.inspect_err(|error| tracing::debug!(%member, error = chain(error), "failed to query a member")).ok()
    }
}

const NO_MEMBER: &str = "this node cannot reach a member that has a quorum";
