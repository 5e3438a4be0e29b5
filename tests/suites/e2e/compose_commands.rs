//! The Compose commands of install guides on one host: `run`, `exec`, `cp`, `stop`, `start`,
//! `restart`, `rm`, `ps`, `logs`, `ls` and `config`.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    wait::{ensure, wait_for},
};
use serde_json::Value;

const PROJECT: &str = r#"
name: guide
x-defaults: &defaults
  image: shop/hello:1
  stop_grace_period: 1s
services:
  my_db:
    <<: *defaults
    command: sh -c 'echo one; echo two; exec httpd -f -p 8080 -h /www'
    healthcheck: {test: "nc 127.0.0.1 8080 </dev/null"}
  web:
    <<: *defaults
    restart: always
    depends_on:
      my_db: {condition: service_healthy, restart: true}
    environment: {GREETING: hello, PRICE: $$5}
    ports: ["8088:8080"]
    volumes: ["data:/data"]
volumes:
  data:
"#;

/// Builds a Compose command. `script` becomes one argument after the others.
fn command(cluster: &DevCluster, arguments: &str, script: Option<&str>) -> Command {
    let mut command = cluster.command(&format!("compose {arguments}"));
    command.args(script);
    command
}

fn compose(cluster: &DevCluster, arguments: &str) -> String {
    cluster.run_ok(&format!("compose {arguments}"))
}

/// Runs a shell script through `exec` or `run`.
fn script(cluster: &DevCluster, arguments: &str, script: &str, input: &str) -> CommandOutput {
    CommandOutput::capture(&mut command(cluster, &format!("{arguments} sh -c"), Some(script)), input.as_bytes())
}

#[test]
fn commands_of_an_install_guide_work_as_in_docker_compose() {
    let cluster = DevCluster::single_node();
    cluster.load_images();
    fs::write(cluster.directory().join("compose.yaml"), PROJECT).unwrap();

    check_config(&cluster);
    check_run(&cluster);
    compose(&cluster, "up");
    check_exec_and_copy(&cluster);
    check_lifecycle(&cluster);
    compose(&cluster, "down -t 1 --rmi local");
    assert_eq!(compose(&cluster, "ls -a -q"), "");
    assert_eq!(cluster.run_ok("get pods,networkpolicies -n guide -o name"), "");
}

fn check_config(cluster: &DevCluster) {
    assert_eq!(compose(cluster, "config -q"), "");
    assert_eq!(compose(cluster, "config --services"), "my_db\nweb\n");
    assert_eq!(compose(cluster, "config --volumes"), "data\n");
    compose(cluster, "config -o resolved.yaml");
    assert_eq!(compose(cluster, "-f resolved.yaml convert"), compose(cluster, "convert"));
    cluster.run("compose config --no-interpolate").assert_error(2, &["after their variables are replaced"]);
}

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn check_run(cluster: &DevCluster) {
    // The first `run` starts the dependency and creates the volume, but does not start the service.
    let text = "echo $GREETING $PRICE $EXTRA; cat >/data/seed; echo oops >&2; nc my_db 8080 </dev/null && exit 7";
    fs::write(cluster.directory().join("run.env"), "GREETING=ho\nEXTRA='$6'\n").unwrap();
    let output = script(cluster, "run --rm -T -e GREETING=hi --env-from-file run.env web", text, "from stdin\n");
    assert_eq!((output.code, output.stdout.as_str()), (Some(7), "hi $5 $6\n"), "{output}");
    assert!(output.stderr.ends_with("oops\n"), "{output}");
    assert_eq!(compose(cluster, "ps --services"), "my_db\n");

    // Output that is written at once, and is no valid text, arrives unchanged.
    let binary = command(cluster, "run --rm --no-deps web printf", Some(r"\377\000\r\n")).output().unwrap();
    assert_eq!(binary.stdout, b"\xff\x00\r\n");

    let output = compose(cluster, "run --name kept -u nobody -w /tmp --entrypoint busybox web id -u");
    assert_eq!(output, "65534\n");
    assert_eq!(compose(cluster, "ps -q web"), "");
    assert!(compose(cluster, "ps -a -q web").lines().any(|name| name == "kept"));
    assert!(compose(cluster, "rm -f").contains("kept: removed"));
    cluster.run("compose run --rm wbe true").assert_error_hint_optional(1, &["no service `wbe`"]);
    cluster.run("compose run --rm web no-such-program").assert_error_hint_optional(1, &["no-such-program"]);

    let mut interrupted = command(cluster, "run web sh -c", Some("echo started; sleep 600"));
    let mut child = interrupted.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    output.read_line(&mut line).unwrap();
    assert_eq!(line, "started\n");
    assert!(Command::new("sh").args(["-c", &format!("kill -INT {}", child.id())]).status().unwrap().success());
    assert_eq!(child.wait().unwrap().code(), Some(130));
    wait_for("the pods of `run` to be gone", WAIT_TIMEOUT, || {
        let pods = compose(cluster, "ps -a -q web");
        ensure(pods.is_empty(), pods)
    });
}

