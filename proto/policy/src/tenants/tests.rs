//! Tests of the level that tenants get, and of its exceptions.

use quorate_objects::{
    compose::PROJECT_LABEL,
    feature_gate::ClusterVersion,
    kinds::{CLUSTERS, Kind, NAMESPACES, PODS},
    record::Record,
};
use quorate_proto::{ids::ClusterId, kv::txn::Txn};
use quorate_storage::in_place::HOST_FILES;
use serde_json::json;

use super::*;
use crate::admission::Admission;

fn put(snapshot: &mut Snapshot, object: &Object) {
    let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
    let key = kind.key(object.namespace(), object.name()).unwrap();
    snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
}

fn object(api_version: &str, kind: &str, name: &str, rest: &Value) -> Object {
    let metadata = json!({"name": name, "namespace": "shop"});
    let mut object =
        Object::from_value(json!({"apiVersion": api_version, "kind": kind, "metadata": metadata})).unwrap();
    object.merge(rest);
    object
}

fn claim(name: &str, annotations: &Value) -> Object {
    let rest = json!({"metadata": {"annotations": annotations}, "spec": {"storageClassName": "local"}});
    object("v1", "PersistentVolumeClaim", name, &rest)
}

/// Returns the spec of a pod that lists the project's claims, mounts a path and publishes a port.
fn spec(path: &str, is_read_only: bool, port: u16) -> Value {
    let listed = |name: &str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
    let container = json!({"name": "web", "image": "web",
        "ports": [{"hostIP": "127.0.0.1", "hostPort": port, "containerPort": 80}],
        "volumeMounts": [{"name": "host", "mountPath": "/data", "readOnly": is_read_only}]});
    let host = json!({"name": "host", "hostPath": {"path": path}});
    json!({"containers": [container], "volumes": [host, listed("bind-data"), listed("compose-home")]})
}

fn deployment(spec: &Value) -> Object {
    let rest = json!({"metadata": {"labels": {PROJECT_LABEL: "shop"}}, "spec": {"template": {"spec": spec}}});
    object("apps/v1", "Deployment", "web", &rest)
}

fn namespace() -> Object {
    Object::from_value(json!({"apiVersion": "v1", "kind": NAMESPACES.kind, "metadata": {"name": "shop"}})).unwrap()
}

