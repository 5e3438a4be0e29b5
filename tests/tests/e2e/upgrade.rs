//! Upgrades from an earlier release: `make test-upgrade OLD=path/to/quorate`.

mod stopped_site;

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_objects::node_role::{ISSUER, PUBLIC_KEY, RUNTIME_LABEL};
use quorate_storage::replicated_volume::{self, SUPPORT};
use quorate_storage::volume_space::FREE_BYTES;
use quorate_tests::{
    e2e::{
        cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
        pods, process,
        wait::{ensure, wait_for},
    },
    file_search::SECRET,
};
use serde_json::Value;
use similar::TextDiff;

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

#[test]
#[ignore = "needs an earlier release: make test-upgrade OLD=path/to/quorate"]
fn rolling_upgrade_keeps_containers_and_objects() {
    let [old, new] = binaries();
    let mut cluster = DevCluster::on_docker();
    cluster.use_binary(&old);
    cluster.create_hosts();
    deploy_workloads(&cluster);
    // Only release 0.1 stores Secrets in clear text. There, the search must be able to find them.
    let stores_clear_text = cluster.run_ok("--version").starts_with("quorate 0.1.");
    for host in HOSTS {
        let files = SECRET.files_in(&cluster.data_dir(host));
        assert_eq!(!files.is_empty(), stores_clear_text, "files with clear text on {host}: {files:?}");
    }
    let (containers_before, objects_before) = (pods::containers(&cluster), objects(&cluster));

    // The leader is upgraded second, so that it first leads a new follower.
    let mut order = HOSTS;
    let leader = wait_for("a leader", WAIT_TIMEOUT, || cluster.leader());
    order.swap(1, HOSTS.iter().position(|host| *host == leader).unwrap());

    for (step, host) in order.into_iter().enumerate() {
        restart_daemon(&mut cluster, host, &new);
        if step == 1 {
            // The last old node must also work as the follower of a new leader.
            wait_for("an upgraded node to lead", WAIT_TIMEOUT, || {
                let leader = cluster.leader()?;
                if leader == order[2] {
                    restart_daemon(&mut cluster, order[2], &old);
                }
                ensure(leader != order[2], format!("{leader} leads"))
            });
        }
        for (name, binary) in [("old", &old), ("new", &new)] {
            cluster.use_binary(binary);
            for number in 1..=HOSTS.len() {
                assert_cli_works(&cluster, number, &format!("{name}-{step}-{number}"));
            }
        }
        assert_secret_is_readable(&cluster);
        assert_service_is_reachable(&cluster);
        assert_pods_start_on_every_host(&cluster);
        wait_for("exactly the original containers", WAIT_TIMEOUT, || {
            let containers = pods::containers(&cluster);
            ensure(containers == containers_before, format!("{containers:#?}\nexpected\n{containers_before:#?}"))
        });
        cluster.settle();
        let objects_after = objects(&cluster);
        let difference = TextDiff::from_lines(&objects_before, &objects_after).unified_diff().to_string();
        assert!(difference.is_empty(), "objects changed after the upgrade of {host}:\n{difference}");
        println!("upgraded {host}, leader {:?}: {} containers untouched", cluster.leader(), containers_before.len());
    }

    wait_for("the Secret's clear text to be erased", WAIT_TIMEOUT, || {
        let files: Vec<_> = HOSTS.iter().flat_map(|host| SECRET.files_in(&cluster.data_dir(host))).collect();
        ensure(files.is_empty(), format!("{files:?}"))
    });
    assert_secret_is_readable(&cluster);
}

