//! The commands that need only a connection to a cluster, and the client program that has just these.
//!
//! The full program adds the commands of a node, and passes all others to [`run_verb()`]. Scenario
//! tests of simulated clusters call [`client_command()`], which accesses only the cluster that it is
//! given and the files named on the command line.
//!
//! Invariant: this crate and its dependencies build on macOS, and without RocksDB.

mod browser;
pub mod commands;
mod context_client;
mod dispatch;
mod local_outage;
mod login;
mod node_commands;
mod process;

pub use self::{
    dispatch::{client_command, run_verb},
    process::{block_on, run_client, run_process},
};
