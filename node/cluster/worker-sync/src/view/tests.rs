use quorate_keys::{
    rotation,
    state::KeyState,
    testing::{KeyedCluster, at},
};
use quorate_membership::registration::provider_id;
use quorate_objects::{
    kinds::{DEPLOYMENTS, JOINTOKENS, PERSISTENTVOLUMES, RESOURCECLAIMS, SERVICEACCOUNTS},
    settings,
};
use quorate_proto::{ids::ClusterId, kv::txn::Txn, random::Random as _, testing::SeededRandom};
use quorate_routing::endpoints;
use quorate_storage::replicated_volume::{
    self, Slot,
    record::{Record, Replica},
};
use serde_json::{Value, json};

use super::*;

pub(crate) fn with_workers() -> KeyedCluster {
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

pub(crate) fn pod(node: &str, app: &str, secret: &str) -> Value {
    let env = json!([{"name": "A", "value": format!("literal-{node}")}, {"name": "B", "valueFrom": {"secretKeyRef": {"name": secret}}}]);
    json!({
        "metadata": {"labels": {"app": app}},
        "spec": {"nodeName": node, "containers": [{"name": "c", "env": env, "ports": [{"name": "http", "containerPort": 80}]}]},
        "status": {"podIP": "10.214.1.2", "conditions": [{"type": "Ready", "status": "True"}]},
    })
}

pub(crate) fn service(app: &str) -> Value {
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
    cluster.patch(&INGRESSCLASSES, "quorate", &quorate_routing::ingress::builtin_class());
    cluster.patch(&SECRETS, "tls", &json!({"data": {"tls.key": "private-key"}}));
    cluster.patch(&INGRESSES, "shop", &json!({"spec": {"tls": [{"secretName": "tls", "hosts": ["shop.test"]}]}}));
    cluster.patch_node("w2", &json!({"metadata": {"labels": {node_role::INGRESS_LABEL: "true"}}}));
    assert_eq!([1, 2].map(|worker| text_of(&view_of(&cluster, worker)).contains("private-key")), [false, true]);
}

#[test]
fn all_workers_get_the_claims_to_ports_and_ingress_workers_those_to_hosts() {
    let mut cluster = with_workers();
    cluster.patch(&INGRESSCLASSES, "quorate", &quorate_routing::ingress::builtin_class());
    cluster.patch_node("w2", &json!({"metadata": {"labels": {node_role::INGRESS_LABEL: "true"}}}));
    let ingress = json!({"rules": [{"host": "shop.test"}]});
    let balancer = json!({"type": "LoadBalancer", "ports": [{"port": 8080}]});
    for (kind, spec) in [(&INGRESSES, ingress), (&SERVICES, balancer)] {
        cluster.patch(kind, "shop", &json!({}));
        let stored = cluster.snapshot.find(kind, None, "shop").unwrap();
        let mut object = stored.object.clone();
        object.set(&["spec"], spec);
        let after = quorate_routing::claim_admission::preview_write(&cluster.snapshot, &stored.key, &object);
        cluster.snapshot = after.unwrap();
    }
    for (claim, expected) in
        [("port:TCP:443", [true; 2]), ("port:TCP:8080", [true; 2]), ("host:shop.test", [false, true])]
    {
        assert_eq!([1, 2].map(|worker| text_of(&view_of(&cluster, worker)).contains(claim)), expected, "{claim}");
    }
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

#[test]
fn worker_receives_a_pin_record_that_is_created_after_its_pod() {
    let (mut cluster, mut builder) = (with_workers(), ViewBuilder::default());
    cluster.patch(&JOBS, "once", &json!({"metadata": {"uid": "job"}}));
    let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "once", "uid": "job", "controller": true});
    cluster.patch(&PODS, "a", &json!({"metadata": {"ownerReferences": [owner]}, "spec": {"nodeName": "w1"}}));
    builder.advance(&Arc::new(cluster.snapshot.clone()));
    assert!([1, 2].iter().all(|worker| builder.private_view(NodeId(*worker)).is_some()));

    for (container, pin) in [("main", "work:1 sha256:first"), ("log", "log:1 sha256:second")] {
        let annotations = json!({(quorate_objects::image::pin_annotation(container)): pin});
        cluster.patch(&CONTROLLERREVISIONS, "image-pins-job", &json!({"metadata": {"annotations": annotations}}));
        assert_eq!(builder.advance(&Arc::new(cluster.snapshot.clone())), BTreeSet::from([NodeId(1)]));
        assert!(text_of(&builder.private_view(NodeId(1)).unwrap().entries).contains(pin));
    }
}

