//! Node capacity admission tests for in-place resizes and pods that set `nodeName`.

use insta::assert_snapshot;
use quorate_objects::kinds::NODES;
use quorate_proto::{
    error::ApiError,
    rpc::write::{Patch, PatchType},
};
use serde_json::{Value, json};

use crate::{
    pipeline::{self, WritePlan},
    testing::{TestCluster, document, pod, reference},
};

fn requesting(memory: &str) -> Value {
    json!({"spec": {"containers": [{"name": "web", "image": "web:1", "resources": {"requests": {"memory": memory}}}]}})
}

/// Creates pods that request 1 GiB each on a node with 4 GiB.
fn running(names: &[&str]) -> TestCluster {
    let mut world = TestCluster::new();
    let mut node = world.get("node", "n1").unwrap();
    node.set(&["status", "allocatable"], json!({"cpu": "4", "memory": "4Gi"}));
    world.put(node.into_value());
    for name in names {
        let mut manifest = pod(name);
        manifest["spec"] = requesting("1Gi")["spec"].clone();
        let mut bound = world.apply(&manifest).unwrap().object;
        bound.set(&["spec", "nodeName"], "n1");
        bound.set(&["status", "containerStatuses"], json!([{"name": "web"}]));
        world.put(bound.into_value());
    }
    world
}

fn plan(world: &TestCluster, name: &str, memory: &str) -> Result<WritePlan, ApiError> {
    let patch = document(&requesting(memory));
    world.dry_run(|snapshot, moment| {
        pipeline::patch::plan(&reference("pod", name), &Patch::new(PatchType::Merge, patch), snapshot, moment)
    })
}

#[test]
fn resize_is_refused_only_if_the_empty_node_is_too_small() {
    let mut world = running(&["a", "b"]);
    let [one, two] = ["a", "b"].map(|name| plan(&world, name, "3Gi").unwrap());
    world.snapshot.commit(&one.txn).unwrap();
    assert_eq!(world.snapshot.commit(&two.txn), Err(NODES.key(None, "n1").unwrap()), "the second resize must conflict");
    plan(&world, "b", "4Gi").unwrap();
    assert_snapshot!(plan(&world, "b", "5Gi").unwrap_err(), @r"
    error: failed to patch pod/b
      because: the pod requests 4Gi more memory, but node n1 has only 3Gi available
      hint: request less, or recreate the pod so that it is scheduled to a node with enough capacity
    ");
}

#[test]
fn concurrent_downsizes_do_not_conflict() {
    let mut world = running(&["a", "b"]);
    let plans = ["a", "b"].map(|name| plan(&world, name, "512Mi").unwrap());
    for plan in plans {
        world.snapshot.commit(&plan.txn).unwrap();
    }
}

#[test]
fn pod_with_node_name_must_fit_remaining_capacity() {
    let mut world = running(&["a"]);
    let mut late = pod("late");
    let mut apply_with = |memory: &str| {
        late["spec"] = requesting(memory)["spec"].clone();
        late["spec"]["nodeName"] = json!("n1");
        world.apply(&late)
    };
    assert_snapshot!(apply_with("4Gi").unwrap_err(), @r"
    error: failed to apply pod/late
      because: the pod requests 4Gi more memory, but node n1 has only 3Gi available
      hint: omit `nodeName` so that the pod is scheduled to a node with enough capacity, or waits for one
    ");
    apply_with("3Gi").unwrap();
}
