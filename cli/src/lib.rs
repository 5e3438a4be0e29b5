//! The `quorate` command as a library.
//!
//! The binary calls [`run()`], which needs a process of its own. Scenario tests of simulated
//! clusters call [`client_command()`], which accesses only the cluster that it is given and the
//! files named on the command line.

mod commands;
mod dispatch;
mod log_fields;
mod log_rate_limit;
mod login;
mod service;

pub use dispatch::{client_command, run};
