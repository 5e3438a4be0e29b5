//! The rules of Docker Compose that its users rely on, with `quorate compose` run on the only node.

use std::time::Duration;

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    compose::ProjectDirectory,
    wait::{ensure, sleep_for, wait_for},
};

/// The start of every file. Its command exits at once on SIGTERM.
const BASE: &str = "
x-base: &base
  image: shop/hello:1
  restart: always
  command: [sh, -c, 'trap exit TERM; sleep 9999 & wait']
";

/// `queue` is tied to its node and records its starts, its signals and its progress. `worker` can fail over.
const SHOP: &str = r#"
services:
  queue:
    <<: *base
    command:
      - sh
      - -c
      - |
        trap exit TERM
        trap 'echo hangup >>/out/signals' HUP
        echo started >>/tmp/starts
        while true; do echo >>/out/ticks; sleep 0.1; done
    volumes: ["store:/store", "./out:/out", "./site:/site:ro"]
  worker:
    <<: *base
    environment: {LEVEL: info}
    volumes: ["./app.conf:/app.conf:ro"]
volumes:
  store:
"#;

/// `app` is slow to stop, so only the order of dependencies lets it finish first.
const ORDERED: &str = r#"
services:
  db:
    <<: *base
    command: [sh, -c, 'trap "echo db >>/out/order; exit" TERM; sleep 9999 & wait']
    volumes: ["./out:/out"]
  app:
    <<: *base
    command: [sh, -c, 'trap "sleep 2; echo app >>/out/order; exit" TERM; sleep 9999 & wait']
    volumes: ["./out:/out"]
    depends_on: [db]
  web:
    image: shop/hello:1
    init: true
    ports: ["8088:8080"]
    healthcheck: {test: [CMD, cat, /missing], interval: 1s, retries: 1}
"#;

const NEEDS_UNHEALTHY: &str = "
  client:
    <<: *base
    depends_on:
      web: {condition: service_healthy}
";

/// The health check of `setup` would take an hour to give up.
const NEEDS_EXITED: &str = "
  setup:
    image: shop/hello:1
    command: [sh, -c, 'exit 0']
    healthcheck: {test: [CMD, cat, /missing], interval: 1s, start_period: 1h}
  client:
    <<: *base
    depends_on:
      setup: {condition: service_healthy}
";

/// Each start of a service adds a line to its file.
const COUNTED: &str = r#"
services:
  db:
    <<: *base
    command: [sh, -c, 'echo ${VERSION} >>/out/db; trap exit TERM; sleep 9999 & wait']
    volumes: ["./out:/out"]
  once:
    image: shop/hello:1
    command: [sh, -c, 'echo run >>/out/once']
    volumes: ["./out:/out"]
"#;

fn single_node() -> DevCluster {
    let cluster = DevCluster::single_node();
    cluster.load_images();
    cluster
}

fn wait_for_text(description: &str, expected: &str, read: impl Fn() -> String) {
    wait_for(description, WAIT_TIMEOUT, || {
        let found = read();
        ensure(found == expected, found)
    });
}

#[test]
fn containers_keep_their_names_and_files_through_the_commands_of_docker() {
    let cluster = single_node();
    let shop = ProjectDirectory::create(&cluster, "n1", "shop");
    shop.write("compose.yaml", &format!("{BASE}{SHOP}"));
    let _ = shop.shell("mkdir out site; echo first >site/index; echo first >app.conf");

    check_create(&cluster, &shop);
    check_dry_run(&cluster, &shop);
    check_restarts(&cluster, &shop);
    check_pause_and_signals(&shop);
    check_views(&shop);

    let _ = shop.compose_ok("scale worker=2");
    assert_eq!(shop.compose_ok("ps --status running --format {{.Service}}"), "queue\nworker\nworker\n");
    check_single_starts(&cluster);
}

