//! Service sync: derives endpoints, policies and DNS records from the cluster's state, and passes
//! them to this node's data plane and DNS server.
//!
//! Invariant: both see states in store order, and unchanged data is not published again.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    mem,
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
    sync::Arc,
    time::Duration,
};

use futures_util::future::{BoxFuture, OptionFuture};
use quorate_backstop::resumed;
use quorate_dns::{PodAddresses, Responder, Settings, Sources, Zone};
use quorate_membership::{local_addresses, node_info::node_info};
use quorate_network::{DataPlane, Desired, ListenAddr, NodeInfo};
use quorate_objects::{
    backstop::{self, Component},
    kinds::{Kind, NETWORKPOLICIES, NODES, PODS, REPLICATEDVOLUMES, SERVICES},
    node_fault::NodeFault,
    snapshot::{DependencyTracker, Difference, Snapshot, Stored},
    unserved::{self, TakenPort},
};
use quorate_offload::offload;
use quorate_proto::{
    clock::{Clock, Instant},
    kv::{key::Key, txn::Revision},
    limits::duty_cycle::DutyCycle,
};
use quorate_routing::{
    address_conflict::cluster_address,
    cluster_dns::{DNS_NAMESPACE, with_cluster_dns},
    dns_client::DnsClient,
    endpoints::{self, Endpoints, PortEndpoints, ServiceEndpoints, UnreachableNodes, has_builtin_ingress},
    network_policy::PolicyTable,
    network_settings::NetworkSettings,
};
use quorate_self_test::SelfTest;
use quorate_state::{enforced::Enforced, faults::NodeFaults};
use quorate_storage::replicated_volume::ReplicatedVolume;
use quorate_task::{Closed, Next, Pass, PassResult, Task};
use tokio::{sync::watch, time::sleep};

use crate::cache::local_overlay::LocalOverlay;

/// Interval between checks of the host's addresses and listeners. It is short because
/// clients wait for an address that a tool such as `keepalived` moves here.
const HOST_POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Maximum pause between passes under churn. It is short because clients are routed to stale
/// endpoints meanwhile.
const MAX_SYNC_DELAY: Duration = Duration::from_millis(40);

/// The sync task and its consumers.
pub(crate) struct ServiceSync {
    /// This node's name.
    pub node: String,
    /// The DNS responder. A node with simulated pods still serves DNS over QUIC.
    pub responder: Responder,
    /// The DNS zone settings.
    pub settings: Arc<Settings>,
    /// The address of cluster DNS.
    pub dns_address: Ipv4Addr,
    /// The data plane. `None` on a node with simulated pods.
    pub data_plane: Option<DataPlane>,
    /// The reason, if any, why the node's rules or routes are out of date. `None` on a node with
    /// simulated pods.
    pub network_failure: Option<watch::Receiver<Option<String>>>,
    /// The ports that the Ingress controller cannot bind.
    pub blocked_ingress_ports: watch::Receiver<BTreeSet<u16>>,
    /// Reports the host requirements that the data plane cannot repair.
    pub faults: NodeFaults,
    /// Reports the revision through which everything has been published.
    pub routed: watch::Sender<Revision>,
    /// Reports the state whose policies are enforced, and the pods that DNS knows.
    pub enforced: watch::Sender<Enforced>,
    /// Learns of changes to the host.
    pub self_test: SelfTest,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The nodes that this one cannot reach, while no leader judges them.
    pub disconnected: watch::Receiver<BTreeSet<String>>,
}

/// The data to publish, updated incrementally.
#[derive(Default)]
struct DerivedState {
    snapshot: Arc<Snapshot>,
    endpoints: Endpoints,
    pods: PodAddresses,
    /// The address of each local pod, by UID.
    local_pods: BTreeMap<String, Ipv4Addr>,
    /// The local pods that list networks or have their own DNS servers.
    dns_clients: BTreeMap<Key, DnsClient>,
    /// Tracks the reads of the policy table, which is its only task.
    policy_tracker: Option<DependencyTracker<()>>,
    desired: Desired,
    zone: Option<Arc<Zone>>,
    unreachable: UnreachableNodes,
    /// The Services before `unreachable` is applied.
    stored_services: Arc<[Arc<ServiceEndpoints>]>,
    /// The listener for the Services that publish cluster DNS. `None` on a node with simulated pods.
    published_dns: Option<SocketAddrV4>,
}

