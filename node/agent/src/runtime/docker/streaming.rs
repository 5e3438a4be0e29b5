//! Exec, attach, copy and port forwarding on Docker.

mod copy;
mod copy_owner;
pub(crate) mod exec;
mod port_forward;
