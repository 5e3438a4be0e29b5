//! Cluster DNS server: serves cluster names from memory and forwards other queries to the host's
//! upstream servers.
//!
//! Zone construction and query resolution are pure functions ([`zone`], [`answer`]). [`Responder`]
//! holds the current zone and handles one message from any transport: UDP, TCP, or a DNS over QUIC
//! stream passed in by the daemon ([`doq`]).
//!
//! Invariant: cluster names resolve without blocking, and never get NXDOMAIN before the zone is
//! loaded.

pub mod answer;
pub mod config;
pub mod zone;

mod error;
mod forward;
mod message;
mod responder;
pub mod server;
mod shuffle;

pub use config::{Settings, SettingsError};
pub use error::StartError;
pub use responder::{Config, Limits, Responder, Transport};
pub use server::BindError;
pub use zone::{Sources, Zone};
