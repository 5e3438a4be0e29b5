//! The agreed state as names and routes of this node go by it: of its own pods, what its agent sees counts before what the store says.
//!
//! After a power loss a node may come back alone. Its pods then have new addresses, which nobody can write down without a quorum.
//!
//! Invariant: only the address and the readiness of this node's own pods ever differ from the store, and once it has them, nothing does.

use std::sync::Arc;

use quorate_agent::Presence;
use quorate_objects::{
    kinds::PODS,
    pod::{address, is_ready},
    snapshot::Snapshot,
};
use quorate_proto::kv::txn::{Change, Versioned};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::reconcile_loop::Snapshots;

/// The newest snapshots, and what this node's agent sees of its pods.
#[derive(Debug, Clone)]
pub struct Firsthand {
    snapshots: Snapshots,
    own: watch::Receiver<Vec<Presence>>,
}

impl Firsthand {
    /// Introduces the two.
    #[must_use]
    pub const fn new(snapshots: Snapshots, own: watch::Receiver<Vec<Presence>>) -> Self {
        Self { snapshots, own }
    }

    /// The newest state.
    #[must_use]
    pub fn newest(&mut self) -> Arc<Snapshot> {
        let snapshot = Arc::clone(&self.snapshots.borrow_and_update());
        put_right(&snapshot, &self.own.borrow_and_update())
    }

    /// Waits for a newer state than the newest that was asked for; `false` if there will be none.
    pub async fn changed(&mut self) -> bool {
        tokio::select! {
            changed = self.snapshots.changed() => changed.is_ok(),
            changed = self.own.changed() => changed.is_ok(),
        }
    }
}

/// The snapshot with this node's own pods as they are. Costs a look at each, and more only for those of which the store says otherwise.
fn put_right(snapshot: &Arc<Snapshot>, own: &[Presence]) -> Arc<Snapshot> {
    let otherwise: Vec<Change> = own.iter().filter_map(|presence| otherwise(snapshot, presence)).collect();
    if otherwise.is_empty() {
        return Arc::clone(snapshot);
    }
    let mut right = Snapshot::clone(snapshot);
    for change in &otherwise {
        if let Err(error) = right.apply(change) {
            tracing::error!(%error, "a pod of this node is reached where the store says that it is");
        }
    }
    Arc::new(right)
}

/// A pod as it is, if the store says otherwise.
fn otherwise(snapshot: &Snapshot, presence: &Presence) -> Option<Change> {
    let stored = snapshot.find(&PODS, Some(&presence.pod.namespace), &presence.pod.name)?;
    let pod = &stored.object;
    let known = address(pod) == presence.address && is_ready(pod) == presence.ready;
    if known || pod.uid() != presence.pod.uid {
        return None;
    }
    let others = pod.items(&["status", "conditions"]).iter().filter(|condition| condition["type"] != "Ready");
    let ready = json!({"type": "Ready", "status": if presence.ready { "True" } else { "False" }});
    let conditions: Vec<Value> = others.cloned().chain([ready]).collect();
    let address = presence.address.map(|address| address.to_string());
    let mut pod = pod.clone();
    pod.merge(&json!({"status": {"podIP": address, "conditions": conditions}}));
    let now = Versioned { document: pod.to_document(), created: stored.created, modified: stored.modified };
    Some(Change { revision: snapshot.revision(), key: stored.key.clone(), now: Some(now) })
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use quorate_agent::runtime::PodRef;
    use quorate_objects::{
        endpoints,
        kinds::{Kind, SERVICES},
        object::Object,
    };
    use quorate_proto::kv::txn::Txn;

    use super::*;

    fn create(snapshot: &mut Snapshot, kind: &Kind, object: Value) {
        let object = Object::from_value(object).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        snapshot.commit(&Txn::new().create(key, object.to_document())).unwrap();
    }

    fn pod(name: &str, address: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name, "namespace": "shop", "uid": format!("uid-{name}"), "labels": {"app": "web"}},
            "spec": {"nodeName": "n1", "containers": [{"name": "web"}]},
            "status": {"phase": "Running", "podIP": address, "conditions": [{"type": "Ready", "status": "True"}]}})
    }

    fn seen(name: &str, last: Option<u8>, ready: bool) -> Presence {
        let pod = PodRef { namespace: "shop".to_owned(), name: name.to_owned(), uid: format!("uid-{name}") };
        Presence { pod, address: last.map(|last| Ipv4Addr::new(10, 214, 1, last)), ready }
    }

    /// Who is behind the service: the pod's name, the end of its address, whether it is ready.
    fn behind(snapshot: &Snapshot) -> Vec<(String, u8, bool)> {
        let service = endpoints::derive(snapshot).remove(0);
        let pods = service.pods.into_iter();
        pods.map(|endpoint| (endpoint.pod, endpoint.address.octets()[3], endpoint.ready)).collect()
    }

    #[test]
    fn a_service_leads_to_where_the_pods_of_this_node_are_and_to_others_where_the_store_says() {
        let mut snapshot = Snapshot::default();
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "shop"},
            "spec": {"clusterIP": "10.213.0.20", "selector": {"app": "web"}, "ports": [{"port": 80}]}});
        create(&mut snapshot, &SERVICES, service);
        for (name, address) in [("moved", "10.214.1.2"), ("starts", "10.214.1.3"), ("there", "10.214.2.2")] {
            create(&mut snapshot, &PODS, pod(name, address));
        }
        let snapshot = Arc::new(snapshot);
        let right = put_right(&snapshot, &[seen("moved", Some(3), true), seen("starts", None, false)]);
        assert_eq!(behind(&right), [("moved".to_owned(), 3, true), ("there".to_owned(), 2, true)]);
        assert_eq!(right.revision(), snapshot.revision());

        let mut earlier = seen("moved", None, false);
        earlier.pod.uid = "of an earlier pod".to_owned();
        for agreed in [seen("moved", Some(2), true), seen("gone", Some(9), true), earlier] {
            assert!(Arc::ptr_eq(&put_right(&snapshot, &[agreed]), &snapshot), "nothing is to be put right");
        }
    }

    #[tokio::test]
    async fn what_either_side_learns_is_a_newer_state() {
        let (snapshots, newest) = watch::channel(Arc::new(Snapshot::default()));
        let (own, seen_here) = watch::channel(Vec::new());
        let mut state = Firsthand::new(newest, seen_here);
        _ = state.newest();
        own.send_replace(vec![seen("web", Some(2), true)]);
        assert!(state.changed().await);
        _ = state.newest();
        snapshots.send_replace(Arc::new(Snapshot::default()));
        assert!(state.changed().await);
        drop(own);
        assert!(!state.changed().await);
    }
}
