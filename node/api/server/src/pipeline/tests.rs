use insta::assert_snapshot;
use proptest::prelude::*;
use quorate_objects::kinds::{ADDRESSES, SERVICES};
use quorate_schema::schema;
use serde_json::json;

use super::*;
use crate::testing::{
    TestCluster, autoscaler, budget, config_map, cronjob, daemonset, deployment, document, job, node, pod,
    redact_kinds, service,
};

mod claims;
mod cluster_fields;
mod csi;
mod defaults;
mod file_modes;
mod ineffective_fields;
mod managed_fields;
mod pod_features;
mod protected_metadata;
mod quantities;
mod quota;
mod replication;
mod resize;
mod security;
mod service_account;
mod size;
mod stateful;
mod volume_sources;

fn changes(plans: &[WritePlan]) -> Vec<ChangeKind> {
    plans.iter().map(|plan| plan.change).collect()
}

#[test]
fn new_object_gets_uid_timestamp_generation_and_defaults() {
    let mut world = TestCluster::new();
    let plan = world.apply(&deployment("web")).unwrap();
    assert_eq!(plan.change, ChangeKind::Created);
    let stored = world.get("deploy", "web").unwrap();
    assert_eq!(stored, plan.object);
    assert_eq!((stored.generation(), stored.uid().len()), (1, 36));
    assert_eq!(stored.creation_timestamp(), Some("2027-01-15T08:00:00Z"));
    assert_eq!(stored.namespace(), Some("default"));
    assert_eq!(stored.text(&["spec", "strategy", "rollingUpdate", "maxSurge"]), Some("25%"));
    assert_eq!(stored.text(&["spec", "template", "spec", "restartPolicy"]), Some("Always"));
}

#[test]
fn reapplying_a_manifest_writes_nothing() {
    let mut world = TestCluster::new();
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "stringData": {"a": "b"}});
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
    for manifest in [
        deployment("web"),
        daemonset("agent"),
        pod("p"),
        service("web"),
        config_map("c", &json!({"a": "1"})),
        secret,
        namespace,
    ] {
        let first = world.apply(&manifest).unwrap();
        let revision = world.snapshot.revision();
        let again = world.apply(&manifest).unwrap();
        assert_eq!(changes(&[first, again]), [ChangeKind::Created, ChangeKind::Unchanged], "{manifest}");
        assert_eq!(world.snapshot.revision(), revision);
    }
}

#[test]
fn apply_removes_dropped_fields_and_keeps_foreign_ones() {
    let mut world = TestCluster::new();
    let mut manifest = config_map("c", &json!({"a": "1", "b": "2"}));
    world.apply(&manifest).unwrap();
    world.patch("cm", "c", &json!({"data": {"theirs": "3"}})).unwrap();
    manifest["data"] = json!({"a": "4"});
    assert_eq!(world.apply(&manifest).unwrap().change, ChangeKind::Configured);
    assert_eq!(world.get("cm", "c").unwrap().at(&["data"]), Some(&json!({"a": "4", "theirs": "3"})));
}

#[test]
fn apply_over_created_object_warns_and_keeps_fields() {
    let mut world = TestCluster::new();
    world.create(&config_map("c", &json!({"old": "1"}))).unwrap();
    let plan = world.apply(&config_map("c", &json!({"new": "2"}))).unwrap();
    assert_eq!(plan.warnings.len(), 1);
    assert_eq!(world.get("cm", "c").unwrap().at(&["data"]), Some(&json!({"old": "1", "new": "2"})));
    assert_eq!(world.apply(&config_map("c", &json!({"new": "2"}))).unwrap().warnings, [""; 0]);
}

#[test]
fn generation_increments_on_spec_but_not_label_change() {
    let mut world = TestCluster::new();
    let mut manifest = deployment("web");
    world.apply(&manifest).unwrap();
    manifest["metadata"]["labels"] = json!({"team": "shop"});
    assert_eq!(world.apply(&manifest).unwrap().object.generation(), 1);
    manifest["spec"]["template"]["spec"]["containers"][0]["image"] = json!("web:2");
    assert_eq!(world.apply(&manifest).unwrap().object.generation(), 2);
    assert_eq!(world.scale("deploy", "web", 5).unwrap().object.generation(), 3);
    assert_eq!(world.scale("deploy", "web", 5).unwrap().change, ChangeKind::Unchanged);
}

#[test]
fn server_managed_fields_are_stripped_from_input() {
    let mut world = TestCluster::new();
    let mut manifest = pod("p");
    manifest["metadata"]["uid"] = json!("mine");
    manifest["metadata"]["generation"] = json!(9);
    manifest["metadata"]["creationTimestamp"] = Value::Null;
    manifest["status"] = json!({"phase": "Running"});
    let stored = world.create(&manifest).unwrap().object;
    assert_ne!(stored.uid(), "mine");
    assert_eq!((stored.generation(), stored.text(&["status", "phase"])), (1, Some("Pending")));

    let plan = world.patch("pod", "p", &json!({"status": {"phase": "Failed"}, "metadata": {"generation": 9}})).unwrap();
    assert_eq!(plan.change, ChangeKind::Unchanged);
    assert_eq!(plan.warnings, ["`status` is managed by the cluster and was ignored"]);
}

