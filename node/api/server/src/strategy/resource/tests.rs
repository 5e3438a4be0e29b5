//! Tests of the validation and admission of the kinds of dynamic resource allocation.

use quorate_objects::{object::Object, resource_claim::ADMIN_ACCESS_LABEL};
use quorate_proto::{
    error::ApiError,
    rpc::write::{Patch, PatchType, WriteOperation},
};
use serde_json::{Value, json};

use crate::{
    strategy::validation_tests::manifest,
    testing::{TestCluster, document, pod, reference},
};

fn request(name: &str, mut exactly: Value) -> Value {
    exactly["deviceClassName"] = json!("gpu");
    json!({"name": name, "exactly": exactly})
}

fn claim(devices: &Value) -> Value {
    manifest("resourceclaim", json!({"spec": {"devices": devices}}))
}

fn claim_with(exactly: Value) -> Value {
    claim(&json!({"requests": [request("a", exactly)]}))
}

fn slice(mut device: Value) -> Value {
    device["name"] = json!("gpu-0");
    let pool = json!({"name": "rack/n1", "generation": 1, "resourceSliceCount": 1});
    let spec = json!({"driver": "example.com", "nodeName": "n1", "pool": pool, "devices": [device]});
    manifest("resourceslice", json!({"spec": spec}))
}

fn pod_with(entries: &Value, claims: &Value) -> Value {
    let mut pod = pod("x");
    pod["spec"]["resourceClaims"] = entries.clone();
    pod["spec"]["containers"][0]["resources"] = json!({"claims": claims});
    pod
}

fn patch_status(cluster: &mut TestCluster, status: &Value) -> Result<Object, ApiError> {
    let patch = Patch::new(PatchType::Merge, document(&json!({"status": status})));
    let operation = WriteOperation::Patch(reference("resourceclaim", "x"), patch);
    cluster.write(operation, |write| write.subresource = Some("status".to_owned())).map(|plan| plan.object)
}

fn allocation(request: &str, device: &str) -> Value {
    json!({"devices": {"results": [{"request": request, "driver": "example.com", "pool": "n1", "device": device}]}})
}

#[test]
fn supported_objects_are_accepted_without_warnings() {
    let subrequests = json!([{"name": "large", "deviceClassName": "gpu"}, {"name": "small", "deviceClassName": "gpu"}]);
    let devices = json!({
        "requests": [request("a", json!({"allocationMode": "All"})), {"name": "b", "firstAvailable": subrequests}],
        "constraints": [{"requests": ["a", "b/large"], "matchAttribute": "example.com/numa_node"}],
        "config": [{"requests": ["b"], "opaque": {"driver": "example.com", "parameters": {"sharing": "none"}}}],
    });
    let attributes = json!({"ecc": {"bool": false}, "serial": {"string": ""}, "example.com/v": {"version": "1.2.3"}});
    let entries = json!([{"name": "a", "resourceClaimName": "x"}, {"name": "b", "resourceClaimTemplateName": "x"}]);
    let references = json!([{"name": "a"}, {"name": "b", "request": "one"}, {"name": "b", "request": "two"}]);
    for object in [
        claim(&devices),
        manifest("resourceclaimtemplate", json!({"spec": {"spec": {"devices": devices}}})),
        slice(json!({"attributes": attributes, "capacity": {"memory": {"value": "80Gi"}}})),
        pod_with(&entries, &references),
    ] {
        assert_eq!(TestCluster::new().create(&object).unwrap().warnings, [""; 0], "{object}");
    }
}

