//! The life of containers on a native node: daemon restarts, streams, pulls, Compose and a power cut.

use std::fs;

use quorate_tests::e2e::{
    cluster::WAIT_TIMEOUT,
    images, pods,
    port_forward::PortForward,
    process,
    wait::{ensure, wait_for},
};

use super::{cluster_with, wait_for_output, wait_for_pod, wait_for_runtime};
use crate::pod_network::shell;

/// A web server beside a container that logs consecutive numbers, and a pod that exits when a file appears.
const PODS: &str = "
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - {name: hello, image: 'shop/hello:1'}
    - name: counter
      image: shop/hello:1
      command: [sh, -c, 'while :; do echo $((++n)); echo $n >/shared/count; sleep 0.02; done']
      volumeMounts: [{name: shared, mountPath: /shared}]
  volumes: [{name: shared, hostPath: {path: /run/shared, type: DirectoryOrCreate}}]
---
apiVersion: v1
kind: Pod
metadata: {name: task}
spec:
  restartPolicy: Never
  containers:
    - name: task
      image: shop/hello:1
      command: [sh, -c, 'until [ -e /shared/exit ]; do sleep 0.1; done; echo last words; rm /shared/exit; exit 7']
      volumeMounts: [{name: shared, mountPath: /shared}]
  volumes: [{name: shared, hostPath: {path: /run/shared, type: DirectoryOrCreate}}]
";

#[test]
fn containers_outlive_the_daemon_and_return_after_a_power_cut() {
    let cluster = cluster_with("native");
    wait_for_runtime(&cluster, "n1", "native");
    cluster.load_images();
    cluster.apply(PODS);
    wait_for_pod(&cluster, "web");
    wait_for_pod(&cluster, "task");
    let statuses = || cluster.run_ok("get pod web -o jsonpath={.status.containerStatuses}");
    let (statuses_before, processes_before) = (statuses(), pods::containers(&cluster));

    // While the daemon is down, one container logs and another exits.
    process::kill_and_wait(cluster.daemon_pid("n1"));
    let count =
        || shell(&cluster, "n1", "cat /run/shared/count").trim().parse::<usize>().map_err(|error| error.to_string());
    let at_kill = wait_for("the counter", WAIT_TIMEOUT, count);
    shell(&cluster, "n1", "touch /run/shared/exit; while [ -e /run/shared/exit ]; do sleep 0.05; done");
    wait_for("more lines", WAIT_TIMEOUT, || ensure(count()? > at_kill + 20, "too few"));
    let _ = cluster.run_ok("dev up");
    let after_restart = wait_for("the counter", WAIT_TIMEOUT, count);
    let log = wait_for_output(&cluster, "logs web -c counter", &format!("\n{after_restart}\n"));
    assert!(log.lines().zip(1..).all(|(line, number): (_, usize)| line == number.to_string()), "{log}");
    wait_for_output(&cluster, "get pod task -o jsonpath={.status.containerStatuses[0].state}", "\"exitCode\":7");
    assert_eq!(cluster.run_ok("logs task"), "last words\n");
    assert_eq!(statuses(), statuses_before);
    let processes = pods::containers(&cluster);
    let is_unchanged = processes.iter().all(|(id, process)| processes_before.get(id) == Some(process));
    assert!(processes.len() >= 3 && is_unchanged, "{processes_before:#?} became {processes:#?}");

    let output = cluster.run_with_stdin("exec -i web -c hello -- sh", "echo out; echo err >&2; exit 3");
    assert!(output.code == Some(3) && output.stdout == "out\n" && output.stderr.starts_with("err\n"), "{output}");
    fs::write(cluster.directory().join("sent"), "payload").unwrap();
    let _ = cluster.run_ok("cp -c hello sent web:/tmp/file");
    assert_eq!(cluster.run_ok("exec web -c hello -- cat /tmp/file"), "payload");
    let _ = cluster.run_ok("cp -c hello web:/tmp/file received");
    assert_eq!(fs::read_to_string(cluster.directory().join("received")).unwrap(), "payload");
    let page = PortForward::spawn(&mut cluster.command("port-forward web :8080")).fetch();
    assert!(page.contains("hello from web"), "{page}");

    let _ = cluster.run_ok("dev kill --power n1");
    let _ = cluster.run_ok("dev start n1");
    wait_for_output(&cluster, "exec web -c hello --request-timeout 5s -- cat /www/healthz", "ok");
    wait_for_output(&cluster, "get pod web -o jsonpath={.status.containerStatuses[*].restartCount}", "1 1");
    assert_eq!(cluster.run_ok("get pod task -o jsonpath={.status.phase}").trim(), "Failed");
    let _ = cluster.run_ok("delete pod web task");
    wait_for("no container to be left", WAIT_TIMEOUT, || {
        let mounts = shell(&cluster, "n1", "grep /data/runtime/ /proc/mounts || true");
        ensure(mounts.is_empty() && pods::containers(&cluster).is_empty(), mounts)
    });
}

