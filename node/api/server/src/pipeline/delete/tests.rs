use quorate_proto::{
    ids::NodeId,
    kv::txn::Txn,
    rpc::{Propagation, write::DeleteOptions},
};
use quorate_storage::{persistent_volume, stopping_pod};
use serde_json::json;

use crate::{
    pipeline::node_leave,
    testing::{TestCluster, node, pod, reference},
};

/// Creates a pod that is bound to `n1`.
fn create_bound_pod(world: &mut TestCluster, name: &str) {
    let mut manifest = pod(name);
    manifest["spec"]["nodeName"] = json!("n1");
    world.create(&manifest).unwrap();
}

#[test]
fn forced_delete_frees_the_name_and_holds_the_claims_that_other_nodes_could_mount() {
    let mut world = TestCluster::new();
    let mut manifest = pod("db");
    manifest["spec"]["nodeName"] = json!("n1");
    manifest["metadata"]["namespace"] = json!("default");
    manifest["spec"]["volumes"] =
        ["nfs", "local"].map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}})).into();
    for (name, annotations) in [("nfs", json!({})), ("local", json!({persistent_volume::NODE_UID: "node-n1"}))] {
        let metadata = json!({"name": name, "annotations": annotations});
        world.put(json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata}));
        let (metadata, spec) = (json!({"name": name, "namespace": "default"}), json!({"volumeName": name}));
        world.put(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}));
    }
    manifest["spec"]["terminationGracePeriodSeconds"] = json!(0);
    world.put(manifest);
    world.delete("pod", "db", None).unwrap();
    assert!(world.get("pod", "db").is_some(), "without force, the pod waits for its node's report");
    world.delete("pod", "db", Some(0)).unwrap();
    assert_eq!(world.get("pod", "db"), None);
    let (shared, local) = (world.get("pvc", "nfs").unwrap(), world.get("pvc", "local").unwrap());
    assert_eq!([stopping_pod::holder(&shared), stopping_pod::holder(&local)], [Some("n1"), None]);
    assert_eq!(stopping_pod::time_left(&shared, world.wall), Some(stopping_pod::HOLD));

    // The deletion of a successor on another node must not let that node mount the claim.
    let claim = world.snapshot.find(&quorate_objects::kinds::PERSISTENTVOLUMECLAIMS, Some("default"), "nfs").unwrap();
    let txn = stopping_pod::hold(Txn::new(), claim, "n2", world.wall);
    world.snapshot.commit(&txn).unwrap();
    assert_eq!(stopping_pod::holder(&world.get("pvc", "nfs").unwrap()), Some("*"));
}

#[test]
fn pod_whose_own_grace_period_is_zero_is_removed_at_once() {
    let mut world = TestCluster::new();
    for (name, requested, remains) in [("default", None, false), ("longer", Some(5), true)] {
        let mut manifest = pod(name);
        manifest["metadata"]["namespace"] = json!("default");
        manifest["spec"]["nodeName"] = json!("n1");
        manifest["spec"]["terminationGracePeriodSeconds"] = json!(0);
        world.put(manifest);
        world.delete("pod", name, requested).unwrap();
        assert_eq!(world.get("pod", name).is_some(), remains, "{name}");
    }
}

#[test]
fn created_node_has_no_identity() {
    let mut world = TestCluster::new();
    let mut manifest = node("n9", NodeId(9), "True");
    manifest["spec"]["podCIDR"] = json!("10.42.9.0/24");
    world.create(&manifest).unwrap();
    let unmarked = json!({"metadata": {"labels": {"quorate.dev/placeholder": null, "rack": "one"}}});
    let created = world.patch("node", "n9", &unmarked).unwrap().object;
    assert_eq!((created.label("rack"), created.as_node().spec().pod_cidr()), (Some("one"), None));
    assert!(world.snapshot.node_by_id(NodeId(9)).is_none());
    assert!(world.snapshot.nodes().chain(world.snapshot.members()).all(|node| node.key.name() != "n9"));
    world.delete("node", "n9", None).unwrap();
    assert_eq!(world.get("node", "n9"), None);
}

#[test]
fn forced_delete_on_a_lost_node_warns() {
    let mut world = TestCluster::new();
    let delete = |name: &str, grace: u32, world: &mut TestCluster| {
        let warnings = world.delete("pod", name, Some(grace)).unwrap().warnings;
        (world.get("pod", name).is_some(), warnings)
    };
    let warning_for = |pod: &str| {
        vec![format!("n1 has not confirmed that pod {pod} stopped: it may keep running until n1 reconnects")]
    };

    create_bound_pod(&mut world, "lost");
    world.put(node("n1", NodeId(1), "Unknown"));
    assert_eq!(delete("lost", 1, &mut world), (true, Vec::new()), "the pod may still be running");
    assert_eq!(delete("lost", 0, &mut world), (false, warning_for("lost")));
}

