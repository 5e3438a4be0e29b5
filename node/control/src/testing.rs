//! In-memory cluster for controller tests.
//!
//! Commits decisions as the store does. Its simulated agents start every pod immediately and
//! successfully.
//!
//! Invariant: no commit overcommits the memory of a node.

pub(crate) mod replication;
pub(crate) mod storage;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_objects::{
    kinds::{DEPLOYMENTS, JOBS, Kind, NODES, PODS},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_policy::workload::job::generate_selector;
use quorate_proto::{
    clock::{Instant, Timestamp, rfc3339},
    kv::{
        key::Key,
        txn::{MAX_OPERATIONS, MAX_TXN, Revision, Txn, Write},
    },
    random::Random,
    testing::SeededRandom,
};
use serde_json::{Value, json};

use crate::{
    controller_manager::ControllerManager,
    controllers::{ReconcileCluster, ReconcileObject},
    decision::{Decision, ReconcileContext},
    object::edit::{Condition, set_condition},
    scheduler::Scheduler,
    state::{ClusterState, Settings, readiness::ReadinessTracker, recommendations::Recommendations},
};

pub(crate) struct Cluster {
    pub(crate) objects: Snapshot,
    pub(crate) last_heartbeat: BTreeMap<String, Instant>,
    reconnected_at: BTreeMap<String, Instant>,
    /// Nodes that no longer apply log entries, so their status reports have no effect.
    pub(crate) stuck: BTreeSet<String>,
    pub(crate) leading_since: Instant,
    pub(crate) previous_leader: Option<(String, Instant)>,
    pub(crate) settings: Settings,
    pub(crate) recommendations: Recommendations,
    readiness: ReadinessTracker,
    pub(crate) now: Instant,
    /// Offset of the nodes' clocks from the leader's, in seconds.
    pub(crate) node_clock_offset: i64,
    /// Nodes whose agents and heartbeats cannot reach the leader.
    pub(crate) partitioned: Vec<String>,
    random: SeededRandom,
    controllers: RefCell<ControllerManager>,
    scheduler: RefCell<Scheduler>,
}

impl Cluster {
    /// Creates a cluster of ready nodes `n1`, `n2`, …, each with 4 CPUs, 4 GiB and capacity for 20
    /// pods.
    pub(crate) fn with_nodes(count: usize) -> Self {
        let mut cluster = Self {
            objects: Snapshot::default(),
            last_heartbeat: BTreeMap::new(),
            reconnected_at: BTreeMap::new(),
            stuck: BTreeSet::new(),
            leading_since: Instant::default(),
            previous_leader: None,
            settings: Settings::default(),
            recommendations: Recommendations::default(),
            readiness: ReadinessTracker::default(),
            now: Instant(Duration::from_secs(1000)),
            node_clock_offset: 0,
            partitioned: Vec::new(),
            random: SeededRandom::new(1),
            controllers: RefCell::default(),
            scheduler: RefCell::default(),
        };
        for number in 1..=count {
            cluster.apply(node(&format!("n{number}")));
        }
        cluster.send_heartbeats();
        cluster
    }

    fn wall(&self) -> Timestamp {
        Timestamp::from_second(1_800_000_000).unwrap() + self.now.0
    }

    /// Returns the wall time on the nodes' clocks.
    fn node_wall(&self) -> Timestamp {
        Timestamp::from_second(self.wall().as_second() + self.node_clock_offset).unwrap()
    }

    /// Simulates a leader change. The new leader has no readiness history.
    pub(crate) fn change_leader(&mut self) {
        self.leading_since = self.now;
        self.readiness = ReadinessTracker::default();
        self.readiness.observe(&self.objects, self.now, self.wall());
    }

    pub(crate) fn context(&self) -> ReconcileContext<'_> {
        ReconcileContext { now: self.now, wall: self.wall(), is_wall_confirmed: true, random: &self.random }
    }

