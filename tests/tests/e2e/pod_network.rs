//! Pods reach pods of other nodes by their own names and addresses, whatever port they listen on, and so does whatever else runs on a host.

use quorate_tests::e2e::{
    cluster::{Cluster, HOSTS, PATIENCE},
    output::Said,
    pods,
    wait::{so, until},
};

/// Two members of a set, each on a host of its own. They listen on a port that their service names, and on one that nobody does.
const MEMBERS: &str = "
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

/// What a member says back to another, found by its name, at the port that nobody declared.
const ASK: &str = "address=$(nslookup -type=a db-1.db.default.svc.cluster.local | sed -n 's/^Address: //p' | head -n 1)
echo select 1 | nc -w 3 $address 5432";

#[test]
fn a_member_of_a_set_reaches_another_on_another_host_by_its_name_on_any_port() {
    let cluster = Cluster::up();
    cluster.load_images();
    cluster.apply(MEMBERS.trim_start());
    let members = until("two ready pods", PATIENCE, || pods::ready(&cluster, "db", 2, &HOSTS));
    assert_ne!(members[0].node, members[1].node);
    let in_first = |words: &[&str]| {
        let mut command = cluster.command("exec db-0 --");
        Said::by(command.args(words), b"")
    };

    // Whether the firewall also sees what crosses the pods' bridge is up to the machine.
    for sees in ["0", "1"] {
        for host in HOSTS {
            let mut command = cluster.command(&format!("dev exec {host} -- sh -c"));
            let set = format!("echo {sees} >/proc/sys/net/bridge/bridge-nf-call-iptables");
            let _ = Said::by(command.arg(set), b"").done();
        }
        until("a page of the other member", PATIENCE, || {
            let said = in_first(&["fetch", "db-1.db.default.svc.cluster.local", "8080"]);
            so(said.out.starts_with("hello from db-1"), said.to_string())
        });
        until("an answer from a port that nobody declared", PATIENCE, || {
            let said = in_first(&["sh", "-c", ASK]);
            so(said.out == "select 1\n", said.to_string())
        });
    }

    // These hosts have no other way to pods of others than this.
    let other = cluster.json("get pod db-1").unwrap();
    let address = other["status"]["podIP"].as_str().unwrap();
    for host in HOSTS {
        let said = cluster.feed(&format!("dev exec {host} -- busybox nc -w 3 {address} 5432"), "from a host\n").done();
        assert_eq!(said, "from a host\n", "on {host}");
    }

    // A machine that is no node any more has its network back.
    let captures = |host| cluster.on(host, "iptables -w -t nat -S").done().contains("QUORATE-PODS");
    assert!(captures("n3"));
    let _ = cluster.done("leave n3");
    until("a firewall without rules of ours", PATIENCE, || so(!captures("n3"), "they are there"));
}
