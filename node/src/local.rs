//! Background tasks that every node runs for itself, leader or not.

pub(crate) mod endpoint_drain;
pub(crate) mod heartbeat;
pub(crate) mod node_status;
pub(crate) mod probe_tls;
pub(crate) mod resolv_conf;
pub(crate) mod service_sync;
pub(crate) mod status_reporter;
