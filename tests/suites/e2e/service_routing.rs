//! Services in the kernel: load balancing, traffic policies, host ports and floating addresses.

use std::{
    collections::BTreeMap,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    netns::{Netns, RESPONSE_TIMEOUT, exchange},
    wait::{ensure, format_elapsed, now, wait_for},
};
use serde_json::{Value, json};

use crate::pod_network::{PORT, assert_echoes, restart_daemons, shell, start_pods};

/// Time after which a probe that is repeated counts as unanswered.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

pub(crate) fn cluster_address(cluster: &DevCluster, service: &str) -> SocketAddr {
    let spec = cluster.json(&format!("get service {service}")).unwrap()["spec"].take();
    format!("{}:{}", spec["clusterIP"].as_str().unwrap(), spec["ports"][0]["port"]).parse().unwrap()
}

/// Applies a Service for the pods of [`start_pods`] on a TCP and a UDP port, and returns its spec.
pub(crate) fn apply_service(cluster: &DevCluster, name: &str, port: u16, mut spec: Value) -> Value {
    let port = |protocol: &str| json!({"name": protocol.to_lowercase(), "protocol": protocol, "port": port, "targetPort": PORT});
    spec["ports"] = json!([port("TCP"), port("UDP")]);
    spec.as_object_mut().unwrap().entry("selector").or_insert(json!({"app": "web"}));
    cluster
        .apply(&json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}).to_string());
    cluster.json(&format!("get service {name}")).unwrap()["spec"].take()
}

pub(crate) fn port_of(number: &Value) -> u16 {
    number.as_u64().unwrap().try_into().unwrap()
}

/// Counts the servers of 90 connections, once the first succeeds.
pub(crate) fn spread(client: &Netns, to: SocketAddr) -> BTreeMap<String, u32> {
    wait_for("the Service", WAIT_TIMEOUT, || client.tcp(to));
    let mut counts = BTreeMap::new();
    (0..90).for_each(|_| *counts.entry(client.tcp(to).unwrap().server).or_default() += 1);
    counts
}

#[test]
fn services_balance_and_survive_daemon_restarts() {
    let cluster = DevCluster::up();
    let pods = start_pods(&cluster, HOSTS);
    let (host, outside) = (Netns::host("n1"), Netns::outside());
    // Host programs on all addresses: one before the Service, and one on the port of cluster DNS.
    [9000, 53].into_iter().for_each(|port| host.serve(port));
    let node_port = port_of(&apply_service(&cluster, "web", 9000, json!({"type": "NodePort"}))["ports"][0]["nodePort"]);
    let web = cluster_address(&cluster, "web");
    wait_for("the Service", WAIT_TIMEOUT, || pods[0].tcp(web));
    let _ = cluster.run_ok("exec web-0 -- nslookup -type=a web.default.svc.cluster.local");

    let loopback = SocketAddr::from(([127, 0, 0, 1], node_port));
    for (client, to) in [
        (&pods[0], web),
        (&host, web),
        (&outside, host.port(node_port)),
        (&host, loopback),
        (&pods[1], host.port(node_port)),
    ] {
        let counts = spread(client, to);
        assert!(
            counts.keys().eq(["web-0", "web-1", "web-2"]) && counts.values().all(|count| *count >= 10),
            "{} to {to}: {counts:?}",
            client.name
        );
    }
    let other =
        std::iter::repeat_with(|| pods[0].tcp(web).unwrap()).find(|greeting| greeting.server != "web-0").unwrap();
    assert_eq!(other.client, pods[0].address);

    apply_service(&cluster, "empty", 9000, json!({"selector": {"app": "none"}}));
    assert!(pods[0].tcp(cluster_address(&cluster, "empty")).unwrap_err().ends_with("ConnectionRefused"));
    apply_service(&cluster, "sticky", 80, json!({"sessionAffinity": "ClientIP"}));
    assert_eq!(spread(&pods[0], cluster_address(&cluster, "sticky")).len(), 1);
    for (name, spec) in [
        ("near", json!({"trafficDistribution": "PreferSameNode"})),
        ("local", json!({"internalTrafficPolicy": "Local"})),
    ] {
        apply_service(&cluster, name, 80, spec);
        assert_eq!(spread(&pods[1], cluster_address(&cluster, name)), [("web-1".to_owned(), 90)].into());
    }

    // A host program keeps its port on the node's own address.
    let spec = apply_service(&cluster, "edge", 9000, json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"}));
    let greeting = wait_for("the load balancer", WAIT_TIMEOUT, || outside.tcp(Netns::host("n2").port(9000)));
    assert_eq!((&*greeting.server, greeting.client), ("web-1", outside.address));
    assert_eq!(outside.tcp(host.port(9000)).unwrap().server, "n1");
    let health = || {
        let mut stream = TcpStream::connect(Netns::host("n3").port(port_of(&spec["healthCheckNodePort"])))
            .map_err(|error| error.to_string())?;
        let mut response = String::new();
        stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").and_then(|()| stream.read_to_string(&mut response)).unwrap();
        Ok::<_, String>(response)
    };
    assert!(wait_for("the health check", WAIT_TIMEOUT, health).starts_with("HTTP/1.1 200"));

    let open = |client: &Netns, to| client.connect_within(to, RESPONSE_TIMEOUT).unwrap().1;
    let streams: Vec<_> = (0..8).flat_map(|_| [open(&pods[0], web), open(&outside, host.port(node_port))]).collect();
    restart_daemons(&cluster);
    streams.iter().for_each(|stream| assert_echoes(stream, 100_000));
    wait_for("cluster DNS", WAIT_TIMEOUT, || {
        let output = cluster.run("exec web-0 -- nslookup -type=a web.default.svc.cluster.local");
        ensure(output.code == Some(0), output.to_string())
    });

    // A UDP flow leaves an endpoint that the Service no longer has.
    let flows = std::iter::repeat_with(|| pods[0].udp_socket(web).unwrap());
    let flow = flows.take(100).find(|flow| exchange(flow, 1, RESPONSE_TIMEOUT).unwrap().server == "web-2").unwrap();
    let _ = cluster.run_ok("label pod web-2 app=retired --overwrite");
    wait_for("the flow to move", WAIT_TIMEOUT, || {
        let greeting = exchange(&flow, 1, PROBE_TIMEOUT).map_err(|error| error.to_string())?;
        ensure(greeting.server != "web-2", greeting.server)
    });
    wait_for("a failing health check", WAIT_TIMEOUT, || {
        health().and_then(|response| ensure(response.starts_with("HTTP/1.1 503"), response))
    });

    // Endpoints that a user writes, outside the pod network.
    outside.serve(PORT);
    apply_service(&cluster, "legacy", 80, json!({"selector": {}}));
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "legacy", "labels": {"kubernetes.io/service-name": "legacy"}},
        "endpoints": [{"addresses": [outside.address]}], "ports": [{"name": "tcp", "port": PORT}],
    });
    cluster.apply(&slice.to_string());
    for client in [&pods[0], &host] {
        assert_eq!(spread(client, cluster_address(&cluster, "legacy")), [("outside".to_owned(), 90)].into());
    }
}

