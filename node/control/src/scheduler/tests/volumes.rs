//! Scheduling of pods with CSI volumes, and with claims that are being deleted.

use quorate_objects::{
    compose::{COPY_PROGRAM, POPULATION_SOURCE},
    kinds::NODES,
};
use quorate_proto::kv::key::Key;
use quorate_storage::persistent_volume;
use serde_json::{Value, json};

use super::unschedulable_message;
use crate::{
    controllers::persistent_volume::SELECTED_NODE,
    testing::{
        Cluster, claim, pod_with_claim,
        storage::{DRIVER, csi_claim, csi_class},
    },
};

fn cluster(nodes: usize) -> Cluster {
    let mut cluster = Cluster::with_nodes(nodes);
    cluster.apply(csi_class("WaitForFirstConsumer"));
    cluster
}

fn patch_node(cluster: &mut Cluster, name: &str, patch: &Value) {
    cluster.patch(&NODES.key(None, name).unwrap(), patch);
}

/// Creates the bound claim `data`, and returns its volume.
fn bound_claim(cluster: &mut Cluster) -> Key {
    let data = cluster.apply(csi_claim("data"));
    let volume = cluster.provision(&data);
    cluster.run();
    volume
}

#[test]
fn rejected_nodes_are_avoided_and_retried_after_a_delay() {
    let mut cluster = cluster(2);
    let data = cluster.apply(csi_claim("data"));
    let user = cluster.apply(pod_with_claim("user", "data"));
    for node in ["n1", "n2"] {
        cluster.run();
        assert_eq!(cluster.selected_node(&data), Some(node));
        cluster.patch(&data, &json!({"metadata": {"annotations": {SELECTED_NODE: null}}}));
    }
    cluster.run();
    assert_eq!(
        unschedulable_message(&cluster, &user),
        "0/2 nodes are available: 2 node(s) were recently rejected by the provisioner of claim data"
    );
    cluster.advance(29);
    assert_eq!(cluster.selected_node(&data), None);
    cluster.advance(1);
    assert_eq!(cluster.selected_node(&data), Some("n1"));
    cluster.provision(&data);
    cluster.run();
    assert_eq!(cluster.show(), ["user n1 Ready"]);
    assert_eq!(cluster.get(&data).object.annotation("quorate.dev/tried-nodes"), None);
}

#[test]
fn pod_holds_its_place_while_its_volume_is_provisioned() {
    let mut cluster = cluster(2);
    let claims = ["a", "b"].map(|name| {
        let claim = cluster.apply(csi_claim(name));
        let mut pod = pod_with_claim(name, name);
        pod["spec"]["containers"][0]["resources"] = json!({"requests": {"memory": "3Gi"}});
        cluster.apply(pod);
        cluster.run();
        claim
    });
    assert_eq!(claims.each_ref().map(|claim| cluster.selected_node(claim)), [Some("n1"), Some("n2")]);
}

#[test]
fn pod_waits_for_published_capacity() {
    let mut cluster = cluster(2);
    cluster.apply(json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": {"name": DRIVER},
        "spec": {"storageCapacity": true}}));
    let capacity = cluster.apply(json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "CSIStorageCapacity", "metadata": {"name": "n2"},
        "storageClassName": "disk", "capacity": "9Gi", "maximumVolumeSize": "512Mi",
        "nodeTopology": {"matchLabels": {"kubernetes.io/hostname": "n2"}},
    }));
    let data = cluster.apply(csi_claim("data"));
    let user = cluster.apply(pod_with_claim("user", "data"));
    cluster.run();
    assert_eq!(
        unschedulable_message(&cluster, &user),
        "0/2 nodes are available: 2 node(s) did not have enough free storage for claim data"
    );
    cluster.patch(&capacity, &json!({"maximumVolumeSize": null}));
    cluster.run();
    assert_eq!(cluster.selected_node(&data), Some("n2"));
}

