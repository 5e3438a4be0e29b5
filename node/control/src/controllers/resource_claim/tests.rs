//! ResourceClaim controller tests.

use quorate_objects::kinds::RESOURCESLICES;
use quorate_proto::kv::key::Key;

use super::*;
use crate::testing::{Cluster, pod};

fn object(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "resource.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn claim_spec() -> Value {
    json!({"devices": {"requests": [{"name": "gpu", "exactly": {"deviceClassName": "gpu", "count": 2}}]}})
}

fn template(spec: &Value) -> Value {
    object("ResourceClaimTemplate", "gpus", &json!({"metadata": {"labels": {"use": "training"}}, "spec": spec}))
}

fn pod_with_template(name: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["nodeName"] = json!("n1");
    pod["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimTemplateName": "gpus"}]);
    pod
}

fn pod_with_shared_claim(name: &str, node: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["nodeName"] = json!(node);
    pod["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimName": "shared"}]);
    pod
}

/// Allocates a device of n1 to a claim and reserves the claim for a pod, as a scheduler does.
fn allocate(cluster: &mut Cluster, claim: &Key, pod: &Key) {
    let device = json!({"request": "gpu", "driver": "example.com", "pool": "n1", "device": "gpu-0"});
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]});
    let status = json!({
        "allocation": {"devices": {"results": [device]}, "nodeSelector": {"nodeSelectorTerms": [term]}},
        "reservedFor": [{"resource": "pods", "name": pod.name(), "uid": cluster.get(pod).object.uid()}],
        "devices": [{"driver": "example.com", "pool": "n1", "device": "gpu-0"}],
    });
    cluster.patch(claim, &json!({"metadata": {"finalizers": [FINALIZER]}, "status": status}));
}

/// Returns a cluster with a claim that the pod `first` uses on n1, and the keys of both.
fn cluster_with_shared_claim() -> (Cluster, Key, Key) {
    let mut cluster = Cluster::with_nodes(2);
    let claim = cluster.apply(object("ResourceClaim", "shared", &claim_spec()));
    let first = cluster.apply(pod_with_shared_claim("first", "n1"));
    allocate(&mut cluster, &claim, &first);
    (cluster, claim, first)
}

fn claims(cluster: &Cluster) -> Vec<Key> {
    cluster.objects.list(&RESOURCECLAIMS).map(|claim| claim.key.clone()).collect()
}

fn consumers<'a>(cluster: &'a Cluster, claim: &Key) -> Vec<&'a str> {
    let reserved = cluster.get(claim).object.items(&RESERVED_FOR);
    reserved.iter().map(|consumer| consumer["name"].as_str().unwrap()).collect()
}

fn message<'a>(cluster: &'a Cluster, reason: &str) -> &'a str {
    cluster.events(reason)[0].text(&["message"]).unwrap()
}

#[test]
fn repeated_decision_creates_one_claim() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(template(&claim_spec()));
    let train = cluster.apply(pod_with_template("train"));
    let decisions = [cluster.decide_each(&PODS, reconcile_pod), cluster.decide_each(&PODS, reconcile_pod)];
    assert_eq!(decisions.map(|decision| cluster.execute(&decision)), [0, 1]);

    let pod = &cluster.get(&train).object;
    let entry = resource_claim::pod_claims(pod)[0];
    let claim = &resource_claim::resolve(&cluster.objects, pod, &entry).unwrap().unwrap().object;
    assert!(claim.name().starts_with("train-gpu-"));
    assert_eq!(claim.at(&["spec"]), Some(&claim_spec()));
    assert_eq!((claim.label("use"), claim.annotation(ENTRY_ANNOTATION)), (Some("training"), Some("gpu")));

    cluster.patch(&train, &json!({"status": {"resourceClaimStatuses": null}}));
    cluster.settle();
    assert_eq!(claims(&cluster).len(), 1);
    assert_eq!(cluster.get(&train).object.items(&CLAIM_STATUSES).len(), 1);
}

#[test]
fn long_pod_name_gives_a_valid_claim_name() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(template(&claim_spec()));
    let start = "a".repeat(MAX_STEM - 1);
    cluster.apply(pod_with_template(&format!("{start}.{}", "b".repeat(60))));
    cluster.settle();
    assert!(claims(&cluster)[0].name().starts_with(&format!("{start}-")));
}

#[test]
fn pod_waits_for_its_template() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(pod_with_template("train"));
    cluster.settle();
    assert!(message(&cluster, "FailedResourceClaimCreation").ends_with("ResourceClaimTemplate gpus does not exist"));
    cluster.apply(template(&claim_spec()));
    cluster.settle();
    assert_eq!(claims(&cluster).len(), 1);
}

#[test]
fn generated_claims_count_against_quotas() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "shop"},
        "spec": {"hard": {"gpu.deviceclass.resource.k8s.io/devices": "3"}}}));
    cluster.apply(template(&claim_spec()));
    for name in ["a", "b"] {
        cluster.apply(pod_with_template(name));
    }
    cluster.settle();
    assert_eq!(claims(&cluster).len(), 1);
    assert!(message(&cluster, "FailedResourceClaimCreation").contains("exceeded quota: shop"));
}

