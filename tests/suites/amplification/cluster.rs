//! A cluster in memory, whose consumers run one after the other on the calling thread.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::Ipv4Addr,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use quorate_apiserver::ApiSettings;
use quorate_control::{
    ClusterState, ControllerManager, ReadinessTracker, Recommendations, ReconcileContext, Scheduler, Settings,
};
use quorate_dns::{Sources, Zone};
use quorate_ingress::{Certificate, ClientVerifier, Io, SelectCertificate, Tls, TlsSession};
use quorate_objects::{
    kinds::{INGRESSES, Kind, NODES, PODS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::{Instant, Timestamp},
    ids::{ClusterId, NodeId},
    kv::txn::{Document, Txn},
    random::Random as _,
    rpc::write::{WriteOperation, WriteRequest},
    testing::SeededRandom,
};
use quorate_routing::{endpoints::Endpoints, ingress::builtin_class, network_policy::PolicyTable};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::{
    agent,
    meter::{Consumer, Meter},
};

pub(crate) const CLUSTER: ClusterId = ClusterId(1);
pub(crate) const DNS: Ipv4Addr = Ipv4Addr::new(10, 213, 0, 10);

/// The node on which new pods run.
pub(crate) const NODE: &str = "n1";

/// The node whose pods run from the start, for Services and policies to select.
const BUSY_NODE: &str = "n2";
const RUNNING_PODS: u8 = 20;

/// The passes of the controllers and the scheduler, which take a CronJob as far as a bound pod.
const PASSES: usize = 3;

#[derive(Clone)]
pub(crate) struct Cluster {
    snapshot: Snapshot,
    /// The state before the case.
    initial: Snapshot,
}

pub(crate) fn document(value: &Value) -> Document {
    Document(value.to_string().into())
}

/// Returns the wall time, some seconds after the objects were created.
fn wall(seconds: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + seconds).unwrap()
}