#[test]
fn fetched_object_can_be_resubmitted_unchanged() {
    let mut world = TestCluster::new();
    let mut node_port = service("np");
    node_port["spec"]["type"] = json!("NodePort");
    for (kind, name, manifest) in [
        ("deploy", "web", deployment("web")),
        ("ds", "agent", daemonset("agent")),
        ("job", "once", job("once")),
        ("cj", "nightly", cronjob("nightly")),
        ("hpa", "web", autoscaler("web")),
        ("pod", "p", pod("p")),
        ("svc", "web", service("web")),
        ("svc", "np", node_port),
    ] {
        world.apply(&manifest).unwrap();
        let stored = world.snapshot.find(Kind::from_name(kind).unwrap(), None, name).unwrap();
        let shown = stored.to_served_object();
        assert_eq!(schema::check(&shown), Ok(Vec::new()), "the defaults of {name} cause no warnings");
        let shown = shown.into_value();
        assert_eq!(world.replace(&shown).unwrap().change, ChangeKind::Unchanged);
        assert_eq!(
            world.apply(&shown).unwrap().change,
            ChangeKind::Configured,
            "the last-applied annotation has changed"
        );
        assert_eq!(world.apply(&shown).unwrap().change, ChangeKind::Unchanged);
    }
}

#[test]
fn replace_preserves_omitted_service_addresses() {
    let mut world = TestCluster::new();
    let mut manifest = service("web");
    manifest["spec"]["type"] = json!("NodePort");
    let before = world.create(&manifest).unwrap().object;
    manifest["spec"]["selector"] = json!({"app": "other"});
    let after = world.replace(&manifest).unwrap().object;
    assert_eq!(before.at(&["spec", "clusterIP"]), after.at(&["spec", "clusterIP"]));
    assert_eq!(before.at(&["spec", "ports"]), after.at(&["spec", "ports"]));
}

#[test]
fn generate_name_is_unique_and_truncated() {
    let mut world = TestCluster::new();
    let mut manifest = config_map("", &json!({"a": "1"}));
    manifest["metadata"] = json!({"name": "", "generateName": "job-"});
    let first = world.create(&manifest).unwrap().object;
    let second = world.create(&manifest).unwrap().object;
    assert_eq!((first.name().len(), first.name() == second.name()), (9, false));
    manifest["metadata"] = json!({"generateName": format!("{}é", "x".repeat(57))});
    let third = world.create(&manifest).unwrap().object;
    assert_eq!(third.name().len(), 57 + 5, "truncation respects character boundaries");
}

#[test]
fn replanning_a_request_is_idempotent() {
    let world = TestCluster::new();
    let (settings, registry) = (crate::testing::settings(), ResourceRegistry::builtin());
    let context = RequestContext {
        wall: world.wall,
        request: RequestId(99),
        nonce: Some(1),
        settings: &settings,
        registry,
        options: WriteOptions::default(),
        mutation: Default::default(),
    };
    let manifest = document(&service("web"));
    let retry = RequestContext { nonce: Some(2), ..context };
    let other = RequestContext { request: RequestId(100), ..context };
    let mut snapshot = world.snapshot;
    let first = apply(&manifest, &snapshot, &context).unwrap();
    snapshot.commit(&first.txn).unwrap();
    let again = apply(&manifest, &snapshot, &retry).unwrap();
    let by_another = apply(&manifest, &snapshot, &other).unwrap();
    assert_eq!(changes(&[first, again, by_another]), [ChangeKind::Created, ChangeKind::Created, ChangeKind::Unchanged]);

    // The handler answers a retried create from the store's deduplication table.
    for (context, may_be_retry) in [(retry, true), (other, false)] {
        let failure = create(&manifest, &snapshot, &context).unwrap_err();
        assert_eq!((failure.error.reason, failure.may_be_retry), (Reason::AlreadyExists, may_be_retry));
    }
}

#[test]
fn uid_comes_from_neither_the_request_id_nor_the_manifest_nor_a_webhook() {
    let world = TestCluster::new();
    let mut manifest = config_map("c", &json!({}));
    manifest["metadata"] = json!({"name": "c", "namespace": "default", "uid": "chosen"});
    let mut mutated = manifest.clone();
    mutated["metadata"]["deletionTimestamp"] = json!("2027-01-15T08:00:00Z");
    let created = |nonce: u128| {
        let plan = world.dry_run(|snapshot, context| {
            let (request, mutation) = (RequestId(1), Mutation::Done(&mutated));
            let context = RequestContext { request, nonce: Some(nonce << 64), mutation, ..*context };
            create(&document(&manifest), snapshot, &context)
        });
        plan.unwrap().object
    };
    let (first, second) = (created(1), created(2));
    assert!(first.uid().starts_with("00000000-0000-4001-8000-0000") && first.uid().len() == 36, "{first}");
    assert_ne!(first.uid(), second.uid());
    assert!(!first.is_terminating());
}

#[test]
fn service_addresses_are_unique_and_released() {
    let mut world = TestCluster::new();
    let first = world.apply(&service("a")).unwrap().object;
    let address = first.text(&["spec", "clusterIP"]).unwrap().to_owned();
    let record = world.snapshot.find(&ADDRESSES, None, &address).unwrap().object.clone();
    assert_eq!(record.text(&["spec", "owner", "uid"]), Some(first.uid()));

    let mut second = service("b");
    second["spec"]["clusterIP"] = json!(address);
    let error = world.apply(&second).unwrap_err();
    assert!(error.because.contains("which is already allocated to service default/a"), "{error}");

    world.delete("svc", "a", None).unwrap();
    assert!(world.snapshot.find(&ADDRESSES, None, &address).is_none());
    assert_eq!(world.apply(&second).unwrap().object.text(&["spec", "clusterIP"]), Some(address.as_str()));
}

#[test]
fn address_of_deleted_owner_is_reusable() {
    let mut world = TestCluster::new();
    let first = world.apply(&service("a")).unwrap().object;
    let key = SERVICES.key(None, "a").unwrap();
    world.snapshot.commit(&Txn::new().delete(key)).unwrap();
    let mut second = service("b");
    second["spec"]["clusterIP"] = first.at(&["spec", "clusterIP"]).unwrap().clone();
    assert_eq!(world.apply(&second).unwrap().change, ChangeKind::Created);
}

