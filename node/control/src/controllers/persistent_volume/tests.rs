//! What a user of persistent volumes notices.

use quorate_objects::kinds::{NODES, PERSISTENTVOLUMES};
use quorate_proto::kv::key::Key;
use serde_json::json;

use super::*;
use crate::testing::{Cluster, claim, pod, pod_with};

/// Three nodes, and the class that every cluster begins with.
fn cluster() -> Cluster {
    let mut cluster = Cluster::of_nodes(3);
    cluster.apply(persistent_volume::class());
    cluster
}

/// How a claim is, and why.
fn claimed(cluster: &Cluster, key: &Key) -> String {
    let claim = &cluster.get(key).object;
    let why = claim.condition("Bound").map_or("", |condition| condition["message"].as_str().unwrap());
    format!("{} {why}", claim.text(&["status", "phase"]).unwrap()).trim_end().to_owned()
}

/// How the only volume is.
fn volume_phase(cluster: &Cluster) -> Option<String> {
    let volumes: Vec<_> = cluster.objects.list(&PERSISTENTVOLUMES).collect();
    assert!(volumes.len() < 2, "{volumes:?}");
    volumes.first().map(|volume| volume.object.text(&["status", "phase"]).unwrap().to_owned())
}

fn why(cluster: &Cluster, pod: &Key) -> String {
    let condition = cluster.get(pod).object.condition("PodScheduled").unwrap().clone();
    condition["message"].as_str().unwrap().to_owned()
}

#[test]
fn a_claim_gets_its_volume_where_its_first_pod_is_bound_and_later_pods_follow() {
    let mut cluster = cluster();
    let data = cluster.apply(claim("data"));
    cluster.run();
    assert_eq!(claimed(&cluster, &data), "Pending waits for the first pod that uses it");
    assert_eq!(volume_phase(&cluster), None);

    cluster.apply(pod("filler"));
    let first = cluster.apply(pod_with("first", "data"));
    cluster.run();
    assert_eq!(cluster.show(), ["filler n1 Ready", "first n2 Ready"]);
    assert_eq!((claimed(&cluster, &data), volume_phase(&cluster)), ("Bound".into(), Some("Bound".into())));
    let volume = cluster.objects.list(&PERSISTENTVOLUMES).next().unwrap().object.clone();
    assert_eq!(
        (persistent_volume::node_name(&volume), volume.text(&["spec", "capacity", "storage"])),
        (Some("n2"), Some("1Gi"))
    );

    cluster.remove(&first);
    let next = cluster.apply(pod_with("next", "data"));
    cluster.patch(&NODES.key(None, "n2").unwrap(), &json!({"spec": {"unschedulable": true}}));
    cluster.run();
    assert_eq!(why(&cluster, &next), "0 of 3 nodes fit: 1 cordoned, 2 without its volume data");
    cluster.patch(&NODES.key(None, "n2").unwrap(), &json!({"spec": {"unschedulable": null}}));
    cluster.run();
    assert_eq!(cluster.show(), ["filler n1 Ready", "next n2 Ready"]);
}

#[test]
fn a_volume_becomes_as_large_as_its_claim_asks_for() {
    let mut cluster = cluster();
    let data = cluster.apply(claim("data"));
    cluster.apply(pod_with("web", "data"));
    cluster.run();
    cluster.patch(&data, &json!({"spec": {"resources": {"requests": {"storage": "20Gi"}}}}));
    cluster.run();
    let volume = cluster.objects.list(&PERSISTENTVOLUMES).next().unwrap();
    assert_eq!(volume.object.text(&["spec", "capacity", "storage"]), Some("20Gi"));
    assert_eq!(cluster.get(&data).object.text(&["status", "capacity", "storage"]), Some("20Gi"));
}

#[test]
fn two_pods_that_come_at_once_share_one_volume() {
    let mut cluster = cluster();
    cluster.apply(claim("data"));
    for name in ["a", "b"] {
        cluster.apply(pod_with(name, "data"));
    }
    cluster.run();
    assert_eq!(cluster.show(), ["a n1 Ready", "b n1 Ready"]);
    assert_eq!(volume_phase(&cluster), Some("Bound".into()));
}

