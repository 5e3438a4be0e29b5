//! Persistent volume tests.

use quorate_objects::kinds::{NODES, PERSISTENTVOLUMES};
use quorate_proto::kv::key::Key;
use quorate_storage::persistent_volume;
use serde_json::{Value, json};

use crate::testing::{Cluster, claim, pod, pod_with_claim};

mod external;

/// Creates a cluster with three nodes and the default storage class.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_nodes(3);
    cluster.apply(persistent_volume::class());
    cluster
}

/// Returns a claim's phase and the message of its `Bound` condition.
fn claim_status(cluster: &Cluster, key: &Key) -> String {
    let claim = &cluster.get(key).object;
    let why = claim.condition("Bound").map_or("", |condition| condition["message"].as_str().unwrap());
    format!("{} {why}", claim.text(&["status", "phase"]).unwrap()).trim_end().to_owned()
}

/// Returns the phase of the only volume.
fn volume_phase(cluster: &Cluster) -> Option<String> {
    let volumes: Vec<_> = cluster.objects.list(&PERSISTENTVOLUMES).collect();
    assert!(volumes.len() < 2, "{volumes:?}");
    volumes.first().map(|volume| volume.object.text(&["status", "phase"]).unwrap().to_owned())
}

fn unschedulable_message(cluster: &Cluster, pod: &Key) -> String {
    let condition = cluster.get(pod).object.condition("PodScheduled").unwrap().clone();
    condition["message"].as_str().unwrap().to_owned()
}

#[test]
fn provisions_on_first_pods_node_and_later_pods_follow() {
    let mut cluster = cluster();
    let data = cluster.apply(claim("data"));
    cluster.run();
    assert_eq!(claim_status(&cluster, &data), "Pending waiting for first consumer to be created before binding");
    assert_eq!(volume_phase(&cluster), None);

    cluster.apply(pod("filler"));
    let first = cluster.apply(pod_with_claim("first", "data"));
    cluster.run();
    assert_eq!(cluster.show(), ["filler n1 Ready", "first n2 Ready"]);
    assert_eq!((claim_status(&cluster, &data), volume_phase(&cluster)), ("Bound".into(), Some("Bound".into())));
    let volume = cluster.objects.list(&PERSISTENTVOLUMES).next().unwrap().object.clone();
    assert_eq!(
        (persistent_volume::node_name(&volume), volume.text(&["spec", "capacity", "storage"])),
        (Some("n2"), Some("1Gi"))
    );

    cluster.remove(&first);
    let next = cluster.apply(pod_with_claim("next", "data"));
    cluster.patch(&NODES.key(None, "n2").unwrap(), &json!({"spec": {"unschedulable": true}}));
    cluster.run();
    assert_eq!(
        unschedulable_message(&cluster, &next),
        "0/3 nodes are available: 1 node(s) were unschedulable, 2 node(s) had volume node affinity conflict for \
         claim data"
    );
    cluster.patch(&NODES.key(None, "n2").unwrap(), &json!({"spec": {"unschedulable": null}}));
    cluster.run();
    assert_eq!(cluster.show(), ["filler n1 Ready", "next n2 Ready"]);
}

#[test]
fn volume_expands_with_its_claim() {
    let mut cluster = cluster();
    let data = cluster.apply(claim("data"));
    cluster.apply(pod_with_claim("web", "data"));
    cluster.run();
    cluster.patch(&data, &json!({"spec": {"resources": {"requests": {"storage": "20Gi"}}}}));
    cluster.run();
    let volume = cluster.objects.list(&PERSISTENTVOLUMES).next().unwrap();
    assert_eq!(volume.object.text(&["spec", "capacity", "storage"]), Some("20Gi"));
    assert_eq!(cluster.get(&data).object.text(&["status", "capacity", "storage"]), Some("20Gi"));
}

#[test]
fn concurrent_pods_share_one_volume() {
    let mut cluster = cluster();
    cluster.apply(claim("data"));
    for name in ["a", "b"] {
        cluster.apply(pod_with_claim(name, "data"));
    }
    cluster.run();
    assert_eq!(cluster.show(), ["a n1 Ready", "b n1 Ready"]);
    assert_eq!(volume_phase(&cluster), Some("Bound".into()));
}

