//! A running cluster of the last release, upgraded node by node.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_storage::volume_space::FREE_BYTES;
use quorate_tests::{
    e2e::{
        cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
        pods, process,
        wait::{ensure, wait_for},
    },
    file_search::SECRET,
    packages::{self, Behavior},
};
use serde_json::Value;
use similar::TextDiff;

use super::{
    UPGRADE_TIMEOUT, assert_cli_works, assert_join_is_refused, assert_secret_is_readable, assert_service_is_reachable,
    binaries, deploy_workloads, wait_for_phase, wait_for_stored_release,
};

#[test]
#[ignore = "needs the last release: make test-upgrade OLD=path/to/quorate"]
fn rolling_upgrade_keeps_containers_and_objects() {
    let [old, new] = binaries();
    let mut cluster = DevCluster::on_docker();
    cluster.use_binary(&old);
    cluster.create_hosts();
    deploy_workloads(&cluster);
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
    wait_for_stored_release(&cluster);
    for host in HOSTS {
        wait_for(&format!("{host} to have a certificate with a subject"), WAIT_TIMEOUT, || {
            let identity = quorate_mesh::Identity::load(&cluster.data_dir(host)).map_err(|error| error.to_string())?;
            ensure(identity.has_subject_name(), "the subject is empty")
        });
    }
}

#[test]
#[ignore = "needs the last release: make test-upgrade OLD=path/to/quorate"]
fn upgrade_runs_mixed_is_rolled_back_and_is_finalized() {
    let [old, new] = binaries();
    let mut cluster = DevCluster::on_native();
    cluster.use_binary(&old);
    cluster.create_hosts();
    deploy_workloads(&cluster);
    let containers = pods::containers(&cluster);
    let package = packages::build(cluster.directory(), Behavior::Works, 1).unwrap();
    let upgrade = format!("upgrade {} --backup before.backup", package.path.display());

    let _ = cluster.run_ok(&upgrade);
    cluster.use_binary(&new);
    assert_eq!(wait_for_phase(&cluster, "Upgraded")["clusterRelease"], Value::Null);
    assert_cli_works(&cluster, 1, "upgraded");
    let _ = cluster.run_ok("upgrade rollback");
    cluster.use_binary(&old);
    wait_for_phase(&cluster, "RolledBack");
    assert_cli_works(&cluster, 2, "rolled-back");

    assert_eq!(pods::containers(&cluster), containers);

    // A member that is offline keeps the last release, and so the cluster cannot store the new one.
    let _ = cluster.run_ok("dev up --nodes 4");
    cluster.load_images();
    process::terminate_and_wait(cluster.daemon_pid("n4"));
    let _ = cluster.run_ok("wait node/n4 --for condition=Ready=Unknown --timeout 60s");
    let _ = cluster.run_ok(&upgrade);
    cluster.run("upgrade finalize").assert_error(1, &["node n4 still has release", "quorate delete node n4"]);
    let _ = cluster.run_ok("dev start n4");
    wait_for("n4 to follow", UPGRADE_TIMEOUT, || {
        let output = cluster.run("upgrade finalize");
        ensure(output.code == Some(0), output.to_string())
    });

    cluster.use_binary(&new);
    assert_eq!(wait_for_phase(&cluster, "Finalized")["clusterRelease"], env!("CARGO_PKG_VERSION"));
    wait_for("a logger on every node", WAIT_TIMEOUT, || pods::ready(&cluster, "logger", 4, &["n1", "n2", "n3", "n4"]));
    assert_cli_works(&cluster, 3, "finalized");
    assert_eq!(pods::containers(&cluster), containers);
    assert_join_is_refused(&mut cluster, &old, &["a member of this cluster needs", env!("CARGO_PKG_VERSION")]);
}

#[test]
#[ignore = "needs the last release: make test-upgrade OLD=path/to/quorate"]
fn node_joins_a_cluster_of_the_last_release() {
    let [old, new] = binaries();
    let mut cluster = DevCluster::on_docker();
    cluster.use_binary(&old);
    let _ = cluster.run_ok("dev up --nodes 2");
    cluster.apply(&SECRET.manifest());
    cluster.use_binary(&new);
    cluster.create_hosts();
    assert_eq!(HOSTS.map(|host| daemon_binary(&cluster, host)), [&old, &old, &new].map(PathBuf::clone));
    assert_secret_is_readable(&cluster);
    cluster.load_images();
    assert_pods_start_on_every_host(&cluster);
}

#[test]
#[ignore = "needs the last release: make test-upgrade OLD=path/to/quorate"]
fn worker_of_the_last_release_joins_but_is_not_promoted() {
    let [old, new] = binaries();
    let mut cluster = DevCluster::single_node();
    let token = cluster.run_ok("token create --worker");
    cluster.use_binary(&old);
    let join = format!("join {} --simulated --name w1 --data-dir w1 --listen 0.0.0.0:7500", token.trim());
    let _worker = cluster.spawn_extra_daemon(&join, &cluster.directory().join("w1.log"));
    cluster.use_binary(&new);
    wait_for("the worker to be Ready", WAIT_TIMEOUT, || {
        let output = cluster.run("wait node/w1 --for condition=Ready --timeout 2s");
        ensure(output.code == Some(0), output.to_string())
    });
    cluster.run("node promote w1").assert_error(1, &["a member of this cluster needs"]);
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

fn assert_pods_start_on_every_host(cluster: &DevCluster) {
    cluster.apply(&pods::deployment("probe", 1).replace("Deployment", "DaemonSet").replace("  replicas: 1\n", ""));
    wait_for("a new pod on every host", WAIT_TIMEOUT, || pods::ready(cluster, "probe", 3, &HOSTS));
    let _ = cluster.run_ok("delete daemonset probe --cascade foreground");
}

/// Returns every object, with its resource version, and the join tokens.
///
/// Events are left out, because the checks cause new ones. So is the status of nodes, which
/// reports the daemon's version, and their free space. A restarting node is briefly not ready, which a
/// DaemonSet's status follows, so the resource version of DaemonSets is left out too.
fn objects(cluster: &DevCluster) -> String {
    let state = cluster.dump_state();
    let mut documents = serde_json::Deserializer::from_str(&state).into_iter::<Value>();
    let mut list = documents.next().unwrap().unwrap();
    for item in list["items"].as_array_mut().unwrap() {
        if item["kind"] == "DaemonSet" {
            item["metadata"]["resourceVersion"].take();
        }
        if item["kind"] == "Node" {
            item["metadata"]["annotations"].as_object_mut().unwrap().remove(FREE_BYTES);
        }
    }
    let items = list["items"].as_array().unwrap().iter().filter(|item| item["kind"] != "Event");
    let by_uid: BTreeMap<_, _> = items.map(|item| (item["metadata"]["uid"].as_str().unwrap(), item)).collect();
    assert!(by_uid.len() > 20, "{list:#}");
    let tokens = state[documents.byte_offset()..].lines().filter_map(|line| line.split_whitespace().next());
    format!("{}\n{:?}\n", serde_json::to_string_pretty(&by_uid).unwrap(), tokens.collect::<Vec<_>>())
}
