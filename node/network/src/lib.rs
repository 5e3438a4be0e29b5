//! The data plane of a node: the pod network, Services and network policies.
//!
//! The kernel forwards packets. [`DataPlane`] derives an nftables ruleset and routes from the
//! cluster's state, and sends the differences to the kernel. The daemon touches packets only to
//! carry them to other nodes, in the [`Tunnel`]. The userspace [`proxy`] is the fallback for nodes
//! that cannot do this.
//!
//! Invariant: the rules, routes and devices outlive the daemon, so its restart cuts no connection
//! that the kernel forwards.

mod data_plane;
mod error;
mod floating;
mod health_check;
mod kernel;
mod metrics;
pub mod proxy;
mod ruleset;
mod topology;
mod tunnel;

pub use data_plane::{DaemonListeners, DataPlane, Desired, KernelBackend, Plan, pod_mtu, probe, release};
pub use error::NetworkError;
pub use kernel::tun::TunDevice;
pub use metrics::register_metrics;
pub use topology::{Mode, NodeInfo};
#[cfg(any(test, feature = "fuzz"))]
pub use tunnel::fuzz;
pub use tunnel::{PacketTransport, Tunnel};
