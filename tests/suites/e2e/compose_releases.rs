//! Releases of a web service and its PostgreSQL database: a good one, one that crashes, and one that drops a table.
//!
//! The commands run on a machine that is not a node. `SEED` selects the moments of the power cuts.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    thread,
    time::Duration,
};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    images,
    output::CommandOutput,
    wait::{ensure, sleep_for, wait_for},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{chaos::number_from_env, static_registry::Registry};

const PUBLISH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/suites/e2e/compose/publish-archive");

/// The web service has no volume, and migrates the database. Its page has its version and the orders.
const PROJECT: &str = r#"
name: shop
services:
  web:
    image: ${REGISTRY}guestbook/postgres:1
    restart: always
    init: true
    x-quorate: {domain: shop.home.arpa, port: 8080}
    environment: {PGHOST: db, PGPASSWORD: "${DB_PASSWORD}"}
    command:
      - sh
      - -ec
      - |
        until pg_isready -q; do sleep 1; done
        START
        busybox mkdir -p /tmp/cgi-bin
        printf '#!/bin/sh\necho Content-Type: text/plain\necho\necho VERSION $$(psql -Atc "table orders" 2>&1)\n' >/tmp/cgi-bin/page
        busybox chmod +x /tmp/cgi-bin/page
        # This server would drop the requests that it is answering.
        trap 'sleep 3; exit 0' TERM
        httpd -f -p 8080 -h /tmp &
        wait
    depends_on:
      db: {condition: service_healthy}
  db:
    image: ${REGISTRY}guestbook/postgres:1
    restart: always
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
    stop_signal: SIGINT
    volumes: ["db:/var/lib/postgresql/data"]
    healthcheck: {test: [CMD, pg_isready, -h, /tmp], interval: 1s, start_period: 60s}
secrets:
  password: {environment: DB_PASSWORD}
volumes:
  db:
"#;

const CREATE: &str = "psql -c \"create table if not exists orders as select 'tea' as item\"";
const CRASH: &str = "echo unknown option; exit 3";
const DROP: &str = "psql -c 'drop table if exists orders'";

struct Shop {
    cluster: DevCluster,
}

impl Shop {
    fn deploy() -> Self {
        let shop = Self { cluster: DevCluster::single_node() };
        shop.cluster.load_guestbook_images();
        shop.deploy_first_version("");
        shop
    }

    /// `registry` is the start of the images' names.
    fn deploy_first_version(&self, registry: &str) {
        fs::write(self.cluster.directory().join(".env"), format!("DB_PASSWORD=horse\nREGISTRY={registry}\n")).unwrap();
        self.write("v1", CREATE);
        let output = self.cluster.run("compose up");
        assert!(output.stderr.contains("has no DNS record"), "{output}");
        let _ = output.expect_success();
        wait_for_page("v1 tea");
    }

    /// Starts a command, and loses its client and the leader's power once the cluster has its operation.
    fn interrupt(&self, arguments: &str, sign: &str) {
        let cluster = &self.cluster;
        let leader = wait_for("a leader", WAIT_TIMEOUT, || cluster.leader());
        let mut command = cluster.command(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(command.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains(sign)), "`{arguments}` has not printed `{sign}`");
        command.kill().unwrap();
        command.wait().unwrap();
        let _ = cluster.run_ok(&format!("dev kill --power {leader}"));
        let _ = cluster.run_ok(&format!("dev start {leader}"));
    }

    fn write(&self, version: &str, start: &str) {
        let text = PROJECT.replace("VERSION", version).replace("START", start);
        fs::write(self.cluster.directory().join("compose.yaml"), text).unwrap();
    }

    fn insert(&self, item: &str) {
        let mut psql = self.cluster.command("compose exec -T db sh -c");
        psql.arg(format!("PGPASSWORD=horse psql -h /tmp -c \"insert into orders values ('{item}')\""));
        let _ = CommandOutput::capture(&mut psql, b"").expect_success();
    }

    /// Starts a command, cuts the power of the node and of this machine, and repeats the command.
    fn repeat_after_power_cut(&self, arguments: &str, random: &mut StdRng) -> CommandOutput {
        let mut command = self.cluster.command(arguments).stdin(Stdio::null()).spawn().unwrap();
        let delay = Duration::from_millis(random.random_range(0..4000));
        println!("the power fails {delay:?} into `{arguments}`");
        sleep_for(delay);
        let _ = self.cluster.run_ok("dev kill --power n1");
        command.kill().unwrap();
        command.wait().unwrap();
        let _ = self.cluster.run_ok("dev start n1");
        self.cluster.run(arguments)
    }
}

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn page() -> String {
    let mut curl = Command::new("curl");
    curl.args(["-ksS", "-m", "30", "--noproxy", "*", "--resolve", "shop.home.arpa:443:10.99.0.1"]);
    let output = CommandOutput::capture(curl.arg("https://shop.home.arpa/cgi-bin/page"), b"");
    format!("{}{}", output.stdout, output.stderr).trim().to_owned()
}

fn assert_failure(output: &CommandOutput, words: &str) {
    assert!(output.code != Some(0) && output.stderr.contains(words), "{output}");
}

fn wait_for_page(start: &str) {
    wait_for(&format!("the page `{start}`"), WAIT_TIMEOUT, || {
        let page = page();
        ensure(page.starts_with(start), page)
    });
}

/// Returns the result of an action, and the pages that were served meanwhile.
fn under_load<T: Send>(action: impl FnOnce() -> T + Send) -> (T, Vec<String>) {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let load = scope.spawn(|| std::iter::from_fn(|| (!is_done.load(SeqCst)).then(page)).collect());
        let result = scope.spawn(action).join();
        is_done.store(true, SeqCst);
        (result.unwrap(), load.join().unwrap())
    })
}