/// Each command starts a service once, and never with a definition that has been replaced.
fn check_single_starts(cluster: &DevCluster) {
    let project = ProjectDirectory::create(cluster, "n1", "counted");
    project.write("compose.yaml", &format!("{BASE}{COUNTED}"));
    for (runs, version, command, expected) in [(1, 1, "up", "1"), (2, 2, "up", "1 2"), (3, 2, "start", "1 2 2")] {
        project.write(".env", &format!("VERSION={version}\n"));
        let _ = project.compose_ok(command);
        wait_for_text("the end of the task", "once\n", || project.compose_ok("ps --status exited --services"));
        let _ = project.compose_ok("stop");
        assert_eq!(project.shell("xargs <out/db").trim(), expected);
        assert_eq!(project.shell("wc -l <out/once").trim(), runs.to_string());
    }

    let _ = project.compose_ok("start db");
    let _ = project.compose_ok("pause db");
    let refused = project.compose("up db");
    assert!(refused.code == Some(1) && refused.stderr.contains("it is paused"), "{refused}");
}

fn check_create(cluster: &DevCluster, shop: &ProjectDirectory<'_>) {
    let _ = shop.compose_ok("create");
    cluster.settle();
    assert_eq!(shop.compose_ok("ps -a --services"), "queue\nworker\n");
    assert_eq!(shop.compose_ok("ps --status running --services"), "");
    assert_eq!(shop.shell("ls out"), "");

    let _ = shop.compose_ok("start");
    let pods = shop.compose_ok("ps -q");
    let summary = shop.compose_ok("up -d");
    assert!(summary.contains("worker: no data; can fail over\n"), "{summary}");
    assert_eq!(shop.compose_ok("ps -q"), pods, "`up` replaces no container that `create` has defined");
}

fn check_dry_run(cluster: &DevCluster, shop: &ProjectDirectory<'_>) {
    let objects = || cluster.run_ok("get deployments,pods,pvc -n shop -o name");
    let before = objects();
    assert_eq!(shop.compose_ok("--dry-run up"), "");
    shop.write("compose.yaml", &format!("{BASE}{}", SHOP.replace("LEVEL: info", "LEVEL: debug")));
    assert_eq!(
        shop.compose_ok("--dry-run up"),
        "the data of store would be copied first\nservice worker would be updated\n"
    );
    shop.write("compose.yaml", &format!("{BASE}{SHOP}"));

    assert_eq!(shop.compose_ok("--dry-run stop queue"), "queue would be stopped\n");
    let deletions = shop.compose_ok("--dry-run down -v");
    for object in ["service queue", "service worker", "volume store"] {
        assert!(deletions.contains(&format!("{object} would be deleted\n")), "{deletions}");
    }
    assert_eq!(objects(), before);
    assert_eq!(shop.compose_ok("ps --status running --services"), "queue\nworker\n");
    assert_eq!(shop.exec_ok("worker", "echo $LEVEL"), "info\n");
}

fn check_restarts(cluster: &DevCluster, shop: &ProjectDirectory<'_>) {
    // RabbitMQ keeps its data under its host name in this way.
    let _ = shop.exec_ok("queue", "echo messages >/store/$(hostname)");
    let _ = shop.exec_ok("worker", "echo kept >/etc/state");
    let pods = shop.compose_ok("ps -q");
    let check = |starts: usize, config: &str| {
        wait_for_text("the starts of the container", &"started\n".repeat(starts), || {
            shop.exec("queue", "cat /tmp/starts").stdout
        });
        assert_eq!(shop.exec_ok("queue", "cat /store/$(hostname)"), "messages\n");
        assert_eq!(shop.exec_ok("worker", "cat /etc/state /app.conf"), format!("kept\n{config}"));
    };
    check(1, "first\n");

    // A read-only directory is the node's own, and the copy of a file is renewed by each start.
    shop.write("site/news", "second\n");
    assert_eq!(shop.exec_ok("queue", "cat /site/index /site/news"), "first\nsecond\n");
    let refused = shop.exec("queue", "echo changed >/site/index");
    assert!(refused.stderr.contains("Read-only file system"), "{refused}");
    shop.write("app.conf", "second\n");
    let _ = shop.compose_ok("restart");
    check(2, "second\n");

    let _ = shop.compose_ok("stop");
    assert_eq!(shop.compose_ok("ps -a --format {{.Service}}={{.State}}"), "queue=exited\nworker=exited\n");
    let problems = cluster.run_ok("problems -n shop");
    assert!(!problems.contains("deployment/") && !problems.contains("pod/"), "a stop is not a problem: {problems}");
    shop.write("app.conf", "third\n");
    let _ = shop.compose_ok("start");
    check(3, "third\n");
    assert_eq!(shop.compose_ok("ps -q"), pods);

    // A new container has new files, but still finds its data.
    let _ = shop.compose_ok("up -d --force-recreate queue");
    check(1, "third\n");
}