struct SyncTask {
    sync: ServiceSync,
    state: LocalOverlay,
    known: Option<BoxFuture<'static, bool>>,
    derived: DerivedState,
    duty: DutyCycle,
    resume_at: Instant,
    /// When to compare the machine with what the data plane has installed.
    poll_at: Instant,
    /// Whether the next pass must publish, even if the snapshot is the same.
    must_publish: bool,
    /// Whether the data plane has installed its last plan.
    is_applied: bool,
    /// Stays set while safe mode pauses the zone.
    is_zone_outdated: bool,
}

impl Task for SyncTask {
    async fn start(&mut self) -> Next {
        if OptionFuture::from(self.known.take()).await != Some(true) {
            return Next::Done;
        }
        resumed(Component::Services).await;
        Next::Now
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        let sync = &mut self.sync;
        sleep(self.resume_at.since(sync.clock.now())).await;
        tokio::select! {
            is_open = self.state.changed() => if !is_open { return Err(Closed) },
            Ok(()) = sync.blocked_ingress_ports.changed() => {}
            Ok(()) = sync.disconnected.changed() => {}
            () = resumed(Component::DnsZone), if self.is_zone_outdated => {}
            () = host_changed(sync.data_plane.as_mut()) => {
                self.poll_at = sync.clock.now();
                sync.self_test.note_host_change();
            }
        }
        Ok(())
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let Self { sync, derived, .. } = self;
        let mut has_drifted = false;
        if let Some(data_plane) = sync.data_plane.as_mut().filter(|_| sync.clock.now() >= self.poll_at) {
            has_drifted = data_plane.detect_drift() | refresh_addresses(&mut derived.desired.addresses);
            self.poll_at = sync.clock.now() + HOST_POLL_INTERVAL;
        }
        self.must_publish |= derived.set_disconnected(sync.disconnected.borrow_and_update().clone(), &sync.node);
        let blocked_ports = sync.blocked_ingress_ports.borrow_and_update().clone();
        has_drifted |= replace(&mut derived.desired.blocked_ingress_ports, blocked_ports);
        let begun = sync.clock.now();
        let derive = || {
            let has_changed =
                derived.update(self.state.latest(), &sync.node, sync.dns_address) | mem::take(&mut self.must_publish);
            sync.responder.configure(&NetworkSettings::read(&derived.snapshot));
            if has_changed || self.is_zone_outdated {
                let published = backstop::run_pass(Component::DnsZone, || sync.publish_zone(derived));
                self.is_zone_outdated = published.is_none();
            }
            sync.data_plane.as_mut().filter(|_| has_changed || has_drifted).map(|plane| plane.plan(&derived.desired))
        };
        let plan = offload(|| backstop::run_pass(Component::Services, derive)).flatten();
        self.resume_at = self.duty.record_work(begun, sync.clock.now());
        if let Some((data_plane, plan)) = sync.data_plane.as_mut().zip(plan) {
            self.is_applied = data_plane.apply(&derived.desired, plan).await;
        }
        let revision = derived.snapshot.revision();
        sync.enforced.send_modify(|enforced| {
            let clients = derived.dns_clients.values();
            enforced.dns_clients = clients.map(|client| (client.uid.clone(), client.address)).collect();
            enforced.services = Some(Arc::clone(&derived.desired.services));
            if self.is_applied {
                enforced.revision = revision;
                enforced.pods.clone_from(&derived.local_pods);
                enforced.replication_peers.clone_from(&derived.desired.replication_peers);
            }
        });
        sync.routed.send_replace(revision);
        if let Some(faults) = sync.data_plane.as_ref().map(DataPlane::host_faults) {
            sync.faults.set(NodeFault::HostUnfit, faults.unfit);
            sync.faults.set(NodeFault::HostDegraded, faults.degraded);
        }
        if let Some(taken) = sync.data_plane.as_ref().map(DataPlane::taken_ports) {
            sync.faults.set(NodeFault::PortsTaken, unserved::encode(askers_of(&taken, &derived.desired)));
        }
        if let Some(because) = sync.network_failure.as_ref().and_then(|failure| failure.borrow().clone()) {
            pass.failed(format!("failed to update the pod network: {because}"));
        }
        Ok(Next::by(sync.data_plane.as_ref().map(|_| self.poll_at), sync.clock.now()))
    }
}

impl ServiceSync {
    /// Returns the task that publishes the data derived from each new state. It starts only once `known`
    /// reports that the cluster knows this node, because earlier negative responses could be wrong.
    pub(crate) fn into_task(self, state: LocalOverlay, known: BoxFuture<'static, bool>) -> impl Task {
        let now = self.clock.now();
        let published_dns =
            self.responder.published_address().map(|address| SocketAddrV4::new(self.dns_address, address.port()));
        SyncTask {
            sync: self,
            state,
            known: Some(known),
            derived: DerivedState { published_dns, ..DerivedState::default() },
            duty: DutyCycle::with_max_delay(MAX_SYNC_DELAY),
            resume_at: now,
            poll_at: now,
            must_publish: true,
            is_applied: false,
            is_zone_outdated: false,
        }
    }

