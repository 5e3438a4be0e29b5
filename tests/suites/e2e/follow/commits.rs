//! What a commit changes: nothing if it gives the same release, and otherwise everything that `up` would.

use quorate_tests::e2e::{cluster::DevCluster, registry::Layer};
use serde_json::json;

use super::{
    LimitedUser, push_image,
    server::{GitServer, HTTPS_FLAGS, HTTPS_URL},
    start_registry, wait_for_commit, wait_for_words,
};

/// Returns a project whose service has some more keys.
pub(super) fn project(tag: &str, keys: &str) -> String {
    let service = "init: true, restart: always, command: [/busybox, sleep, 1d]";
    format!("services: {{web: {{image: '127.0.0.1:5099/app:{tag}', {service}, {keys}}}}}")
}

#[test]
fn commit_counts_by_its_release_and_one_that_waits_for_its_image_is_tried_again() {
    let cluster = DevCluster::single_node();
    let (server, registry) = (GitServer::start(&cluster), start_registry(&["n1"]));
    let author = LimitedUser::add(&cluster, "ci", "admin");
    let push = |tag: &str, keys: &str| {
        let watched = "pull_policy: always, x-quorate: {update: notify}, env_file: ../common/web.env";
        server.write("shop/compose.yaml", &project(tag, &format!("{watched}, {keys}")));
        server.push("")
    };
    let environment = || author.succeed("compose -p shop exec -T web /busybox env");
    let history = || author.succeed("compose -p shop history").lines().count();
    // Only a fetch of the used paths fits the limit.
    server.shell("git -C shop.git config uploadpack.allowFilter true; yes | head -c 300M >clone/large");
    server.write("common/web.env", "SHARED=1");
    push("stable", "environment: [VERSION=1]");
    author.succeed(&format!("follow {HTTPS_URL} {HTTPS_FLAGS} --path shop"));
    push_image(&registry, "announced");
    wait_for_commit(&cluster, &push("stable", "environment: [VERSION=2]"));
    assert!(["VERSION=2", "SHARED=1", "IMAGE=1"].iter().all(|it| environment().contains(it)), "{}", environment());

    author.succeed("compose -p shop rollback");
    let releases = history();
    server.write("README.md", "hello");
    wait_for_commit(&cluster, &push("stable", "environment: [VERSION=2] # a comment\n"));
    assert_eq!(wait_for_commit(&cluster, &push("stable", "unknown: key"))["status"]["attempt"]["phase"], "failed");
    wait_for_commit(&cluster, &push("stable", "environment: [VERSION=2]"));
    assert!(history() == releases && environment().contains("VERSION=1"));
    author.succeed("follow run shop");
    assert!(environment().contains("VERSION=2"));

    push("late", "environment: [VERSION=3]");
    wait_for_words(|| cluster.run("problems"), &["CommitFailed", "tries again by itself"]);
    registry.push("late", &json!({}), vec![Layer::busybox()]);
    wait_for_words(|| author.run("compose -p shop exec -T web /busybox env"), &["VERSION=3"]);

    // The wait for this one would last five minutes.
    let slow = push("late", "healthcheck: {test: [CMD, /busybox, 'false'], start_period: 1h}");
    wait_for_words(|| author.run("compose -p shop history"), &[&slow]);
    let correction = push("late", "environment: [VERSION=4]");
    assert_eq!(wait_for_commit(&cluster, &correction)["status"]["attempt"]["phase"], "deployed");
}

