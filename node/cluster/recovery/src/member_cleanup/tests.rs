use quorate_membership::registration::register;
use quorate_objects::kinds::Kind;
use quorate_proto::{ids::ClusterId, testing::CountingRandom};

use super::*;

fn settings(cluster: u64) -> ClusterSettings {
    ClusterSettings {
        cluster_id: ClusterId::from(cluster),
        service_range: "10.213.0.0/16".parse().unwrap(),
        pod_range: "10.214.0.0/16".parse().unwrap(),
        ipv6: None,
        zone: "cluster.local".to_owned(),
        max_voters: quorate_options::voters::MAX_VOTERS,
    }
}

fn at(second: i64) -> quorate_proto::clock::Timestamp {
    quorate_proto::clock::Timestamp::from_second(second).unwrap()
}

fn put(snapshot: &mut Snapshot, kind: &Kind, value: Value) {
    let object = Object::from_value(value).unwrap();
    let key = kind.key(object.namespace(), object.name()).unwrap();
    snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
}

fn pod(name: &str, node: Option<&str>, owned: bool) -> Value {
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "namespace": "default", "uid": format!("uid-of-{name}")},
        "spec": {"containers": [{"name": "app", "image": "app"}]}, "status": {"phase": "Running", "podIP": "10.214.2.2"}});
    if let Some(node) = node {
        pod["spec"]["nodeName"] = json!(node);
    }
    if owned {
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "rs", "controller": true});
        pod["metadata"]["ownerReferences"] = json!([owner]);
    }
    pod
}

/// Builds a state with three members, pods on each and one unbound, and a join token.
fn populated_state() -> Snapshot {
    let random = CountingRandom::new(0);
    let context = CreationContext { wall: at(0), random: &random };
    let mut snapshot = Snapshot::default();
    let secrets = json!({"authority": {"certificate": "old", "sealedKey": "old"}});
    let bootstrap = registration::bootstrap(&settings(7), &secrets, NodeId(1), "n1", &context).unwrap();
    snapshot.commit(&bootstrap.txn).unwrap();
    put(
        &mut snapshot,
        &JOINTOKENS,
        json!({"apiVersion": "quorate.dev/v1", "kind": "JoinToken", "metadata": {"name": "tok"},
        "spec": {"usesLeft": 9, "expires": "1970-01-01T01:00:00Z"}}),
    );
    for (id, name) in [(2, "n2"), (3, "n3")] {
        let candidate = JoinCandidate {
            node: NodeId(id),
            requested_name: name,
            token: "tok",
            request: name,
            addresses: &[],
            privileges: Default::default(),
        };
        snapshot.commit(&register(&snapshot, &settings(7), &candidate, &context).unwrap().txn).unwrap();
    }
    put(&mut snapshot, &PODS, pod("web-1", Some("n1"), true));
    put(&mut snapshot, &PODS, pod("web-2", Some("n2"), true));
    put(&mut snapshot, &PODS, pod("bare-1", Some("n1"), false));
    put(&mut snapshot, &PODS, pod("bare-3", Some("n3"), false));
    put(&mut snapshot, &PODS, pod("waiting", None, true));
    snapshot
}

/// Runs the cleanup to completion and returns the number of transactions.
fn run_cleanup(snapshot: &mut Snapshot, successor: &SuccessorNode<'_>) -> usize {
    let random = CountingRandom::new(100);
    let mut steps = 0;
    while let Some(txn) = next_txn(snapshot, successor, &CreationContext { wall: at(60), random: &random }).unwrap() {
        assert!(txn.operations() <= MAX_OPERATIONS && txn.size() <= MAX_TXN);
        snapshot.commit(&txn).unwrap();
        steps += 1;
        assert!(steps < 100, "the cleanup does not terminate");
    }
    steps
}

fn names(snapshot: &Snapshot, kind: &Kind) -> Vec<String> {
    snapshot.list(kind).map(|stored| stored.object.name().to_owned()).collect()
}

fn restored() -> RecoveryKind {
    RecoveryKind::Restored { secrets: json!({"authority": {"certificate": "new", "sealedKey": "new"}}) }
}

#[test]
fn single_node_csi_volumes_are_put_on_hold() {
    for kind in [restored(), RecoveryKind::Recovered] {
        let mut snapshot = populated_state();
        for (name, mode) in [("disk", "ReadWriteOnce"), ("share", "ReadWriteMany")] {
            let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
                "spec": {"accessModes": [mode], "csi": {"driver": "example.com", "volumeHandle": name}}});
            put(&mut snapshot, &PERSISTENTVOLUMES, volume);
        }
        let settings = settings(7);
        run_cleanup(&mut snapshot, &SuccessorNode { settings: &settings, node: NodeId(1), name: "n1", kind: &kind });
        let volumes = snapshot.list(&PERSISTENTVOLUMES).map(|volume| &volume.object);
        let held = volumes.filter(|volume| volume.annotation(single_writer::ATTACH_HOLD).is_some());
        assert_eq!(held.map(Object::name).collect::<Vec<_>>(), ["disk"]);
    }
}

