//! Dynamic resource allocation. Only the scheduler runs, so the tests stand in for the controller.

use std::{collections::BTreeSet, time::Duration};

use proptest::{prelude::*, test_runner::RngSeed};
use quorate_objects::{
    kinds::{NODES, PODS, RESOURCECLAIMS, RESOURCESLICES},
    object::Object,
    resource_claim::{ADMIN_ACCESS_LABEL, FINALIZER, allocated_devices, is_reserved_for},
};
use quorate_proto::kv::txn::Txn;
use serde_json::{Value, json};

use crate::{
    decision::{Decision, ReconcileContext},
    scheduler::{Scheduler, THROTTLED},
    testing::{Cluster, large_pod, pod},
};

const DRIVER: &str = "gpu.test";
const NO_DEVICES: &str = "0/1 nodes are available: 1 node(s) cannot allocate all claims";

fn resource(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "resource.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn selectors(expression: &str) -> Value {
    json!([{"cel": {"expression": expression}}])
}

/// Returns a node's only slice. Device `gpu-N` has the N-th of `buses`.
fn slice(node: &str, buses: &[u8]) -> Value {
    let devices = buses.iter().enumerate();
    let devices =
        devices.map(|(index, bus)| json!({"name": format!("gpu-{index}"), "attributes": {"bus": {"int": bus}}}));
    let devices: Vec<Value> = devices.collect();
    let pool = json!({"name": node, "generation": 1, "resourceSliceCount": 1});
    resource("ResourceSlice", node, &json!({"driver": DRIVER, "nodeName": node, "pool": pool, "devices": devices}))
}

/// Returns a claim with one request, which has the given additional fields.
fn claim(name: &str, mut exactly: Value) -> Value {
    exactly["deviceClassName"] = "gpu".into();
    resource("ResourceClaim", name, &json!({"devices": {"requests": [{"name": "gpu", "exactly": exactly}]}}))
}

fn using(mut pod: Value, claim: &str) -> Value {
    pod["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimName": claim}]);
    pod
}

struct Fixture {
    cluster: Cluster,
    scheduler: Scheduler,
}

impl Fixture {
    fn new(nodes: usize) -> Self {
        let mut cluster = Cluster::with_nodes(nodes);
        let config = json!([{"opaque": {"driver": DRIVER, "parameters": {"from": "class"}}}]);
        let spec = json!({"selectors": selectors("device.driver == 'gpu.test'"), "config": config});
        cluster.apply(resource("DeviceClass", "gpu", &spec));
        Self { cluster, scheduler: Scheduler::default() }
    }

    /// Creates a claim, and a pod of the same name that uses it.
    fn request(&mut self, name: &str, exactly: Value) {
        self.cluster.apply(claim(name, exactly));
        self.cluster.apply(using(pod(name), name));
    }

    fn decide(&mut self) -> Decision {
        self.scheduler.reconcile(&self.cluster.objects, &self.cluster.context())
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            let decision = self.decide();
            if decision.operations.is_empty() {
                return;
            }
            assert_eq!(self.cluster.execute(&decision), 0, "transactions of one pass must not conflict");
        }
        panic!("the scheduler did not converge");
    }

    /// Deletes a pod and the claim of the same name.
    fn release(&mut self, name: &str) {
        for kind in [&PODS, &RESOURCECLAIMS] {
            self.cluster.remove(&kind.key(Some("default"), name).unwrap());
        }
    }

    fn pod(&self, name: &str) -> &Object {
        &self.cluster.objects.find(&PODS, Some("default"), name).unwrap().object
    }

    fn claim(&self, name: &str) -> &Object {
        &self.cluster.objects.find(&RESOURCECLAIMS, Some("default"), name).unwrap().object
    }

    /// Returns a pod's node, or why it has none.
    fn outcome(&self, name: &str) -> &str {
        let pod = self.pod(name);
        pod.text(&["spec", "nodeName"]).or_else(|| pod.condition("PodScheduled")?["message"].as_str()).unwrap()
    }

    fn devices(&self, claim: &str) -> Vec<&str> {
        allocated_devices(self.claim(claim)).iter().map(|device| device.device).collect()
    }
}