/// Pushes the archive `hello.tar` of the current directory to the registry on the host's loopback.
const PUSH: &str = r#"
tar -xf hello.tar; gzip --no-name layer.tar; registry=http://127.0.0.1:5000/v2/team/hello
request() { curl --silent --show-error --fail --noproxy '*' --retry 20 --retry-connrefused --retry-delay 1 "$@"; }
push() {
  digest=sha256:$(sha256sum "$1" | cut -c-64)
  upload=$(request -X POST -o /dev/null -w '%header{location}' $registry/blobs/uploads/)
  request -T "$1" "$upload&digest=$digest"
  printf '{"mediaType":"application/vnd.oci.image.%s","digest":"%s","size":%s}' "$2" "$digest" "$(wc -c <"$1")"
}
config=$(push ????????????????*.json config.v1+json); layer=$(push layer.tar.gz layer.v1.tar+gzip)
type=application/vnd.oci.image.manifest.v1+json
request -X PUT -H "Content-Type: $type" $registry/manifests/1 \
  --data-binary "{\"schemaVersion\":2,\"mediaType\":\"$type\",\"config\":$config,\"layers\":[$layer]}"
"#;

const PROJECT: &str = "
name: site
services:
  web:
    image: 127.0.0.1:5000/team/hello:1
    expose: [8080]
    init: true
    healthcheck: {test: [CMD, cat, /www/healthz], interval: 1s}
  client:
    image: 127.0.0.1:5000/team/hello:1
    command: sleep 9999
    depends_on: {web: {condition: service_healthy}}
";

#[test]
fn compose_project_runs_an_image_from_a_registry() {
    let cluster = cluster_with("native");
    let directory = images::hello(&cluster.directory().join("images")).with_file_name("");
    let settings = format!(
        "{{version: 0.1, storage: {{filesystem: {{rootdirectory: '{}'}}}}, http: {{addr: '127.0.0.1:5000'}}}}",
        directory.join("registry").display()
    );
    fs::write(directory.join("registry.yaml"), settings).unwrap();
    let serve = format!("dev exec n1 -- docker-registry serve {}", directory.join("registry.yaml").display());
    let _registry = cluster.spawn_extra_daemon(&serve, &directory.join("registry.log"));
    shell(&cluster, "n1", &format!("cd {}\n{PUSH}", directory.display()));

    fs::write(cluster.directory().join("compose.yaml"), PROJECT).unwrap();
    let _ = cluster.run_ok("compose up");
    wait_for_output(&cluster, "exec -n site deploy/client -- fetch web.site.svc.cluster.local 8080", "hello from");
    // Many projects name the address of Docker's resolver.
    wait_for_output(&cluster, "exec -n site deploy/client -- nslookup -type=a web 127.0.0.11", "Address: 10.21");
    // Only the registry had the image, and `up` has pinned the digest that the node found there.
    wait_for_output(&cluster, "events -n site", "127.0.0.1:5000/team/hello:1@sha256:");
}
