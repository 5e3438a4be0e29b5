//! `quorate compose` on three hosts with nginx, an application and PostgreSQL, and a differential
//! test against `docker-compose config`.

use std::{fs, path::Path, process::Command};

use quorate_manifest::manifest;
use quorate_objects::{object::Object, secret::secret_value};
use quorate_tests::e2e::{
    cluster::{DevCluster, N1_ENGINE, WAIT_TIMEOUT},
    output::CommandOutput,
    wait::{ensure, format_elapsed, now, wait_for},
};
use serde_json::{Value, json};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/suites/e2e/compose");
const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/compose/compose.yaml");

/// The host that runs the database and the builds. It is never killed.
const N1: &str = "10.99.0.1";

/// Runs a shell script in the cluster's directory.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn shell(cluster: &DevCluster, script: &str) -> CommandOutput {
    CommandOutput::capture(Command::new("sh").args(["-c", script]).current_dir(cluster.directory()), b"")
}

/// Runs `quorate compose` in the directory of the guestbook.
fn compose(cluster: &DevCluster, arguments: &str) -> String {
    let started = now();
    let mut command = cluster.command(&format!("compose --env-file test.env {arguments}"));
    command.current_dir(cluster.directory().join("guestbook")).env("DOCKER_HOST", N1_ENGINE);
    let output = CommandOutput::capture(&mut command, b"");
    println!("`compose {arguments}` took {}", format_elapsed(started));
    assert!(!output.stderr.contains("warning:"), "{output}");
    output.expect_success()
}

/// Waits until a URL responds through n1 with all of `expected`.
fn wait_for_response(cluster: &DevCluster, url: &str, expected: &[&str]) {
    wait_for(&format!("{expected:?} from {url}"), WAIT_TIMEOUT, || {
        let output =
            shell(cluster, &format!("curl -sSi -m 3 --noproxy '*' --cacert ca.crt --connect-to ::{N1}: '{url}'"));
        ensure(expected.iter().all(|text| output.stdout.contains(text)), output.to_string())
    });
}

fn pod(cluster: &DevCluster, service: &str) -> Value {
    let pods = cluster.json(&format!("get pods -n guestbook -l quorate.dev/compose-service={service}")).unwrap();
    pods["items"][0].clone()
}

