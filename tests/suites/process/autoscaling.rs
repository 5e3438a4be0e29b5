//! Autoscalers with metrics adapters and custom resources, on a real daemon on loopback.

use std::{fs, process::Command};

use quorate_tests::{e2e::output::CommandOutput, launch, loopback::LoopbackCluster, stores::process::Process};
use serde_json::{Value, json};

/// A scalable kind whose schema allows at most five replicas.
const WIDGETS: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Widget, plural: widgets, singular: widget}
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size, labelSelectorPath: .spec.selector}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec: {type: object, properties: {size: {type: integer, maximum: 5}, selector: {type: string}}}
          status: {type: object, properties: {size: {type: integer}}}
";

fn apply(cluster: &LoopbackCluster, objects: &[Value]) {
    let documents: Vec<String> = objects.iter().map(|object| format!("---\n{object}\n")).collect();
    cluster.apply("n1", "objects", &documents.concat());
}

/// Runs `autoscaling/adapter.py`, and delegates one version of a metrics API to it.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn start_adapter(cluster: &LoopbackCluster, group: &str, version: &str) -> Process {
    let [port] = launch::free_ports::<1>().unwrap();
    let mut python = Command::new("/usr/bin/python3");
    python.args(["-c", include_str!("autoscaling/adapter.py")]).arg(cluster.directory()).arg(port.to_string());
    let adapter = Process::start(&mut python).unwrap();
    let name = format!("{version}.{group}");
    let service = json!({"namespace": "default", "name": "adapters", "port": port});
    let api = json!({"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": {"name": name},
        "spec": {"group": group, "version": version, "groupPriorityMinimum": 100, "versionPriority": 100,
            "insecureSkipTLSVerify": true, "service": service}});
    apply(cluster, &[api]);
    adapter
}

/// Writes the certificates that the adapters need, and creates their Service.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn prepare_adapters(cluster: &LoopbackCluster) {
    let mut openssl = Command::new("openssl");
    openssl.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=adapter".split(' '));
    openssl.args(["-keyout", "adapter.key", "-out", "adapter.crt"]).current_dir(cluster.directory());
    let _ = CommandOutput::capture(&mut openssl, b"").expect_success();
    let line = "get configmap extension-apiserver-authentication -n kube-system -o json";
    let settings: Value = serde_json::from_str(&cluster.wait_for_output("n1", line, |_| true)).unwrap();
    let authority = settings["data"]["requestheader-client-ca-file"].as_str().unwrap();
    fs::write(cluster.directory().join("front-proxy.crt"), authority).unwrap();
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "adapters"},
        "spec": {"type": "ExternalName", "externalName": "127.0.0.1"}});
    apply(cluster, &[service]);
}

fn deployment(name: &str, replicas: u32) -> Value {
    let pod = json!({"terminationGracePeriodSeconds": 1, "containers": [{"name": "web", "image": "web:1"}]});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}}, "spec": pod}}})
}

fn widget(name: &str, size: u32) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name},
        "spec": {"size": size, "selector": format!("app={name}")}})
}

/// Returns an autoscaler that has the name of its target, and scales down without delay.
fn autoscaler(target: &Value, metric: &Value) -> Value {
    let name = &target["metadata"]["name"];
    json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": name},
        "spec": {"scaleTargetRef": {"apiVersion": target["apiVersion"], "kind": target["kind"], "name": name},
            "maxReplicas": 10, "metrics": [metric], "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}}}})
}

fn queue_metric(per_replica: &str) -> Value {
    json!({"type": "External", "external": {
        "metric": {"name": "queue", "selector": {"matchLabels": {"name": "orders"}}},
        "target": {"type": "AverageValue", "averageValue": per_replica}}})
}

fn wait_for_field(cluster: &LoopbackCluster, object: &str, path: &str, expected: &str) {
    cluster.wait_for_output("n1", &format!("get {object} -o jsonpath={{{path}}}"), |found| found.contains(expected));
}

/// Returns the revision of the first event of an object that has a reason.
fn event_revision(cluster: &LoopbackCluster, object: &str, reason: &str) -> u64 {
    let line = format!("get events --field-selector involvedObject.name={object},reason={reason} -o json");
    let events = cluster.wait_for_output("n1", &line, |events| events.contains(reason));
    let events: Value = serde_json::from_str(&events).unwrap();
    let items = events["items"].as_array().unwrap().iter();
    items.map(|event| event["metadata"]["resourceVersion"].as_str().unwrap().parse::<u64>().unwrap()).min().unwrap()
}

#[test]
fn autoscalers_follow_an_external_metric_while_another_adapter_hangs() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    let queue = cluster.directory().join("queue");
    fs::write(&queue, "40").unwrap();
    prepare_adapters(&cluster);
    let _working = start_adapter(&cluster, "external.metrics.k8s.io", "v1beta1");
    let _hanging = start_adapter(&cluster, "custom.metrics.k8s.io", "v1beta2");
    cluster.apply("n1", "widgets", WIDGETS);

    let requests = json!({"type": "Pods", "pods": {
        "metric": {"name": "requests"}, "target": {"type": "AverageValue", "averageValue": "1"}}});
    let cases = [
        (deployment("blocked", 2), requests),
        (deployment("web", 1), queue_metric("10")),
        (widget("workers", 1), queue_metric("10")),
        (widget("capped", 4), queue_metric("5")),
    ];
    apply(&cluster, &cases.each_ref().map(|(target, _)| target.clone()));
    apply(&cluster, &cases.each_ref().map(|(target, metric)| autoscaler(target, metric)));

    wait_for_field(&cluster, "deployment/web", ".spec.replicas", "4");
    wait_for_field(&cluster, "widget/workers", ".spec.size", "4");
    wait_for_field(&cluster, "hpa/capped", ".status.conditions[*].reason", "FailedUpdateScale");
    wait_for_field(&cluster, "widget/capped", ".spec.size", "4");

    fs::write(&queue, "15").unwrap();
    wait_for_field(&cluster, "deployment/web", ".spec.replicas", "2");
    wait_for_field(&cluster, "widget/workers", ".spec.size", "2");
    cluster.wait_for_output("n1", "get hpa web", |table| table.contains("/10 (avg)") && !table.contains("<unknown>"));

    wait_for_field(&cluster, "hpa/blocked", ".status.conditions[*].message", "did not answer within 10 s");
    wait_for_field(&cluster, "deployment/blocked", ".spec.replicas", "2");
    let timed_out = event_revision(&cluster, "blocked", "FailedGetPodsMetric");
    for name in ["web", "workers"] {
        let scaled = event_revision(&cluster, name, "SuccessfulRescale");
        assert!(scaled < timed_out, "{name} waited for the adapter that hangs");
    }
}