#[test]
fn finished_pod_on_lost_node_is_removed_without_force() {
    let mut world = TestCluster::new();
    for (name, phase) in [("done", "Succeeded"), ("runs", "Running")] {
        create_bound_pod(&mut world, name);
        let mut pod = world.get("pod", name).unwrap().into_value();
        pod["status"] = json!({ "phase": phase });
        world.put(pod);
    }
    world.put(node("n1", NodeId(1), "Unknown"));
    let deleted = ["done", "runs"].map(|name| {
        assert_eq!(world.delete("pod", name, None).unwrap().warnings, Vec::<String>::new());
        world.get("pod", name).is_none()
    });
    assert_eq!(deleted, [true, false]);
}

#[test]
fn repeated_delete_only_shortens_grace_period() {
    let mut world = TestCluster::new();
    create_bound_pod(&mut world, "web");
    let (mut before, mut granted) = (None, Vec::new());
    // The pod's own grace period is 30 s.
    for requested in [Some(60), None, Some(60), Some(90), Some(20), None, Some(30)] {
        world.wall = world.wall.checked_add(std::time::Duration::from_secs(5)).unwrap();
        world.delete("pod", "web", requested).unwrap();
        let pod = world.get("pod", "web");
        if pod != before {
            granted.push(pod.as_ref().unwrap().at(&["metadata", "deletionGracePeriodSeconds"]).cloned());
        }
        before = pod;
    }
    assert_eq!(granted, [Some(json!(60)), Some(json!(20))], "the other requests are no-ops");
}

/// Returns a cluster with a second member, `n2`, which has a finalizer.
fn cluster_with_finalized_node(ready: &str) -> TestCluster {
    let mut world = TestCluster::new();
    let mut held = node("n2", NodeId(2), ready);
    held["metadata"]["finalizers"] = json!(["example.com/cleanup"]);
    world.put(held);
    world
}

fn is_registered(world: &TestCluster) -> bool {
    let has_id = world.snapshot.node_by_id(NodeId(2)).is_some();
    let is_member = world.snapshot.members().any(|member| member.key.name() == "n2");
    assert_eq!(has_id, is_member);
    has_id
}

#[test]
fn forced_node_deletion_skips_finalizers() {
    let mut world = cluster_with_finalized_node("True");
    let warnings = world.delete("node", "n2", Some(0)).unwrap().warnings;
    assert_eq!(warnings, ["node n2 was deleted without waiting for its finalizers: example.com/cleanup"]);
    assert!(world.get("node", "n2").is_none());
}

#[test]
fn forced_deletion_retires_a_leaving_node_while_its_dependents_are_orphaned() {
    let mut world = cluster_with_finalized_node("True");
    world.run(|snapshot, context| node_leave::plan("n2", snapshot, context)).unwrap();
    assert!(is_registered(&world), "a leaving node drains first");

    let options =
        DeleteOptions { grace_seconds: Some(0), propagation: Propagation::Orphan, ..DeleteOptions::default() };
    world.run(|snapshot, context| super::plan(&reference("node", "n2"), &options, snapshot, context)).unwrap();
    assert_eq!(world.get("node", "n2").unwrap().finalizers(), ["orphan"]);
    assert!(!is_registered(&world));
}

#[test]
fn finalizer_retains_the_object_of_a_deleted_node_but_not_its_identity() {
    let mut world = cluster_with_finalized_node("Unknown");
    assert!(is_registered(&world));
    world.delete("node", "n2", None).unwrap();
    assert_eq!(world.get("node", "n2").unwrap().finalizers(), ["example.com/cleanup"]);
    assert!(!is_registered(&world));

    let error = world.run(|snapshot, context| node_leave::plan("n2", snapshot, context)).unwrap_err();
    assert_eq!(error.because, "it has been deleted, and only finalizers retain its object");
    let leaving = json!({"metadata": {"finalizers": ["example.com/cleanup", node_leave::FINALIZER]}});
    let warnings = world.patch("node", "n2", &leaving).unwrap().warnings;
    assert_eq!(warnings, ["only the cluster writes the finalizer `quorate.dev/leave`, so the change was ignored"]);
    assert!(!is_registered(&world));
}
