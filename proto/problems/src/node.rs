//! Node checks: readiness, resource pressure and faults of the machine.

use std::{collections::BTreeMap, net::IpAddr};

use quorate_objects::{
    diagnosis::{Finding, Inspector, explain_command},
    node_fault::{DEVICE_PLUGIN_FAULT, DEVICES_WITHHELD, NodeFault},
    node_role::{self, NodeRole},
    object::{Object, PRESSURE_CONDITIONS},
    ports::Protocol,
    snapshot::Snapshot,
};
use quorate_routing::endpoints::host_ports;

use crate::report::{Report, SHORT_GRACE, START_GRACE, changed, message};

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    for stored in inspector.snapshot.nodes() {
        let node = stored.object.unparsed();
        report.add(&node, check(&node));
        report.add(&node, check_sctp_host_ports(&node, inspector.snapshot));
    }
    report_duplicate_addresses(inspector.snapshot, report);
}

/// Reports the nodes whose address is also a member's. Workers at different sites may well have the same one.
fn report_duplicate_addresses(snapshot: &Snapshot, report: &mut Report) {
    let mut by_address: BTreeMap<IpAddr, Vec<&Object>> = BTreeMap::new();
    for stored in snapshot.nodes() {
        let node = stored.object.unparsed();
        // DHCP may have passed on the address of a machine that is off.
        if node.as_node().is_ready()
            && let Some(Ok(address)) = node.as_node().status().internal_ips().next().map(str::parse::<IpAddr>)
            && !address.is_loopback()
        {
            by_address.entry(address).or_default().push(&stored.object);
        }
    }
    for (address, nodes) in by_address.iter().filter(|(_, nodes)| nodes.len() > 1) {
        let Some(member) = nodes.iter().find(|node| node_role::role(node) == NodeRole::Member) else { continue };
        for node in nodes.iter().filter(|node| node.name() != member.name()) {
            let cause = format!("its address {address} is also that of node {}", member.name());
            let hint = "give each machine an address of its own, or name the right one with --advertise";
            // The node's [address](nodes.md#the-nodes-address) is also the address of a member.
            // Manual: problems/nodes
            report.add(node, [Finding::warning("DuplicateAddress", cause).hint(hint)]);
        }
    }
}

/// Finds a host port that the userspace proxy of a relaying node cannot serve.
fn check_sctp_host_ports(node: &Object, snapshot: &Snapshot) -> Option<Finding> {
    if !node.is_true("PodNetworkRelayed") {
        return None;
    }
    let port = host_ports(snapshot, node.name()).into_iter().find(|port| port.protocol == Protocol::Sctp)?;
    let pod = format!("{}/{}", port.namespace, port.endpoint.endpoint.pod);
    let cause = format!("it uses the userspace proxy, which cannot forward host port {}/SCTP of pod {pod}", port.port);
    // A pod has an SCTP port, which its node cannot serve in [relay mode](network.md#relay-mode).
    // Manual: problems/nodes
    Some(Finding::error("SctpUnavailable", cause).hint("move the pod to another node, or give it `hostNetwork`"))
}

fn check(node: &Object) -> Vec<Finding> {
    let status = node.as_node().status();
    let Some(ready) = status.condition("Ready") else {
        // The node is unreachable, or reports that it is not ready.
        // Manual: problems/nodes; grace: {SHORT_GRACE:seconds} if the node is reachable, or {START_GRACE:seconds} for a
        // new node
        let finding = Finding::error("NodeNotReady", "it has not reported its status yet");
        return vec![finding.since(node.creation_time(), START_GRACE)];
    };
    if ready.status() == Some("Unknown") {
        // Its other conditions are as old as its last heartbeat.
        let finding = Finding::error("NodeNotReady", format!("it is unreachable: {}", message(ready)));
        let hint =
            "check the machine's power and network, and run `quorate status` there: its daemon may wait for its disk";
        return vec![finding.hint(hint).since(changed(ready), 0)];
    }
    let mut findings = Vec::new();
    let mut is_explained = false;
    for fault in NodeFault::of_machine() {
        let Some(condition) = fault.condition(node) else { continue };
        is_explained |= fault.prevents_readiness();
        let finding = if fault.prevents_readiness() || NodeFault::DISCOURAGING.contains(&fault) {
            Finding::error(fault.condition_type(), message(condition))
        } else {
            Finding::warning(fault.condition_type(), message(condition))
        };
        findings.push(finding.hint(fault.hint()).since(changed(condition), 0));
    }
    if !ready.is_true() && !is_explained {
        let finding = Finding::error("NodeNotReady", format!("it is not ready: {}", message(ready)));
        findings.push(finding.hint(format!("run `{}`", explain_command(node))).since(changed(ready), SHORT_GRACE));
    }
    for pressure in PRESSURE_CONDITIONS {
        if let Some(condition) = status.condition(pressure).filter(|found| found.is_true()) {
            findings.push(Finding::warning(pressure, message(condition)).since(changed(condition), 0));
        }
    }
    if let Some(condition) = status.condition(DEVICES_WITHHELD)
        && condition.reason() == Some(DEVICE_PLUGIN_FAULT)
    {
        // Plugins are briefly absent whenever they or the daemon restart.
        let finding = Finding::warning(DEVICE_PLUGIN_FAULT, message(condition));
        findings
            .push(finding.hint("check the device plugin's pod on this node").since(changed(condition), START_GRACE));
    }
    findings
}
