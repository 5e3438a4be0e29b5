//! Clusters that mix both runtimes, and a node that switches between them.

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use quorate_tests::{
    e2e::{
        cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
        images, machine, pods, process,
        wait::{ensure, wait_for},
    },
    launch,
};

use super::{cluster_with, wait_for_output, wait_for_pod, wait_for_runtime};
use crate::pod_network::shell;

const SHOP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/shop");

/// A pod that needs all images of the shop on the host `HOST`.
const CLIENT: &str = "
apiVersion: v1
kind: Pod
metadata: {name: client-HOST}
spec:
  nodeName: HOST
  terminationGracePeriodSeconds: 1
  containers:
    - {name: hello, image: 'shop/hello:1', command: [sleep, '9999']}
    - {name: auth, image: 'shop/auth:1', command: [sleep, '9999']}
    - {name: frontend, image: 'shop/frontend:1', command: [sleep, '9999']}
";

fn wait_for_front_page(cluster: &DevCluster, host: &str) {
    let fetch = format!("exec client-{host} -c hello -- fetch frontend.default.svc.cluster.local");
    wait_for(&format!("the whole front page on {host}"), WAIT_TIMEOUT, || {
        let page = cluster.run(&fetch);
        ensure(page.stdout.contains("hello: hello from") && !page.stdout.contains("no response"), page.to_string())
    });
}

#[test]
fn shop_runs_on_both_runtimes_and_survives_a_killed_host() {
    let cluster = cluster_with("docker,native,native");
    wait_for_runtime(&cluster, "n1", "docker");
    wait_for_runtime(&cluster, "n2", "native");
    assert!(cluster.exec_on("n2", "docker version").code != Some(0), "n2 must have no Docker Engine");

    // Each image starts on one node, so it must cross to the other runtime.
    let archives = images::hello(&cluster.directory().join("images"));
    for (image, number) in [("hello", 1), ("auth", 2), ("frontend", 3)] {
        let archive = archives.with_file_name(format!("{image}.tar"));
        let node = format!("-l kubernetes.io/hostname=n{number} --endpoint 10.99.0.{number}:7443");
        let _ = cluster.run_ok(&format!("image load {node} {}", archive.display()));
    }
    let _ = cluster.run_ok(&format!("apply -f {SHOP}"));
    for host in HOSTS {
        cluster.apply(&CLIENT.replace("HOST", host));
    }
    let digests = HOSTS.map(|host| {
        wait_for_pod(&cluster, &format!("client-{host}"));
        wait_for_front_page(&cluster, host);
        let ids =
            cluster.run_ok(&format!("get pod client-{host} -o jsonpath={{.status.containerStatuses[*].imageID}}"));
        ids.split_whitespace().map(|id| id.rsplit_once("sha256:").unwrap().1.to_owned()).collect::<Vec<_>>()
    });
    assert!(digests[0].len() == 3 && digests.iter().all(|other| *other == digests[0]), "{digests:#?}");

    let _ = cluster.run_ok("dev kill n2");
    for (app, replicas) in [("hello", 3), ("auth", 1), ("frontend", 1)] {
        wait_for("pods on the remaining hosts", WAIT_TIMEOUT, || pods::ready(&cluster, app, replicas, &["n1", "n3"]));
    }
    wait_for_front_page(&cluster, "n1");
    wait_for_front_page(&cluster, "n3");

    let _ = cluster.run_ok("dev start n2");
    cluster.wait_for_voters();
    let _ = cluster.run_ok("dev down");
    assert_eq!(machine::cluster_resources(), Vec::<String>::new());
}

/// One pod for each feature that only the native runtime has.
const NATIVE_ONLY: &str = "
apiVersion: v1
kind: Pod
metadata: {name: users}
spec:
  hostUsers: false
  containers: [{name: hello, image: 'shop/hello:1', volumeMounts: [{name: scratch, mountPath: /scratch}]}]
  volumes: [{name: scratch, emptyDir: {}}]
---
apiVersion: v1
kind: Pod
metadata: {name: volume}
spec:
  containers: [{name: hello, image: 'shop/hello:1', volumeMounts: [{name: auth, mountPath: /auth}]}]
  volumes: [{name: auth, image: {reference: 'shop/auth:1'}}]
---
apiVersion: v1
kind: Pod
metadata: {name: limits}
spec:
  restartPolicy: Never
  resources: {limits: {memory: 32Mi}}
  containers: [{name: hello, image: 'shop/hello:1', command: [busybox, dd, if=/dev/zero, of=/dev/null, bs=64M, count=1]}]
