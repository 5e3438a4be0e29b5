//! `quorate follow` against a real Git server and a registry.

mod commits;
mod hints;
mod images;
mod manifests;
mod server;

use std::{fs, process::Command, sync::Arc};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    registry::{Layer, Registry},
    wait::{ensure, format_elapsed, now, wait_for},
};
use serde_json::{Value, json};

use self::server::{GitServer, HTTPS_FLAGS, HTTPS_URL};
use crate::service_host::Machine;

/// Its page has the version, the image, the site, the password and the orders. A bad version destroys the orders.
const PROJECT: &str = r#"
x-quorate: {on-failure: rollback-with-data}
services:
  web:
    image: 127.0.0.1:5099/app:stable
    restart: always
    init: true
    ports: ["8080:8080"]
    volumes: ["./data:/data"]
    environment: [SITE, PASSWORD]
    x-quorate: {update: "${UPDATE:-}"}
    healthcheck: {test: [CMD, /busybox, wget, -qO-, "http://127.0.0.1:8080/"], interval: 1s}
    command:
      - /busybox
      - sh
      - -ec
      - |
        case VERSION-$$IMAGE in *bad*) echo lost >/data/orders; echo "cannot use $$PASSWORD"; exit 3; esac
        [ -e /data/orders ] || echo new >/data/orders
        /busybox mkdir -p /www
        echo VERSION $$IMAGE $$SITE $$PASSWORD $$(/busybox cat /data/orders) >/www/index.html
        exec /busybox httpd -f -p 8080 -h /www
"#;

/// A user who is limited to the namespace `shop`, as the manual recommends for the author of a source.
struct LimitedUser<'a> {
    cluster: &'a DevCluster,
    context: String,
}

impl<'a> LimitedUser<'a> {
    fn add(cluster: &'a DevCluster, name: &str, role: &str) -> Self {
        cluster.apply("{apiVersion: v1, kind: Namespace, metadata: {name: shop}}");
        Self { cluster, context: cluster.run_ok(&format!("user add {name} --role {role} -n shop -o context")) }
    }

    fn run(&self, arguments: &str) -> CommandOutput {
        let mut command = self.cluster.command(&format!("-n shop {arguments}"));
        CommandOutput::capture(command.env("QUORATE_CONTEXT_DATA", &self.context), b"")
    }

    fn succeed(&self, arguments: &str) -> String {
        self.run(arguments).expect_success()
    }
}

/// Waits until the source `shop` has finished with a commit, and returns its entry in the list.
fn wait_for_commit(cluster: &DevCluster, commit: &str) -> Value {
    wait_for(&format!("commit {commit}"), 2 * WAIT_TIMEOUT, || {
        let source = cluster.json("follow list")?[0].take();
        let attempt = &source["status"]["attempt"];
        let is_done =
            attempt["commit"].as_str().is_some_and(|it| it.starts_with(commit)) && attempt["phase"] != "deploying";
        ensure(is_done, source.to_string()).map(|()| source)
    })
}

/// Starts a registry on the hosts, with the image `1`.
fn start_registry(hosts: &[&str]) -> Arc<Registry> {
    let registry = Registry::start(hosts, None);
    push_image(&registry, "1");
    registry
}

fn push_image(registry: &Registry, version: &str) {
    registry.push("stable", &json!({"Env": [format!("IMAGE={version}")]}), vec![Layer::busybox()]);
}

fn write_version(server: &GitServer<'_>, version: &str) {
    // This makes the directory fill its volume.
    server.write("deploy/data/.gitkeep", "");
    server.write("deploy/compose.yaml", &PROJECT.replace("VERSION", version));
}

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn wait_for_page(host: u8, expected: &str) {
    wait_for(&format!("the page `{expected}` of n{host}"), 2 * WAIT_TIMEOUT, || {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "-m", "2", "--noproxy", "*", &format!("http://10.99.0.{host}:8080/")]);
        let output = CommandOutput::capture(&mut curl, b"");
        ensure(output.stdout.trim() == expected, output.to_string())
    });
}

/// Waits until the output of a command has all of the words, and returns it.
fn wait_for_words(run: impl Fn() -> CommandOutput, words: &[&str]) -> String {
    wait_for(&format!("{words:?}"), 2 * WAIT_TIMEOUT, || {
        let output = run();
        ensure(words.iter().all(|word| output.stdout.contains(word)), output.to_string()).map(|()| output.stdout)
    })
}

