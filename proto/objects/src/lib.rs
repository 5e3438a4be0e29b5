//! The Kubernetes object model: kinds, objects and their typed accessors, snapshots, and the
//! conventions of pods and nodes.
//!
//! Nearly every crate depends on this one. A feature that few crates use belongs in one of the crates
//! beside it under `proto/`.
//!
//! The crate is pure: it does no I/O, reads no clock and draws no random numbers.

pub mod accessors;
pub mod address_request;
pub mod backstop;
pub mod capability;
pub mod compose;
pub mod daemon_ports;
pub mod diagnosis;
pub mod disk;
pub mod dns_names;
pub mod dual_stack;
pub mod feature_gate;
pub mod flex_volume;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod host_paths;
pub mod identity;
pub mod image;
pub mod json_list;
pub mod kinds;
pub mod live_nodes;
pub mod meta;
pub mod node_fault;
pub mod node_role;
pub mod object;
pub mod pod;
pub mod ports;
pub mod quoting;
pub mod record;
pub mod resource_claim;
pub mod secret;
pub mod settings;
pub mod snapshot;
pub mod source;
pub mod unserved;
pub mod upgrade;

pub use k8s_openapi as k8s;
