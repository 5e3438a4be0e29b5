//! What a namespace lets in, and what it says if it does not.

use quorate_proto::kv::txn::Txn;
use serde_json::{Value, json};

use super::*;
use crate::kinds::SERVICES;

fn object(value: Value) -> Object {
    Object::from_value(value).unwrap()
}

fn snapshot(objects: &[Value]) -> Snapshot {
    let mut snapshot = Snapshot::default();
    for value in objects {
        let object = object(value.clone());
        let kind = Kind::of(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        snapshot.commit(&Txn::new().create(key, object.to_document())).unwrap();
    }
    snapshot
}

fn quota(hard: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "shop", "namespace": "default"}, "spec": {"hard": hard}})
}

fn range(limits: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "usual", "namespace": "default"}, "spec": {"limits": limits}})
}

fn pod(name: &str, resources: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "default"},
        "spec": {"containers": [{"name": "app", "resources": resources}]}})
}

fn admit(snapshot: &Snapshot, value: &Value) -> Result<Object, String> {
    let mut object = object(value.clone());
    let kind = Kind::of(object.api_version(), object.kind()).unwrap();
    let admitted = Admission::to("default", snapshot).create(kind, &mut object);
    admitted.map(|()| object).map_err(|denied| denied.to_string())
}

#[test]
fn a_pod_asks_for_what_runs_together() {
    let container = |cpu: &str| json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
    let mut sidecar = container("100m");
    sidecar["restartPolicy"] = json!("Always");
    let asks = |init: &str| {
        let mut pod = pod("a", &json!({}));
        pod["spec"] =
            json!({"initContainers": [sidecar, container(init)], "containers": [container("1"), container("500m")]});
        Amounts::of_pod(&object(pod), "requests").get("cpu").unwrap()
    };
    assert_eq!((asks("1"), asks("2")), (1600, 2100));
}

#[test]
fn a_quota_counts_what_is_there_and_lets_in_what_is_left() {
    let mut done = pod("done", &json!({"requests": {"cpu": "1"}}));
    done["status"] = json!({"phase": "Succeeded"});
    let there = snapshot(&[
        quota(&json!({"pods": "2", "requests.cpu": "1"})),
        pod("a", &json!({"requests": {"cpu": "600m"}})),
        done,
    ]);
    let asks = |cpu: &str| admit(&there, &pod("b", &json!({"requests": {"cpu": cpu}})));
    assert!(asks("400m").is_ok());
    assert_eq!(asks("0.5").unwrap_err(), "quota shop is exceeded: 500m more of requests.cpu, 600m of 1 are used");
    let unnamed = admit(&there, &pod("b", &json!({}))).unwrap_err();
    assert_eq!(unnamed, "quota shop counts requests.cpu, and not every container names how much it needs");
}

#[test]
fn two_pods_at_once_cannot_both_take_what_is_left() {
    let mut there = snapshot(&[quota(&json!({"pods": "1"}))]);
    let create = |name: &str, there: &Snapshot| {
        let mut admission = Admission::to("default", there);
        let mut made = object(pod(name, &json!({})));
        admission.create(&PODS, &mut made).unwrap();
        let second = admission.create(&PODS, &mut object(pod("more", &json!({})))).unwrap_err();
        assert_eq!(second.to_string(), "quota shop is exceeded: 1 more of pods, 1 of 1 are used");
        let key = PODS.key(Some("default"), name).unwrap();
        admission.count(Txn::new().create(key, made.to_document()))
    };
    let [one, other] = ["a", "b"].map(|name| create(name, &there));
    assert!(there.commit(&one).is_ok());
    assert!(there.commit(&other).is_err(), "it was decided on a quota that has changed");
    let stored = there.find(&RESOURCEQUOTAS, Some("default"), "shop").unwrap();
    assert_eq!(stored.object.at(&["status"]), Some(&json!({"hard": {"pods": "1"}, "used": {"pods": "1"}})));
    assert_eq!(status(stored, &there), stored.object, "what was counted is what is there");
}

#[test]
fn only_what_a_change_adds_is_counted() {
    let service = |kind: &str| {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "default"},
            "spec": {"type": kind, "ports": [{"port": 80}]}})
    };
    let there = snapshot(&[quota(&json!({"services": "1", "services.nodeports": "0"})), service("ClusterIP")]);
    let change = |to: &str| {
        let (before, after) = (object(service("ClusterIP")), object(service(to)));
        Admission::to("default", &there).change(&SERVICES, &before, &after).map_err(|denied| denied.to_string())
    };
    assert_eq!(change("ClusterIP"), Ok(()));
    assert_eq!(
        change("NodePort").unwrap_err(),
        "quota shop is exceeded: 1 more of services.nodeports, 0 of 0 are used"
    );
}

#[test]
fn a_quota_with_scopes_counts_some_pods_only() {
    let mut idle = quota(&json!({"pods": "0"}));
    idle["spec"]["scopes"] = json!(["BestEffort"]);
    let there = snapshot(&[idle]);
    assert!(admit(&there, &pod("a", &json!({"requests": {"cpu": "1"}}))).is_ok());
    assert!(admit(&there, &pod("a", &json!({}))).is_err());
}