fn wait_for_polls(server: &GitServer<'_>, count: usize) {
    let goal = server.polls() + count;
    wait_for("further polls", WAIT_TIMEOUT, || ensure(server.polls() >= goal, server.polls().to_string()));
}

fn site_file(server: &GitServer<'_>, name: &str, follow: &str) -> String {
    let (path, identity, ca) = (server.path(&format!("{name}.toml")), server.read(name), server.read("ca.pem"));
    let text = format!(
        "name = '{name}'\n\
         [[notify]]\nname = 'ops'\nformat = 'json'\nurl = 'https://10.99.0.254:9443/alerts'\nca = '''{ca}'''\n\
         [[follow]]\npath = 'deploy'\ninterval = '5s'\nenv = {{SITE = '{name}'}}\nidentity = '''{identity}'''\n{follow}"
    );
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[test]
fn two_sites_follow_a_branch_and_keep_their_data() {
    let cluster = DevCluster::on_docker();
    let _ = cluster.run_ok("dev up --nodes 2");
    let [berlin, paris] = ["n1", "n2"].map(|name| Machine::new(&cluster, name));
    let (server, _registry) = (GitServer::start(&cluster), start_registry(&["n1", "n2"]));
    server.shell("for site in berlin paris; do age-keygen -o $site; age-keygen -y $site; done >recipients");
    let encrypt = |password: &str, flags: &str| {
        server.shell(&format!("echo PASSWORD={password} | age {flags} -R recipients >clone/deploy/.env.age"))
    };
    write_version(&server, "v1");
    server.write("deploy/.env", "SITE=unnamed\n");
    encrypt("correct-horse", "");
    server.push("");

    let over_https = format!("url = '{HTTPS_URL}'\ntoken = 'a-token'\nca-file = 'ca.pem'");
    let known_hosts = format!("[10.99.0.254]:9022 {}", server.read("host.pub").trim());
    let over_ssh = format!("url = '{}'\nssh-key-file = 'user'\nknown-hosts = '{known_hosts}'", server.ssh_url());
    for (machine, name, follow) in [(&berlin, "berlin", &over_https), (&paris, "paris", &over_ssh)] {
        machine.succeed(&format!("quorate init --site {} {}", site_file(&server, name, follow), machine.flags));
        let context = machine.succeed("quorate context export");
        let _ = cluster.run_with_stdin(&format!("context import --name {name}"), &context).expect_success();
    }
    wait_for_page(1, "v1 1 berlin correct-horse new");
    wait_for_page(2, "v1 1 paris correct-horse new");
    let exec = "quorate compose -p shop exec -T web /busybox sh -c";
    berlin.succeed(&format!("{exec} 'echo tea >/data/orders'"));

    // Paris is offline during a push, which also rotates the secret.
    paris.succeed(
        "nft 'add table inet cut; add chain inet cut out { type filter hook output priority 0; }; \
                   add rule inet cut out ip daddr 10.99.0.254 reject'",
    );
    write_version(&server, "v2");
    encrypt("battery-staple", "--armor");
    let (second, pushed) = (server.push(""), now());
    wait_for_page(1, "v2 1 berlin battery-staple tea");
    println!("from the push to the first response: {}", format_elapsed(pushed));
    wait_for_words(|| paris.run("quorate follow list"), &["unreachable"]);
    assert!(!paris.succeed("quorate problems").contains("Source"));
    let sites = wait_for_words(|| cluster.run("status --all-contexts"), &[&format!("shop={second}")]);
    assert!(sites.lines().any(|line| line.starts_with("paris") && line.contains("offline")), "{sites}");
    paris.succeed("nft delete table inet cut");
    wait_for_page(2, "v2 1 paris battery-staple new");
    paris.succeed("quorate follow pause shop");

    write_version(&server, "bad");
    let bad = server.push("");
    let problems = wait_for_words(|| berlin.run("quorate problems"), &["CommitFailed", &bad, "is back at release 2"]);
    wait_for_page(1, "v2 1 berlin battery-staple tea");
    let history = berlin.succeed("quorate compose -p shop history");
    assert!(history.contains(&bad) && history.matches(&second).count() == 2, "{history}");
    wait_for("the notification", WAIT_TIMEOUT, || {
        let alerts = server.read("alerts");
        let is_named = |alert: &str| ["CommitFailed", "berlin", &bad, &second].iter().all(|word| alert.contains(word));
        ensure(alerts.lines().any(is_named), alerts)
    });
    assert!(!server.read("alerts").contains("battery-staple"));
    let state = berlin.succeed("quorate get configmap/quorate-source-shop deployment/web -n shop -o yaml");
    assert!(state.contains("cannot use ***") && !state.contains("battery-staple"), "{state}\n{problems}");
    wait_for_polls(&server, 2);
    assert_eq!(berlin.succeed("quorate compose -p shop history").lines().count(), history.lines().count());
    wait_for_page(2, "v2 1 paris battery-staple new");

    // A history that never had the service, and one without the path.
    let other = "services: {idle: {image: '127.0.0.1:5099/app:stable', init: true, restart: always, command: [/busybox, sleep, 1d]}}";
    server.shell("git -C clone checkout -q --orphan other");
    server.write("deploy/compose.yaml", other);
    let replaced = server.push("");
    wait_for_words(|| berlin.run("quorate follow list"), &[&replaced, "current"]);
    assert_eq!(berlin.succeed("quorate get deployments -n shop -o name"), "deployment.apps/idle\n");
    server.shell("rm -r clone/deploy");
    server.push("--amend");
    wait_for_words(|| berlin.run("quorate problems"), &["CommitFailed", "has no directory `deploy`"]);
    server.shell(&format!("git -C clone push -qf origin {second}:refs/heads/main"));
    wait_for_page(1, "v2 1 berlin battery-staple tea");

    // The source of a revoked user stops.
    wait_for_words(|| berlin.run("quorate follow list"), &[&second, "current"]);
    let context = berlin.succeed("quorate user add ann --role edit -n shop -o context");
    let _ = cluster.run_with_stdin("context import --name ann", &context).expect_success();
    let followed = cluster.run_ok(&format!("follow {HTTPS_URL} --path deploy -e SITE=ann {HTTPS_FLAGS}"));
    assert!(followed.contains(&format!("Commit {second} is deployed")), "{followed}");
    berlin.succeed("quorate user revoke ann");
    write_version(&server, "v3");
    server.push("");
    wait_for_words(|| berlin.run("quorate problems"), &["SourceStopped", "`ann` has been revoked"]);
    wait_for_page(1, "v2 1 ann battery-staple tea");
}

#[test]
fn long_source_outlives_its_leader_and_an_idle_one_writes_nothing() {
    let cluster = DevCluster::up();
    let (server, _registry) = (GitServer::start(&cluster), start_registry(&["n1", "n2", "n3"]));
    let stateless = |version: &str| {
        // An update that stops first would wait for the old pod on the lost node.
        let keys = "tmpfs: [/data]\n    deploy: {update_config: {order: start-first}}";
        let project = PROJECT.replace("VERSION", version).replace(r#"volumes: ["./data:/data"]"#, keys);
        server.write("compose.yaml", &project.replace("/busybox mkdir", "/busybox sleep 5; /busybox mkdir"));
        server.push("")
    };
    stateless("v1");
    LimitedUser::add(&cluster, "ci", "admin").succeed(&format!("follow {HTTPS_URL} {HTTPS_FLAGS}"));
    wait_for("the end of the release's first minute", 2 * WAIT_TIMEOUT, || {
        let source = cluster.json("follow list")?[0].take();
        ensure(source["status"]["attempt"]["operation"].is_null(), source.to_string())
    });
    cluster.settle();
    let revision = cluster.revision();
    wait_for_polls(&server, 3);
    assert_eq!(cluster.revision(), revision);
    wait_for("a moment without a process", WAIT_TIMEOUT, || {
        let processes =
            server.shell("cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\\0' ' ' | grep -o 'quorate run-sourc[e]' || :");
        ensure(processes.is_empty(), processes)
    });

    let (leader, commit) = (cluster.leader().unwrap(), stateless("v2"));
    wait_for_words(|| cluster.run("follow list"), &[&format!("deploying {commit}")]);
    let _ = cluster.run_ok(&format!("dev kill {leader}"));
    wait_for_words(|| cluster.run("follow list"), &[&commit, "current"]);
    wait_for_page(if leader == "n1" { 2 } else { 1 }, "v2 1 new");
}