/// Returns whether each of the two workers gets any part of an object.
fn who_sees(cluster: &KeyedCluster, kind: &Kind, namespace: &str, name: &str) -> [bool; 2] {
    let key = kind.key(kind.namespaced.then_some(namespace), name).unwrap();
    assert!(cluster.snapshot.get(&key).is_some(), "{key} does not exist");
    [1, 2].map(|worker| view_of(cluster, worker).contains_key(&key))
}

#[test]
fn each_reference_reveals_one_object_to_the_pods_own_worker() {
    let projected = |source: Value| json!({"volumes": [{"projected": {"sources": [source]}}]});
    let named = json!({"name": "x"});
    let mut cases = vec![
        (&SECRETS, json!({"imagePullSecrets": [named]})),
        (&SECRETS, json!({"volumes": [{"secret": {"secretName": "x"}}]})),
        (&SECRETS, projected(json!({"secret": named}))),
        (&CONFIGMAPS, json!({"volumes": [{"configMap": named}]})),
        (&CONFIGMAPS, projected(json!({"configMap": named}))),
        (&PERSISTENTVOLUMECLAIMS, json!({"volumes": [{"persistentVolumeClaim": {"claimName": "x"}}]})),
        (&SERVICEACCOUNTS, json!({"serviceAccountName": "x"})),
        (&RESOURCECLAIMS, json!({"resourceClaims": [{"name": "y", "resourceClaimName": "x"}]})),
    ];
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        cases.extend([
            (&SECRETS, json!({list: [{"envFrom": [{"secretRef": named}]}]})),
            (&SECRETS, json!({list: [{"env": [{"valueFrom": {"secretKeyRef": named}}]}]})),
            (&CONFIGMAPS, json!({list: [{"envFrom": [{"configMapRef": named}]}]})),
            (&CONFIGMAPS, json!({list: [{"env": [{"valueFrom": {"configMapKeyRef": named}}]}]})),
        ]);
    }
    for (referenced, spec) in cases {
        let mut cluster = with_workers();
        cluster.patch(&PODS, "web", &json!({"spec": spec}));
        cluster.patch(&PODS, "web", &json!({"spec": {"nodeName": "w1"}}));
        for kind in [&SECRETS, &CONFIGMAPS, &PERSISTENTVOLUMECLAIMS, &SERVICEACCOUNTS, &RESOURCECLAIMS] {
            for (namespace, name) in [("default", "x"), ("default", "y"), ("other", "x")] {
                cluster.patch_in(kind, namespace, name, &json!({}));
                let is_referenced = kind == referenced && namespace == "default" && name == "x";
                let seen = who_sees(&cluster, kind, namespace, name);
                assert_eq!(seen, [is_referenced, false], "{} {namespace}/{name} with {spec}", kind.kind);
            }
        }
    }
}

