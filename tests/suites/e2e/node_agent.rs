//! The agent's duties to its host: log files for shippers, and eviction under memory pressure.

use std::{fs, path::Path};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    pods,
    wait::{ensure, wait_for},
};

/// Returns a pod on `n2` that runs `script` and has a tmpfs at `/ram`.
fn pod(name: &str, script: &str) -> String {
    format!(
        "
apiVersion: v1
kind: Pod
metadata:
  name: {name}
  labels: {{app: {name}}}
spec:
  nodeName: n2
  volumes: [{{name: ram, emptyDir: {{medium: Memory}}}}]
  containers:
    - name: main
      image: shop/hello:1
      command: [sh, -c, '{script}; sleep 600']
      volumeMounts: [{{name: ram, mountPath: /ram}}]
"
    )
}

/// A pod that mounts a file system in the kubelet directory, as a CSI driver does.
const MOUNTER: &str = "
apiVersion: v1
kind: Pod
metadata: {name: mounter}
spec:
  nodeName: n2
  volumes: [{name: plugins, hostPath: {path: /var/lib/kubelet/plugins, type: Directory}}]
  containers:
    - name: main
      image: shop/hello:1
      command: [sh, -c, 'cd /plugins; busybox mkdir mounted; busybox mount -t tmpfs tmpfs mounted; sleep 600']
      securityContext: {privileged: true}
      volumeMounts: [{name: plugins, mountPath: /plugins, mountPropagation: Bidirectional}]
";

/// Limits the memory of the sandbox's root cgroup, which contains all pods but no daemon.
fn limit_sandbox_memory(bytes: u64) {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let is_sandboxed = mounts.lines().any(|line| line.contains("/sandbox.") && line.contains(" /sys/fs/cgroup"));
    assert!(is_sandboxed, "this test changes the root cgroup, so it must run in tools/sandbox");
    let files = ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"];
    fs::write(files.into_iter().find(|file| Path::new(file).exists()).unwrap(), bytes.to_string()).unwrap();
}

#[test]
fn logs_are_linked_and_memory_hog_is_evicted() {
    limit_sandbox_memory(512 << 20);
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(&pod("talker", "echo greeting"));
    wait_for("a ready pod", WAIT_TIMEOUT, || pods::ready(&cluster, "talker", 1, &["n2"]));
    let files_with_log = |host: &str| cluster.exec_on(host, "grep -Rl greeting /var/log").stdout;
    wait_for("the log in both directories", WAIT_TIMEOUT, || {
        let files = files_with_log("n2");
        let expected = ["/var/log/pods/default_talker_", "/var/log/containers/talker_default_main-"];
        ensure(expected.iter().all(|prefix| files.contains(prefix)), files)
    });
    assert_eq!(files_with_log("n1"), "", "each host should have its own /var/log");

    cluster.apply(MOUNTER);
    wait_for("a driver's mount on its host", WAIT_TIMEOUT, || {
        let mounts = cluster.exec_on("n2", "cat /proc/mounts").stdout;
        ensure(mounts.contains(" /var/lib/kubelet/plugins/mounted "), mounts)
    });
    assert!(!cluster.exec_on("n1", "ls /var/lib/kubelet/plugins").expect_success().contains("mounted"));
    assert!(!fs::read_to_string("/proc/self/mounts").unwrap().contains("/plugins/mounted"));
    assert!(!Path::new("/var/lib/kubelet/plugins").exists(), "no host may use the machine's directory");

    cluster.apply(&pod("hog", "dd if=/dev/zero of=/ram/data bs=1M count=440"));
    wait_for("the eviction", WAIT_TIMEOUT, || {
        let status = cluster.json("get pod hog")?["status"].clone();
        let message = status["message"].as_str().unwrap_or_default();
        ensure(status["reason"] == "Evicted" && message.contains("low on resource: memory"), status.to_string())
    });
    cluster.apply(&pod("successor", "true"));
    wait_for("a later pod", WAIT_TIMEOUT, || pods::ready(&cluster, "successor", 1, &["n2"]));
    pods::ready(&cluster, "talker", 1, &["n2"]).unwrap();
}
