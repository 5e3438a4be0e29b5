//! The data plane of a node: the pod network, Services and network policies.
//!
//! The kernel forwards packets. [`DataPlane`] derives an nftables ruleset and routes from the
//! cluster's state, and sends the differences to the kernel. The daemon touches packets only to
//! carry them to other nodes, in the [`Tunnel`]. The userspace [`proxy`] is the fallback for nodes
//! that cannot do this, and only the reconciler depends on it.
//!
//! Invariant: the rules, routes and devices outlive the daemon, so its restart cuts no connection
//! that the kernel forwards.

mod data_plane;
mod error;
pub mod fence;
mod floating;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod handshakes;
mod health_check;
pub mod host;
mod kernel;
mod link_role;
mod metrics;
mod pod_network;
pub mod proxy;
mod reconciler;
mod ruleset;
mod service_table;
mod topology;
pub mod trial;
mod tunnel;

pub use data_plane::{DaemonListeners, Desired, KernelBackend, pod_mtu, probe};
pub use error::{CommandError, NetworkError};
#[cfg(any(test, feature = "fuzz"))]
pub use floating::fuzz::{advertisement_seeds, decode_advertisement};
pub use handshakes::Handshakes;
pub use kernel::{events::NetworkChanges, iptables::ApiRedirect, local_route, tun::TunDevice};
pub use link_role::LinkRole;
pub use metrics::register_metrics;
pub use pod_network::PodNetwork;
pub use reconciler::{DataPlane, Plan};
pub use ruleset::UNTRANSLATED_MARK;
pub use service_table::{ListenAddr, ServiceConfig};
pub use topology::{Mode, NodeInfo, gateway};
pub use tunnel::{PacketTransport, Tunnel};
