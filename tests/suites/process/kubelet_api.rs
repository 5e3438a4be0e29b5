//! The kubelet API of a member, a worker and a witness, with real daemons on loopback.

use std::{
    net::{Ipv4Addr, TcpStream},
    process::Command,
};

use quorate_repo::pages::names_in_column;
use quorate_tests::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, wait_for},
    },
    launch::free_ports,
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};
use serde_json::{Value, json};

use crate::fair_shares::{start, token};

/// Lets the `default` service account of `shop` read the metrics and the pods of n1, and the
/// statistics and, through `nodes/proxy`, the pods of w1.
const SCRAPER: &str = "apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: scraper}
rules:
  - {apiGroups: [''], resources: [nodes/metrics, nodes/pods], resourceNames: [n1], verbs: [get]}
  - {apiGroups: [''], resources: [nodes/stats, nodes/proxy], resourceNames: [w1], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: scraper}
roleRef: {kind: ClusterRole, name: scraper}
subjects: [{kind: ServiceAccount, name: default, namespace: shop}]
";

fn set_port(machines: &LoopbackCluster, port: &str) {
    let metadata = json!({"name": "quorate-network", "namespace": "kube-system"});
    let settings =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"kubelet-port": port}});
    machines.apply("n1", "settings", &settings.to_string());
}

fn wait_for_published_port(machines: &LoopbackCluster, node: &str, port: u16) {
    machines.wait_for_output("n1", &format!("get node {node} -o json"), |text| {
        serde_json::from_str::<Value>(text).unwrap()["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"] == port
    });
}

fn wait_for_listener(port: u16, is_open: bool) {
    wait_for("the port to open or close", WAIT_TIMEOUT, || {
        let connected = TcpStream::connect((Ipv4Addr::LOCALHOST, port));
        ensure(connected.is_ok() == is_open, format!("{connected:?}"))
    });
}

/// A client that verifies the node's certificate against the cluster's CA.
struct Scraper<'a> {
    machines: &'a LoopbackCluster,
    port: u16,
    /// The arguments of curl.
    credentials: &'a [&'a str],
}

impl Scraper<'_> {
    /// Waits for a response, and checks its status code and that its body contains `text`.
    /// Returns the body, followed by a line with the status code.
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn check(&self, host: &str, path: &str, code: u16, text: &str) -> String {
        let mut curl = Command::new("curl");
        curl.current_dir(self.machines.directory()).args(self.credentials);
        curl.args(["--silent", "--show-error", "--noproxy", "*", "--max-time", "30", "--cacert", "ca.crt"]);
        curl.args(["--write-out", "\n%{http_code}", "--connect-to", "::127.0.0.1:"]);
        curl.arg(format!("https://{host}:{}{path}", self.port));
        // A member that has just started has no serving certificate yet.
        let response = wait_for("a response", WAIT_TIMEOUT, || {
            let output = CommandOutput::capture(&mut curl, b"");
            ensure(output.code == Some(0), output.to_string())?;
            Ok(output.stdout)
        });
        assert!(response.ends_with(&format!("\n{code}")) && response.contains(text), "{host}{path}: {response}");
        response
    }
}

/// Asserts that the reference lists every metric of a response.
fn assert_documented(response: &str, section: &str) {
    let listed = names_in_column("metrics.md", section, 0);
    let names = response.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let is_listed = |name: &str| listed.contains(name) || listed.contains(&format!("{name}_total"));
    let missing: Vec<_> = names.filter(|name| !is_listed(name)).collect();
    assert!(missing.is_empty(), "docs/reference/metrics.md omits {missing:?}");
}

#[test]
fn member_and_worker_serve_the_kubelet_api_while_it_is_turned_on() {
    let mut machines = start();
    machines.apply("n1", "scraper", SCRAPER);
    let token = token(&machines, "shop");
    let bearer = ["--oauth2-bearer", token.as_str()];
    let certificate = ["--key", "admin.key", "--cert", "admin.crt"];
    let [port] = free_ports().unwrap();
    set_port(&machines, &port.to_string());
    wait_for_published_port(&machines, "n1", port);

    let scraper = Scraper { machines: &machines, port, credentials: &bearer };
    assert_documented(&scraper.check("n1", "/metrics", 200, "kubelet_running_pods"), "Daemon");
    scraper.check("127.0.0.1", "/metrics/resource", 200, "node_cpu_usage_seconds_total");
    scraper.check("n1", "/metrics/probes", 200, "");
    scraper.check("n1", "/pods", 200, "PodList");
    scraper.check("n1", "/stats/summary", 403, "nodes/stats");
    scraper.check("n1", "/healthz", 403, "nodes/healthz");
    Scraper { credentials: &[], ..scraper }.check("n1", "/healthz", 401, "Unauthorized");
    let administrator = Scraper { credentials: &certificate, ..scraper };
    administrator.check("n1", "/healthz", 200, "ok");
    administrator.check("n1", "/api/v1/secrets", 404, "a node does not serve");

    // The nodes share an address, so the worker gets the port only while the member is down.
    machines.join_worker("n1", "w1");
    machines.wait_for_output("n1", "get node w1 -o json", |node| node.contains("KubeletPortUnavailable"));
    machines.stop("n1");
    wait_for_listener(port, true);
    machines.start("n1", None);
    wait_for_published_port(&machines, "w1", port);

    let scraper = Scraper { machines: &machines, port, credentials: &bearer };
    scraper.check("w1", "/stats/summary", 200, r#""nodeName":"w1""#);
    scraper.check("127.0.0.1", "/pods", 200, "PodList");
    scraper.check("w1", "/metrics", 403, "nodes/metrics");
    let administrator = Scraper { credentials: &certificate, ..scraper };
    administrator.check("w1", "/metrics", 200, r#"kubelet_node_name{node="w1"}"#);

    set_port(&machines, "");
    wait_for_listener(port, false);
    let api_port = machines.address("w1").rsplit(':').next().unwrap().parse().unwrap();
    wait_for_published_port(&machines, "w1", api_port);
}

#[test]
fn witness_serves_the_kubelet_api_through_a_member() {
    let mut machines = start();
    let [port] = free_ports().unwrap();
    set_port(&machines, &port.to_string());
    wait_for_published_port(&machines, "n1", port);

    // The nodes share an address, so the witness gets the port only while the member is down.
    machines.join_witness("n1", "witness");
    machines.wait_for_output("n1", "get node witness -o json", |node| node.contains("KubeletPortUnavailable"));
    machines.stop("n1");
    wait_for_listener(port, true);
    machines.start("n1", None);
    wait_for_published_port(&machines, "witness", port);

    let certificate = ["--key", "admin.key", "--cert", "admin.crt"];
    let administrator = Scraper { machines: &machines, port, credentials: &certificate };
    administrator.check("witness", "/metrics", 200, r#"kubelet_node_name{node="witness"}"#);
    assert_documented(&administrator.check("witness", "/metrics/cadvisor", 200, "machine_cpu_cores"), "Containers");
    administrator.check("witness", "/metrics/probes", 200, "");
    administrator.check("witness", "/metrics/resource", 200, "node_cpu_usage_seconds_total");
    administrator.check("witness", "/stats/summary", 200, r#""pods":[]"#);
    Scraper { credentials: &[], ..administrator }.check("witness", "/metrics", 401, "Unauthorized");
}
