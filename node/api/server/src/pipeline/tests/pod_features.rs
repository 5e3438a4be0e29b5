//! Tests of `hostUsers: false`, image volumes and pod-level resources.

use quorate_objects::{kinds::PODS, pod::features::CONDITION};
use quorate_policy::admission::Admission;
use quorate_proto::ids::NodeId;
use serde_json::{Value, json};

use crate::{
    errors::{ErrorSubject, Verb},
    pipeline::mutation::readmit_pod,
    testing::{TestCluster, node, pod},
};

fn pod_with(spec: &Value) -> Value {
    let mut manifest = pod("web");
    json_patch::merge(&mut manifest["spec"], spec);
    manifest
}

fn workload(kind: &str, spec: &Value) -> Value {
    let labels = json!({"app": "web"});
    let template = json!({"metadata": {"labels": labels}, "spec": pod_with(spec)["spec"]});
    json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": "web", "namespace": "default"},
        "spec": {"selector": {"matchLabels": labels}, "template": template}})
}

fn container_with(resources: &Value) -> Value {
    json!([{"name": "web", "image": "web:1", "resources": resources}])
}

#[test]
fn invalid_settings_are_rejected_in_pods_and_templates() {
    let image = |source: Value| json!({"volumes": [{"name": "data", "image": source}]});
    let one_cpu = json!({"limits": {"cpu": "1"}});
    let device = json!({
        "hostUsers": false,
        "volumes": [{"name": "disk", "persistentVolumeClaim": {"claimName": "disk"}}],
        "containers": [{"name": "web", "image": "web:1", "volumeDevices": [{"name": "disk", "devicePath": "/dev/a"}]}],
    });
    for (spec, expected) in [
        (json!({"hostUsers": false, "hostNetwork": true}), "hostNetwork` must not be set when `hostUsers` is false"),
        (json!({"hostUsers": false, "hostPID": true}), "hostPID` must not be set"),
        (json!({"hostUsers": false, "hostIPC": true}), "hostIPC` must not be set"),
        (device, "containers[0].volumeDevices` must not be set"),
        (image(json!({"pullPolicy": "Never"})), "image.reference` is missing"),
        (image(json!({"reference": "data:1 "})), "image.reference` must not begin or end with a space"),
        (image(json!({"reference": "data:1", "pullPolicy": "Seldom"})), "image.pullPolicy`"),
        (json!({"volumes": [{"name": "data", "emptyDir": {}, "image": {"reference": "a"}}]}), "more than one source"),
        (json!({"resources": {"limits": {"ephemeral-storage": "1Gi"}}}), "can have only cpu and memory"),
        (json!({"resources": {"limits": {"hugepages-2Mi": "2Mi"}}}), "huge pages are limited only per container"),
        (json!({"resources": {"claims": [{"name": "gpu"}]}}), "resources.claims` must not be set for a whole pod"),
        (json!({"resources": {"requests": {"cpu": "0"}}}), "resources` must have an amount greater than zero"),
        (json!({"resources": {"limits": {"cpu": "-1"}}}), "must not be negative"),
        (json!({"resources": {"limits": {"cpu": "1"}, "requests": {"cpu": "2"}}}), "exceeds the limit of 1"),
        (json!({"resources": one_cpu, "os": {"name": "windows"}}), "must not be set for a Windows pod"),
        (
            json!({"resources": one_cpu, "containers": container_with(&json!({"requests": {"cpu": "2"}}))}),
            "resources.limits[cpu]` is 1, but must be greater than or equal to aggregate container requests of 2",
        ),
    ] {
        for manifest in [pod_with(&spec), workload("Deployment", &spec)] {
            let error = TestCluster::new().apply(&manifest).unwrap_err().to_string();
            assert!(error.contains(expected), "{spec}: {error}");
        }
    }
}

#[test]
fn pull_policy_of_a_volume_defaults_like_a_containers() {
    for (reference, expected) in [("data", "Always"), ("data:latest", "Always"), ("data:1", "IfNotPresent")] {
        let manifest = pod_with(&json!({"volumes": [{"name": "data", "image": {"reference": reference}}]}));
        let stored = TestCluster::new().apply(&manifest).unwrap().object;
        assert_eq!(stored.items(&["spec", "volumes"])[0]["image"]["pullPolicy"], expected);
    }
}