#[test]
fn releases_fail_no_request_and_a_dropped_table_comes_back() {
    let shop = Shop::deploy();
    let cluster = &shop.cluster;

    shop.write("v2", "true");
    let (output, pages) = under_load(|| {
        let output = cluster.run_ok("compose up -d --wait");
        wait_for_page("v2 tea");
        output
    });
    assert!(output.contains("Data from before this release: local copy"), "{output}");
    assert!(pages.iter().all(|page| page == "v1 tea" || page == "v2 tea") && pages.len() > 1, "{pages:?}");

    shop.write("v3", CRASH);
    let (output, pages) = under_load(|| cluster.run("compose up -d --wait"));
    assert_failure(&output, "exited with code 3");
    assert_failure(&output, "web | unknown option");
    assert!(pages.iter().all(|page| page == "v2 tea"), "{pages:?}");
    assert!(cluster.run("problems").stdout.contains("ReleaseFailed"));
    assert!(cluster.run_ok("compose rollback").contains("Returning to release 2"));

    shop.insert("toast");
    shop.write("v5", DROP);
    let _ = cluster.run_ok("compose up -d --wait");
    wait_for_page("v5 ERROR");

    // The way back needs none of the files.
    fs::remove_file(cluster.directory().join("compose.yaml")).unwrap();
    assert_failure(&cluster.run("compose -p shop rollback --data"), "--yes");
    let output = cluster.run("compose -p shop rollback --data --yes");
    assert!(output.stderr.contains("This gives up all writes to db since"), "{output}");
    let _ = output.expect_success();
    wait_for_page("v2 tea toast");

    let _ = cluster.run_ok("compose -p shop rollback 5 --data --yes");
    wait_for_page("v5 ERROR");
    // Replaced data can be put back only once, and the site must not stay down for a second attempt.
    let _ = cluster.run_ok("compose -p shop rollback 4 --data --yes");
    assert_failure(&cluster.run("compose -p shop rollback 5 --data --yes"), "already been undone");
    wait_for_page("v2 tea toast");
    assert_eq!(cluster.run_ok("compose -p shop history").lines().count(), 1 + 8);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn cluster_finishes_the_rollback_from_a_crashed_migration_without_client_and_leader() {
    let shop = Shop { cluster: DevCluster::up() };
    let (cluster, directory) = (&shop.cluster, shop.cluster.directory());
    let archive = images::guestbook(directory);
    let _ = CommandOutput::capture(Command::new(PUBLISH).arg(directory).arg(archive), b"").expect_success();
    let start_registries = || ["n1", "n2", "n3"].map(|host| Registry::start(cluster, host));
    let registries = start_registries();
    shop.deploy_first_version("127.0.0.1:5000/");
    shop.insert("toast");

    shop.write("v2", &format!("{DROP}; {CRASH}"));
    assert_failure(&cluster.run("compose up -d --wait"), "exited with code 3");
    wait_for_page("v1 ERROR");
    // The way back needs no registry.
    drop(registries);
    shop.interrupt("compose rollback --data --yes", "");
    wait_for_page("v1 tea toast");
    let _ = cluster.run_ok("compose operation");

    shop.insert("jam");
    let repeated = cluster.run_ok("compose rollback --data --yes");
    assert!(repeated.contains("already back"), "{repeated}");
    let _registries = start_registries();
    shop.write("v3", "true");
    shop.interrupt("compose up -d --wait", "Data from before this release");
    wait_for_page("v3 tea toast jam");
}

#[test]
fn long_each_release_can_be_repeated_after_a_power_cut() {
    let mut random = StdRng::seed_from_u64(number_from_env("SEED", 1));
    let shop = Shop::deploy();

    shop.write("v2", "true");
    let _ = shop.repeat_after_power_cut("compose up -d --wait", &mut random).expect_success();
    wait_for_page("v2 tea");

    shop.write("v3", CRASH);
    assert_failure(&shop.repeat_after_power_cut("compose up -d --wait", &mut random), "exited with code 3");
    wait_for_page("v2 tea");
    let _ = shop.cluster.run_ok("compose rollback");

    shop.insert("toast");
    shop.write("v5", DROP);
    let _ = shop.repeat_after_power_cut("compose up -d --wait", &mut random).expect_success();
    wait_for_page("v5 ERROR");
    let _ = shop.repeat_after_power_cut("compose rollback --data --yes", &mut random).expect_success();
    wait_for_page("v2 tea toast");
}

#[test]
fn long_restore_runs_the_release_that_has_written_its_backup() {
    let shop = Shop::deploy();
    let (cluster, directory) = (&shop.cluster, shop.cluster.directory());
    fs::create_dir(directory.join("target")).unwrap();
    fs::write(directory.join("password"), "correct horse battery").unwrap();
    let _ = cluster.run_ok(&format!("volume target set {}/target --password-file password", directory.display()));

    // After `down`, the services come from a site backup that has the bad release.
    for is_down in [false, true] {
        shop.write("v2", DROP);
        assert!(cluster.run_ok("compose up -d --wait").contains("Data from before this release: backup"));
        wait_for_page("v2 ERROR");
        if is_down {
            let _ = cluster.run_ok("site backup");
            let _ = cluster.run_ok("compose rollback --data --yes");
            let _ = cluster.run_ok("volume backup db -n shop");
            let _ = cluster.run_ok("compose down");
        }
        let restored = cluster.run_ok("compose restore --yes");
        assert!(restored.contains("has written this data, and runs on it again"), "{restored}");
        wait_for_page("v1 tea");
    }
}