fn check_exec_and_copy(cluster: &DevCluster) {
    let output = script(cluster, "exec web", "cat /data/seed -; exit 3", "piped\n");
    assert_eq!((output.code, output.stdout.as_str(), output.stderr.as_str()), (Some(3), "from stdin\npiped\n", ""));
    let output = script(cluster, "exec -T -u nobody -w /www -e A=1 my_db", "busybox id -u; pwd; echo $A", "");
    assert_eq!(output.expect_success(), "65534\n/www\n1\n");
    let _ = script(cluster, "exec -d web", "echo done >/tmp/detached; sleep 600", "").expect_success();
    wait_for("the detached command", WAIT_TIMEOUT, || {
        let output = cluster.run("compose exec web cat /tmp/detached");
        ensure(output.stdout == "done\n", output.to_string())
    });
    cluster.run("compose exec --index 2 web ls").assert_error(1, &["no replica 2, only 1"]);
    cluster.run("compose exec --privileged web ls").assert_error(2, &["privileged: true"]);

    let backup = cluster.directory().join("backup");
    fs::create_dir(&backup).unwrap();
    compose(cluster, "cp web:/data backup");
    assert_eq!(fs::read_to_string(backup.join("data/seed")).unwrap(), "from stdin\n");
    compose(cluster, "cp backup/data/. my_db:/www");
    assert_eq!(compose(cluster, "exec my_db cat /www/seed /www/healthz"), "from stdin\nok\n");
    cluster.run("compose cp backup/data/seed my_db:/missing/").assert_error(1, &["/missing/ is not a directory"]);

    assert_eq!(compose(cluster, "logs -n 1 --no-log-prefix --no-color my_db"), "two\n");
    assert!(compose(cluster, "port web 8080").ends_with(":8088\n"));
    let database: Value = serde_json::from_str(&compose(cluster, "ps --format json my_db")).unwrap();
    assert_eq!([&database["Service"], &database["State"], &database["Health"]], ["my_db", "running", "healthy"]);
    let projects: Value = serde_json::from_str(&compose(cluster, "ls --format json")).unwrap();
    assert_eq!([&projects[0]["Name"], &projects[0]["Status"]], ["guide", "running(2)"]);
    assert!(projects[0]["ConfigFiles"].as_str().unwrap().ends_with("/compose.yaml"), "{projects}");
}

fn check_lifecycle(cluster: &DevCluster) {
    assert_eq!(compose(cluster, "stop"), "web: stopped\nmy_db: stopped\n");
    assert_eq!(compose(cluster, "ps -q"), "");
    assert!(cluster.run("compose ps").stderr.contains("-a also lists the services that have stopped"));
    assert_eq!(compose(cluster, "ps -a --status exited --services"), "my_db\nweb\n");
    assert_eq!([compose(cluster, "ls -q"), compose(cluster, "ls -a -q")], ["", "guide\n"]);
    cluster.run("compose exec web ls").assert_error(1, &["service `web` of project guide is not running"]);

    compose(cluster, "start web");
    assert_eq!(compose(cluster, "ps --status running --services"), "my_db\nweb\n");
    let before = compose(cluster, "ps -q web");
    let restarted = compose(cluster, "restart --no-deps my_db");
    assert!(restarted.starts_with("my_db: stopped\nmy_db: "), "{restarted}");
    assert_eq!(compose(cluster, "ps -q web"), before);
    let restarted = compose(cluster, "restart my_db");
    assert!(restarted.starts_with("web: stopped\nmy_db: stopped\n"), "`restart: true` restarts the dependent");
    assert_eq!(compose(cluster, "ps -q web"), before, "a restart keeps the pod");

    assert_eq!(compose(cluster, "kill -s SIGWINCH web"), "web: signalled\n");
    assert_eq!(compose(cluster, "pause web"), "web: paused\n");
    cluster.run("compose exec web ls").assert_error(1, &["service `web` is paused"]);
    assert_eq!(compose(cluster, "unpause"), "web: unpaused\n");
    compose(cluster, "kill");
    assert_eq!(cluster.run_with_stdin("compose rm web", "n\n").expect_success(), "");
    assert_eq!(cluster.run_with_stdin("compose rm web", "y\n").expect_success(), "web: removed\n");
    cluster.run("compose start web").assert_error(1, &["service `web` has not been created"]);
    compose(cluster, "up");
    assert_eq!(compose(cluster, "exec web cat /data/seed"), "from stdin\n");
}
