//! Convergence checks: waits until the cluster is quiescent, then verifies its state.
//!
//! Invariant: acknowledged changes are in effect, every ready pod has a running container, and
//! every running container belongs to a pod.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_objects::{
    kinds::{DEPLOYMENTS, NODES, PODS, REPLICASETS, STATEFULSETS},
    node_role::NodeRole,
    object::Object,
};
use quorate_proto::kv::txn::Revision;
use quorate_runtime::PodRef;
use serde_json::Value;
use tokio::time::timeout;

use super::{CONVERGENCE_TIMEOUT, Sim, host::Host};

/// Time without changes after which the cluster counts as settled.
const SETTLE_PERIOD: Duration = Duration::from_secs(4);

impl Sim {
    /// Advances time until nothing changes, then checks that acknowledged changes are in effect and
    /// that ready pods are running.
    ///
    /// # Panics
    /// If the cluster does not settle, or an invariant has been violated.
    pub async fn settle(&self) {
        let stable = async {
            let mut before = None;
            loop {
                let now = self.common_revision();
                if now.is_some() && now == before {
                    return;
                }
                before = now;
                tokio::time::sleep(SETTLE_PERIOD).await;
            }
        };
        assert!(
            timeout(CONVERGENCE_TIMEOUT, stable).await.is_ok(),
            "the cluster did not settle:\n{}",
            self.diagnostics()
        );
        self.check().await;
    }

    /// Advances time until all workloads reach their desired state and remain there. They must
    /// reach it within `time`.
    ///
    /// # Panics
    /// If they do not, or an invariant has been violated.
    pub async fn converge(&self, time: Duration) {
        let mut unconverged = Vec::new();
        let converged = async {
            let mut stable: Option<(Revision, tokio::time::Instant)> = None;
            loop {
                unconverged = self.unconverged_workloads();
                let now = self.common_revision().filter(|_| unconverged.is_empty());
                match (now, stable) {
                    (Some(now), Some((then, since))) if now == then => {
                        if since.elapsed() >= SETTLE_PERIOD {
                            return;
                        }
                    }
                    _ => stable = now.map(|now| (now, tokio::time::Instant::now())),
                }
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
        };
        let done = timeout(time + SETTLE_PERIOD, converged).await.is_ok();
        assert!(done, "the cluster did not converge within {time:?}:\n{}{}", unconverged.join(""), self.diagnostics());
        self.check().await;
    }

    /// Reports Deployments and StatefulSets whose pods are not exactly the desired number, all
    /// ready.
    fn unconverged_workloads(&self) -> Vec<String> {
        let snapshot = self.snapshot();
        let pods = |deployment: &Object| {
            let set = |pod: &Object| {
                pod.controller().and_then(|owner| snapshot.find(&REPLICASETS, pod.namespace(), &owner.name))
            };
            let is_owned = |pod: &Object| {
                pod.is_controlled_by(deployment) || set(pod).is_some_and(|set| set.object.is_controlled_by(deployment))
            };
            let (ready, other): (Vec<_>, Vec<_>) =
                snapshot.list(&PODS).filter(|pod| is_owned(&pod.object)).partition(|pod| pod.object.is_true("Ready"));
            (ready.len() as u64, other.len())
        };
        let mut lacking = Vec::new();
        for stored in snapshot.list(&DEPLOYMENTS).chain(snapshot.list(&STATEFULSETS)) {
            let desired = stored.object.at(&["spec", "replicas"]).and_then(Value::as_u64).unwrap_or(1);
            let (ready, other) = pods(&stored.object);
            if ready != desired || other > 0 {
                let name = stored.object.name();
                lacking.push(format!("{name}: {desired} pods desired, {ready} ready, {other} not ready\n"));
            }
        }
        lacking
    }

    /// Reports distinct pods with the same name that run at the same time, which must never happen.
    pub(super) async fn duplicate_pods(&self) -> Vec<String> {
        let mut running: BTreeMap<(String, String), (String, String)> = BTreeMap::new();
        let mut duplicates = Vec::new();
        for host in self.hosts.values() {
            for container in host.containers().await {
                let PodRef { namespace, name, uid } = container.pod;
                let now = (uid, host.name().to_owned());
                match running.get(&(namespace.clone(), name.clone())) {
                    Some((uid, other)) if *uid != now.0 => {
                        duplicates.push(format!("two pods named {name} are running, on {other} and on {}", now.1));
                    }
                    _ => _ = running.insert((namespace, name), now),
                }
            }
        }
        duplicates
    }

    /// Asserts that acknowledged changes are in effect, pod statuses match the runtime, and no
    /// invariant was violated.
    async fn check(&self) {
        let mut violations = self.acknowledged.violations(&self.snapshot());
        violations.extend(self.status_mismatches().await);
        violations.extend(self.duplicate_pods().await);
        violations.extend(self.violations());
        assert!(violations.is_empty(), "invariants violated:\n{}", violations.join("\n"));
    }

    /// Returns the revision shared by all reachable hosts, provided that there is a leader and that
    /// each of them is ready and has no terminating pod.
    pub(super) fn common_revision(&self) -> Option<Revision> {
        let leader = self.host(&self.leader()?).snapshot();
        let is_current = |host: &Host| match leader.find(&NODES, None, host.name()) {
            // The revision of a worker's view advances only with the objects in it.
            Some(node) if host.role() == NodeRole::Worker => node.object.is_true("Ready") && host.upstream().is_some(),
            Some(node) => node.object.is_true("Ready") && host.snapshot().revision() == leader.revision(),
            None => true,
        };
        let has_terminating_pod = |host: &Host| {
            let leaving = |pod: &Object| pod.is_terminating() && pod.text(&["spec", "nodeName"]) == Some(host.name());
            leader.list(&PODS).any(|pod| leaving(&pod.object))
        };
        self.reachable().all(|host| is_current(host) && !has_terminating_pod(host)).then(|| leader.revision())
    }

    /// Reports ready pods without a running container, and running containers without a pod, on
    /// reachable hosts.
    async fn status_mismatches(&self) -> Vec<String> {
        let snapshot = self.snapshot();
        let mut mismatches = Vec::new();
        for host in self.reachable().filter(|host| snapshot.find(&NODES, None, host.name()).is_some()) {
            let bound = snapshot.list(&PODS).filter(|pod| pod.object.text(&["spec", "nodeName"]) == Some(host.name()));
            let bound: BTreeMap<_, _> = bound.map(|pod| (pod.object.uid(), pod)).collect();
            let mut running = BTreeSet::new();
            for PodRef { name, uid, .. } in host.containers().await.into_iter().map(|container| container.pod) {
                if !bound.contains_key(uid.as_str()) {
                    mismatches
                        .push(format!("{} runs a container of {name}, but no such pod is bound to it", host.name()));
                }
                running.insert(uid);
            }
            let idle =
                bound.into_values().filter(|pod| pod.object.is_true("Ready") && !running.contains(pod.object.uid()));
            mismatches.extend(idle.map(|pod| format!("{} is reported as ready but is not running", pod.object.name())));
        }
        mismatches
    }
}
