//! The site's workload, and what it means for the site to be healthy.

use std::{
    io::{Read as _, Write as _},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream},
    time::Duration,
};

use quorate_proto::clock::Timestamp;
use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    netns::RESPONSE_TIMEOUT,
    pods,
    wait::{ensure, unix_now, wait_for},
};
use serde_json::json;

/// The floating address of the Ingress.
const INGRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 99, 0, 199)), 80);

/// The floating address of the server that keeps records on a volume.
pub(super) const LEDGER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 99, 0, 200)), 7000);

const WEB_REPLICAS: u8 = 3;

pub(super) fn deploy(cluster: &DevCluster) {
    cluster.load_images();
    cluster.apply(pods::service("web").trim_start());
    cluster.apply(pods::deployment("web", WEB_REPLICAS.into()).trim_start());
    cluster.apply(include_str!("workload.yaml"));
    cluster.apply(&cron_job_for_distant_month());
}

/// Returns a CronJob that is due in about half a year, so only a wrong clock can start it.
fn cron_job_for_distant_month() -> String {
    let due = Timestamp::UNIX_EPOCH + unix_now() + Duration::from_hours(180 * 24);
    let container = json!({"name": "hello", "image": "shop/hello:1", "command": ["echo"]});
    let pod = json!({"spec": {"restartPolicy": "Never", "containers": [container]}});
    let spec =
        json!({"schedule": format!("0 0 1 {} *", due.strftime("%-m")), "jobTemplate": {"spec": {"template": pod}}});
    json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "distant"}, "spec": spec}).to_string()
}

pub(super) fn assert_cron_job_never_ran(cluster: &DevCluster) {
    let jobs = wait_for("the list of Jobs", WAIT_TIMEOUT, || cluster.json("get jobs"));
    assert_eq!(jobs["items"], json!([]), "a CronJob ran months early");
}

/// Checks that every node is a ready voter without an alarm, and that the workload is served.
pub(super) fn check_health(cluster: &DevCluster) -> Result<(), String> {
    let status = cluster.json("status")?;
    ensure(status["tolerates"] == 1 && status["alarms"] == json!([]), status.to_string())?;
    let members = status["members"].as_array().unwrap();
    ensure(members.iter().all(|member| member["ready"] == "True"), status.to_string())?;
    check_service(cluster)?;
    check_isolation(cluster)?;
    for address in [INGRESS, LEDGER] {
        let holders = holders(cluster, address.ip());
        ensure(holders.len() == 1, format!("{address} is held by {holders:?}"))?;
    }
    Ok(())
}

/// Checks that all pods are ready, and answer through every node and both floating addresses.
pub(super) fn check_service(cluster: &DevCluster) -> Result<(), String> {
    pods::ready(cluster, "web", WEB_REPLICAS.into(), &HOSTS)?;
    pods::ready(cluster, "isolated", HOSTS.len(), &HOSTS)?;
    pods::ready(cluster, "ledger", 1, &HOSTS)?;
    check_outside_requests()
}

pub(super) fn check_outside_requests() -> Result<(), String> {
    for host in HOSTS {
        check_ingress(SocketAddr::new(host_address(host), 80))?;
    }
    check_ingress(INGRESS)?;
    list_records().map(drop)
}

/// Returns the address of a host, even while it is off.
pub(super) fn host_address(host: &str) -> IpAddr {
    let number: u8 = host.trim_start_matches('n').parse().unwrap();
    Ipv4Addr::new(10, 99, 0, number).into()
}

fn check_ingress(address: SocketAddr) -> Result<(), String> {
    let response = exchange(address, "GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n")?;
    ensure(response.contains("hello from web-"), format!("{address} answered {response:?}"))
}

/// Checks the requests of real clients: from outside, and from a pod on each node to a Service's name.
pub(super) fn check_requests(cluster: &DevCluster) -> Result<(), String> {
    check_outside_requests()?;
    check_isolation(cluster)
}

/// Checks that the isolated pod of each node reaches a Service by name, but not the next isolated pod.
fn check_isolation(cluster: &DevCluster) -> Result<(), String> {
    let list = cluster.json("get pods -l app=isolated")?;
    let pods = list["items"].as_array().unwrap();
    for (client, server) in pods.iter().zip(pods.iter().cycle().skip(1)) {
        let client = client["metadata"]["name"].as_str().unwrap();
        let fetch = |target: &str, seconds: u8| {
            cluster.run(&format!("exec {client} -- busybox timeout {seconds} busybox wget -qO- http://{target}/"))
        };
        let allowed = fetch("web", 5);
        ensure(allowed.stdout.contains("hello from web-"), allowed.to_string())?;
        let address = server["status"]["podIP"].as_str().ok_or_else(|| server.to_string())?;
        let denied = fetch(&format!("{address}:8080"), 1);
        ensure(!denied.stdout.contains("hello from"), format!("{client} reaches the isolated pod at {address}"))?;
    }
    Ok(())
}

/// Returns the hosts that have `address` on an interface.
fn holders(cluster: &DevCluster, address: IpAddr) -> Vec<&'static str> {
    let has_address = |host: &&str| cluster.exec_on(host, "ip -o address").stdout.contains(&format!(" {address}/"));
    HOSTS.into_iter().filter(has_address).collect()
}

/// Returns the records on the ledger's volume, one per line.
pub(super) fn list_records() -> Result<String, String> {
    let response = exchange(LEDGER, "list\n")?;
    let records = response.strip_suffix("end\n").map(str::to_owned);
    records.ok_or_else(|| format!("the ledger's answer ended after {} bytes", response.len()))
}

/// Sends a request from outside the cluster, and returns all that the server sends.
pub(super) fn exchange(server: SocketAddr, request: &str) -> Result<String, String> {
    let attempt = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&server, RESPONSE_TIMEOUT)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    };
    attempt().map_err(|error| format!("{server}: {error}"))
}
