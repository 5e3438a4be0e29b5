//! `quorate dev`: a multi-host development cluster on one machine.
//!
//! Each host has its own network namespace, address, hostname, disk, container runtime and PID namespace.
//! It runs this binary as a real machine would: `quorate up` on the first host and `quorate join` on
//! the others. With `--simulated`, hosts are plain processes on loopback and pods are simulated.
//!
//! Every resource is discovered by name or from kernel state. After a crash at any point,
//! `quorate dev down` can remove what is left and `quorate dev up` can repair it.

mod cgroup_view;
mod clock;
mod cluster;
pub mod daemon;
mod devices;
mod disk;
mod dispatch;
mod down;
mod elapsed;
mod error;
mod host;
pub mod init;
mod kubelet_dir;
mod leftovers;
mod network;
mod power;
mod processes;
mod ready;
mod shell;
mod state_dir;
mod status;
mod topology;
mod up;

pub use self::dispatch::run;
