//! The routing of traffic to pods, and the isolation of namespaces from each other.
//!
//! [`endpoints`] resolves Services, [`ingress`] reads Ingresses and [`network_policy`] evaluates
//! NetworkPolicies. [`claims`] and [`addresses`] decide who owns a host, a port or an address, and
//! [`isolation`] lists the violations. [`namespace_limits`] bounds what a namespace makes every node hold.
//! [`network_settings`] has the cluster's settings for them.
//!
//! The crate is pure: it does no I/O, reads no clock and draws no random numbers.

pub mod address_conflict;
pub mod addresses;
pub mod claim_admission;
pub mod claims;
pub mod cluster_dns;
pub mod dns_client;
pub mod endpoints;
pub mod ingress;
pub mod ingress_findings;
pub mod isolation;
pub mod issuance_failure;
pub mod namespace_limits;
pub mod network_policy;
pub mod network_settings;
pub mod node_address;
pub mod port_hold;
