//! Tests for admission decisions and their error messages.

use quorate_objects::{
    kinds::{self, SERVICES},
    meta::resource_list::ResourceList,
};
use quorate_proto::kv::txn::Txn;
use serde_json::{Value, json};

use super::*;

fn object(value: Value) -> Object {
    Object::from_value(value).unwrap()
}

fn snapshot(objects: &[Value]) -> Snapshot {
    let mut snapshot = Snapshot::default();
    for value in objects {
        let object = object(value.clone());
        let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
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
    let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
    let admitted = Admission::for_namespace("default", snapshot).admit_create(kind, &mut object);
    admitted.map(|()| object).map_err(|denied| denied.to_string())
}

#[test]
fn pod_request_sums_concurrent_containers() {
    let container = |cpu: &str| json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
    let mut sidecar = container("100m");
    sidecar["restartPolicy"] = json!("Always");
    let requesting = |init: &str| {
        let mut pod = pod("a", &json!({}));
        pod["spec"] =
            json!({"initContainers": [sidecar, container(init)], "containers": [container("1"), container("500m")]});
        ResourceList::from_pod(&object(pod), "requests").get("cpu").unwrap()
    };
    assert_eq!((requesting("1"), requesting("2")), (1600, 2100));
}

#[test]
fn quota_counts_pod_level_resources_and_requires_the_others_of_containers() {
    let state = snapshot(&[quota(&json!({"requests.cpu": "1", "limits.memory": "1Gi"}))]);
    let limited = |limits: Value| {
        let mut pod = pod("a", &json!({}));
        pod["spec"]["resources"] = json!({"limits": limits});
        admit(&state, &pod)
    };
    assert!(limited(json!({"cpu": "1", "memory": "1Gi"})).is_ok());
    assert!(limited(json!({"cpu": "2", "memory": "1Gi"})).unwrap_err().contains("requested: requests.cpu=2"));
    assert!(limited(json!({"cpu": "1"})).unwrap_err().contains("must specify limits.memory"));
}

#[test]
fn pod_level_resources_account_for_the_defaults_of_a_limit_range() {
    let defaults = json!({"type": "Container", "default": {"memory": "512Mi"}, "defaultRequest": {"memory": "64Mi"}});
    let state = snapshot(&[range(&json!([defaults, {"type": "Pod", "max": {"memory": "1Gi"}}]))]);
    let limited = |memory: &str| {
        let mut pod = pod("a", &json!({}));
        pod["spec"]["resources"] = json!({"limits": {"memory": memory}});
        admit(&state, &pod)
    };
    assert_eq!(limited("1Gi").unwrap().as_pod().spec().requests(), Some(&json!({"memory": "64Mi"})));
    assert!(limited("2Gi").is_err(), "the maximum applies to the pod-level limit");
    assert_eq!(
        limited("256Mi").unwrap_err(),
        "with the defaults of the namespace's LimitRange, `spec.containers[0].resources.limits[memory]` is 512Mi, but \
         must be less than or equal to pod limits of 256Mi"
    );
}

#[test]
fn quota_admits_up_to_remaining_capacity() {
    let mut done = pod("done", &json!({"requests": {"cpu": "1"}}));
    done["status"] = json!({"phase": "Succeeded"});
    let state = snapshot(&[
        quota(&json!({"pods": "2", "requests.cpu": "1"})),
        pod("a", &json!({"requests": {"cpu": "600m"}})),
        done,
    ]);
    let requesting = |cpu: &str| admit(&state, &pod("b", &json!({"requests": {"cpu": cpu}})));
    assert!(requesting("400m").is_ok());
    assert_eq!(
        requesting("0.5").unwrap_err(),
        "exceeded quota: shop, requested: requests.cpu=500m, used: requests.cpu=600m, limited: requests.cpu=1"
    );
    let unnamed = admit(&state, &pod("b", &json!({}))).unwrap_err();
    assert_eq!(unnamed, "failed quota: shop: must specify requests.cpu for every container");
}

#[test]
fn concurrent_pods_cannot_both_use_remaining_quota() {
    let mut state = snapshot(&[quota(&json!({"pods": "1"}))]);
    let create = |name: &str, state: &Snapshot| {
        let mut admission = Admission::for_namespace("default", state);
        let mut made = object(pod(name, &json!({})));
        admission.admit_create(&PODS, &mut made).unwrap();
        let second = admission.admit_create(&PODS, &mut object(pod("more", &json!({})))).unwrap_err();
        assert_eq!(second.to_string(), "exceeded quota: shop, requested: pods=1, used: pods=1, limited: pods=1");
        let key = PODS.key(Some("default"), name).unwrap();
        admission.add_quota_updates(Txn::new().create(key, made.to_document()))
    };
    let [one, other] = ["a", "b"].map(|name| create(name, &state));
    assert!(state.commit(&one).is_ok());
    assert!(state.commit(&other).is_err(), "the second transaction must conflict on the quota");
    let stored = state.find(&RESOURCEQUOTAS, Some("default"), "shop").unwrap();
    assert_eq!(stored.object.at(&["status"]), Some(&json!({"hard": {"pods": "1"}, "used": {"pods": "1"}})));
    assert_eq!(with_quota_status(stored, &state), stored.object, "the charged usage must match the recomputed usage");
}

#[test]
fn update_is_charged_only_for_increase() {
    let service = |kind: &str| {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "default"},
            "spec": {"type": kind, "ports": [{"port": 80}]}})
    };
    let state = snapshot(&[quota(&json!({"services": "1", "services.nodeports": "0"})), service("ClusterIP")]);
    let change = |to: &str| {
        let (before, after) = (object(service("ClusterIP")), object(service(to)));
        Admission::for_namespace("default", &state)
            .admit_update(&SERVICES, &before, &after)
            .map_err(|denied| denied.to_string())
    };
    assert_eq!(change("ClusterIP"), Ok(()));
    assert_eq!(
        change("NodePort").unwrap_err(),
        "exceeded quota: shop, requested: services.nodeports=1, used: services.nodeports=0, limited: services.nodeports=0"
    );
}

