//! The objects that a node's Ingress proxy gets, as changes between snapshots (pure).
//!
//! The proxy faces the internet, so it sees no more than a worker that serves Ingresses.

use std::{collections::BTreeSet, sync::Arc};

use quorate_ingress::process::ObjectChange;
use quorate_objects::snapshot::{DependencyTracker, Snapshot};
use quorate_proto::kv::key::Key;

use super::{
    delta::changed_keys,
    view::{Entries, ViewBuilder, add_ingresses},
};

/// The state that a proxy has been sent.
pub struct ProxyView {
    builder: ViewBuilder,
    /// The Ingresses and the objects that they refer to. `None` before the first snapshot.
    ingresses: Option<Entries>,
    /// Tracks the reads of `ingresses`, which is its only task.
    tracker: DependencyTracker<()>,
}

impl Default for ProxyView {
    fn default() -> Self {
        // The proxy must know the pods that hold a host port, and those that have left their Service
        // but still finish requests.
        Self { builder: ViewBuilder::for_proxy(), ingresses: None, tracker: DependencyTracker::default() }
    }
}

impl ProxyView {
    /// Moves to a newer snapshot, and returns the changes to the view.
    pub fn advance(&mut self, snapshot: &Arc<Snapshot>) -> Vec<ObjectChange> {
        let old_shared = self.builder.shared.clone();
        self.builder.advance(snapshot);
        let mut changed: BTreeSet<Key> = changed_keys(&old_shared, &self.builder.shared).cloned().collect();

        let is_outdated = !self.tracker.advance(snapshot, |_| {}).is_empty() || self.ingresses.is_none();
        let ingresses = self.ingresses.get_or_insert_default();
        if is_outdated {
            let mut current = Entries::new();
            self.tracker.run(&(), |tracked| add_ingresses(tracked, &mut current));
            changed.extend(changed_keys(ingresses, &current).cloned());
            *ingresses = current;
        }

        let to_change = |key: Key| {
            let entry = ingresses.get(&key).or_else(|| self.builder.shared.get(&key));
            ObjectChange { value: entry.map(|entry| entry.value.clone()), key }
        };
        changed.into_iter().map(to_change).collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::{kinds::Kind, object::Object};
    use quorate_proto::kv::txn::Txn;
    use quorate_routing::ingress::builtin_class;
    use serde_json::{Value, json};

    use super::*;

    fn put(snapshot: &mut Snapshot, value: Value) {
        let object = Object::from_value(value).unwrap();
        let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
    }

    fn core(kind: &str, namespace: &str, name: &str, data: &Value) -> Value {
        json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "namespace": namespace}, "data": data})
    }

    fn ingress(annotations: &Value) -> Value {
        let metadata = json!({"name": "web", "namespace": "shop", "annotations": annotations});
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": {}})
    }

    /// Returns the names of the changed objects in order, with `-` in front of the removed ones.
    fn advance(view: &mut ProxyView, snapshot: &Snapshot) -> String {
        let describe =
            |change: &ObjectChange| format!("{}{}", if change.value.is_some() { "" } else { "-" }, change.key.name());
        let mut names: Vec<String> = view.advance(&Arc::new(snapshot.clone())).iter().map(describe).collect();
        names.sort();
        names.join(" ")
    }

    #[test]
    fn proxy_gets_only_the_secrets_and_config_maps_that_are_referred_to() {
        let mut snapshot = Snapshot::default();
        put(&mut snapshot, builtin_class());
        let settings = json!({"ingress-default-certificate": "kube-system/fallback"});
        put(&mut snapshot, core("ConfigMap", "kube-system", "quorate-network", &settings));
        put(&mut snapshot, core("Secret", "kube-system", "fallback", &json!({})));
        for (kind, name) in [("Secret", "ca"), ("Secret", "database"), ("ConfigMap", "headers"), ("ConfigMap", "app")] {
            put(&mut snapshot, core(kind, "shop", name, &json!({})));
        }
        let annotations = json!({
            "nginx.ingress.kubernetes.io/auth-tls-secret": "shop/ca",
            "nginx.ingress.kubernetes.io/auth-url": "http://auth.shop.svc/verify",
            "nginx.ingress.kubernetes.io/auth-proxy-set-headers": "shop/headers",
        });
        put(&mut snapshot, ingress(&annotations));
        let mut view = ProxyView::default();
        assert_eq!(advance(&mut view, &snapshot), "ca fallback headers quorate quorate-network web");

        put(&mut snapshot, core("Secret", "shop", "database", &json!({"password": "YQ=="})));
        assert_eq!(advance(&mut view, &snapshot), "");
        put(&mut snapshot, core("Secret", "shop", "ca", &json!({"ca.crt": "YQ=="})));
        assert_eq!(advance(&mut view, &snapshot), "ca");
        put(&mut snapshot, ingress(&json!({})));
        assert_eq!(advance(&mut view, &snapshot), "-ca -headers web");
    }

    #[test]
    fn proxy_still_knows_a_lost_node_that_has_been_deleted() {
        let mut snapshot = Snapshot::default();
        let node = json!({
            "apiVersion": "v1", "kind": "Node",
            "metadata": {"name": "n2", "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["example.com/keep"]},
            "status": {"conditions": [{"type": "Ready", "status": "Unknown"}]},
        });
        put(&mut snapshot, node);
        assert_eq!(advance(&mut ProxyView::default(), &snapshot), "n2");
    }

    #[test]
    fn proxy_gets_a_pod_without_a_service_but_not_its_environment() {
        let mut snapshot = Snapshot::default();
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "namespace": "shop"},
            "spec": {"containers": [{"env": [{"name": "TOKEN", "value": "confidential"}], "ports": [{"hostPort": 80}]}]},
            "status": {"podIP": "10.214.1.2"},
        });
        put(&mut snapshot, pod);
        let changes = ProxyView::default().advance(&Arc::new(snapshot));
        let text = String::from_utf8_lossy(&changes[0].value.as_ref().unwrap().document.0).into_owned();
        assert!(text.contains("hostPort") && !text.contains("confidential"), "{text}");
    }
}