fn project_before_finalization() -> Snapshot {
    let mut snapshot = Snapshot::default();
    put(&mut snapshot, &namespace());
    put(&mut snapshot, &claim("bind-data", &json!({HOST_PATH: "/srv/shop/data"})));
    put(&mut snapshot, &claim("compose-home", &json!({HOST_PATH: "/srv/shop", HOST_FILES: r#"["compose.yaml"]"#})));
    put(&mut snapshot, &deployment(&spec("/srv/shop/data", false, 8080)));
    snapshot
}

fn project() -> Snapshot {
    let mut snapshot = project_before_finalization();
    let cluster = json!({"apiVersion": CLUSTERS.api_version(), "kind": CLUSTERS.kind,
        "metadata": {"name": "cluster"}, "spec": {"clusterId": ClusterId(1).to_string()}});
    let key = CLUSTERS.key(None, "cluster").unwrap();
    snapshot.commit(&Txn::new().put(key, Object::from_value(cluster).unwrap().to_document())).unwrap();
    snapshot.commit(&Record::write(&ClusterVersion::current(ClusterId(1)), &snapshot, Txn::new()).unwrap()).unwrap();
    snapshot
}

#[test]
fn project_keeps_exactly_its_paths_and_ports() {
    let mut snapshot = project();
    let confined = with_baseline(&namespace(), &snapshot).unwrap();
    put(&mut snapshot, &confined);
    let mut without_claims = spec("/srv/shop/data", false, 8080);
    without_claims["volumes"].as_array_mut().unwrap().truncate(1);
    let mut privileged = spec("/srv/shop/data", false, 8080);
    privileged["containers"][0]["securityContext"] = json!({"privileged": true});
    for (spec, is_admitted) in [
        (spec("/srv/shop/data", false, 8080), true),
        (spec("/srv/shop/compose.yaml", true, 8080), true),
        (spec("/srv/shop/compose.yaml", false, 8080), false),
        (spec("/srv/shop/data/link", true, 8080), false),
        (spec("/srv/shop/data/..", true, 8080), false),
        (spec("/srv/shop", true, 8080), false),
        (spec("/srv/shop/data", false, 22), false),
        (without_claims, false),
        (privileged, false),
    ] {
        let mut pod = object("v1", "Pod", "web", &json!({"spec": spec}));
        let verdict = Admission::for_namespace("shop", &snapshot).admit_create(&PODS, &mut pod);
        assert_eq!(verdict.is_ok(), is_admitted, "{spec}: {verdict:?}");
    }
}

#[test]
fn earlier_release_mounts_a_path_whose_claim_is_on_the_node_of_one_that_it_lists() {
    for (node, is_admitted) in [("n1", true), ("n2", false)] {
        let mut snapshot = project();
        for (name, node) in [("compose-home", "n1"), ("bind-data", node)] {
            let mut claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some("shop"), name).unwrap().object.clone();
            claim.merge(&json!({"metadata": {"uid": name}, "spec": {"volumeName": name}}));
            let terms = json!([{"matchExpressions": [{"values": [node]}]}]);
            let spec = json!({"claimRef": {"uid": name}, "nodeAffinity": {"required": {"nodeSelectorTerms": terms}}});
            let volume =
                json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec});
            put(&mut snapshot, &claim);
            put(&mut snapshot, &Object::from_value(volume).unwrap());
        }
        let confined = with_baseline(&namespace(), &snapshot).unwrap();
        put(&mut snapshot, &confined);
        let mut earlier = spec("/srv/shop/data", false, 8080);
        earlier["volumes"].as_array_mut().unwrap().remove(1);
        let mut pod = object("v1", "Pod", "web", &json!({"spec": earlier}));
        let verdict = Admission::for_namespace("shop", &snapshot).admit_create(&PODS, &mut pod);
        assert_eq!(verdict.is_ok(), is_admitted, "{node}: {verdict:?}");
    }
}

#[test]
fn path_inside_or_around_that_of_another_namespace_is_an_obstacle() {
    for (path, is_obstacle) in [("/srv/shop/data/tv", true), ("/srv", true), ("/srv/shop/data", false)] {
        let mut snapshot = project();
        let mut other = claim("bind-media", &json!({HOST_PATH: path}));
        other.set(&["metadata", "namespace"], "media");
        put(&mut snapshot, &other);
        assert_eq!(with_baseline(&namespace(), &snapshot).is_err(), is_obstacle, "{path}");
    }
}

#[test]
fn paths_that_give_a_node_are_an_obstacle() {
    let harmless = ["/root/shop/data", "/home/ada/photos", "/mnt/media"];
    let harmful = ["/etc/cron.d", "/var/lib/quorate", "/var", "/root/.ssh", "/home/ada", "/srv/shop/data/db"];
    for path in harmless.into_iter().chain(harmful) {
        let mut snapshot = project();
        put(&mut snapshot, &claim("other", &json!({HOST_PATH: path})));
        let expected = harmful.contains(&path).then(|| BaselineConflict::Claim("other".to_owned()));
        assert_eq!(with_baseline(&namespace(), &snapshot).err(), expected, "{path}");
    }
}

#[test]
fn template_with_another_host_path_is_an_obstacle() {
    let mut snapshot = project();
    put(&mut snapshot, &deployment(&spec("/var/run/docker.sock", true, 8080)));
    let obstacle = with_baseline(&namespace(), &snapshot).unwrap_err().to_string();
    assert!(obstacle.starts_with("deployment/web would violate") && obstacle.contains("hostPath"), "{obstacle}");
}

#[test]
fn exceptions_wait_for_the_finalization() {
    assert_eq!(with_baseline(&namespace(), &project_before_finalization()), Err(BaselineConflict::NotFinalized));
}

#[test]
fn only_people_who_run_pods_are_tenants() {
    let rbac = "rbac.authorization.k8s.io/v1";
    for (kind, name, verb, resource, expected) in [
        ("User", "ada", "patch", "deployments", true),
        ("Group", "system:authenticated", "create", "*/exec", true),
        ("User", "ada", "*", "*", true),
        ("User", "ada", "get", "pods", false),
        ("User", "ada", "create", "configmaps", false),
        ("User", "system:kube-scheduler", "create", "pods", false),
        ("ServiceAccount", "operator", "create", "pods", false),
    ] {
        let mut snapshot = Snapshot::default();
        let rules = json!({"rules": [{"apiGroups": ["*"], "verbs": [verb], "resources": [resource]}]});
        put(&mut snapshot, &object(rbac, "Role", "r", &rules));
        let grant = json!({"roleRef": {"kind": "Role", "name": "r"}, "subjects": [{"kind": kind, "name": name}]});
        put(&mut snapshot, &object(rbac, "RoleBinding", "b", &grant));
        assert_eq!(needs_baseline(&namespace(), &snapshot), expected, "{name} {verb} {resource}");

        let mut chosen = namespace();
        chosen.set(&["metadata", "labels", ENFORCE], "privileged");
        assert!(!needs_baseline(&chosen, &snapshot));
    }
}
