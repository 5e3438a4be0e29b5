//! The background tasks in the cluster health summary: this node's, and those of connected members.
//!
//! Workers are not asked, because a cluster may have a thousand, some on metered links. A worker
//! adds its own tasks when it is the responding node.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_peer::{PeerTransport, api_call};
use quorate_proto::{
    error::chain,
    ids::NodeId,
    rpc::cluster_status::{ClusterHealth, TaskStatus},
};
use quorate_task::TaskRegistry;

/// Timeout for a member's response. It is below that for the leader's view, which runs concurrently.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

/// Requests the own summaries, with the tasks, of those `members` that are connected. One that does not
/// respond is left out, because the summary already shows its state.
pub(crate) async fn of_members(links: &dyn PeerTransport, members: &[NodeId]) -> Vec<ClusterHealth> {
    // Dialling a member that is down would delay every summary by the timeout.
    let connected = links.peer_addresses(members);
    let requests = connected.iter().map(async |(member, _)| {
        match api_call::overview(links, *member, true, MEMBER_TIMEOUT).await {
            Ok(health) => Some(health),
            Err(error) => {
                tracing::debug!(%member, error = chain(&error), "failed to query a member's tasks");
                None
            }
        }
    });
    join_all(requests).await.into_iter().flatten().collect()
}

/// Adds the tasks of the responding node to those that other nodes have reported.
pub(crate) fn add_local(overview: &mut ClusterHealth, registry: &TaskRegistry) {
    let own = &overview.answered;
    // A witness gets its summary from a member, which may have included the tasks of this witness.
    overview.tasks.retain(|task| task.node != *own);
    overview.tasks.extend(registry.list().into_iter().map(|task| TaskStatus::new(own, task)));
    // The sort is stable, and each node lists its tasks by name.
    overview.tasks.sort_by(|one, other| one.node.cmp(&other.node));
}
