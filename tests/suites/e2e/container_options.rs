//! The Compose keys that become container options, on a real engine.

use std::fs;

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    wait::{ensure, wait_for},
};

/// The device is a harmless one that every engine has, under a path that no container has by default.
const PROJECT: &str = r#"
name: keys
services:
  app:
    image: guestbook/nginx:1
    command: sleep 3600
    restart: on-failure
    stop_grace_period: 1s
    user: postgres:root
    group_add: [postgres]
    hostname: mail.example.test
    devices: ["/dev/zero:/dev/sensor:r"]
    sysctls: [net.core.somaxconn=777, net.ipv6.conf.all.disable_ipv6=0, kernel.msgmax=9000]
    ulimits: {nofile: {soft: 500, hard: 600}}
    pids_limit: 40
    shm_size: 8m
  setup:
    image: guestbook/nginx:1
    command: sh -c "echo done"
"#;

/// The limits are those of the main process. In `runc exec` 1.1.5, the Go runtime can race with runc,
/// and raise the new process's soft limit to the hard one.
const INSPECTION: &str = "\
busybox id -un; busybox id -gn; busybox id -G | busybox grep -o 999; hostname
busybox awk '/^Max open files/ { print $4; print $5 }' /proc/1/limits
cat /proc/sys/net/core/somaxconn /proc/sys/net/ipv6/conf/eth0/disable_ipv6 /proc/sys/kernel/msgmax
busybox head -c 3 /dev/sensor | busybox wc -c
cat /sys/fs/cgroup/pids.max 2>/dev/null || cat /sys/fs/cgroup/pids/pids.max
";

#[test]
fn docker_settings_take_effect_within_pod_security() {
    // In the sandbox on cgroup v1, crun does not show a container its own `pids.max`.
    let cluster = DevCluster::on_docker().with_one_host();
    cluster.load_guestbook_images();
    let file = cluster.directory().join("compose.yaml");
    fs::write(&file, PROJECT).unwrap();
    let _ = cluster.run_ok(&format!("compose -f {} up", file.display()));

    let seen = cluster.run_with_stdin("exec -i -n keys deploy/app -- sh", INSPECTION).expect_success();
    let expected = ["postgres", "root", "999", "mail.example.test", "500", "600", "777", "0", "9000", "3", "40"];
    assert_eq!(seen.lines().collect::<Vec<_>>(), expected);

    let _ = cluster.run_ok("rollout status deploy/setup -n keys");
    wait_for("the one-off service to complete", WAIT_TIMEOUT, || {
        let pods = cluster.json("get pods -n keys -l quorate.dev/compose-service=setup")?;
        let status = &pods["items"][0]["status"];
        let container = &status["containerStatuses"][0];
        let has_run_once = container["state"]["terminated"]["exitCode"] == 0 && container["restartCount"] == 0;
        ensure(has_run_once && status["phase"] == "Running", status.to_string())
    });

    let change = "annotate pods --all -n keys --overwrite quorate.dev/container-options={}";
    let refused = cluster.run(change);
    assert!(refused.stderr.contains("of a pod is immutable"), "{refused}");
    let stricter = cluster.run("label namespace keys pod-security.kubernetes.io/enforce=baseline");
    assert!(stricter.stderr.contains("forbidden sysctls, host devices"), "{stricter}");
    let _ = cluster.run_ok("drain n1 --dry-run");
}
