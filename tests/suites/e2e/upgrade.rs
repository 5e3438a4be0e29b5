//! Upgrades from an earlier release: `make test-upgrade OLD=path/to/quorate`.

mod refusal;
mod rolling;
mod stopped_site;

use std::{
    env,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_tests::{
    e2e::{
        cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
        pods,
        wait::{ensure, wait_for},
    },
    file_search::SECRET,
};
use serde_json::Value;

/// Every node verifies and unpacks a large program, on a machine that runs other tests too.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(600);

/// One object of every workload kind but Deployment, with the configuration and storage they use.
const WORKLOADS: &str = include_str!("upgrade.yaml");

/// Returns the binaries of the earlier release and of this build.
fn binaries() -> [PathBuf; 2] {
    let old = env::var_os("OLD").unwrap_or_else(|| panic!("OLD must name the binary of an earlier release"));
    let binaries =
        [PathBuf::from(old), quorate_tests::launch::binary().unwrap()].map(|path| path.canonicalize().unwrap());
    assert_ne!(binaries[0], binaries[1], "OLD is the binary under test");
    binaries
}

fn deploy_workloads(cluster: &DevCluster) {
    cluster.load_images();
    let web = [pods::deployment("web", 3), pods::service("web"), pods::disruption_budget("web", 1)];
    cluster.apply(&(web.join("---") + "---\n" + WORKLOADS));
    // No pod uses this Secret, so its value has no reason to be in any file after the upgrade.
    cluster.apply(&SECRET.manifest());
    for (app, count) in [("web", 3), ("db", 1), ("logger", 3)] {
        wait_for("ready pods", WAIT_TIMEOUT, || pods::ready(cluster, app, count, &HOSTS));
    }
    let _ = cluster.run_ok("wait job/migrate --for condition=Complete --timeout 60s");
    let _ = cluster.run_ok("kv put /kv/upgrade/_/key kept");
    let _ = cluster.run_ok("token create");
    cluster.settle();
}

/// Writes, reads and deletes through one node, and reaches the pods of all nodes through it.
fn assert_cli_works(cluster: &DevCluster, node: usize, name: &str) {
    let with_endpoint = |args: &str| format!("--endpoint 10.99.0.{node}:7443 {args}");
    let run = |args: &str| cluster.run_ok(&with_endpoint(args));
    let manifest = pods::config_map(name, "state", "applied");
    let _ = cluster.run_with_stdin(&with_endpoint("apply -f -"), &manifest).expect_success();
    let _ = run(&format!(r#"patch configmap {name} -p {{"data":{{"strategic":"1"}}}}"#));
    let _ = run(&format!(r#"patch configmap {name} --type merge -p {{"data":{{"merge":"2"}}}}"#));
    let _ = run(&format!("label configmap {name} tier=test"));
    let stored: Value = serde_json::from_str(&run(&format!("get configmap {name} -o json"))).unwrap();
    assert_eq!(stored["data"], serde_json::json!({"state": "applied", "strategic": "1", "merge": "2"}));
    assert_eq!(stored["metadata"]["labels"]["tier"], "test");
    let _ = run(&format!("delete configmap {name}"));
    assert_eq!(cluster.run(&with_endpoint(&format!("get configmap {name}"))).code, Some(1));

    assert!(run("kv get /kv/upgrade/_/key").contains("kept"));
    assert_eq!(run("logs db-0"), "db-0\n", "the volume must record exactly one start");
    for pod in pods::list_pods(cluster, "logger").unwrap() {
        assert_eq!(run(&format!("exec {} -- cat /config/level /secret/password", pod.name)), "debughunter2");
    }
}

/// Reads the Secret through every node, while the leader may be rewriting it.
fn assert_secret_is_readable(cluster: &DevCluster) {
    for node in 1..=HOSTS.len() {
        wait_for(&format!("n{node} to serve the Secret"), WAIT_TIMEOUT, || {
            let secret = cluster.json(&format!("--endpoint 10.99.0.{node}:7443 get secret {}", SECRET.name))?;
            ensure(secret["data"]["password"] == SECRET.base64, secret.to_string())
        });
    }
}

/// Fetches the Service by name, and each replica by address, from a pod on every host.
fn assert_service_is_reachable(cluster: &DevCluster) {
    let replicas = pods::list_pods(cluster, "web").unwrap();
    for client in pods::list_pods(cluster, "logger").unwrap() {
        let fetch = |command: &str| {
            let output = cluster.run(&format!("exec {} -- {command}", client.name));
            ensure(output.stdout.starts_with("hello from "), output.to_string())
        };
        wait_for("the Service to respond", WAIT_TIMEOUT, || fetch("fetch web.default.svc.cluster.local"));
        for replica in &replicas {
            let pod = cluster.json(&format!("get pod {}", replica.name)).unwrap();
            let address = pod["status"]["podIP"].as_str().unwrap();
            wait_for("a replica to respond", WAIT_TIMEOUT, || {
                fetch(&format!("busybox wget -q -O - http://{address}:8080"))
            });
        }
    }
}

/// Waits until the upgrade is in this phase, and returns its status.
fn wait_for_phase(cluster: &DevCluster, phase: &str) -> Value {
    wait_for(&format!("the upgrade to be {phase}"), UPGRADE_TIMEOUT, || {
        let status = cluster.json("upgrade status")?;
        ensure(status["phase"] == phase, status.to_string()).map(|()| status)
    })
}

/// Checks that a machine with `binary` is refused as a member, and that nothing remains of its attempt.
fn assert_join_is_refused(cluster: &mut DevCluster, binary: &Path, causes: &[&str]) {
    let token = cluster.run_ok("token create --uses 1");
    let nodes_and_tokens = |cluster: &DevCluster| {
        let tokens = cluster.run_ok("token list");
        let ids: Vec<_> = tokens.lines().filter_map(|line| line.split_whitespace().next().map(str::to_owned)).collect();
        (cluster.run_ok("get nodes -o name"), ids)
    };
    let before = nodes_and_tokens(cluster);
    cluster.use_binary(binary);
    let flags = "--simulated --name late --data-dir late --listen 0.0.0.0:7500";
    let output = cluster.start_expecting_failure(None, &format!("join {} {flags}", token.trim()));
    assert!(output.code == Some(1) && causes.iter().all(|cause| output.stderr.contains(cause)), "{output}");
    cluster.use_binary(&quorate_tests::launch::binary().unwrap());
    assert_eq!(nodes_and_tokens(cluster), before);
}

fn wait_for_stored_release(cluster: &DevCluster) {
    wait_for("the cluster to store its release", WAIT_TIMEOUT, || {
        let status = cluster.json("upgrade status")?;
        let release = quorate_proto::version::Version::CURRENT.without_patch().to_string();
        ensure(status["clusterRelease"] == release, status.to_string())
    });
}