#[test]
fn new_cause_gets_an_event_but_new_node_counts_do_not() {
    let mut fixture = Fixture::new(1);
    fixture.cluster.apply(using(pod("a"), "a"));
    fixture.settle();
    fixture.cluster.apply(claim("a", json!({})));
    fixture.settle();
    fixture.cluster.patch(&NODES.key(None, "n1").unwrap(), &json!({"spec": {"unschedulable": true}}));
    fixture.settle();
    assert_eq!(fixture.outcome("a"), "0/1 nodes are available: 1 node(s) were unschedulable");

    let events = fixture.cluster.events("FailedScheduling");
    let messages: Vec<&str> = events.iter().map(|event| event.text(&["message"]).unwrap()).collect();
    assert_eq!(messages, ["the ResourceClaim a does not exist", NO_DEVICES]);
}

#[test]
fn one_transaction_allocates_reserves_and_binds() {
    let mut fixture = Fixture::new(2);
    fixture.cluster.apply(slice("n2", &[0, 1]));
    fixture.request("a", json!({"selectors": selectors("device.attributes['gpu.test'].bus == 1")}));
    let decision = fixture.decide();
    assert_eq!(decision.operations.len(), 1);
    assert_eq!(fixture.cluster.execute(&decision), 0);

    assert_eq!(fixture.outcome("a"), "n2");
    assert_eq!(fixture.claim("a").finalizers(), [FINALIZER]);
    let opaque = json!({"driver": DRIVER, "parameters": {"from": "class"}});
    let on_node = json!({"key": "metadata.name", "operator": "In", "values": ["n2"]});
    let expected = json!({
        "allocation": {
            "devices": {
                "results": [{"request": "gpu", "driver": DRIVER, "pool": "n2", "device": "gpu-1"}],
                "config": [{"source": "FromClass", "requests": ["gpu"], "opaque": opaque}],
            },
            "nodeSelector": {"nodeSelectorTerms": [{"matchFields": [on_node]}]},
        },
        "reservedFor": [{"resource": "pods", "name": "a", "uid": fixture.pod("a").uid()}],
    });
    assert_eq!(fixture.claim("a").at(&["status"]), Some(&expected));
}

#[test]
fn pod_waits_for_its_claim_a_slice_and_a_free_device() {
    let mut fixture = Fixture::new(1);
    fixture.cluster.apply(using(pod("a"), "a"));
    fixture.settle();
    assert_eq!(fixture.outcome("a"), "the ResourceClaim a does not exist");
    fixture.cluster.apply(claim("a", json!({})));
    fixture.request("b", json!({}));
    fixture.settle();
    assert_eq!(fixture.outcome("a"), NO_DEVICES);
    fixture.cluster.apply(slice("n1", &[0]));
    fixture.settle();
    assert_eq!([fixture.outcome("a"), fixture.outcome("b")], ["n1", NO_DEVICES]);
    fixture.release("a");
    fixture.settle();
    assert_eq!(fixture.devices("b"), ["gpu-0"]);
}

#[test]
fn device_changes_do_not_retry_pods_without_claims() {
    let mut fixture = Fixture::new(1);
    fixture.cluster.apply(large_pod("large", 5));
    fixture.settle();
    fixture.cluster.apply(slice("n1", &[0]));
    fixture.cluster.apply(claim("a", json!({})));
    fixture.scheduler.cache.apply_changes(&fixture.cluster.objects);
    assert!(fixture.scheduler.cache.queue.waits_for_cluster());
    assert!(fixture.scheduler.cache.queue.is_idle());
}

#[test]
fn pods_share_a_claim_on_the_nodes_that_reach_its_device() {
    let mut fixture = Fixture::new(3);
    for node in ["n2", "n3"] {
        fixture.cluster.patch(&NODES.key(None, node).unwrap(), &json!({"metadata": {"labels": {"rack": "a"}}}));
    }
    let rack =
        json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "rack", "operator": "In", "values": ["a"]}]}]});
    let mut shared = slice("rack", &[0]);
    shared["spec"]["nodeName"] = Value::Null;
    shared["spec"]["nodeSelector"] = rack.clone();
    fixture.cluster.apply(shared);
    fixture.request("a", json!({}));
    for name in ["b", "c"] {
        fixture.cluster.apply(using(pod(name), "a"));
    }
    fixture.settle();
    assert_eq!(fixture.claim("a").at(&["status", "allocation", "nodeSelector"]), Some(&rack));
    for name in ["a", "b", "c"] {
        assert!(["n2", "n3"].contains(&fixture.outcome(name)), "{name}");
        assert!(is_reserved_for(fixture.claim("a"), fixture.pod(name)), "{name}");
    }
}

