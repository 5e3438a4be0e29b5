//! Host requirements: what a node needs from its machine's network stack.
//!
//! [`Requirement`] is the table. `check` compares the machine with it and names a repair for each
//! violation, `repair` carries one out, and `undo` removes what a node has added. The daemon runs the
//! first two in a [`HostReconciler`], `quorate doctor` calls [`inspect`], and a reset calls [`release`].

mod check;
mod firewall;
mod foreign_rules;
mod health;
mod inspection;
mod originals;
mod reconcile;
mod repair;
mod requirement;
#[cfg(test)]
mod tests;
mod undo;

pub(crate) use self::{
    check::{BRIDGE_NETFILTER, Topology},
    repair::{load_bridge_netfilter, set_up},
};
pub use self::{
    check::{HostConfig, Violation},
    foreign_rules::{Blocker, ForeignRules, Remedy, Traffic},
    health::HostFaults,
    inspection::inspect,
    originals::start_recording,
    reconcile::HostReconciler,
    requirement::Requirement,
    undo::{Extent, release},
};
