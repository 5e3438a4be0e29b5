//! Stories about what is lost for good, a quorum or the way in, and what comes after, with real processes on loopback.

use quorate_tests::{
    e2e::wait::{so, until},
    loopback::{Machines, PATIENCE, config_map},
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

fn ready(deployments: &str) -> bool {
    deployments.contains("3/3")
}

/// Waits until a node that came back says that its cluster went on without it, whatever it is asked.
fn left_behind(machines: &Machines, node: &str) {
    let said = until(&format!("{node} to say that it was left behind"), PATIENCE, || {
        let said = machines.ask(node, "get configmap kept --request-timeout 5s");
        so(said.err.contains("the cluster was recovered without it"), format!("{said}\n{}", machines.logged(node)))?;
        Ok(said)
    });
    said.refused(3, &["this node is fenced", "quorate join TOKEN --fresh"]);
}

#[test]
fn a_survivor_goes_on_alone_others_join_it_anew_and_lost_members_that_return_are_fenced_although_they_are_a_majority() {
    let mut machines = Machines::new();
    machines.found();
    machines.apply("n1", "kept", &config_map("kept"));
    machines.apply("n1", "web", WEB);
    machines.until("n1", "get deployments", ready);
    machines.until("n3", "get configmap kept --stale", |_| true);

    machines.kill("n1");
    machines.kill("n2");
    let data = machines.data("n3").display().to_string();
    let recover = ["cluster", "recover", "--data-dir", &data];
    machines.run(&recover).refused(1, &["the cluster was not recovered", "the daemon runs in"]);
    machines.stop("n3");
    let dry = machines.run(&recover);
    assert!(dry.err.contains("Nothing was changed") && dry.out.contains("Voters:       n1, n2, n3"), "{dry}");
    let other = machines.data("n2").display().to_string();
    let lost = machines.run(&["cluster", "recover", "--data-dir", &other]).done();
    let line = lost.lines().find_map(|line| line.strip_prefix("To compare:")).unwrap().trim();
    let compared = machines.run(&[&recover[..], &["--compare", line]].concat());
    assert!(compared.err.contains("Not compared: n1.") && compared.out.contains("LAST ENTRY"), "{compared}");
    let yes = machines.run(&["cluster", "recover", "--data-dir", &data, "--yes"]).done();
    assert!(yes.contains("node/n3 is the cluster now: epoch 1"), "{yes}");

    machines.start("n3", None);
    machines.until("n3", "get configmap kept", |_| true);
    machines.vote("n3", 1);
    assert_eq!(machines.ask("n3", "get nodes -o name").done().trim(), "node/n3");
    machines.until("n3", "get deployments", ready);
    machines.until("n3", "get pods -o wide", |pods| pods.lines().skip(1).all(|pod| pod.contains("n3")));
    let second = machines.run(&["cluster", "recover", "--data-dir", &other, "--yes"]);
    second.refused(1, &["the cluster was not recovered", "in epoch 1", "quorate join TOKEN --fresh"]);

    // The lost members come back as if nothing had happened.
    for lost in ["n1", "n2"] {
        machines.start(lost, None);
    }
    for lost in ["n1", "n2"] {
        left_behind(&machines, lost);
    }
    machines.vote("n3", 1);
    // Nor do they go on by themselves when nobody is there to tell them.
    machines.stop("n3");
    for lost in ["n1", "n2"] {
        machines.stop(lost);
        machines.start(lost, None);
    }
    for lost in ["n1", "n2"] {
        left_behind(&machines, lost);
        machines.stop(lost);
    }
    machines.start("n3", None);
    machines.until("n3", "get configmap kept", |_| true);

    // The machines join as new nodes under their old names: one forgets what it was, one was replaced.
    let token = machines.token("n3");
    machines.start_with("n1", &["join", &token, "--fresh"]);
    machines.start("n2-anew", Some(&token));
    machines.vote("n3", 3);
    machines.until("n1", "get configmap kept", |_| true);
    machines.stop("n3");
    machines.apply("n2-anew", "later", &config_map("later"));
    machines.until("n1", "get configmap later", |_| true);
}

#[test]
fn a_node_does_not_go_on_alone_beside_a_quorum_and_stops_no_other_if_it_did_so_out_of_their_reach() {
    let mut machines = Machines::new();
    machines.found();
    machines.stop("n3");
    machines.apply("n1", "kept", &config_map("kept"));
    let data = machines.data("n3").display().to_string();
    let recover = ["cluster", "recover", "--data-dir", &data, "--yes"];
    machines.run(&recover).refused(1, &["the cluster was not recovered", "the quorum is not lost"]);

    machines.until("n1", "get node n3 -o yaml", |node| node.contains("NodeStatusUnknown"));
    for other in ["n1", "n2"] {
        machines.freeze(other);
    }
    let yes = machines.run(&recover).done();
    assert!(yes.contains("node/n3 is the cluster now: epoch 1"), "{yes}");
    for other in ["n1", "n2"] {
        machines.thaw(other);
    }
    machines.apply("n1", "later", &config_map("later"));
    machines.start("n3", None);
    let not_followed = |log: &str| log.matches("is not followed").count();
    until("a node to say that n3 is not followed", PATIENCE, || {
        let logs = machines.logged("n1") + &machines.logged("n2");
        so(not_followed(&logs) > 0, logs)
    });
    machines.apply("n1", "after", &config_map("after"));

    // One that has met nobody since it was started is told by the others.
    machines.stop("n2");
    let before = not_followed(&machines.logged("n2"));
    machines.start("n2", None);
    until("n2 to say it after its start", PATIENCE, || {
        let log = machines.logged("n2");
        so(not_followed(&log) > before, log)
    });
    machines.apply("n2", "again", &config_map("again"));
}

#[test]
fn a_backup_that_was_taken_from_a_follower_becomes_another_cluster_beside_the_first() {
    let mut machines = Machines::new();
    machines.found();
    machines.apply("n1", "kept", &config_map("kept"));
    machines.apply("n1", "web", WEB);
    machines.until("n1", "get deployments", ready);
    let file = machines.directory().join("shop.backup").display().to_string();
    let saved = machines.ask("n2", &format!("backup save {file}")).done();
    machines.apply("n1", "later", &config_map("later"));
    let inspected = machines.run(&["backup", "inspect", &file]).done();
    let counted = inspected.lines().any(|line| line.split_whitespace().eq(["deployments.apps", "1"]));
    assert!(inspected.starts_with(&saved) && counted, "{inspected}");

    let data = machines.data("m1").display().to_string();
    let restore = ["backup", "restore", &file, "--data-dir", &data, "--name", "m1"];
    let taken = ["the context `default` is of the cluster"];
    machines.run(&restore).refused(1, &taken);
    machines.run(&[&restore[..], &["--context="]].concat()).refused(1, &taken);
    let restore = [&restore[..], &["--context", "restored"]].concat();
    let dry = machines.run(&[&restore[..], &["--dry-run"]].concat());
    assert!(dry.err.contains("Nothing was written") && !machines.data("m1").exists(), "{dry}");
    let restored = machines.run(&restore);
    // The context of before is still the current one.
    assert!(restored.err.contains("`quorate token create --context restored`"), "{restored}");
    assert!(restored.done().starts_with(&saved));

    machines.start("m1", None);
    machines.until("m1", "get configmap kept", |_| true);
    assert!(!machines.ask("m1", "get configmaps -o name").done().contains("later"), "that was after the backup");
    assert_eq!(machines.ask("m1", "get nodes -o name").done().trim(), "node/m1");
    let token = machines.token("m1");
    machines.start("m2", Some(&token));
    machines.start("m3", Some(&token));
    machines.vote("m1", 3);
    machines.until("m2", "get deployments", ready);
    let cluster = |node: &str| machines.ask(node, "status").done().lines().next().map(str::to_owned);
    assert_eq!(cluster("m1"), cluster("m3"));
    assert_ne!(cluster("m1"), cluster("n1"), "they are two clusters");
    let again = [&restore[..restore.len() - 1], &["again"]].concat();
    machines.run(&again).refused(1, &["another daemon uses"]);
    machines.until("n1", "get configmap later", |_| true);
}

#[test]
fn whoever_has_no_way_into_a_cluster_any_more_gets_one_from_a_node() {
    let mut machines = Machines::new();
    machines.start("n1", None);
    machines.apply("n1", "kept", &config_map("kept"));
    machines.until("n1", "get nodes", |nodes| nodes.contains(" Ready "));
    let kept = || machines.run(&["get", "configmap", "kept", "-o", "name"]).done();
    assert_eq!(kept(), "configmap/kept\n");

    std::fs::remove_file(machines.directory().join("quorate/config.toml")).unwrap();
    for _ in ["there is no context", "there is one"] {
        assert_eq!(machines.ask("n1", "context renew").done(), "context/default renewed\n");
        assert_eq!(kept(), "configmap/kept\n");
    }
}

#[test]
fn a_node_starts_again_whatever_became_of_the_contexts_on_its_machine() {
    let mut machines = Machines::new();
    machines.start("n1", None);
    machines.apply("n1", "kept", &config_map("kept"));
    machines.stop("n1");

    let contexts = machines.directory().join("quorate/config.toml");
    std::fs::write(&contexts, "what = 'a newer version wrote'").unwrap();
    machines.run(&["get", "nodes"]).refused(1, &["unknown field `what`"]);
    machines.start("n1", None);
    until("n1 to be up again", PATIENCE, || {
        let log = machines.logged("n1");
        so(log.matches("the node is up").count() == 2, log)
    });
    std::fs::remove_file(contexts).unwrap();
    machines.until("n1", "get configmap kept", |_| true);
}

#[test]
fn a_node_that_has_left_is_refused_by_an_exit_code_that_keeps_systemd_from_starting_it_again() {
    let mut machines = Machines::new();
    machines.found();
    machines.until("n1", "get nodes", |nodes| nodes.matches(" Ready ").count() == 3);
    let _ = machines.ask("n1", "leave n3").done();
    let data = machines.data("n3").display().to_string();
    let up = ["up", "--simulated", "--data-dir", &data, "--listen", "127.0.0.1:0"];
    let refused = until("the daemon of n3 to end", PATIENCE, || {
        let said = machines.run(&up);
        so(!said.err.contains("another daemon uses"), said.to_string()).map(|()| said)
    });
    refused.refused(4, &["node n3 has left cluster", "join TOKEN --fresh"]);
    let unit = include_str!("../../../docs/operating/running.md");
    assert!(unit.contains("\nRestartPreventExitStatus=4\n"));

    // It knows that it has left also if it is stopped that very moment.
    let _ = machines.ask("n1", "leave n2").done();
    until("n2 to have left", PATIENCE, || {
        let log = machines.logged("n2");
        so(log.contains("this node has left the cluster"), log)
    });
    machines.stop("n2");
    let remembered = std::fs::read_to_string(machines.data("n2").join("node.json")).unwrap();
    assert!(remembered.contains("\"left\": true"), "{remembered}");
}

#[test]
fn a_node_that_cannot_write_down_where_the_others_are_goes_on() {
    let mut machines = Machines::new();
    machines.start("n1", None);
    machines.until("n1", "get nodes", |nodes| nodes.contains(" Ready "));
    let token = machines.token("n1");
    // No file takes the place of a directory.
    let remembered = machines.data("n1").join("node.json");
    std::fs::remove_file(&remembered).unwrap();
    std::fs::create_dir(&remembered).unwrap();
    machines.start("n2", Some(&token));
    machines.until("n2", "get nodes", |nodes| nodes.matches(" Ready ").count() == 2);
    assert!(machines.logged("n1").contains("where the other nodes are was not written down"));
}
