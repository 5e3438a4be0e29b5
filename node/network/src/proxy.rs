//! Carries connections to pods: behind service addresses, behind node ports, and between nodes by the pods' own addresses.
//!
//! Service addresses are local on every node ([`route`]), so an ordinary listener takes a connection there, picks an endpoint ([`pick`])
//! and dials it, or opens a stream to the node that runs it and has that node dial it. Every kernel can do that, through any network; and it
//! refuses connections by itself while there is no endpoint to pick, since nobody listens then.
//! What is meant for the address of a pod of another node, the kernel hands over to a listener of the same kind ([`capture`]).
//!
//! Invariant: through a service, no connection is opened to a pod that is not ready, unless the service publishes such pods, too; and none that is
//! open is closed because its pod is leaving.

pub mod balancer;
mod config;
mod copy;
mod dial;
pub mod kernel;
mod listeners;
#[cfg(test)]
mod netns;
mod pod_table;
mod service_proxy;
mod service_table;
mod tcp;
mod tunnel;
mod udp;

pub use config::{Config, Limits};
pub use dial::DialError;
pub use pod_table::PodAddresses;
pub use service_proxy::{Health, Traffic};
pub use service_table::Listen;
pub use tunnel::header::Status;
pub use tunnel::server::DeliverError;
pub use tunnel::{Carrier, CarryError, Receiver, Sender};