#[test]
fn first_available_falls_back_within_constraints() {
    let mut fixture = Fixture::new(1);
    fixture.cluster.apply(slice("n1", &[0, 1, 1]));
    let alternative = |name: &str, count: u8| json!({"name": name, "deviceClassName": "gpu", "count": count});
    let config = |request: &str| json!({"requests": [request], "opaque": {"driver": DRIVER, "parameters": {}}});
    let devices = json!({
        "requests": [{"name": "gpu", "firstAvailable": [alternative("three", 3), alternative("two", 2)]}],
        "constraints": [{"matchAttribute": "gpu.test/bus"}],
        "config": [config("gpu/three"), config("gpu/two")],
    });
    fixture.cluster.apply(resource("ResourceClaim", "a", &json!({"devices": devices})));
    fixture.cluster.apply(using(pod("a"), "a"));
    fixture.settle();
    assert_eq!(fixture.devices("a"), ["gpu-1", "gpu-2"]);
    assert_eq!(allocated_devices(fixture.claim("a"))[0].request, "gpu/two");
    let entries = fixture.claim("a").items(&["status", "allocation", "devices", "config"]);
    let summary: Vec<Value> = entries.iter().map(|entry| json!([entry["source"], entry["requests"]])).collect();
    assert_eq!(summary, [json!(["FromClass", ["gpu/two"]]), json!(["FromClaim", ["gpu/two"]])]);
}

#[test]
fn all_needs_every_device_unless_it_has_admin_access() {
    let mut fixture = Fixture::new(1);
    fixture.cluster.apply(slice("n1", &[0, 0]));
    fixture.request("one", json!({}));
    fixture.request("all", json!({"allocationMode": "All"}));
    fixture.request("admin", json!({"allocationMode": "All", "adminAccess": true}));
    fixture.settle();
    assert_eq!(fixture.outcome("all"), NO_DEVICES);
    assert_eq!(fixture.devices("admin"), ["gpu-0", "gpu-1"]);
    fixture.release("one");
    fixture.settle();
    assert_eq!(fixture.devices("all"), ["gpu-0", "gpu-1"]);
}

#[test]
fn pod_with_admin_access_is_retried_when_its_namespace_gets_the_label() {
    let namespace = |permits: &str| {
        let metadata = json!({"name": "default", "labels": {ADMIN_ACCESS_LABEL: permits}});
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
    };
    let mut fixture = Fixture::new(1);
    fixture.cluster.apply(namespace("false"));
    fixture.cluster.apply(slice("n1", &[0]));
    fixture.request("admin", json!({"adminAccess": true}));
    fixture.settle();
    assert!(fixture.outcome("admin").contains(ADMIN_ACCESS_LABEL), "{}", fixture.outcome("admin"));
    fixture.cluster.apply(namespace("true"));
    fixture.settle();
    assert_eq!(fixture.outcome("admin"), "n1");
}

#[test]
fn only_the_newest_generation_of_a_pool_is_used() {
    let mut fixture = Fixture::new(1);
    fixture.cluster.apply(slice("n1", &[0, 0]));
    let mut newer = slice("n1", &[0]);
    newer["metadata"]["name"] = "newer".into();
    newer["spec"]["pool"] = json!({"name": "n1", "generation": 2, "resourceSliceCount": 2});
    fixture.cluster.apply(newer.clone());
    fixture.request("two", json!({"count": 2}));
    fixture.request("all", json!({"allocationMode": "All"}));
    fixture.settle();
    assert_eq!(fixture.outcome("two"), NO_DEVICES);
    assert!(fixture.outcome("all").ends_with("a device pool that is still being published"));
    newer["metadata"]["name"] = "duplicate".into();
    fixture.cluster.apply(newer);
    fixture.settle();
    assert!(fixture.outcome("two").ends_with("a device pool that lists a device twice"));
}

