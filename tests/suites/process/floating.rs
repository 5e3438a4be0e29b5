//! The assignment of floating addresses, with a real daemon on loopback.
//!
//! Simulated nodes announce nothing, so `tests/suites/e2e/floating.rs` tests the LAN.

use quorate_tests::loopback::LoopbackCluster;
use serde_json::{Value, json};

/// Applies a manifest and returns the warnings.
fn apply(machines: &LoopbackCluster, manifest: &Value) -> String {
    let output = machines.run_with_stdin("n1", "apply -f -", &manifest.to_string());
    assert_eq!(output.code, Some(0), "{output}");
    output.stderr
}

fn balancer(namespace: &str, name: &str, protocol: &str, port: u16, annotations: &Value) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"namespace": namespace, "name": name, "annotations": annotations},
        "spec": {"type": "LoadBalancer", "selector": {"app": "dns"}, "ports": [{"port": port, "protocol": protocol}]},
    })
}

#[test]
fn services_share_an_address_by_metallb_annotations() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    machines.wait_until_ready("n1", "n1");
    for namespace in ["shop", "lab"] {
        let _ = machines.run_on("n1", &format!("create namespace {namespace}")).expect_success();
    }
    let metadata = json!({"namespace": "kube-system", "name": "quorate-network"});
    let data = json!({"address-pool": "192.0.2.1-192.0.2.9"});
    apply(&machines, &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}));
    let wait_for_address = |namespace: &str, name: &str| {
        let command = format!("get service {name} -n {namespace}");
        machines.wait_for_output("n1", &command, |table| table.contains("192.0.2.5"));
    };

    let mut current = json!({"metallb.io/loadBalancerIPs": "192.0.2.5", "metallb.io/allow-shared-ip": "dns"});
    let older =
        json!({"metallb.universe.tf/loadBalancerIPs": "192.0.2.5", "metallb.universe.tf/allow-shared-ip": "dns"});
    apply(&machines, &balancer("shop", "tcp", "TCP", 53, &current));
    apply(&machines, &balancer("shop", "udp", "UDP", 53, &older));
    wait_for_address("shop", "tcp");
    wait_for_address("shop", "udp");

    let reason = "must list this namespace";
    assert!(apply(&machines, &balancer("lab", "web", "TCP", 80, &older)).contains(reason));
    for command in ["explain why service/web -n lab", "get events -n lab -o json"] {
        machines.wait_for_output("n1", command, |output| output.contains(reason));
    }
    current["quorate.dev/shared-with"] = json!("lab");
    current["metallb.io/address-pool"] = json!("public");
    let warnings = apply(&machines, &balancer("shop", "tcp", "TCP", 53, &current));
    assert!(warnings.contains("`metallb.io/address-pool` has no effect"), "{warnings}");
    wait_for_address("lab", "web");
}