    fn publish_zone(&self, derived: &mut DerivedState) {
        let nodes: Vec<_> = derived
            .desired
            .nodes
            .iter()
            .flat_map(|node| node.addresses.iter().map(|ip| (node.name.as_str(), *ip)))
            .collect();
        let policies = &derived.desired.policies;
        let clients: Vec<_> = derived.dns_clients.values().map(|client| client.restricted_by(policies)).collect();
        let sources = Sources {
            services: &derived.desired.services,
            pods: derived.pods.clone(),
            nodes: &nodes,
            clients: &clients,
            objects: Some(&derived.snapshot),
        };
        let revision = derived.snapshot.revision().0;
        let zone = match &derived.zone {
            Some(previous) => previous.rebuild(&sources, revision),
            None => Zone::build(&self.settings, &sources, revision),
        };
        self.responder.publish(Arc::clone(derived.zone.insert(Arc::new(zone))));
    }
}

/// Returns the Services and pods that outside clients do not reach, because host processes have their ports.
fn askers_of(taken: &[ListenAddr], desired: &Desired) -> BTreeSet<TakenPort> {
    let mut askers = BTreeSet::new();
    for ListenAddr { protocol, address } in taken {
        let mut add = |namespace: &str, kind: &Kind, name: &str| {
            let (namespace, kind, name) = (namespace.to_owned(), kind.kind.to_string(), name.to_owned());
            askers.insert(TakenPort { namespace, kind, name, port: address.port() });
        };
        let is_public = !address.ip().is_loopback();
        for mapping in &desired.host_ports {
            let is_on_address = mapping.address.map_or(is_public, |own| own == address.ip());
            if is_on_address && mapping.protocol == *protocol && mapping.port == address.port() {
                add(&mapping.namespace, &PODS, &mapping.endpoint.endpoint.pod);
            }
        }
        for service in desired.services.iter().filter(|_| is_public) {
            // Its clients use the floating address, where the kernel serves the port.
            let is_floating = !service.load_balancer.floating_addresses.is_empty();
            let asks = |port: &PortEndpoints| {
                let is_on_nodes = port.on_nodes && !is_floating && port.port == address.port();
                port.protocol == *protocol && (is_on_nodes || port.node_port == Some(address.port()))
            };
            if service.ports.iter().any(asks) {
                add(&service.namespace, &SERVICES, &service.name);
            }
        }
    }
    askers
}

/// Waits until another program may have changed what the data plane needs from the host.
async fn host_changed(data_plane: Option<&mut DataPlane>) {
    match data_plane {
        Some(data_plane) => data_plane.host_changed().await,
        None => pending().await,
    }
}

/// Updates the list of this machine's addresses, and returns whether it has changed.
fn refresh_addresses(addresses: &mut Vec<IpAddr>) -> bool {
    let current = Vec::from_iter(local_addresses::local());
    // Loopback always exists, so an empty list means that the query failed, for example at the open
    // file limit.
    !current.is_empty() && replace(addresses, current)
}

/// Updates the settings for floating addresses, and returns whether they have changed.
fn update_floating(desired: &mut Desired, snapshot: &Snapshot) -> bool {
    let settings = NetworkSettings::read(snapshot);
    let usable = cluster_address(snapshot).and_then(Result::ok);
    let has_ingress = usable.is_some() && has_builtin_ingress(snapshot);
    let ingress_ports = if has_ingress { settings.ingress_ports().to_vec() } else { Vec::new() };
    let mut ranges = settings.address_pool.clone();
    ranges.extend(settings.cluster_address.map(|address| address..=address));
    replace(&mut desired.cluster_address, usable)
        | replace(&mut desired.ingress_ports, ingress_ports)
        | replace(&mut desired.floating_ranges, ranges)
}

/// Returns the other nodes that have a copy of a volume of which `node` has one, or has yet to delete one.
fn replication_peers(snapshot: &Snapshot, node: &str) -> BTreeSet<String> {
    let volumes = ReplicatedVolume::readable(snapshot).filter(|(_, volume)| volume.involves(node));
    let replicas = volumes.flat_map(|(_, volume)| volume.record.replicas);
    replicas.map(|replica| replica.node).filter(|peer| peer != node).collect()
}

/// Stores a value, and returns whether it differs from the previous one.
fn replace<T: PartialEq>(slot: &mut T, value: T) -> bool {
    mem::replace(slot, value) != *slot
}

