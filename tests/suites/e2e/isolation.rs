//! The nodes do not honour stored objects that reach into another namespace, or whose access control
//! they lack.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{Ipv4Addr, TcpListener},
    process::Command,
    thread,
};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    netns::Netns,
    output::CommandOutput,
    wait::{ensure, wait_for},
};
use serde_json::{Value, json};

use crate::pod_network::{PORT, pod_manifest};

/// Serves HTTP outside the cluster until the test ends, and returns the port.
fn serve_outside(outside: &Netns) -> u16 {
    let listener = TcpListener::bind(outside.port(0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let has_request = BufReader::new(&stream).lines().map_while(Result::ok).any(|line| line.is_empty());
            if has_request {
                stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nhello from the LAN").unwrap();
            }
        }
    });
    port
}

/// Applies an alias in `lab`, and an Ingress of the class `later` for the host `NAME.test`.
fn publish(cluster: &DevCluster, name: &str, target: &str, port: u16, annotations: &Value) {
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"namespace": "lab", "name": name},
        "spec": {"type": "ExternalName", "externalName": target},
    });
    let backend = json!({"service": {"name": name, "port": {"number": port}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    let ingress = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"namespace": "lab", "name": name, "annotations": annotations},
        "spec": {"ingressClassName": "later", "rules": [{"host": format!("{name}.test"), "http": {"paths": paths}}]},
    });
    cluster.apply(&format!("{service}{ingress}"));
}

/// Waits until the first host's response for `NAME.test` contains `expected`.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn wait_for_response(name: &str, expected: &str) {
    wait_for(&format!("`{expected}` from {name}.test"), WAIT_TIMEOUT, || {
        let mut curl = Command::new("curl");
        curl.args(["-sSi", "-m", "10", "--noproxy", "*", "--connect-to", "::10.99.0.1:"]);
        let output = CommandOutput::capture(curl.arg(format!("http://{name}.test/")), b"");
        ensure(output.stdout.contains(expected), output.to_string())
    });
}

#[test]
fn stored_objects_reach_nothing_of_another_namespace() {
    let cluster = DevCluster::up();
    cluster.load_images();
    let outside = Netns::outside();
    outside.serve(PORT);
    for namespace in ["shop", "lab"] {
        let _ = cluster.run_ok(&format!("create namespace {namespace}"));
        let mut pod = pod_manifest(namespace, &format!("{namespace}-web"), "n1", "web");
        if namespace == "lab" {
            pod["spec"]["containers"][0]["ports"] = json!([
                {"containerPort": PORT, "hostPort": PORT, "hostIP": outside.address},
                {"containerPort": PORT + 1, "hostPort": PORT + 1},
            ]);
        }
        let service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"namespace": namespace, "name": "web"},
            "spec": {"type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]},
        });
        cluster.apply(&format!("{pod}{service}"));
    }
    let shop = Netns::pod(&cluster, "shop", "shop-web");
    let lab = Netns::pod(&cluster, "lab", "lab-web");
    lab.serve(PORT);
    lab.serve(PORT + 1);

    // A host port does not capture the connections of the node's pods to another machine.
    wait_for("the pod's other host port", WAIT_TIMEOUT, || outside.tcp(Netns::host("n1").port(PORT + 1)));
    assert_eq!(shop.tcp(outside.port(PORT)).unwrap().server, "outside");

    // The class does not exist yet, so the Ingresses are stored without a check.
    let spec = cluster.json("get service web -n shop").unwrap()["spec"].take();
    let node_port = u16::try_from(spec["ports"][0]["nodePort"].as_u64().unwrap()).unwrap();
    let pod_ip = shop.address.to_string();
    // The resolver reads a number as an address, so this name is known to be a pod's only after a lookup.
    let resolved = pod_ip.parse::<Ipv4Addr>().unwrap().to_bits().to_string();
    let none = json!({});
    publish(&cluster, "own", "web.lab.svc.cluster.local", 80, &none);
    publish(&cluster, "lan", &outside.address.to_string(), serve_outside(&outside), &none);
    publish(&cluster, "name", "web.shop.svc.cluster.local", 80, &none);
    publish(&cluster, "pod", &pod_ip, 8080, &none);
    publish(&cluster, "resolved", &resolved, 8080, &none);
    publish(&cluster, "cluster-ip", spec["clusterIP"].as_str().unwrap(), 80, &none);
    publish(&cluster, "node", "10.99.0.1", node_port, &none);
    let middlewares = json!({"traefik.ingress.kubernetes.io/router.middlewares": "login@file"});
    publish(&cluster, "protected", "web.lab.svc.cluster.local", 80, &middlewares);
    let class = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": {"name": "later"},
        "spec": {"controller": "quorate.dev/ingress"},
    });
    cluster.apply(&class.to_string());

    wait_for_response("own", "hello from lab-web");
    wait_for_response("lan", "hello from the LAN");
    for name in ["name", "protected"] {
        wait_for_response(name, "503 Service Unavailable");
    }
    for name in ["pod", "resolved", "cluster-ip", "node"] {
        wait_for_response(name, "502 Bad Gateway");
    }

    let _ = cluster.run_ok("annotate namespace shop quorate.dev/allow-backends-from=lab");
    let _ = cluster.run_ok("annotate namespace lab quorate.dev/allow-node-backends=true");
    for name in ["name", "pod", "resolved", "cluster-ip", "node"] {
        wait_for_response(name, "hello from shop-web");
    }
}
