//! The clients of an operation on a Compose project, and the directories that they ship.

use std::{fs, process::Stdio, thread};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    process,
    wait::{ensure, wait_for},
};

use crate::compose_rollbacks::SERVER;

#[test]
fn operation_outlives_its_client_and_can_be_joined_or_cancelled() {
    let cluster = DevCluster::single_node();
    cluster.load_guestbook_images();
    let write = |name: &str| {
        let health = "healthcheck: {test: [CMD, sh, -c, 'test -e /tmp/ready'], interval: 1s, start_period: 10m}";
        let keys = format!("{SERVER}, command: sleep 3600, environment: [NAME={name}]");
        let wait = "depends_on: {db: {condition: service_healthy}}";
        let file = format!("name: shop\nservices: {{db: {{{keys}, {health}}}, web: {{{keys}, {wait}}}}}");
        fs::write(cluster.directory().join("compose.yaml"), file).unwrap();
    };
    let name_in = |service: &str| cluster.run(&format!("compose exec -T {service} cat /proc/1/environ")).stdout;
    let begin = |name: &str| {
        write(name);
        let command = cluster.command("compose up").stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        wait_for("the new database", WAIT_TIMEOUT, || name_in("db").contains(name).then_some(()).ok_or(String::new()));
        command
    };

    let interrupted = begin("first");
    kill(Pid::from_raw(interrupted.id().try_into().unwrap()), Signal::SIGINT).unwrap();
    let output = interrupted.wait_with_output().unwrap();
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("--cancel"), "{output:?}");
    thread::scope(|scope| {
        let watching = scope.spawn(|| cluster.run_ok("compose operation"));
        let joined = cluster.run("compose up --wait-timeout 1s");
        assert!(joined.code == Some(3) && joined.to_string().contains("Joining the release"), "{joined}");
        // The next run finds the database already written.
        process::kill_and_wait(cluster.daemon_pid("n1"));
        let _ = cluster.run_ok("dev up --nodes 1");
        wait_for("the restarted daemon", WAIT_TIMEOUT, || {
            let touched = cluster.run("compose exec -T db busybox touch /tmp/ready");
            ensure(touched.code == Some(0), touched.to_string())
        });
        assert!(watching.join().unwrap().contains("db: ready (created)\nweb: ready (created)\nRelease 1 is ready"));
    });

    let cancelled = begin("second");
    let _ = cluster.run_ok("compose operation --cancel");
    let output = cancelled.wait_with_output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("has cancelled it"), "{output:?}");
    assert!(name_in("web").contains("NAME=first"));
    assert!(cluster.run("problems").stdout.contains("ReleaseUnfinished"));
}

#[test]
fn directory_follows_its_source_until_a_container_writes_to_it() {
    let cluster = DevCluster::single_node();
    cluster.load_guestbook_images();
    let (directory, site) = (cluster.directory(), cluster.directory().join("site"));
    let file = format!("name: shop\nservices: {{web: {{{SERVER}, command: sleep 3600, volumes: ['./site:/site']}}}}");
    fs::write(directory.join("compose.yaml"), file).unwrap();
    fs::create_dir(&site).unwrap();
    let up = |text: &str, flags: &str| {
        fs::write(site.join("page"), text).unwrap();
        cluster.run(&format!("compose up {flags}"))
    };
    let page = || cluster.run_ok("compose exec -T web cat /site/page");

    for text in ["first", "second"] {
        let _ = up(text, "").expect_success();
        assert_eq!(page(), text);
    }
    let _ = cluster.run_ok("compose rollback");
    assert_eq!(page(), "first");
    let _ = cluster.run_ok("compose up");
    assert_eq!(page(), "second");

    let _ = cluster.run_ok("compose exec -T web cp /site/page /site/upload");
    let _ = cluster.run_ok("compose up");
    up("third", "").assert_error(1, &["--keep-directory", "--replace-directory"]);
    let _ = up("third", "--keep-directory site").expect_success();
    let _ = up("fourth", "").expect_success();
    assert_eq!(cluster.run_ok("compose exec -T web cat /site/page /site/upload"), "secondsecond");
    let _ = up("fifth", "--replace-directory site").expect_success();
    assert_eq!(cluster.run_ok("compose exec -T web ls /site") + &page(), "page\nfifth");
    let _ = cluster.run_ok("compose rollback");
    let _ = up("sixth", "").expect_success();
    assert_eq!(page(), "sixth");
}

#[test]
fn write_during_a_shipment_is_kept_and_earlier_versions_fit_a_quota() {
    let cluster = DevCluster::single_node();
    cluster.load_guestbook_images();
    let (directory, site) = (cluster.directory(), cluster.directory().join("site"));
    let command = "[sh, -c, 'trap \"test -e /tmp/late && echo late >/site/state; exit\" TERM; sleep 3600 & wait']";
    let file = format!("name: shop\nservices: {{web: {{{SERVER}, command: {command}, volumes: ['./site:/site']}}}}");
    fs::write(directory.join("compose.yaml"), file).unwrap();
    fs::create_dir(&site).unwrap();
    let up = |text: &str| {
        fs::write(site.join("page"), text).unwrap();
        cluster.run("compose up")
    };
    let _ = up("first").expect_success();
    cluster.apply(
        "{apiVersion: v1, kind: ResourceQuota, metadata: {name: claims, namespace: shop}, \
         spec: {hard: {persistentvolumeclaims: '3'}}}",
    );
    for text in ["second", "third", "fourth"] {
        let _ = up(text).expect_success();
    }

    let _ = cluster.run_ok("compose exec -T web busybox touch /tmp/late");
    let refused = up("fifth");
    let has_remedy = ["has written to volume", "compose rollback"].iter().all(|words| refused.stderr.contains(words));
    assert!(refused.code == Some(1) && has_remedy, "{refused}");
    let _ = cluster.run_ok("compose rollback");
    assert_eq!(cluster.run_ok("compose exec -T web cat /site/state"), "late\n");
}

#[test]
fn later_release_waits_for_a_running_task() {
    let cluster = DevCluster::single_node();
    cluster.load_guestbook_images();
    let write = |name: &str| {
        let script = format!("echo begin {name} >>/data/log; sleep 9; echo end {name} >>/data/log");
        let task = format!("image: 'guestbook/nginx:1', volumes: ['data:/data'], command: [sh, -c, '{script}']");
        let wait = "depends_on: {task: {condition: service_completed_successfully}}";
        let web = format!("{SERVER}, command: sleep 3600, volumes: ['data:/data'], {wait}");
        let file = format!("name: shop\nservices: {{task: {{{task}}}, web: {{{web}}}}}\nvolumes: {{data: }}");
        fs::write(cluster.directory().join("compose.yaml"), file).unwrap();
    };
    write("first");
    let mut first = cluster.command("compose up").stdin(Stdio::null()).spawn().unwrap();
    wait_for("the task", WAIT_TIMEOUT, || {
        let log = cluster.run("compose exec -T task cat /data/log").stdout;
        log.contains("begin").then_some(()).ok_or(log)
    });
    write("second");
    let _ = cluster.run_ok("compose up");
    first.wait().unwrap();
    assert!(cluster.run_ok("compose exec -T web cat /data/log").starts_with("begin first\nend first\nbegin second"));
}
