//! The storage class, and the placement of new volumes.

use quorate_objects::{
    kinds::{PERSISTENTVOLUMES, REPLICATEDVOLUMES, STORAGECLASSES},
    node_role::ROLE_LABEL,
};
use quorate_proto::kv::txn::Txn;
use quorate_storage::{
    persistent_volume::{self, DEFAULT_CLASS},
    replicated_volume::{CLASS, ReplicatedVolume, SUPPORT, SUPPORTED, Slot},
    volume_space::FREE_BYTES,
};
use serde_json::json;

use super::{
    Database, annotate_node, assert_event, claim_key, copies, database, database_with_log, node_key, scheduling_message,
};
use crate::{
    controllers::persistent_volume::{ReplicaError, ReplicaPlacer, create_replicated},
    testing::{Cluster, node, pod_with_claim, replication::replicated_claim},
};

const ZONE: &str = "topology.kubernetes.io/zone";

#[test]
fn class_is_created_and_never_overwritten() {
    let mut cluster = Cluster::with_nodes(1);
    let spec = json!({"authority": {"certificate": "A".repeat(80)}});
    cluster.apply(
        json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": "cluster"}, "spec": spec}),
    );
    let class = STORAGECLASSES.key(None, CLASS).unwrap();
    cluster.settle();
    assert!(persistent_volume::is_replicated_class(&cluster.get(&class).object));
    assert_eq!(cluster.get(&class).object.annotation(DEFAULT_CLASS), None);

    cluster.patch(&class, &json!({"provisioner": "disk.example.com"}));
    cluster.settle();
    assert_eq!(cluster.get(&class).object.text(&["provisioner"]), Some("disk.example.com"));
}

#[test]
fn claim_waits_and_quotes_what_the_nodes_lack() {
    let mut cluster = Cluster::with_replication(3);
    annotate_node(&mut cluster, "n2", SUPPORT, "the kernel module drbd is missing");
    annotate_node(&mut cluster, "n3", SUPPORT, "install the package drbd-utils");
    cluster.apply(database());
    cluster.run();
    let expected = "n2: the kernel module drbd is missing; n3: install the package drbd-utils";
    assert!(scheduling_message(&cluster, "db-0").contains(expected));
    assert_event(&cluster, "ProvisioningFailed", expected);
    assert_eq!(cluster.objects.list(&PERSISTENTVOLUMES).count(), 0);

    annotate_node(&mut cluster, "n3", SUPPORT, SUPPORTED);
    cluster.run();
    assert_eq!(copies(&cluster, &claim_key("data-db-0")), ["n1", "n3"]);
}

#[test]
fn two_nodes_need_a_witness() {
    let mut cluster = Cluster::with_replication(2);
    cluster.apply(database());
    cluster.run();
    assert!(scheduling_message(&cluster, "db-0").contains("join another member or a witness"));

    let mut witness = node("w");
    witness["metadata"]["labels"][ROLE_LABEL] = "witness".into();
    cluster.apply(witness);
    cluster.run();
    assert_eq!(copies(&cluster, &claim_key("data-db-0")), ["n1", "n2"]);
}

#[test]
fn second_copy_prefers_a_node_for_the_pod_and_then_another_zone() {
    let mut cluster = Cluster::with_replication(4);
    for (name, zone, disk) in [("n1", "a", "ssd"), ("n2", "a", "ssd"), ("n3", "b", "hdd"), ("n4", "b", "ssd")] {
        cluster.patch(&node_key(name), &json!({"metadata": {"labels": {ZONE: zone, "disk": disk}}}));
    }
    let mut set = database();
    set["spec"]["template"]["spec"]["nodeSelector"] = json!({"disk": "ssd"});
    cluster.apply(set);
    cluster.run();
    assert_eq!(copies(&cluster, &claim_key("data-db-0")), ["n1", "n4"]);
}

#[test]
fn volumes_of_one_pod_share_their_nodes() {
    let mut cluster = Cluster::with_replication(4);
    cluster.apply(database_with_log(CLASS));
    cluster.run();
    let (data, log) = (claim_key("data-db-0"), claim_key("log-db-0"));
    assert_eq!(copies(&cluster, &data), copies(&cluster, &log));
    assert_ne!(cluster.replicated(&data).slot, cluster.replicated(&log).slot);

    let later = cluster.apply(replicated_claim("later"));
    let mut pod = pod_with_claim("reader", "later");
    let existing = json!({"name": "db", "persistentVolumeClaim": {"claimName": "data-db-0"}});
    pod["spec"]["volumes"].as_array_mut().unwrap().push(existing);
    cluster.apply(pod);
    cluster.run();
    assert_eq!(copies(&cluster, &later), copies(&cluster, &data));
}

#[test]
fn copies_that_are_not_yet_allocated_count_as_used_space() {
    let mut cluster = Cluster::with_replication(3);
    for name in ["n1", "n2", "n3"] {
        annotate_node(&mut cluster, name, FREE_BYTES, &(3_u64 << 29).to_string());
    }
    for name in ["first", "second"] {
        cluster.apply(replicated_claim(name));
        cluster.apply(pod_with_claim(name, name));
    }
    cluster.run();
    assert_eq!(cluster.show(), ["first n1 Ready", "second - Pending"]);
    assert!(scheduling_message(&cluster, "second").contains("less than 1024 MiB free"));
}

#[test]
fn pod_with_a_node_name_gets_its_volume_from_the_claim_controller() {
    let mut cluster = Cluster::with_replication(3);
    let data = cluster.apply(replicated_claim("data"));
    let mut pod = pod_with_claim("web", "data");
    pod["spec"]["nodeName"] = "n3".into();
    cluster.apply(pod);
    cluster.run();
    assert_eq!(copies(&cluster, &data), ["n3", "n1"]);
    assert_eq!(cluster.serving_node(&data), "n3");
}

#[test]
fn one_namespace_cannot_take_all_slots() {
    let Database { mut cluster, claim, slot } = Database::new();
    let existing = cluster.replicated(&claim);
    for other in (0..).map(|number: u16| Slot::try_from(number).unwrap()).filter(|other| *other != slot).take(255) {
        cluster.commit(&create_replicated(Txn::new(), &ReplicatedVolume { slot: other, ..existing.clone() })).unwrap();
    }
    assert_eq!(cluster.objects.list(&REPLICATEDVOLUMES).count(), 256);
    let placer = ReplicaPlacer::new(&cluster.objects);
    let mut wanted = cluster.get(&claim).object.clone();
    assert_eq!(placer.check_cluster(&wanted), Err(ReplicaError::NamespaceLimit));
    wanted.set(&["metadata", "namespace"], "other");
    assert_eq!(placer.check_cluster(&wanted), Ok(()));
}
