//! Ownership of hosts, ports and floating addresses, with a real daemon on loopback.
//!
//! Simulated nodes carry no traffic, so `tests/suites/e2e/claims.rs` tests the routes.

use quorate_tests::{e2e::output::CommandOutput, loopback::LoopbackCluster};
use serde_json::{Value, json};

fn start() -> LoopbackCluster {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    machines.wait_until_ready("n1", "n1");
    machines.wait_for_output("n1", "get ingressclass quorate", |_| true);
    for namespace in ["shop", "lab"] {
        let _ = machines.run_on("n1", &format!("create namespace {namespace}")).expect_success();
    }
    machines
}

fn try_apply(machines: &LoopbackCluster, manifest: &Value) -> CommandOutput {
    machines.run_with_stdin("n1", "apply -f -", &manifest.to_string())
}

/// Applies a manifest and returns the warnings.
fn apply(machines: &LoopbackCluster, manifest: &Value) -> String {
    let output = try_apply(machines, manifest);
    assert_eq!(output.code, Some(0), "{output}");
    output.stderr
}

fn ingress(namespace: &str, host: &str, annotations: &Value) -> Value {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = json!([{"path": format!("/{namespace}"), "pathType": "Prefix", "backend": backend}]);
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"namespace": namespace, "name": "web", "annotations": annotations},
        "spec": {"rules": [{"host": host, "http": {"paths": paths}}]},
    })
}

fn balancer(namespace: &str, port: u16) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"namespace": namespace, "name": "edge"},
        "spec": {"type": "LoadBalancer", "selector": {"app": "edge"}, "ports": [{"port": port}]},
    })
}

fn settings(data: &Value) -> Value {
    let metadata = json!({"namespace": "kube-system", "name": "quorate-network"});
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})
}

/// Waits until both `explain why` and an event give a reason for an object.
fn wait_for_reason(machines: &LoopbackCluster, namespace: &str, object: &str, reason: &str) {
    for command in [format!("explain why {object} -n {namespace}"), format!("get events -n {namespace} -o json")] {
        machines.wait_for_output("n1", &command, |output| output.contains(reason));
    }
}

fn wait_for_address(machines: &LoopbackCluster, namespace: &str, has_address: bool) {
    let command = format!("get service edge -n {namespace}");
    machines.wait_for_output("n1", &command, |table| table.contains("<pending>") != has_address);
}

#[test]
fn edit_of_an_older_ingress_takes_neither_a_host_nor_its_certificate() {
    let machines = start();
    let automatic = json!({"quorate.dev/tls": "cluster-ca"});
    apply(&machines, &ingress("lab", "blog.example", &json!({})));
    apply(&machines, &ingress("shop", "shop.test", &automatic));
    for host in ["shop.test", "*.test"] {
        let refused = try_apply(&machines, &ingress("lab", host, &automatic));
        refused.assert_error(1, &["host shop.test belongs to ingress shop/web", "quorate.dev/shared-with"]);
    }
    machines.wait_for_output("n1", "get ingress web -n shop", |table| table.contains("80, 443"));

    let sharing = json!({"quorate.dev/tls": "cluster-ca", "quorate.dev/shared-with": "lab"});
    apply(&machines, &ingress("shop", "shop.test", &sharing));
    assert!(apply(&machines, &ingress("lab", "shop.test", &automatic)).contains("only namespace shop certifies it"));
    machines.wait_for_output("n1", "get secret web-tls -n shop", |_| true);
    machines.wait_for_output("n1", "explain why ingress/web -n lab", |why| why.contains("cannot issue a certificate"));
    assert_eq!(machines.run_on("n1", "get secret web-tls -n lab").code, Some(1));

    assert!(apply(&machines, &ingress("shop", "shop.test", &automatic)).contains("ingress lab/web is not served"));
    wait_for_reason(&machines, "lab", "ingress/web", "does not share it with namespace lab");
}

#[test]
fn load_balancer_waits_for_the_ingress_ports_until_they_are_handed_over() {
    let machines = start();
    apply(&machines, &ingress("shop", "shop.test", &json!({})));
    let reason = "port 80 is used on all nodes by the built-in Ingress controller";
    assert!(apply(&machines, &balancer("lab", 80)).contains(reason));
    wait_for_reason(&machines, "lab", "service/edge", reason);
    wait_for_address(&machines, "lab", false);

    apply(&machines, &settings(&json!({"ingress-ports-service": "lab/edge"})));
    wait_for_address(&machines, "lab", true);
    wait_for_reason(&machines, "shop", "ingress/web", "port 80 is used on all nodes by service lab/edge");
}

#[test]
fn first_service_keeps_its_port_against_an_older_service_and_a_later_ingress() {
    let machines = start();
    apply(&machines, &balancer("lab", 8080));
    apply(&machines, &balancer("shop", 80));
    let reason = "port 80 is used on all nodes by service shop/edge";
    assert!(apply(&machines, &balancer("lab", 80)).contains(reason));
    wait_for_reason(&machines, "lab", "service/edge", reason);
    assert!(apply(&machines, &ingress("lab", "lab.test", &json!({}))).contains(reason));
    wait_for_address(&machines, "shop", true);
    wait_for_address(&machines, "lab", false);

    let _ = machines.run_on("n1", "delete service edge -n shop").expect_success();
    wait_for_address(&machines, "lab", true);
}

#[test]
fn floating_address_stays_with_its_first_claimant() {
    let machines = start();
    apply(&machines, &settings(&json!({"address-pool": "192.0.2.1-192.0.2.9"})));
    let requesting = |namespace: &str| {
        let mut service = balancer(namespace, 80);
        service["spec"]["loadBalancerIP"] = json!("192.0.2.5");
        service
    };
    apply(&machines, &balancer("lab", 80));
    apply(&machines, &requesting("shop"));
    assert!(apply(&machines, &requesting("lab")).contains("192.0.2.5 is already in use"));
    wait_for_reason(&machines, "lab", "service/edge", "192.0.2.5 is already in use");
    machines.wait_for_output("n1", "get service edge -n shop", |table| table.contains("192.0.2.5"));
}
