//! Tests of the addresses that a tenant may name, and of other Ingress controllers' access control.

use quorate_tests::{e2e::output::CommandOutput, loopback::LoopbackCluster};
use serde_json::{Value, json};

use crate::users::add_user;

const MIDDLEWARES: &str = "traefik.ingress.kubernetes.io/router.middlewares";

/// Starts one node with the namespaces `shop` and `lab`.
fn start() -> LoopbackCluster {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.wait_for_output("n1", "get ingressclass quorate", |_| true);
    cluster.wait_for_output("n1", "get clusterrole edit -o yaml", |role| {
        role.contains("services/proxy") && role.contains("services/status")
    });
    for namespace in ["shop", "lab"] {
        let _ = cluster.run_on("n1", &format!("create namespace {namespace}")).expect_success();
    }
    cluster
}

fn apply(cluster: &LoopbackCluster, manifest: &Value) -> CommandOutput {
    cluster.run_with_stdin("n1", "apply -f -", &manifest.to_string())
}

#[track_caller]
fn assert_accepted(output: &CommandOutput) {
    assert_eq!(output.code, Some(0), "{output}");
}

#[track_caller]
fn assert_refused(output: &CommandOutput, words: &str) {
    assert!(output.code == Some(1) && output.stderr.contains(words), "expected `{words}`\n{output}");
}

fn service(namespace: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"namespace": namespace, "name": name}, "spec": spec})
}

/// Returns an Ingress in `lab` for the Service of the same name.
fn ingress(name: &str, class: &str, annotations: &Value) -> Value {
    let backend = json!({"service": {"name": name, "port": {"number": 80}}});
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"namespace": "lab", "name": name, "annotations": annotations},
        "spec": {"ingressClassName": class, "defaultBackend": backend},
    })
}

/// The addresses of the pod and the Service `shop/web`.
struct Shop {
    pod_ip: String,
    cluster_ip: String,
}

fn start_shop(cluster: &LoopbackCluster) -> Shop {
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "shop", "name": "web"},
        "spec": {"containers": [{"name": "web", "image": "web:1"}]},
    });
    cluster.apply("n1", "pod", &pod.to_string());
    assert_accepted(&apply(cluster, &service("shop", "web", &json!({"ports": [{"port": 80}]}))));
    let read = |line: &str| cluster.wait_for_output("n1", line, |address| address.contains('.')).trim().to_owned();
    Shop {
        pod_ip: read("get pod web -n shop -o jsonpath={.status.podIP}"),
        cluster_ip: read("get service web -n shop -o jsonpath={.spec.clusterIP}"),
    }
}

#[test]
fn external_ip_needs_a_permission_and_must_be_free() {
    let cluster = start();
    let shop = start_shop(&cluster);
    let tenant = add_user(&cluster, "ada", "--role edit -n lab");
    let external = |namespace: &str, address: &str| {
        service(namespace, "edge", &json!({"externalIPs": [address], "ports": [{"port": 80}]}))
    };
    let as_tenant = |address: &str| {
        CommandOutput::capture(&mut tenant("n1", "apply -f -"), external("lab", address).to_string().as_bytes())
    };
    assert_refused(&as_tenant("198.51.100.7"), "externalips");

    let api_version = "rbac.authorization.k8s.io/v1";
    let metadata = json!({"namespace": "lab", "name": "edge"});
    let rule = json!({"verbs": ["use"], "apiGroups": ["quorate.dev"], "resources": ["externalips"]});
    let role = json!({"apiVersion": api_version, "kind": "Role", "metadata": metadata, "rules": [rule]});
    let binding = json!({
        "apiVersion": api_version, "kind": "RoleBinding", "metadata": metadata,
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "edge"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "ada"}],
    });
    let settings = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "kube-system", "name": "quorate-network"},
        "data": {"address-pool": "192.0.2.200-192.0.2.209", "cluster-address": "192.0.2.199"},
    });
    for manifest in [role, binding, settings, external("shop", "198.51.100.2")] {
        assert_accepted(&apply(&cluster, &manifest));
    }
    for (address, because) in [
        (shop.pod_ip.as_str(), "pod range"),
        (shop.cluster_ip.as_str(), "service range"),
        ("192.0.2.200", "floating addresses"),
        ("192.0.2.199", "the Ingress controller uses its port 80"),
        ("198.51.100.2", "the namespace `shop` uses its port 80"),
    ] {
        assert_refused(&as_tenant(address), because);
    }
    assert_accepted(&as_tenant("198.51.100.7"));
}

