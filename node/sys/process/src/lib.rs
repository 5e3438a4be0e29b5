//! Child processes. Clippy forbids `Command::new` in the rest of the product.
//!
//! A [`Program`] describes a call. [`Program::run`] and its variants wait for the exit, with a
//! deadline and bounded output. [`Program::spawn`] and [`Program::spawn_detached`] start a child that
//! the caller supervises, or that outlives this process.
//!
//! Invariants:
//! - Arguments are a vector, and never pass through a shell.
//! - Programs are searched in `PATH` and then in the system's directories (`search_path`).
//! - A run that is cancelled or misses its deadline is ended with its process group (`group`). It
//!   returns even if a process hangs in the kernel, as on a dead volume, and so survives `SIGKILL`.

mod activity;
mod error;
mod group;
mod private_socket;
mod program;
mod run;
mod search_path;
#[cfg(test)]
mod tests;

pub use self::{
    error::{ProgramError, one_line},
    private_socket::PrivateSocket,
    program::Program,
    run::Exit,
    search_path::{find_program, is_installed},
};
