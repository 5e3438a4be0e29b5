//! Synthetic workload of a busy cluster: apps of various sizes, a third of them with placement
//! constraints.
//!
//! Invariant: the workload is deterministic, and the nodes have capacity for all pods.

use serde_json::{Value, json};

use crate::baseline::Capacity;

/// Pods per app.
const REPLICAS: usize = 50;
/// Apps per namespace.
const APPS_PER_NAMESPACE: usize = 20;

/// Images per node: the maximum that a node reports.
const IMAGES_PER_NODE: usize = 50;
/// Number of apps, counted from the first, whose image is present on a fifth of the nodes.
const COMMON_APPS: usize = 250;

/// The numbers of nodes and pods.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Workload {
    pub(crate) nodes: usize,
    pub(crate) pods: usize,
}

/// A pod's resource requests, in millicores and bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request {
    pub(crate) cpu: u64,
    pub(crate) memory: u64,
}

impl Workload {
    pub(crate) const fn new(nodes: usize, pods: usize) -> Self {
        Self { nodes, pods }
    }

    /// Returns a node's capacity. Half of the nodes are twice as large as the rest. The total is
    /// about 1.5 times the requests of all pods.
    fn capacity(&self, node: usize) -> Capacity {
        let pods = (self.pods as u64 / self.nodes as u64 + 1) * (1 + node as u64 % 2);
        Capacity { cpu: pods * 250, memory: pods * (400 << 20), pods: pods * 2 }
    }

    /// Returns the capacities of all nodes.
    pub(crate) fn capacities(&self) -> Vec<Capacity> {
        (0..self.nodes).map(|node| self.capacity(node)).collect()
    }

    /// Builds a node in one of three zones. Every fourth has an SSD, and every fiftieth is tainted
    /// for databases.
    pub(crate) fn node(&self, number: usize) -> Value {
        let name = format!("node-{number:04}");
        let capacity = self.capacity(number);
        let mut node = json!({
            "apiVersion": "v1", "kind": "Node",
            "metadata": {"name": name, "labels": {
                "kubernetes.io/hostname": name,
                "kubernetes.io/os": "linux",
                "topology.kubernetes.io/zone": format!("zone-{}", number % 3),
                "disk": if number.is_multiple_of(4) { "ssd" } else { "hdd" },
            }},
            "status": {
                "allocatable": {
                    "cpu": format!("{}m", capacity.cpu),
                    "memory": capacity.memory.to_string(),
                    "pods": capacity.pods.to_string(),
                },
                "conditions": [{"type": "Ready", "status": "True"}],
                "images": (0..IMAGES_PER_NODE).map(|image| json!({
                    "names": [image_of((number + image * 7) % COMMON_APPS)],
                    "sizeBytes": (800 - image * 10) << 20,
                })).collect::<Vec<_>>(),
            },
        });
        if number % 50 == 7 {
            node["spec"] = json!({"taints": [{"key": "dedicated", "value": "database", "effect": "NoSchedule"}]});
        }
        node
    }

    /// Returns a pod's resource requests.
    pub(crate) const fn request(&self, pod: usize) -> Request {
        let app = self.app(pod) as u64;
        Request { cpu: 50 + app % 5 * 50, memory: (64 + app % 7 * 64) << 20 }
    }

    /// Returns a pod's app. Pods arrive in batches of ten per app, as from a controller.
    const fn app(&self, pod: usize) -> usize {
        let apps = self.pods.div_ceil(REPLICAS);
        pod / 10 % apps
    }

    /// Builds a pod as a ReplicaSet controller would.
    pub(crate) fn pod(&self, number: usize) -> Value {
        let app = self.app(number);
        let (name, namespace) = (format!("app-{app}"), format!("team-{}", app / APPS_PER_NAMESPACE));
        let Request { cpu, memory } = self.request(number);
        let mut spec = json!({
            "containers": [{
                "name": "main",
                "image": image_of(app),
                "imagePullPolicy": "IfNotPresent",
                "env": [{"name": "LOG_LEVEL", "value": "info"}, {"name": "DATABASE", "value": "postgres://db.shop:5432"}],
                "ports": [{"name": "http", "containerPort": 8080, "protocol": "TCP"}],
                "resources": {"requests": {"cpu": format!("{cpu}m"), "memory": memory.to_string()}},
                "readinessProbe": {"httpGet": {"path": "/ready", "port": "http", "scheme": "HTTP"}, "periodSeconds": 10},
            }],
            "dnsPolicy": "ClusterFirst",
            "enableServiceLinks": true,
            "restartPolicy": "Always",
            "terminationGracePeriodSeconds": 30,
        });
        if let (Value::Object(spec), Value::Object(extra)) = (&mut spec, placement_constraints(app, &name)) {
            spec.extend(extra);
        }
        json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {
                "name": format!("{name}-7d9c5b8f4-{number:06}"),
                "namespace": namespace,
                "uid": format!("{number:032x}"),
                "creationTimestamp": "2027-01-15T08:00:00Z",
                "labels": {"app": name, "pod-template-hash": "7d9c5b8f4"},
                "ownerReferences": [{
                    "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": format!("{name}-7d9c5b8f4"),
                    "uid": format!("{app:032x}"), "controller": true, "blockOwnerDeletion": true,
                }],
            },
            "spec": spec,
            "status": {"phase": "Pending"},
        })
    }
}

fn image_of(app: usize) -> String {
    format!("registry.example.com/app-{app}:1.4.2")
}

/// Returns an app's placement constraints. One app in three has any.
fn placement_constraints(app: usize, name: &str) -> Value {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
    let own = json!({"matchLabels": {"app": name}});
    let spread = |label: &str, when: &str| json!({"maxSkew": 1, "topologyKey": label, "whenUnsatisfiable": when, "labelSelector": own});
    let ssd = json!({"matchExpressions": [{"key": "disk", "operator": "In", "values": ["ssd"]}]});
    let (host, zone) = ("kubernetes.io/hostname", "topology.kubernetes.io/zone");
    match app % 30 {
        0 | 1 => json!({"nodeSelector": {"disk": "ssd"}}),
        2..=4 => json!({"topologySpreadConstraints": [spread(zone, "DoNotSchedule")]}),
        5 => json!({"topologySpreadConstraints": [spread(zone, "ScheduleAnyway"), spread(host, "ScheduleAnyway")]}),
        6 => json!({"affinity": {"podAntiAffinity": {REQUIRED: [{"topologyKey": host, "labelSelector": own}]}}}),
        7 => json!({"affinity": {"podAntiAffinity": {PREFERRED: [
            {"weight": 100, "podAffinityTerm": {"topologyKey": host, "labelSelector": own}},
        ]}}}),
        8 => json!({"affinity": {"nodeAffinity": {PREFERRED: [{"weight": 10, "preference": ssd}]}}}),
        9 => json!({"tolerations": [{"key": "dedicated", "operator": "Exists"}]}),
        _ => json!({}),
    }
}