fn check_pause_and_signals(shop: &ProjectDirectory<'_>) {
    let ticks = || shop.shell("wc -l <out/ticks");
    assert_eq!(shop.compose_ok("pause queue"), "queue: paused\n");
    assert_eq!(shop.compose_ok("ps --format {{.Service}}={{.State}}"), "queue=paused\nworker=running\n");
    let paused_at = ticks();
    // A container that runs would tick ten times.
    sleep_for(Duration::from_secs(1));
    assert_eq!(ticks(), paused_at);
    assert_eq!(shop.compose_ok("unpause queue"), "queue: unpaused\n");
    wait_for("the container to continue", WAIT_TIMEOUT, || ensure(ticks() != paused_at, "no further tick"));

    assert_eq!(shop.compose_ok("kill -s SIGHUP queue"), "queue: signalled\n");
    wait_for_text("the signal", "hangup\n", || shop.exec("queue", "cat /out/signals").stdout);
    assert_eq!(shop.exec_ok("queue", "cat /tmp/starts"), "started\n", "the same process still runs");
}

fn check_views(shop: &ProjectDirectory<'_>) {
    let processes = shop.compose_ok("top worker");
    let is_main_process = |row: &str| {
        let cells: Vec<&str> = row.split_whitespace().collect();
        cells.starts_with(&["worker", "1", "0", "1"]) && row.ends_with("sh -c trap exit TERM; sleep 9999 & wait")
    };
    assert!(processes.lines().any(is_main_process) && !processes.contains("queue"), "{processes}");

    let images = shop.compose_ok("images");
    let rows: Vec<Vec<&str>> = images.lines().skip(1).map(|row| row.split_whitespace().collect()).collect();
    let is_hello = |cells: &Vec<&str>| cells[1].ends_with("shop/hello") && cells[2] == "1" && cells[3].len() == 12;
    assert!(rows.len() == 2 && rows.iter().all(is_hello), "{images}");

    wait_for("the memory usage", WAIT_TIMEOUT, || {
        let usage = shop.compose_ok("stats --no-stream --format {{.Service}}={{.MemUsage}} queue");
        let amount = usage.strip_prefix("queue=").unwrap_or_default();
        ensure(amount.starts_with(['1', '2', '3', '4', '5', '6', '7', '8', '9']), &usage)
    });

    let path = shop.path();
    let volumes = shop.compose_ok("volumes --format {{.Name}}={{.Mountpoint}} queue");
    assert_eq!(volumes, format!("bind-out={path}/out\nbind-site={path}/site\nstore=<none>\n"));
    assert_eq!(shop.compose_ok("volumes -q"), "bind-out\nbind-site\ncompose-home\nstore\n");
}

