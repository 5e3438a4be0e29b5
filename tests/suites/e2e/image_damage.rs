//! Images after a power failure or other damage, and a node that cannot start pod sandboxes.

use std::{collections::BTreeSet, fs, path::Path, process::Stdio, thread};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    images,
    machine::DEV_STATE_DIR,
    pods,
    wait::{ensure, wait_for},
};

/// The repository in which the engine lists a loaded image.
const LOADED: &str = "quorate/image";
/// The repository of the sandbox image.
const SANDBOX: &str = "quorate/holder";

/// A pod whose sandbox cannot start on any node.
const INVALID_POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: invalid}
spec:
  nodeName: n2
  securityContext:
    sysctls: [{name: net.ipv4.ip_local_port_range, value: none}]
  containers: [{name: main, image: 'shop/hello:1'}]
";

/// A pod in the host network.
const HOST_NETWORK_POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: host, labels: {app: host}}
spec:
  nodeName: n3
  hostNetwork: true
  containers: [{name: main, image: 'shop/hello:1'}]
";

fn deploy_on(cluster: &DevCluster, name: &str, host: &str) {
    let selector = format!("    spec:\n      nodeSelector: {{kubernetes.io/hostname: {host}}}\n");
    cluster.apply(&pods::deployment(name, 1).replace("    spec:\n", &selector));
}

fn wait_until_running(cluster: &DevCluster, name: &str, host: &str) {
    wait_for(&format!("{name} to run on {host}"), WAIT_TIMEOUT, || pods::ready(cluster, name, 1, &[host]));
}

fn output_on(cluster: &DevCluster, host: &str, command: &str) -> String {
    cluster.exec_on(host, command).expect_success().trim().to_owned()
}

/// Returns the path on the host of a file in the top layer of a repository's only image.
fn layer_file(cluster: &DevCluster, host: &str, repository: &str, file: &str) -> String {
    let id = output_on(cluster, host, &format!("docker images --quiet {repository}"));
    let layer = output_on(cluster, host, &format!("docker inspect --format {{{{.GraphDriver.Data.UpperDir}}}} {id}"));
    assert!(layer.ends_with("/diff"), "{layer}");
    format!("{layer}/{file}")
}

/// Empties a file of an image, as a power failure does.
fn damage(cluster: &DevCluster, host: &str, repository: &str, file: &str) {
    output_on(cluster, host, &format!("truncate --size=0 {}", layer_file(cluster, host, repository, file)));
}

fn is_busybox_empty(cluster: &DevCluster, host: &str) -> bool {
    let file = layer_file(cluster, host, LOADED, "bin/busybox");
    output_on(cluster, host, &format!("stat --format=%s {file}")) == "0"
}

/// Returns the status and the message of a node's `Ready` condition.
fn readiness(cluster: &DevCluster, host: &str) -> Result<String, String> {
    let node = cluster.json(&format!("get node {host}"))?;
    let conditions = node["status"]["conditions"].as_array().unwrap();
    let ready = conditions.iter().find(|condition| condition["type"] == "Ready").unwrap();
    Ok(format!("{}: {}", ready["status"].as_str().unwrap(), ready["message"].as_str().unwrap_or_default()))
}

#[test]
fn loaded_image_survives_a_power_failure_and_damage_is_repaired() {
    let cluster = DevCluster::on_docker().with_three_hosts();
    let archive = images::hello(&cluster.directory().join("images"));
    let load = format!("image load {}", archive.display());
    let _ = cluster.run_ok(&load);
    let _ = cluster.run_ok("dev kill --power n1 n2 n3");
    let _ = cluster.run_ok("dev up");
    cluster.wait_for_voters();
    for host in HOSTS {
        assert!(!is_busybox_empty(&cluster, host), "the acknowledged image is not durable on {host}");
    }

    // With no intact copy left, loading again repairs every node.
    for host in HOSTS {
        damage(&cluster, host, LOADED, "bin/busybox");
    }
    let _ = cluster.run_ok(&load);
    for host in HOSTS {
        assert!(!is_busybox_empty(&cluster, host), "loading again did not repair {host}");
    }

    // A failed load changes no image.
    let engine_images = || HOSTS.map(|host| output_on(&cluster, host, "docker images --all --quiet --no-trunc"));
    let before = engine_images();
    let whole = fs::read(&archive).unwrap();
    let truncated = cluster.directory().join("truncated.tar");
    fs::write(&truncated, &whole[..whole.len() / 2]).unwrap();
    assert_ne!(cluster.run(&format!("image load {}", truncated.display())).code, Some(0));
    assert_eq!(engine_images(), before);

    // A failing container reveals the damage. Of the two peers, only n1 has an intact copy to send.
    damage(&cluster, "n2", LOADED, "bin/busybox");
    damage(&cluster, "n3", LOADED, "bin/busybox");
    deploy_on(&cluster, "web", "n3");
    wait_until_running(&cluster, "web", "n3");
}

