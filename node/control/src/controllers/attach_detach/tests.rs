//! Attach/detach controller tests.

use quorate_objects::kinds::{NODES, PERSISTENTVOLUMES, PODS};
use quorate_proto::kv::{key::Key, txn::MAX_OPERATIONS};
use quorate_storage::single_writer::{ATTACH_HOLD, HOLD_FINALIZER};
use serde_json::Value;

use super::*;
use crate::{
    object::edit::delete,
    testing::{
        Cluster, daemonset, node, pod_with_claim, statefulset,
        storage::{DRIVER, csi_claim, csi_class},
    },
};

mod model;

const HANDLE: &str = "disk-7";
const ATTACHER_FINALIZER: &str = "external-attacher/disk-example-com";
const NOWHERE: [&str; 0] = [];

fn unique_name() -> String {
    csi::unique_name(DRIVER, HANDLE)
}

fn node_key(name: &str) -> Key {
    NODES.key(None, name).unwrap()
}

fn volume_key(claim: &str) -> Key {
    PERSISTENTVOLUMES.key(None, &format!("pv-{claim}")).unwrap()
}

fn attachment_key(node: &str) -> Key {
    VOLUMEATTACHMENTS.key(None, &csi::attachment_name(DRIVER, HANDLE, node)).unwrap()
}

/// Returns three nodes, and the claim `data` with the volume `pv-data`.
fn cluster(needs_attachment: bool) -> Cluster {
    let mut cluster = Cluster::with_nodes(3);
    cluster.apply(csi_class("Immediate"));
    cluster.apply(json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": {"name": DRIVER},
        "spec": {"attachRequired": needs_attachment}}));
    add_claim(&mut cluster, "data");
    cluster
}

/// Creates a claim that is bound to an object for [`HANDLE`].
fn add_claim(cluster: &mut Cluster, name: &str) {
    let mut claim = csi_claim(name);
    claim["spec"]["volumeName"] = format!("pv-{name}").into();
    let claim = cluster.apply(claim);
    let volume = cluster.provision(&claim);
    cluster.patch(&volume, &json!({"spec": {"csi": {"volumeHandle": HANDLE}}}));
}

fn add_pod(cluster: &mut Cluster, name: &str, claim: &str, node: &str) -> Key {
    let mut pod = pod_with_claim(name, claim);
    pod["spec"]["nodeName"] = node.into();
    cluster.apply(pod)
}

fn set_in_use(cluster: &mut Cluster, node: &str, is_in_use: bool) {
    let volumes = if is_in_use { json!([unique_name()]) } else { Value::Null };
    cluster.patch(&node_key(node), &json!({"status": {"volumesInUse": volumes}}));
}

fn set_out_of_service(cluster: &mut Cluster, node: &str, is_tainted: bool) {
    let taints = if is_tainted { json!([{"key": csi::OUT_OF_SERVICE, "effect": "NoExecute"}]) } else { Value::Null };
    cluster.patch(&node_key(node), &json!({"spec": {"taints": taints}}));
}

/// Completes the pending operation of a node's VolumeAttachment, as the attacher would.
fn step_attacher(cluster: &mut Cluster, node: &str) {
    let key = attachment_key(node);
    let Some(attachment) = cluster.objects.get(&key).cloned() else { return };
    if attachment.object.is_terminating() {
        cluster.remove(&key);
    } else if attachment.object.at(&["status", "attached"]) != Some(&Value::Bool(true)) {
        let status = json!({"attached": true, "attachError": null});
        cluster.patch(&key, &json!({"metadata": {"finalizers": [ATTACHER_FINALIZER]}, "status": status}));
    }
}

/// Runs the controllers and the attacher until both are idle.
fn run_with_attacher(cluster: &mut Cluster) {
    loop {
        cluster.run();
        let before = cluster.objects.revision();
        for node in ["n1", "n2", "n3"] {
            step_attacher(cluster, node);
        }
        if cluster.objects.revision() == before {
            return;
        }
    }
}

/// Returns a cluster in which the pod `writer` uses the volume on n1.
fn with_writer(needs_attachment: bool) -> (Cluster, Key) {
    let mut cluster = cluster(needs_attachment);
    let writer = add_pod(&mut cluster, "writer", "data", "n1");
    run_with_attacher(&mut cluster);
    assert_eq!(granted(&cluster), ["n1"]);
    set_in_use(&mut cluster, "n1", true);
    (cluster, writer)
}

