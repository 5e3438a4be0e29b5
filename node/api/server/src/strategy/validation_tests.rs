//! Table tests of the defaults and validation of kinds that have no test file of their own.

use quorate_objects::kinds::Kind;
use quorate_proto::rpc::ChangeKind;
use serde_json::{Value, json};

use crate::testing::{TestCluster, job, pod, service};

pub(crate) fn manifest(kind: &str, mut fields: Value) -> Value {
    let kind = Kind::from_name(kind).unwrap();
    (fields["apiVersion"], fields["kind"]) = (kind.api_version().into(), kind.kind.clone().into());
    fields["metadata"] = json!({"name": "x"});
    fields
}

/// Returns valid manifests, each with the pointer to a field and an invalid value for it.
pub(crate) fn cases() -> Vec<(Value, &'static str, Value)> {
    let template = json!({"metadata": {"labels": {"app": "x"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let volume = json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteMany"], "nfs": {"server": "nas", "path": "/x"}});
    let scope = json!({"scopeName": "PriorityClass", "operator": "In", "values": ["high"]});
    let mut indexed = job("x");
    indexed["spec"]["completionMode"] = "Indexed".into();
    indexed["spec"]["successPolicy"] = json!({"rules": [{"succeededIndexes": "0"}]});
    let mut external = service("x");
    external["spec"]["externalIPs"] = json!(["192.0.2.1"]);
    let cases = [
        ("lease", json!({"spec": {"leaseDurationSeconds": 15}}), "/spec/leaseDurationSeconds", json!(0)),
        ("podtemplate", json!({"template": template}), "/template/spec/containers", json!([])),
        ("rc", json!({"spec": {"replicas": 1, "template": template}}), "/spec/replicas", json!(-1)),
        ("event", json!({"involvedObject": {"namespace": "default"}}), "/involvedObject/namespace", json!("shop")),
        ("controllerrevision", json!({"revision": 1, "data": {}}), "/revision", json!(-1)),
        (
            "ep",
            json!({"subsets": [{"addresses": [{"ip": "192.0.2.1"}]}]}),
            "/subsets/0/addresses/0/ip",
            json!("127.0.0.1"),
        ),
        (
            "endpointslice",
            json!({"addressType": "IPv4", "endpoints": [{"addresses": ["192.0.2.1"]}]}),
            "/endpoints/0/addresses/0",
            json!("2001:db8::1"),
        ),
        ("pv", json!({"spec": volume}), "/spec/nfs/server", json!("-o")),
        (
            "sc",
            json!({"provisioner": "example.com/disk", "parameters": {"a": "b"}, "reclaimPolicy": "Retain"}),
            "/reclaimPolicy",
            json!("Keep"),
        ),
        (
            "quota",
            json!({"spec": {"hard": {"pods": "1"}, "scopeSelector": {"matchExpressions": [scope]}}}),
            "/spec/scopeSelector/matchExpressions/0/values",
            json!([]),
        ),
        ("runtimeclass", json!({"handler": "runsc"}), "/handler", json!("Run SC")),
        (
            "ing",
            json!({"spec": {"rules": [{"http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}}]}}),
            "/spec/rules/0/http/paths/0/path",
            json!("shop"),
        ),
        ("ingressclass", json!({"spec": {"controller": "example.com/x"}}), "/spec/controller", json!("x")),
        (
            "netpol",
            json!({"spec": {"egress": [{"to": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"]}}]}]}}),
            "/spec/egress/0/to/0/ipBlock/except/0",
            json!("11.1.0.0/16"),
        ),
        ("servicecidr", json!({"spec": {"cidrs": ["10.0.0.0/24"]}}), "/spec/cidrs/0", json!("10.0.0.0/33")),
        ("csidriver", json!({"spec": {"fsGroupPolicy": "File"}}), "/spec/fsGroupPolicy", json!("All")),
        ("csinode", json!({"spec": {"drivers": [{"name": "d", "nodeID": "n"}]}}), "/spec/drivers/0/nodeID", json!("")),
        ("vac", json!({"driverName": "d", "parameters": {"a": "b"}}), "/parameters", json!({})),
        (
            "resourceclaim",
            json!({"spec": {"devices": {"requests": [{"name": "a", "exactly": {"deviceClassName": "gpu", "count": 1}}]}}}),
            "/spec/devices/requests/0/exactly/count",
            json!(-1),
        ),
        (
            "flowschema",
            json!({"spec": {"matchingPrecedence": 5, "priorityLevelConfiguration": {"name": "x"}}}),
            "/spec/matchingPrecedence",
            json!(10_001),
        ),
        (
            "prioritylevelconfiguration",
            json!({"spec": {"type": "Limited", "limited": {"limitResponse": {"type": "Reject"}}}}),
            "/spec/limited/limitResponse/type",
            json!("Drop"),
        ),
    ];
    let cases = cases.into_iter().map(|(kind, fields, pointer, invalid)| (manifest(kind, fields), pointer, invalid));
    let more = [
        (indexed, "/spec/successPolicy/rules/0/succeededIndexes", json!("0-9")),
        (external, "/spec/externalIPs/0", json!("0.0.0.0")),
    ];
    cases.chain(more).collect()
}

#[test]
fn valid_manifest_is_stable_and_invalid_field_is_named() {
    for (mut manifest, pointer, invalid) in cases() {
        let mut cluster = TestCluster::new();
        cluster.apply(&manifest).unwrap();
        assert_eq!(cluster.apply(&manifest).unwrap().change, ChangeKind::Unchanged, "{manifest}");
        *manifest.pointer_mut(pointer).unwrap() = invalid;
        let error = TestCluster::new().apply(&manifest).expect_err(pointer).because;
        assert!(error.replace(['.', '['], "/").replace(']', "").contains(&pointer[1..]), "{pointer}: {error}");
    }
}

#[test]
fn network_policy_isolates_ingress_by_default() {
    let plan = TestCluster::new().apply(&manifest("netpol", json!({}))).unwrap();
    assert_eq!(plan.object.at(&["spec"]), Some(&json!({"podSelector": {}, "policyTypes": ["Ingress"]})));
    assert_eq!(plan.warnings, [""; 0]);
}

#[test]
fn lease_times_have_microsecond_precision() {
    let lease = manifest("lease", json!({"spec": {"renewTime": "2027-01-15T08:00:00.5Z"}}));
    let stored = TestCluster::new().create(&lease).unwrap().object;
    assert_eq!(stored.text(&["spec", "renewTime"]), Some("2027-01-15T08:00:00.500000Z"));
}

#[test]
fn runtime_class_is_required_and_sets_overhead() {
    let (mut cluster, mut pod) = (TestCluster::new(), pod("p"));
    pod["spec"]["runtimeClassName"] = "x".into();
    assert_eq!(cluster.create(&pod).unwrap_err().because, "pod rejected: RuntimeClass \"x\" not found");
    let class = json!({"handler": "runsc", "overhead": {"podFixed": {"cpu": "10m"}}, "scheduling": {"nodeSelector": {"a": "b"}}});
    cluster.create(&manifest("runtimeclass", class)).unwrap();
    let admitted = cluster.create(&pod).unwrap().object;
    assert_eq!(
        [["spec", "overhead", "cpu"], ["spec", "nodeSelector", "a"]].map(|path| admitted.text(&path)),
        [Some("10m"), Some("b")]
    );
}

#[test]
fn quota_with_priority_class_scope_counts_only_that_class() {
    let mut cluster = TestCluster::new();
    cluster.create(&manifest("priorityclass", json!({"value": 5}))).unwrap();
    let scope = json!({"matchExpressions": [{"scopeName": "PriorityClass", "operator": "In", "values": ["x"]}]});
    cluster.create(&manifest("quota", json!({"spec": {"hard": {"pods": "0"}, "scopeSelector": scope}}))).unwrap();
    cluster.create(&pod("ordinary")).unwrap();
    let mut ranked = pod("ranked");
    ranked["spec"]["priorityClassName"] = "x".into();
    assert!(cluster.create(&ranked).unwrap_err().because.starts_with("exceeded quota"));
}

#[test]
fn second_load_balancer_on_a_port_gets_a_warning() {
    let mut cluster = TestCluster::new();
    let warnings = ["a", "b"].map(|name| {
        let mut service = service(name);
        service["spec"]["type"] = "LoadBalancer".into();
        cluster.create(&service).unwrap().warnings.join("\n")
    });
    assert_eq!(warnings, ["", "port 80 is used on all nodes by service default/a, so the external IP stays pending"]);
}