/// Updates one of the nodes, which are sorted by name. Returns whether it has changed.
fn update_node(nodes: &mut Vec<NodeInfo>, name: &str, info: Option<NodeInfo>) -> bool {
    match (nodes.binary_search_by(|node| node.name.as_str().cmp(name)), info) {
        (Ok(index), Some(info)) => return replace(&mut nodes[index], info),
        (Ok(index), None) => drop(nodes.remove(index)),
        (Err(index), Some(info)) => nodes.insert(index, info),
        (Err(_), None) => return false,
    }
    true
}

impl DerivedState {
    /// Updates to a newer snapshot, and returns whether anything that is published has changed.
    fn update(&mut self, snapshot: Arc<Snapshot>, node: &str, dns: Ipv4Addr) -> bool {
        if Arc::ptr_eq(&snapshot, &self.snapshot) {
            return false;
        }
        let services = self.endpoints.apply_changes(&snapshot);
        let mut have_endpoints_changed = !Arc::ptr_eq(&services, &self.stored_services);
        let mut changed = false;
        let mut has_replication_changed = false;
        for Difference { key, before, after } in snapshot.changes_since(&self.snapshot) {
            has_replication_changed |= REPLICATEDVOLUMES.matches_key(key);
            // A Service without pods can begin to select cluster DNS while its endpoints stay the same.
            have_endpoints_changed |= SERVICES.matches_key(key) && key.namespace() == Some(DNS_NAMESPACE);
            if NODES.matches_key(key) {
                // Read a copy, so that the snapshot does not keep the parsed form of every node.
                let info = after.and_then(|node| node_info(&node.object.unparsed()));
                changed |= update_node(&mut self.desired.nodes, key.name(), info);
                let is_lost = after.is_some_and(|node| node.object.as_node().ready_status() == Some("Unknown"));
                have_endpoints_changed |= if is_lost && key.name() != node {
                    self.unreachable.lost.insert(key.name().to_owned())
                } else {
                    self.unreachable.lost.remove(key.name())
                };
            } else if PODS.matches_key(key) {
                let address =
                    |pod: &Arc<Stored>| pod.object.as_pod().ip().filter(|_| !pod.object.as_pod().is_finished());
                let (namespace, old, new) =
                    (key.namespace().unwrap_or_default(), before.and_then(address), after.and_then(address));
                if old != new {
                    old.into_iter().for_each(|address| self.pods.remove(namespace, address));
                    new.into_iter().for_each(|address| self.pods.insert(namespace, address));
                    changed = true;
                }
                let local = after.filter(|pod| pod.object.as_pod().node_name() == Some(node));
                let client = local.zip(new).and_then(|(pod, address)| DnsClient::of(&pod.object.unparsed(), address));
                changed |= self.dns_clients.remove(key) != client;
                self.dns_clients.extend(client.map(|client| (key.clone(), client)));
            }
        }
        let running =
            snapshot.pods_on_node(node).map(|stored| &stored.object).filter(|pod| !pod.as_pod().is_finished());
        self.local_pods = running.filter_map(|pod| Some((pod.uid().to_owned(), pod.as_pod().ip()?))).collect();
        changed |= self.update_policies(&snapshot, node, dns);
        let desired = &mut self.desired;
        changed |= replace(&mut desired.local_pods, self.local_pods.values().copied().collect());
        changed |= replace(&mut desired.host_ports, endpoints::host_ports(&snapshot, node));
        changed |= update_floating(desired, &snapshot);
        if has_replication_changed {
            changed |= replace(&mut desired.replication_peers, replication_peers(&snapshot, node));
        }
        (self.stored_services, self.snapshot) = (services, snapshot);
        if have_endpoints_changed {
            self.localize_services(node);
        }
        changed || have_endpoints_changed
    }

    /// Derives the endpoints that this node uses from those that are the same on all nodes.
    fn localize_services(&mut self, node: &str) {
        let reachable = self.unreachable.leave_out(&self.stored_services);
        self.desired.services = match self.published_dns {
            Some(listener) => with_cluster_dns(reachable, &self.snapshot, node, listener),
            None => reachable,
        };
    }

    /// Returns whether the set has changed.
    fn set_disconnected(&mut self, nodes: BTreeSet<String>, node: &str) -> bool {
        let has_changed = replace(&mut self.unreachable.disconnected, nodes);
        if has_changed {
            self.localize_services(node);
        }
        has_changed
    }

