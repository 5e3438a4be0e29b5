//! Disaster recovery tests with real daemons on loopback: quorum loss, backup and restore, and lost
//! credentials.

use quorate_tests::{
    e2e::wait::{ensure, wait_for},
    loopback::{LoopbackCluster, WAIT_TIMEOUT, config_map},
};

const WEB: &str = "apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers: [{name: web, image: web}]
";

fn all_replicas_ready(deployments: &str) -> bool {
    deployments.contains("3/3")
}

/// Waits until a returning node reports that the cluster was recovered without it.
fn wait_until_fenced(machines: &LoopbackCluster, node: &str) {
    let output = wait_for(&format!("{node} to report that the cluster was recovered without it"), WAIT_TIMEOUT, || {
        let output = machines.run_on(node, "get configmap kept --request-timeout 5s");
        ensure(
            output.stderr.contains("the cluster was recovered without this node"),
            format!("{output}\n{}", machines.read_log(node)),
        )?;
        Ok(output)
    });
    output.assert_error(3, &["this node has been fenced", "quorate join TOKEN --fresh"]);
}

#[test]
fn recovery_from_one_survivor_fences_the_old_majority() {
    let mut machines = LoopbackCluster::new();
    machines.bootstrap();
    machines.apply("n1", "kept", &config_map("kept"));
    machines.apply("n1", "web", WEB);
    machines.wait_for_output("n1", "get deployments", all_replicas_ready);
    machines.wait_for_output("n3", "get configmap kept --stale", |_| true);

    machines.kill("n1");
    machines.kill("n2");
    let data = machines.data_dir("n3").display().to_string();
    let recover = ["cluster", "recover", "--data-dir", &data];
    machines.run(&recover).assert_error(1, &["failed to recover the cluster", "a daemon is running in"]);
    machines.stop("n3");
    let dry = machines.run(&recover);
    assert!(dry.stderr.contains("Nothing was changed") && dry.stdout.contains("Voters:       n1, n2, n3"), "{dry}");
    let other = machines.data_dir("n2").display().to_string();
    let lost = machines.run(&["cluster", "recover", "--data-dir", &other]).expect_success();
    let line = lost.lines().find_map(|line| line.strip_prefix("To compare:")).unwrap().trim();
    let compared = machines.run(&[&recover[..], &["--compare", line]].concat());
    assert!(compared.stderr.contains("Not compared: n1.") && compared.stdout.contains("LAST ENTRY"), "{compared}");
    let yes = machines.run(&["cluster", "recover", "--data-dir", &data, "--yes"]).expect_success();
    assert!(yes.contains("node/n3 is now the only member: epoch 1"), "{yes}");

    machines.start("n3", None);
    machines.wait_for_output("n3", "get configmap kept", |_| true);
    machines.wait_for_voters("n3", 1);
    assert_eq!(machines.run_on("n3", "get nodes -o name").expect_success().trim(), "node/n3");
    machines.wait_for_output("n3", "get deployments", all_replicas_ready);
    machines.wait_for_output("n3", "get pods -o wide", |pods| pods.lines().skip(1).all(|pod| pod.contains("n3")));
    let second = machines.run(&["cluster", "recover", "--data-dir", &other, "--yes"]);
    second.assert_error(1, &["failed to recover the cluster", "in epoch 1", "quorate join TOKEN --fresh"]);

    // The lost members return, unaware of the recovery.
    for lost in ["n1", "n2"] {
        machines.start(lost, None);
    }
    for lost in ["n1", "n2"] {
        wait_until_fenced(&machines, lost);
    }
    machines.wait_for_voters("n3", 1);
    // They stay fenced across a restart, even when the survivor is down.
    machines.stop("n3");
    for lost in ["n1", "n2"] {
        machines.stop(lost);
        machines.start(lost, None);
    }
    for lost in ["n1", "n2"] {
        wait_until_fenced(&machines, lost);
        machines.stop(lost);
    }
    machines.start("n3", None);
    machines.wait_for_output("n3", "get configmap kept", |_| true);

    // Both machines join as new nodes under their old names, one with `--fresh` and one with a new
    // data directory.
    let token = machines.token("n3");
    machines.start_with("n1", &["join", &token, "--fresh"]);
    machines.start("n2-rejoined", Some(&token));
    machines.wait_for_voters("n3", 3);
    machines.wait_for_output("n1", "get configmap kept", |_| true);
    machines.stop("n3");
    machines.apply("n2-rejoined", "later", &config_map("later"));
    machines.wait_for_output("n1", "get configmap later", |_| true);
}

