//! Output tests for `quorate describe`.

use quorate_args::Selectors;
use quorate_client::testing::{MockTransport, objects, run as run_in};
use quorate_proto::rpc::{Request, Response};
use serde_json::{Value, json};

use super::*;
use crate::tests::run_command;

async fn run_describe(what: &[&str], object: Value, events: &[Value]) -> String {
    let transport = MockTransport::new([Ok(vec![objects(&[object])]), Ok(vec![objects(events), Response::End])]);
    let selectors = Selectors { all_namespaces: false, selector: String::new(), field_selector: String::new() };
    let arguments = Describe { what: what.iter().map(|word| (*word).to_owned()).collect(), selectors };
    run_in(&transport, async |session| run(session, arguments).await).await
}

fn event(kind: &str, name: &str, reason: &str, message: &str, last: &str, count: i64) -> Value {
    json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": format!("{name}.{reason}"), "namespace": "default"},
        "type": "Normal", "reason": reason, "message": message, "count": count, "source": {"component": "agent"},
        "firstTimestamp": "2027-01-01T11:50:00Z", "lastTimestamp": last,
        "involvedObject": {"kind": kind, "name": name, "namespace": "default"}})
}

#[tokio::test(start_paused = true)]
async fn pod_matches_kubectl_layout() {
    let pod = json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "web-1", "namespace": "default", "uid": "u1", "labels": {"app": "web", "tier": "front"},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web-5f2c", "uid": "r", "controller": true}]},
        "spec": {"nodeName": "n2", "serviceAccountName": "shop", "containers": [
            {"name": "app", "image": "shop/hello:1", "command": ["httpd", "-f"], "ports": [{"containerPort": 8080}],
             "resources": {"requests": {"cpu": "50m", "memory": "16Mi"}},
             "readinessProbe": {"httpGet": {"path": "/", "port": 8080}, "periodSeconds": 2},
             "envFrom": [{"configMapRef": {"name": "settings"}}, {"prefix": "KEY_", "secretRef": {"name": "key", "optional": true}}],
             "env": [{"name": "COLOUR", "value": "red"}, {"name": "MOTTO", "valueFrom": {"configMapKeyRef": {"name": "shop", "key": "motto"}}}],
             "volumeMounts": [{"name": "config", "mountPath": "/etc/shop", "readOnly": true}]}],
            "volumes": [{"name": "config", "configMap": {"name": "shop"}}],
            "tolerations": [{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 6}]},
        "status": {"phase": "Running", "podIP": "10.214.2.7", "hostIP": "10.99.0.2", "startTime": "2027-01-01T11:55:00Z",
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": "2027-01-01T11:55:04Z"}],
            "containerStatuses": [{"name": "app", "ready": true, "restartCount": 1, "image": "shop/hello:1", "imageID": "sha256:1",
                "containerID": "docker://abc", "state": {"running": {"startedAt": "2027-01-01T11:55:03Z"}},
                "lastState": {"terminated": {"exitCode": 137, "reason": "OOMKilled", "signal": 9}}}]}});
    let events = [
        event("Pod", "web-1", "Started", "Started container app", "2027-01-01T11:55:03Z", 2),
        event("Pod", "web-1", "Pulled", "Container image was there", "2027-01-01T11:55:01Z", 1),
        event("Pod", "web-2", "Started", "of another pod", "2027-01-01T11:55:01Z", 1),
    ];
    insta::assert_snapshot!(run_describe(&["pod", "web-1"], pod, &events).await);
}

#[tokio::test(start_paused = true)]
async fn empty_result_names_namespace_only_for_namespaced_kinds() {
    let none = |line: &'static str| run_command(line, "", vec![Ok(vec![Response::End])]);
    let output = none("quorate describe pv").await;
    assert_eq!(output, "$ quorate describe pv\n[stderr] No resources found\n");
    let output = none("quorate describe pods").await;
    assert_eq!(output, "$ quorate describe pods\n[stderr] No resources found in default namespace.\n");
}

#[tokio::test(start_paused = true)]
async fn termination_message_escapes_control_characters() {
    let ended = json!({"terminated": {"exitCode": 1, "message": "\u{1b}[2J\u{1b}[Hall is well\nor not"}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web-1", "namespace": "default"},
        "spec": {"containers": [{"name": "app"}]}, "status": {"containerStatuses": [{"name": "app", "state": ended}]}});
    let output = run_describe(&["pod", "web-1"], pod, &[]).await;
    assert!(output.contains("\\u001b[2J\\u001b[Hall is well\n") && output.contains(" or not\n"), "{output}");
    assert!(!output.contains('\u{1b}'), "{output}");
}