#[test]
fn invalid_fields_are_named() {
    let with = |field: &str, entry: Value| claim(&json!({"requests": [request("a", json!({}))], field: [entry]}));
    let parameters = |value: Value| json!({"opaque": {"driver": "example.com", "parameters": value}});
    let named = json!([{"name": "a", "resourceClaimName": "x"}]);
    for (object, field) in [
        (claim_with(json!({"allocationMode": "All", "count": 2})), "exactly.count`"),
        (with("constraints", json!({"matchAttribute": "model"})), "constraints[0].matchAttribute`"),
        (with("constraints", json!({"matchAttribute": "a.b/c", "requests": ["a/b"]})), "constraints[0].requests[0]`"),
        (with("constraints", json!({"requests": ["a"]})), "constraints[0].matchAttribute`"),
        (with("config", parameters(json!([1]))), "opaque.parameters`"),
        (with("config", parameters(json!({"a": "x".repeat(11_000)}))), "opaque.parameters`"),
        (slice(json!({"attributes": {"a-b": {"int": 1}}})), "attributes[a-b]`"),
        (slice(json!({"attributes": {"a": {"int": 1, "bool": false}}})), "attributes[a]`"),
        (slice(json!({"attributes": {"a": {"version": "1.0"}}})), "attributes[a].version`"),
        (pod_with(&json!([{"name": "a"}]), &json!([])), "spec.resourceClaims[0]`"),
        (pod_with(&named, &json!([{"name": "b"}])), "resources.claims[0]`"),
        (pod_with(&named, &json!([{"name": "a", "request": "r"}, {"name": "a"}])), "resources.claims[1]"),
    ] {
        let because = TestCluster::new().create(&object).expect_err(field).because;
        assert!(because.contains(field), "{field}: {because}");
    }
}

#[test]
fn claim_that_an_earlier_release_accepted_can_be_edited_and_deleted() {
    for exactly in [json!({"selectors": [{"cel": {"expression": "device."}}]}), json!({"adminAccess": true})] {
        let mut stored = claim_with(exactly);
        let mut cluster = TestCluster::new();
        assert!(cluster.create(&stored).is_err(), "{stored}");
        stored["metadata"] = json!({"name": "x", "namespace": "default", "uid": "u1", "finalizers": ["a.test/hold"]});
        cluster.put(stored);
        cluster.patch("resourceclaim", "x", &json!({"metadata": {"labels": {"team": "a"}}})).unwrap();
        cluster.delete("resourceclaim", "x", None).unwrap();
        cluster.patch("resourceclaim", "x", &json!({"metadata": {"finalizers": null}})).unwrap();
        assert!(cluster.get("resourceclaim", "x").is_none());
    }
}

/// Returns objects that have one alpha field each.
fn objects_with_alpha_fields() -> Vec<Value> {
    let mut per_device = slice(json!({}));
    per_device["spec"].as_object_mut().unwrap().remove("nodeName");
    per_device["spec"]["perDeviceNodeSelection"] = json!(true);
    vec![
        manifest("deviceclass", json!({"spec": {"extendedResourceName": "example.com/gpu"}})),
        claim_with(json!({"tolerations": [{"operator": "Exists"}]})),
        claim_with(json!({"capacity": {"requests": {"memory": "1Gi"}}})),
        claim(&json!({"requests": [request("a", json!({}))], "constraints": [{"distinctAttribute": "a.b/c"}]})),
        slice(json!({"allowMultipleAllocations": true})),
        slice(json!({"taints": [{"key": "a", "effect": "NoSchedule"}]})),
        slice(json!({"bindsToNode": true})),
        per_device,
    ]
}

#[test]
fn alpha_fields_get_a_warning() {
    for object in objects_with_alpha_fields() {
        let warnings = TestCluster::new().create(&object).unwrap().warnings;
        assert!(matches!(&warnings[..], [only] if only.contains("alpha feature")), "{warnings:?}");
    }
}

