//! Cluster membership: bootstrap, join tokens, node registration and removal.

mod address_choice;
pub mod bootstrap;
mod id_replacement;
pub mod join_approval;
pub mod join_tokens;
pub mod local_addresses;
pub mod mdns;
pub mod member_state;
pub mod node_info;
pub mod registration;
mod renewal;
pub mod roles;
pub mod roster;
