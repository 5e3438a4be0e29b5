//! The node agent, which runs the pods bound to this node, like the kubelet.
//!
//! The latest snapshot is the desired state and the runtime provides the observed state. The plan
//! is a pure function of both, of in-memory pod state and of the current time.
//!
//! All effects on the machine go through [`quorate_runtime::Runtime`], and all status reports through [`Reporter`].
//! [`EndpointDrain`] waits for other nodes to update their routes, and [`ImagePeers`] fetches
//! images that no registry serves. Pod readiness is also published directly to the local node as
//! [`LocalEndpoint`].
//!
//! `sync` plans each pod's next actions and then executes them. In `volume`, local and CSI volumes
//! implement one trait, and the built-in drivers for disks and FlexVolume share the CSI state machine.
//! `device` allocates the devices of the runtime, of plugins and of DRA drivers. Calls to plugins run in
//! the background, so the sync loop never waits for one.
//!
//! Invariant: restarting the agent restarts no container. Containers of other clusters and
//! unmanaged containers are never touched.

mod agent;
mod boot;
mod config;
mod device;
mod eviction;
mod image;
mod metrics;
mod pod;
mod pod_stats;
mod probe;
mod status;
mod streaming;
mod sync;
#[cfg(test)]
mod testing;
mod volume;

pub use agent::{
    Agent, AgentDependencies,
    volume_users::{Frozen, VolumeUserError},
};
pub use boot::boot_identity;
pub use config::{Config, Ipv6Config};
#[cfg(any(test, feature = "fuzz"))]
pub use device::fuzz::{device_checkpoint_seeds, restore_device_checkpoint};
pub use device::{DeviceCount, DeviceReport};
pub use eviction::{allocatable::Allocatable, node_pressure::NodePressure};
pub use image::{ImageManager, ImageOffer, ImagePeers, inventory::StoredImage};
pub use metrics::{register_metrics, register_probe_metrics};
pub use pod_stats::{MeasuredContainer, PodStats};
pub use status::{
    local_endpoints::LocalEndpoint,
    reporter::{MAX_REPORT_BYTES, MAX_UPDATES, ReportError, Reporter},
    runtime_health::RuntimeHealth,
};
pub use streaming::{InputStream, client_disconnected};
pub use sync::{
    endpoint_drain::EndpointDrain, network_gate::NetworkGate, node_shutdown::NodeShutdown,
    stop_all::stop_all_containers,
};
pub use volume::{
    csi::ownership::apply_fs_group,
    stats::MeasuredVolume,
    token::{IssuedToken, LocalTokenSigner, TokenSource},
};
