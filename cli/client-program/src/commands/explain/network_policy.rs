//! NetworkPolicy diagnosis: the policies that isolate a pod or Service, and those that block a
//! client.
//!
//! The diagnosis evaluates the same [`PolicyTable`] that the nodes enforce. It sends no packets.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use quorate_client::output::object_name;
use quorate_objects::{
    accessors::Container,
    kinds::{PODS, SERVICES},
    object::Object,
    ports::{Protocol, protocol},
    snapshot::Snapshot,
};
use quorate_routing::{
    endpoints::{self, Endpoint},
    network_policy::{Connection, Direction, PolicyTable},
};

use super::context::Explanation;

/// The pods that serve each port, with the port number in each. `None` stands for all ports.
type Ports<'a> = BTreeMap<Option<(u16, Protocol)>, Vec<(&'a Object, u16)>>;

/// Appends the policies that isolate `server`, or with `client` the verdict for each port. Appends
/// nothing unless `server` is a pod or a Service.
pub(super) fn explain(objects: &Snapshot, server: &Object, client: Option<&Object>, explanation: &mut Explanation) {
    let (pods, mut ports) = match server.kind() {
        kind if kind == PODS.kind => (vec![server], pod_ports(server)),
        kind if kind == SERVICES.kind => service_ports(objects, server),
        _ => return,
    };
    // No diagnosed connection goes to cluster DNS, so its address is irrelevant.
    let table = PolicyTable::build(objects, pods.iter().copied().chain(client), Ipv4Addr::UNSPECIFIED);
    let Some(client) = client else { return explain_isolation(&table, server, explanation) };
    let from = format!("from pod {}/{}", client.namespace().unwrap_or_default(), client.name());
    let Some(source) = client.as_pod().ip() else { return explanation.line(1, &format!("{from}: it has no address")) };
    if ports.is_empty() {
        // Without declared ports, check those that the rules name.
        let rules = table.0.values().flat_map(|isolation| &isolation.rules);
        let named = rules.filter_map(|rule| rule.ports.as_ref()).map(|(transport, range)| (*range.start(), *transport));
        for port in named.map(|(port, transport)| Some((port.max(1), transport))).chain([None]) {
            ports.insert(port, pods.iter().map(|pod| (*pod, port.map_or(0, |(number, _)| number))).collect());
        }
        if ports.len() > 1 {
            ports.remove(&None);
        }
    }
    for (port, backends) in ports {
        let transport = port.map_or(Protocol::Tcp, |(_, transport)| transport);
        let mut verdicts = BTreeMap::<String, usize>::new();
        for (pod, port) in backends {
            let Some(destination) = pod.as_pod().ip() else { continue };
            let blocker = table.blocker(Connection {
                source: source.into(),
                destination: destination.into(),
                transport,
                port,
                is_to_host_port: false,
            });
            // Policies admit the processes of every node.
            let verdict = blocker.filter(|_| !client.as_pod().spec().host_network()).map_or_else(
                || "allowed".to_owned(),
                |(direction, isolation)| format!("blocked on {}", describe(direction, &isolation.policies)),
            );
            *verdicts.entry(verdict).or_default() += 1;
        }
        let to = port.map_or_else(|| "any port".to_owned(), |(port, _)| format!("port {port}/{}", name_of(transport)));
        if verdicts.is_empty() {
            explanation.line(1, &format!("{from} to {to}: no pod has an address"));
        }
        let total: usize = verdicts.values().sum();
        for (verdict, count) in verdicts {
            let share = if count < total { format!(" for {count} of {total} pods") } else { String::new() };
            explanation.line(1, &format!("{from} to {to}: {verdict}{share}"));
        }
    }
}

fn explain_isolation(table: &PolicyTable, server: &Object, explanation: &mut Explanation) {
    let mut policies = BTreeMap::<Direction, BTreeSet<&String>>::new();
    for ((_, direction), isolation) in &table.0 {
        policies.entry(*direction).or_default().extend(&isolation.policies);
    }
    if !policies.is_empty() {
        let directions: Vec<_> = policies.into_iter().map(|(direction, names)| describe(direction, names)).collect();
        let command = format!("quorate explain why {} --from POD", object_name(server));
        explanation.line(1, &format!("isolated on {}; see: {command}", directions.join(" and on ")));
    }
}

/// Formats a direction with its policies, as in `ingress by NetworkPolicy shop/deny`.
fn describe<'a>(direction: Direction, policies: impl IntoIterator<Item = &'a String>) -> String {
    let direction = match direction {
        Direction::Ingress => "ingress",
        Direction::Egress => "egress",
    };
    let names: Vec<&str> = policies.into_iter().map(String::as_str).collect();
    let kind = if names.len() == 1 { "NetworkPolicy" } else { "NetworkPolicies" };
    format!("{direction} by {kind} {}", names.join(", "))
}

const fn name_of(transport: Protocol) -> &'static str {
    match transport {
        Protocol::Tcp => "TCP",
        Protocol::Udp => "UDP",
        Protocol::Sctp => "SCTP",
    }
}

fn pod_ports(pod: &Object) -> Ports<'_> {
    let spec = pod.as_pod().spec();
    let sidecars = spec.init_containers().filter(|init| init.restart_policy().is_some());
    let ports = spec.containers().chain(sidecars).flat_map(Container::ports).filter_map(|port| {
        let number = u16::try_from(port.container_port()?).ok()?;
        Some((Some((number, protocol(port.protocol())?)), vec![(pod, number)]))
    });
    ports.collect()
}

/// Returns the pods and ports of a Service.
fn service_ports<'a>(objects: &'a Snapshot, service: &Object) -> (Vec<&'a Object>, Ports<'a>) {
    let all = endpoints::derive(objects);
    let found = all.iter().find(|found| found.name == service.name() && Some(&*found.namespace) == service.namespace());
    let Some(found) = found else { return Default::default() };
    let pod = |endpoint: &Endpoint| Some(&objects.find(&PODS, service.namespace(), &endpoint.pod)?.object);
    let ports = found.ports.iter().map(|port| {
        let backends = port.endpoints.iter().filter_map(|target| Some((pod(&target.endpoint)?, target.port)));
        (Some((port.port, port.protocol)), backends.collect())
    });
    (found.pods.iter().filter_map(pod).collect(), ports.collect())
}
