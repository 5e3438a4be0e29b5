//! File operations that survive a crash or a power failure, the mount table, nested mounts, and
//! directory trees of any depth. Everything here blocks on I/O.

pub mod atomic_file;
mod listing;
pub mod mount_table;
mod not_found;
pub mod null_device;
pub mod submounts;
pub mod tree;

pub use self::{
    listing::{list_names, list_paths},
    not_found::if_exists,
};
