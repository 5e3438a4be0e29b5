//! Local overlay: the cluster state for this node's DNS and routing, in which the agent's view of
//! local pods overrides the store.
//!
//! After a power failure a node may come back alone. Its pods then have new addresses, which cannot
//! be stored without a quorum.
//!
//! Invariant: the overlay differs from the store only in the address and readiness of this node's
//! own pods, and not at all once the store has caught up.

use std::{collections::BTreeMap, mem, sync::Arc};

use quorate_agent::LocalEndpoint;
use quorate_objects::{
    kinds::{CONFIGMAPS, ENDPOINTSLICES, NAMESPACES, NETWORKPOLICIES, NODES, PODS, SERVICES},
    settings,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::key::Key;
use quorate_routing::network_settings;
use quorate_state::snapshots::Snapshots;
use serde_json::{Value, json};
use tokio::sync::watch;

/// Combines the latest snapshot with the agent's view of this node's pods.
#[derive(Debug, Clone)]
pub struct LocalOverlay {
    snapshots: Snapshots,
    own: watch::Receiver<Vec<LocalEndpoint>>,
    /// The latest snapshot that was returned or found irrelevant.
    seen: Arc<Snapshot>,
    overrides: Overrides,
}

/// The corrected pods of the previous overlay. They are reused until the store catches up.
type Overrides = BTreeMap<Key, Stored>;

impl LocalOverlay {
    /// Creates an overlay of `own` on `snapshots`.
    #[must_use]
    pub fn new(snapshots: Snapshots, own: watch::Receiver<Vec<LocalEndpoint>>) -> Self {
        Self { snapshots, own, seen: Arc::default(), overrides: Overrides::new() }
    }

    /// Returns the latest state.
    #[must_use]
    pub fn latest(&mut self) -> Arc<Snapshot> {
        self.seen = Arc::clone(&self.snapshots.borrow_and_update());
        apply_overlay(&self.seen, &self.own.borrow_and_update(), &mut self.overrides)
    }

    /// Waits until an input of DNS or the data plane differs from the last state returned. Returns false if a
    /// source has closed.
    pub async fn changed(&mut self) -> bool {
        loop {
            tokio::select! {
                changed = self.snapshots.changed() => if changed.is_err() { return false },
                changed = self.own.changed() => return changed.is_ok(),
            }
            let snapshot = Arc::clone(&self.snapshots.borrow_and_update());
            if affects_routes(&snapshot, &self.seen) {
                return true;
            }
            self.seen = snapshot;
        }
    }
}

fn affects_routes(snapshot: &Snapshot, older: &Snapshot) -> bool {
    let kinds = [&PODS, &SERVICES, &NODES, &ENDPOINTSLICES, &NETWORKPOLICIES, &NAMESPACES];
    let settings = CONFIGMAPS.key(Some(settings::NAMESPACE), network_settings::NAME).ok();
    let is_input = |key| kinds.iter().any(|kind| kind.matches_key(key)) || settings.as_ref() == Some(key);
    snapshot.differs_widely_from(older) || snapshot.changes_since(older).any(|change| is_input(change.key))
}

/// Applies the actual state of this node's pods to a snapshot. Costs one lookup per pod, and more
/// only for pods that differ from the store.
fn apply_overlay(snapshot: &Arc<Snapshot>, own: &[LocalEndpoint], overrides: &mut Overrides) -> Arc<Snapshot> {
    let (mut overlaid, mut previous) = (Arc::clone(snapshot), mem::take(overrides));
    for presence in own {
        let is_current = |Stored { object, .. }: &Stored| {
            object.as_pod().ip() == presence.address && object.as_pod().is_ready() == presence.ready
        };
        let stored = snapshot.find(&PODS, Some(&presence.pod.namespace), &presence.pod.name);
        let Some(stored) = stored.filter(|pod| pod.object.uid() == presence.pod.uid && !is_current(pod)) else {
            continue;
        };
        let reusable = previous.remove(&stored.key).filter(|pod| pod.modified == stored.modified && is_current(pod));
        let pod = reusable.unwrap_or_else(|| corrected(stored, presence));
        Arc::make_mut(&mut overlaid).replace(&stored.key, Some(pod.clone()));
        overrides.insert(stored.key.clone(), pod);
    }
    overlaid
}

/// Returns a pod with its actual address and readiness.
fn corrected(stored: &Stored, presence: &LocalEndpoint) -> Stored {
    let mut pod = stored.object.clone();
    let others = pod.as_pod().status().conditions().filter(|condition| condition.type_() != Some("Ready"));
    let ready = json!({"type": "Ready", "status": if presence.ready { "True" } else { "False" }});
    let conditions: Vec<Value> = others.map(|condition| condition.as_json().clone()).chain([ready]).collect();
    let address = presence.address.map(|address| address.to_string());
    pod.merge(&json!({"status": {"podIP": address, "conditions": conditions}}));
    stored.with_object(pod)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use quorate_objects::{
        kinds::{Kind, SERVICES},
        object::Object,
    };
    use quorate_proto::kv::txn::Txn;
    use quorate_routing::endpoints;
    use quorate_runtime::PodRef;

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

    fn presence(name: &str, last: Option<u8>, ready: bool) -> LocalEndpoint {
        let pod = PodRef { namespace: "shop".to_owned(), name: name.to_owned(), uid: format!("uid-{name}") };
        LocalEndpoint { pod, address: last.map(|last| Ipv4Addr::new(10, 214, 1, last)), ready }
    }

    /// Returns the service's endpoints as (pod name, last address octet, ready).
    fn service_endpoints(snapshot: &Snapshot) -> Vec<(String, u8, bool)> {
        let service = endpoints::derive(snapshot).remove(0);
        let pods = service.pods.into_iter();
        pods.map(|endpoint| (endpoint.pod, endpoint.address.octets()[3], endpoint.ready)).collect()
    }

    #[test]
    fn endpoints_use_local_state_only_for_own_pods() {
        let mut snapshot = Snapshot::default();
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "shop"},
            "spec": {"clusterIP": "10.213.0.20", "selector": {"app": "web"}, "ports": [{"port": 80}]}});
        create(&mut snapshot, &SERVICES, service);
        for (name, address) in [("moved", "10.214.1.2"), ("starts", "10.214.1.3"), ("there", "10.214.2.2")] {
            create(&mut snapshot, &PODS, pod(name, address));
        }
        let snapshot = Arc::new(snapshot);
        let overrides = &mut Overrides::new();
        apply_overlay(&snapshot, &[presence("moved", Some(7), true), presence("starts", None, false)], overrides);
        let overlaid =
            apply_overlay(&snapshot, &[presence("moved", Some(3), true), presence("starts", None, false)], overrides);
        assert_eq!(service_endpoints(&overlaid), [("moved".to_owned(), 3, true), ("there".to_owned(), 2, true)]);
        assert_eq!(overlaid.revision(), snapshot.revision());

        let mut earlier = presence("moved", None, false);
        earlier.pod.uid = "of an earlier pod".to_owned();
        for unchanged in [presence("moved", Some(2), true), presence("gone", Some(9), true), earlier] {
            assert!(
                Arc::ptr_eq(&apply_overlay(&snapshot, &[unchanged], overrides), &snapshot),
                "the snapshot must be reused when nothing differs"
            );
        }
    }

    #[tokio::test]
    async fn overlay_wakes_on_store_or_local_pod_change() {
        let (snapshots, newest) = watch::channel(Arc::new(Snapshot::default()));
        let (own, seen_here) = watch::channel(Vec::new());
        let mut state = LocalOverlay::new(newest, seen_here);
        _ = state.latest();
        own.send_replace(vec![presence("web", Some(2), true)]);
        assert!(state.changed().await);
        _ = state.latest();
        let mut snapshot = Snapshot::default();
        let settings = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}});
        create(&mut snapshot, &quorate_objects::kinds::CONFIGMAPS, settings);
        snapshots.send_replace(Arc::new(snapshot.clone()));
        assert_eq!(futures_util::FutureExt::now_or_never(state.changed()), None, "a ConfigMap is irrelevant");
        create(&mut snapshot, &PODS, pod("web", "10.214.1.2"));
        snapshots.send_replace(Arc::new(snapshot));
        assert!(state.changed().await);
        drop(own);
        assert!(!state.changed().await);
    }
}
