//! The built-in Ingress controller: an HTTP reverse proxy on every node, and an ACME client.
//!
//! [`serve`] derives a routing table from each snapshot and proxies requests to pod addresses on its
//! own threads. [`certificates`] determines which certificates the leader must issue, and [`acme`]
//! orders them. The daemon supplies TLS through the [`Tls`] trait.

mod access;
pub mod acme;
mod affinity;
mod auth_host;
mod basic_auth;
mod body;
mod canary;
pub mod certificates;
mod client;
mod client_check;
mod client_limits;
mod controller;
mod cors;
mod external;
mod forward_auth;
mod forwarded;
mod headers;
mod hosts;
mod listener;
mod local_response;
mod matching;
mod metrics;
mod outcomes;
mod path;
pub mod process;
mod proxy;
mod proxy_protocol;
mod redirects;
pub mod renewal;
mod request_facts;
mod request_id;
mod request_target;
mod route;
mod router;
#[cfg(feature = "simulation")]
pub mod simulation;
mod spool;
mod table;
#[cfg(test)]
mod tests;
mod tls;
mod upstream;

pub use controller::{Config, serve};
pub use metrics::{register_metrics, traffic_history};
pub use tls::{Certificate, ClientVerifier, Io, PeerCertificate, SelectCertificate, ServerTls, Tls, TlsSession};