#[test]
fn a_claim_for_one_pod_is_used_by_one_after_the_other() {
    let mut cluster = cluster();
    let mut alone = claim("data");
    alone["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);
    cluster.apply(alone);
    let first = cluster.apply(pod_with("first", "data"));
    cluster.run();
    cluster.remove(&first);
    let waiting = ["a", "b"].map(|name| cluster.apply(pod_with(name, "data")));
    cluster.run();
    assert_eq!(cluster.show(), ["a n1 Ready", "b - Pending"]);
    let reason = "persistentvolumeclaim \"data\" is used by pod a, and is for one pod at a time";
    assert_eq!(why(&cluster, &waiting[1]), reason);
    cluster.remove(&waiting[0]);
    cluster.run();
    assert_eq!(cluster.show(), ["b n1 Ready"]);
}

#[test]
fn what_a_pod_lacks_to_have_its_data_is_said() {
    let mut cluster = Cluster::of_nodes(1);
    let pod = cluster.apply(pod_with("web", "data"));
    cluster.run();
    assert_eq!(why(&cluster, &pod), "persistentvolumeclaim \"data\" not found");
    let data = cluster.apply(claim("data"));
    cluster.run();
    let reason = "it names no storage class, and none is the default";
    assert_eq!(why(&cluster, &pod), format!("persistentvolumeclaim \"data\" has no volume: {reason}"));
    assert_eq!(claimed(&cluster, &data), format!("Pending {reason}"));
    cluster.apply(persistent_volume::class());
    cluster.run();
    assert_eq!(cluster.show(), ["web n1 Ready"]);
    assert_eq!(cluster.get(&data).object.text(&["spec", "storageClassName"]), Some("local"));
}

#[test]
fn a_claim_of_a_class_that_is_not_there_says_what_to_do_and_gets_its_volume_when_it_is_made() {
    let mut cluster = cluster();
    let mut elsewhere = claim("data");
    elsewhere["spec"]["storageClassName"] = "local-path".into();
    let data = cluster.apply(elsewhere);
    cluster.apply(pod_with("web", "data"));
    cluster.run();
    assert_eq!(
        claimed(&cluster, &data),
        "Pending there is no storage class `local-path`: make one of that name, or the claim anew without `storageClassName`"
    );
    let mut class = persistent_volume::class();
    class["metadata"] = json!({"name": "local-path"});
    cluster.apply(class);
    cluster.run();
    assert_eq!(cluster.show(), ["web n1 Ready"]);
}

#[test]
fn a_claim_in_use_stays_until_its_pod_has_ended_and_the_data_goes_with_it() {
    let mut cluster = cluster();
    let data = cluster.apply(claim("data"));
    let user = cluster.apply(pod_with("web", "data"));
    cluster.run();
    let deleted = json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}});
    cluster.patch(&data, &deleted);
    let decision = cluster.run();
    assert_eq!(decision.reasons[&data], "pod web uses it; it goes when that has ended");
    let late = cluster.apply(pod_with("late", "data"));
    cluster.run();
    assert_eq!(why(&cluster, &late), "persistentvolumeclaim \"data\" is being deleted");

    cluster.cut = vec!["n1".into()];
    cluster.remove(&user);
    let decision = cluster.settle();
    assert!(cluster.objects.get(&data).is_none());
    let volume = cluster.objects.list(&PERSISTENTVOLUMES).next().unwrap();
    assert_eq!(decision.reasons[&volume.key], "node n1 is to remove its data");
    cluster.cut.clear();
    cluster.run();
    assert_eq!(volume_phase(&cluster), None);
}

#[test]
fn a_volume_that_is_to_be_kept_can_be_given_to_another_claim() {
    let mut cluster = cluster();
    let mut class = persistent_volume::class();
    class["metadata"] = json!({"name": "kept"});
    class["reclaimPolicy"] = "Retain".into();
    cluster.apply(class);
    let mut kept = claim("data");
    kept["spec"]["storageClassName"] = "kept".into();
    let data = cluster.apply(kept);
    let user = cluster.apply(pod_with("web", "data"));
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
    assert!(claimed(&cluster, &heir).ends_with("is held by another claim, or is being deleted"));
    cluster.patch(&volume, &json!({"spec": {"claimRef": null}}));
    cluster.run();
    assert_eq!((claimed(&cluster, &heir), volume_phase(&cluster)), ("Bound".into(), Some("Bound".into())));

    cluster.remove(&heir);
    cluster.run();
    cluster.cut = vec!["n1".into(), "n2".into(), "n3".into()];
    cluster.patch(&volume, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
    cluster.settle();
    assert_eq!(volume_phase(&cluster), None, "it goes without its data, so nobody has to remove that");
}

#[test]
fn data_on_a_node_that_was_deleted_is_lost_and_never_replaced_by_an_empty_volume() {
    let mut cluster = cluster();
    let data = cluster.apply(claim("data"));
    cluster.apply(pod_with("web", "data"));
    cluster.run();
    cluster.cut = vec!["n1".into()];
    cluster.pass(10);
    cluster.remove(&NODES.key(None, "n1").unwrap());
    let next = cluster.apply(pod_with("next", "data"));
    cluster.run();
    assert_eq!(claimed(&cluster, &data), "Lost its data was on node n1, which was deleted");
    assert_eq!(volume_phase(&cluster), Some("Failed".into()));
    assert_eq!(
        why(&cluster, &next),
        "persistentvolumeclaim \"data\" is lost: its data was on node n1, which was deleted; \
         to begin anew without it, delete the claim and the pod"
    );
    cluster.cut.clear();
    cluster.apply(crate::testing::node("n1"));
    cluster.pass(2);
    assert!(claimed(&cluster, &data).starts_with("Lost"), "another machine of that name does not have the data");
    cluster.patch(&data, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
    cluster.run();
    assert_eq!(volume_phase(&cluster), None);
}