#[test]
fn project_is_updated_in_place_and_survives_host_loss() {
    let cluster = DevCluster::on_docker().with_three_hosts();
    let _ = shell(&cluster, &format!("cp -r {FIXTURES}/guestbook .")).expect_success();
    cluster.load_guestbook_images();
    cluster.load_images();

    // This client has no engine, so the example runs the image that the nodes have.
    let no_engine = format!("unix://{}/no-engine.sock", cluster.directory().display());
    let mut example = cluster.command(&format!("compose -f {EXAMPLE} up"));
    let example = CommandOutput::capture(example.env("DOCKER_HOST", no_engine), b"");
    assert_eq!(example.stderr, "");
    assert!(example.expect_success().ends_with("web: https://greeter.test/\n"));
    let secret = wait_for("the certificate", WAIT_TIMEOUT, || cluster.json("get secret greeter-test-tls -n greeter"));
    let authority = secret["data"]["ca.crt"].as_str().unwrap();
    let _ = shell(&cluster, &format!("echo {authority} | base64 -d > ca.crt")).expect_success();
    wait_for_response(&cluster, "https://greeter.test/", &["Hello from a Compose file", "hello from hello-"]);

    let output = compose(&cluster, "-f compose.yaml -f debug.yaml up");
    let order = ["db: ready (created)", "migrate: completed (created)", "app: ready (created)"];
    let positions = order.map(|line| output.find(line));
    assert!(positions[0].is_some() && positions.is_sorted(), "{output}");
    wait_for_response(&cluster, "https://guestbook.test/?ada", &["signed by ada", "x-version: 1"]);
    wait_for_response(&cluster, "http://guestbook.test:8088/", &["signed by ada"]);
    assert!(compose(&cluster, "logs web").contains("GET /?ada"));
    let probe =
        |service: &str| cluster.run(&format!("exec -n guestbook deploy/{service} -- pg_isready -h db -t 1")).code;
    assert_eq!([probe("app"), probe("debug")], [Some(0), Some(2)], "only the network `back` reaches the database");

    // An update replaces only the pod whose file changed, and prunes only the project's objects.
    let _ = cluster.run_ok("create configmap foreign -n guestbook");
    let unchanged = || ["db", "app"].map(|service| pod(&cluster, service)["metadata"]["uid"].clone());
    let before = unchanged();
    let _ = shell(&cluster, "sed -i 's/X-Version 1/X-Version 2/' guestbook/nginx.conf").expect_success();
    assert!(compose(&cluster, "up --remove-orphans").contains("debug: removed"));
    wait_for_response(&cluster, "https://guestbook.test/", &["signed by ada", "x-version: 2"]);
    assert_eq!(unchanged(), before);

    let lost = pod(&cluster, "web")["spec"]["nodeName"].as_str().unwrap().to_owned();
    let killed = now();
    let _ = cluster.run_ok(&format!("dev kill {lost}"));
    wait_for_response(&cluster, "https://guestbook.test/?grace", &["signed by ada", "signed by grace"]);
    println!("the guestbook responds {} after the loss of {lost}", format_elapsed(killed));
    let table = compose(&cluster, "ps");
    let is_moved =
        |line: &str| line.starts_with("web ") && line.contains("Running") && !line.contains(&format!(" {lost} "));
    assert!(table.lines().any(is_moved) && table.contains("https://guestbook.test/"), "{table}");

    let _ = cluster.run_ok(&format!("dev start {lost}"));
    let remaining = || cluster.run_ok("get deployments,pods,services,configmaps,pvc -n guestbook -o name");
    compose(&cluster, "down");
    let foreign = "configmap/foreign\nconfigmap/kube-root-ca.crt\n";
    let claims = "persistentvolumeclaim/data\n";
    let releases = cluster.run_ok("get configmaps -n guestbook -l quorate.dev/compose-release -o name");
    assert_eq!(releases.lines().count(), 2, "{releases}");
    assert_eq!(remaining(), format!("configmap/compose-record-guestbook\n{releases}{foreign}{claims}"));
    compose(&cluster, "down -v");
    assert_eq!(remaining(), foreign);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn conversion_agrees_with_docker_compose_config() {
    let cluster = DevCluster::without_hosts();
    let directory = Path::new(FIXTURES).join("syntax");
    let arguments = "-p syntax --env-file test.env -f compose.yaml -f override.yaml";
    let mut reference = Command::new("docker-compose");
    reference.args(arguments.split(' ')).arg("config").current_dir(&directory);
    let resolved = CommandOutput::capture(&mut reference, b"").expect_success();
    fs::write(cluster.directory().join("resolved.yaml"), resolved).unwrap();
    let expected = cluster.run_ok("compose -p syntax -f resolved.yaml convert");

    let mut command = cluster.command(&format!("compose {arguments} convert"));
    let actual = CommandOutput::capture(command.current_dir(&directory), b"").expect_success();
    assert!(actual.contains("image: worker:1.2"), "{actual}");
    let _ = cluster.run_with_stdin("check -f -", &actual).expect_success();
    let [expected, actual] = [expected, actual].map(|manifests| with_literal_variables(&manifests));
    assert!(actual == expected, "{}", similar::TextDiff::from_lines(&expected, &actual).unified_diff());
}

/// Returns manifests as JSON, with interpolated values in place of their Secrets. A resolved file has only literal ones.
fn with_literal_variables(manifests: &str) -> String {
    let objects = manifest::read(manifests, "manifests").unwrap().into_iter().map(|manifest| manifest.object);
    let (secrets, others): (Vec<Object>, Vec<Object>) =
        objects.partition(|object| object.name().ends_with("-variables"));
    let mut values: Vec<Value> = others.into_iter().map(Object::into_value).collect();
    let containers =
        values.iter_mut().filter_map(|value| value.pointer_mut("/spec/template/spec/containers")?.as_array_mut());
    for variable in containers.flatten().filter_map(|container| container.get_mut("env")?.as_array_mut()).flatten() {
        let reference = &variable["valueFrom"]["secretKeyRef"];
        let Some(secret) = secrets.iter().find(|secret| reference["name"] == secret.name()) else { continue };
        let value = String::from_utf8(secret_value(secret, reference["key"].as_str().unwrap()).unwrap()).unwrap();
        *variable = json!({"name": variable["name"], "value": value});
    }
    format!("{:#}", json!(values))
}
