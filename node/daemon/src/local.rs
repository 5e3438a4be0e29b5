//! The background tasks that every node runs, leader or not.

pub(crate) mod backstop_faults;
pub mod docker_writers;
pub(crate) mod endpoint_drain;
pub(crate) mod heartbeat;
pub mod ingress;
pub mod kubelet_port;
pub mod network;
pub(crate) mod node_status;
pub(crate) mod oidc_keys;
pub(crate) mod probe_tls;
pub(crate) mod reachability;
mod resend_backoff;
pub(crate) mod resolv_conf;
pub(crate) mod revocation;
pub(crate) mod service_sync;
pub(crate) mod set_aside_stores;
pub(crate) mod status_reporter;
pub(crate) mod store_gate;
pub(crate) mod volume_writes;
