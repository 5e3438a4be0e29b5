//! Test fixture: a snapshot whose `Cluster` object has real keys.

use std::sync::Arc;

use quorate_host::clock::SystemRandom;
use quorate_mesh::{ClusterAuthority, ClusterKey};
use quorate_objects::{
    kinds::{CLUSTERS, Kind, NODES},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{clock::Timestamp, ids::ClusterId, kv::txn::Txn};
use serde_json::{Value, json};

use super::{sealer::SecretSealer, state::KeyState};

/// The test cluster's ID.
pub const CLUSTER: ClusterId = ClusterId(1);

/// Returns a time that many seconds after a fixed one.
pub fn at(second: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + second).unwrap()
}

/// A snapshot and the keys that open it.
pub struct KeyedCluster {
    /// The objects, with the `Cluster`.
    pub snapshot: Snapshot,
    /// The cluster's keys.
    pub sealer: SecretSealer,
}

impl KeyedCluster {
    /// Creates a cluster that has only its `Cluster` object.
    pub fn new() -> Self {
        let sealer = SecretSealer::new(ClusterKey::from_bytes([7; 32]), Arc::new(SystemRandom));
        let spec = sealer.initial_state(&ClusterAuthority::generate(CLUSTER, at(0), &SystemRandom).unwrap()).unwrap();
        let mut cluster = Self { snapshot: Snapshot::default(), sealer };
        cluster.patch(&CLUSTERS, "cluster", &json!({"spec": spec}));
        cluster.sealer.learn(&KeyState::read(&cluster.snapshot).unwrap());
        cluster
    }

    /// Merges a patch into a Node, which is created if it is missing.
    pub fn patch_node(&mut self, name: &str, patch: &Value) {
        self.patch(&NODES, name, patch);
    }

    /// Merges a patch into an object, which is created in the namespace `default` if it is missing.
    pub fn patch(&mut self, kind: &Kind, name: &str, patch: &Value) {
        self.patch_in(kind, "default", name, patch);
    }

    /// Merges a patch into an object. The namespace is ignored for a kind that has none.
    pub fn patch_in(&mut self, kind: &Kind, namespace: &str, name: &str, patch: &Value) {
        let namespace = kind.namespaced.then_some(namespace);
        let key = kind.key(namespace, name).unwrap();
        let mut object = self.snapshot.get(&key).map(|stored| stored.object.clone()).unwrap_or_else(|| {
            let mut new = Object::from_value(
                json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": name}}),
            )
            .unwrap();
            new.merge(&json!({"metadata": {"namespace": namespace, "uid": format!("uid-{name}")}}));
            new
        });
        object.merge(patch);
        self.snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
    }
}