    pub(crate) fn state(&self) -> ClusterState<'_> {
        ClusterState {
            objects: &self.objects,
            last_heartbeat: &self.last_heartbeat,
            reconnected_at: &self.reconnected_at,
            stuck: &self.stuck,
            leading_since: self.leading_since,
            previous_leader: self.previous_leader.as_ref().map(|(leader, at)| (leader.as_str(), *at)),
            settings: &self.settings,
            recommendations: &self.recommendations,
            pod_denial: None,
            ready: &self.readiness,
        }
    }

    /// Runs all controllers and the scheduler on the same snapshot. Drops bindings that the
    /// controllers' writes would make stale. Checks the incremental result against a full pass.
    pub(crate) fn decide(&self) -> Decision {
        let (state, context, mut controllers) = (self.state(), self.context(), self.controllers.borrow_mut());
        controllers.observations_changed();
        controllers.enqueue(&state, &context);
        assert_eq!(controllers.missed_updates(&state, &context), [""; 0]);
        let (mut decision, _) = controllers.reconcile(&state, &context, |_| false);
        let bindings = self.scheduler.borrow_mut().reconcile(&self.objects, &self.context());
        let written: BTreeSet<_> =
            decision.operations.iter().flat_map(|txn| &txn.writes).map(Write::key).cloned().collect();
        let is_stale = |txn: &Txn| txn.compares.iter().any(|compare| written.contains(&compare.key));
        decision.operations.extend(bindings.operations.into_iter().filter(|txn| !is_stale(txn)));
        decision.reasons.extend(bindings.reasons);
        decision
    }

    pub(crate) fn decide_with(&self, controller: ReconcileCluster) -> Decision {
        controller(&self.state(), &self.context())
    }

    /// Runs one controller on all objects of a kind.
    pub(crate) fn decide_each(&self, kind: &Kind, controller: ReconcileObject) -> Decision {
        let mut decision = Decision::default();
        self.objects.list(kind).for_each(|stored| controller(&self.state(), &self.context(), stored, &mut decision));
        decision
    }

    /// Creates or replaces an object, as the API would.
    pub(crate) fn apply(&mut self, value: Value) -> Key {
        let mut object = Object::from_value(value).unwrap();
        let kind = self.objects.kinds().by_type_meta(object.api_version(), object.kind()).unwrap();
        if kind.namespaced && object.namespace().is_none() {
            object.set(&["metadata", "namespace"], "default");
        }
        let key = kind.key(object.namespace(), object.name()).unwrap();
        match self.objects.get(&key).map(|stored| stored.object.clone()) {
            Some(before) => {
                object.set(&["metadata", "uid"], before.uid());
                object.set(&["metadata", "generation"], before.generation() + 1);
                if let Some(status) = before.at(&["status"]).filter(|_| object.at(&["status"]).is_none()) {
                    object.set(&["status"], status.clone());
                }
            }
            None => {
                if object.uid().is_empty() {
                    object.set(&["metadata", "uid"], self.random.uid());
                }
                if *kind == JOBS {
                    generate_selector(&mut object);
                }
                object.set(&["metadata", "generation"], 1);
                object.set(&["metadata", "creationTimestamp"], rfc3339(self.wall()));
            }
        }
        self.commit(&Txn::new().put(key.clone(), object.to_document()));
        key
    }

    /// Patches an object, as the API would.
    pub(crate) fn patch(&mut self, key: &Key, patch: &Value) {
        let mut object = self.get(key).object.clone();
        object.merge(patch);
        if patch.get("spec").is_some() {
            object.set(&["metadata", "generation"], object.generation() + 1);
        }
        self.commit(&Txn::new().put(key.clone(), object.to_document()));
    }

    /// Returns the events that have a reason.
    pub(crate) fn events(&self, reason: &str) -> Vec<&Object> {
        let events = self.objects.list(&quorate_objects::kinds::EVENTS).map(|event| &event.object);
        events.filter(|event| event.text(&["reason"]) == Some(reason)).collect()
    }

    pub(crate) fn remove(&mut self, key: &Key) {
        self.commit(&Txn::new().delete(key.clone()));
    }

    pub(crate) fn get(&self, key: &Key) -> &Stored {
        self.objects.get(key).unwrap_or_else(|| panic!("{key} not found"))
    }

    pub(crate) fn commit(&mut self, txn: &Txn) -> Option<Revision> {
        let revision = self.objects.commit(txn).ok();
        self.readiness.observe(&self.objects, self.now, self.wall());
        self.assert_no_overcommit();
        revision
    }

    /// Commits a decision and returns the number of stale transactions.
    pub(crate) fn execute(&mut self, decision: &Decision) -> usize {
        let is_within_limits = |txn: &Txn| txn.operations() <= MAX_OPERATIONS && txn.size() <= MAX_TXN;
        assert!(decision.operations.iter().all(|txn| is_within_limits(txn) && !txn.compares.is_empty()));
        decision.operations.iter().filter(|txn| self.commit(txn).is_none()).count()
    }

    /// Reconciles and commits until a decision has no operations.
    pub(crate) fn settle(&mut self) -> Decision {
        for _ in 0..500 {
            let decision = self.decide();
            if decision.operations.is_empty() {
                return decision;
            }
            assert_eq!(self.execute(&decision), 0, "no transaction should be stale without concurrent writers");
        }
        panic!("controllers did not converge: {:?}", self.decide().operations);
    }

    /// Alternates controllers and agents until the cluster converges.
    pub(crate) fn run(&mut self) -> Decision {
        for _ in 0..500 {
            let decision = self.settle();
            if !self.step_agents() {
                return decision;
            }
        }
        panic!("cluster did not converge: {:?}", self.show());
    }

    /// Advances time in one-second steps, running heartbeats, controllers and agents.
    pub(crate) fn advance(&mut self, seconds: u64) -> Decision {
        let mut decision = Decision::default();
        for _ in 0..seconds {
            self.now = self.now + Duration::from_secs(1);
            self.send_heartbeats();
            decision = self.run();
        }
        decision
    }

    fn send_heartbeats(&mut self) {
        for node in self.objects.nodes() {
            if !self.partitioned.iter().any(|cut| cut == node.object.name()) {
                let before = self.last_heartbeat.insert(node.object.name().to_owned(), self.now);
                if before.is_some_and(|before| self.now.since(before) >= self.settings.unknown_after / 2) {
                    self.reconnected_at.insert(node.object.name().to_owned(), self.now);
                }
            }
        }
    }

    /// Runs one step of every reachable agent: starts bound pods, stops terminating pods and
    /// reports its node as ready. Returns whether anything changed.
    pub(crate) fn step_agents(&mut self) -> bool {
        let mut acted = false;
        let pods: Vec<_> = self.objects.list(&PODS).cloned().collect();
        for pod in pods {
            let Some(node) =
                pod.object.as_pod().node_name().filter(|node| !self.partitioned.iter().any(|cut| cut == node))
            else {
                continue;
            };
            if self.objects.find(&NODES, None, node).is_none() {
                continue;
            }
            let broken = pod.object.annotation("test/broken").is_some();
            if pod.object.is_terminating() {
                acted |= self.finish_termination(&pod);
            } else if !pod.object.as_pod().is_finished()
                && (!pod.object.as_pod().is_ready() || pod.object.as_pod().is_lost())
                && !broken
            {
                self.make_ready(&pod);
                acted = true;
            }
        }
        let nodes: Vec<_> = self.objects.nodes().cloned().collect();
        for node in nodes {
            let own = quorate_storage::persistent_volume::on_node(&self.objects, &node.object)
                .filter(|volume| quorate_storage::replicated_volume::Slot::of(&volume.object).is_none())
                .map(|volume| (volume.key.clone(), &volume.object));
            let leaving = own.filter(|(_, volume)| quorate_storage::persistent_volume::should_remove_data(volume));
            let leaving: Vec<_> = leaving.map(|(key, _)| key).collect();
            if !self.partitioned.iter().any(|cut| cut == node.object.name()) {
                acted |= !leaving.is_empty();
                leaving.iter().for_each(|volume| self.remove(volume));
            }
            let unknown = node.object.condition("Ready").is_some_and(|ready| ready["status"] == "Unknown");
            let reports = !self.stuck.contains(node.object.name());
            if unknown && reports && !self.partitioned.iter().any(|cut| cut == node.object.name()) {
                self.set_node_ready(node.object.name(), "True");
                acted = true;
            }
        }
        acted
    }

    /// Removes a pod that its agent has stopped. A pod with finalizers gets a zero grace period
    /// instead.
    fn finish_termination(&mut self, pod: &Stored) -> bool {
        if pod.object.finalizers().is_empty() {
            self.remove(&pod.key);
            return true;
        }
        let ended = json!({"metadata": {"deletionGracePeriodSeconds": 0}});
        let already_reported = pod.object.at(&["metadata", "deletionGracePeriodSeconds"]) == Some(&0.into());
        if !already_reported {
            self.patch(&pod.key, &ended);
        }
        !already_reported
    }

    fn make_ready(&mut self, pod: &Stored) {
        let mut running = pod.object.clone();
        running.merge(&json!({"status": {"phase": "Running", "reason": null, "message": null}}));
        if running.at(&["status", "startTime"]).is_none() {
            running.set(&["status", "startTime"], rfc3339(self.node_wall()));
        }
        let ready = Condition { kind: "Ready", status: "True", reason: "", message: "" };
        set_condition(&mut running, ready, self.node_wall());
        self.commit(&Txn::new().put(pod.key.clone(), running.to_document()));
    }

    pub(crate) fn set_node_ready(&mut self, node: &str, status: &str) {
        self.set_node_condition(node, "Ready", status);
    }

    /// Sets a node condition, as the node's agent would.
    pub(crate) fn set_node_condition(&mut self, node: &str, kind: &str, status: &str) {
        let key = NODES.key(None, node).unwrap();
        let mut changed = self.get(&key).object.clone();
        set_condition(&mut changed, Condition { kind, status, reason: "Said", message: "" }, self.wall());
        self.commit(&Txn::new().put(key, changed.to_document()));
    }

    /// Returns one line per pod, oldest first, such as `web n1 Ready`. Names are truncated at the
    /// first dash.
    pub(crate) fn show(&self) -> Vec<String> {
        let mut pods: Vec<_> = self.objects.list(&PODS).collect();
        pods.sort_by_key(|pod| (pod.created, pod.key.clone()));
        let line = |pod: &Stored| {
            let object = &pod.object;
            let name = object.name().split('-').next().unwrap_or_default();
            let state = match object.text(&["status", "phase"]) {
                _ if object.is_terminating() => "Terminating",
                Some("Running") if object.as_pod().is_ready() => "Ready",
                phase => phase.unwrap_or("Pending"),
            };
            format!("{name} {} {state}", object.as_pod().node_name().unwrap_or("-"))
        };
        pods.into_iter().map(|pod| line(pod)).collect()
    }

    pub(crate) fn active(&self, owner: &str) -> Vec<&Stored> {
        let pods = self.objects.list(&PODS).map(AsRef::as_ref);
        pods.filter(|pod: &&Stored| pod.object.name().starts_with(owner) && pod.object.as_pod().is_active()).collect()
    }

    pub(crate) fn deployment(&self, name: &str) -> &Object {
        &self.objects.find(&DEPLOYMENTS, Some("default"), name).unwrap().object
    }

    fn assert_no_overcommit(&self) {
        let mut taken: BTreeMap<&str, u64> = BTreeMap::new();
        for pod in self.objects.list(&PODS).filter(|pod| !pod.object.as_pod().is_finished()) {
            let Some(node) = pod.object.as_pod().node_name() else { continue };
            let memory = pod.object.at(&["spec", "containers"]).and_then(|containers| {
                containers[0]["resources"]["requests"]["memory"].as_str()?.strip_suffix("Gi")?.parse::<u64>().ok()
            });
            *taken.entry(node).or_default() += memory.unwrap_or_default();
        }
        assert!(taken.values().all(|memory| *memory <= 4), "more than 4 GiB on a node: {taken:?}");
    }
}