#[test]
fn floating_address_moves_when_its_node_dies() {
    let cluster = DevCluster::up();
    let (pods, outside) = (start_pods(&cluster, HOSTS), Netns::outside());
    let data = json!({"address-pool": "10.99.0.100-10.99.0.110", "cluster-address": "10.99.0.99"});
    let metadata = json!({"namespace": "kube-system", "name": "quorate-network"});
    cluster.apply(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}).to_string());
    apply_service(&cluster, "first", 80, json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"}));
    let ranges = [pods[0].address.to_string() + "/32"];
    apply_service(
        &cluster,
        "closed",
        80,
        json!({"type": "LoadBalancer", "loadBalancerIP": "10.99.0.107", "loadBalancerSourceRanges": ranges}),
    );
    let [first, closed]: [SocketAddr; 2] = ["10.99.0.100:80", "10.99.0.107:80"].map(|text| text.parse().unwrap());

    let greeting = wait_for("the floating address", WAIT_TIMEOUT, || outside.tcp(first));
    assert_eq!(greeting.client, outside.address);
    assert!(cluster.run_ok("get service first").contains(" 10.99.0.100 "));
    wait_for("an allowed client", WAIT_TIMEOUT, || pods[0].tcp(closed));
    assert!(
        outside.connect_within(closed, PROBE_TIMEOUT).is_err()
            && pods[1].connect_within(closed, PROBE_TIMEOUT).is_err()
    );
    assert!(cluster.run_ok("--endpoint 10.99.0.99:7443 get nodes").contains("n1"));

    let holders = || {
        HOSTS
            .into_iter()
            .filter(|host| shell(&cluster, host, "ip address").contains("10.99.0.100/"))
            .collect::<Vec<_>>()
    };
    let holder =
        wait_for("one holder", WAIT_TIMEOUT, || <[_; 1]>::try_from(holders()).map_err(|all| format!("{all:?}")))[0];
    let before = outside.tcp(first).unwrap().server;
    shell(&cluster, holder, "ip link set eth0 down");
    let lost = now();
    let after = wait_for("another node to take over", WAIT_TIMEOUT, || {
        outside.connect_within(first, PROBE_TIMEOUT).map_err(|error| error.to_string())
    });
    println!("the address moved after {}", format_elapsed(lost));
    assert_ne!(after.0.server, before);
    shell(&cluster, holder, "ip link set eth0 up");
    wait_for("the address to return", WAIT_TIMEOUT, || {
        let (greeting, _) = outside.connect_within(first, PROBE_TIMEOUT).map_err(|error| error.to_string())?;
        ensure(greeting.server == before && holders() == [holder], format!("{:?}", holders()))
    });
}