#[test]
fn read_write_once_pod_admits_one_pod_at_a_time() {
    let mut cluster = cluster();
    let mut alone = claim("data");
    alone["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);
    cluster.apply(alone);
    let first = cluster.apply(pod_with_claim("first", "data"));
    cluster.run();
    cluster.remove(&first);
    let waiting = ["a", "b"].map(|name| cluster.apply(pod_with_claim(name, "data")));
    cluster.run();
    assert_eq!(cluster.show(), ["a n1 Ready", "b - Pending"]);
    let reason = "persistentvolumeclaim \"data\" has access mode ReadWriteOncePod and is already used by pod a";
    assert_eq!(unschedulable_message(&cluster, &waiting[1]), reason);
    cluster.remove(&waiting[0]);
    cluster.run();
    assert_eq!(cluster.show(), ["b n1 Ready"]);
}

#[test]
fn reports_missing_claim_and_storage_class() {
    let mut cluster = Cluster::with_nodes(1);
    let pod = cluster.apply(pod_with_claim("web", "data"));
    cluster.run();
    assert_eq!(unschedulable_message(&cluster, &pod), "persistentvolumeclaim \"data\" not found");
    let data = cluster.apply(claim("data"));
    cluster.run();
    let reason = "the claim has no `storageClassName` and there is no default storage class";
    assert_eq!(unschedulable_message(&cluster, &pod), format!("persistentvolumeclaim \"data\" is not bound: {reason}"));
    assert_eq!(claim_status(&cluster, &data), format!("Pending {reason}"));
    cluster.apply(persistent_volume::class());
    cluster.run();
    assert_eq!(cluster.show(), ["web n1 Ready"]);
    assert_eq!(cluster.get(&data).object.text(&["spec", "storageClassName"]), Some("local"));
}

#[test]
fn claim_binds_once_missing_class_is_created() {
    let mut cluster = cluster();
    let mut elsewhere = claim("data");
    elsewhere["spec"]["storageClassName"] = "local-path".into();
    let data = cluster.apply(elsewhere);
    cluster.apply(pod_with_claim("web", "data"));
    cluster.run();
    assert_eq!(
        claim_status(&cluster, &data),
        "Pending storage class `local-path` not found: create it, or recreate the claim without `storageClassName`"
    );
    let mut class = persistent_volume::class();
    class["metadata"] = json!({"name": "local-path"});
    cluster.apply(class);
    cluster.run();
    assert_eq!(cluster.show(), ["web n1 Ready"]);
}

#[test]
fn deleted_claim_waits_for_pod_then_removes_data() {
    let mut cluster = cluster();
    let data = cluster.apply(claim("data"));
    let user = cluster.apply(pod_with_claim("web", "data"));
    cluster.run();
    let deleted = json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}});
    cluster.patch(&data, &deleted);
    let decision = cluster.run();
    assert_eq!(decision.reasons[&data], "in use by pod web: the claim will be deleted when the pod terminates");
    let late = cluster.apply(pod_with_claim("late", "data"));
    cluster.run();
    assert_eq!(unschedulable_message(&cluster, &late), "persistentvolumeclaim \"data\" is being deleted");

    cluster.partitioned = vec!["n1".into()];
    cluster.remove(&user);
    let decision = cluster.settle();
    assert!(cluster.objects.get(&data).is_none());
    let volume = cluster.objects.list(&PERSISTENTVOLUMES).next().unwrap();
    assert_eq!(decision.reasons[&volume.key], "waiting for node n1 to remove the data");
    cluster.partitioned.clear();
    cluster.run();
    assert_eq!(volume_phase(&cluster), None);
}

#[test]
fn retained_volume_can_be_rebound() {
    let mut cluster = cluster();
    let mut class = persistent_volume::class();
    class["metadata"] = json!({"name": "kept"});
    class["reclaimPolicy"] = "Retain".into();
    cluster.apply(class);
    let mut retained = claim("data");
    retained["spec"]["storageClassName"] = "kept".into();
    let data = cluster.apply(retained);
    let user = cluster.apply(pod_with_claim("web", "data"));
    cluster.run();
    cluster.remove(&user);
    cluster.remove(&data);
    cluster.run();
    assert_eq!(volume_phase(&cluster), Some("Released".into()));

    let volume = cluster.objects.list(&PERSISTENTVOLUMES).next().unwrap().key.clone();
    let mut heir = claim("heir");
    heir["spec"]["volumeName"] = cluster.get(&volume).object.name().into();
    let heir = cluster.apply(heir);
    cluster.run();
    assert!(claim_status(&cluster, &heir).ends_with("is bound to another claim or is being deleted"));
    cluster.patch(&volume, &json!({"spec": {"claimRef": null}}));
    cluster.run();
    assert_eq!((claim_status(&cluster, &heir), volume_phase(&cluster)), ("Bound".into(), Some("Bound".into())));

    cluster.remove(&heir);
    cluster.run();
    cluster.partitioned = vec!["n1".into(), "n2".into(), "n3".into()];
    cluster.patch(&volume, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
    cluster.settle();
    assert_eq!(volume_phase(&cluster), None, "a retained volume is deleted without waiting for its node");
}

#[test]
fn claim_on_deleted_node_is_lost_and_not_reprovisioned() {
    let mut cluster = cluster();
    let data = cluster.apply(claim("data"));
    cluster.apply(pod_with_claim("web", "data"));
    cluster.run();
    cluster.partitioned = vec!["n1".into()];
    cluster.advance(10);
    cluster.remove(&NODES.key(None, "n1").unwrap());
    let next = cluster.apply(pod_with_claim("next", "data"));
    cluster.run();
    assert_eq!(claim_status(&cluster, &data), "Lost the data was on node n1, which has been deleted");
    assert_eq!(volume_phase(&cluster), Some("Failed".into()));
    assert_eq!(
        unschedulable_message(&cluster, &next),
        "persistentvolumeclaim \"data\" is lost: the data was on node n1, which has been deleted; join a machine \
         that has the data, or go on from a standby or a backup; `quorate problems` names the command"
    );
    cluster.partitioned.clear();
    cluster.apply(crate::testing::node("n1"));
    cluster.advance(2);
    assert!(claim_status(&cluster, &data).starts_with("Lost"), "a new node with the same name does not have the data");
    cluster.patch(&data, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
    cluster.run();
    assert_eq!(volume_phase(&cluster), None);
}

/// Returns a static volume of a class, restricted to one node.
fn static_volume(name: &str, class: &str, size: &str, node: &str) -> Value {
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": {
        "storageClassName": class, "capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"],
        "local": {"path": "/srv"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        "persistentVolumeReclaimPolicy": "Delete",
    }})
}

