//! The images of a Compose project: pull policies against a registry, images of the local engine, and
//! the replacement of pods.

use std::{fs, process::Command};

use quorate_tests::e2e::{
    cluster::{DevCluster, N1_ENGINE},
    output::CommandOutput,
};
use serde_json::Value;

use crate::static_registry::Registry;

const PUBLISH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/suites/e2e/compose/publish");

/// The engine accepts a registry without TLS on its host's loopback address.
const PROJECT: &str = "\
services:
  floating: {image: '127.0.0.1:5000/app', init: true}
  fixed: {image: '127.0.0.1:5000/app:1', init: true}
  private: {image: 'private/app:1', init: true}
";
const SERVICES: [&str; 3] = ["floating", "fixed", "private"];

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn publish(cluster: &DevCluster, version: &str, tags: &[&str]) {
    let mut command = Command::new(PUBLISH);
    command.arg(cluster.directory()).arg(version).args(tags);
    let _ = CommandOutput::capture(&mut command, b"").expect_success();
}

/// Puts a version of `private/app:1` into the client's engine.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn load_private(cluster: &DevCluster, version: &str) {
    publish(cluster, version, &[]);
    let mut command = Command::new("docker");
    command.args(["--host", N1_ENGINE, "load", "--input"]).arg(cluster.directory().join("local.tar"));
    let _ = CommandOutput::capture(&mut command, b"").expect_success();
}

fn compose(cluster: &DevCluster, arguments: &str) -> CommandOutput {
    let mut command = cluster.command(&format!("compose -p images {arguments}"));
    CommandOutput::capture(command.env("DOCKER_HOST", N1_ENGINE), b"")
}

fn compose_ok(cluster: &DevCluster, arguments: &str) {
    let _ = compose(cluster, arguments).expect_success();
}

fn versions(cluster: &DevCluster) -> [String; 3] {
    SERVICES
        .map(|service| cluster.run_ok(&format!("exec -n images deploy/{service} -- cat /version")).trim().to_owned())
}

fn pod(cluster: &DevCluster, service: &str) -> Value {
    let pods = cluster.json(&format!("get pods -n images -l quorate.dev/compose-service={service}")).unwrap();
    pods["items"][0].clone()
}

fn uids(cluster: &DevCluster) -> [Value; 3] {
    SERVICES.map(|service| pod(cluster, service)["metadata"]["uid"].clone())
}

#[test]
fn images_change_only_as_their_policies_say() {
    let cluster = DevCluster::on_docker().with_one_host();
    let file = cluster.directory().join("compose.yaml");
    fs::write(&file, PROJECT).unwrap();
    let registry = Registry::start(&cluster, "n1");
    publish(&cluster, "v1", &["latest", "1"]);
    load_private(&cluster, "p1");
    compose_ok(&cluster, "up");
    assert_eq!(versions(&cluster), ["v1", "v1", "p1"]);
    let image = pod(&cluster, "fixed")["spec"]["containers"][0]["image"].clone();
    assert!(image.as_str().unwrap().starts_with("127.0.0.1:5000/app:1@sha256:"), "{image}");
    assert!(cluster.run_ok("image list").contains("private/app:1"));

    // `latest` follows the registry and a local image its engine. A fixed tag waits for a pull.
    publish(&cluster, "v2", &["latest", "1"]);
    load_private(&cluster, "p2");
    compose_ok(&cluster, "up");
    assert_eq!(versions(&cluster), ["v2", "v1", "p2"]);
    let before = uids(&cluster);
    compose_ok(&cluster, "pull fixed");
    assert_eq!(uids(&cluster), before);
    compose_ok(&cluster, "up");
    assert_eq!(versions(&cluster), ["v2", "v2", "p2"]);

    // A forced replacement affects only the named service, and only once.
    let before = uids(&cluster);
    compose_ok(&cluster, "up --force-recreate fixed");
    let recreated = uids(&cluster);
    assert_eq!([0, 1, 2].map(|service| recreated[service] == before[service]), [true, false, true]);

    drop(registry);
    let offline = compose(&cluster, "up");
    assert!(offline.stderr.contains("; using the present image"), "{offline}");
    let _ = offline.expect_success();
    compose(&cluster, "up --pull always fixed").assert_error_hint_optional(1, &["failed to pull image", "app:1"]);
    assert_eq!(uids(&cluster), recreated);

    // Exit code 3 would mean that `up` has waited for its timeout.
    let crashing =
        "  crashing: {image: 'private/app:1', restart: always, command: [sh, -c, 'echo no table; exit 7']}\n";
    fs::write(&file, format!("{PROJECT}{crashing}")).unwrap();
    let crashed = compose(&cluster, "up crashing");
    assert_eq!(crashed.code, Some(1), "{crashed}");
    assert!(crashed.stderr.contains("it failed: container crashing exited with code 7"), "{crashed}");
}