#[tokio::test(start_paused = true)]
async fn node_shows_conditions_pods_and_allocated_resources() {
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "uid": "u1"},
        "spec": {"unschedulable": true},
        "status": {"allocatable": {"cpu": "2", "memory": "1Gi", "nvidia.com/gpu": "4", "pods": "110"},
            "images": [{"names": ["docker.io/library/web:1"], "sizeBytes": 100}],
            "conditions": [{"type": "Ready", "status": "Unknown", "reason": "NodeStatusUnknown", "message": "no heartbeat for 7s",
                "lastTransitionTime": "2027-01-01T11:59:00Z"}]}});
    let pod = |name: &str, node: &str, phase: &str, requests: Value| {
        json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name, "namespace": "shop", "creationTimestamp": "2027-01-01T11:55:00Z"},
            "spec": {"nodeName": node, "initContainers": [
                    {"name": "setup", "resources": {"requests": {"cpu": "100m"}}},
                    {"name": "proxy", "restartPolicy": "Always", "resources": {"requests": {"cpu": "10m"}}}],
                "containers": [{"name": "app", "resources": {"requests": requests, "limits": {"memory": "128Mi"}}}]},
            "status": {"phase": phase}})
    };
    let pods = [
        pod("web-2", "n1", "Running", json!({"cpu": "250m", "memory": "64Mi", "nvidia.com/gpu": "1"})),
        pod("web-1", "n1", "Pending", json!({})),
        pod("done", "n1", "Succeeded", json!({"cpu": "2"})),
        pod("elsewhere", "n2", "Running", json!({"cpu": "2"})),
    ];
    let transport = MockTransport::new([
        Ok(vec![objects(&[node])]),
        Ok(vec![objects(&[]), Response::End]),
        Ok(vec![objects(&pods), Response::End]),
    ]);
    let selectors = Selectors { all_namespaces: false, selector: String::new(), field_selector: String::new() };
    let arguments = Describe { what: vec!["node/n1".to_owned()], selectors };
    insta::assert_snapshot!(run_in(&transport, async |session| run(session, arguments).await).await);
    let Some(Request::List(selection)) = transport.requests().pop() else { panic!("expected a pod list request") };
    assert_eq!((selection.fields.as_str(), selection.namespace), ("spec.nodeName=n1", None));
}

#[tokio::test(start_paused = true)]
async fn generic_layout_shows_every_set_field() {
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "web", "namespace": "default", "creationTimestamp": "2027-01-01T11:00:00Z", "finalizers": ["example.com/a"]},
        "spec": {"replicas": 3, "minReadySeconds": 5, "selector": {"matchLabels": {"app": "web"}},
            "template": {"spec": {"containers": [{"name": "app", "image": "x", "args": ["a", "b"]}]}}},
        "status": {"replicas": 3, "conditions": [
            {"type": "Available", "status": "False", "reason": "MinimumReplicasUnavailable", "message": "2 of 3 are available",
             "lastTransitionTime": "2027-01-01T11:59:00Z"}]}});
    insta::assert_snapshot!(run_describe(&["deploy/web"], deployment, &[]).await);
}

#[tokio::test(start_paused = true)]
async fn secret_shows_only_value_sizes() {
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key", "namespace": "default"},
        "type": "Opaque", "data": {"password": "aHVudGVyMg=="}});
    let printed = run_describe(&["secret", "key"], secret, &[]).await;
    assert!(!printed.contains("aHVudGVyMg"));
    insta::assert_snapshot!(printed);
}

#[tokio::test(start_paused = true)]
async fn claim_shows_conditions_and_consuming_pods() {
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data-db-0", "namespace": "default", "finalizers": ["kubernetes.io/pvc-protection"]},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "storageClassName": "local"},
        "status": {"phase": "Pending", "conditions": [{"type": "Bound", "status": "False", "reason": "WaitForPodScheduled",
            "message": "waiting for pod db-0 to be scheduled", "lastTransitionTime": "2027-01-01T11:59:00Z"}]}});
    let pod = |name: &str, claim: &str| {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "default"},
            "spec": {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]}})
    };
    let transport = MockTransport::new([
        Ok(vec![objects(&[claim])]),
        Ok(vec![objects(&[]), Response::End]),
        Ok(vec![objects(&[pod("db-0", "data-db-0"), pod("db-1", "data-db-1")]), Response::End]),
    ]);
    let selectors = Selectors { all_namespaces: false, selector: String::new(), field_selector: String::new() };
    let arguments = Describe { what: vec!["pvc/data-db-0".to_owned()], selectors };
    insta::assert_snapshot!(run_in(&transport, async |session| run(session, arguments).await).await);
}
