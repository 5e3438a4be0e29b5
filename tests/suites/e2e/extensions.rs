//! Tests of a webhook, an aggregated API and the proxy subresource, served by a pod behind a Service.

use std::{fs, process::Command};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    wait::{ensure, wait_for},
};
use serde_json::{Value, json};

/// Runs `extensions/server.py` on n2 with the host's Python, and registers it.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn install_server(cluster: &DevCluster) {
    let shell = |line: &str| {
        CommandOutput::capture(Command::new("sh").args(["-c", line]).current_dir(cluster.directory()), b"")
            .expect_success()
    };
    let _ = shell(
        "openssl req -x509 -nodes -newkey rsa:2048 -subj /CN=hook -addext subjectAltName=DNS:hook.kube-system.svc \
         -keyout key.pem -out cert.pem",
    );
    let (bundle, python) = (shell("base64 -w0 cert.pem"), fs::canonicalize("/usr/bin/python3").unwrap());
    let files = json!({"cert.pem": shell("cat cert.pem"), "key.pem": shell("cat key.pem"), "server.py": include_str!("extensions/server.py")});
    let libraries =
        ["/lib", "/lib64", "/usr/lib"].into_iter().filter_map(|path| Some((path, fs::canonicalize(path).ok()?)));
    let (mut mounts, mut volumes) = (String::new(), String::new());
    for (index, (target, source)) in libraries.chain([("/usr/bin/python3", python)]).enumerate() {
        mounts += &format!("{{name: host-{index}, mountPath: {target}, readOnly: true}}, ");
        volumes += &format!("{{name: host-{index}, hostPath: {{path: {}}}}}, ", source.display());
    }
    cluster.apply(&format!(
        "
apiVersion: v1
kind: ConfigMap
metadata: {{name: hook, namespace: kube-system}}
data: {files}
---
apiVersion: v1
kind: Pod
metadata: {{name: hook, namespace: kube-system, labels: {{app: hook}}}}
spec:
  nodeSelector: {{kubernetes.io/hostname: n2}}
  terminationGracePeriodSeconds: 1
  containers:
  - name: hook
    image: shop/hello:1
    command: [/usr/bin/python3, /app/server.py]
    readinessProbe: {{httpGet: {{port: 8443, scheme: HTTPS}}, periodSeconds: 1}}
    volumeMounts: [{mounts}{{name: app, mountPath: /app}}, {{name: authentication, mountPath: /authentication}}]
  volumes:
    [{volumes}{{name: app, configMap: {{name: hook}}}},
     {{name: authentication, configMap: {{name: extension-apiserver-authentication}}}}]
---
apiVersion: v1
kind: Service
metadata: {{name: hook, namespace: kube-system}}
spec: {{selector: {{app: hook}}, ports: [{{port: 443, targetPort: 8443}}]}}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {{name: v1.example.com}}
spec:
  {{group: example.com, version: v1, groupPriorityMinimum: 100, versionPriority: 1, caBundle: {bundle},
   service: {{namespace: kube-system, name: hook}}}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {{name: hook}}
webhooks:
- name: hook.example.com
  clientConfig: {{caBundle: {bundle}, service: {{namespace: kube-system, name: hook}}}}
  rules: [{{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [pods]}}]
  namespaceSelector: {{matchLabels: {{kubernetes.io/metadata.name: default}}}}
  sideEffects: None
  admissionReviewVersions: [v1]
"
    ));
    let _ = cluster.run_ok("wait -n kube-system pod/hook --for=condition=Ready --timeout=120s");
}

fn deploy(cluster: &DevCluster, name: &str, label: &str) {
    let labels = json!({"app": name, label: "true"});
    let spec = json!({"terminationGracePeriodSeconds": 1, "containers": [{"name": "web", "image": "shop/hello:1"}]});
    let spec = json!({"replicas": 2, "selector": {"matchLabels": {"app": name}}, "template": {"metadata": {"labels": labels}, "spec": spec}});
    cluster.apply(
        &json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}).to_string(),
    );
}

fn wait_for_output(cluster: &DevCluster, command: &str, holds: impl Fn(&str) -> bool) {
    wait_for(command, WAIT_TIMEOUT, || {
        let output = cluster.run(command);
        ensure(holds(&output.stdout), output.to_string())
    });
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn docker_pod_serves_a_webhook_and_an_aggregated_api() {
    let cluster = DevCluster::up();
    cluster.load_images();
    install_server(&cluster);
    deploy(&cluster, "web", "allowed");
    deploy(&cluster, "bad", "forbidden");
    wait_for_output(&cluster, "get pods -l reviewed=yes,app=web -o name", |pods| pods.lines().count() == 2);
    wait_for_output(&cluster, "get events", |events| events.contains("the label is forbidden"));
    assert_eq!(cluster.run_ok("get pods -l app=bad -o name"), "");

    let config = cluster.directory().join("kubeconfig");
    fs::write(&config, cluster.run_ok("kubeconfig")).unwrap();
    let get = |path: &str| -> Value {
        let mut command = Command::new("kubectl");
        command.arg("--kubeconfig").arg(&config).args(["get", "--raw", path]);
        serde_json::from_str(&CommandOutput::capture(&mut command, b"").expect_success()).unwrap()
    };
    let _ = cluster.run_ok("wait apiservice/v1.example.com --for=condition=Available --timeout=60s");
    assert!(get("/apis")["groups"].as_array().unwrap().iter().any(|group| group["name"] == "example.com"));
    let seen = get("/apis/example.com/v1/things/a");
    assert_eq!(
        (&seen["client"][0][0][1], &seen["groups"][0]),
        (&json!("quorate:front-proxy"), &json!("system:masters"))
    );
    for target in ["pods/https:hook:8443", "services/https:hook:443"] {
        let seen = get(&format!("/api/v1/namespaces/kube-system/{target}/proxy/a?b=c"));
        assert_eq!([&seen["path"], &seen["client"], &seen["groups"]], [&json!("/a?b=c"), &Value::Null, &Value::Null]);
    }

    // Without its pod, the webhook blocks only the pods that it selects, and only until it is deleted.
    let _ = cluster.run_ok("delete -n kube-system pod hook");
    let _ = cluster.run_ok("scale deployment/web --replicas 3");
    wait_for_output(&cluster, "get events", |events| events.contains("failed calling webhook"));
    let _ = cluster.run_ok("delete mutatingwebhookconfiguration hook");
    wait_for_output(&cluster, "get pods -o name", |pods| pods.lines().count() == 5);
}
