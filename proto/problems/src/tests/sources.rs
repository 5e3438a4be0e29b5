//! Tests of the problems of sources.

use quorate_objects::{
    feature_gate::ClusterVersion,
    record::Record,
    source::{Author, Grant},
};
use quorate_proto::{ids::ClusterId, rpc::Delegation};

use super::*;

/// Returns the reasons of the problems of a source whose Secret has this generation, beside a pod with `web:1@old`.
fn reasons(name: &str, generation: i64, status: &Value) -> Vec<String> {
    problems(name, generation, status).into_iter().map(|problem| problem.reason).collect()
}

/// The namespace has the decrypted value `correct-horse`.
fn problems(name: &str, generation: i64, status: &Value) -> Vec<Problem> {
    let values = object("secret", "quorate-decrypted-values", &json!({"data": {"values": "Y29ycmVjdC1ob3JzZQ=="}}));
    let object_name = format!("quorate-source-{name}");
    // The settings are `{"images":{}}`.
    let fields = json!({"metadata": {"generation": generation}, "data": {"settings": "eyJpbWFnZXMiOnt9fQ=="}});
    let secret = object("secret", &object_name, &fields);
    let delegation =
        Delegation { namespace: "shop".into(), source: name.into(), uid: secret.uid().into(), generation: 1 };
    let grant = Grant { delegation, author: Author::Local { name: "root".into() } };
    let config_map = object("configmap", &object_name, &json!({"data": {"status": status.to_string()}}));
    let pod = object("pod", "web", &json!({"spec": {"containers": [{"name": "web", "image": "web:1@old"}]}}));

    let mut snapshot = Snapshot::default();
    let cluster = json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": "cluster"},
        "spec": {"clusterId": ClusterId(1).to_string()}});
    let key = quorate_objects::kinds::CLUSTERS.key(None, "cluster").unwrap();
    snapshot.commit(&Txn::new().put(key, Object::from_value(cluster).unwrap().to_document())).unwrap();
    let mut txn = Record::write(&grant, &snapshot, Txn::new()).unwrap();
    txn = Record::write(&ClusterVersion::current(ClusterId(1)), &snapshot, txn).unwrap();
    for object in [secret, config_map, pod, values] {
        let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
        txn = txn.put(kind.key(object.namespace(), object.name()).unwrap(), object.to_document());
    }
    snapshot.commit(&txn).unwrap();
    let problems = find(&snapshot, time(0)).into_iter();
    problems.filter(|problem| problem.object.kind == "ConfigMap").collect()
}

#[test]
fn decrypted_value_is_in_no_problem() {
    let status = json!({"attempt": {"commit": "1a", "phase": "failed", "cause": "no login with correct-horse"}});
    assert!(problems("shop", 1, &status)[0].cause.ends_with("no login with ***"));
}

#[test]
fn offline_site_is_no_problem_at_first_but_a_failed_commit_is() {
    let unreachable = |age: i64| json!({"obstacle": {"kind": "unreachable", "cause": "timeout", "since": NOW - age}});
    assert_eq!(reasons("shop", 1, &unreachable(600)), [""; 0]);
    assert_eq!(reasons("shop", 1, &unreachable(DAY)), ["SourceUnreachable"]);
    assert_eq!(reasons("shop", 1, &json!({"attempt": {"commit": "1a", "phase": "failed"}})), ["CommitFailed"]);
    assert_eq!(reasons("shop", 2, &json!({})), [crate::source::UNAUTHORIZED]);
    assert_eq!(reasons("shop", 1, &json!([7])), ["SourceStopped"]);
}

#[test]
fn new_image_is_announced_while_the_old_one_runs() {
    let check = |image: Value| reasons("shop.images", 1, &json!({"images": {"web": image}}));
    assert_eq!(check(json!({"running": "web:1@old", "available": "web:1@new"})), ["ImageUpdateAvailable"]);
    assert_eq!(check(json!({"running": "web:1@older", "available": "web:1@old"})), [""; 0]);
    let failed = json!({"running": "web:1@old", "available": "web:1@new", "isTried": true, "failure": "it exits"});
    assert_eq!(check(failed), ["ImageUpdateFailed"]);
}
