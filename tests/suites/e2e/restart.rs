//! Restart tests. A daemon restart does not affect containers. After a Docker Engine restart, each
//! pod runs again exactly once.

use std::{fs, time::Duration};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    pods, process,
    wait::{ensure, format_elapsed, now, wait_for},
};

/// Returns a Deployment whose pods run only on `host`.
fn on_host(name: &str, replicas: u32, host: &str) -> String {
    let selector = format!("    spec:\n      nodeSelector: {{kubernetes.io/hostname: {host}}}\n");
    pods::deployment(name, replicas).replace("    spec:\n", &selector)
}

#[test]
fn daemon_restart_does_not_disturb_containers() {
    let cluster = DevCluster::on_docker().with_three_hosts();
    cluster.load_images();
    cluster.apply(&pods::deployment("web", 6));
    let before = wait_for("six ready pods", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 6, &HOSTS));
    let containers = pods::containers(&cluster);
    assert_eq!(containers.len(), 12, "expected a sandbox and a container for each pod: {containers:#?}");

    for host in HOSTS {
        let (daemon, engine) = (cluster.daemon_pid(host), cluster.engine_pid(host));
        process::kill_and_wait(daemon);
        let started = now();
        let _ = cluster.run_ok("dev up");
        println!("the daemon of {host} restarted after {}", format_elapsed(started));
        assert_ne!(cluster.daemon_pid(host), daemon);
        assert_eq!(cluster.engine_pid(host), engine, "the engine must keep running");
        cluster.wait_for_voters();
        // A new pod proves that the new daemon is working, and so has reconciled the existing pods.
        let probe = format!("after-{host}");
        cluster.apply(&on_host(&probe, 1, host));
        wait_for("a new pod on the host", WAIT_TIMEOUT, || pods::ready(&cluster, &probe, 1, &[host]));
        let _ = cluster.run_ok(&format!("delete deployment {probe}"));
        wait_for("the new pod to be deleted", WAIT_TIMEOUT, || {
            let left = pods::list_pods(&cluster, &probe)?;
            ensure(left.is_empty(), format!("{left:#?}"))
        });
        assert_eq!(
            pods::list_pods(&cluster, "web").unwrap(),
            before,
            "the pods must keep their nodes, readiness times and restart counts"
        );
        wait_for("exactly the same containers as before", Duration::from_secs(20), || {
            let now = pods::containers(&cluster);
            ensure(now == containers, format!("{now:#?}\nexpected\n{containers:#?}"))
        });
    }
}

#[test]
fn engine_crash_is_reported_and_pods_restart_once() {
    let cluster = DevCluster::on_docker().with_three_hosts();
    cluster.load_images();
    cluster.apply(&on_host("web", 2, "n3"));
    wait_for("two ready pods", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 2, &["n3"]));
    process::kill_and_wait(cluster.engine_pid("n3"));
    wait_for("the node to report the unavailable engine", WAIT_TIMEOUT, || {
        let node = cluster.json("get node n3")?;
        let conditions = node["status"]["conditions"].as_array().unwrap();
        let ready = conditions.iter().find(|condition| condition["type"] == "Ready").unwrap();
        let why = ready["message"].as_str().unwrap_or_default();
        ensure(ready["status"] == "False" && why.contains("is not responding"), ready.to_string())
    });
    let started = now();
    let _ = cluster.run_ok("dev up");
    wait_for("two ready pods and no leftover containers", WAIT_TIMEOUT, || {
        pods::ready(&cluster, "web", 2, &["n3"])?;
        let containers = pods::containers(&cluster);
        ensure(containers.len() == 4, format!("{containers:#?}"))
    });
    println!("the pods were ready again {} after the engine restart", format_elapsed(started));
}

#[test]
fn wiped_node_rejoins_despite_route_covering_service_range() {
    let cluster = DevCluster::up();
    process::kill_and_wait(cluster.daemon_pid("n3"));
    fs::remove_dir_all(cluster.data_dir("n3").join("store")).unwrap();
    let _ = cluster.exec_on("n3", "ip route add 10.0.0.0/8 via 10.99.0.1").expect_success();
    let _ = cluster.run_ok("dev up");
    cluster.wait_for_voters();
}
