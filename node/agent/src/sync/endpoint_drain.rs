//! Endpoint drain: waiting until no node sends new connections to a terminating pod.
//!
//! Invariant: the agent waits once for each pod that was ready when its deletion began. It stops
//! the pod when the drain completes, or after [`Config::drain`](crate::Config::drain).

use async_trait::async_trait;
use quorate_proto::kv::txn::Revision;

/// Tracks the routing state of all nodes. Implemented by the agent's owner.
#[async_trait]
pub trait EndpointDrain: Send + Sync + 'static {
    /// Returns once no reachable node opens connections to endpoints removed by `revision`, and
    /// connections in flight have arrived. The future is dropped when the agent stops.
    async fn wait_until_drained(&self, revision: Revision);
}
