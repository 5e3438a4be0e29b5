use quorate_proto::ids::NodeId;
use serde_json::json;

use crate::testing::{TestCluster, node, pod};

/// Creates a pod that is bound to `n1`.
fn create_bound_pod(world: &mut TestCluster, name: &str) {
    let mut manifest = pod(name);
    manifest["spec"]["nodeName"] = json!("n1");
    world.create(&manifest).unwrap();
}

#[test]
fn forced_delete_removes_pod_only_if_node_is_overdue() {
    let mut world = TestCluster::new();
    let delete = |name: &str, grace: u32, world: &mut TestCluster| {
        let warnings = world.delete("pod", name, Some(grace)).unwrap().warnings;
        (world.get("pod", name).is_some(), warnings)
    };
    create_bound_pod(&mut world, "slow");
    assert_eq!(delete("slow", 0, &mut world), (true, Vec::new()), "the node is ready and stops the pod");
    world.wall = world.wall.checked_add(std::time::Duration::from_secs(5)).unwrap();
    assert_eq!(delete("slow", 1, &mut world), (true, Vec::new()), "the node is late, but the delete is not forced");
    let warning_for = |pod: &str| {
        vec![format!("n1 has not confirmed that pod {pod} stopped: it may keep running until n1 reconnects")]
    };
    assert_eq!(delete("slow", 0, &mut world), (false, warning_for("slow")));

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
