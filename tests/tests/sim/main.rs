//! Deterministic simulations of whole clusters and of the store.

mod backups;
mod membership;
mod randomized;
mod replicated;
mod roles;
mod scenarios;
mod store;