/// Loads an archive on n1, and cuts the power once a directory of the engine has a new entry.
fn interrupt_load(cluster: &DevCluster, archive: &Path, step: &str) {
    let directory = Path::new(DEV_STATE_DIR).join("n1/docker").join(step);
    // Names are compared instead of counts, because the self-test's container removes its entries.
    let entries = || fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().file_name()).collect::<BTreeSet<_>>();
    let (before, daemon) = (entries(), Pid::from_raw(cluster.daemon_pid("n1")));
    let mut command = cluster.command(&format!("image load {}", archive.display()));
    let mut load = command.stdout(Stdio::null()).spawn().unwrap();
    while entries().is_subset(&before) && load.try_wait().unwrap().is_none() {
        thread::yield_now();
    }
    // A cut takes longer than the rest of the load, so the daemon is frozen before it syncs the image.
    kill(daemon, Signal::SIGSTOP).unwrap();
    assert!(!entries().is_subset(&before), "the load ended before it wrote to {step}");
    let _ = cluster.run_ok("dev kill --power n1");
    load.kill().unwrap();
    load.wait().unwrap();
    let _ = cluster.run_ok("dev start n1");
    let _ = cluster.run_ok("wait node/n1 --for condition=Ready");
}

#[test]
fn load_can_be_repeated_after_a_power_cut_at_any_step() {
    let cluster = DevCluster::on_docker().with_one_host();
    let _ = cluster.run_ok("wait node/n1 --for condition=Ready");
    let hello = images::hello(&cluster.directory().join("images"));
    let steps = [
        ("auth.tar", "overlay2"),
        ("frontend.tar", "image/overlay2/layerdb/sha256"),
        ("hello.tar", "image/overlay2/imagedb/content/sha256"),
    ];
    for (loaded, (file, step)) in steps.into_iter().enumerate() {
        let archive = hello.with_file_name(file);
        interrupt_load(&cluster, &archive, step);
        // An export compares every file with its checksum.
        let intact_images = || {
            let listed = output_on(&cluster, "n1", &format!("docker images --quiet {LOADED}"));
            for id in listed.lines() {
                let saved = cluster.exec_on("n1", &format!("docker save --output /run/saved.tar {id}"));
                ensure(saved.code == Some(0), saved.to_string())?;
            }
            Ok::<usize, String>(listed.lines().count())
        };
        wait_for("a damaged image to be discarded", WAIT_TIMEOUT, intact_images);
        let _ = cluster.run_ok(&format!("image load {}", archive.display()));
        assert_eq!(intact_images(), Ok(loaded + 1), "{step}");
    }
    deploy_on(&cluster, "web", "n1");
    wait_until_running(&cluster, "web", "n1");
}

#[test]
fn node_repairs_its_sandbox_image_and_is_not_ready_while_sandboxes_fail() {
    let cluster = DevCluster::on_docker().with_three_hosts();
    cluster.load_images();
    cluster.apply(INVALID_POD);
    wait_for("the invalid pod's sandbox to fail", WAIT_TIMEOUT, || {
        let pod = cluster.json("get pod invalid")?.to_string();
        ensure(pod.contains("CreatePodSandboxError"), pod)
    });

    damage(&cluster, "n1", SANDBOX, "holder");
    deploy_on(&cluster, "repaired", "n1");
    wait_until_running(&cluster, "repaired", "n1");

    // A sandbox in the host network has no network setup that could fail.
    damage(&cluster, "n3", SANDBOX, "holder");
    cluster.apply(HOST_NETWORK_POD);
    wait_until_running(&cluster, "host", "n3");

    // The engine cannot create any container while this directory is immutable.
    let containers = output_on(&cluster, "n3", "docker info --format {{.DockerRootDir}}") + "/containers";
    output_on(&cluster, "n3", &format!("chattr +i {containers}"));
    deploy_on(&cluster, "blocked", "n3");
    wait_for("n3 to report the fault", WAIT_TIMEOUT, || {
        let ready = readiness(&cluster, "n3")?;
        ensure(ready.starts_with("False") && ready.contains("this node cannot start pod sandboxes: "), ready)
    });
    // The invalid pod has been failing for longer than n3 has.
    let ready = readiness(&cluster, "n2").unwrap();
    assert!(ready.starts_with("True"), "{ready}");

    output_on(&cluster, "n3", &format!("chattr -i {containers}"));
    wait_for("n3 to recover", WAIT_TIMEOUT, || {
        let ready = readiness(&cluster, "n3")?;
        ensure(ready.starts_with("True"), ready)
    });
    wait_until_running(&cluster, "blocked", "n3");
}
