//! Rules that apply to pods: priority, resources, host ports, node capacity, the default container,
//! container options, sysctls, huge pages and the features that only some nodes support.

pub mod apparmor;
pub mod container_options;
pub mod default_container;
pub mod features;
pub mod host_port;
pub mod huge_pages;
pub mod node_capacity;
pub mod pod_level_resources;
pub mod priority;
pub mod resources;
pub mod run_state;
pub mod sysctl;
pub mod task;

pub use crate::{
    accessors::{FEATURE_UNSUPPORTED, HOST_PORT_CONFLICT, OS_NOT_SUPPORTED, SYSCTL_FORBIDDEN},
    object::field_cache::{DISPLACED_UNTIL, LOST},
};

/// The not-ready reason of a node whose runtime is unresponsive and on which no pod container is
/// running.
pub const CONTAINERS_ENDED: &str = "ContainersEnded";

/// The reason of a Node's `Ready` condition while its runtime fails, and its containers may still run.
pub const RUNTIME_NOT_READY: &str = "RuntimeNotReady";

/// The not-ready reason of a node that is stopping its pods because its machine shuts down.
pub const NODE_SHUTDOWN: &str = "NodeShutdown";

/// The annotation of a force-deleted pod. If its node fails, deletion does not wait for the node.
pub const FORCED: &str = "quorate.dev/forced";

/// The annotation of a pod with a container that starts when a client has attached to it. The value
/// is the container's name.
pub const START_ON_ATTACH: &str = "quorate.dev/start-on-attach";

/// The annotation of a pod that rebalancing evicts. The value is the node for its replacement.
pub const REBALANCE_TO: &str = "quorate.dev/rebalance-to";

/// The reason of [`READY_TO_START_CONTAINERS`] if the previous sandbox has ended while the daemon kept running.
pub const SANDBOX_CHANGED: &str = "SandboxChanged";

/// The condition of a pod whose sandbox is running.
pub const READY_TO_START_CONTAINERS: &str = "PodReadyToStartContainers";

/// The condition of a pod whose resize waits for capacity.
pub const RESIZE_PENDING: &str = "PodResizePending";

/// The condition of a pod whose containers do not have their new limits yet.
pub const RESIZE_IN_PROGRESS: &str = "PodResizeInProgress";

/// The conditions of a bound pod that belong to its node. Controllers and clients write the others.
pub const NODE_CONDITIONS: [&str; 9] = [
    READY_TO_START_CONTAINERS,
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodScheduled",
    RESIZE_PENDING,
    RESIZE_IN_PROGRESS,
    run_state::PAUSED_CONDITION,
    run_state::SIGNAL_CONDITION,
];
