//! Deterministic simulations of whole clusters and of the store.

mod backups;
mod membership;
mod node_loss;
mod randomized;
mod releases;
mod replicated;
mod roles;
mod scenarios;
mod store;
