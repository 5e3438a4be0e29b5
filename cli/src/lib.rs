//! The full `quorate` command as a library: the daemon, the commands of a node, and the client.

mod commands;
mod dispatch;
mod log_fields;
mod log_rate_limit;
mod service;

pub use dispatch::run;
