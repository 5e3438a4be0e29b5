//! Network gate: holds a pod's containers back until the node applies its network policies and DNS settings,
//! and while another instance of their service writes to their host paths.

use std::net::Ipv4Addr;

use async_trait::async_trait;
use quorate_runtime::{PodRef, RuntimeError};

/// Tracks the policies that the node enforces. Implemented by the agent's owner.
#[async_trait]
pub trait NetworkGate: Send + Sync + 'static {
    /// Returns once the policies that select a pod, and its DNS settings, apply to its sandbox's `address`.
    ///
    /// # Errors
    /// Fails if the node cannot enforce them.
    async fn wait_for_policies(&self, pod: &PodRef, address: Ipv4Addr) -> Result<(), RuntimeError>;

    /// Returns the addresses that the store has for the other pods of a pod's node.
    fn published_addresses(&self, pod: &PodRef) -> Vec<Ipv4Addr>;

    /// Checks that a pod can have its host paths.
    ///
    /// # Errors
    /// Fails if the same service runs on them outside the cluster, or if their disk is missing.
    async fn check_host_paths(&self, pod: &PodRef) -> Result<(), RuntimeError>;
}