fn granted(cluster: &Cluster) -> Vec<&str> {
    let nodes = cluster.objects.list(&NODES).map(|node| &node.object);
    nodes.filter(|node| csi::is_granted(node, &unique_name())).map(Object::name).collect()
}

/// Returns the nodes that have a VolumeAttachment.
fn attached(cluster: &Cluster) -> Vec<&str> {
    let attachments = cluster.objects.list(&VOLUMEATTACHMENTS);
    attachments.filter_map(|attachment| attachment.object.text(&["spec", "nodeName"])).collect()
}

fn reservation<'a>(cluster: &'a Cluster, claim: &str) -> Option<&'a str> {
    cluster.get(&volume_key(claim)).object.annotation(ATTACHED_NODE)
}

#[track_caller]
fn assert_failure(cluster: &Cluster, text: &str) {
    let events = cluster.events("FailedAttachVolume");
    let messages: Vec<&str> = events.into_iter().filter_map(|event| event.text(&["message"])).collect();
    assert!(messages.iter().any(|message| message.contains(text)), "{messages:?}");
}

#[test]
fn volume_is_granted_after_the_attach_and_released_after_the_detach() {
    let mut cluster = cluster(true);
    let pod = add_pod(&mut cluster, "writer", "data", "n1");
    let decision = cluster.run();
    assert_eq!(decision.reasons[&pod], "waiting for volume \"pv-data\": the driver has not attached it yet");
    let spec = json!({"attacher": DRIVER, "nodeName": "n1", "source": {"persistentVolumeName": "pv-data"}});
    assert_eq!(cluster.get(&attachment_key("n1")).object.at(&["spec"]), Some(&spec));
    assert_eq!(reservation(&cluster, "data"), Some("n1"));

    cluster.patch(&attachment_key("n1"), &json!({"status": {"attachError": {"message": "no free slot"}}}));
    cluster.run();
    assert_failure(&cluster, "AttachVolume.Attach failed for volume \"pv-data\": no free slot");
    assert_eq!(granted(&cluster), NOWHERE);

    run_with_attacher(&mut cluster);
    assert_eq!(granted(&cluster), ["n1"]);
    assert_eq!(cluster.events("SuccessfulAttachVolume").len(), 1);
    let revision = cluster.objects.revision();
    cluster.change_leader();
    cluster.advance(10);
    assert_eq!(cluster.objects.revision(), revision, "an idle cluster writes nothing");

    cluster.remove(&pod);
    cluster.run();
    assert_eq!(granted(&cluster), NOWHERE);
    assert!(cluster.get(&attachment_key("n1")).object.is_terminating());
    assert_eq!(reservation(&cluster, "data"), Some("n1"));
    run_with_attacher(&mut cluster);
    assert_eq!(reservation(&cluster, "data"), None);
}

#[test]
fn forced_pod_deletion_does_not_move_a_volume_that_is_in_use() {
    for needs_attachment in [true, false] {
        let (mut cluster, writer) = with_writer(needs_attachment);
        assert_eq!(attached(&cluster).len(), usize::from(needs_attachment));
        add_claim(&mut cluster, "alias");
        cluster.remove(&writer);
        add_pod(&mut cluster, "next", "alias", "n2");
        run_with_attacher(&mut cluster);
        assert_eq!(granted(&cluster), ["n1"]);
        assert_eq!(reservation(&cluster, "alias"), Some("n1"));
        assert_failure(&cluster, "Multi-Attach error for volume \"pv-alias\": it is attached to node n1 ");

        set_in_use(&mut cluster, "n1", false);
        run_with_attacher(&mut cluster);
        assert_eq!(granted(&cluster), ["n2"]);
    }
}

#[test]
fn shared_volume_is_attached_to_every_node_that_needs_it() {
    let mut cluster = cluster(true);
    cluster.patch(&volume_key("data"), &json!({"spec": {"accessModes": ["ReadWriteOnce", "ReadWriteMany"]}}));
    add_pod(&mut cluster, "a", "data", "n1");
    add_pod(&mut cluster, "b", "data", "n3");
    run_with_attacher(&mut cluster);
    assert_eq!(granted(&cluster), ["n1", "n3"]);
    assert_eq!(reservation(&cluster, "data"), None);
}