#[test]
fn backend_in_another_namespace_needs_its_consent() {
    let cluster = start();
    let shop = start_shop(&cluster);
    let alias = |name: &str| service("lab", "site", &json!({"type": "ExternalName", "externalName": name}));
    assert_accepted(&apply(&cluster, &alias("web.shop.svc.cluster.local")));
    let site = ingress("site", "quorate", &json!({}));
    assert_refused(&apply(&cluster, &site), "quorate.dev/allow-backends-from=lab");

    assert_accepted(&apply(&cluster, &alias("nas.example")));
    assert_accepted(&apply(&cluster, &site));
    for name in ["web.shop.svc.cluster.local", shop.pod_ip.as_str(), shop.cluster_ip.as_str()] {
        assert_refused(&apply(&cluster, &alias(name)), "namespace `shop`");
    }

    let consent = |value: Value| {
        let patch = json!({"metadata": {"annotations": {"quorate.dev/allow-backends-from": value}}});
        assert_accepted(&cluster.run_on("n1", &format!("patch service web -n shop --type merge -p {patch}")));
    };
    consent(json!("lab"));
    assert_accepted(&apply(&cluster, &alias("web.shop.svc.cluster.local")));
    consent(Value::Null);
    cluster.wait_for_output("n1", "get events -n lab -o yaml", |events| events.contains("RequestsDenied"));
}

#[test]
fn endpoints_and_host_ports_cannot_name_a_pod_of_another_namespace() {
    let cluster = start();
    let shop = start_shop(&cluster);
    let metadata = json!({"namespace": "lab", "name": "site"});
    let slice = |address: &str| {
        json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata,
            "addressType": "IPv4", "endpoints": [{"addresses": [address]}], "ports": [{"port": 80}],
        })
    };
    let endpoints = |address: &str| {
        let subset = json!({"addresses": [{"ip": address}], "ports": [{"port": 80}]});
        json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": metadata, "subsets": [subset]})
    };
    for manifest in [slice(&shop.pod_ip), endpoints(&shop.pod_ip)] {
        assert_refused(&apply(&cluster, &manifest), "a pod of the namespace `shop`");
    }

    let ports = json!([{"containerPort": 80, "hostPort": 80, "hostIP": shop.pod_ip}]);
    let spec = json!({"containers": [{"name": "web", "image": "web:1", "ports": ports}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
    assert_refused(&apply(&cluster, &pod), "pod range");

    // The default roles cannot write either kind.
    let tenant = add_user(&cluster, "ada", "--role admin -n lab");
    for manifest in [slice("198.51.100.7"), endpoints("198.51.100.7")] {
        let output = CommandOutput::capture(&mut tenant("n1", "apply -f -"), manifest.to_string().as_bytes());
        assert_refused(&output, "is forbidden");
        assert_accepted(&apply(&cluster, &manifest));
    }
}

#[test]
fn access_control_of_other_controllers_is_refused_and_the_rest_is_warned_about() {
    let cluster = start();
    let check = |manifest: &Value| {
        let path = cluster.directory().join("ingress.yaml");
        std::fs::write(&path, manifest.to_string()).unwrap();
        cluster.run(&["check", "-f", path.to_str().unwrap()])
    };
    for (key, equivalent) in [
        (MIDDLEWARES, "auth-type"),
        ("ingress.kubernetes.io/auth-type", "auth-type"),
        ("haproxy.org/allow-list", "allowlist-source-range"),
        ("nginx.ingress.kubernetes.io/server-snippet", "auth-type"),
    ] {
        let annotations = json!({key: "staff"});
        let protected = ingress("site", "quorate", &annotations);
        assert_refused(&apply(&cluster, &protected), &format!("nginx.ingress.kubernetes.io/{equivalent}"));
        assert_eq!(check(&protected).code, Some(1), "{key}");
        assert_accepted(&apply(&cluster, &ingress("other", "traefik", &annotations)));
    }

    let harmless = ingress("site", "quorate", &json!({"traefik.ingress.kubernetes.io/router.entrypoints": "web"}));
    for output in [apply(&cluster, &harmless), check(&harmless)] {
        assert_accepted(&output);
        assert!(output.to_string().contains("router.entrypoints` has no effect"), "{output}");
    }
    let mut backend = service("lab", "site", &json!({"ports": [{"port": 80}]}));
    backend["metadata"]["annotations"] = json!({"konghq.com/plugins": "key-auth"});
    assert_refused(&apply(&cluster, &backend), "konghq.com/plugins");
}

#[test]
fn stored_access_control_gets_an_event_and_can_be_removed() {
    let cluster = start();
    let mut protected = ingress("site", "traefik", &json!({MIDDLEWARES: "login@file"}));
    protected["metadata"]["finalizers"] = json!(["example.com/first", "example.com/second"]);
    assert_accepted(&apply(&cluster, &protected));
    let class = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": {"name": "traefik"},
        "spec": {"controller": "quorate.dev/ingress"},
    });
    assert_accepted(&apply(&cluster, &class));
    cluster.wait_for_output("n1", "get events -n lab -o yaml", |events| {
        events.contains("RequestsDenied") && events.contains(MIDDLEWARES)
    });
    for metadata in [json!({"finalizers": ["example.com/first"]}), json!({"annotations": {MIDDLEWARES: null}})] {
        let patch = json!({"metadata": metadata});
        assert_accepted(&cluster.run_on("n1", &format!("patch ingress site -n lab --type merge -p {patch}")));
    }
}