#[test]
fn other_files_names_and_copies_leave_a_project_alone() {
    let cluster = single_node();
    let shop = ProjectDirectory::create(&cluster, "n1", "my_shop");
    let file_of = |service: &str| {
        let definition = format!("{{<<: *base, volumes: ['{service}:/volume', './data:/data']}}");
        format!("{BASE}services:\n  {service}: {definition}\nvolumes:\n  {service}:\n")
    };
    shop.write("compose.yaml", &file_of("main"));
    shop.write("extra.yaml", &file_of("extra"));
    let services = || shop.compose_ok("ps --status running --services");
    let _ = shop.compose_ok("up -d");
    let _ = shop.exec_ok("main", "echo kept >/volume/file; echo kept >/data/file; echo kept >/tmp/file");

    for command in ["up -d", "down -v"] {
        shop.compose(&format!("-p my-shop {command}")).assert_error(1, &["my_shop both have the name my-shop"]);
    }
    let copy = ProjectDirectory::create(&cluster, "n1", "copy/my_shop");
    let _ = copy.shell(&format!("cp -a {}/. .", shop.path()));
    copy.compose("up -d").assert_error(1, &["which is in another copy of the project", "-p"]);

    for (command, running) in [("up -d", "extra\nmain\n"), ("down -v", "main\n"), ("up -d", "extra\nmain\n")] {
        let output = shop.compose(&format!("-f extra.yaml {command}"));
        assert!(output.stderr.contains("warning: kept main, which other files have defined"), "{output}");
        let _ = output.expect_success();
        assert_eq!(services(), running);
    }
    let _ = shop.exec_ok("extra", "echo extra >/volume/file");
    let output = shop.compose_ok("up -d --remove-orphans");
    assert!(output.contains("extra: removed\n"), "{output}");
    wait_for_text("the orphan to be gone", "main\n", services);
    assert_eq!(shop.exec_ok("main", "cat /volume/file /data/file /tmp/file"), "kept\n".repeat(3));

    // The file of `main` does not name the volume of `extra`.
    let _ = shop.compose_ok("down -v");
    assert_eq!(shop.shell("cat data/file"), "kept\n");
    let _ = shop.compose_ok("-f compose.yaml -f extra.yaml up -d");
    assert_eq!(shop.exec_ok("extra", "cat /volume/file"), "extra\n");
    assert_eq!(shop.exec_ok("main", "ls /volume; cat /data/file"), "kept\n");
}

#[test]
fn health_and_dependencies_follow_the_rules_of_docker() {
    let cluster = single_node();
    let shop = ProjectDirectory::create(&cluster, "n1", "shop");
    shop.write("compose.yaml", &format!("{BASE}{ORDERED}"));
    let _ = shop.compose_ok("up -d");

    wait_for_text("the health of web", "unhealthy\n", || shop.compose_ok("ps --format {{.Health}} web"));
    wait_for("the problem", WAIT_TIMEOUT, || {
        let problems = cluster.run_ok("problems");
        ensure(problems.contains("container web is unhealthy"), problems)
    });
    wait_for_text("the published port of web", "ok\n", || {
        cluster.exec_on("n1", "curl -sS -m 3 --noproxy * http://10.99.0.1:8088/healthz").stdout
    });

    for (addition, dependency) in [(NEEDS_UNHEALTHY, "web"), (NEEDS_EXITED, "setup")] {
        shop.write("compose.yaml", &format!("{BASE}{ORDERED}{addition}"));
        let failed = shop.compose("up -d --wait-timeout 60s client");
        // Exit code 3 would mean that `up` has waited for its timeout.
        assert_eq!(failed.code, Some(1), "{failed}");
        assert!(failed.stderr.contains(&format!("failed to start service {dependency}")), "{failed}");
        let blocked = format!("client: not started, because it depends on {dependency}");
        assert!(failed.stderr.contains(&blocked), "{failed}");
        assert_eq!(shop.compose_ok("ps -a -q client"), "");
    }

    let _ = shop.compose_ok("down");
    assert_eq!(shop.shell("cat out/order"), "app\ndb\n");
}