#[test]
fn service_type_change_updates_allocations() {
    let mut world = TestCluster::new();
    let records = |world: &TestCluster| world.snapshot.list(&ADDRESSES).count();
    let mut manifest = service("web");
    manifest["spec"]["type"] = json!("NodePort");
    let stored = world.apply(&manifest).unwrap().object;
    let port = stored.at(&["spec", "ports"]).unwrap()[0]["nodePort"].as_u64().unwrap();
    assert!((30_000..=32_767).contains(&port));
    assert_eq!(records(&world), 2);

    manifest["spec"]["type"] = json!("LoadBalancer");
    let stored = world.apply(&manifest).unwrap().object;
    assert_eq!((stored.at(&["spec", "ports"]).unwrap()[0]["nodePort"].as_u64(), records(&world)), (Some(port), 2));

    manifest["spec"]["type"] = json!("ClusterIP");
    let stored = world.apply(&manifest).unwrap().object;
    assert_eq!(stored.at(&["spec", "ports"]).unwrap()[0].get("nodePort"), None);
    assert_eq!(stored.at(&["spec", "allocateLoadBalancerNodePorts"]), None);
    assert_eq!(records(&world), 1);

    manifest["spec"] = json!({"type": "ExternalName", "externalName": "shop.example.com"});
    let stored = world.apply(&manifest).unwrap().object;
    assert_eq!((stored.at(&["spec", "clusterIP"]), records(&world)), (None, 0));

    manifest["spec"] = json!({"clusterIP": "None", "selector": {"app": "web"}});
    world.delete("svc", "web", None).unwrap();
    let stored = world.apply(&manifest).unwrap().object;
    assert_eq!((stored.text(&["spec", "clusterIP"]), records(&world)), (Some("None"), 0));
}

#[test]
fn session_affinity_and_local_traffic_policy_are_accepted() {
    let mut world = TestCluster::new();
    let mut manifest = service("web");
    manifest["spec"]["sessionAffinity"] = json!("ClientIP");
    manifest["spec"]["internalTrafficPolicy"] = json!("Local");
    assert_eq!(world.apply(&manifest).unwrap().warnings, [""; 0]);
    manifest["spec"]["externalTrafficPolicy"] = json!("Local");
    let because = "`spec.externalTrafficPolicy` is `Local`, which requires the type `NodePort` or `LoadBalancer`";
    assert_eq!(world.apply(&manifest).unwrap_err().because, because);
    manifest["spec"]["type"] = json!("NodePort");
    assert_eq!(world.apply(&manifest).unwrap().warnings, [""; 0]);
}

#[test]
fn health_check_port_exists_only_for_local_load_balancers() {
    let mut world = TestCluster::new();
    let mut manifest = service("web");
    (manifest["spec"]["type"], manifest["spec"]["externalTrafficPolicy"]) = (json!("LoadBalancer"), json!("Local"));
    let mut port =
        |manifest: &Value| world.apply(manifest).unwrap().object.at(&["spec", "healthCheckNodePort"]).cloned();
    let allocated = port(&manifest);
    assert!(allocated.as_ref().is_some_and(|port| port.as_u64() >= Some(30_000)));
    manifest["metadata"]["labels"] = json!({"a": "b"});
    assert_eq!(port(&manifest), allocated);
    manifest["spec"]["externalTrafficPolicy"] = json!("Cluster");
    assert_eq!(port(&manifest), None);
}

#[test]
fn ingress_gets_the_default_class_and_checked_annotations() {
    let mut world = TestCluster::new();
    world.apply(&quorate_routing::ingress::builtin_class()).unwrap();
    let ingress = |annotation: &str, class: Option<&str>| {
        let annotations = json!({format!("nginx.ingress.kubernetes.io/{annotation}"): "yes"});
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let mut spec = json!({"defaultBackend": backend});
        class.into_iter().for_each(|class| spec["ingressClassName"] = class.into());
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": annotation, "annotations": annotations}, "spec": spec})
    };
    let plan = world.apply(&ingress("proxy-buffering", None)).unwrap();
    assert_eq!(plan.object.text(&["spec", "ingressClassName"]), Some("quorate"));
    assert!(matches!(&plan.warnings[..], [only] if only.contains("/proxy-buffering` has no effect")));
    for annotation in ["whitelist-source-range", "auth-url"] {
        assert!(world.apply(&ingress(annotation, None)).unwrap_err().because.contains(annotation));
        let warnings = world.apply(&ingress(annotation, Some("nginx"))).unwrap().warnings;
        assert!(matches!(&warnings[..], [only] if only.starts_with("ingress class `nginx` does not exist")));
    }
}

#[test]
fn unusable_password_is_a_warning_for_its_secret_and_its_ingress() {
    let mut world = TestCluster::new();
    world.apply(&quorate_routing::ingress::builtin_class()).unwrap();
    let secret = |users: &str| {
        let metadata = json!({"name": "users"});
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"auth": users}})
    };
    assert!(world.apply(&secret("ada:$unknown$salt$hash\n")).unwrap().warnings.is_empty());
    let annotations =
        json!({"nginx.ingress.kubernetes.io/auth-type": "basic", "nginx.ingress.kubernetes.io/auth-secret": "users"});
    let ingress = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"name": "web", "annotations": annotations},
        "spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}},
    });
    let warnings = world.apply(&ingress).unwrap().warnings;
    assert!(matches!(&warnings[..], [only] if only.contains("ada")), "{warnings:?}");
    let warnings = world.apply(&secret("bob:$unknown$salt$hash\n")).unwrap().warnings;
    assert!(matches!(&warnings[..], [only] if only.contains("bob")), "{warnings:?}");
    let warnings = world.apply(&secret(&"no entry\n".repeat(7))).unwrap().warnings;
    assert!(matches!(&warnings[..], [_, _, _, _, last] if last.ends_with("entries: 3")), "{warnings:?}");
}

