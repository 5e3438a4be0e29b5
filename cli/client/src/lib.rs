//! The cluster client of the `quorate` command, and the environment in which its commands run.
//!
//! [`client`] retries requests over a [`transport`], which fails over between the [`endpoints`] of a
//! context in [`config`]. A [`session`] adds the namespace, the clock and the streams of [`output`].
//! [`error`] defines the exit codes.
//!
//! Invariant: results go to stdout, and diagnostics to stderr.

pub mod administration;
pub mod cert_renewal;
pub mod client;
pub mod config;
pub mod confirmation;
pub mod discovery;
pub mod endpoints;
pub mod error;
pub mod exported_context;
pub mod follower;
pub mod in_process;
pub mod input;
pub mod interrupt;
pub mod local_node;
pub mod output;
pub mod passphrase;
pub mod session;
pub mod ssh;
pub mod terminal;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod transport;
pub mod volumes;
pub mod watch;