#[test]
fn stateful_set_fails_over_only_when_its_node_is_out_of_service() {
    let mut cluster = cluster(true);
    let mut db = statefulset("db", 1, "db:1");
    db["spec"]["volumeClaimTemplates"] = json!([]);
    db["spec"]["template"]["spec"]["volumes"] = pod_with_claim("db", "data")["spec"]["volumes"].clone();
    cluster.apply(db);
    run_with_attacher(&mut cluster);
    assert_eq!(granted(&cluster), ["n1"]);
    set_in_use(&mut cluster, "n1", true);

    cluster.partitioned = vec!["n1".into()];
    cluster.advance(10);
    cluster.remove(&PODS.key(Some("default"), "db-0").unwrap());
    cluster.advance(10);
    run_with_attacher(&mut cluster);
    assert_eq!(granted(&cluster), ["n1"]);
    assert_failure(&cluster, "kubectl taint node n1 node.kubernetes.io/out-of-service=nodeshutdown:NoExecute");

    set_out_of_service(&mut cluster, "n1", true);
    run_with_attacher(&mut cluster);
    assert_eq!(granted(&cluster), ["n2"]);
    assert_eq!(attached(&cluster), ["n2"]);
    assert!(!csi::is_in_use(&cluster.get(&node_key("n1")).object, &unique_name()));
}

#[test]
fn node_that_reports_keeps_its_volumes_despite_the_taint() {
    for ready in ["True", "False"] {
        let (mut cluster, _) = with_writer(true);
        cluster.set_node_ready("n1", ready);
        set_out_of_service(&mut cluster, "n1", true);
        run_with_attacher(&mut cluster);
        assert_eq!(granted(&cluster), ["n1"], "{ready}");
    }
}

#[test]
fn volume_waits_for_an_obstacle_to_be_removed() {
    let taints = |taints: &Value| json!({"spec": {"taints": taints}});
    let hold = |cause: Option<&str>| json!({"metadata": {"annotations": {ATTACH_HOLD: cause}}});
    let forgotten = json!([{"key": csi::OUT_OF_SERVICE, "effect": "NoSchedule"}]);
    for (key, obstacle, remedy, message) in [
        (node_key("n1"), taints(&forgotten), taints(&Value::Null), "the node has the taint"),
        (volume_key("data"), hold(Some("restored")), hold(None), "it is on hold (restored)"),
    ] {
        let mut cluster = cluster(true);
        cluster.patch(&key, &obstacle);
        add_pod(&mut cluster, "writer", "data", "n1");
        run_with_attacher(&mut cluster);
        assert_eq!(attached(&cluster), NOWHERE);
        assert_failure(&cluster, message);
        cluster.patch(&key, &remedy);
        run_with_attacher(&mut cluster);
        assert_eq!(granted(&cluster), ["n1"]);
    }
}

#[test]
fn deleted_attachment_is_created_again_and_keeps_its_node() {
    let (mut cluster, _) = with_writer(true);
    add_pod(&mut cluster, "rival", "data", "n2");
    let deletion = delete(Txn::new(), cluster.get(&attachment_key("n1")), cluster.context().wall);
    cluster.commit(&deletion).unwrap();
    run_with_attacher(&mut cluster);
    assert_failure(&cluster, "deleted or detached while in use");
    assert_eq!(attached(&cluster), ["n1"]);
    assert_eq!(granted(&cluster), ["n1"]);

    set_in_use(&mut cluster, "n1", false);
    cluster.patch(&attachment_key("n1"), &json!({"status": {"attached": false}}));
    cluster.run();
    assert_eq!(granted(&cluster), NOWHERE, "the node must not stage a detached volume");
}

#[test]
fn attachment_of_a_deleted_node_does_not_serve_its_namesake() {
    let (mut cluster, _) = with_writer(true);
    cluster.remove(&node_key("n1"));
    cluster.apply(node("n1"));
    cluster.patch(&volume_key("data"), &json!({"metadata": {"annotations": {ATTACH_HOLD: "restored"}}}));
    cluster.run();
    assert!(!cluster.get(&attachment_key("n1")).object.is_terminating(), "a volume on hold is not detached");

    cluster.patch(&volume_key("data"), &json!({"metadata": {"annotations": {ATTACH_HOLD: null}}}));
    cluster.run();
    assert!(cluster.get(&attachment_key("n1")).object.is_terminating());
    assert_eq!(granted(&cluster), NOWHERE);
    run_with_attacher(&mut cluster);
    assert_eq!(granted(&cluster), ["n1"]);
}