#[test]
fn settings_file_in_another_encoding_is_refused() {
    let mut world = TestCluster::new();
    world.put(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-system"}}));
    for (name, key) in [("quorate-network", "dns-hosts"), ("quorate-security", "pod-security-enforce")] {
        let metadata = json!({"name": name, "namespace": "kube-system"});
        let settings =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "binaryData": {key: "/A=="}});
        let because = world.apply(&settings).unwrap_err().because;
        assert!(because.contains(&format!("binaryData[{key}]")) && because.contains("is not UTF-8"), "{because}");
    }
}

#[test]
fn service_families_follow_the_cluster_and_the_policy() {
    let mut world = TestCluster::new();
    let apply = |world: &mut TestCluster, name: &str, fields: Value| {
        let mut manifest = service(name);
        manifest["spec"].as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        let stored = world.apply(&manifest).map_err(|error| error.because)?.object;
        Ok::<_, String>(json!([stored.items(&["spec", "ipFamilies"]), stored.items(&["spec", "clusterIPs"])]))
    };
    let prefer = |address: &str| json!({"ipFamilyPolicy": "PreferDualStack", "clusterIP": address});
    assert_eq!(apply(&mut world, "single", prefer("10.213.0.19")), Ok(json!([["IPv4"], ["10.213.0.19"]])));
    for fields in [json!({"ipFamilyPolicy": "RequireDualStack"}), json!({"ipFamilies": ["IPv6"]})] {
        assert!(apply(&mut world, "b", fields).unwrap_err().contains("founded without IPv6 ranges"));
    }

    let ipv6 = json!({"services": "fd00:1::/112", "pods": "fd00:2::/112"});
    let spec = json!({"serviceRange": "10.213.0.0/16", "podRange": "10.214.0.0/16", "ipv6": ipv6});
    let kind = &quorate_objects::kinds::CLUSTERS;
    world.put(
        json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": "cluster"}, "spec": spec}),
    );
    assert_eq!(
        apply(&mut world, "a", prefer("10.213.0.20")),
        Ok(json!([["IPv4", "IPv6"], ["10.213.0.20", "fd00:1::14"]]))
    );
    assert_eq!(
        apply(&mut world, "a", json!({"ipFamilyPolicy": "SingleStack"})),
        Ok(json!([["IPv4"], ["10.213.0.20"]]))
    );
    assert_eq!(apply(&mut world, "b", json!({"clusterIP": "fd00:1::15"})), Ok(json!([["IPv6"], ["fd00:1::15"]])));
    let mismatch = json!({"ipFamilyPolicy": "RequireDualStack", "clusterIP": "10.213.0.30", "clusterIPs": ["10.213.0.30", "fd00:1::30"]});
    for (fields, problem) in [
        (json!({"clusterIP": "10.213.0.21"}), "already allocated to service default/b"),
        (json!({"clusterIP": "fd00:2::15"}), "in the service range fd00:1::/112"),
        (json!({"ipFamilies": ["IPv6", "IPv4"]}), "must be `RequireDualStack` or `PreferDualStack`"),
        (json!({"ipFamilies": ["IPv6"], "clusterIP": "10.213.0.30"}), "must be `IPv4`"),
        (mismatch, "must have the same offset"),
    ] {
        let error = apply(&mut world, "c", fields).unwrap_err();
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn exhausted_service_range_is_reported() {
    let mut world = TestCluster::new();
    world.settings_mut().service_range = (std::net::Ipv4Addr::new(10, 0, 0, 0), 29);
    let mut seen = std::collections::BTreeSet::new();
    for name in ["a", "b", "c", "d", "e"] {
        let stored = world.apply(&service(name)).unwrap().object;
        seen.insert(stored.text(&["spec", "clusterIP"]).unwrap().to_owned());
    }
    let expected = ["10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.5", "10.0.0.6"];
    assert_eq!(seen.into_iter().collect::<Vec<_>>(), expected);
    let error = world.apply(&service("f")).unwrap_err();
    assert_eq!(error.because, "all addresses in the service range 10.0.0.0/29 are allocated");
}

#[test]
fn only_bound_pods_are_deleted_gracefully() {
    let mut world = TestCluster::new();
    world.create(&pod("waiting")).unwrap();
    world.delete("pod", "waiting", None).unwrap();
    assert_eq!(world.get("pod", "waiting"), None);

    let mut manifest = pod("bound");
    manifest["spec"]["nodeName"] = json!("n1");
    world.create(&manifest).unwrap();
    let grace = |world: &TestCluster| {
        let pod = world.get("pod", "bound").unwrap();
        let seconds = pod.at(&["metadata", "deletionGracePeriodSeconds"]).and_then(Value::as_i64);
        (pod.deletion_timestamp().unwrap_or_default().to_owned(), seconds)
    };
    world.delete("pod", "bound", None).unwrap();
    assert_eq!(grace(&world), ("2027-01-15T08:00:30Z".to_owned(), Some(30)));
    world.delete("pod", "bound", Some(5)).unwrap();
    assert_eq!(grace(&world), ("2027-01-15T08:00:05Z".to_owned(), Some(5)));
    world.delete("pod", "bound", Some(60)).unwrap();
    assert_eq!(grace(&world).1, Some(5), "the grace period only shrinks");
    world.delete("pod", "bound", Some(1)).unwrap();
    assert_eq!(grace(&world).1, Some(1), "the node still has to stop the pod");

    world.put(node("n1", quorate_proto::ids::NodeId(1), "Unknown"));
    world.delete("node", "n1", None).unwrap();
    world.delete("pod", "bound", None).unwrap();
    assert_eq!(world.get("pod", "bound"), None, "the node no longer exists");
}

#[test]
fn deletion_waits_for_finalizers() {
    let mut world = TestCluster::new();
    let mut manifest = config_map("c", &json!({"a": "1"}));
    manifest["metadata"]["finalizers"] = json!(["example.com/a"]);
    world.create(&manifest).unwrap();
    world.delete("cm", "c", None).unwrap();
    assert!(world.get("cm", "c").unwrap().deletion_timestamp().is_some());
    let added = json!({"metadata": {"finalizers": ["example.com/a", "example.com/b"]}});
    assert!(world.patch("cm", "c", &added).is_err());
    world.patch("cm", "c", &json!({"metadata": {"finalizers": null}})).unwrap();
    assert_eq!(world.get("cm", "c"), None);
}

#[test]
fn create_fails_in_terminating_namespace() {
    let mut world = TestCluster::new();
    world.create(&json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}})).unwrap();
    let mut manifest = config_map("c", &json!({"a": "1"}));
    manifest["metadata"]["namespace"] = json!("shop");
    let early = world.dry_run(|snapshot, context| create(&document(&manifest), snapshot, context)).unwrap();
    world.delete("ns", "shop", None).unwrap();
    assert_eq!(world.get("ns", "shop").unwrap().text(&["status", "phase"]), Some("Terminating"));
    assert!(world.snapshot.commit(&early.txn).is_err(), "a create admitted before the deletion must conflict");
    assert_eq!(world.create(&manifest).unwrap_err().reason, Reason::Forbidden);
}