fn claim_of_class(name: &str, class: &str) -> Value {
    let mut claim = claim(name);
    claim["spec"]["storageClassName"] = class.into();
    claim
}

fn waiting_class(provisioner: &str) -> Value {
    json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "disk"},
        "provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer"})
}

#[test]
fn claim_binds_to_smallest_sufficient_static_volume() {
    let mut cluster = cluster();
    let [_, _, fitting] = [("a", "512Mi", "n1"), ("b", "9Gi", "n2"), ("c", "2Gi", "n3")]
        .map(|(name, size, node)| cluster.apply(static_volume(name, "manual", size, node)));
    let data = cluster.apply(claim_of_class("data", "manual"));
    let user = cluster.apply(pod_with_claim("user", "data"));
    cluster.run();
    assert_eq!((claim_status(&cluster, &data), cluster.show()), ("Bound".into(), vec!["user n3 Ready".to_owned()]));

    cluster.remove(&user);
    cluster.remove(&data);
    cluster.run();
    let released = &cluster.get(&fitting).object;
    assert_eq!((released.text(&["status", "phase"]), released.is_terminating()), (Some("Released"), false));
}

#[test]
fn scheduler_binds_each_claim_to_its_own_volume_on_one_node() {
    let mut cluster = cluster();
    cluster.apply(waiting_class("kubernetes.io/no-provisioner"));
    for (name, node) in [("a", "n1"), ("b", "n2"), ("c", "n2")] {
        cluster.apply(static_volume(name, "disk", "1Gi", node));
    }
    let claims = ["data", "logs"].map(|name| cluster.apply(claim_of_class(name, "disk")));
    cluster.run();
    assert!(claim_status(&cluster, &claims[0]).starts_with("Pending waiting for first consumer"));
    let mut user = pod("user");
    user["spec"]["volumes"] =
        json!(["data", "logs"].map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}})));
    cluster.apply(user);
    cluster.run();
    assert_eq!(cluster.show(), ["user n2 Ready"]);
    assert_eq!(
        claims.each_ref().map(|key| cluster.get(key).object.text(&["spec", "volumeName"])),
        [Some("b"), Some("c")]
    );
}

#[test]
fn pod_waits_for_external_provisioner_on_selected_node() {
    let mut cluster = cluster();
    cluster.apply(waiting_class("example.com/disk"));
    let data = cluster.apply(claim_of_class("data", "disk"));
    cluster.apply(pod_with_claim("user", "data"));
    cluster.run();
    assert_eq!(cluster.show(), ["user - Pending"]);
    let claim = cluster.get(&data).object.clone();
    assert_eq!(claim.annotation("volume.kubernetes.io/storage-provisioner"), Some("example.com/disk"));
    let node = claim.annotation(super::SELECTED_NODE).unwrap();

    let mut volume = static_volume("new", "disk", "1Gi", node);
    volume["spec"]["claimRef"] = json!({"namespace": "default", "name": "data", "uid": claim.uid()});
    cluster.apply(volume);
    cluster.run();
    assert_eq!(cluster.show(), [format!("user {node} Ready")]);
}

#[test]
fn local_class_provisions_no_shared_volume() {
    let mut cluster = cluster();
    let mut shared = claim("data");
    shared["spec"]["accessModes"] = json!(["ReadWriteMany"]);
    cluster.apply(shared);
    let user = cluster.apply(pod_with_claim("user", "data"));
    cluster.run();
    assert!(unschedulable_message(&cluster, &user).ends_with("class `local` cannot share a volume between nodes"));
    assert_eq!(volume_phase(&cluster), None);
}
