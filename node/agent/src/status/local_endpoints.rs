//! Where the pods of this node are, and whether they are ready, as its agent sees it: before the store has it, and also while nobody can
//! write it there.
//!
//! Invariant: what is told changes only when an address or a pod's readiness does.

use std::net::Ipv4Addr;

use serde_json::Value;

use crate::runtime::PodRef;

/// A pod of this node, as its agent sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Presence {
    /// The pod.
    pub pod: PodRef,
    /// Its address; `None` while it has none.
    pub address: Option<Ipv4Addr>,
    /// Whether its `Ready` condition holds.
    pub ready: bool,
}

impl Presence {
    /// By the status that was last made of the pod.
    pub(crate) fn of(pod: &PodRef, status: &Value) -> Self {
        let address = status["podIP"].as_str().and_then(|address| address.parse().ok());
        Self { pod: pod.clone(), address, ready: is_ready(status) }
    }
}

/// Whether a pod is ready by this status.
pub(crate) fn is_ready(status: &Value) -> bool {
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
