//! What containers ask of their nodes, on real engines: probes, hooks, parts of volumes, devices, system calls. And an owner that goes after its
//! pods.

use std::fs;

use quorate_tests::e2e::{
    cluster::{Cluster, HOSTS, PATIENCE},
    pods, process,
    wait::{so, until},
};

/// A till that has begun, and is open, when there are notes of that. It sees its own part of all notes, where its hooks leave their marks.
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
fn a_container_is_asked_how_it_is_and_told_what_becomes_of_it_and_a_deployment_may_go_after_its_pods() {
    let cluster = Cluster::up();
    cluster.load_images();
    let notes = cluster.directory().join("notes");
    fs::create_dir(&notes).unwrap();
    // They take three seconds to stop: an owner that went first would be gone long before them.
    cluster.apply(&pods::deployment("web", 2).replace("GracePeriodSeconds: 1", "GracePeriodSeconds: 3"));
    cluster.apply(&pods::config_map("site", "greeting", "good day"));
    cluster.apply(&TILL.replace("NOTES", &notes.display().to_string()));

    let note = |name: &str| fs::write(notes.join("till").join(name), "").unwrap();
    let hooks = || fs::read_to_string(notes.join("till/hooks")).unwrap();
    let fails = |probe: &str| {
        until(probe, PATIENCE, || {
            let events = cluster.done("events --for pod/till");
            so(events.contains(probe), events.as_str()).map(|()| events)
        })
    };
    let is_open = |restarts: u64| {
        until("an open till, started again so many times", PATIENCE, || {
            let tills = pods::ready(&cluster, "till", 1, &HOSTS)?;
            so(tills[0].restarts == restarts, format!("{tills:#?} instead of {restarts} restarts"))
        });
    };
    let events = fails("Startup probe failed: exit code 1: cat: can't open '/notes/begun'");
    assert!(!events.contains("Readiness probe"), "it is asked nothing else until it has begun\n{events}");
    assert_eq!(hooks(), "started\n");
    note("begun");
    fails("Readiness probe failed: exit code 1: cat: can't open '/notes/open'");
    note("open");
    is_open(0);
    assert_eq!(cluster.done("exec till -- cat /www/greeting"), "good day");

    // The next container has the file again, which is its image's.
    let _ = cluster.done("exec till -- rm /www/healthz");
    fails("Liveness probe failed: HTTP probe failed with statuscode: 404");
    is_open(1);
    assert_eq!(hooks(), "started\nstopping\nstarted\n");
    let _ = cluster.done("delete pod till");
    assert_eq!(hooks(), "started\nstopping\nstarted\nstopping\n");

    until("two ready pods", PATIENCE, || pods::ready(&cluster, "web", 2, &HOSTS));
    let _ = cluster.done("delete deployment web --cascade=foreground --timeout 60s");
    let left = cluster.done("get replicasets,pods -o name");
    assert!(left.trim().is_empty(), "the deployment is gone before\n{left}");
}

/// A printer as its vendor describes it: `/dev/null` under another name.
const PRINTER: &str = "
cdiVersion: 0.6.0
kind: shop.example/printer
devices:
  - name: front
    containerEdits:
      env: [PRINTER=/dev/printer]
      deviceNodes: [{path: /dev/printer, hostPath: /dev/null}]
";

/// A seccomp profile: all system calls but those that make directories.
const NO_DIRECTORIES: &str = "{\"defaultAction\": \"SCMP_ACT_ALLOW\",
    \"syscalls\": [{\"names\": [\"mkdir\", \"mkdirat\"], \"action\": \"SCMP_ACT_ERRNO\"}]}";

/// Pods that ask for what one host has, and one that asks for more GPUs than any machine has.
const ASKING: &str = "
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
fn a_pod_has_the_devices_and_the_rules_of_its_node_or_says_which_ones_it_waits_for() {
    let cluster = Cluster::up();
    cluster.load_images();
    let profiles = cluster.data("n3").join("seccomp");
    fs::create_dir_all(&profiles).unwrap();
    fs::write(profiles.join("no-directories.json"), NO_DIRECTORIES).unwrap();
    let printer = cluster.directory().join("printer.yaml");
    fs::write(&printer, PRINTER).unwrap();
    // Each host has a `/run` of its own, and its daemon looks for devices when it starts.
    let _ = cluster.on("n3", &format!("install -D {} /var/run/cdi/printer.yaml", printer.display())).done();
    process::end(cluster.daemon("n3"));
    let _ = cluster.done("dev up");

    cluster.apply(ASKING);
    for (pod, words) in [("prints", "printed on /dev/printer"), ("confined", "Operation not permitted")] {
        until(words, PATIENCE, || {
            let said = cluster.run(&format!("logs {pod}"));
            so(said.out.contains(words), said.to_string())
        });
    }
    assert_eq!(cluster.json("get pod prints").unwrap()["spec"]["nodeName"], "n3", "no other host has a printer");
    until("the one reason why a pod waits", PATIENCE, || {
        let said = cluster.done("explain why pod/learns");
        so(said == "pod/learns waits for a node: 0 of 3 nodes fit: 3 short of nvidia.com/gpu\n", said)
    });
}