    /// Evaluates the policies of local pods again if anything that they read has changed. Returns
    /// whether the result differs.
    fn update_policies(&mut self, snapshot: &Snapshot, node: &str, dns: Ipv4Addr) -> bool {
        if snapshot.list(&NETWORKPOLICIES).next().is_none() {
            return self.policy_tracker.take().is_some() && replace(&mut self.desired.policies, Arc::default());
        }
        let is_first = self.policy_tracker.is_none();
        let tracker = self.policy_tracker.get_or_insert_default();
        if tracker.advance(snapshot, |_| {}).is_empty() && !is_first {
            return false;
        }
        let table = tracker
            .run(&(), |objects| PolicyTable::build(objects, objects.pods_on_node(node).map(|pod| &pod.object), dns));
        replace(&mut self.desired.policies, Arc::new(table))
    }
}

#[cfg(test)]
mod tests {
    use quorate_membership::{node_info::POD_NETWORK_RELAYED, registration::provider_id};
    use quorate_network::Mode;
    use quorate_objects::object::Object;
    use quorate_proto::{
        ids::{ClusterId, NodeId},
        kv::txn::Txn,
    };
    use quorate_storage::replicated_volume::{
        Slot,
        record::{Record, Replica},
    };
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn replication_peers_are_those_of_this_nodes_copies() {
        let (mut snapshot, mut derived) = (Snapshot::default(), DerivedState::default());
        let mut keys = Vec::new();
        for (slot, first, second) in [(0_u16, "n1", "n2"), (1, "n2", "n3")] {
            let record = Record::new(Replica::new(first, 1), Replica::new(second, 2), 0).unwrap();
            let slot = Slot::try_from(slot).unwrap();
            let volume = ReplicatedVolume { slot, volume: format!("pv-{slot}"), record, reports: BTreeMap::new() };
            snapshot.commit(&Txn::new().create(volume.key().unwrap(), volume.to_document())).unwrap();
            keys.push(volume.key().unwrap());
        }
        assert!(derived.update(Arc::new(snapshot.clone()), "n1", Ipv4Addr::LOCALHOST));
        assert_eq!(derived.desired.replication_peers, BTreeSet::from(["n2".to_owned()]));

        snapshot.commit(&Txn::new().delete(keys.remove(0))).unwrap();
        assert!(derived.update(Arc::new(snapshot), "n1", Ipv4Addr::LOCALHOST));
        assert!(derived.desired.replication_peers.is_empty());
    }

    #[test]
    fn desired_state_has_node_modes_and_local_running_pods() {
        let mut snapshot = Snapshot::default();
        let mut create = |kind: &Kind, object: Value| {
            let object = Object::from_value(object).unwrap();
            let key = kind.key(object.namespace(), object.name()).unwrap();
            snapshot.commit(&Txn::new().create(key, object.to_document())).unwrap();
        };
        for (number, relayed, reason) in [(1, "True", "Relay"), (2, "False", "Tunnel")] {
            let provider = provider_id(ClusterId(1), NodeId(number));
            let spec = json!({"podCIDR": format!("10.214.{number}.0/24"), "providerID": provider});
            let condition = json!({"type": POD_NETWORK_RELAYED, "status": relayed, "reason": reason});
            let status = json!({"conditions": [condition]});
            let metadata = json!({"name": format!("n{number}")});
            create(
                &NODES,
                json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": spec, "status": status}),
            );
        }
        let pods = [
            ("db-0", "n2", "Running", "10.214.2.2"),
            ("done", "n2", "Succeeded", "10.214.2.3"),
            ("db-1", "n1", "Running", "10.214.1.2"),
        ];
        let annotations = json!({"quorate.dev/container-options": r#"{"dnsServers": ["127.0.0.1"]}"#});
        for (name, node, phase, address) in pods {
            let metadata = json!({"name": name, "namespace": "shop", "uid": name, "annotations": annotations});
            let (spec, status) = (json!({"nodeName": node}), json!({"phase": phase, "podIP": address}));
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec, "status": status});
            create(&PODS, pod);
        }
        let mut derived = DerivedState::default();
        assert!(derived.update(Arc::new(snapshot.clone()), "n2", Ipv4Addr::LOCALHOST));
        assert!(derived.desired.nodes.iter().map(|node| node.mode).eq([Mode::Relay, Mode::Tunnel]));
        assert_eq!(derived.desired.local_pods, BTreeSet::from([Ipv4Addr::new(10, 214, 2, 2)]));
        let servers: Vec<_> = derived.dns_clients.values().map(|client| client.servers[0].to_string()).collect();
        assert_eq!(servers, ["10.214.2.2:53"]);
        assert!(!derived.update(Arc::new(snapshot), "n2", Ipv4Addr::LOCALHOST));
    }
}
