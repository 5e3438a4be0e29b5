//! A cluster in memory: it commits what the scheduler decides as the store does, one transaction after the other.
//!
//! Invariant: nobody else writes, so that every binding is taken.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
};

use quorate_control::{Decision, Moment, Scheduler};
use quorate_objects::{
    kinds::{Kind, NODES, PODS},
    meta::quantity::Quantity,
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::{Instant, Timestamp},
    kv::txn::Txn,
    random::Random,
};
use serde_json::Value;

use crate::workload::Workload;

/// Numbers that differ, and are the same in every run.
#[derive(Default)]
struct Counter(AtomicU64);

impl Random for Counter {
    fn fill(&self, buffer: &mut [u8]) {
        for chunk in buffer.chunks_mut(8) {
            let number = self.0.fetch_add(1, Ordering::Relaxed).to_le_bytes();
            chunk.copy_from_slice(&number[..chunk.len()]);
        }
    }
}

/// The objects, and who decides about them.
#[derive(Default)]
pub(crate) struct Cluster {
    objects: Snapshot,
    scheduler: Scheduler,
    random: Counter,
}

impl Cluster {
    /// All nodes and no pods.
    pub(crate) fn new(workload: &Workload) -> Result<Self, String> {
        let mut cluster = Self::default();
        for number in 0..workload.nodes {
            cluster.put(&NODES, workload.node(number))?;
        }
        Ok(cluster)
    }

    /// Makes these pods.
    pub(crate) fn create(&mut self, workload: &Workload, pods: Range<usize>) -> Result<(), String> {
        for number in pods {
            self.put(&PODS, workload.pod(number))?;
        }
        Ok(())
    }

    fn put(&mut self, kind: &Kind, value: Value) -> Result<(), String> {
        let object = Object::from_value(value).map_err(|error| error.to_string())?;
        let key = kind.key(object.namespace(), object.name()).map_err(|error| error.to_string())?;
        self.commit(&Txn::new().create(key, object.to_document()))
    }

    fn commit(&mut self, txn: &Txn) -> Result<(), String> {
        self.objects.commit(txn).map(drop).map_err(|key| format!("{key} is not as it was seen"))
    }

    /// What the scheduler decides now.
    pub(crate) fn decide(&mut self) -> Decision {
        let moment = Moment { now: Instant::default(), wall: Timestamp::UNIX_EPOCH, random: &self.random };
        self.scheduler.decide(&self.objects, &moment)
    }

    /// Commits a decision; how many pods it bound.
    pub(crate) fn carry_out(&mut self, decision: &Decision) -> Result<usize, String> {
        if let Some((key, reason)) = decision.reasons.first_key_value() {
            return Err(format!("{key} waits: {reason}"));
        }
        decision.operations.iter().try_for_each(|txn| self.commit(txn))?;
        Ok(decision.operations.len())
    }

    /// Whether all pods have a node, and no node more than it has.
    pub(crate) fn check(&self, pods: usize) -> Result<(), String> {
        let mut taken: BTreeMap<&str, [i64; 2]> = BTreeMap::new();
        let amount = |object: &Object, path: &[&str]| {
            object.text(path).and_then(|text| text.parse::<Quantity>().ok()).unwrap_or(Quantity::ZERO)
        };
        let bound = self.objects.list(&PODS).filter_map(|pod| Some((pod, pod.object.text(&["spec", "nodeName"])?)));
        let mut count = 0;
        for (pod, node) in bound {
            let containers = pod.object.items(&["spec", "containers"]).iter();
            let [cpu, memory] = taken.entry(node).or_default();
            for container in containers {
                let request = |name: &str| {
                    let text = container.pointer(&format!("/resources/requests/{name}")).and_then(Value::as_str);
                    text.and_then(|text| text.parse().ok()).unwrap_or(Quantity::ZERO)
                };
                *cpu += request("cpu").millis();
                *memory += request("memory").units();
            }
            count += 1;
        }
        for (name, [cpu, memory]) in taken {
            let Some(node) = self.objects.find(&NODES, None, name) else { return Err(format!("there is no {name}")) };
            let has = |resource: &str| amount(&node.object, &["status", "allocatable", resource]);
            if cpu > has("cpu").millis() || memory > has("memory").units() {
                return Err(format!("{name} got more than it has"));
            }
        }
        if count == pods { Ok(()) } else { Err(format!("{count} of {pods} pods have a node")) }
    }
}