#[test]
fn attach_limit_counts_each_volume_once() {
    let csi_node = |count: u32| {
        json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSINode", "metadata": {"name": "n1"},
            "spec": {"drivers": [{"name": DRIVER, "nodeID": "1", "allocatable": {"count": count}}]}})
    };
    let mut cluster = cluster(1);
    cluster.apply(csi_node(1));
    bound_claim(&mut cluster);
    let logs = cluster.apply(csi_claim("logs"));
    cluster.apply(pod_with_claim("a", "data"));
    cluster.apply(pod_with_claim("b", "data"));
    let third = cluster.apply(pod_with_claim("c", "logs"));
    cluster.run();
    assert_eq!(cluster.show(), ["a n1 Ready", "b n1 Ready", "c - Pending"]);
    assert_eq!(
        unschedulable_message(&cluster, &third),
        "0/1 nodes are available: 1 node(s) exceed max volume count of driver disk.example.com"
    );
    cluster.apply(csi_node(2));
    cluster.run();
    assert_eq!(cluster.selected_node(&logs), Some("n1"));
}

#[test]
fn pod_goes_to_the_zone_of_its_volume() {
    let mut cluster = cluster(2);
    for (node, zone) in [("n1", "a"), ("n2", "b")] {
        patch_node(&mut cluster, node, &json!({"metadata": {"labels": {"topology.kubernetes.io/zone": zone}}}));
    }
    let volume = bound_claim(&mut cluster);
    cluster.patch(&volume, &json!({"metadata": {"labels": {"failure-domain.beta.kubernetes.io/zone": "c__b"}}}));
    cluster.apply(pod_with_claim("user", "data"));
    cluster.run();
    assert_eq!(cluster.show(), ["user n2 Ready"]);
}

#[test]
fn single_node_volume_keeps_its_pods_together() {
    let mut cluster = cluster(2);
    bound_claim(&mut cluster);
    let first = cluster.apply(pod_with_claim("first", "data"));
    cluster.run();
    patch_node(&mut cluster, "n1", &json!({"spec": {"unschedulable": true}}));
    let second = cluster.apply(pod_with_claim("second", "data"));
    cluster.run();
    assert_eq!(
        unschedulable_message(&cluster, &second),
        "0/2 nodes are available: 1 node(s) were unschedulable, 1 node(s) can't attach claim data, which pod first \
         uses on another node"
    );
    cluster.remove(&first);
    cluster.run();
    assert_eq!(cluster.show(), ["second n2 Ready"]);
}

#[test]
fn only_an_export_starts_on_a_deleted_claim_and_keeps_it() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(persistent_volume::class());
    let mut exclusive = claim("data");
    exclusive["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);
    let data = cluster.apply(exclusive);
    let user = cluster.apply(pod_with_claim("user", "data"));
    cluster.run();
    cluster.patch(&data, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));

    let pods = [("export", COPY_PROGRAM, true), ("import", COPY_PROGRAM, false), ("reader", "/bin/cat", true)];
    let [export, import, reader] = pods.map(|(name, program, is_read_only)| {
        let mut copier = pod_with_claim(name, "data");
        copier["metadata"]["annotations"] = json!({POPULATION_SOURCE: "pod"});
        let mounts = json!([{"name": "data", "mountPath": "/data", "readOnly": is_read_only}]);
        copier["spec"]["containers"] =
            json!([{"name": "main", "image": "copy:0", "command": [program], "volumeMounts": mounts}]);
        cluster.apply(copier)
    });
    cluster.run();
    assert_eq!(cluster.get(&export).object.as_pod().node_name(), Some("n1"));
    for refused in [&import, &reader] {
        assert_eq!(unschedulable_message(&cluster, refused), "persistentvolumeclaim \"data\" is being deleted");
    }

    cluster.remove(&user);
    let decision = cluster.run();
    assert_eq!(decision.reasons[&data], "in use by pod export: the claim will be deleted when the pod terminates");
    cluster.remove(&export);
    cluster.run();
    assert!(cluster.objects.get(&data).is_none());
}