pub(crate) fn node(name: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
        "status": {
            "allocatable": {"cpu": "4", "memory": "4Gi", "pods": "20"},
            "conditions": [{"type": "Ready", "status": "True", "reason": "NodeReady"}],
        },
    })
}

pub(crate) fn pod(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [{"name": "main"}]}})
}

/// Returns a pod that requests `gib` GiB of memory.
pub(crate) fn large_pod(name: &str, gib: u64) -> Value {
    let mut pod = pod(name);
    pod["spec"]["containers"][0]["resources"] = json!({"requests": {"memory": format!("{gib}Gi")}});
    pod
}

fn template(image: &str) -> Value {
    json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": image}]}})
}

pub(crate) fn replicaset(name: &str, replicas: u64) -> Value {
    json!({
        "apiVersion": "apps/v1",
        "kind": "ReplicaSet",
        "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": "web"}}, "template": template("web:1")},
    })
}

pub(crate) fn daemonset(name: &str, image: &str) -> Value {
    json!({
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": template(image)},
    })
}

/// Returns a StatefulSet with a volume claim template named `data`.
pub(crate) fn statefulset(name: &str, replicas: u64, image: &str) -> Value {
    json!({
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": {"name": name},
        "spec": {
            "replicas": replicas,
            "serviceName": name,
            "selector": {"matchLabels": {"app": "web"}},
            "template": template(image),
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim("data")["spec"]}],
        },
    })
}

pub(crate) fn claim(name: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    })
}

/// Returns a pod that mounts a claim.
pub(crate) fn pod_with_claim(name: &str, claim: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]);
    pod
}

pub(crate) fn job(name: &str, spec: &Value) -> Value {
    let mut job = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name},
        "spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "main", "image": "work:1"}]}}},
    });
    if let (Value::Object(job), Value::Object(spec)) = (&mut job["spec"], spec.clone()) {
        job.extend(spec);
    }
    job
}

pub(crate) fn cronjob(name: &str, schedule: &str, spec: &Value) -> Value {
    let mut cron = json!({
        "apiVersion": "batch/v1",
        "kind": "CronJob",
        "metadata": {"name": name},
        "spec": {"schedule": schedule, "jobTemplate": {"spec": job(name, &json!({}))["spec"]}},
    });
    if let (Value::Object(cron), Value::Object(spec)) = (&mut cron["spec"], spec.clone()) {
        cron.extend(spec);
    }
    cron
}

pub(crate) fn deployment(name: &str, replicas: u64, image: &str) -> Value {
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": "web"}}, "template": template(image)},
    })
}
