//! The self-test: faults that leave a node Ready are reported with a remedy that works.

use std::{collections::BTreeMap, time::Duration};

use quorate_tests::{
    e2e::{
        cluster::{DevCluster, WAIT_TIMEOUT},
        pods,
        wait::{ensure, sleep_for, wait_for},
    },
    packages::{self, Behavior},
};
use serde_json::json;

use crate::pod_network::{pod_manifest, shell};

/// A report takes up to a minute on an idle machine.
const REPORT_TIMEOUT: Duration = Duration::from_secs(180);

const UPGRADE_TIMEOUT: Duration = Duration::from_secs(600);

const SITE: &str = "
apiVersion: v1
kind: ConfigMap
metadata: {name: quorate-network, namespace: kube-system}
data: {address-pool: 10.99.0.200}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 81}}}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 81, targetPort: 8080}]}
";

/// A firewall that has only the rules that joining needs.
const DENY_INPUT: &str = "nft 'table inet site { chain input { type filter hook input priority 0; \
    policy drop; iif lo accept; ct state established,related accept; udp dport 7443 accept; tcp dport 7443 accept; }; }'";

const DENY_FORWARD: &str =
    "nft 'table inet site { chain forward { type filter hook forward priority 0; policy drop; }; }'";

/// Returns the cause of each problem, by `NAME REASON`.
pub(crate) fn problems(cluster: &DevCluster) -> Result<BTreeMap<String, String>, String> {
    // Each call starts a process, and the hosts need the CPU.
    sleep_for(Duration::from_millis(500));
    // The exit code says whether there are any.
    let output = cluster.run("problems -o json");
    let list: serde_json::Value = serde_json::from_str(&output.stdout).map_err(|_| output.to_string())?;
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let listed = list["problems"].as_array().ok_or_else(|| output.to_string())?.iter();
    let describe = |problem: &serde_json::Value| {
        (format!("{} {}", text(&problem["object"]["name"]), text(&problem["reason"])), text(&problem["cause"]))
    };
    Ok(listed.map(describe).collect())
}

/// Waits until the cluster has exactly these problems, which must be sorted. Returns their causes.
fn wait_for_problems(cluster: &DevCluster, expected: &[&str]) -> Vec<String> {
    wait_for(&format!("the problems {expected:?}"), REPORT_TIMEOUT, || {
        let found = problems(cluster)?;
        ensure(found.keys().eq(expected), format!("{found:#?}")).map(|()| found.into_values().collect())
    })
}

