//! GPUs and other devices, from the runtime's built-in discovery and from device plugins.
//!
//! A device is named `resource=id`, whatever its source. The [`inventory`] merges the sources, and
//! the sync loop runs one [`allocation`] over it. Just before a container is created, the
//! [`registry`] asks the plugins what the container needs to use its devices. The devices of
//! ResourceClaims are allocated by the scheduler instead, and [`dra`] has their drivers prepare them.
//!
//! Invariant: the sync loop never waits for a plugin, and no plugin can stop a running container.

mod allocation;
mod checkpoint;
mod dra;
mod edits;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod inventory;
mod ledger;
mod plugin_resource;
mod pod_resources;
mod prepare;
pub(crate) mod registry;
mod session;
mod sockets;

pub(crate) use allocation::DeviceAllocations;
pub(crate) use dra::{ClaimFailure, DraRegistrar, DriverMonitor};
pub use ledger::{DeviceCount, DeviceReport};