#[test]
fn node_patch_cordons_but_preserves_identity() {
    let mut world = TestCluster::new();
    let plan = world.patch("node", "n1", &json!({"spec": {"unschedulable": true, "providerID": "other"}})).unwrap();
    assert_eq!(plan.object.at(&["spec", "unschedulable"]), Some(&json!(true)));
    assert_eq!(
        plan.object.at(&["spec", "providerID"]),
        node("n1", quorate_proto::ids::NodeId(1), "True").pointer("/spec/providerID")
    );
    let plan = world.patch("node", "n1", &json!({"spec": {"unschedulable": null}})).unwrap();
    assert_eq!(plan.object.at(&["spec", "unschedulable"]), None);
}

#[test]
fn job_selects_by_uid_and_allows_mutable_field_updates() {
    let mut world = TestCluster::new();
    let stored = world.apply(&job("once")).unwrap().object;
    let uid = stored.uid().to_owned();
    assert_eq!(stored.text(&["spec", "selector", "matchLabels", "batch.kubernetes.io/controller-uid"]), Some(&*uid));
    assert_eq!(stored.text(&["spec", "template", "metadata", "labels", "job-name"]), Some("once"));
    assert_eq!(stored.at(&["spec", "completions"]), Some(&json!(1)));
    let changes = json!({"spec": {"suspend": true, "parallelism": 4, "backoffLimit": 9, "activeDeadlineSeconds": 60}});
    assert_eq!(world.patch("job", "once", &changes).unwrap().change, ChangeKind::Configured);
    let queue = json!({"spec": {"parallelism": 2}});
    let mut manifest = job("queue");
    manifest["spec"]["parallelism"] = queue["spec"]["parallelism"].clone();
    assert_eq!(
        world.apply(&manifest).unwrap().object.at(&["spec", "completions"]),
        None,
        "work queue jobs have no default completions"
    );
}

#[test]
fn secret_string_data_is_stored_as_data() {
    let mut world = TestCluster::new();
    let mut manifest = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "stringData": {"user": "anna", "pass": "x"}});
    let stored = world.apply(&manifest).unwrap().object;
    assert_eq!(stored.at(&["data"]), Some(&json!({"user": "YW5uYQ==", "pass": "eA=="})));
    assert_eq!((stored.at(&["stringData"]), stored.text(&["type"])), (None, Some("Opaque")));
    manifest["stringData"] = json!({"user": "anna"});
    let stored = world.apply(&manifest).unwrap().object;
    assert_eq!(stored.at(&["data"]), Some(&json!({"user": "YW5uYQ=="})), "keys dropped from the manifest are removed");
}

#[test]
fn multiline_base64_is_joined() {
    let mut world = TestCluster::new();
    let lines = json!({"a": "YW5u\nYQ==\n"});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "data": lines});
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c"}, "binaryData": lines});
    for (manifest, field) in [(secret, "data"), (map, "binaryData")] {
        assert_eq!(world.apply(&manifest).unwrap().object.text(&[field, "a"]), Some("YW5uYQ=="));
        assert_eq!(world.apply(&manifest).unwrap().change, ChangeKind::Unchanged);
    }
}

#[test]
fn immutable_object_rejects_content_changes() {
    let mut world = TestCluster::new();
    let mut manifest = config_map("c", &json!({"a": "1"}));
    world.apply(&manifest).unwrap();
    manifest["immutable"] = json!(true);
    world.apply(&manifest).unwrap();
    for (field, value) in
        [("data", json!({"a": "2"})), ("binaryData", json!({"b": "eA=="})), ("immutable", json!(false))]
    {
        let error = world.patch("cm", "c", &json!({(field): value})).unwrap_err();
        assert_eq!(error.because, format!("`{field}` cannot be changed: the object is immutable"));
    }
    world.patch("cm", "c", &json!({"metadata": {"labels": {"team": "shop"}}})).unwrap();
}