#[test]
fn scoped_quota_counts_only_matching_pods() {
    let mut idle = quota(&json!({"pods": "0"}));
    idle["spec"]["scopes"] = json!(["BestEffort"]);
    let state = snapshot(&[idle]);
    assert!(admit(&state, &pod("a", &json!({"requests": {"cpu": "1"}}))).is_ok());
    assert!(admit(&state, &pod("a", &json!({}))).is_err());
}

#[test]
fn limit_range_defaults_missing_resources() {
    let state = snapshot(&[range(&json!([{"type": "Container",
        "default": {"memory": "64Mi"}, "defaultRequest": {"cpu": "100m"}, "max": {"cpu": "1"}}]))]);
    let resources = |given: Value| {
        let admitted = admit(&state, &pod("a", &given)).unwrap();
        admitted.at(&["spec", "containers"]).unwrap()[0]["resources"].clone()
    };
    let all = json!({"limits": {"cpu": "1", "memory": "64Mi"}, "requests": {"cpu": "100m", "memory": "64Mi"}});
    assert_eq!(resources(json!({})), all);
    let own = json!({"limits": {"cpu": "500m", "memory": "64Mi"}, "requests": {"cpu": "500m", "memory": "64Mi"}});
    assert_eq!(resources(json!({"limits": {"cpu": "500m"}})), own, "the request defaults to the container's own limit");
}

#[test]
fn request_defaults_to_limit_without_limit_range() {
    let given = json!({"limits": {"cpu": "2", "memory": "64Mi"}, "requests": {"cpu": "1"}});
    let admitted = admit(&snapshot(&[]), &pod("a", &given)).unwrap();
    let container = &admitted.items(&["spec", "containers"])[0];
    assert_eq!(container["resources"]["requests"], json!({"cpu": "1", "memory": "64Mi"}));
}

#[test]
fn limit_range_error_includes_bound() {
    let state = snapshot(&[range(&json!([
        {"type": "Container", "min": {"memory": "16Mi"}, "max": {"memory": "1Gi"}, "maxLimitRequestRatio": {"memory": "2"}},
        {"type": "Pod", "max": {"cpu": "2"}}]))]);
    let refused = |memory: (&str, &str), cpu: &str| {
        let resources = json!({"requests": {"memory": memory.0}, "limits": {"memory": memory.1, "cpu": cpu}});
        admit(&state, &pod("a", &resources)).unwrap_err()
    };
    let messages = [
        refused(("8Mi", "64Mi"), "1"),
        refused(("1Gi", "2Gi"), "1"),
        refused(("64Mi", "256Mi"), "1"),
        refused(("64Mi", "64Mi"), "3"),
    ];
    assert_eq!(
        messages,
        [
            "minimum memory usage per Container is 16Mi, but request is 8Mi for container app, which a LimitRange forbids",
            "maximum memory usage per Container is 1Gi, but limit is 2Gi for container app, which a LimitRange forbids",
            "memory max limit to request ratio per Container is 2, but that of container app is higher",
            "maximum cpu usage per Pod is 2, but limit is 3 for the pod, which a LimitRange forbids",
        ]
    );
}

