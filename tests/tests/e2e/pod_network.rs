//! Pod network tests: pods and host processes reach pods on other nodes by DNS name and pod IP, on
//! any port.

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    output::CommandOutput,
    pods,
    wait::{ensure, wait_for},
};

/// A StatefulSet with two pods on different hosts. They listen on the Service's port and on an
/// undeclared port.
const STATEFUL_SET: &str = "
apiVersion: v1
kind: Service
metadata:
  name: db
spec:
  clusterIP: None
  selector: {app: db}
  ports:
    - name: http
      port: 8080
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: db
spec:
  serviceName: db
  replicas: 2
  selector:
    matchLabels: {app: db}
  template:
    metadata:
      labels: {app: db}
    spec:
      terminationGracePeriodSeconds: 1
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - labelSelector:
                matchLabels: {app: db}
              topologyKey: kubernetes.io/hostname
      containers:
        - name: hello
          image: shop/hello:1
          command: [sh, -c, 'nc -ll -p 5432 -e /bin/cat & exec httpd -f -p 8080 -h /www']
";

/// Script that resolves the second pod by name and sends a line to its undeclared echo port.
const QUERY_SCRIPT: &str =
    "address=$(nslookup -type=a db-1.db.default.svc.cluster.local | sed -n 's/^Address: //p' | head -n 1)
echo select 1 | nc -w 3 $address 5432";

#[test]
fn pods_reach_each_other_across_hosts_on_any_port() {
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(STATEFUL_SET.trim_start());
    let members = wait_for("two ready pods", WAIT_TIMEOUT, || pods::ready(&cluster, "db", 2, &HOSTS));
    assert_ne!(members[0].node, members[1].node);
    let in_first = |words: &[&str]| {
        let mut command = cluster.command("exec db-0 --");
        CommandOutput::capture(command.args(words), b"")
    };

    // Test with and without bridge netfilter, because that setting varies between machines.
    for enabled in ["0", "1"] {
        for host in HOSTS {
            let mut command = cluster.command(&format!("dev exec {host} -- sh -c"));
            let set = format!("echo {enabled} >/proc/sys/net/bridge/bridge-nf-call-iptables");
            let _ = CommandOutput::capture(command.arg(set), b"").expect_success();
        }
        wait_for("a page from the other pod", WAIT_TIMEOUT, || {
            let output = in_first(&["fetch", "db-1.db.default.svc.cluster.local", "8080"]);
            ensure(output.stdout.starts_with("hello from db-1"), output.to_string())
        });
        wait_for("a response from the undeclared port", WAIT_TIMEOUT, || {
            let output = in_first(&["sh", "-c", QUERY_SCRIPT]);
            ensure(output.stdout == "select 1\n", output.to_string())
        });
    }

    // The hosts have no other route to remote pods, so this exercises Quorate's own forwarding.
    let other = cluster.json("get pod db-1").unwrap();
    let address = other["status"]["podIP"].as_str().unwrap();
    for host in HOSTS {
        let output = cluster
            .run_with_stdin(&format!("dev exec {host} -- busybox nc -w 3 {address} 5432"), "from a host\n")
            .expect_success();
        assert_eq!(output, "from a host\n", "on {host}");
    }

    // A node that leaves the cluster removes its firewall rules.
    let captures = |host| cluster.exec_on(host, "iptables -w -t nat -S").expect_success().contains("QUORATE-PODS");
    assert!(captures("n3"));
    let _ = cluster.run_ok("leave n3");
    wait_for("the Quorate firewall rules to be removed", WAIT_TIMEOUT, || {
        ensure(!captures("n3"), "the rules still exist")
    });
}
