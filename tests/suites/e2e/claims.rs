//! The traffic of hosts and ports that several namespaces request, on every host.

use std::process::Command;

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    output::CommandOutput,
    pods,
    wait::{ensure, wait_for},
};
use serde_json::{Value, json};

/// The addresses of [`HOSTS`].
const ADDRESSES: [&str; 3] = ["10.99.0.1", "10.99.0.2", "10.99.0.3"];
const OWNER: &str = "hello from web-";
const TENANT: &str = "hello from lab-";
const NOT_FOUND: &str = "404 Not Found";

/// Returns an Ingress that sends a host to the Service of the same name.
fn ingress(namespace: &str, name: &str, host: &str, path_type: &str) -> Value {
    let backend = json!({"service": {"name": name, "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": path_type, "backend": backend}]);
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"namespace": namespace, "name": name},
        "spec": {"rules": [{"host": host, "http": {"paths": paths}}]},
    })
}

/// Waits until every host gives an answer for `shop.test`.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn wait_for_answer(port: u16, expected: &str) {
    for address in ADDRESSES {
        wait_for(&format!("`{expected}` from {address}:{port}"), WAIT_TIMEOUT, || {
            let mut curl = Command::new("curl");
            curl.args(["-sS", "-m", "10", "--noproxy", "*", "-H", "Host: shop.test"]);
            let output = CommandOutput::capture(curl.arg(format!("http://{address}:{port}/")), b"");
            ensure(output.stdout.contains(expected), output.to_string())
        });
    }
}

#[test]
fn tenant_gets_a_host_or_the_ingress_ports_only_with_permission() {
    let cluster = DevCluster::up();
    cluster.load_images();
    let _ = cluster.run_ok("create namespace lab");
    for (namespace, name) in [("default", "web"), ("lab", "lab")] {
        let manifest = pods::service(name).trim_start().to_owned() + "---" + &pods::deployment(name, 1);
        let _ = cluster.run_with_stdin(&format!("apply -n {namespace} -f -"), &manifest).expect_success();
    }
    wait_for("the owner's pod", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 1, &HOSTS));

    // The tenant's default backend serves unclaimed hosts, but not the unmatched paths of the owner's.
    let mut tenant = ingress("lab", "lab", "blog.test", "Prefix");
    tenant["spec"]["defaultBackend"] = json!({"service": {"name": "lab", "port": {"number": 80}}});
    cluster.apply(&tenant.to_string());
    wait_for_answer(80, TENANT);
    let mut owner = ingress("default", "web", "shop.test", "Prefix");
    let mut without_root = owner.clone();
    without_root["spec"]["rules"][0]["http"]["paths"][0]["path"] = json!("/cart");
    cluster.apply(&without_root.to_string());
    wait_for_answer(80, NOT_FOUND);

    // An exact path takes precedence, so the guest answers for as long as the owner lists it.
    let guest = ingress("lab", "lab", "shop.test", "Exact").to_string();
    cluster.run_with_stdin("apply -f -", &guest).assert_error(1, &["host shop.test belongs to ingress default/web"]);
    owner["metadata"]["annotations"] = json!({"quorate.dev/shared-with": "lab"});
    cluster.apply(&owner.to_string());
    cluster.apply(&guest);
    wait_for_answer(80, TENANT);
    owner["metadata"]["annotations"] = json!({"quorate.dev/shared-with": ""});
    cluster.apply(&owner.to_string());
    wait_for_answer(80, OWNER);

    // Port 8081 is free. Once it answers, every node has processed the Service.
    let ports = [80, 443, 8081].map(|port| json!({"name": format!("p{port}"), "port": port, "targetPort": 8080}));
    let edge = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"namespace": "lab", "name": "edge"},
        "spec": {"type": "LoadBalancer", "selector": {"app": "lab"}, "ports": ports},
    });
    cluster.apply(&edge.to_string());
    wait_for_answer(8081, TENANT);
    wait_for_answer(80, OWNER);

    let metadata = json!({"namespace": "kube-system", "name": "quorate-network"});
    let data = json!({"ingress-ports-service": "lab/edge"});
    cluster.apply(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}).to_string());
    wait_for_answer(80, TENANT);
    let _ = cluster.run_ok("delete configmap quorate-network -n kube-system");
    wait_for_answer(80, OWNER);
}