/// Sets `path` to `value` in a valid manifest, applies it, and returns the error text.
fn apply_error(kind: &str, path: &str, value: Value) -> String {
    let mut world = TestCluster::new();
    let mut manifest = match kind {
        "Deployment" => deployment("web"),
        "DaemonSet" => daemonset("web"),
        "Job" => job("web"),
        "CronJob" => cronjob("web"),
        "HorizontalPodAutoscaler" => autoscaler("web"),
        "Pod" => pod("web"),
        "Service" => service("web"),
        "ConfigMap" => config_map("web", &json!({"a": "1"})),
        "PodDisruptionBudget" => budget("web"),
        other => json!({"apiVersion": "v1", "kind": other, "metadata": {"name": "web"}}),
    };
    let (parent, field) = path.rsplit_once('/').unwrap();
    let parent = manifest.pointer_mut(parent).unwrap();
    parent[field] = value;
    match world.apply(&manifest) {
        Ok(plan) => format!("accepted: {}", plan.object),
        Err(error) => error.to_string(),
    }
}

#[test]
fn validation_errors_have_cause_and_hint() {
    let container = "/spec/containers/0";
    let bad = |path: &str| format!("{container}/{path}");
    let cases = [
        ("Pod", "/metadata/name".to_owned(), json!("Web_1")),
        ("Pod", "/metadata/name".to_owned(), json!("x".repeat(254))),
        ("Pod", "/metadata/namespace".to_owned(), json!("nowhere")),
        ("Pod", "/metadata/labels".to_owned(), json!({"a b": "c", "d": "e f"})),
        ("Pod", "/apiVersion".to_owned(), json!("v2")),
        ("Pod", "/kind".to_owned(), json!("Pot")),
        ("Pod", "/kind".to_owned(), json!("Gateway")),
        ("Pod", "/kind".to_owned(), json!("JoinToken")),
        ("Pod", "/spec/containers".to_owned(), json!([])),
        ("Pod", "/spec/restartPolicy".to_owned(), json!("Sometimes")),
        ("Pod", "/spec/dnsPolicy".to_owned(), json!("None")),
        ("Pod", "/spec/hostAliases".to_owned(), json!([{"ip": "10.0.0", "hostnames": ["a b"]}])),
        ("Pod", "/spec/tolerations".to_owned(), json!([{"effect": "Never"}, {"key": "a", "tolerationSeconds": 3}])),
        ("Pod", "/spec/volumes".to_owned(), json!([{"name": "v", "hostPath": {"path": "../etc"}, "emptyDir": {}}])),
        ("Pod", "/spec/volumes".to_owned(), json!([{"name": "v", "hostPath": {"path": "/etc", "type": "Folder"}}])),
        (
            "Pod",
            "/spec/volumes".to_owned(),
            json!([{"name": "v", "downwardAPI": {"items": [{"path": "ip", "fieldRef": {"fieldPath": "status.podIP"}}]}}]),
        ),
        (
            "Pod",
            "/spec/securityContext".to_owned(),
            json!({"seccompProfile": {"type": "Localhost", "localhostProfile": "../a"}}),
        ),
        ("Pod", bad("restartPolicy"), json!("Always")),
        ("Pod", bad("env"), json!([{"name": "A", "valueFrom": {"fieldRef": {"fieldPath": "spec.image"}}}])),
        ("Pod", bad("imagePolicy"), json!("Always")),
        ("Pod", bad("image"), json!("")),
        ("Pod", bad("name"), json!("Web")),
        ("Pod", bad("ports"), json!([{"containerPort": 0}, {"containerPort": 80, "name": "HTTP"}])),
        ("Pod", bad("env"), json!([{"name": "a=b"}, {"name": "c", "valueFrom": {}}])),
        ("Pod", bad("volumeMounts"), json!([{"name": "v", "mountPath": "data"}])),
        ("Pod", bad("volumeMounts"), json!([{"name": "v", "mountPath": "/v", "subPath": "/a", "subPathExpr": "../b"}])),
        ("Pod", bad("volumeMounts"), json!([{"name": "v", "mountPath": "/v", "recursiveReadOnly": "Enabled"}])),
        ("Pod", bad("volumeMounts"), json!([{"name": "v", "mountPath": "/v", "recursiveReadOnly": "Always"}])),
        ("Pod", bad("resources"), json!({"requests": {"cpu": "2", "memory": "lots"}, "limits": {"cpu": "1"}})),
        (
            "Pod",
            bad("resources"),
            json!({"requests": {"a.b/c": 1, "a.b/d": 1}, "limits": {"a.b/d": 2, "a.b/e": "500m"}}),
        ),
        ("Pod", bad("readinessProbe"), json!({"periodSeconds": -1})),
        (
            "Pod",
            bad("lifecycle"),
            json!({"preStop": {"sleep": {"seconds": -1}}, "postStart": {"exec": {}, "httpGet": {"port": 0}}}),
        ),
        (
            "Pod",
            bad("securityContext"),
            json!({"seccompProfile": {"type": "Localhost"}, "appArmorProfile": {"type": "Unconfined", "localhostProfile": "a"}}),
        ),
        ("Deployment", "/spec/replicas".to_owned(), json!(-1)),
        ("Deployment", "/spec/selector".to_owned(), json!({})),
        ("Deployment", "/spec/selector".to_owned(), json!({"matchLabels": {"app": "other"}})),
        ("Deployment", "/spec/strategy".to_owned(), json!({"rollingUpdate": {"maxSurge": 0, "maxUnavailable": "0%"}})),
        ("Deployment", "/spec/strategy".to_owned(), json!({"rollingUpdate": {"maxUnavailable": "200%"}})),
        ("Deployment", "/spec/template/spec/restartPolicy".to_owned(), json!("Never")),
        ("DaemonSet", "/spec/replicas".to_owned(), json!(3)),
        ("DaemonSet", "/spec/template/spec/restartPolicy".to_owned(), json!("OnFailure")),
        ("DaemonSet", "/spec/updateStrategy".to_owned(), json!({"type": "Recreate"})),
        ("DaemonSet", "/spec/updateStrategy".to_owned(), json!({"rollingUpdate": {"maxUnavailable": 0}})),
        ("DaemonSet", "/spec/updateStrategy".to_owned(), json!({"rollingUpdate": {"maxSurge": 1}})),
        ("DaemonSet", "/spec/updateStrategy".to_owned(), json!({"type": "OnDelete", "rollingUpdate": {}})),
        ("Job", "/metadata/name".to_owned(), json!("x".repeat(64))),
        ("Job", "/spec/template/spec/restartPolicy".to_owned(), json!("Always")),
        ("Job", "/spec/parallelism".to_owned(), json!(100_001)),
        ("Job", "/spec/backoffLimit".to_owned(), json!(-1)),
        ("Job", "/spec/completionMode".to_owned(), json!("Numbered")),
        ("Job", "/spec/selector".to_owned(), json!({"matchLabels": {"app": "web"}})),
        ("Job", "/spec/manualSelector".to_owned(), json!(true)),
        ("Job", "/spec/backoffLimitPerIndex".to_owned(), json!(1)),
        ("Job", "/spec/podFailurePolicy".to_owned(), json!({"rules": [{"action": "Ignore"}]})),
        ("Job", "/spec/template/metadata".to_owned(), json!({"labels": {"job-name": "other", "controller-uid": "u"}})),
        ("Job", "/spec".to_owned(), json!({"completionMode": "Indexed", "parallelism": 2, "template": {}})),
        ("CronJob", "/metadata/name".to_owned(), json!("x".repeat(53))),
        ("CronJob", "/spec/schedule".to_owned(), json!("0 25 * * *")),
        ("CronJob", "/spec/schedule".to_owned(), json!("0 0 L * *")),
        ("CronJob", "/spec/schedule".to_owned(), json!("0 0 30 2 *")),
        ("CronJob", "/spec/timeZone".to_owned(), json!("Europe/Atlantis")),
        ("CronJob", "/spec/concurrencyPolicy".to_owned(), json!("Queue")),
        ("CronJob", "/spec/startingDeadlineSeconds".to_owned(), json!(-1)),
        ("CronJob", "/spec/jobTemplate".to_owned(), json!({})),
        ("CronJob", "/spec/jobTemplate/spec/selector".to_owned(), json!({"matchLabels": {"a": "b"}})),
        ("CronJob", "/spec/jobTemplate/spec/template/spec/restartPolicy".to_owned(), json!("Always")),
        ("Service", "/metadata/name".to_owned(), json!("1web")),
        ("Service", "/spec/ports".to_owned(), json!([])),
        ("Service", "/spec/ports".to_owned(), json!([{"port": 80}, {"port": 80}])),
        ("Service", "/spec/ports".to_owned(), json!([{"port": 80, "nodePort": 30080}])),
        ("Service", "/spec/type".to_owned(), json!("Balancer")),
        ("Service", "/spec/type".to_owned(), json!("ExternalName")),
        ("Service", "/spec/clusterIP".to_owned(), json!("192.168.0.1")),
        ("Service", "/spec/clusterIP".to_owned(), json!("10.213.0.10")),
        ("ConfigMap", "/data".to_owned(), json!({"a/b": "1"})),
        ("ConfigMap", "/metadata/generateName".to_owned(), json!("web-")),
        ("PodDisruptionBudget", "/spec/maxUnavailable".to_owned(), json!(1)),
        (
            "PodDisruptionBudget",
            "/spec".to_owned(),
            json!({"minAvailable": "200%", "unhealthyPodEvictionPolicy": "Never"}),
        ),
        (
            "PodDisruptionBudget",
            "/spec/selector".to_owned(),
            json!({"matchExpressions": [{"key": "a", "operator": "In"}]}),
        ),
        ("Namespace", "/metadata/namespace".to_owned(), json!("default")),
        ("Node", "/metadata/name".to_owned(), json!("n9")),
    ];
    let texts = cases.map(|(kind, path, value)| {
        let shown: String = value.to_string().chars().take(60).collect();
        format!("{kind} {path}: {shown}\n{}\n", apply_error(kind, &path, value))
    });
    assert_snapshot!(redact_kinds(&texts.join("\n")));
}

