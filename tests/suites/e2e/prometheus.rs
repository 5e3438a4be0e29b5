//! Prometheus runs in a pod with the example configuration, and discovers and scrapes the cluster.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    output::CommandOutput,
    pods,
    wait::{ensure, wait_for},
};
use serde_json::{Value, json};

/// The directory into which `tools/unpack-debian-13` unpacks the programs.
const PROGRAMS: &str = "/usr/local/lib/quorate-tests/prometheus";

/// A busy pod that exports one metric.
const EXPORTER: &str = "
apiVersion: v1
kind: Pod
metadata: {name: exporter}
spec:
  terminationGracePeriodSeconds: 1
  nodeSelector: {kubernetes.io/hostname: n3}
  containers:
    - name: app
      image: shop/hello:1
      command: [sh, -c, 'echo orders_total 42 >/tmp/metrics; httpd -p 9100 -h /tmp; while :; do :; done']
      ports: [{name: metrics, containerPort: 9100}]
      resources: {limits: {cpu: 50m, memory: 32Mi}}
";

/// Returns the example's objects, and a pod on n2 that runs the host's Prometheus.
fn manifest(example: &Path) -> String {
    let read = |name| (name, fs::read_to_string(example.join(name)).unwrap().replace("interval: 30s", "interval: 2s"));
    let data = BTreeMap::from(["prometheus.yml", "alerts.yml"].map(read));
    let config = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "prometheus"}, "data": data});
    let mut mounts = vec![json!({"name": "config", "mountPath": "/config"})];
    let mut volumes = vec![json!({"name": "config", "configMap": {"name": "prometheus"}})];
    for (name, path) in [("usr", "/usr"), ("lib", "/lib"), ("lib64", "/lib64")] {
        let Ok(source) = fs::canonicalize(path) else { continue };
        mounts.push(json!({"name": name, "mountPath": path, "readOnly": true}));
        volumes.push(json!({"name": name, "hostPath": {"path": source}}));
    }
    let program = format!("{PROGRAMS}/prometheus");
    let command = [&program, "--config.file=/config/prometheus.yml", "--storage.tsdb.path=/tmp/data"];
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "prometheus", "labels": {"app": "prometheus"}},
        "spec": {
            "serviceAccountName": "prometheus", "terminationGracePeriodSeconds": 1, "volumes": volumes,
            "nodeSelector": {"kubernetes.io/hostname": "n2"},
            "containers": [{"name": "server", "image": "shop/hello:1", "command": command, "volumeMounts": mounts}],
        },
    });
    format!("{}\n---\n{config}\n---\n{pod}\n---{EXPORTER}", read("rbac.yaml").1)
}

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn promtool(arguments: &[&str], input: &str) {
    let _ = CommandOutput::capture(Command::new(format!("{PROGRAMS}/promtool")).args(arguments), input.as_bytes())
        .expect_success();
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn prometheus_discovers_and_scrapes_nodes_and_pods() {
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/monitoring");
    promtool(&["check", "rules", example.join("alerts.yml").to_str().unwrap()], "");
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(&manifest(&example));
    wait_for("Prometheus to start", WAIT_TIMEOUT, || pods::ready(&cluster, "prometheus", 1, &HOSTS));
    let kubeconfig = cluster.directory().join("kubeconfig");
    fs::write(&kubeconfig, cluster.run_ok("kubeconfig")).unwrap();
    let get = |path: &str| {
        let mut kubectl = Command::new("kubectl");
        let output =
            CommandOutput::capture(kubectl.arg("--kubeconfig").arg(&kubeconfig).args(["get", "--raw", path]), b"");
        if output.code == Some(0) { Ok(output.stdout) } else { Err(output.to_string()) }
    };
    let get_json = |path: &str| serde_json::from_str::<Value>(&get(path)?).map_err(|error| error.to_string());

    for query in [
        r#"count(up{job=~"quorate|cadvisor"} == 1) == 6"#,
        r#"orders_total{pod="exporter"} == 42"#,
        "sum(etcd_server_is_leader) == 1",
        "min(etcd_disk_wal_fsync_duration_seconds_count) > 0 and min(etcd_mvcc_db_total_size_in_bytes) > 0",
        r#"apiserver_request_total{instance="n2", verb="LIST", resource="nodes", code="200"}"#,
        r#"apiserver_request_sli_duration_seconds_bucket{verb="LIST", scope="cluster", le=~"30(.0)?"} > 0"#,
        r#"kubelet_running_pods{instance="n3"} > 0 and kubelet_pod_start_duration_seconds_count > 0"#,
        r#"container_fs_writes_total{pod="exporter"}"#,
        r#"apiserver_longrunning_requests{instance="n2", verb="WATCH"} > 0"#,
        r#"count(quorate_task_last_success_timestamp_seconds{task="service_sync"}) == 3"#,
        "sum(quorate_scheduler_transactions_total) > 0",
        r#"quorate_tunnel_transmit_bytes_total{instance="n3"} > 0"#,
        r#"rate(container_cpu_usage_seconds_total{instance="n3", pod="exporter"}[10s]) > 0.02 < 0.08"#,
        r#"container_cpu_cfs_throttled_periods_total{pod="exporter", container="app"} > 0"#,
        r#"container_memory_working_set_bytes{pod="exporter"} / container_spec_memory_limit_bytes > 0 < 1"#,
        r#"container_network_transmit_bytes_total{pod="exporter"} > 0"#,
    ] {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        wait_for(query, WAIT_TIMEOUT, || {
            let answer = get_json(&format!(
                "/api/v1/namespaces/default/pods/prometheus:9090/proxy/api/v1/query?query={encoded}"
            ))?;
            ensure(answer["data"]["result"][0].is_object(), answer.to_string())
        });
    }

    // Whichever node kubectl contacts, it forwards one of these requests.
    for node in ["n2", "n3"] {
        for (path, metric) in
            [("", "process_open_fds"), ("/cadvisor", "container_memory_rss"), ("/resource", "pod_cpu")]
        {
            let text = get(&format!("/api/v1/nodes/{node}/proxy/metrics{path}")).unwrap();
            assert!(text.contains(metric), "{text}");
            promtool(&["check", "metrics"], &text);
        }
    }
    for subject in ["nodes/n3", "namespaces/default/pods/exporter"] {
        wait_for("a point in the usage history", WAIT_TIMEOUT, || {
            let history = get_json(&format!("/apis/metrics.k8s.io/v1beta1/{subject}?history=true"))?;
            let is_busy = |point: &Value| point["cpu"].as_f64() > Some(10.0) && point["memory"].as_f64() > Some(0.0);
            ensure(history["points"].as_array().is_some_and(|points| points.iter().any(is_busy)), history.to_string())
        });
    }
    let summary = get_json("/api/v1/nodes/n3/proxy/stats/summary").unwrap();
    let pod = &summary["pods"][0];
    assert_eq!((&summary["node"]["nodeName"], &pod["podRef"]["name"]), (&json!("n3"), &json!("exporter")));
    assert!(pod["containers"][0]["cpu"]["usageNanoCores"].as_u64() > Some(0), "{summary}");
}