#[test]
fn generated_resource_claim_follows_the_status_of_its_pod() {
    let mut cluster = with_workers();
    let entries = json!([{"name": "gpu", "resourceClaimTemplateName": "x"}]);
    cluster.patch(&PODS, "web", &json!({"spec": {"nodeName": "w1", "resourceClaims": entries}}));
    cluster.patch(&RESOURCECLAIMS, "x", &json!({}));
    assert_eq!(who_sees(&cluster, &RESOURCECLAIMS, "default", "x"), [false, false]);
    let statuses = json!([{"name": "gpu", "resourceClaimName": "x"}]);
    cluster.patch(&PODS, "web", &json!({"status": {"resourceClaimStatuses": statuses}}));
    assert_eq!(who_sees(&cluster, &RESOURCECLAIMS, "default", "x"), [true, false]);
}

#[test]
fn objects_that_no_pod_refers_to_are_shared_by_kind() {
    let cases = [
        (&SERVICES, "default", "x", true),
        (&NETWORKPOLICIES, "default", "x", true),
        (&NAMESPACES, "", "x", true),
        (&RUNTIMECLASSES, "", "x", true),
        (&NODES, "", "n1", true),
        (&CONFIGMAPS, settings::NAMESPACE, network_settings::NAME, true),
        (&CONFIGMAPS, settings::NAMESPACE, "x", false),
        (&CONFIGMAPS, "default", network_settings::NAME, false),
        (&SECRETS, settings::NAMESPACE, network_settings::NAME, false),
        (&SECRETS, settings::NAMESPACE, acme::ACCOUNT_SECRET, false),
        (&JOINTOKENS, "", "x", false),
        (&SERVICEACCOUNTS, "default", "default", false),
        (&DEPLOYMENTS, "default", "x", false),
        (&REPLICASETS, "default", "x", false),
        (&JOBS, "default", "x", false),
        (&PERSISTENTVOLUMES, "", "x", false),
        (&INGRESSES, "default", "x", false),
    ];
    let mut cluster = with_workers();
    for (kind, namespace, name, is_shared) in cases {
        cluster.patch_in(kind, namespace, name, &json!({}));
        assert_eq!(who_sees(&cluster, kind, namespace, name), [is_shared; 2], "{} {namespace}/{name}", kind.kind);
    }
}

#[test]
fn other_pods_are_shared_only_as_endpoints_or_policy_peers() {
    let partial_match = json!({"spec": {"selector": {"app": "web", "tier": "front"}}});
    let cases = [
        ("selected", &SERVICES, "default", service("web"), true),
        ("other selector", &SERVICES, "default", service("db"), false),
        ("only the first label matches", &SERVICES, "default", partial_match, false),
        ("no selector", &SERVICES, "default", json!({"spec": {}}), false),
        ("Service in another namespace", &SERVICES, "other", service("web"), false),
        ("policy in any namespace", &NETWORKPOLICIES, "other", json!({"spec": {}}), true),
    ];
    for (case, kind, namespace, object, is_shared) in cases {
        let mut cluster = with_workers();
        cluster.patch(&PODS, "web", &pod("w1", "web", "password"));
        cluster.patch_in(kind, namespace, "x", &object);
        assert_eq!(who_sees(&cluster, &PODS, "default", "web"), [true, is_shared], "{case}");
        cluster.patch(&PODS, "web", &json!({"status": {"podIP": null}}));
        assert_eq!(who_sees(&cluster, &PODS, "default", "web"), [true, false], "{case}, without an address");
    }
}

#[test]
fn slices_are_shared_only_for_a_service_without_selector() {
    for (existing, is_shared) in [(None, false), (Some(service("web")), false), (Some(json!({"spec": {}})), true)] {
        let mut cluster = with_workers();
        let mut builder = ViewBuilder::default();
        cluster.patch(&ENDPOINTSLICES, "x", &json!({"metadata": {"labels": {SERVICE_NAME: "web"}}}));
        builder.advance(&Arc::new(cluster.snapshot.clone()));
        if let Some(existing) = &existing {
            cluster.patch(&SERVICES, "web", existing);
        }
        builder.advance(&Arc::new(cluster.snapshot.clone()));
        let key = ENDPOINTSLICES.key(Some("default"), "x").unwrap();
        assert_eq!(builder.shared.contains_key(&key), is_shared, "{existing:?}");
    }
}