#[test]
fn device_that_an_alpha_field_restricts_is_never_allocated() {
    for (field, value) in [
        ("taints", json!([{"key": "a", "effect": "NoSchedule"}])),
        ("consumesCounters", json!([{"counterSet": "a", "counters": {}}])),
        ("bindingConditions", json!(["Attached"])),
        ("bindsToNode", json!(true)),
        ("nodeName", json!("n2")),
        ("nodeSelector", json!({"nodeSelectorTerms": []})),
    ] {
        let mut fixture = Fixture::new(1);
        let mut restricted = slice("n1", &[0, 1]);
        restricted["spec"]["devices"][0][field] = value;
        fixture.cluster.apply(restricted);
        fixture.request("a", json!({"capacity": {"requests": {"memory": "1Gi"}}}));
        fixture.request("b", json!({}));
        fixture.settle();
        assert_eq!(fixture.devices("a"), ["gpu-1"], "{field}");
        assert_eq!(fixture.outcome("b"), NO_DEVICES, "{field}");
    }
}

#[test]
fn expensive_selectors_delay_only_the_claims_of_their_namespace() {
    let mut fixture = Fixture::new(1);
    fixture.cluster.apply(slice("n1", &[0, 1]));
    let expensive = selectors("lists.range(2000).all(a, lists.range(2000).all(b, true))");
    for name in ["a", "b", "c", "d"] {
        fixture.request(name, json!({"selectors": expensive}));
    }
    fixture.request("cheap", json!({}));
    fixture.cluster.apply(pod("plain"));
    for mut object in [claim("other", json!({})), using(pod("other"), "other")] {
        object["metadata"]["namespace"] = json!("other");
        fixture.cluster.apply(object);
    }
    fixture.settle();
    assert!(fixture.outcome("a").contains("cost exceeds limit"), "{}", fixture.outcome("a"));
    assert_eq!(["d", "cheap", "plain"].map(|name| fixture.outcome(name)), [THROTTLED, THROTTLED, "n1"]);
    let other = fixture.cluster.objects.find(&PODS, Some("other"), "other").unwrap();
    assert_eq!(other.object.as_pod().node_name(), Some("n1"));

    // The expensive pods are ahead in the queue and are retried, but the cheap one gets its turn.
    let start = fixture.cluster.context().now;
    let mut now = start;
    while fixture.outcome("cheap") != "n1" {
        assert!(now.since(start) < Duration::from_secs(10), "{}", fixture.outcome("cheap"));
        let change = json!({"metadata": {"labels": {"tick": now.0.as_millis().to_string()}}});
        fixture.cluster.patch(&NODES.key(None, "n1").unwrap(), &change);
        let context = ReconcileContext { now, ..fixture.cluster.context() };
        let decision = fixture.scheduler.reconcile(&fixture.cluster.objects, &context);
        assert_eq!(fixture.cluster.execute(&decision), 0);
        now = decision.wake_at.unwrap();
    }
}

#[test]
fn unusable_claims_say_why() {
    let mut fixture = Fixture::new(1);
    fixture.cluster.apply(slice("n1", &[0]));
    fixture.request("key", json!({"selectors": selectors("device.attributes['gpu.test'].model == 'a'")}));
    fixture.request("syntax", json!({"selectors": selectors("device.")}));
    fixture.request("many", json!({"count": 33}));
    fixture.request("class", json!({}));
    let mut unknown = claim("class", json!({}));
    unknown["spec"]["devices"]["requests"][0]["exactly"]["deviceClassName"] = "tpu".into();
    fixture.cluster.apply(unknown);
    fixture.settle();
    for (name, expected) in [
        ("key", "a selector of request gpu failed (no such key: model)"),
        ("syntax", "resourceclaim \"syntax\" uses a selector that does not compile"),
        ("many", "more than the limit of 32 devices"),
        ("class", "the device class \"tpu\", which does not exist"),
    ] {
        assert!(fixture.outcome(name).contains(expected), "{}", fixture.outcome(name));
    }
}

#[test]
fn preemption_picks_a_node_with_free_devices() {
    let mut fixture = Fixture::new(2);
    fixture.cluster.apply(slice("n2", &[0]));
    for name in ["low-1", "low-2"] {
        fixture.cluster.apply(large_pod(name, 3));
    }
    fixture.settle();
    let mut urgent = using(large_pod("urgent", 3), "urgent");
    urgent["spec"]["priority"] = 100.into();
    fixture.cluster.apply(claim("urgent", json!({})));
    fixture.cluster.apply(urgent);
    fixture.request("behind", json!({}));
    fixture.settle();
    let victims = ["low-1", "low-2"].into_iter().filter(|name| fixture.pod(name).is_terminating());
    assert_eq!(victims.map(|name| fixture.outcome(name)).collect::<Vec<_>>(), ["n2"]);
    assert!(fixture.devices("behind").is_empty(), "the preemptor keeps its device");
}

