//! The `quorate` command as a library.
//!
//! The binary calls [`run()`], which needs a process of its own. Scenario tests of simulated
//! clusters call [`run_in_process()`], which accesses only the cluster that it is given and the
//! files named on the command line.

mod args;
mod client;
mod commands;
mod config;
mod confirmation;
mod dev;
mod dispatch;
mod error;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod in_process;
mod interrupt;
mod log_rate_limit;
mod output;
mod passphrase;
mod resource;
mod service;
mod session;
mod socket_url;
mod terminal;

pub use client::in_process::RequestHandler;
pub use dispatch::run;
pub use in_process::run_in_process;