#[test]
fn template_cannot_bypass_the_label_for_admin_access() {
    let mut cluster = Cluster::with_nodes(1);
    let mut spec = claim_spec();
    spec["devices"]["requests"][0]["exactly"]["adminAccess"] = json!(true);
    cluster.apply(template(&spec));
    cluster.apply(pod_with_template("monitor"));
    cluster.settle();
    assert!(claims(&cluster).is_empty());
    assert!(message(&cluster, "FailedResourceClaimCreation").contains("admin-access"));
}

#[test]
fn generated_claim_is_deleted_once_its_pod_has_ended() {
    let deleted = json!({"deletionTimestamp": "2027-01-15T08:00:00Z", "deletionGracePeriodSeconds": 30});
    // The pod then waits for the claim, whose release must not wait for the pod's removal.
    let mut in_foreground = deleted.clone();
    in_foreground["finalizers"] = json!(["foregroundDeletion"]);
    let ends =
        [json!({"status": {"phase": "Succeeded"}}), json!({"metadata": deleted}), json!({"metadata": in_foreground})];
    for end in ends {
        let mut cluster = Cluster::with_nodes(1);
        cluster.apply(template(&claim_spec()));
        let train = cluster.apply(pod_with_template("train"));
        cluster.settle();
        let claim = claims(&cluster).remove(0);
        allocate(&mut cluster, &claim, &train);
        cluster.run();

        cluster.patch(&train, &end);
        if end.get("metadata").is_some() {
            cluster.settle();
            assert_eq!(consumers(&cluster, &claim), ["train"], "the pod is still running");
        }
        cluster.run();
        assert!(claims(&cluster).is_empty(), "{end}");
    }
}

#[test]
fn shared_claim_is_deallocated_after_its_last_pod() {
    let (mut cluster, claim, first) = cluster_with_shared_claim();
    let second = cluster.apply(pod_with_shared_claim("second", "n1"));
    cluster.settle();
    assert_eq!(consumers(&cluster, &claim), ["first", "second"]);

    cluster.remove(&first);
    cluster.settle();
    assert_eq!(consumers(&cluster, &claim), ["second"]);

    // A new pod with the same name is not the consumer.
    cluster.remove(&second);
    let mut successor = pod("second");
    successor["spec"]["schedulingGates"] = json!([{"name": "example.com/wait"}]);
    cluster.apply(successor);
    cluster.settle();
    let released = &cluster.get(&claim).object;
    assert_eq!(released.at(&["status"]), Some(&json!({})));
    assert!(released.finalizers().is_empty());
}

#[test]
fn stale_deallocation_does_not_take_devices_from_a_new_consumer() {
    let (mut cluster, claim, first) = cluster_with_shared_claim();
    cluster.remove(&first);
    let stale = cluster.decide_each(&RESOURCECLAIMS, reconcile_claim);
    let second = cluster.apply(pod_with_shared_claim("second", "n1"));
    allocate(&mut cluster, &claim, &second);
    assert_eq!(cluster.execute(&stale), 1);
}

#[test]
fn claim_is_not_reserved_on_another_node_or_beyond_the_limit() {
    let (mut cluster, claim, _) = cluster_with_shared_claim();
    cluster.apply(pod_with_shared_claim("elsewhere", "n2"));
    cluster.settle();
    assert_eq!(consumers(&cluster, &claim), ["first"]);
    assert!(message(&cluster, "FailedResourceClaimReservation").ends_with("not available on the pod's node"));

    // Consumers of other kinds are never removed.
    let other =
        |uid: usize| json!({"apiGroup": "example.com", "resource": "vms", "name": "vm", "uid": uid.to_string()});
    let others: Vec<Value> = (0..MAX_CONSUMERS).map(other).collect();
    cluster.patch(&claim, &json!({"status": {"reservedFor": others}}));
    cluster.settle();
    assert_eq!(consumers(&cluster, &claim), ["vm"; MAX_CONSUMERS]);
}

#[test]
fn finalizer_that_precedes_an_allocation_stays_until_deletion() {
    let mut cluster = Cluster::with_nodes(1);
    let claim = cluster.apply(object("ResourceClaim", "shared", &claim_spec()));
    cluster.patch(&claim, &json!({"metadata": {"finalizers": [FINALIZER]}}));
    cluster.settle();
    assert_eq!(cluster.get(&claim).object.finalizers(), [FINALIZER]);
    cluster.patch(&claim, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
    cluster.settle();
    assert!(claims(&cluster).is_empty());
}

#[test]
fn slices_are_deleted_with_their_node() {
    let mut cluster = Cluster::with_nodes(2);
    cluster.apply(object("ResourceSlice", "everywhere", &json!({"allNodes": true})));
    for node in ["n1", "n2"] {
        cluster.apply(object("ResourceSlice", node, &json!({"nodeName": node})));
    }
    cluster.remove(&NODES.key(None, "n2").unwrap());
    cluster.settle();
    let names: Vec<&str> = cluster.objects.list(&RESOURCESLICES).map(|slice| slice.object.name()).collect();
    assert_eq!(names, ["everywhere", "n1"]);
}
