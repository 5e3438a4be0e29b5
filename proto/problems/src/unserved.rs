//! The ports and Ingress hosts that nodes have seen failing their clients, as problems of the objects behind them.

use quorate_objects::{
    diagnosis::Finding,
    kinds::{INGRESSES, PODS, SERVICES},
    node_fault::NodeFault,
    object::Object,
    snapshot::Snapshot,
    unserved::{FailingHost, FailingPort, Symptom, TakenPort},
};
use quorate_proto::clock::Timestamp;

use crate::report::Report;

pub(crate) fn report(snapshot: &Snapshot, report: &mut Report) {
    for stored in snapshot.nodes() {
        let node = stored.object.unparsed();
        if node.as_node().is_ready() {
            report_ports(&node, snapshot, report);
            report_hosts(&node, snapshot, report);
            report_taken_ports(&node, snapshot, report);
        }
    }
}

fn report_ports(node: &Object, snapshot: &Snapshot, report: &mut Report) {
    for FailingPort { namespace, pod, port, symptom, since } in FailingPort::reported_by(node) {
        let Some(stored) = snapshot.find(&PODS, Some(&namespace), &pod) else { continue };
        let pod = stored.object.as_pod();
        // A node speaks only for its own pods, and one that is not ready has a problem of its own.
        if pod.node_name() != Some(node.name()) || !pod.is_ready() {
            continue;
        }
        let place = format!("its TCP port {port} on {}", node.name());
        let mut finding = match symptom {
            // A [port of a ready pod](self-test.md#ports-of-pods) refuses connections.
            // Manual: problems/workloads; grace: 1 min
            Symptom::Refused => Finding::warning("PortNotListening", format!("nothing listens on {place}"))
                .hint(NodeFault::PortsNotListening.hint()),
            // A [port of a ready pod](self-test.md#ports-of-pods) does not answer its clients.
            // Manual: problems/workloads; grace: 1 min
            Symptom::Silent => Finding::warning("PortNotAnswering", format!("{place} accepts no connection"))
                .hint("the program may hang or be overloaded: read its logs, and restart it"),
            Symptom::OnlyLocal => Finding::warning(
                "PortNotAnswering",
                format!("{place} answers that node, but none of its clients"),
            )
            .hint(
                "check the node's firewall, and the routes and the firewall in the container; a restart resets those",
            ),
            Symptom::RouteLost => {
                // A ready pod has lost its default route.
                // Manual: problems/workloads; grace: 1 min
                Finding::warning("RouteLost", format!("it has lost its default route on {}", node.name()))
                    .hint("find the program in it that changes routes; a new pod gets them back")
            }
        };
        finding.scope.port = (symptom != Symptom::RouteLost).then_some(port);
        report.add(&stored.object, [dated(finding, since)]);
    }
}

fn report_hosts(node: &Object, snapshot: &Snapshot, report: &mut Report) {
    for FailingHost { namespace, ingress, host, since } in FailingHost::reported_by(node) {
        let Some(stored) = snapshot.find(&INGRESSES, Some(&namespace), &ingress) else { continue };
        let cause = format!("its requests through {} keep ending with a server error, or get no response", node.name());
        // On one node, at least a quarter of the [requests for a host](self-test.md#requests) of the Ingress fail. That
        // Node has the condition `IngressesFailing`.
        // Manual: problems/ingresses; grace: 1 min
        let mut finding = Finding::error("RequestsFailing", cause).hint(NodeFault::IngressesFailing.hint());
        finding.scope.host = Some(host).filter(|host| !host.is_empty());
        report.add(&stored.object, [dated(finding, since)]);
    }
}

fn report_taken_ports(node: &Object, snapshot: &Snapshot, report: &mut Report) {
    for TakenPort { namespace, kind, name, port } in TakenPort::reported_by(node) {
        let kind = if kind == PODS.kind { &PODS } else { &SERVICES };
        let Some(stored) = snapshot.find(kind, Some(&namespace), &name) else { continue };
        let cause = format!("a process of node {} has port {port}, and gets the connections to it", node.name());
        let mut finding = Finding::error("PortConflict", cause).hint(NodeFault::PortsTaken.hint());
        finding.scope.port = Some(port);
        report.add(&stored.object, [finding]);
    }
}

/// The node has already waited for the fault to last, so there is no further grace period.
fn dated(finding: Finding, since: Option<i64>) -> Finding {
    finding.continuing(since.and_then(|second| Timestamp::from_second(second).ok()))
}
