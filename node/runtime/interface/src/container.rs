//! Pods and containers as a runtime observes them.

use std::{net::Ipv4Addr, time::Duration};

use quorate_proto::clock::Timestamp;

use crate::Limits;

/// A reference to a pod by name and UID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PodRef {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's UID.
    pub uid: String,
}

/// The role of a container in its pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// The pod sandbox (pause container), which owns the network namespace.
    Sandbox,
    /// A container from the pod's spec.
    Container {
        /// The container's name in the pod.
        name: String,
        /// Hash of the definition that the container was created from.
        hash: String,
        /// ID of the sandbox that the container joined.
        sandbox: String,
    },
}

/// A container as observed in the runtime.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Container {
    /// The runtime's container ID.
    pub id: String,
    /// Name of the node that created the container.
    pub node: String,
    /// The container's pod.
    pub pod: PodRef,
    /// The container's role in its pod.
    pub role: Role,
    /// Restart count, starting at 0.
    pub attempt: u32,
    /// The grace period at creation, used when the pod object no longer exists.
    pub grace: Duration,
    /// The image as specified in the pod.
    pub image: String,
    /// The image ID.
    pub image_id: String,
    /// The current cgroup settings.
    pub limits: Limits,
    /// The allocated devices.
    pub devices: Vec<String>,
    /// The pod IP, if this is a running sandbox in the pod network.
    pub address: Option<Ipv4Addr>,
    /// The lifecycle state.
    pub state: RunState,
}

impl Container {
    /// Returns whether the container is running.
    pub const fn is_running(&self) -> bool {
        matches!(self.state, RunState::Running { .. })
    }

    /// Returns whether the container is running and is not a sandbox.
    pub fn is_running_workload(&self) -> bool {
        self.role != Role::Sandbox && self.is_running()
    }

    /// Returns whether the container was created in the sandbox with this ID.
    pub fn has_joined(&self, sandbox: &str) -> bool {
        matches!(&self.role, Role::Container { sandbox: joined, .. } if joined == sandbox)
    }
}

/// The lifecycle state of a container.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RunState {
    /// Created but never started.
    Created,
    /// Running.
    Running {
        /// Start time.
        started: Timestamp,
    },
    /// No longer running.
    Exited {
        /// Start time.
        started: Timestamp,
        /// Exit time.
        finished: Timestamp,
        /// The exit code, or 128 plus the signal number if a signal killed the container.
        code: i32,
        /// Whether the container was OOM-killed.
        out_of_memory: bool,
        /// The runtime's error message. Usually empty.
        message: String,
        /// The container's own termination message. Usually empty.
        termination_message: String,
    },
}

/// Options for reading a container's log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogOptions {
    /// Keep streaming until the container exits.
    pub follow: bool,
    /// Return only this many lines from the end.
    pub tail: Option<u32>,
    /// Return only lines written since this time.
    pub since: Option<Timestamp>,
    /// Prefix each line with its timestamp.
    pub timestamps: bool,
}

/// Returns a container's name. It is deterministic per attempt, so that a duplicate creation is
/// detected.
pub fn container_name(container: &str, pod: &PodRef, attempt: u32) -> String {
    let PodRef { namespace, name, uid } = pod;
    format!("quorate_{container}_{name}_{namespace}_{uid}_{attempt}")
}
