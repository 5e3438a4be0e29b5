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

/// The daemon's allocator, which is faster than that of the C library.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;
