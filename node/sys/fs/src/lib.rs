//! File operations that survive a crash or a power failure, the mount table, nested mounts, and
//! directory trees of any depth. Everything here blocks on I/O.

pub mod atomic_file;
mod listing;
#[cfg(target_os = "linux")]
pub mod mount_table;
mod not_found;
#[cfg(target_os = "linux")]
pub mod null_device;
#[cfg(target_os = "linux")]
pub mod submounts;
#[cfg(target_os = "linux")]
pub mod tree;
pub mod user_namespace;

pub use self::{
    listing::{list_names, list_paths},
    not_found::if_exists,
};
