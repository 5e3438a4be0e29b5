//! DNS over QUIC with kdig, the client of Knot DNS.

use std::{fs, process::Command};

use data_encoding::BASE64;
use quorate_tests::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, wait_for},
    },
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};

/// Looks up the Service `kubernetes` on a node.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn kdig(machines: &LoopbackCluster, node: &str, options: &[&str]) -> CommandOutput {
    let address = machines.address(node);
    let (host, port) = address.rsplit_once(':').unwrap();
    let mut command = Command::new("kdig");
    command.current_dir(machines.directory()).arg(format!("@{host}")).args(["-p", port]).args(options);
    command.args(["+quic", "+short", "kubernetes.default.svc.cluster.local"]);
    CommandOutput::capture(&mut command, b"")
}

#[test]
fn kdig_resolves_over_quic_with_and_without_the_ca() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    machines.join_worker("n1", "w1");
    let line = "get service kubernetes -o jsonpath={.spec.clusterIP}";
    let cluster_ip = machines.wait_for_output("n1", line, |address| !address.trim().is_empty());
    let kubeconfig = machines.run(&["kubeconfig"]).expect_success();
    let (_, rest) = kubeconfig.split_once("certificate-authority-data:").unwrap();
    let authority = BASE64.decode(rest.split_whitespace().next().unwrap().as_bytes()).unwrap();
    fs::write(machines.directory().join("ca.pem"), authority).unwrap();

    for (node, server_name) in [("n1", "join.quorate.internal"), ("w1", "worker.quorate.internal")] {
        let verified_name = format!("+tls-hostname={server_name}");
        for options in [&[][..], &["+tls-ca=ca.pem", &verified_name]] {
            wait_for(&format!("kdig {options:?} to get an answer from {node}"), WAIT_TIMEOUT, || {
                let output = kdig(&machines, node, options);
                ensure(output.stdout.trim() == cluster_ip.trim(), output.to_string())
            });
        }
        let wrong_name = kdig(&machines, node, &["+tls-ca=ca.pem", "+tls-hostname=other.example", "+retry=0"]);
        assert!(!wrong_name.stdout.contains(cluster_ip.trim()), "{wrong_name}");
    }
}