#[test]
fn containers_get_what_they_do_not_name() {
    let there = snapshot(&[range(&json!([{"type": "Container",
        "default": {"memory": "64Mi"}, "defaultRequest": {"cpu": "100m"}, "max": {"cpu": "1"}}]))]);
    let resources = |given: Value| {
        let admitted = admit(&there, &pod("a", &given)).unwrap();
        admitted.at(&["spec", "containers"]).unwrap()[0]["resources"].clone()
    };
    let all = json!({"limits": {"cpu": "1", "memory": "64Mi"}, "requests": {"cpu": "100m", "memory": "64Mi"}});
    assert_eq!(resources(json!({})), all);
    let own = json!({"limits": {"cpu": "500m", "memory": "64Mi"}, "requests": {"cpu": "500m", "memory": "64Mi"}});
    assert_eq!(resources(json!({"limits": {"cpu": "500m"}})), own, "whoever names a limit asks for it");
}

#[test]
fn who_names_a_limit_and_no_request_asks_for_the_limit_also_where_nothing_is_bounded() {
    let given = json!({"limits": {"cpu": "2", "memory": "64Mi"}, "requests": {"cpu": "1"}});
    let admitted = admit(&snapshot(&[]), &pod("a", &given)).unwrap();
    let container = &admitted.items(&["spec", "containers"])[0];
    assert_eq!(container["resources"]["requests"], json!({"cpu": "1", "memory": "64Mi"}));
}

#[test]
fn what_is_out_of_range_is_told_with_its_bound() {
    let there = snapshot(&[range(&json!([
        {"type": "Container", "min": {"memory": "16Mi"}, "max": {"memory": "1Gi"}, "maxLimitRequestRatio": {"memory": "2"}},
        {"type": "Pod", "max": {"cpu": "2"}}]))]);
    let refused = |memory: (&str, &str), cpu: &str| {
        let resources = json!({"requests": {"memory": memory.0}, "limits": {"memory": memory.1, "cpu": cpu}});
        admit(&there, &pod("a", &resources)).unwrap_err()
    };
    let told = [
        refused(("8Mi", "64Mi"), "1"),
        refused(("1Gi", "2Gi"), "1"),
        refused(("64Mi", "256Mi"), "1"),
        refused(("64Mi", "64Mi"), "3"),
    ];
    assert_eq!(
        told,
        [
            "container app asks for 8Mi of memory, and at least 16Mi is allowed here",
            "container app may take 2Gi of memory, and at most 1Gi is allowed here",
            "the limit for memory of container app is more than 2 times its request, the most here",
            "the pod may take 3 of cpu, and at most 2 is allowed here",
        ]
    );
}

#[test]
fn a_pod_gets_the_pull_secrets_of_its_account_unless_it_has_some() {
    let account = |name: &str, secret: &str| {
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name, "namespace": "default"},
            "imagePullSecrets": [{"name": secret}]})
    };
    let there = snapshot(&[account("web", "ours"), account("default", "usual")]);
    let secrets = |there: &Snapshot, spec: Value| {
        let mut pod = pod("a", &json!({}));
        pod["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        let admitted = admit(there, &pod)?;
        Ok::<_, String>(admitted.items(&["spec", "imagePullSecrets"]).first().map(|secret| secret["name"].clone()))
    };
    assert_eq!(secrets(&there, json!({"serviceAccountName": "web"})), Ok(Some("ours".into())));
    assert_eq!(secrets(&there, json!({})), Ok(Some("usual".into())));
    assert_eq!(secrets(&there, json!({"imagePullSecrets": [{"name": "own"}]})), Ok(Some("own".into())));
    assert_eq!(secrets(&snapshot(&[]), json!({"serviceAccountName": "default"})), Ok(None), "nobody has to make it");
    let missing = secrets(&there, json!({"serviceAccountName": "db"})).unwrap_err();
    assert_eq!(missing, "there is no service account `db` in its namespace");
}

#[test]
fn a_pod_that_would_have_more_of_its_node_than_its_namespace_allows_is_not_let_in() {
    let namespace = |level: &str| {
        let labels = json!({"pod-security.kubernetes.io/enforce": level});
        snapshot(&[json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default", "labels": labels}})])
    };
    let mut spy = pod("spy", &json!({}));
    spy["spec"]["hostPID"] = json!(true);
    let (open, strict) = (namespace("privileged"), namespace("baseline"));
    assert!(admit(&open, &spy).is_ok() && admit(&strict, &pod("plain", &json!({}))).is_ok());
    let because = "violates PodSecurity \"baseline:latest\": host namespaces (hostPID=true)";
    assert_eq!(admit(&strict, &spy).unwrap_err(), because);

    // One that was there before stays, but does not become another program.
    let change = |field: &str| {
        let mut after = spy.clone();
        after["spec"]["containers"][0][field] = json!("other");
        let (before, after) = (object(spy.clone()), object(after));
        Admission::to("default", &strict).change(&PODS, &before, &after).map_err(|denied| denied.to_string())
    };
    assert_eq!((change("terminationMessagePath"), change("image")), (Ok(()), Err(because.to_owned())));
}

#[test]
fn names_that_can_be_counted_are_known() {
    for name in
        ["pods", "cpu", "limits.memory", "requests.nvidia.com/gpu", "count/deployments.apps", "services.loadbalancers"]
    {
        assert!(is_counted(name), "{name}");
    }
    let of_class = "gold.storageclass.storage.k8s.io/requests.storage";
    for name in ["pod", "count/nodes", "limits", "memroy", of_class] {
        assert!(!is_counted(name), "{name}");
    }
}