#[test]
fn version_that_never_runs_costs_no_writes_and_a_forged_status_gives_no_rights() {
    let cluster = DevCluster::single_node();
    let (server, _registry) = (GitServer::start(&cluster), start_registry(&["n1"]));
    let (author, editor) = (LimitedUser::add(&cluster, "ci", "admin"), LimitedUser::add(&cluster, "ed", "edit"));
    let push = |other: &str| {
        let database = project("stable", "volumes: ['data:/data']");
        let report = format!("image: '127.0.0.1:5099/app:stable', init: true, restart: always, {other}");
        let services = database.replace("{web:", &format!("{{report: {{{report}}}, web:"));
        server.write(
            "compose.yaml",
            &format!("{services}\nvolumes: {{data: }}\nx-quorate: {{on-failure: rollback-with-data}}"),
        );
        server.push("")
    };
    push("command: [/busybox, sleep, 1d]");
    author.succeed(&format!("follow {HTTPS_URL} {HTTPS_FLAGS} --wait-timeout 15s"));
    let unplaceable = push("command: [/busybox, sleep, 2d], deploy: {resources: {reservations: {memory: 900g}}}");
    wait_for_words(|| author.run("compose -p shop history"), &[&unplaceable]);
    author.succeed("compose -p shop exec -T web /busybox touch /data/order");
    let cause = wait_for_commit(&cluster, &unplaceable)["status"]["attempt"]["cause"].to_string();
    assert!(cause.contains("back at release 1 with the present data"), "{cause}");
    author.succeed("compose -p shop exec -T web /busybox ls /data/order");

    // Each field that a source reads has a value that its editor has chosen.
    let good = push("command: [/busybox, sleep, 3d]");
    let mut status = wait_for_commit(&cluster, &good)["status"].take();
    let history = author.succeed("compose -p shop history").lines().count();
    let forged = json!({"commit": "1a", "phase": "deploying", "operation": "0123456789abcdef", "hasChanged": true});
    status["previous"] = status["attempt"].take();
    status["attempt"] = forged;
    status["returningTo"] = json!(1);
    status["otherPaths"] = json!(["../../etc", "/", "*", "a\n/*"]);
    status["images"] = json!({"web": {"available": "evil@sha256:0", "isSelected": true}});
    let directories = json!({"kept": ["/etc"], "replaced": ["/"]}).to_string();
    let objects = json!([{"apiVersion": "v1", "kind": "Namespace", "namespace": "", "name": "default"}]).to_string();
    let data = json!({"status": status.to_string(), "directories": directories, "objects": objects});
    editor.succeed(&format!("patch configmap/quorate-source-shop -p {}", json!({"data": data})));
    wait_for_commit(&cluster, &good);
    assert_eq!(author.succeed("compose -p shop history").lines().count(), history);
    let release = editor.succeed("get configmaps -l quorate.dev/compose-release -o name");
    let patch = format!(r#"patch {} -p {{"data":{{"release":"{{}}"}}}}"#, release.lines().next().unwrap());
    editor.run(&patch).assert_error(1, &["cannot be changed"]);
}

#[test]
fn correction_comes_before_a_return_with_data_and_is_tried_again_after_one() {
    let cluster = DevCluster::single_node();
    let (server, registry) = (GitServer::start(&cluster), start_registry(&["n1"]));
    let author = LimitedUser::add(&cluster, "ci", "admin");
    let push = |tag: &str, migration: &str| {
        let task = format!("image: '127.0.0.1:5099/app:{tag}', init: true, command: [/busybox, {migration}]");
        let waits = "depends_on: {migrate: {condition: service_completed_successfully}}";
        let worker = format!("image: '127.0.0.1:5099/app:stable', init: true, command: [/busybox, sleep, 1d], {waits}");
        let database = project("stable", "volumes: ['data:/data']");
        let services = database.replace("{web:", &format!("{{migrate: {{{task}}}, worker: {{{worker}}}, web:"));
        let file = format!("{services}\nvolumes: {{data: }}\nx-quorate: {{on-failure: rollback-with-data}}");
        server.write("compose.yaml", &file);
        server.push("")
    };
    let hang = || {
        let commit = push("stable", "sleep, 1d");
        wait_for_words(|| author.run("compose -p shop history"), &[&commit]);
    };
    push("stable", "sleep, '0'");
    author.succeed(&format!("follow {HTTPS_URL} {HTTPS_FLAGS} --wait-timeout 30s"));
    hang();
    author.succeed("compose -p shop exec -T web /busybox touch /data/order");
    assert_eq!(wait_for_commit(&cluster, &push("stable", "sleep, '1'"))["status"]["attempt"]["phase"], "deployed");
    author.succeed("compose -p shop exec -T web /busybox ls /data/order");

    hang();
    let late = push("late", "sleep, '2'");
    wait_for_words(|| author.run("compose -p shop history"), &["rollback to"]);
    registry.push("late", &json!({}), vec![Layer::busybox()]);
    wait_for_words(|| author.run("compose -p shop history"), &[&late]);
}
