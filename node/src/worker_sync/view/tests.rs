use quorate_objects::{endpoints, kinds::INGRESSES};
use quorate_proto::{ids::ClusterId, kv::txn::Txn, random::Random as _, testing::SeededRandom};
use serde_json::{Value, json};

use super::*;
use crate::{keys::testing::KeyedCluster, membership::registration::provider_id};

fn with_workers() -> KeyedCluster {
    let mut cluster = KeyedCluster::new();
    for id in [1, 2] {
        let spec = json!({"providerID": provider_id(ClusterId(1), NodeId(id))});
        cluster.patch_node(
            &format!("w{id}"),
            &json!({"metadata": {"labels": {node_role::ROLE_LABEL: "worker"}}, "spec": spec}),
        );
    }
    cluster
}

fn pod(node: &str, app: &str, secret: &str) -> Value {
    let env = json!([{"name": "A", "value": format!("literal-{node}")}, {"name": "B", "valueFrom": {"secretKeyRef": {"name": secret}}}]);
    json!({
        "metadata": {"labels": {"app": app}},
        "spec": {"nodeName": node, "containers": [{"name": "c", "env": env, "ports": [{"name": "http", "containerPort": 80}]}]},
        "status": {"podIP": "10.214.1.2", "conditions": [{"type": "Ready", "status": "True"}]},
    })
}

fn service(app: &str) -> Value {
    json!({"spec": {"clusterIP": "10.213.0.5", "selector": {"app": app}, "ports": [{"port": 80, "targetPort": "http"}]}})
}

fn view_of(cluster: &KeyedCluster, worker: u128) -> Entries {
    let mut builder = ViewBuilder::default();
    builder.advance(&Arc::new(cluster.snapshot.clone()));
    let mut view = builder.shared.clone();
    view.extend(builder.private_view(NodeId(worker)).unwrap().entries);
    view
}

fn text_of(view: &Entries) -> String {
    view.values().map(|entry| String::from_utf8_lossy(&entry.value.document.0)).collect()
}

#[test]
fn worker_sees_only_the_secrets_and_environment_of_its_own_pods() {
    let mut cluster = with_workers();
    cluster.patch(&SERVICES, "web", &service("web"));
    for node in ["w1", "w2"] {
        cluster.patch(&SECRETS, node, &json!({"data": {"k": format!("secret-{node}")}}));
        cluster.patch(&PODS, node, &pod(node, "web", node));
    }
    let text = text_of(&view_of(&cluster, 1));
    assert!(text.contains("secret-w1") && text.contains("literal-w1"), "{text}");
    for hidden in ["secret-w2", "literal-w2", "sealedKey", "encryption"] {
        assert!(!text.contains(hidden), "{hidden} is in {text}");
    }
}

#[test]
fn ingress_secrets_need_the_label() {
    let mut cluster = with_workers();
    cluster.patch(&INGRESSCLASSES, "quorate", &quorate_objects::ingress::builtin_class());
    cluster.patch(&SECRETS, "tls", &json!({"data": {"tls.key": "private-key"}}));
    cluster.patch(&INGRESSES, "shop", &json!({"spec": {"tls": [{"secretName": "tls", "hosts": ["shop.test"]}]}}));
    cluster.patch_node("w2", &json!({"metadata": {"labels": {node_role::INGRESS_LABEL: "true"}}}));
    assert_eq!([1, 2].map(|worker| text_of(&view_of(&cluster, worker)).contains("private-key")), [false, true]);
}

#[test]
fn incremental_view_equals_a_fresh_one_and_yields_the_same_endpoints() {
    for seed in 0..20 {
        let (random, mut cluster, mut builder) = (SeededRandom::new(seed), with_workers(), ViewBuilder::default());
        let pick = |names: &[&'static str]| names[random.number() as usize % names.len()];
        let mut private = None;
        for _ in 0..60 {
            let (name, app) = (pick(&["a", "b", "c"]), pick(&["a", "b"]));
            let (kind, patch) = match random.number() % 8 {
                0..=3 => (&PODS, pod(pick(&["w1", "w2"]), app, pick(&["a", "b"]))),
                4 | 5 => (&SERVICES, service(app)),
                6 => (&SECRETS, json!({"data": {"k": app}})),
                _ => (&NETWORKPOLICIES, json!({"spec": {}})),
            };
            match random.number() % 3 {
                0 => drop(cluster.snapshot.commit(&Txn::new().delete(kind.key(Some("default"), name).unwrap()))),
                _ => cluster.patch(kind, name, &patch),
            }
            if builder.advance(&Arc::new(cluster.snapshot.clone())).contains(&NodeId(1)) || private.is_none() {
                private = builder.private_view(NodeId(1));
            }
            let mut view = builder.shared.clone();
            view.extend(private.clone().unwrap().entries);
            assert_eq!(view, view_of(&cluster, 1), "seed {seed}");
            let rows = view.values().map(|entry| (entry.key.clone(), entry.value.clone()));
            let seen = Snapshot::load(cluster.snapshot.revision(), rows).unwrap();
            assert_eq!(endpoints::derive(&seen), endpoints::derive(&cluster.snapshot), "seed {seed}");
        }
    }
}

#[test]
fn owner_outdates_views_only_when_their_part_of_it_changes() {
    let (mut cluster, mut builder) = (with_workers(), ViewBuilder::default());
    cluster.patch(&REPLICASETS, "web", &json!({"metadata": {"uid": "rs"}}));
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "rs", "controller": true});
    cluster.patch(&PODS, "a", &json!({"metadata": {"ownerReferences": [owner]}, "spec": {"nodeName": "w1"}}));
    builder.advance(&Arc::new(cluster.snapshot.clone()));
    assert!([1, 2].iter().all(|worker| builder.private_view(NodeId(*worker)).is_some()));

    cluster.patch(&REPLICASETS, "web", &json!({"status": {"readyReplicas": 1}}));
    assert_eq!(builder.advance(&Arc::new(cluster.snapshot.clone())), BTreeSet::new());

    cluster.patch(&REPLICASETS, "web", &json!({"metadata": {"annotations": {"pin": "new-digest"}}}));
    assert_eq!(builder.advance(&Arc::new(cluster.snapshot.clone())), BTreeSet::from([NodeId(1)]));
    assert!(text_of(&builder.private_view(NodeId(1)).unwrap().entries).contains("new-digest"));
}