#[test]
fn replace_removes_the_finalizer_of_an_object_that_an_earlier_release_accepted() {
    let invalid = [
        claim_with(json!({"selectors": [{"cel": {"expression": "device."}}]})),
        claim_with(json!({"adminAccess": true})),
        slice(json!({"attributes": {"a-b": {"int": 1}}})),
    ];
    for mut object in objects_with_alpha_fields().into_iter().chain(invalid) {
        if object["kind"] == "ResourceClaim" {
            object["metadata"]["namespace"] = json!("default");
        }
        let mut stored = object.clone();
        stored["metadata"]["uid"] = json!("u1");
        stored["metadata"]["finalizers"] = json!(["a.test/hold"]);
        let mut cluster = TestCluster::new();
        cluster.put(stored);
        let plan = cluster.write(WriteOperation::Replace(document(&object)), |_| {}).unwrap();
        assert!(plan.object.finalizers().is_empty(), "{object}");
    }
}

#[test]
fn status_is_consistent_with_the_allocation() {
    let mut cluster = TestCluster::new();
    cluster.create(&claim_with(json!({}))).unwrap();
    let consumers = json!([{"resource": "pods", "name": "train", "uid": "u1"}]);
    let devices = json!([{"driver": "example.com", "pool": "n1", "device": "gpu-0"}]);
    for (status, field) in [
        (json!({"reservedFor": consumers}), "status.reservedFor"),
        (json!({"devices": devices}), "status.devices[0]"),
        (json!({"allocation": allocation("other", "gpu-0")}), "results[0].request"),
    ] {
        let because = patch_status(&mut cluster, &status).expect_err(field).because;
        assert!(because.contains(field), "{field}: {because}");
    }
    let allocated = json!({"allocation": allocation("a", "gpu-0"), "reservedFor": consumers, "devices": devices});
    patch_status(&mut cluster, &allocated).unwrap();
    let changed = patch_status(&mut cluster, &json!({"allocation": allocation("a", "gpu-1")})).unwrap_err();
    assert!(changed.because.contains("status.allocation"), "{}", changed.because);
    let released = patch_status(&mut cluster, &json!({"allocation": null, "reservedFor": null})).unwrap();
    assert!(released.items(&["status", "devices"]).is_empty());
}

#[test]
fn admin_access_needs_the_label_of_the_namespace() {
    let admin = claim_with(json!({"adminAccess": true}));
    let template = manifest("resourceclaimtemplate", json!({"spec": {"spec": admin["spec"]}}));
    let mut cluster = TestCluster::new();
    for object in [&admin, &template] {
        assert!(cluster.create(object).unwrap_err().because.contains(ADMIN_ACCESS_LABEL));
    }
    cluster.create(&claim_with(json!({}))).unwrap();
    let mut forged = allocation("a", "gpu-0");
    forged["devices"]["results"][0]["adminAccess"] = json!(true);
    let status = json!({"allocation": forged});
    assert!(patch_status(&mut cluster, &status).unwrap_err().because.contains(ADMIN_ACCESS_LABEL));

    let metadata = json!({"name": "default", "uid": "ns", "labels": {ADMIN_ACCESS_LABEL: "true"}});
    cluster.put(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}));
    cluster.create(&template).unwrap();
    patch_status(&mut cluster, &status).unwrap();
}

#[test]
fn quota_counts_the_most_devices_that_a_claim_can_get() {
    let mut cluster = TestCluster::new();
    let hard = json!({"gpu.deviceclass.resource.k8s.io/devices": "4"});
    cluster.create(&manifest("quota", json!({"spec": {"hard": hard}}))).unwrap();
    let all = cluster.create(&claim_with(json!({"allocationMode": "All"}))).unwrap_err();
    assert!(all.because.contains("devices=32"), "{}", all.because);
    let subrequest = |name: &str, count: u8| json!({"name": name, "deviceClassName": "gpu", "count": count});
    let either = json!({"name": "b", "firstAvailable": [subrequest("three", 3), subrequest("two", 2)]});
    cluster.create(&claim(&json!({"requests": [request("a", json!({})), either]}))).unwrap();
    let mut another = claim_with(json!({}));
    another["metadata"]["name"] = json!("y");
    assert!(cluster.create(&another).unwrap_err().because.contains("/devices=4, limited"));
}
