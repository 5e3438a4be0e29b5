//! The published ports of Compose services on real hosts: who reaches them, and with which address.

use std::{fs, net::SocketAddr};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    netns::{Netns, RESPONSE_TIMEOUT, exchange},
    wait::wait_for,
};

use crate::{
    pod_network::{assert_echoes, restart_daemons},
    service_routing::PROBE_TIMEOUT,
};

/// Starts a project whose only service runs on `n1`, and returns its pod. [`Netns::pod`] needs its name to be `hello`.
fn up(cluster: &DevCluster, project: &str, ports: &str) -> Netns {
    let file = cluster.directory().join(format!("{project}.yaml"));
    let keys = "image: guestbook/nginx:1, init: true, command: sleep 3600, restart: always";
    let deploy = "deploy: {placement: {constraints: [node.hostname == n1]}}";
    fs::write(&file, format!("services: {{hello: {{{keys}, {deploy}, ports: [{ports}]}}}}")).unwrap();
    let _ = cluster.run_ok(&format!("compose -p {project} -f {} up", file.display()));
    let pods = cluster.json(&format!("get pods -n {project}")).unwrap();
    Netns::pod(cluster, project, pods["items"][0]["metadata"]["name"].as_str().unwrap())
}

#[test]
fn compose_ports_are_as_open_as_in_docker_and_show_the_client() {
    let cluster = DevCluster::up();
    cluster.load_guestbook_images();
    let (host, outside) = (Netns::host("n1"), Netns::outside());
    let ports = format!("'2525:25', '2525:25/udp', '127.0.0.1:8001:81', '{}:8002:82'", host.address);
    let (mail, neighbour) = (up(&cluster, "mail", &ports), up(&cluster, "blog", ""));
    [25, 81, 82].into_iter().for_each(|port| mail.serve(port));

    for entry in HOSTS.map(|name| Netns::host(name).port(2525)) {
        let greeting = wait_for("the published port", WAIT_TIMEOUT, || outside.tcp(entry));
        assert_eq!(greeting.client, outside.address, "{entry}");
        let socket = outside.udp_socket(entry).unwrap();
        // The larger datagram is fragmented.
        for size in [4000, 10] {
            assert_eq!(exchange(&socket, size, RESPONSE_TIMEOUT).unwrap(), greeting, "{entry}");
        }
    }

    wait_for("the loopback port", WAIT_TIMEOUT, || host.tcp(SocketAddr::from(([127, 0, 0, 1], 8001))));
    assert_eq!(outside.tcp(host.port(8002)).unwrap().client, outside.address);
    neighbour.tcp(mail.port(25)).unwrap();
    for port in [81, 82] {
        assert!(neighbour.connect_within(mail.port(port), PROBE_TIMEOUT).is_err(), "port {port} is open");
    }

    let (_, stream) = outside.connect_within(Netns::host("n2").port(2525), RESPONSE_TIMEOUT).unwrap();
    restart_daemons(&cluster);
    assert_echoes(&stream, 100_000);
}