#[test]
fn deleted_node_stays_until_all_of_its_volumes_are_on_hold() {
    let (mut cluster, _) = with_writer(false);
    let mut in_use = vec![unique_name()];
    for index in 0..MAX_OPERATIONS {
        let name = format!("extra-{index}");
        cluster.apply(json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": {
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
            "csi": {"driver": DRIVER, "volumeHandle": name},
        }}));
        in_use.push(csi::unique_name(DRIVER, &name));
    }
    add_pod(&mut cluster, "rival", "data", "n2");
    let metadata = json!({"deletionTimestamp": rfc3339(cluster.context().wall), "finalizers": [HOLD_FINALIZER]});
    cluster.patch(&node_key("n1"), &json!({"metadata": metadata, "status": {"volumesInUse": in_use}}));
    cluster.run();

    assert!(cluster.objects.get(&node_key("n1")).is_none());
    let held =
        cluster.objects.list(&PERSISTENTVOLUMES).filter(|volume| volume.object.annotation(ATTACH_HOLD).is_some());
    assert_eq!(held.count(), in_use.len());
    assert_eq!(granted(&cluster), NOWHERE);
}

#[test]
fn deleted_volume_is_detached_after_its_node_has_unstaged_it() {
    let (mut cluster, writer) = with_writer(true);
    let foreign = cluster.apply(json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment", "metadata": {"name": "manual"},
        "spec": {"attacher": DRIVER, "nodeName": "n3", "source": {"persistentVolumeName": "pv-data"}},
    }));
    cluster.remove(&writer);
    cluster.remove(&volume_key("data"));
    run_with_attacher(&mut cluster);
    assert_eq!(granted(&cluster), ["n1"]);
    assert_eq!(attached(&cluster), ["n1", "n3"]);

    set_in_use(&mut cluster, "n1", false);
    run_with_attacher(&mut cluster);
    assert_eq!(granted(&cluster), NOWHERE);
    assert_eq!(attached(&cluster), ["n3"]);
    assert!(!cluster.get(&foreign).object.is_terminating());
}

#[test]
fn daemon_pod_of_a_leaving_node_stays_until_the_volumes_are_unstaged() {
    let (mut cluster, writer) = with_writer(true);
    cluster.apply(daemonset("driver", "driver:1"));
    cluster.run();
    let leaving = json!({
        "metadata": {"annotations": {(csi::NODE_IDS): "{\"disk.example.com\":\"1\"}"}},
        "spec": {"taints": [{"key": "quorate.dev/leaving", "effect": "NoExecute"}]},
    });
    cluster.patch(&node_key("n1"), &leaving);
    cluster.run();
    assert!(cluster.objects.get(&writer).is_none());
    assert_eq!(cluster.objects.pods_on_node("n1").count(), 1);

    set_in_use(&mut cluster, "n1", false);
    cluster.run();
    assert_eq!(cluster.objects.pods_on_node("n1").count(), 0);
}

#[test]
fn iscsi_disk_has_one_writer_through_any_portal() {
    let mut cluster = cluster(true);
    add_claim(&mut cluster, "alias");
    for (claim, portal) in [("data", "10.0.0.1"), ("alias", "10.0.0.2")] {
        let source = json!({"targetPortal": portal, "iqn": "iqn.2001-04.com.example:db", "lun": 1});
        cluster.patch(&volume_key(claim), &json!({"spec": {"csi": null, "iscsi": source}}));
    }
    let name = csi::unique_name_of(&cluster.get(&volume_key("data")).object).unwrap();
    let is_granted = |cluster: &Cluster, node: &str| csi::is_granted(&cluster.get(&node_key(node)).object, &name);
    let writer = add_pod(&mut cluster, "writer", "data", "n1");
    cluster.run();
    assert!(is_granted(&cluster, "n1"));
    assert_eq!(attached(&cluster), NOWHERE);

    cluster.patch(&node_key("n1"), &json!({"status": {"volumesInUse": [name]}}));
    add_pod(&mut cluster, "next", "alias", "n2");
    cluster.remove(&writer);
    cluster.run();
    assert!(!is_granted(&cluster, "n2"));
    assert_failure(&cluster, "Multi-Attach error");

    set_in_use(&mut cluster, "n1", false);
    cluster.run();
    assert!(is_granted(&cluster, "n2") && !is_granted(&cluster, "n1"));
}