#[test]
fn pod_inherits_service_account_pull_secrets() {
    let account = |name: &str, secret: &str| {
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name, "namespace": "default"},
            "imagePullSecrets": [{"name": secret}]})
    };
    let state = snapshot(&[account("web", "ours"), account("default", "usual")]);
    let secrets = |state: &Snapshot, spec: Value| {
        let mut pod = pod("a", &json!({}));
        pod["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        let admitted = admit(state, &pod)?;
        Ok::<_, String>(admitted.items(&["spec", "imagePullSecrets"]).first().map(|secret| secret["name"].clone()))
    };
    assert_eq!(secrets(&state, json!({"serviceAccountName": "web"})), Ok(Some("ours".into())));
    assert_eq!(secrets(&state, json!({})), Ok(Some("usual".into())));
    assert_eq!(secrets(&state, json!({"imagePullSecrets": [{"name": "own"}]})), Ok(Some("own".into())));
    assert_eq!(
        secrets(&snapshot(&[]), json!({"serviceAccountName": "default"})),
        Ok(None),
        "the default account exists implicitly"
    );
    let missing = secrets(&state, json!({"serviceAccountName": "db"})).unwrap_err();
    assert_eq!(missing, "error looking up service account: serviceaccount \"db\" not found in the pod's namespace");
}

#[test]
fn pod_violating_security_level_is_denied() {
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

    // An existing pod may be updated, but not with a new image.
    let change = |field: &str| {
        let mut after = spy.clone();
        after["spec"]["containers"][0][field] = json!("other");
        let (before, after) = (object(spy.clone()), object(after));
        Admission::for_namespace("default", &strict)
            .admit_update(&PODS, &before, &after)
            .map_err(|denied| denied.to_string())
    };
    assert_eq!((change("terminationMessagePath"), change("image")), (Ok(()), Err(because.to_owned())));
}

#[test]
fn pod_cannot_name_the_disk_of_a_persistent_volume() {
    let iscsi =
        |portal: &str, lun: u32| json!({"targetPortal": portal, "iqn": "iqn.2001-04.com.example:db", "lun": lun});
    let volume = |name: &str, spec: Value| json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec});
    let snapshot = snapshot(&[
        volume("db", json!({"iscsi": iscsi("san", 1)})),
        volume("logs", json!({"fc": {"targetWWNs": ["5a"], "lun": 0}})),
    ]);
    for (mut source, is_denied) in [
        (json!({"iscsi": iscsi("other-portal", 1)}), true),
        (json!({"iscsi": iscsi("san", 2)}), false),
        (json!({"fc": {"targetWWNs": ["5A"], "lun": 0}}), true),
        (json!({"emptyDir": {}}), false),
    ] {
        source["name"] = json!("data");
        let mut pod = pod("a", &json!({}));
        pod["spec"]["volumes"] = json!([source]);
        let expected = is_denied.then_some("volume `data` names a disk that belongs to a PersistentVolume");
        assert_eq!(admit(&snapshot, &pod).err().as_deref(), expected, "{source}");
    }
}

#[test]
fn recognises_supported_quota_resources() {
    for name in
        ["pods", "cpu", "limits.memory", "requests.nvidia.com/gpu", "count/deployments.apps", "services.loadbalancers"]
    {
        assert!(is_quota_resource(name), "{name}");
    }
    let of_class = "gold.storageclass.storage.k8s.io/requests.storage";
    assert!(is_quota_resource(of_class));
    for name in ["pod", "count/nodes", "limits", "memroy"] {
        assert!(!is_quota_resource(name), "{name}");
    }
}

fn manifest(kind: &Kind, namespace: &str, name: &str) -> Value {
    json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": name, "namespace": namespace}})
}

/// Returns the resources that the admitted transaction writes.
fn admit_as_leader(snapshot: &Snapshot, values: &[&Value]) -> Result<Vec<String>, String> {
    let mut txn = Txn::new();
    for value in values {
        let object = object((*value).clone());
        let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
        txn = txn.put(kind.key(object.namespace(), object.name()).unwrap(), object.to_document());
    }
    let txn = admit_writes(txn, snapshot).map_err(|refusal| refusal.to_string())?;
    Ok(txn.writes.iter().map(|write| write.key().resource().to_owned()).collect())
}

