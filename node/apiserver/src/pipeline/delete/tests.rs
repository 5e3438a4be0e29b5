use quorate_proto::ids::NodeId;
use serde_json::json;

use crate::testing::{World, node, pod};

/// A pod that runs on `n1`.
fn bound(world: &mut World, name: &str) {
    let mut manifest = pod(name);
    manifest["spec"]["nodeName"] = json!("n1");
    world.create(&manifest).unwrap();
}

#[test]
fn a_pod_is_forgotten_only_by_force_and_only_if_its_node_does_not_say_that_it_stopped() {
    let mut world = World::new();
    let delete = |name: &str, grace: u32, world: &mut World| {
        let warnings = world.delete("pod", name, Some(grace)).unwrap().warnings;
        (world.get("pod", name).is_some(), warnings)
    };
    bound(&mut world, "slow");
    assert_eq!(delete("slow", 0, &mut world), (true, Vec::new()), "its node is well and stops it");
    world.wall = world.wall.checked_add(std::time::Duration::from_secs(5)).unwrap();
    assert_eq!(delete("slow", 1, &mut world), (true, Vec::new()), "its node is late, and still waited for");
    let told = |pod: &str| {
        vec![format!("n1 has not said that pod {pod} stopped: it may run on there until n1 is heard again")]
    };
    assert_eq!(delete("slow", 0, &mut world), (false, told("slow")));

    bound(&mut world, "lost");
    world.put(node("n1", NodeId(1), "Unknown"));
    assert_eq!(delete("lost", 1, &mut world), (true, Vec::new()), "nobody knows whether it runs");
    assert_eq!(delete("lost", 0, &mut world), (false, told("lost")));
}

#[test]
fn a_pod_that_has_ended_goes_without_force_also_if_its_node_is_lost() {
    let mut world = World::new();
    for (name, phase) in [("done", "Succeeded"), ("runs", "Running")] {
        bound(&mut world, name);
        let mut pod = world.get("pod", name).unwrap().into_value();
        pod["status"] = json!({ "phase": phase });
        world.put(pod);
    }
    world.put(node("n1", NodeId(1), "Unknown"));
    let goes = ["done", "runs"].map(|name| {
        assert_eq!(world.delete("pod", name, None).unwrap().warnings, Vec::<String>::new());
        world.get("pod", name).is_none()
    });
    assert_eq!(goes, [true, false]);
}

#[test]
fn a_pod_whose_deletion_is_asked_for_again_gets_no_more_time_and_less_only_if_that_is_said() {
    let mut world = World::new();
    bound(&mut world, "web");
    let (mut before, mut granted) = (None, Vec::new());
    // It has 30 s of its own.
    for asked in [Some(60), None, Some(60), Some(90), Some(20), None, Some(30)] {
        world.wall = world.wall.checked_add(std::time::Duration::from_secs(5)).unwrap();
        world.delete("pod", "web", asked).unwrap();
        let pod = world.get("pod", "web");
        if pod != before {
            granted.push(pod.as_ref().unwrap().at(&["metadata", "deletionGracePeriodSeconds"]).cloned());
        }
        before = pod;
    }
    assert_eq!(granted, [Some(json!(60)), Some(json!(20))], "nothing else changes anything");
}
