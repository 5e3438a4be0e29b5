//! Cluster DNS server: serves cluster names from memory and forwards other queries to the servers
//! of a stub domain or the host's upstream servers.
//!
//! Zone construction and query resolution are pure functions ([`zone`], [`answer`]). [`Responder`]
//! holds the current zone and handles one message from any transport: UDP, TCP, or a DNS over QUIC
//! stream passed in by the daemon ([`server::doq`]). [`server::start`] binds the UDP and TCP
//! sockets.
//!
//! Invariant: cluster names resolve without blocking, and never get NXDOMAIN before the zone is
//! loaded.

pub mod answer;
pub mod config;
pub mod zone;

mod error;
mod forward;
mod framing;
mod hosts;
mod message;
mod metrics;
mod overrides;
mod responder;
mod sections;
pub mod server;
mod shuffle;
mod upstream_monitor;

pub use config::{Config, Limits, Settings, SettingsError};
pub use error::BindError;
pub use message::Transport;
pub use metrics::register_metrics;
pub use responder::Responder;
pub use upstream_monitor::UpstreamMonitor;
pub use zone::{PodAddresses, Sources, Zone};
