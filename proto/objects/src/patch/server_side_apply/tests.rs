use super::*;
use crate::kinds::{CONFIGMAPS, DEPLOYMENTS, PODS, SERVICES};

/// Applies `manifest` without force and expects no conflict.
fn apply(kind: &Kind, live: Option<&Value>, manager: &str, manifest: &Value) -> Value {
    server_side_apply(kind, manifest, live, manager, false).unwrap()
}

fn owned(object: &Value, manager: &str) -> Value {
    let entries = object["metadata"]["managedFields"].as_array().unwrap();
    entries.iter().find(|entry| entry["manager"] == manager).map_or(Value::Null, |entry| entry["fieldsV1"].clone())
}

fn config(data: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c"}, "data": data})
}

fn pod(spec: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": spec})
}

#[test]
fn managed_fields_match_kubernetes_format() {
    let manifest = json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "web", "namespace": "shop", "labels": {"app": "web"}},
        "spec": {
            "replicas": 2, "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {
                "containers": [{
                    "name": "web", "image": "nginx", "args": ["-g", "daemon off;"], "ports": [{"containerPort": 80}],
                    "env": [{"name": "A", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
                }],
                "volumes": [{"name": "v", "emptyDir": {}}],
            }},
        },
    });
    let container = json!({
        ".": {}, "f:name": {}, "f:image": {}, "f:args": {},
        "f:env": {r#"k:{"name":"A"}"#: {".": {}, "f:name": {}, "f:valueFrom": {"f:fieldRef": {}}}},
        "f:ports": {r#"k:{"containerPort":80,"protocol":"TCP"}"#: {".": {}, "f:containerPort": {}}},
    });
    let expected = json!([{
        "manager": "helm", "operation": "Apply", "apiVersion": "apps/v1", "fieldsType": "FieldsV1",
        "fieldsV1": {
            "f:metadata": {"f:labels": {"f:app": {}}},
            "f:spec": {
                "f:replicas": {}, "f:selector": {},
                "f:template": {"f:metadata": {"f:labels": {"f:app": {}}}, "f:spec": {
                    "f:containers": {r#"k:{"name":"web"}"#: container},
                    "f:volumes": {r#"k:{"name":"v"}"#: {".": {}, "f:name": {}, "f:emptyDir": {}}},
                }},
            },
        },
    }]);
    let applied = apply(&DEPLOYMENTS, None, "helm", &manifest);
    assert_eq!(applied["metadata"]["managedFields"], expected);
    assert_eq!(applied["spec"], manifest["spec"]);
}

#[test]
fn manager_removes_only_its_own_fields() {
    let one = apply(&CONFIGMAPS, None, "one", &config(&json!({"a": "1", "both": "x"})));
    let mut live = apply(&CONFIGMAPS, Some(&one), "two", &config(&json!({"b": "2", "both": "x"})));
    live["data"]["edited"] = json!("by hand");
    let now = apply(&CONFIGMAPS, Some(&live), "one", &config(&json!({})));
    assert_eq!(now["data"], json!({"b": "2", "both": "x", "edited": "by hand"}));
    assert_eq!(owned(&now, "two"), json!({"f:data": {"f:b": {}, "f:both": {}}}));
}

#[test]
fn changing_foreign_field_conflicts_unless_forced() {
    let image = |image| pod(&json!({"containers": [{"name": "a", "image": image}]}));
    let live = apply(&PODS, None, "helm", &image("a:1"));
    let conflicts = server_side_apply(&PODS, &image("a:2"), Some(&live), "flux", false).unwrap_err();
    let path = r#".spec.containers[name="a"].image"#.to_owned();
    assert_eq!(conflicts, [ApplyConflict { manager: "helm".to_owned(), api_version: "v1".to_owned(), path }]);

    let forced = server_side_apply(&PODS, &image("a:2"), Some(&live), "flux", true).unwrap();
    assert_eq!(forced["spec"]["containers"][0]["image"], "a:2");
    let left = json!({"f:spec": {"f:containers": {r#"k:{"name":"a"}"#: {".": {}, "f:name": {}}}}});
    assert_eq!(owned(&forced, "helm"), left);
    assert!(
        server_side_apply(&PODS, &image("a:1"), Some(&forced), "helm", false).is_err(),
        "flux must own the field now"
    );
}

#[test]
fn reapply_is_idempotent_and_preserves_time() {
    let spec = json!({"containers": [{"name": "a", "image": "a:1"}, {"name": "b", "image": "b:1"}], "nodeSelector": {"x": "1"}});
    let mut live = apply(&PODS, None, "one", &pod(&spec));
    live["metadata"]["managedFields"][0]["time"] = json!("2027-01-15T08:00:00Z");
    live["spec"]["containers"][0]["imagePullPolicy"] = json!("IfNotPresent");
    assert_eq!(apply(&PODS, Some(&live), "one", &pod(&spec)), live);
    let both = apply(&PODS, Some(&live), "two", &pod(&json!({"containers": [{"name": "c", "image": "c:1"}]})));
    assert_eq!(apply(&PODS, Some(&both), "one", &pod(&spec)), both);
}

#[test]
fn keyed_items_merge_without_reordering_others() {
    let ports =
        |ports| json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "dns"}, "spec": {"ports": ports}});
    let (udp, tcp) = (json!({"port": 53, "protocol": "UDP"}), json!({"port": 53, "name": "tcp"}));
    let live = apply(&SERVICES, None, "one", &ports(json!([udp])));
    let live = apply(&SERVICES, Some(&live), "two", &ports(json!([tcp])));
    assert_eq!(live["spec"]["ports"], json!([udp, tcp]));
    let live = apply(&SERVICES, Some(&live), "one", &ports(json!([{"port": 9153}])));
    assert_eq!(live["spec"]["ports"], json!([tcp, {"port": 9153}]));

    let named = |names: &[&str]| {
        let items: Vec<_> = names.iter().map(|name| json!({"name": name, "image": "i"})).collect();
        pod(&json!({"initContainers": items}))
    };
    let live = apply(&PODS, None, "one", &named(&["a", "b"]));
    let live = apply(&PODS, Some(&live), "two", &named(&["x"]));
    let live = apply(&PODS, Some(&live), "one", &named(&["a", "new", "b"]));
    let names: Vec<_> = live["spec"]["initContainers"].as_array().unwrap().iter().map(|item| &item["name"]).collect();
    assert_eq!(names, ["a", "new", "x", "b"]);
}

#[test]
fn sets_are_unioned_and_selectors_are_atomic() {
    let finalizers = |names: &[&str]| json!({"metadata": {"name": "a", "finalizers": names}});
    let live = apply(&PODS, None, "one", &finalizers(&["a/1", "a/2"]));
    let live = apply(&PODS, Some(&live), "two", &finalizers(&["b/1"]));
    let live = apply(&PODS, Some(&live), "one", &finalizers(&["a/2"]));
    assert_eq!(live["metadata"]["finalizers"], json!(["a/2", "b/1"]));

    let selector = |selector| json!({"metadata": {"name": "a"}, "spec": {"selector": selector}});
    let live = apply(&SERVICES, None, "one", &selector(json!({"app": "old", "tier": "web"})));
    let live = apply(&SERVICES, Some(&live), "one", &selector(json!({"app": "new"})));
    assert_eq!(live["spec"]["selector"], json!({"app": "new"}));
}

#[test]
fn probe_is_pruned_whole_and_map_keeps_foreign_keys() {
    let probe = json!({"httpGet": {"port": 80}});
    let with =
        pod(&json!({"containers": [{"name": "a", "livenessProbe": probe, "resources": {"limits": {"cpu": "1"}}}]}));
    let mut live = apply(&PODS, None, "one", &with);
    live["spec"]["containers"][0]["livenessProbe"]["periodSeconds"] = json!(10);
    live["spec"]["containers"][0]["resources"]["requests"] = json!({"cpu": "500m"});
    let now = apply(&PODS, Some(&live), "one", &pod(&json!({"containers": [{"name": "a"}]})));
    assert_eq!(now["spec"]["containers"], json!([{"name": "a", "resources": {"requests": {"cpu": "500m"}}}]));
}

#[test]
fn kubectl_last_applied_manager_does_not_conflict() {
    const LAST: &str = "kubectl.kubernetes.io/last-applied-configuration";
    let mut live = config(&json!({"a": "1"}));
    live["metadata"]["annotations"] = json!({LAST: "{}"});
    let live = apply(&CONFIGMAPS, Some(&live), "kubectl", &config(&json!({"a": "2"})));
    let note =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c", "annotations": {LAST: "{\"a\":2}"}}});
    let noted = apply(&CONFIGMAPS, Some(&live), "kubectl-last-applied", &note);
    assert_eq!((&noted["data"], &noted["metadata"]["annotations"]), (&json!({"a": "2"}), &json!({LAST: "{\"a\":2}"})));
    assert_eq!(apply(&CONFIGMAPS, Some(&noted), "kubectl", &config(&json!({"a": "2"}))), noted);
}

#[test]
fn secret_string_data_is_owned_as_data() {
    let secret = |texts| json!({"metadata": {"name": "s"}, "stringData": texts});
    let live = apply(&SECRETS, None, "one", &secret(json!({"a": "b", "c": "d"})));
    assert_eq!(live["data"], json!({"a": "Yg==", "c": "ZA=="}));
    assert_eq!(apply(&SECRETS, Some(&live), "one", &secret(json!({"a": "b"})))["data"], json!({"a": "Yg=="}));
}