#[test]
fn stale_leader_cannot_allocate_a_device_that_has_moved_to_another_slice() {
    for stale_commits_first in [true, false] {
        let mut fixture = Fixture::new(1);
        fixture.cluster.apply(slice("n1", &[0]));
        fixture.request("a", json!({}));
        let stale = fixture.decide();

        let mut moved = slice("n1", &[0]);
        moved["metadata"]["name"] = "moved".into();
        moved["spec"]["pool"]["generation"] = 2.into();
        fixture.cluster.apply(moved);
        let mut urgent = using(pod("b"), "b");
        urgent["spec"]["priority"] = 100.into();
        fixture.cluster.apply(claim("b", json!({})));
        fixture.cluster.apply(urgent);
        let current = fixture.decide();

        let mut bindings = [&stale.operations[0], &current.operations[0]];
        if !stale_commits_first {
            bindings.reverse();
        }
        assert_eq!(bindings.map(|txn| fixture.cluster.commit(txn).is_some()), [true, false]);
    }
}

#[derive(Debug, Clone)]
enum Action {
    /// Creates a pod with a claim for some devices. Later pods have a higher priority.
    Request(u8),
    /// Deletes a pod and its claim.
    Release(usize),
    /// Publishes the next generation of the shared pool in a new slice, and leaves the old one.
    Republish,
    /// Computes a decision, whose transactions are delayed.
    Decide,
    /// Commits one of the delayed transactions.
    Commit(usize),
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        3 => (1..3_u8).prop_map(Action::Request),
        1 => (0..8_usize).prop_map(Action::Release),
        1 => Just(Action::Republish),
        3 => Just(Action::Decide),
        4 => (0..64_usize).prop_map(Action::Commit),
    ]
}

fn shared_slice(generation: usize) -> Value {
    let mut shared = slice("shared", &[0, 0]);
    shared["metadata"]["name"] = format!("shared-{generation}").into();
    shared["spec"]["nodeName"] = Value::Null;
    shared["spec"]["allNodes"] = true.into();
    shared["spec"]["pool"]["generation"] = generation.into();
    shared
}

fn assert_exclusive(fixture: &Fixture) {
    let mut owned = BTreeSet::new();
    for stored in fixture.cluster.objects.list(&RESOURCECLAIMS) {
        let (claim, pod) = (&stored.object, fixture.pod(stored.object.name()));
        let node = pod.text(&["spec", "nodeName"]);
        let devices = allocated_devices(claim);
        assert_eq!([!devices.is_empty(), is_reserved_for(claim, pod)], [node.is_some(); 2]);
        for device in devices {
            assert!(owned.insert((device.pool, device.device)), "{device:?} is allocated twice");
            assert!(device.pool == "shared" || Some(device.pool) == node);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn no_device_is_allocated_twice(actions in proptest::collection::vec(action(), 1..40)) {
        let mut fixture = Fixture::new(2);
        for published in [slice("n1", &[0]), slice("n2", &[0, 0]), shared_slice(1)] {
            fixture.cluster.apply(published);
        }
        let mut delayed: Vec<Txn> = Vec::new();
        let mut pods = 0_usize;
        for action in actions {
            match action {
                Action::Request(count) => {
                    let name = format!("p{pods}");
                    let mut manifest = using(pod(&name), &name);
                    manifest["spec"]["priority"] = pods.into();
                    fixture.cluster.apply(claim(&name, json!({"count": count})));
                    fixture.cluster.apply(manifest);
                    pods += 1;
                }
                Action::Release(number) => fixture.release(&format!("p{number}")),
                Action::Republish => {
                    let generation = fixture.cluster.objects.list(&RESOURCESLICES).count();
                    fixture.cluster.apply(shared_slice(generation));
                }
                Action::Decide => {
                    let decision = fixture.decide();
                    let uncached = Scheduler::default().reconcile(&fixture.cluster.objects, &fixture.cluster.context());
                    prop_assert_eq!(&decision.operations, &uncached.operations);
                    delayed.extend(decision.operations);
                }
                Action::Commit(_) if delayed.is_empty() => {}
                Action::Commit(choice) => {
                    let txn = delayed.remove(choice % delayed.len());
                    fixture.cluster.commit(&txn);
                }
            }
            assert_exclusive(&fixture);
        }
        fixture.settle();
        assert_exclusive(&fixture);
    }
}