#[test]
fn unsupported_autoscaler_specs_are_rejected() {
    let target = |target: Value| json!([{"type": "Resource", "resource": {"name": "cpu", "target": target}}]);
    let policy = |kind: &str, value: i32, period: i32| json!({"type": kind, "value": value, "periodSeconds": period});
    let node = json!({"apiVersion": "v1", "kind": "Node", "name": "n1"});
    let cases = [
        ("scaleTargetRef", node),
        ("maxReplicas", json!(0)),
        ("minReplicas", json!(6)),
        ("metrics", json!([{"type": "Pods", "pods": {"metric": {"name": "requests"}, "target": {"type": "Value"}}}])),
        ("metrics", target(json!({"type": "AverageValue", "averageUtilization": 50}))),
        ("metrics", target(json!({"type": "Value", "value": "1"}))),
        ("metrics", json!([{"type": "Resource", "resource": {"name": "disk", "target": {"type": "Utilization"}}}])),
        ("behavior", json!({"scaleUp": {"tolerance": "0.5"}})),
        ("behavior", json!({"scaleDown": {"selectPolicy": "Any", "stabilizationWindowSeconds": 3601}})),
        ("behavior", json!({"scaleDown": {"policies": [policy("Pod", 0, 1801)]}})),
    ];
    let texts = cases.map(|(field, value)| {
        let text = format!("{field}: {value}");
        format!("{text}\n{}\n", apply_error("HorizontalPodAutoscaler", &format!("/spec/{field}"), value))
    });
    assert_snapshot!(texts.join("\n"));
}

