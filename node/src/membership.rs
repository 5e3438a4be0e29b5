//! Cluster membership: bootstrap, join tokens, node registration and removal.

pub mod bootstrap;
pub mod cluster_secrets;
mod id_replacement;
pub(crate) mod join_approval;
pub(crate) mod join_tokens;
pub(crate) mod member_state;
pub mod registration;
pub(crate) mod token_key;
