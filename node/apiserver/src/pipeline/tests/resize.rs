//! Pods that ask for more while they run, or for a node by its name.

use insta::assert_snapshot;
use quorate_objects::kinds::NODES;
use quorate_proto::error::Refusal;
use serde_json::{Value, json};

use crate::{
    pipeline::{self, Plan},
    testing::{World, document, pod, reference},
};

fn asking(memory: &str) -> Value {
    json!({"spec": {"containers": [{"name": "web", "image": "web:1", "resources": {"requests": {"memory": memory}}}]}})
}

/// Pods of 1 GiB each, on a node that has 4.
fn running(names: &[&str]) -> World {
    let mut world = World::new();
    let mut node = world.get("node", "n1").unwrap();
    node.set(&["status", "allocatable"], json!({"cpu": "4", "memory": "4Gi"}));
    world.put(node.into_value());
    for name in names {
        let mut manifest = pod(name);
        manifest["spec"] = asking("1Gi")["spec"].clone();
        let mut bound = world.apply(&manifest).unwrap().object;
        bound.set(&["spec", "nodeName"], "n1");
        world.put(bound.into_value());
    }
    world
}

fn plan(world: &World, name: &str, memory: &str) -> Result<Plan, Refusal> {
    let patch = document(&asking(memory));
    world.try_out(|snapshot, moment| pipeline::patch(&reference("pod", name), &patch, snapshot, moment))
}

#[test]
fn of_two_pods_that_ask_for_the_last_room_at_once_one_gets_it() {
    let mut world = running(&["a", "b"]);
    let [one, two] = ["a", "b"].map(|name| plan(&world, name, "3Gi").unwrap());
    world.snapshot.commit(&one.txn).unwrap();
    assert_eq!(world.snapshot.commit(&two.txn), Err(NODES.key(None, "n1").unwrap()), "it is decided anew");
    assert_snapshot!(plan(&world, "b", "3Gi").unwrap_err(), @r"
    error: pod/b was not patched
      because: it asks for 2Gi more memory, and node n1 has 0 left
      hint: ask for less, or replace the pod: another one is bound to a node with room
    ");
}

#[test]
fn who_asks_for_less_never_waits_for_others() {
    let mut world = running(&["a", "b"]);
    let plans = ["a", "b"].map(|name| plan(&world, name, "512Mi").unwrap());
    for plan in plans {
        world.snapshot.commit(&plan.txn).unwrap();
    }
}

#[test]
fn a_pod_that_names_its_node_gets_no_more_of_it_than_is_left() {
    let mut world = running(&["a"]);
    let mut late = pod("late");
    let mut ask = |memory: &str| {
        late["spec"] = asking(memory)["spec"].clone();
        late["spec"]["nodeName"] = json!("n1");
        world.apply(&late)
    };
    assert_snapshot!(ask("4Gi").unwrap_err(), @r"
    error: pod/late was not applied
      because: it asks for 4Gi more memory, and node n1 has 3Gi left
      hint: leave out `nodeName`: the pod then gets a node with room, or waits for one
    ");
    ask("3Gi").unwrap();
}
