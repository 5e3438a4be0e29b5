//! The rules that keep the host and the cluster's settings out of each other's way (pure).
//!
//! A floating address is local on its holder, so without them every program of the host would answer there.

use std::{collections::BTreeSet, net::IpAddr};

use quorate_objects::dual_stack::Family;

use super::{
    SERVICE_MARK, SERVICE_MARK_MASK, UNTRANSLATED_MARK,
    script::{Ruleset, keyword},
    services,
};
use crate::service_table::ListenAddr;

/// The inputs of the rules.
#[derive(Debug, Default)]
pub(crate) struct HostGuard {
    /// The floating addresses, except those that this machine has as its own.
    pub(crate) floating: BTreeSet<IpAddr>,
    /// The ports on those addresses on which the daemon itself listens.
    pub(crate) open_ports: BTreeSet<ListenAddr>,
    /// The UDP port from which the daemon sends to other nodes.
    pub(crate) mesh_port: Option<u16>,
}

impl HostGuard {
    pub(super) fn add_sets(&self, ruleset: &mut Ruleset) {
        let family = ruleset.family;
        let floating = self.floating.iter().filter(|address| Family::of(**address) == family);
        ruleset.add_set("floating_addresses", "type ADDRESS", floating.map(ToString::to_string));
        let open_ports = self.open_ports.iter().filter(|listen| listen.family() == family);
        ruleset.add_set("floating_ports", services::PORT_SET, open_ports.map(services::key));
    }

    /// Returns the rules that exempt the mesh from translation, so that no Service can cost the quorum, and the
    /// self-test, which must reach the holder of a floating address as an outside client does.
    pub(super) fn output_rules(&self) -> impl Iterator<Item = String> {
        let mesh = self.mesh_port.map(|port| format!("udp sport {port} accept"));
        mesh.into_iter().chain([format!("meta mark {UNTRANSLATED_MARK:#x} accept")])
    }
}

/// Returns the rules that refuse the connections to a floating address that no Service has taken.
pub(super) fn input_rules(family: Family) -> [String; 2] {
    let ip = keyword(family);
    let closed = format!("{ip} daddr @floating_addresses {} != @floating_ports", services::port_key(family));
    [
        format!("{closed} meta l4proto tcp reject with tcp reset"),
        format!("{closed} meta l4proto {{ udp, sctp }} reject"),
    ]
}

/// Returns the rule that refuses the ports that Docker publishes on all local addresses.
pub(super) fn forward_rule(family: Family) -> String {
    let ip = keyword(family);
    format!(
        "ct status dnat ct original {ip} daddr @floating_addresses \
         ct mark & {SERVICE_MARK_MASK:#x} != {SERVICE_MARK:#x} reject"
    )
}