#[test]
fn recovery_beside_live_quorum_is_rejected_or_ignored() {
    let mut machines = LoopbackCluster::new();
    machines.bootstrap();
    machines.stop("n3");
    machines.apply("n1", "kept", &config_map("kept"));
    let data = machines.data_dir("n3").display().to_string();
    let recover = ["cluster", "recover", "--data-dir", &data, "--yes"];
    machines.run(&recover).assert_error(1, &["failed to recover the cluster", "quorum is not lost"]);

    machines.wait_for_output("n1", "get node n3 -o yaml", |node| node.contains("NodeStatusUnknown"));
    for other in ["n1", "n2"] {
        machines.freeze(other);
    }
    let yes = machines.run(&recover).expect_success();
    assert!(yes.contains("node/n3 is now the only member: epoch 1"), "{yes}");
    for other in ["n1", "n2"] {
        machines.thaw(other);
    }
    machines.apply("n1", "later", &config_map("later"));
    machines.start("n3", None);
    let count_ignored = |log: &str| log.matches("ignoring a node that was recovered alone").count();
    wait_for("a node to log that it ignores the recovery of n3", WAIT_TIMEOUT, || {
        let logs = machines.read_log("n1") + &machines.read_log("n2");
        ensure(count_ignored(&logs) > 0, logs)
    });
    machines.apply("n1", "after", &config_map("after"));

    // A node that has just restarted learns of this from its peers.
    machines.stop("n2");
    let before = count_ignored(&machines.read_log("n2"));
    machines.start("n2", None);
    wait_for("n2 to log the same after its restart", WAIT_TIMEOUT, || {
        let log = machines.read_log("n2");
        ensure(count_ignored(&log) > before, log)
    });
    machines.apply("n2", "again", &config_map("again"));
}

#[test]
fn follower_backup_restores_as_a_separate_cluster() {
    let mut machines = LoopbackCluster::new();
    machines.bootstrap();
    machines.apply("n1", "kept", &config_map("kept"));
    machines.apply("n1", "web", WEB);
    machines.wait_for_output("n1", "get deployments", all_replicas_ready);
    let file = machines.directory().join("shop.backup").display().to_string();
    let saved = machines.run_on("n2", &format!("backup save {file}")).expect_success();
    machines.apply("n1", "later", &config_map("later"));
    let inspected = machines.run(&["backup", "inspect", &file]).expect_success();
    let counted = inspected.lines().any(|line| line.split_whitespace().eq(["deployments.apps", "1"]));
    assert!(inspected.starts_with(&saved) && counted, "{inspected}");

    let data = machines.data_dir("m1").display().to_string();
    let restore = ["backup", "restore", &file, "--data-dir", &data, "--name", "m1"];
    let taken = ["context `default` belongs to cluster"];
    machines.run(&restore).assert_error(1, &taken);
    machines.run(&[&restore[..], &["--context="]].concat()).assert_error(1, &taken);
    let restore = [&restore[..], &["--context", "restored"]].concat();
    let dry = machines.run(&[&restore[..], &["--dry-run"]].concat());
    assert!(dry.stderr.contains("Nothing was written") && !machines.data_dir("m1").exists(), "{dry}");
    let restored = machines.run(&restore);
    // The previous context is still the current one.
    assert!(restored.stderr.contains("`quorate token create --context restored`"), "{restored}");
    assert!(restored.expect_success().starts_with(&saved));

    machines.start("m1", None);
    machines.wait_for_output("m1", "get configmap kept", |_| true);
    assert!(
        !machines.run_on("m1", "get configmaps -o name").expect_success().contains("later"),
        "this object was created after the backup"
    );
    assert_eq!(machines.run_on("m1", "get nodes -o name").expect_success().trim(), "node/m1");
    let token = machines.token("m1");
    machines.start("m2", Some(&token));
    machines.start("m3", Some(&token));
    machines.wait_for_voters("m1", 3);
    machines.wait_for_output("m2", "get deployments", all_replicas_ready);
    let cluster = |node: &str| {
        machines
            .run_on(node, "cluster status")
            .expect_success()
            .lines()
            .find(|line| line.starts_with("Cluster:"))
            .map(str::to_owned)
    };
    assert_eq!(cluster("m1"), cluster("m3"));
    assert_ne!(cluster("m1"), cluster("n1"), "the restored cluster must have its own ID");
    let again = [&restore[..restore.len() - 1], &["again"]].concat();
    machines.run(&again).assert_error(1, &["is in use by another daemon"]);
    machines.wait_for_output("n1", "get configmap later", |_| true);
}

const DATABASE: &str = "apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers: [{name: db, image: db, volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
";

