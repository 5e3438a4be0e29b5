//! Container feature tests on real engines: probes, lifecycle hooks, `subPath` mounts, devices,
//! seccomp profiles and foreground deletion.

use std::fs;

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    pods, process,
    wait::{ensure, wait_for},
};

/// A pod whose startup and readiness probes check for marker files. The markers and the hooks' log
/// are in a `subPath` of a host directory.
const TILL: &str = "
apiVersion: v1
kind: Pod
metadata: {name: till, labels: {app: till}}
spec:
  volumes:
    - {name: notes, hostPath: {path: NOTES, type: Directory}}
    - {name: site, configMap: {name: site}}
  containers:
    - name: till
      image: shop/hello:1
      command: [sh, -c, 'trap exit TERM; httpd -f -p 8080 -h /www & wait']
      volumeMounts:
        - {name: notes, mountPath: /notes, subPath: till}
        - {name: site, mountPath: /www/greeting, subPath: greeting}
      startupProbe: {exec: {command: [cat, /notes/begun]}, periodSeconds: 1, timeoutSeconds: 10, failureThreshold: 600}
      readinessProbe: {exec: {command: [cat, /notes/open]}, periodSeconds: 1, timeoutSeconds: 10}
      livenessProbe: {httpGet: {path: /healthz, port: 8080}, periodSeconds: 1, timeoutSeconds: 10}
      lifecycle:
        postStart: {exec: {command: [sh, -c, 'echo started >> /notes/hooks']}}
        preStop: {exec: {command: [sh, -c, 'echo stopping >> /notes/hooks']}}
";

#[test]
fn probes_hooks_and_foreground_deletion_work() {
    let cluster = DevCluster::up();
    cluster.load_images();
    let notes = cluster.directory().join("notes");
    fs::create_dir(&notes).unwrap();
    // The pods take three seconds to stop, so an owner that is deleted first would disappear well
    // before them.
    cluster.apply(&pods::deployment("web", 2).replace("GracePeriodSeconds: 1", "GracePeriodSeconds: 3"));
    cluster.apply(&pods::config_map("site", "greeting", "good day"));
    cluster.apply(&TILL.replace("NOTES", &notes.display().to_string()));

    let touch = |name: &str| fs::write(notes.join("till").join(name), "").unwrap();
    let hooks = || fs::read_to_string(notes.join("till/hooks")).unwrap();
    let fails = |probe: &str| {
        wait_for(probe, WAIT_TIMEOUT, || {
            let events = cluster.run_ok("events --for pod/till");
            ensure(events.contains(probe), events.as_str()).map(|()| events)
        })
    };
    let wait_until_ready = |restarts: u64| {
        wait_for("a ready pod with the expected restart count", WAIT_TIMEOUT, || {
            let tills = pods::ready(&cluster, "till", 1, &HOSTS)?;
            ensure(tills[0].restarts == restarts, format!("{tills:#?} instead of {restarts} restarts"))
        });
    };
    let events = fails("Startup probe failed: exit code 1: cat: can't open '/notes/begun'");
    assert!(!events.contains("Readiness probe"), "no other probe may run before the startup probe succeeds\n{events}");
    assert_eq!(hooks(), "started\n");
    touch("begun");
    fails("Readiness probe failed: exit code 1: cat: can't open '/notes/open'");
    touch("open");
    wait_until_ready(0);
    assert_eq!(cluster.run_ok("exec till -- cat /www/greeting"), "good day");

    // The restarted container has the file again, because it is part of the image.
    let _ = cluster.run_ok("exec till -- rm /www/healthz");
    fails("Liveness probe failed: HTTP probe failed with statuscode: 404");
    wait_until_ready(1);
    assert_eq!(hooks(), "started\nstopping\nstarted\n");
    let _ = cluster.run_ok("delete pod till");
    assert_eq!(hooks(), "started\nstopping\nstarted\nstopping\n");

    wait_for("two ready pods", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 2, &HOSTS));
    let _ = cluster.run_ok("delete deployment web --cascade=foreground --timeout 60s");
    let left = cluster.run_ok("get replicasets,pods -o name");
    assert!(left.trim().is_empty(), "the Deployment was deleted before its dependents\n{left}");
}

/// CDI specification of a fake printer device, backed by `/dev/null`.
const PRINTER: &str = "
cdiVersion: 0.6.0
kind: shop.example/printer
devices:
  - name: front
    containerEdits:
      env: [PRINTER=/dev/printer]
      deviceNodes: [{path: /dev/printer, hostPath: /dev/null}]
";

/// A seccomp profile that allows all system calls except those that create directories.
const NO_DIRECTORIES: &str = "{\"defaultAction\": \"SCMP_ACT_ALLOW\",
    \"syscalls\": [{\"names\": [\"mkdir\", \"mkdirat\"], \"action\": \"SCMP_ACT_ERRNO\"}]}";

/// Pods that need a device or a profile that only one host has, and a pod that requests more GPUs
/// than any host has.
const DEMANDING_PODS: &str = "
apiVersion: v1
kind: Pod
metadata: {name: prints}
spec:
  restartPolicy: Never
  containers:
    - name: work
      image: shop/hello:1
      command: [sh, -c, '[ -c $PRINTER ] && echo receipt > $PRINTER && echo printed on $PRINTER']
      resources: {limits: {shop.example/printer: '1'}}
---
apiVersion: v1
kind: Pod
metadata: {name: confined}
spec:
  restartPolicy: Never
  nodeSelector: {kubernetes.io/hostname: n3}
  securityContext: {seccompProfile: {type: Localhost, localhostProfile: no-directories.json}}
  containers:
    - name: work
      image: shop/hello:1
      command: [sh, -c, 'busybox mkdir /new 2>&1']
---
apiVersion: v1
kind: Pod
metadata: {name: learns}
spec:
  containers:
    - name: work
      image: shop/hello:1
      resources: {limits: {nvidia.com/gpu: '1000'}}
";

#[test]
fn pod_gets_devices_and_seccomp_or_reports_shortage() {
    let cluster = DevCluster::up();
    cluster.load_images();
    let profiles = cluster.data_dir("n3").join("seccomp");
    fs::create_dir_all(&profiles).unwrap();
    fs::write(profiles.join("no-directories.json"), NO_DIRECTORIES).unwrap();
    let printer = cluster.directory().join("printer.yaml");
    fs::write(&printer, PRINTER).unwrap();
    // Each host has its own `/run`, and its daemon discovers devices at startup.
    let _ =
        cluster.exec_on("n3", &format!("install -D {} /var/run/cdi/printer.yaml", printer.display())).expect_success();
    process::kill_and_wait(cluster.daemon_pid("n3"));
    let _ = cluster.run_ok("dev up");

    cluster.apply(DEMANDING_PODS);
    for (pod, words) in [("prints", "printed on /dev/printer"), ("confined", "Operation not permitted")] {
        wait_for(words, WAIT_TIMEOUT, || {
            let output = cluster.run(&format!("logs {pod}"));
            ensure(output.stdout.contains(words), output.to_string())
        });
    }
    assert_eq!(cluster.json("get pod prints").unwrap()["spec"]["nodeName"], "n3", "no other host has a printer");
    wait_for("the single reason why the pod is pending", WAIT_TIMEOUT, || {
        let output = cluster.run_ok("explain why pod/learns");
        ensure(
            output == "pod/learns is waiting for a node: 0/3 nodes are available: 3 Insufficient nvidia.com/gpu\n",
            output,
        )
    });
}
