use quorate_proto::rpc::ChangeKind;
use serde_json::{Value, json};

use super::*;
use crate::testing::{World, budget, reference};

fn pod(name: &str, ready: bool) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "namespace": "default", "uid": name, "labels": {"app": "web"}},
        "spec": {"nodeName": "n1", "containers": [{"name": "web", "image": "web:1"}]},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]},
    })
}

/// A budget that needs two healthy pods, and these pods.
fn shop(pods: &[(&str, bool)]) -> World {
    let mut world = World::new();
    world.apply(&budget("web")).unwrap();
    for (name, ready) in pods {
        world.put(pod(name, *ready));
    }
    world
}

fn evict(world: &mut World, name: &str) -> Result<Plan, Refusal> {
    world.run(|snapshot, moment| plan(&reference("pod", name), None, snapshot, moment))
}

fn allowed(world: &World) -> Option<i64> {
    world.get("pdb", "web").unwrap().at(&["status", "disruptionsAllowed"]).and_then(Value::as_i64)
}

#[test]
fn pods_go_until_the_budget_forbids_it() {
    let mut world = shop(&[("a", true), ("b", true), ("c", true)]);
    let plan = evict(&mut world, "a").unwrap();
    assert_eq!((plan.change, allowed(&world)), (ChangeKind::Deleted, Some(0)));
    let evicted = world.get("pod", "a").unwrap();
    assert!(evicted.deletion_timestamp().is_some());
    assert_eq!(evicted.condition("DisruptionTarget").unwrap()["reason"], "EvictionByEvictionAPI");
    assert_eq!(evict(&mut world, "a").unwrap().change, ChangeKind::Deleted, "it goes already");
    let refusal = evict(&mut world, "b").unwrap_err();
    assert_eq!(refusal.reason, Reason::TooManyRequests);
    assert_eq!(
        refusal.to_string(),
        "error: pod/b was not evicted\n  because: the disruption budget `web` needs 2 healthy pods and has 2 currently\n  \
         hint: try again when others are ready; `quorate get pdb web` shows how many may go"
    );
    world.put(pod("d", true));
    evict(&mut world, "b").unwrap();
}

#[test]
fn of_two_evictions_at_once_only_one_takes_the_last_pod_that_may_go() {
    let mut world = shop(&[("a", true), ("b", true), ("c", true)]);
    let plans = ["a", "b"].map(|name| {
        world.try_out(|snapshot, moment| plan(&reference("pod", name), None, snapshot, moment)).unwrap().txn
    });
    let done = plans.map(|txn| world.snapshot.commit(&txn).is_ok());
    assert_eq!(done, [true, false]);
    // Also if the budget's numbers come out as they were: its status lags behind.
    world.put(pod("d", true));
    let plans = ["b", "c"].map(|name| {
        world.try_out(|snapshot, moment| plan(&reference("pod", name), None, snapshot, moment)).unwrap().txn
    });
    assert_eq!(plans.map(|txn| world.snapshot.commit(&txn).is_ok()), [true, false]);
}

#[test]
fn a_pod_that_is_not_healthy_takes_nothing_from_a_budget_that_is_kept() {
    let mut world = shop(&[("a", true), ("b", true), ("sick", false)]);
    evict(&mut world, "sick").unwrap();
    let mut world = shop(&[("a", true), ("sick", false)]);
    assert_eq!(evict(&mut world, "sick").unwrap_err().reason, Reason::TooManyRequests, "it may be on its way up");
    world.patch("pdb", "web", &json!({"spec": {"unhealthyPodEvictionPolicy": "AlwaysAllow"}})).unwrap();
    evict(&mut world, "sick").unwrap();
    assert!(evict(&mut world, "a").is_err());
}

#[test]
fn what_has_not_begun_or_has_ended_goes_in_any_case() {
    let mut world = shop(&[("a", true)]);
    for phase in ["Pending", "Succeeded", "Failed"] {
        let mut other = pod("b", false);
        other["status"]["phase"] = phase.into();
        world.put(other);
        evict(&mut world, "b").unwrap();
    }
    let refusal = world.try_out(|snapshot, moment| plan(&reference("pdb", "web"), None, snapshot, moment)).unwrap_err();
    assert_eq!(refusal.because, "a poddisruptionbudget does not run on a node");
    assert_eq!(evict(&mut world, "nobody").unwrap_err().what, "pod/nobody was not evicted");
}
