//! The problems of a pod on n1 that waits for a CSI volume.

use quorate_storage::csi;

use super::*;

fn waiting_pod() -> Object {
    let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    let containers = json!([{"name": "app", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]);
    let fields = json!({"spec": {"volumes": volumes, "containers": containers}, "status": {"phase": "Pending"}});
    with(pod("a", false, 90, &waiting("ContainerCreating")), &fields)
}

/// Returns the pod, its claim and its volume, and a CSINode that lists the driver.
fn objects(volume_fields: &Value) -> Vec<Object> {
    let claim = object("pvc", "data", &json!({"spec": {"volumeName": "v"}}));
    let spec = json!({"csi": {"driver": "d", "volumeHandle": "h"}, "claimRef": {"uid": claim.uid()}});
    let volume = with(object("pv", "v", &json!({"spec": spec})), volume_fields);
    let csi_node = object("csinode", "n1", &json!({"spec": {"drivers": [{"name": "d", "nodeID": "1"}]}}));
    vec![waiting_pod(), claim, volume, csi_node]
}

fn problem_of_pod(objects: &[Object]) -> Problem {
    problems(objects).into_iter().find(|problem| problem.object.kind == "Pod").unwrap()
}

#[test]
fn volume_on_another_node_suggests_the_taint_only_if_that_node_is_down() {
    for (ready, is_suggested) in [("True", false), ("Unknown", true)] {
        let mut all = objects(&json!({"metadata": {"annotations": {csi::ATTACHED_NODE: "n2"}}}));
        let granted = json!({"status": {"volumesAttached": [{"name": csi::unique_name("d", "h")}]}});
        all.push(with(object("node", "n2", &conditions("Ready", ready, "", 900)), &granted));
        let problem = problem_of_pod(&all);
        assert_eq!(problem.reason, "VolumeInUse");
        assert_eq!(problem.hint.unwrap().contains(csi::OUT_OF_SERVICE), is_suggested);
    }
}

#[test]
fn node_with_an_older_disk_is_a_problem() {
    let held = json!({"metadata": {"annotations": {quorate_storage::disk_rollback::OUTDATED_VOLUMES: "true"}}});
    let node = with(object("node", "n2", &conditions("Ready", "True", "", 900)), &held);
    assert!(summary(&[node]).contains("Error Node VolumesOutdated"));
}

#[test]
fn hold_is_a_problem_of_the_volume_and_of_its_waiting_pod() {
    let all = objects(&json!({"metadata": {"annotations": {quorate_storage::single_writer::ATTACH_HOLD: "restored"}}}));
    let problem = problem_of_pod(&all);
    assert_eq!(problem.reason, "VolumeOnHold");
    assert!(problem.hint.unwrap().contains("kubectl annotate pv v quorate.dev/attach-hold-"));
    assert!(summary(&all).contains("Error PersistentVolume VolumeOnHold"));
}

#[test]
fn missing_driver_is_named() {
    let mut all = objects(&json!({}));
    assert_eq!(problem_of_pod(&all).reason, "NotStarted");
    all.pop();
    assert_eq!(problem_of_pod(&all).cause.matches("the CSI driver d is not registered on node n1").count(), 1);
}

#[test]
fn missing_driver_of_an_unused_volume_is_not_blamed() {
    let mut all = objects(&json!({}));
    all.pop();
    all[0] = with(waiting_pod(), &json!({"spec": {"containers": [{"name": "app"}]}}));
    assert_eq!(problem_of_pod(&all).reason, "NotStarted");
    assert!(!problem_of_pod(&all).cause.contains("CSI driver"));
}

#[test]
fn errors_of_the_attacher_are_quoted() {
    let attachment = |status: Value| {
        let spec = json!({"attacher": "d", "nodeName": "n1", "source": {"persistentVolumeName": "v"}});
        object("volumeattachment", &csi::attachment_name("d", "h", "n1"), &json!({"spec": spec, "status": status}))
    };
    let mut all = objects(&json!({}));
    all.push(attachment(json!({"attached": false, "attachError": {"message": "no such disk"}})));
    assert!(problem_of_pod(&all).cause.contains("volume v is not attached to node n1: no such disk"));

    let stuck = attachment(json!({"attached": true, "detachError": {"message": "busy"}}));
    assert_eq!(summary(&[stuck]), "Error VolumeAttachment DetachFailed");
}