#[test]
fn confidential_fields_of_shared_objects_are_not_sent() {
    const HIDDEN: &str = "confidential";
    let container = |field: &str, value: Value| json!({"spec": {"containers": [{"ports": [], field: value}]}});
    let last_applied = json!({"kubectl.kubernetes.io/last-applied-configuration": HIDDEN});
    let cases = [
        (&PODS, "web", container("env", json!([{"name": "A", "value": HIDDEN}]))),
        (&PODS, "web", container("command", json!([HIDDEN]))),
        (&PODS, "web", container("args", json!([HIDDEN]))),
        (&PODS, "web", container("image", json!(HIDDEN))),
        (&PODS, "web", json!({"spec": {"initContainers": [{"ports": [], "args": [HIDDEN]}]}})),
        (&PODS, "web", json!({"spec": {"volumes": [{"secret": {"secretName": HIDDEN}}]}})),
        (&PODS, "web", json!({"metadata": {"annotations": {"note": HIDDEN}}})),
        (&PODS, "web", json!({"status": {"message": HIDDEN}})),
        (&PODS, "web", json!({"status": {"conditions": [{"type": "Ready", "status": "False", "message": HIDDEN}]}})),
        (&NODES, "w1", json!({"metadata": {"annotations": {"note": HIDDEN}, "labels": {"rack": HIDDEN}}})),
        (&NODES, "w1", json!({"status": {"addresses": [{"type": "Hostname", "address": HIDDEN}]}})),
        (&CLUSTERS, "cluster", json!({"spec": {"futureField": HIDDEN, "authority": {"futureField": HIDDEN}}})),
        (&SERVICES, "web", json!({"metadata": {"annotations": last_applied}})),
        (&SERVICES, "web", json!({"metadata": {"managedFields": [{"manager": HIDDEN}]}})),
    ];
    for (kind, name, patch) in cases {
        let mut cluster = with_workers();
        cluster.patch(&SERVICES, "web", &service("web"));
        cluster.patch(&PODS, "web", &pod("w1", "web", "password"));
        cluster.patch(kind, name, &patch);
        assert_eq!(who_sees(&cluster, kind, "default", name), [true, true], "{patch}");
        assert!(!text_of(&view_of(&cluster, 2)).contains(HIDDEN), "{patch}");
    }
}

#[test]
fn worker_gets_both_certificates_but_no_key_during_a_rotation() {
    let mut cluster = with_workers();
    for name in ["w1", "w2"] {
        cluster.patch_node(name, &json!({"metadata": {"annotations": {node_role::PUBLIC_KEY: "k"}}}));
    }
    let start = rotation::start(&cluster.snapshot, &cluster.sealer, 60, at(0)).unwrap();
    cluster.snapshot.commit(&start).unwrap();
    let state = KeyState::read(&cluster.snapshot).unwrap();
    let rotation = state.rotation.unwrap();
    let text = text_of(&view_of(&cluster, 1));

    for public in [&state.authority.certificate, &rotation.previous_certificate, &state.bridges[0]] {
        assert!(text.contains(public), "{public} is not in {text}");
    }
    let data_keys = state.encryption.unwrap().keys.into_iter().map(|key| key.sealed_key);
    for sealed in data_keys.chain([state.authority.sealed_key, rotation.sealed_cluster_key]) {
        assert!(!text.contains(&sealed), "{sealed} is in {text}");
    }
}