";

#[test]
fn native_features_are_scheduled_to_the_native_node_and_take_effect() {
    let cluster = cluster_with("docker");
    cluster.apply(NATIVE_ONLY);
    wait_for_output(&cluster, "get pods -o jsonpath={.items[*].status.conditions[0].status}", "False False False");

    let _ = cluster.run_ok("dev up --nodes 2 --runtime docker,native");
    let hello = images::hello(&cluster.directory().join("images"));
    let _ = cluster.run_ok(&format!("image load {} {}", hello.display(), hello.with_file_name("auth.tar").display()));
    wait_for_output(&cluster, "get pods -o jsonpath={.items[*].spec.nodeName}", "n2 n2 n2");

    wait_for_pod(&cluster, "users");
    let map = cluster.run_ok("exec users -- cat /proc/self/uid_map");
    let map: Vec<u64> = map.split_whitespace().map(|number| number.parse().unwrap()).collect();
    assert!(map[0] == 0 && map[1] >= 65536 && map[2] == 65536, "{map:?}");
    let script = "echo x >/scratch/file; busybox stat -c %u /scratch/file /bin/busybox";
    assert_eq!(cluster.run_with_stdin("exec -i users -- sh -e", script).expect_success(), "0\n0\n");

    wait_for_pod(&cluster, "volume");
    let page = cluster.run_ok("exec volume -- cat /auth/www/cgi-bin/index.cgi");
    assert_eq!(page, std::fs::read_to_string(format!("{SHOP}/www/auth.sh")).unwrap());
    let written = cluster.run("exec volume -- busybox touch /auth/file");
    assert!(written.stderr.contains("Read-only file system"), "{written}");

    // The container has no limit of its own.
    wait_for_output(&cluster, "get pod limits -o jsonpath={.status.containerStatuses[0].state}", "OOMKilled");
}

/// A pod that appends a line to its persistent volume at each start.
const DIARY: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: diary}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: diary}
spec:
  selector: {matchLabels: {app: diary}}
  template:
    metadata: {labels: {app: diary}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: hello
          image: shop/hello:1
          command: [sh, -c, 'echo start >>/data/diary; exec httpd -f -p 8080 -h /www']
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: diary}}]
";

#[test]
fn node_switches_its_runtime_and_keeps_its_volumes_and_images() {
    let cluster = cluster_with("docker");
    let _ = cluster.run_ok(&format!("image load {}", images::hello(&cluster.directory().join("images")).display()));
    cluster.apply(DIARY);
    cluster.apply(&pods::service("diary"));
    let read_diary = "exec deploy/diary --request-timeout 5s -- cat /data/diary";
    wait_for_output(&cluster, read_diary, "start\n");

    let data = cluster.data_dir("n1");
    let up = format!(
        "up --context dev --name n1 --listen 10.99.0.1:7443 --data-dir {} --docker unix://{} \
         --cgroup-parent /quorate-dev/n1",
        data.display(),
        data.with_file_name("docker.sock").display()
    );
    process::terminate_and_wait(cluster.daemon_pid("n1"));
    let refused = cluster.start_expecting_failure(Some("n1"), &format!("{up} --runtime native"));
    refused.assert_error(1, &["failed to switch the container runtime"]);
    let _ = cluster.run_ok("dev up");

    let mut daemons = Vec::new();
    for (runtime, starts) in [("native", 2), ("docker", 3)] {
        let daemon = cluster.daemon_pid("n1");
        kill(Pid::from_raw(daemon), Signal::SIGUSR1).unwrap();
        wait_for("the node to shut down", WAIT_TIMEOUT, || ensure(!process::is_running(daemon), "it is running"));
        let command = format!("dev exec n1 -- {} {up} --runtime {runtime}", launch::binary().unwrap().display());
        daemons.push(cluster.spawn_extra_daemon(&command, &data.with_file_name(format!("{runtime}-node.log"))));
        wait_for_runtime(&cluster, "n1", runtime);
        wait_for_output(&cluster, read_diary, &"start\n".repeat(starts));
        // This needs the bridge, DNS and hairpin mode.
        wait_for_output(&cluster, "exec deploy/diary -- fetch diary.default.svc.cluster.local", "hello from diary");
        assert_eq!(shell(&cluster, "n1", "docker ps --all --quiet").is_empty(), runtime == "native");
    }
}