#[test]
fn restore_keeps_user_objects_and_removes_old_members() {
    let mut snapshot = populated_state();
    let (settings, adoption) = (settings(8), restored());
    let successor = SuccessorNode { settings: &settings, node: NodeId(9), name: "n2", kind: &adoption };
    assert_eq!(summarize(&snapshot, &successor), CleanupSummary { nodes: 3, pods: 2, unbound: 2, tokens: 1 });
    run_cleanup(&mut snapshot, &successor);

    assert_eq!(names(&snapshot, &NODES), ["n2"]);
    assert_eq!(registration::name_of(&snapshot, NodeId(9)).as_deref(), Some("n2"));
    assert_eq!(names(&snapshot, &ADDRESSES), ["10.214.1.0-24"], "only the new node's range must remain");
    assert!(names(&snapshot, &JOINTOKENS).is_empty());
    assert_eq!(names(&snapshot, &PODS), ["bare-1", "bare-3", "waiting"]);
    for name in ["bare-1", "bare-3"] {
        let pod = &snapshot.find(&PODS, Some("default"), name).unwrap().object;
        assert_eq!((pod.text(&["spec", "nodeName"]), pod.at(&["status", "podIP"])), (None, None));
        assert_ne!(pod.uid(), format!("uid-of-{name}"), "an unbound pod must get a new UID");
    }
    assert_eq!(ClusterSettings::read(&snapshot), Some(settings.clone()));
    let cluster = &snapshot.find(&CLUSTERS, None, CLUSTER).unwrap().object;
    assert_eq!(cluster.text(&["spec", "authority", "certificate"]), Some("new"));
    assert_eq!(summarize(&snapshot, &successor), CleanupSummary::default());
}

#[test]
fn recovery_keeps_own_pods_tokens_and_ca() {
    let mut snapshot = populated_state();
    let settings = settings(7);
    let successor = SuccessorNode { settings: &settings, node: NodeId(1), name: "n1", kind: &RecoveryKind::Recovered };
    run_cleanup(&mut snapshot, &successor);
    assert_eq!(names(&snapshot, &NODES), ["n1"]);
    assert_eq!(names(&snapshot, &PODS), ["bare-1", "bare-3", "waiting", "web-1"]);
    assert_eq!(names(&snapshot, &JOINTOKENS), ["tok"]);
    assert_eq!(names(&snapshot, &ADDRESSES), ["10.214.1.0-24"]);
    let node = |name| snapshot.find(&PODS, Some("default"), name).unwrap().object.text(&["spec", "nodeName"]);
    assert_eq!([node("bare-1"), node("bare-3"), node("web-1")], [Some("n1"), None, Some("n1")]);
    let cluster = &snapshot.find(&CLUSTERS, None, CLUSTER).unwrap().object;
    assert_eq!(cluster.text(&["spec", "authority", "certificate"]), Some("old"));
}

#[test]
fn interrupted_cleanup_resumes_after_any_step() {
    let (settings, adoption) = (settings(8), restored());
    let successor = SuccessorNode { settings: &settings, node: NodeId(9), name: "n1", kind: &adoption };
    let mut complete = populated_state();
    let steps = run_cleanup(&mut complete, &successor);
    for stop in 0..steps {
        let mut snapshot = populated_state();
        let random = CountingRandom::new(50);
        for _ in 0..stop {
            let txn =
                next_txn(&snapshot, &successor, &CreationContext { wall: at(60), random: &random }).unwrap().unwrap();
            snapshot.commit(&txn).unwrap();
        }
        assert_eq!(run_cleanup(&mut snapshot, &successor), steps - stop);
        for kind in [&NODES, &PODS, &ADDRESSES, &JOINTOKENS] {
            assert_eq!(names(&snapshot, kind), names(&complete, kind), "after {stop} steps");
        }
    }
}

#[test]
fn large_cleanup_is_split_within_transaction_limits() {
    let mut snapshot = populated_state();
    for number in 0..200 {
        put(&mut snapshot, &PODS, pod(&format!("web-{number}"), Some("n3"), true));
    }
    let settings = settings(7);
    let successor = SuccessorNode { settings: &settings, node: NodeId(1), name: "n1", kind: &RecoveryKind::Recovered };
    assert!(run_cleanup(&mut snapshot, &successor) > 3);
    assert!(orphaned_pods(&snapshot, &successor).next().is_none());
}
