//! A Compose project with a domain, a published port and a database, and the faults inside its containers.

use std::{fs, process::Command, time::Duration};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS},
    output::CommandOutput,
    wait::{ensure, wait_for},
};

use super::{
    grammar::{ContainerFault, Service},
    workload::host_address,
};
use crate::self_test::problems;

const DOMAIN: &str = "store.home.arpa";

pub(super) fn deploy(cluster: &DevCluster) {
    let file = cluster.directory().join("compose.yaml");
    fs::write(&file, include_str!("store.yaml")).unwrap();
    let _ = cluster.run_ok(&format!("compose -f {} up -d", file.display()));
}

fn visit(host: &str) -> Result<(), String> {
    curl(&["--resolve", &format!("{DOMAIN}:443:{}", host_address(host)), &format!("https://{DOMAIN}/")])
}

/// Visits the domain through each host.
pub(super) fn check_domain() -> Result<(), String> {
    // All requests are made, so that one failure does not take the traffic from the other hosts.
    HOSTS.map(visit).into_iter().collect()
}

/// Visits the published port at the pool's second address. The ledger has the first.
pub(super) fn check_port() -> Result<(), String> {
    curl(&["http://10.99.0.201:8090/"])
}

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn curl(arguments: &[&str]) -> Result<(), String> {
    let mut command = Command::new("curl");
    command.args(["--silent", "--insecure", "--noproxy", "*", "--max-time", "4", "--write-out", "%{http_code}"]);
    let output = CommandOutput::capture(command.args(arguments), b"");
    ensure(output.stdout.ends_with("200"), output.to_string())
}

/// Applies a fault to the first container of a service.
pub(super) fn inject(cluster: &DevCluster, service: Service, fault: ContainerFault) {
    let script = match fault {
        ContainerFault::Hangs => "echo >/tmp/hangs",
        ContainerFault::Fails => "echo >/tmp/fails",
        ContainerFault::StopsListening => "kill $(cat /tmp/server)",
        ContainerFault::LosesRoutes => "busybox ip route flush dev eth0",
        ContainerFault::OpensPortBriefly => "busybox timeout 30 nc -ll -p 9000 -e true >/dev/null 2>&1 &",
        ContainerFault::LeavesFiles => "busybox dd if=/dev/zero of=/tmp/junk bs=1M count=20",
    };
    let mut command = cluster.command(&format!("compose -p store exec -T {} sh -ec", service.name()));
    let _ = CommandOutput::capture(command.arg(script), b"").expect_success();
}

/// Replaces the pods of a service, because a restart of their containers would keep their routes.
pub(super) fn repair(cluster: &DevCluster, service: Service) {
    let _ = cluster.run_ok(&format!("delete pods -n store -l quorate.dev/compose-service={}", service.name()));
}

#[test]
fn database_that_stops_listening_is_a_problem_until_the_site_serves() {
    const TIMEOUT: Duration = Duration::from_secs(240);
    let cluster = DevCluster::on_native().with_one_host();
    cluster.load_images();
    deploy(&cluster);
    wait_for("the site", TIMEOUT, || visit("n1"));

    inject(&cluster, Service::Database, ContainerFault::StopsListening);
    wait_for("the problems of the site and its database", TIMEOUT, || {
        ensure(visit("n1").is_err(), "the site still serves")?;
        let text = cluster.run("problems").stdout;
        let expected = ["service/db in store, port 5432: PortNotListening", "store.home.arpa: RequestsFailing"];
        ensure(expected.iter().all(|part| text.contains(part)), text)
    });

    inject(&cluster, Service::Database, ContainerFault::LosesRoutes);
    wait_for("the lost route as the cause", TIMEOUT, || {
        let text = cluster.run("problems").stdout;
        ensure(text.contains("service/db in store: RouteLost") && !text.contains("PortNotListening"), text)
    });

    // There are no more visitors, so only the proxy's own probe can end the site's problem.
    repair(&cluster, Service::Database);
    wait_for("no problem", TIMEOUT, || {
        let found = problems(&cluster)?;
        ensure(found.is_empty(), format!("{found:#?}"))
    });
}
