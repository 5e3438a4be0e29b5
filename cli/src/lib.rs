//! The `quorate` command as a library: its binary runs it, and stories of simulated clusters type it.
//!
//! Invariant: [`run()`] is for a process of its own; whatever is [`typed()`] reaches only whom it is given, and the files that it names.

mod args;
mod client;
mod commands;
mod config;
mod dev;
mod dispatch;
mod error;
mod in_process;
mod output;
mod resource;
mod session;
mod terminal;

pub use dispatch::run;
pub use in_process::{Ask, typed};