#[test]
fn leader_is_charged_for_every_namespaced_kind_except_events() {
    for kind in kinds::Registry::builtin().namespaced().filter(|kind| *kind != &RESOURCEQUOTAS) {
        let resource = format!("count/{}.{}", kind.plural, kind.group);
        let state = snapshot(&[quota(&json!({resource.trim_end_matches('.'): "1"}))]);
        let [first, second] = ["a", "b"].map(|name| manifest(kind, "default", name));
        let both = admit_as_leader(&state, &[&first, &second]);
        if kind == &kinds::EVENTS {
            assert_eq!(both.unwrap().len(), 2);
            continue;
        }
        assert!(both.unwrap_err().contains("exceeded quota: shop"), "{resource}");
        assert_eq!(admit_as_leader(&state, &[&first]).unwrap()[1], "resourcequotas", "{resource}");
    }
}

#[test]
fn leader_replaces_data_despite_a_full_quota_unless_it_is_guarded_or_immutable() {
    let with_data = |secret: &Value| {
        let mut changed = secret.clone();
        changed["data"] = json!({"tls.crt": "bmV3"});
        changed
    };
    let plain = manifest(&kinds::SECRETS, "default", "plain");
    let guarded = manifest(&kinds::SECRETS, "kube-system", "quorate-notifications");
    let mut frozen = manifest(&kinds::SECRETS, "default", "frozen");
    frozen["immutable"] = json!(true);
    assert!(admit_as_leader(&snapshot(&[]), &[&guarded]).unwrap_err().contains("needs a permission"));

    let state = snapshot(&[quota(&json!({"secrets": "1"})), plain.clone(), guarded.clone(), frozen.clone()]);
    assert_eq!(admit_as_leader(&state, &[&with_data(&plain)]).unwrap(), ["secrets"]);
    assert!(admit_as_leader(&state, &[&with_data(&guarded)]).unwrap_err().contains("needs a permission"));
    assert!(admit_as_leader(&state, &[&with_data(&frozen)]).unwrap_err().contains("immutable"));
    frozen["metadata"]["finalizers"] = json!([]);
    assert_eq!(admit_as_leader(&state, &[&frozen]).unwrap(), ["secrets"]);
}

#[test]
fn leader_binds_a_claim_that_exceeds_later_limits_but_does_not_grow_it() {
    let mut claim = manifest(&PERSISTENTVOLUMECLAIMS, "default", "data");
    claim["spec"] = json!({"resources": {"requests": {"storage": "2Gi"}}});
    let hard = json!({"requests.storage": "1Gi", "fast.storageclass.storage.k8s.io/requests.storage": "1Gi"});
    let limits = range(&json!([{"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}}]));
    let state = snapshot(&[quota(&hard), limits, claim.clone()]);
    claim["spec"]["volumeName"] = json!("disk");
    assert_eq!(admit_as_leader(&state, &[&claim]).unwrap(), ["persistentvolumeclaims"]);
    claim["spec"]["storageClassName"] = json!("fast");
    let refusal = admit_as_leader(&state, &[&claim]).unwrap_err();
    assert!(refusal.starts_with("cannot update persistentvolumeclaim data: exceeded quota"), "{refusal}");
}

#[test]
fn quotas_of_the_default_classes_count_objects_that_name_no_class() {
    let default = json!({"storageclass.kubernetes.io/is-default-class": "true"});
    let storage = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "fast", "annotations": default},
    });
    let state = snapshot(&[storage, quota(&json!({"fast.storageclass.storage.k8s.io/persistentvolumeclaims": "0"}))]);
    let claim = manifest(&PERSISTENTVOLUMECLAIMS, "default", "data");
    assert!(admit(&state, &claim).unwrap_err().contains("exceeded quota"));

    let priority = json!({
        "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "usual"},
        "value": 10, "globalDefault": true,
    });
    let mut scoped = quota(&json!({"pods": "0"}));
    let expression = json!({"scopeName": "PriorityClass", "operator": "In", "values": ["usual"]});
    scoped["spec"]["scopeSelector"] = json!({"matchExpressions": [expression]});
    assert!(admit(&snapshot(&[priority, scoped]), &pod("a", &json!({}))).unwrap_err().contains("exceeded quota"));
}