#[test]
fn ingress_worker_never_gets_the_key_of_the_acme_account() {
    let mut cluster = with_workers();
    let namespace = settings::NAMESPACE;
    cluster.patch_node("w1", &json!({"metadata": {"labels": {node_role::INGRESS_LABEL: "true"}}}));
    cluster.patch(&INGRESSCLASSES, "quorate", &quorate_routing::ingress::builtin_class());
    let account = json!({"data": {acme::THUMBPRINT: "public-part", "key": "private-part"}});
    cluster.patch_in(&SECRETS, namespace, acme::ACCOUNT_SECRET, &account);
    for tls in [json!([]), json!([{"secretName": acme::ACCOUNT_SECRET, "hosts": ["shop.test"]}])] {
        cluster.patch_in(&INGRESSES, namespace, "shop", &json!({"spec": {"tls": tls}}));
        let text = text_of(&view_of(&cluster, 1));
        assert!(text.contains("public-part") && !text.contains("private-part"), "{text}");
    }
}

#[test]
fn secret_and_volume_are_withdrawn_with_the_last_pod() {
    let mut cluster = with_workers();
    let mut builder = ViewBuilder::default();
    cluster.patch(&SECRETS, "password", &json!({}));
    cluster.patch(&PERSISTENTVOLUMES, "disk", &json!({}));
    cluster.patch(&PERSISTENTVOLUMECLAIMS, "data", &json!({"spec": {"volumeName": "disk"}}));
    for name in ["a", "b"] {
        cluster.patch(&PODS, name, &pod("w1", "web", "password"));
        cluster.patch(&PODS, name, &json!({"spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]}}));
    }
    builder.advance(&Arc::new(cluster.snapshot.clone()));
    builder.private_view(NodeId(1)).unwrap();

    for (deleted, remaining) in [("a", vec!["b", "data", "disk", "password", "w1"]), ("b", vec!["w1"])] {
        cluster.snapshot.commit(&Txn::new().delete(PODS.key(Some("default"), deleted).unwrap())).unwrap();
        assert!(builder.advance(&Arc::new(cluster.snapshot.clone())).contains(&NodeId(1)));
        let entries = builder.private_view(NodeId(1)).unwrap().entries;
        let names: BTreeSet<_> = entries.keys().map(Key::name).collect();
        assert_eq!(Vec::from_iter(names), remaining);
    }
}

#[test]
fn only_workers_have_a_private_view() {
    for (role, has_view) in [(json!("worker"), true), (json!("witness"), false), (Value::Null, false)] {
        let mut cluster = with_workers();
        let mut builder = ViewBuilder::default();
        cluster.patch_node("w1", &json!({"metadata": {"labels": {node_role::ROLE_LABEL: role}}}));
        builder.advance(&Arc::new(cluster.snapshot.clone()));
        assert_eq!(builder.private_view(NodeId(1)).is_some(), has_view, "{role}");
        assert_eq!(builder.private_view(NodeId(9)), None, "the node does not exist");
    }
}

#[test]
fn worker_gets_only_the_node_secrets_of_volumes_that_are_bound_to_its_pods() {
    let mut cluster = with_workers();
    for name in ["stage", "controller", "inline"] {
        cluster.patch(&SECRETS, name, &json!({"data": {"k": format!("secret-{name}")}}));
    }
    let secret = |name: &str| json!({"namespace": "default", "name": name});
    let source = json!({
        "driver": "d", "volumeHandle": "h",
        "nodeStageSecretRef": secret("stage"), "controllerPublishSecretRef": secret("controller"),
    });
    cluster.patch(&PERSISTENTVOLUMES, "v", &json!({"spec": {"csi": source, "claimRef": {"uid": "uid-w1-data"}}}));
    cluster.patch(&CSIDRIVERS, "d", &json!({"spec": {"podInfoOnMount": true}}));
    // Both claims name the volume, but it is bound to that of w1.
    for node in ["w1", "w2"] {
        cluster.patch(&PERSISTENTVOLUMECLAIMS, &format!("{node}-data"), &json!({"spec": {"volumeName": "v"}}));
        let volumes = json!([{"name": "data", "ephemeral": {}}]);
        cluster.patch(&PODS, node, &json!({"spec": {"nodeName": node, "volumes": volumes}}));
        cluster.patch(&CSINODES, node, &json!({"spec": {"drivers": [{"nodeID": format!("id-of-{node}")}]}}));
        let status = json!({"status": {"attachmentMetadata": {"device": format!("device-of-{node}")}}});
        cluster.patch(&quorate_objects::kinds::VOLUMEATTACHMENTS, &csi::attachment_name("d", "h", node), &status);
    }
    let inline = json!([{"name": "a", "csi": {"driver": "d", "nodePublishSecretRef": {"name": "inline"}}}]);
    cluster.patch(&PODS, "inline", &json!({"spec": {"nodeName": "w2", "volumes": inline}}));
    let views = [1, 2].map(|worker| text_of(&view_of(&cluster, worker)));
    for (text, expected) in [
        ("secret-stage", [true, false]),
        ("secret-controller", [false, false]),
        ("secret-inline", [false, true]),
        ("device-of-w1", [true, false]),
        ("id-of-w2", [false, true]),
        ("podInfoOnMount", [true, true]),
    ] {
        assert_eq!(views.each_ref().map(|view| view.contains(text)), expected, "{text}");
    }
}

#[test]
fn worker_gets_only_the_secrets_that_built_in_drivers_need_for_its_pods() {
    let iqn = "iqn.2001-04.com.example:db";
    check_secret_ref("iscsi", &json!({"targetPortal": "san", "iqn": iqn, "chapAuthSession": true}));
    check_secret_ref("flexVolume", &json!({"driver": "example.com/cifs"}));
}

fn check_secret_ref(kind: &str, fields: &serde_json::Value) {
    let mut cluster = with_workers();
    for name in ["claimed", "inline"] {
        cluster.patch(&SECRETS, name, &json!({"data": {"k": format!("secret-{name}")}}));
    }
    let source = |secret: &str| {
        let mut source = fields.clone();
        source["secretRef"] = json!({"name": secret});
        source
    };
    let claim = json!({"namespace": "default", "uid": "uid-w1-data"});
    cluster.patch(&PERSISTENTVOLUMES, "v", &json!({"spec": {kind: source("claimed"), "claimRef": claim}}));
    // Both claims name the volume, but it is bound to that of w1.
    for node in ["w1", "w2"] {
        cluster.patch(&PERSISTENTVOLUMECLAIMS, &format!("{node}-data"), &json!({"spec": {"volumeName": "v"}}));
        let volumes = json!([{"name": "data", "ephemeral": {}}]);
        cluster.patch(&PODS, node, &json!({"spec": {"nodeName": node, "volumes": volumes}}));
    }
    let inline = json!([{"name": "a", kind: source("inline")}]);
    cluster.patch(&PODS, "inline", &json!({"spec": {"nodeName": "w2", "volumes": inline}}));
    let views = [1, 2].map(|worker| text_of(&view_of(&cluster, worker)));
    for (text, expected) in [("secret-claimed", [true, false]), ("secret-inline", [false, true])] {
        assert_eq!(views.each_ref().map(|view| view.contains(text)), expected, "{text}");
    }
}

#[test]
fn worker_sees_only_its_own_volume_operations_and_no_backup_target() {
    let mut cluster = with_workers();
    cluster.patch(&CLUSTERS, "cluster", &json!({"spec": {"clusterId": ClusterId(1)}}));
    cluster.patch(&CLUSTERS, "backup-credentials", &json!({"spec": {"backupCredentials": {"password": "p"}}}));
    cluster.patch_node("w1", &json!({"metadata": {"uid": "uid-w1"}}));
    let mut builder = ViewBuilder::default();
    builder.advance(&Arc::new(cluster.snapshot.clone()));

    let action = quorate_storage::volume_operation::Action::Backup { is_scheduled: false };
    let mut operation = Operation::new("op".to_owned(), ClusterId(1), Some("shop".to_owned()), action, 0);
    operation.node = Some(NodeRef { name: "w1".to_owned(), uid: "uid-w1".to_owned() });
    let key = operation.key().unwrap();
    cluster.snapshot.commit(&Txn::new().put(key.clone(), operation.to_document())).unwrap();
    assert_eq!(builder.advance(&Arc::new(cluster.snapshot.clone())), BTreeSet::from([NodeId(1)]));
    let view = view_of(&cluster, 1);
    assert!(view.contains_key(&key) && !view_of(&cluster, 2).contains_key(&key));
    assert!(!text_of(&view).contains("backup-credentials"));

    operation.waiting = Some("a lock".to_owned());
    cluster.snapshot.commit(&Txn::new().put(key, operation.to_document())).unwrap();
    assert_eq!(view_of(&cluster, 1), view);
}

#[test]
fn worker_sees_its_replicated_volumes_and_their_other_nodes() {
    let (mut cluster, mut builder) = (with_workers(), ViewBuilder::default());
    let supported = json!({(replicated_volume::SUPPORT): replicated_volume::SUPPORTED});
    cluster.patch_node("w1", &json!({"metadata": {"annotations": supported}}));
    let silent = json!({"conditions": [{"type": "Ready", "status": "Unknown"}]});
    let peer = json!({"metadata": {"uid": "uid-peer"}, "spec": {"podCIDR": "10.214.9.0/24"}, "status": silent});
    cluster.patch_node("peer", &peer);
    let served_by = |uid: &str| json!({"metadata": {"annotations": {(persistent_volume::NODE_UID): uid}}});
    cluster.patch(&PERSISTENTVOLUMES, "data", &served_by("uid-peer"));
    let mut outdated = |cluster: &KeyedCluster| {
        let outdated = builder.advance(&Arc::new(cluster.snapshot.clone()));
        assert!([1, 2].iter().all(|worker| builder.private_view(NodeId(*worker)).is_some()));
        outdated
    };
    outdated(&cluster);

    let record = Record::new(Replica::new("peer", 1), Replica::new("w1", 2), 0).unwrap();
    let slot = Slot::try_from(7_u16).unwrap();
    let mut volume = ReplicatedVolume { slot, volume: "data".to_owned(), record, reports: BTreeMap::new() };
    cluster.snapshot.commit(&Txn::new().put(volume.key().unwrap(), volume.to_document())).unwrap();
    assert_eq!(outdated(&cluster), BTreeSet::from([NodeId(1)]));
    assert_eq!(who_sees(&cluster, &REPLICATEDVOLUMES, "", "7"), [true, false]);
    assert_eq!(who_sees(&cluster, &PERSISTENTVOLUMES, "", "data"), [true, false]);

    let view = view_of(&cluster, 1);
    let rows = view.values().map(|entry| (entry.key.clone(), entry.value.clone()));
    let seen = Snapshot::load(cluster.snapshot.revision(), rows).unwrap();
    assert_eq!(ReplicatedVolume::find(&seen, slot).unwrap().unwrap().1, volume);
    assert!(replicated_volume::is_supported(&seen.find(&NODES, None, "w1").unwrap().object));
    let peer = &seen.find(&NODES, None, "peer").unwrap().object;
    assert!(persistent_volume::is_on(&volume.persistent_volume(&seen).unwrap().object, peer));
    assert_eq!(peer.as_node().ready_status(), Some("Unknown"));
    assert_eq!(quorate_membership::node_info::gateway_address(peer), Some([10, 214, 9, 1].into()));

    volume.record.replicas[1] = Replica::new("w2", 3);
    cluster.snapshot.commit(&Txn::new().put(volume.key().unwrap(), volume.to_document())).unwrap();
    assert_eq!(outdated(&cluster), BTreeSet::from([NodeId(1), NodeId(2)]));
    assert_eq!(who_sees(&cluster, &REPLICATEDVOLUMES, "", "7"), [false, true]);
}
