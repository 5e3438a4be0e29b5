//! Kubernetes objects: kinds, schema, manifests, patches and admission rules.
//!
//! The API server, the controllers, the agent and the CLI share this crate. It is pure: it does no
//! I/O, reads no clock and draws no random numbers.

pub mod accessors;
pub mod address_conflict;
pub mod address_request;
pub mod addresses;
pub mod admission;
pub mod backup_target;
pub mod claims;
pub mod compose;
pub mod csi;
pub mod daemon_ports;
pub mod disk;
pub mod dns_names;
pub mod dual_stack;
pub mod endpoints;
pub mod env_file;
pub mod feature_gate;
pub mod flex_volume;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod identity;
pub mod ingress;
pub mod inventory;
pub mod isolation;
pub mod issuance_failure;
pub mod json_list;
pub mod kinds;
pub mod manifest;
pub mod meta;
pub mod network_policy;
pub mod network_settings;
pub mod node_address;
pub mod node_fault;
pub mod node_role;
pub mod object;
pub mod patch;
pub mod persistent_volume;
pub mod pod;
pub mod pod_security;
pub mod problems;
pub mod release;
pub mod replicated_volume;
pub mod resource_claim;
pub mod schema;
pub mod security_settings;
pub mod single_writer;
pub mod snapshot;
pub mod upgrade;
pub mod volume_backup;
pub mod volume_copies;
pub mod volume_operation;
pub mod volume_space;
pub mod workload;

pub mod image;

pub use k8s_openapi as k8s;
