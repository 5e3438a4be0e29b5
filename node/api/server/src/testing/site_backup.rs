//! Test fixture: the objects of a site backup, as the write pipeline and the controllers have stored them.

use quorate_objects::{compose, object::Object, snapshot::Snapshot};
use quorate_proto::kv::txn::Txn;
use quorate_storage::{
    persistent_volume::{self, NODE_UID},
    volume_backup::{EVERY, LAST_BACKUP},
    volume_operation::HOLD,
};
use serde_json::{Value, json};

use super::{TestCluster, config_map, cronjob, deployment, job, pod, service};
use crate::custom_resources::tests::crd;

/// What a restore of the namespace `lab` creates, in order.
pub(crate) const RESTORED: [&str; 23] = [
    "namespace/lab",
    "serviceaccount/default",
    "configmap/settings",
    "secret/password",
    "role.rbac.authorization.k8s.io/reader",
    "rolebinding.rbac.authorization.k8s.io/reader",
    "service/db",
    "service/web",
    "persistentvolumeclaim/cloned",
    "persistentvolumeclaim/compose-node",
    "persistentvolumeclaim/data-db-0",
    "persistentvolumeclaim/data-queue-0",
    "persistentvolumeclaim/lost",
    "persistentvolumeclaim/nas",
    "persistentvolumeclaim/unrestored",
    "persistentvolumeclaim/unused",
    "pod/shell",
    "deployment.apps/web",
    "statefulset.apps/db",
    "job.batch/migrate",
    "cronjob.batch/nightly",
    "widget.example.com/queue",
    "resourcequota/pods",
];

/// Returns the established definition of the kind `Widget`.
pub(crate) fn widget_definition() -> Value {
    let mut definition = TestCluster::new().create(&crd(&json!({"type": "object"}))).unwrap().object.into_value();
    let conditions = json!([{"type": "Established", "status": "True"}]);
    let status = json!({"acceptedNames": definition["spec"]["names"], "conditions": conditions});
    definition["status"] = status;
    definition
}

fn named(api_version: &str, kind: &str, name: &str, mut body: Value) -> Value {
    body["apiVersion"] = json!(api_version);
    body["kind"] = json!(kind);
    body["metadata"]["name"] = json!(name);
    body
}

fn claim(name: &str) -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    named("v1", "PersistentVolumeClaim", name, json!({"spec": spec}))
}

fn stateful_set(name: &str) -> Value {
    let mut set = deployment(name);
    set["kind"] = json!("StatefulSet");
    set["spec"]["serviceName"] = json!(name);
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": claim("data")["spec"]}]);
    set
}

/// Returns the metadata of an object whose controller has its name as UID.
fn controlled_by(api_version: &str, kind: &str, name: &str) -> Value {
    let owner = json!({"apiVersion": api_version, "kind": kind, "name": name, "uid": name, "controller": true});
    json!({"ownerReferences": [owner]})
}