#[test]
fn invalid_changes_report_the_cause() {
    let mut world = TestCluster::new();
    world.apply(&deployment("web")).unwrap();
    world.apply(&daemonset("agent")).unwrap();
    world.apply(&job("once")).unwrap();
    world.apply(&service("web")).unwrap();
    world.apply(&pod("p")).unwrap();
    world.apply(&config_map("c", &json!({"a": "1"}))).unwrap();
    let selector = json!({"spec": {"selector": {"matchLabels": {"app": "x"}}, "template": {"metadata": {"labels": {"app": "x"}}}}});
    let mut other_revision = config_map("c", &json!({"a": "2"}));
    other_revision["metadata"]["resourceVersion"] = json!("3");
    let texts = [
        world.patch("deploy", "web", &selector).unwrap_err(),
        world.patch("ds", "agent", &selector).unwrap_err(),
        world.scale("ds", "agent", 3).unwrap_err(),
        world.patch("job", "once", &json!({"spec": {"completions": 3}})).unwrap_err(),
        world.patch("job", "once", &json!({"spec": {"template": {"spec": {"hostname": "x"}}}})).unwrap_err(),
        world.patch("deploy", "web", &json!({"metadata": {"name": "other"}})).unwrap_err(),
        world.patch("deploy", "web", &json!({"spec": {"replica": 3}})).unwrap_err(),
        world.patch("deploy", "web", &json!([1])).unwrap_err(),
        world.patch("svc", "web", &json!({"spec": {"clusterIP": "10.213.0.99"}})).unwrap_err(),
        world.patch("pod", "p", &json!({"spec": {"nodeName": "n1"}})).unwrap_err(),
        world.patch("pots", "p", &json!({})).unwrap_err(),
        world.replace(&other_revision).unwrap_err(),
        world.replace(&config_map("d", &json!({}))).unwrap_err(),
        world.create(&config_map("c", &json!({}))).unwrap_err(),
        world.scale("pod", "p", 3).unwrap_err(),
        world.delete("ns", "default", None).unwrap_err(),
        world.delete("node", "n1", None).unwrap_err(),
        world.delete("pod", "q", None).unwrap_err(),
        world.delete("jointoken", "t", None).unwrap_err(),
    ];
    assert_snapshot!(redact_kinds(&texts.map(|error| error.to_string()).join("\n\n")));
}

#[test]
fn oversized_object_is_rejected_with_the_limit() {
    let mut world = TestCluster::new();
    let huge = config_map("c", &json!({"a": "x".repeat(MAX_TXN)}));
    let large = config_map("c", &json!({"a": "x".repeat(300 << 10)}));
    let many = config_map("c", &json!({"a": "x".repeat((1 << 20) + 1)}));
    let texts = [world.apply(&huge).unwrap_err(), world.apply(&large).unwrap_err(), world.create(&many).unwrap_err()];
    assert_snapshot!(texts.map(|error| error.to_string()).join("\n\n"));
    assert_eq!(world.create(&large).unwrap().change, ChangeKind::Created);
}

fn manifests() -> impl Strategy<Value = Value> {
    let containers = prop::collection::btree_map("[abc]", ("[xy]:[12]", prop::option::of(1_u32..60)), 1..4);
    let labels = prop::collection::btree_map("[a-c]", "[12]", 0..3);
    let volumes = prop::collection::btree_set("[vw]", 0..3);
    (containers, labels, volumes, prop::option::of(0_u32..5), any::<bool>()).prop_map(
        |(containers, labels, volumes, replicas, recreate)| {
            let mut manifest = deployment("web");
            manifest["metadata"]["labels"] = json!(labels);
            let spec = &mut manifest["spec"];
            match replicas {
                Some(replicas) => spec["replicas"] = json!(replicas),
                None => drop(spec.as_object_mut().and_then(|spec| spec.remove("replicas"))),
            }
            if recreate {
                spec["strategy"] = json!({"type": "Recreate"});
            }
            let containers: Vec<_> = containers
                .into_iter()
                .map(|(name, (image, port))| match port {
                    Some(port) => json!({"name": name, "image": image, "ports": [{"containerPort": port}]}),
                    None => json!({"name": name, "image": image, "env": [{"name": "A", "value": image}]}),
                })
                .collect();
            spec["template"]["spec"]["containers"] = json!(containers);
            if !volumes.is_empty() {
                let volumes: Vec<_> = volumes.into_iter().map(|name| json!({"name": name, "emptyDir": {}})).collect();
                spec["template"]["spec"]["volumes"] = json!(volumes);
            }
            manifest
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn apply_result_is_independent_of_previous_manifest(first in manifests(), second in manifests()) {
        let mut both = TestCluster::new();
        both.apply(&first).unwrap();
        both.apply(&second).unwrap();
        let revision = both.snapshot.revision();
        both.apply(&second).unwrap();
        prop_assert_eq!(both.snapshot.revision(), revision, "apply is idempotent");
        let mut alone = TestCluster::new();
        alone.apply(&second).unwrap();
        let spec = |world: &TestCluster| world.get("deploy", "web").unwrap().at(&["spec"]).cloned();
        // Previously defaulted values may remain, so only the defaulted fields can differ.
        let (mut both, mut alone) = (spec(&both).unwrap(), spec(&alone).unwrap());
        for spec in [&mut both, &mut alone] {
            for defaulted in ["strategy", "replicas"] {
                if second["spec"].get(defaulted).is_none() {
                    spec.as_object_mut().unwrap().remove(defaulted);
                }
            }
            for container in spec["template"]["spec"]["containers"].as_array_mut().unwrap() {
                container.as_object_mut().unwrap().remove("imagePullPolicy");
            }
        }
        prop_assert_eq!(both, alone);
    }
}