/// Returns the lines of `quorate doctor` about the self-test, with single spaces.
fn doctor(cluster: &DevCluster, host: &str) -> Vec<String> {
    let binary = quorate_tests::launch::binary().unwrap();
    let command = format!("{} doctor --data-dir {}", binary.display(), cluster.data_dir(host).display());
    let report = cluster.exec_on(host, &command).stdout;
    let lines = report.lines().filter(|line| line.contains(" self-test "));
    lines.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

fn wait_for_doctor(cluster: &DevCluster, host: &str, beginnings: &[&str]) {
    wait_for(&format!("doctor to print {beginnings:?}"), WAIT_TIMEOUT, || {
        let lines = doctor(cluster, host);
        let is_printed = |beginning: &&str| lines.iter().any(|line| line.starts_with(beginning));
        ensure(beginnings.iter().all(is_printed), lines.join("\n"))
    });
}

/// Runs the command that a problem's cause has between backticks.
fn run_remedy(cluster: &DevCluster, host: &str, cause: &str) {
    shell(cluster, host, cause.split('`').nth(1).unwrap_or_else(|| panic!("no command in {cause:?}")));
}

fn deploy_site(cluster: &DevCluster, host: &str) {
    cluster.load_images();
    cluster.apply(&pod_manifest("default", "web", host, "web").to_string());
    cluster.apply(SITE);
}

#[test]
fn firewall_and_closed_port_are_reported_with_remedies_that_work() {
    let cluster = DevCluster::without_hosts();
    let _ = cluster.run_ok("dev up --nodes 2");
    deploy_site(&cluster, "n1");
    let mut mistaken = pod_manifest("default", "mistaken", "n2", "mistaken");
    mistaken["spec"]["containers"][0]["ports"] = json!([{"containerPort": 8081, "hostPort": 8081}]);
    cluster.apply(&mistaken.to_string());
    let checks = ["containers", "disk", "services", "local-pods", "peers", "published-ports: another node"];
    let passed = checks.map(|check| format!("ok self-test {check}"));
    wait_for_doctor(&cluster, "n1", &passed.each_ref().map(String::as_str));
    let containers = pods::containers_on(&cluster, "n1");

    shell(&cluster, "n1", &format!("{DENY_INPUT}; {DENY_FORWARD}"));
    wait_for_doctor(&cluster, "n1", &["FAIL self-test services", "FAIL self-test local-pods"]);
    let expected =
        ["mistaken PortNotListening", "n1 PodTrafficBlocked", "n1 PublishedPortsUnreachable", "n1 ServicesUnreachable"];
    let causes = wait_for_problems(&cluster, &expected);
    assert!(causes[0].contains("port 8081"), "{causes:?}");
    let explained = cluster.run_ok("explain why ingress/web");
    assert!(explained.contains("nft add rule inet site input tcp dport 80 accept"), "{explained}");

    let mut unbound = pod_manifest("default", "unbound", "", "unbound");
    unbound["spec"].as_object_mut().unwrap().remove("nodeName");
    cluster.apply(&unbound.to_string());
    wait_for("the new pod on the working node", WAIT_TIMEOUT, || pods::ready(&cluster, "unbound", 1, &["n2"]));

    let _ = cluster.run_ok("delete pod mistaken");
    for cause in &causes[1..] {
        run_remedy(&cluster, "n1", cause);
    }
    wait_for_problems(&cluster, &[]);
    wait_for_doctor(&cluster, "n1", &passed.each_ref().map(String::as_str));
    assert_eq!(pods::containers_on(&cluster, "n1"), containers);
}

#[test]
fn lone_node_tests_its_ports_and_the_disk_of_its_volumes() {
    let cluster = DevCluster::single_node();
    deploy_site(&cluster, "n1");
    wait_for_doctor(&cluster, "n1", &["ok self-test published-ports", "skip self-test peers"]);

    let volumes = cluster.data_dir("n1").join("pods/volumes").display().to_string();
    shell(&cluster, "n1", &format!("mkdir -p {volumes}; mount -t tmpfs -o ro none {volumes}"));
    shell(&cluster, "n1", "iptables -w -A INPUT -p tcp --dport 80 ! -i lo -j DROP");
    wait_for_doctor(&cluster, "n1", &["FAIL self-test disk"]);
    let causes = wait_for_problems(&cluster, &["n1 PublishedPortsUnreachable", "n1 VolumeDiskFailing"]);

    // Someone has written that rule, so no command overrides it.
    assert!(causes[0].contains("`iptables -S INPUT`") && !causes[0].contains("ACCEPT"), "{causes:?}");
    // A rule for the LAN's interface is right, although it does not admit the test pod.
    shell(&cluster, "n1", &format!("iptables -w -I INPUT -i eth0 -p tcp --dport 80 -j ACCEPT; umount {volumes}"));
    wait_for_problems(&cluster, &[]);
}

#[test]
fn lone_node_is_judged_by_tcp_and_accepts_a_silence() {
    let cluster = DevCluster::single_node();
    let filter = |hook: &str, rules: &str| {
        let table = format!("table inet site {{ chain rules {{ type filter hook {hook} priority 0; {rules} }}; }}");
        shell(&cluster, "n1", &format!("nft add table inet site; nft delete table inet site; nft '{table}'"));
    };
    filter("forward", "ip protocol icmp drop;");
    wait_for_doctor(&cluster, "n1", &["ok self-test local-pods"]);
    filter("output", "oifname quorate0 tcp flags syn / syn,ack drop;");
    wait_for_doctor(&cluster, "n1", &["FAIL self-test local-pods: the node cannot connect"]);
    filter("forward", "policy drop; ip protocol icmp accept;");
    wait_for_problems(&cluster, &["n1 PodTrafficBlocked"]);

    cluster.run("problems silence node/n1 PodTrafficBlokced --because test").assert_error(1, &["has no problem"]);
    let _ = cluster.run_ok("problems silence node/n1 PodTrafficBlocked --because deliberate --for 1h");
    wait_for_problems(&cluster, &[]);
    assert!(cluster.run_ok("problems").contains("Silenced node/n1: PodTrafficBlocked, until "));
    let _ = cluster.run_ok("problems unsilence node/n1 PodTrafficBlocked");
    wait_for_problems(&cluster, &["n1 PodTrafficBlocked"]);
}

#[test]
fn lost_packets_between_two_nodes_are_reported_by_both() {
    let cluster = DevCluster::without_hosts();
    let _ = cluster.run_ok("dev up --nodes 3 --pod-network direct");
    wait_for_doctor(&cluster, "n2", &["ok self-test peers: a pod reached n1, n3 "]);

    // A switch between the two has a smaller MTU.
    let range = cluster.json("get node n3").unwrap()["spec"]["podCIDR"].as_str().unwrap().to_owned();
    let chain = format!("type filter hook ingress device eth0 priority 0; ip saddr {range} ip length > 1200 drop;");
    shell(&cluster, "n2", &format!("nft 'table netdev switch {{ chain in {{ {chain} }}; }}'"));
    let causes = wait_for_problems(&cluster, &["n2 PeersUnreachable", "n3 PeersUnreachable"]);
    assert!(causes[0].starts_with("its pods reach the pods on n3 with small packets"), "{causes:?}");
    shell(&cluster, "n2", "nft delete table netdev switch");
    wait_for_problems(&cluster, &[]);
}

#[test]
fn upgrade_to_a_version_that_starts_no_container_is_undone() {
    // The broken version would still start containers with Docker.
    let cluster = DevCluster::on_native().with_one_host();
    cluster.load_images();
    let package = packages::build(cluster.directory(), Behavior::StartsNoContainers, 1).unwrap();
    let _ = cluster.run_ok(&format!("upgrade {} --detach --backup backup", package.path.display()));
    let status = wait_for("the upgrade to end", UPGRADE_TIMEOUT, || {
        sleep_for(Duration::from_secs(1));
        let status = cluster.json("upgrade status")?;
        ensure(status["phase"] == "Stopped" || status["phase"] == "Upgraded", status.to_string()).map(|()| status)
    });
    assert!(status.to_string().contains("the new version fails the check `containers`"), "{status}");
    cluster.apply(&pod_manifest("default", "web", "n1", "web").to_string());
    wait_for("a new pod", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 1, &["n1"]));
}
