//! The daemon ends and comes back: the containers do not notice. The Docker Engine does: they run again, once.

use std::{fs, time::Duration};

use quorate_tests::e2e::{
    cluster::{Cluster, HOSTS, PATIENCE},
    pods, process,
    wait::{now, since, so, until},
};

/// A deployment whose pods run on one host only.
fn on_host(name: &str, replicas: u32, host: &str) -> String {
    let selector = format!("    spec:\n      nodeSelector: {{kubernetes.io/hostname: {host}}}\n");
    pods::deployment(name, replicas).replace("    spec:\n", &selector)
}

#[test]
fn a_daemon_that_is_killed_and_started_again_restarts_no_container_and_its_pods_stay_ready() {
    let cluster = Cluster::up();
    cluster.load_images();
    cluster.apply(&pods::deployment("web", 6));
    let before = until("six ready pods", PATIENCE, || pods::ready(&cluster, "web", 6, &HOSTS));
    let containers = pods::containers(&cluster);
    assert_eq!(containers.len(), 12, "a holder and a container for each pod: {containers:#?}");

    for host in HOSTS {
        let (daemon, engine) = (cluster.daemon(host), cluster.engine(host));
        process::end(daemon);
        let begun = now();
        let _ = cluster.done("dev up");
        println!("{host} has its daemon again after {}", since(begun));
        assert_ne!(cluster.daemon(host), daemon);
        assert_eq!(cluster.engine(host), engine, "the engine went on");
        cluster.wait_for_voters();
        // A new pod shows that the new daemon works, and so has looked at the old ones.
        let probe = format!("after-{host}");
        cluster.apply(&on_host(&probe, 1, host));
        until("a new pod on the host", PATIENCE, || pods::ready(&cluster, &probe, 1, &[host]));
        let _ = cluster.done(&format!("delete deployment {probe}"));
        until("the end of the new pod", PATIENCE, || {
            let left = pods::of(&cluster, &probe)?;
            so(left.is_empty(), format!("{left:#?}"))
        });
        assert_eq!(
            pods::of(&cluster, "web").unwrap(),
            before,
            "ready, on the same nodes, since the same moment, with no restart"
        );
        until("the same containers as before, and no other", Duration::from_secs(20), || {
            let now = pods::containers(&cluster);
            so(now == containers, format!("{now:#?}\nwhere there were\n{containers:#?}"))
        });
    }
}

#[test]
fn an_engine_that_is_killed_is_told_of_and_when_it_is_back_its_pods_run_again_and_none_twice() {
    let cluster = Cluster::up();
    cluster.load_images();
    cluster.apply(&on_host("web", 2, "n3"));
    until("two ready pods", PATIENCE, || pods::ready(&cluster, "web", 2, &["n3"]));
    process::end(cluster.engine("n3"));
    until("a node that says what it lacks", PATIENCE, || {
        let node = cluster.json("get node n3")?;
        let conditions = node["status"]["conditions"].as_array().unwrap();
        let ready = conditions.iter().find(|condition| condition["type"] == "Ready").unwrap();
        let why = ready["message"].as_str().unwrap_or_default();
        so(ready["status"] == "False" && why.contains("does not answer"), ready.to_string())
    });
    let begun = now();
    let _ = cluster.done("dev up");
    until("two ready pods, and nothing else of theirs", PATIENCE, || {
        pods::ready(&cluster, "web", 2, &["n3"])?;
        let containers = pods::containers(&cluster);
        so(containers.len() == 4, format!("{containers:#?}"))
    });
    println!("the pods are ready again {} after the engine was started", since(begun));
}

#[test]
fn a_node_that_lost_its_data_begins_anew_also_beside_a_tunnel_that_leads_to_more_than_the_service_range() {
    let cluster = Cluster::up();
    process::end(cluster.daemon("n3"));
    fs::remove_dir_all(cluster.data("n3").join("store")).unwrap();
    let _ = cluster.on("n3", "ip route add 10.0.0.0/8 via 10.99.0.1").done();
    let _ = cluster.done("dev up");
    cluster.wait_for_voters();
}