#[test]
#[ignore = "needs an earlier release: make test-upgrade OLD=path/to/quorate"]
fn nodes_join_a_cluster_of_the_other_release() {
    let [old, new] = binaries();
    for (members, joiner) in [(&old, &new), (&new, &old)] {
        let mut cluster = DevCluster::on_docker();
        cluster.use_binary(members);
        let _ = cluster.run_ok("dev up --nodes 2");
        cluster.apply(&SECRET.manifest());
        cluster.use_binary(joiner);
        if cluster.run_ok("--version").starts_with("quorate 0.1.") {
            // That release cannot read encrypted Secrets, and the cluster refuses it until then.
            cluster.use_binary(members);
            let _ = cluster.run_ok("ca decrypt --yes");
            cluster.use_binary(joiner);
        }
        cluster.create_hosts();
        assert_eq!(HOSTS.map(|host| daemon_binary(&cluster, host)), [members, members, joiner].map(PathBuf::clone));
        assert_secret_is_readable(&cluster);
        cluster.load_images();
        assert_pods_start_on_every_host(&cluster);
    }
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

/// Stops a host's daemon as `docs/guides/upgrade.md` describes, and starts `binary` on the same
/// data directory.
fn restart_daemon(cluster: &mut DevCluster, host: &str, binary: &Path) {
    process::terminate_or_kill(cluster.daemon_pid(host), Duration::from_secs(1));
    cluster.use_binary(binary);
    let _ = cluster.run_ok("dev up");
    assert_eq!(daemon_binary(cluster, host), binary);
    cluster.wait_for_voters();
}

fn daemon_binary(cluster: &DevCluster, host: &str) -> PathBuf {
    fs::read_link(format!("/proc/{}/exe", cluster.daemon_pid(host))).unwrap()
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

fn assert_pods_start_on_every_host(cluster: &DevCluster) {
    cluster.apply(&pods::deployment("probe", 1).replace("Deployment", "DaemonSet").replace("  replicas: 1\n", ""));
    wait_for("a new pod on every host", WAIT_TIMEOUT, || pods::ready(cluster, "probe", 3, &HOSTS));
    let _ = cluster.run_ok("delete daemonset probe --cascade foreground");
}

/// Returns every object, with its resource version, and the join tokens.
///
/// Events are left out, because the checks cause new ones. So is the status of nodes, which
/// reports the daemon's version. A restarting node is briefly not ready, which a DaemonSet's status
/// follows, so the resource version of DaemonSets is left out too. So is that of Secrets, which the
/// leader rewrites to encrypt them. Nodes from release 0.1.0 gain the kubelet's beta platform labels
/// and the record of their certificate, and their cluster gains the objects of [`is_built_in`].
/// Before release 0.3, Nodes lack `podCIDRs`, their free space and their support for replication, and bound
/// claims the annotation that says so.
fn objects(cluster: &DevCluster) -> String {
    let state = cluster.dump_state();
    let mut documents = serde_json::Deserializer::from_str(&state).into_iter::<Value>();
    let mut list = documents.next().unwrap().unwrap();
    for item in list["items"].as_array_mut().unwrap() {
        if item["kind"] == "DaemonSet" || item["kind"] == "Secret" {
            item["metadata"]["resourceVersion"].take();
        }
        if item["kind"] == "PersistentVolumeClaim" {
            item["metadata"]["resourceVersion"].take();
            let mut annotations = item["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
            annotations.remove("pv.kubernetes.io/bind-completed");
            item["metadata"]["annotations"] = annotations.into();
        }
    }
    for node in list["items"].as_array_mut().unwrap().iter_mut().filter(|item| item["kind"] == "Node") {
        let labels = node["metadata"]["labels"].as_object_mut().unwrap();
        labels.retain(|label, _| {
            !["beta.kubernetes.io/arch", "beta.kubernetes.io/os", RUNTIME_LABEL].contains(&label.as_str())
        });
        let mut annotations = node["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
        annotations.retain(|annotation, _| ![ISSUER, PUBLIC_KEY, FREE_BYTES, SUPPORT].contains(&annotation.as_str()));
        node["metadata"]["annotations"] = annotations.into();
        if let Some(ranges) = node["spec"].as_object_mut().unwrap().remove("podCIDRs") {
            assert_eq!(ranges[0], node["spec"]["podCIDR"]);
        }
    }
    let items = list["items"].as_array().unwrap().iter().filter(|item| item["kind"] != "Event" && !is_built_in(item));
    let by_uid: BTreeMap<_, _> = items.map(|item| (item["metadata"]["uid"].as_str().unwrap(), item)).collect();
    assert!(by_uid.len() > 20, "{list:#}");
    let tokens = state[documents.byte_offset()..].lines().filter_map(|line| line.split_whitespace().next());
    format!("{}\n{:?}\n", serde_json::to_string_pretty(&by_uid).unwrap(), tokens.collect::<Vec<_>>())
}

/// Returns whether an object is one that the cluster creates for RBAC, in-cluster clients and replicated volumes.
fn is_built_in(object: &Value) -> bool {
    let (name, labels) = (&object["metadata"]["name"], &object["metadata"]["labels"]);
    labels["kubernetes.io/bootstrapping"] == "rbac-defaults"
        || object["kind"] == "ServiceAccount" && name == "default"
        || object["kind"] == "Namespace" && (name == "kube-public" || name == "kube-node-lease")
        || object["kind"] == "StorageClass" && name == replicated_volume::CLASS
        || name == "kube-root-ca.crt"
        || name == "extension-apiserver-authentication"
        || name == "kubernetes"
        || labels["kubernetes.io/service-name"] == "kubernetes"
}