/// Returns the built-in objects of `lab`: each as it was created, and what the cluster has changed since.
fn builtin_objects() -> Vec<(Value, Value)> {
    const RBAC: &str = "rbac.authorization.k8s.io/v1";
    let rules = json!({"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]});
    let binding = json!({
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "reader"},
        "subjects": [{"kind": "ServiceAccount", "name": "default", "namespace": "lab"}],
    });
    let (mut web, mut db) = (service("web"), service("db"));
    web["spec"]["type"] = json!("NodePort");
    web["spec"]["ports"][0]["nodePort"] = json!(30080);
    db["spec"]["clusterIP"] = json!("None");
    let state = json!({EVERY: "6h", LAST_BACKUP: "2027-01-01T00:00:00Z", "pv.kubernetes.io/bind-completed": "yes"});
    let mut of_set = controlled_by("apps/v1", "StatefulSet", "db");
    of_set["annotations"] = state;
    let of_widget = controlled_by("example.com/v1", "Widget", "queue");
    let source = json!({"kind": "PersistentVolumeClaim", "name": "data-db-0"});
    let unchanged = || json!({});
    vec![
        (named("v1", "ServiceAccount", "default", json!({"imagePullSecrets": [{"name": "registry"}]})), unchanged()),
        (config_map("settings", &json!({"mode": "fast"})), unchanged()),
        (config_map("kube-root-ca.crt", &json!({})), unchanged()),
        (config_map("deleted", &json!({})), json!({"metadata": {"deletionTimestamp": "2027-01-01T00:00:00Z"}})),
        (named("v1", "Secret", "password", json!({"data": {"password": "aHVudGVyMg=="}})), unchanged()),
        (named("v1", "Secret", "token", json!({})), json!({"type": "kubernetes.io/service-account-token"})),
        (named(RBAC, "Role", "reader", rules), unchanged()),
        (named(RBAC, "RoleBinding", "reader", binding), unchanged()),
        (web, unchanged()),
        (db, unchanged()),
        (claim("data-db-0"), json!({"metadata": of_set, "spec": {"volumeName": "v1"}})),
        (claim("cloned"), json!({"metadata": of_widget, "spec": {"volumeName": "v2", "dataSource": source}})),
        (claim("data-queue-0"), unchanged()),
        (claim("lost"), json!({"spec": {"volumeName": "deleted"}})),
        (claim("nas"), json!({"spec": {"volumeName": "nas"}})),
        (claim("unrestored"), json!({"metadata": {"annotations": {HOLD: "Unrestored"}}})),
        (claim("unused"), json!({"spec": {"dataSource": source}})),
        (claim("shell-scratch"), json!({"metadata": controlled_by("v1", "Pod", "shell")})),
        (
            claim(compose::PIN_CLAIM),
            json!({"metadata": {"labels": {(compose::PROJECT_LABEL): "lab"}}, "spec": {"volumeName": "v3"}}),
        ),
        (
            pod("shell"),
            json!({"metadata": {"annotations": {"quorate.dev/forced": "true"}}, "spec": {"nodeName": "n1"}}),
        ),
        (pod("ended"), json!({"status": {"phase": "Succeeded"}})),
        (pod("one-off"), json!({"metadata": {"labels": {(compose::ONE_OFF_LABEL): "web"}}})),
        (pod("web-1"), json!({"metadata": controlled_by("apps/v1", "ReplicaSet", "web")})),
        (deployment("web"), json!({"status": {"replicas": 3}})),
        (stateful_set("db"), unchanged()),
        (stateful_set("queue"), json!({"metadata": of_widget})),
        (job("migrate"), unchanged()),
        (job("done"), json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}})),
        (job("nightly-1"), json!({"metadata": controlled_by("batch/v1", "CronJob", "nightly")})),
        (cronjob("nightly"), json!({"status": {"lastScheduleTime": "2027-01-01T02:30:00Z"}})),
        (named("v1", "ResourceQuota", "pods", json!({"spec": {"hard": {"pods": "0"}}})), unchanged()),
    ]
}

/// Returns a backup that has the namespace `lab`, and an object in `default`.
pub(crate) fn objects() -> Snapshot {
    let mut cluster = TestCluster::new();
    cluster.put(persistent_volume::class());
    cluster.create(&config_map("other", &json!({}))).unwrap();
    cluster.create(&named("v1", "Namespace", "lab", json!({"metadata": {"labels": {"team": "research"}}}))).unwrap();
    for (mut manifest, changes) in builtin_objects() {
        manifest["metadata"]["namespace"] = json!("lab");
        let mut object = cluster.create(&manifest).unwrap().object;
        object.merge(&changes);
        cluster.put(object.into_value());
    }
    let in_lab = || json!({"metadata": {"namespace": "lab"}});
    cluster.put(named("v1", "Event", "started", in_lab()));
    cluster.put(named("coordination.k8s.io/v1", "Lease", "leader", in_lab()));
    let mut endpoints = named("v1", "Endpoints", "web", json!({"metadata": controlled_by("v1", "Service", "web")}));
    endpoints["metadata"]["namespace"] = json!("lab");
    cluster.put(endpoints);

    let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [{"values": ["n1"]}]}]}});
    let provisioned = json!({"metadata": {"annotations": {NODE_UID: "node-n1"}}, "spec": {"nodeAffinity": affinity}});
    for name in ["v1", "v2", "v3"] {
        cluster.put(named("v1", "PersistentVolume", name, provisioned.clone()));
    }
    cluster.put(named("v1", "PersistentVolume", "nas", json!({})));

    cluster.put(widget_definition());
    let widget = json!({"metadata": {"namespace": "lab", "uid": "queue"}, "spec": {}});
    let widget = Object::from_value(named("example.com/v1", "Widget", "queue", widget)).unwrap();
    let key = cluster.snapshot.kinds().by_name("widgets").unwrap().key(Some("lab"), "queue").unwrap();
    cluster.snapshot.commit(&Txn::new().put(key, widget.to_document())).unwrap();
    cluster.snapshot
}