impl Cluster {
    /// Returns a cluster with two nodes, some pods, and the objects that the controllers create by themselves.
    pub(crate) fn new() -> Self {
        let mut cluster = Self { snapshot: Snapshot::default(), initial: Snapshot::default() };
        cluster.put(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "lab"}}));
        cluster.put(builtin_class());
        for (number, name, capacity) in [(1, NODE, 2), (2, BUSY_NODE, RUNNING_PODS)] {
            let provider = format!("quorate://{CLUSTER}/{}", NodeId(number));
            cluster.put(json!({
                "apiVersion": "v1", "kind": "Node",
                "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
                "spec": {"providerID": provider, "podCIDR": format!("10.214.{number}.0/24")},
                "status": {
                    "allocatable": {"cpu": "4", "memory": "8Gi", "pods": capacity.to_string()},
                    "conditions": [{"type": "Ready", "status": "True"}],
                    "nodeInfo": {"kubeletVersion": concat!("v", env!("CARGO_PKG_VERSION"))},
                },
            }));
        }
        for number in 1..=RUNNING_PODS {
            let container = json!({"name": "web", "image": "web:1", "ports": [{"name": "p0", "containerPort": 80}]});
            cluster.put(json!({
                "apiVersion": "v1", "kind": "Pod",
                "metadata": {"name": format!("running-{number}"), "namespace": "lab", "labels": {"app": "web"}},
                "spec": {"nodeName": BUSY_NODE, "containers": [container]},
                "status": {
                    "phase": "Running", "podIP": format!("10.214.2.{}", 2 * number),
                    "conditions": [{"type": "Ready", "status": "True"}],
                },
            }));
        }
        cluster.reconcile(10 * PASSES, &mut Meter::default());
        cluster.initial = cluster.snapshot.clone();
        cluster
    }

    /// Stores an object without the API. A pod goes to [`NODE`], and a Service gets an address.
    pub(crate) fn put(&mut self, mut manifest: Value) {
        manifest["metadata"]["uid"] = self.random().uid().into();
        let default = match manifest["kind"].as_str() {
            Some("Pod") => Some(("nodeName", NODE)),
            Some("Service") => Some(("clusterIP", "10.213.1.1")),
            _ => None,
        };
        if let Some((field, value)) = default.filter(|(field, _)| manifest["spec"][field].is_null()) {
            manifest["spec"][field] = value.into();
        }
        if manifest["kind"] == "NetworkPolicy" {
            manifest["spec"]["policyTypes"] = json!(["Ingress", "Egress"]);
        }
        let object = Object::from_value(manifest).unwrap();
        let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        self.snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
    }

    /// Creates objects through the API, up to the first that it refuses.
    pub(crate) fn create_all(&mut self, manifests: &[Value], meter: &mut Meter) -> Result<(), String> {
        let mut size = 0;
        for manifest in manifests {
            let body = document(manifest);
            size += body.0.len();
            // Only the cluster creates nodes.
            let is_node = manifest["kind"] == *NODES.kind;
            let operation = if is_node { WriteOperation::Apply(body) } else { WriteOperation::Create(body) };
            self.write(operation, size, meter)?;
        }
        Ok(())
    }

    pub(crate) fn write(&mut self, operation: WriteOperation, size: usize, meter: &mut Meter) -> Result<(), String> {
        let write = WriteRequest::new(self.random().request_id(), operation, false);
        let settings =
            ApiSettings { cluster: CLUSTER, service_range: (Ipv4Addr::new(10, 213, 0, 0), 16), build_id: "" };
        let plan = || quorate_apiserver::simulation::plan(&write, &self.snapshot, &settings, wall(0));
        let txn = meter.run(Consumer::Api, size, plan).map_err(|error| format!("{}: {}", error.what, error.because))?;
        self.snapshot.commit(&txn).unwrap();
        Ok(())
    }

    /// Runs all consumers other than the API. Returns the last pod status that the agent has reported.
    pub(crate) fn consume(&mut self, meter: &mut Meter) -> Option<String> {
        self.reconcile(PASSES, meter);
        let (snapshot, size) = (&self.snapshot, self.input_size());

        let services = meter.run(Consumer::Endpoints, size, || Endpoints::default().apply_changes(snapshot));
        let (service_range, pod_range) = ("10.213.0.0/16".parse().unwrap(), "10.214.0.0/16".parse().unwrap());
        let settings = quorate_dns::Settings::new("cluster.local", service_range, pod_range, DNS, NODE).unwrap();
        let sources = Sources { services: &services, ..Sources::default() };
        meter.run(Consumer::Dns, size, || Zone::build(&Arc::new(settings), &sources, 1));

        let pods = snapshot.list(&PODS).map(|stored| &stored.object);
        meter.run(Consumer::Policies, size, || PolicyTable::build(snapshot, pods, DNS));
        if snapshot.list(&INGRESSES).next().is_some() {
            meter.run(Consumer::Ingress, size, || quorate_ingress::simulation::build_table(snapshot, NODE, &NoTls));
        }
        meter.run(Consumer::Problems, size, || quorate_problems::find(snapshot, wall(3600)));
        snapshot.pods_on_node(NODE).next()?;
        meter.run(Consumer::Agent, size, || agent::run(snapshot))
    }

    /// Runs the controllers and the scheduler, and commits their decisions.
    fn reconcile(&mut self, passes: usize, meter: &mut Meter) {
        let (now, random) = (Instant(Duration::from_secs(1000)), self.random());
        // A CronJob has missed all the runs of this time.
        let context = ReconcileContext { now, wall: wall(3000), is_wall_confirmed: true, random: &random };
        let heartbeats: BTreeMap<String, Instant> = [NODE, BUSY_NODE].map(|node| (node.to_owned(), now)).into();
        let (mut controllers, mut scheduler) = (ControllerManager::default(), Scheduler::default());
        let mut ready = ReadinessTracker::default();
        for _ in 0..passes {
            let decision = meter.run(Consumer::Controllers, self.input_size(), || {
                ready.observe(&self.snapshot, now, context.wall);
                let state = ClusterState {
                    objects: &self.snapshot,
                    last_heartbeat: &heartbeats,
                    reconnected_at: &BTreeMap::new(),
                    stuck: &BTreeSet::new(),
                    leading_since: now,
                    previous_leader: None,
                    settings: &Settings::default(),
                    recommendations: &Recommendations::default(),
                    ready: &ready,
                    pod_denial: None,
                };
                controllers.enqueue(&state, &context);
                controllers.reconcile(&state, &context, |_| false).0
            });
            self.commit(&decision.operations);
            let bindings =
                meter.run(Consumer::Scheduler, self.input_size(), || scheduler.reconcile(&self.snapshot, &context));
            self.commit(&bindings.operations);
        }
    }

    fn commit(&mut self, transactions: &[Txn]) {
        for txn in transactions {
            // As in the store, a stale transaction has no effect.
            self.snapshot.commit(txn).ok();
        }
    }

    /// Returns the size of the case's objects, with those that the controllers have made of them. Such a
    /// copy has been charged to the pass that wrote it.
    fn input_size(&self) -> usize {
        let changed = self.snapshot.changes_since(&self.initial).filter_map(|difference| difference.after);
        changed.map(|stored| stored.object.to_document().0.len()).sum()
    }

    /// Returns a generator that differs from that of every earlier revision.
    fn random(&self) -> SeededRandom {
        SeededRandom::new(self.snapshot.revision().0)
    }
}

/// TLS without any valid certificate.
struct NoTls;

#[async_trait]
impl Tls for NoTls {
    fn load(&self, _: &[u8], _: &[u8]) -> io::Result<Certificate> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn load_client_verifier(&self, _: &[u8], _: Option<&[u8]>) -> io::Result<ClientVerifier> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn accept(&self, _: TcpStream, _: SelectCertificate<'_>) -> io::Result<(Box<dyn Io>, TlsSession)> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn connect_verified(&self, _: TcpStream, _: &str) -> io::Result<Box<dyn Io>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn connect(&self, _: TcpStream, _: &str, _: bool) -> io::Result<Box<dyn Io>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
