//! The members' side of workers: what each worker may see, and the streams that deliver it.
//!
//! A worker subscribes to one member, which sends it a filtered view in place of the log. The same
//! stream carries the worker's heartbeats, which the member passes to the leader in batches.

mod confirmation;
mod delta;
pub mod hub;
mod projection;
pub mod protocol;
pub mod proxy_view;
mod references;
pub mod tokens;
mod view;