#[test]
fn restore_returns_claims_to_nodes_that_have_their_data() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    let token = machines.token("n1");
    machines.start("n2", Some(&token));
    machines.wait_for_output("n1", "get nodes", |nodes| nodes.matches(" Ready ").count() == 2);
    machines.apply("n1", "db", DATABASE);
    machines.wait_for_output("n1", "get statefulsets", |sets| sets.contains("2/2"));
    let location = "NODE:.spec.nodeAffinity.required.nodeSelectorTerms[0].matchExpressions[0].values[0]";
    let list_volumes = format!("get pv --no-headers -o custom-columns=NAME:.metadata.name,{location}");
    let volumes = machines.run_on("n1", &list_volumes).expect_success();
    // The simulated runtime writes no files.
    for (volume, node) in volumes.lines().filter_map(|line| line.split_once(' ')) {
        std::fs::create_dir_all(machines.data_dir(node.trim()).join("pods/volumes").join(volume)).unwrap();
    }
    let file = machines.directory().join("db.backup").display().to_string();
    let _ = machines.run_on("n1", &format!("backup save {file}")).expect_success();
    machines.stop("n2");
    machines.stop("n1");

    let data = machines.data_dir("n1").display().to_string();
    let restore = ["backup", "restore", &file, "--data-dir", &data, "--name", "n1", "--context", "restored"];
    machines.run(&restore).assert_error(1, &["already contains a node", "--fresh"]);
    let _ = machines.run(&[&restore[..], &["--fresh"]].concat()).expect_success();
    machines.start("n1", None);
    machines.wait_for_output("n1", "get pvc", |claims| claims.contains(" Bound ") && claims.contains(" Lost "));
    let token = machines.token("n1");
    machines.start_with("n2", &["join", &token, "--fresh"]);
    machines.wait_for_output("n1", "get pvc", |claims| claims.matches(" Bound ").count() == 2);
    machines.wait_for_output("n1", "get pods", |pods| pods.matches(" Running ").count() == 2);
    assert_eq!(machines.run_on("n1", &list_volumes).expect_success(), volumes);
}

#[test]
fn context_renew_restores_access_from_a_node() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    machines.apply("n1", "kept", &config_map("kept"));
    machines.wait_for_output("n1", "get nodes", |nodes| nodes.contains(" Ready "));
    let kept = || machines.run(&["get", "configmap", "kept", "-o", "name"]).expect_success();
    assert_eq!(kept(), "configmap/kept\n");

    std::fs::remove_file(machines.directory().join("quorate/config.toml")).unwrap();
    for _ in ["context is missing", "context exists"] {
        assert_eq!(machines.run_on("n1", "context renew").expect_success(), "context/default renewed\n");
        assert_eq!(kept(), "configmap/kept\n");
    }
}

#[test]
fn node_restarts_despite_invalid_context_file() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    machines.apply("n1", "kept", &config_map("kept"));
    machines.stop("n1");

    let contexts = machines.directory().join("quorate/config.toml");
    std::fs::write(&contexts, "what = 'a newer version wrote'").unwrap();
    machines.run(&["get", "nodes"]).assert_error(1, &["unknown field `what`"]);
    machines.start("n1", None);
    wait_for("n1 to be up again", WAIT_TIMEOUT, || {
        let log = machines.read_log("n1");
        ensure(log.matches("the node is up").count() == 2, log)
    });
    std::fs::remove_file(contexts).unwrap();
    machines.wait_for_output("n1", "get configmap kept", |_| true);
}

#[test]
fn departed_node_refuses_to_start_with_exit_code_4() {
    let mut machines = LoopbackCluster::new();
    machines.bootstrap();
    machines.wait_for_output("n1", "get nodes", |nodes| nodes.matches(" Ready ").count() == 3);
    let _ = machines.run_on("n1", "leave n3").expect_success();
    let data = machines.data_dir("n3").display().to_string();
    let up = ["up", "--simulated", "--data-dir", &data, "--listen", "127.0.0.1:0"];
    let rejected = wait_for("the daemon of n3 to exit", WAIT_TIMEOUT, || {
        let output = machines.run(&up);
        ensure(!output.stderr.contains("is in use by another daemon"), output.to_string()).map(|()| output)
    });
    rejected.assert_error(4, &["node n3 has left cluster", "join TOKEN --fresh"]);

    // The node persists its departure even if it is stopped immediately.
    let _ = machines.run_on("n1", "leave n2").expect_success();
    wait_for("n2 to have left", WAIT_TIMEOUT, || {
        let log = machines.read_log("n2");
        ensure(log.contains("this node has left the cluster"), log)
    });
    machines.stop("n2");
    let node_file = std::fs::read_to_string(machines.data_dir("n2").join("node.json")).unwrap();
    assert!(node_file.contains("\"left\": true"), "{node_file}");
}

#[test]
fn node_keeps_running_if_peer_addresses_cannot_be_saved() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    machines.wait_for_output("n1", "get nodes", |nodes| nodes.contains(" Ready "));
    let token = machines.token("n1");
    // A file cannot be renamed over a directory, so saving fails.
    let node_file = machines.data_dir("n1").join("node.json");
    std::fs::remove_file(&node_file).unwrap();
    std::fs::create_dir(&node_file).unwrap();
    machines.start("n2", Some(&token));
    machines.wait_for_output("n2", "get nodes", |nodes| nodes.matches(" Ready ").count() == 2);
    assert!(machines.read_log("n1").contains("failed to save peer addresses"));
}