#[test]
fn pod_with_pod_level_resources_can_be_applied_again_but_not_resized() {
    let mut world = TestCluster::new();
    let limits = json!({"cpu": "1", "memory": "1Gi"});
    let manifest = pod_with(&json!({"resources": {"limits": limits}}));
    let stored = world.apply(&manifest).unwrap().object;
    assert_eq!(stored.as_pod().spec().requests(), Some(&limits));
    assert_eq!(stored.as_pod().status().qos_class(), Some("Guaranteed"));
    assert_eq!(world.apply(&manifest).unwrap().object.at(&["spec"]), stored.at(&["spec"]));

    let smaller = container_with(&json!({"requests": {"cpu": "100m"}}));
    for change in [json!({"resources": {"limits": {"cpu": "2"}}}), json!({"containers": smaller})] {
        let mut changed = manifest.clone();
        json_patch::merge(&mut changed["spec"], &change);
        let error = world.apply(&changed).unwrap_err().to_string();
        assert!(error.contains("pods with pod-level resources cannot be resized"), "{change}: {error}");
    }
}

#[test]
fn default_request_of_a_controllers_pod_grows_with_an_injected_sidecar() {
    let limits = json!({"cpu": "1"});
    for (resources, sidecar_cpu, expected) in [
        (json!({"limits": limits}), "200m", Some("300m")),
        (json!({"limits": limits}), "950m", None),
        (json!({"limits": limits, "requests": {"cpu": "500m"}}), "200m", Some("500m")),
        (json!({"limits": limits, "requests": {"cpu": "200m"}}), "200m", None),
    ] {
        let mut world = TestCluster::new();
        let containers = container_with(&json!({"requests": {"cpu": "100m"}}));
        let manifest = pod_with(&json!({"resources": resources, "containers": containers}));
        let original = world.apply(&manifest).unwrap().object;
        let mut mutated = original.clone().into_value();
        let sidecar = json!({"name": "proxy", "image": "proxy:1", "resources": {"requests": {"cpu": sidecar_cpu}}});
        mutated["spec"]["containers"].as_array_mut().unwrap().push(sidecar);

        let subject = ErrorSubject::new(Verb::Create, &PODS, "web");
        let mut quota = Admission::for_namespace("default", &world.snapshot);
        let admitted = readmit_pod(&subject, (&original, mutated), &mut quota, &world.snapshot).ok();
        let request = admitted.as_ref().and_then(|pod| pod.at(&["spec", "resources", "requests", "cpu"])?.as_str());
        assert_eq!(request, expected, "{resources} {sidecar_cpu}");
    }
}

#[test]
fn author_learns_that_nodes_lack_a_feature() {
    let mut world = TestCluster::new();
    let warnings = |world: &mut TestCluster, manifest: &Value| world.apply(manifest).unwrap().warnings.concat();
    let isolated = json!({"hostUsers": false});
    assert_eq!(
        warnings(&mut world, &workload("Deployment", &isolated)),
        "no node supports `hostUsers: false`, so the pod stays Pending until one has `--runtime native` and Linux 6.3"
    );

    let mut native = node("native", NodeId(2), "True");
    native["status"]["conditions"] = json!([{"type": CONDITION, "status": "True", "message": "UserNamespacesSupport"}]);
    world.put(native);
    assert_eq!(warnings(&mut world, &workload("ReplicaSet", &isolated)), "");
    assert!(warnings(&mut world, &workload("DaemonSet", &isolated)).starts_with("some pods stay Pending"));
    let selective = json!({"hostUsers": false, "nodeSelector": {"runtime": "native"}});
    assert_eq!(warnings(&mut world, &workload("DaemonSet", &selective)), "");
    let bound = warnings(&mut world, &pod_with(&json!({"hostUsers": false, "nodeName": "n1"})));
    assert!(bound.contains("node n1 does not support `hostUsers: false`"), "{bound}");
}
