//! Tasks that have finished run again only when `up`, `start` or `run` asks for it.

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    compose::ProjectDirectory,
    wait::{ensure, wait_for},
};

use crate::compose_recovery::set_backup_target;

const COMMON: &str = "image: guestbook/nginx:1, stop_grace_period: 1s, volumes: ['./data:/data']";

/// Returns a task that appends `entry` to the file of all runs.
fn task(name: &str, entry: &str) -> String {
    format!("{name}: {{{COMMON}, command: [sh, -c, 'echo {entry} >>/data/runs']}}")
}

/// Writes a project with a server that waits for the migration of `version`, and with further services.
fn write(shop: &ProjectDirectory<'_>, version: u8, others: &[&str]) {
    let dependency = "depends_on: {migration: {condition: service_completed_successfully}}";
    let web = format!("web: {{{COMMON}, command: sleep 3600, restart: always, {dependency}}}");
    let migration = task("migration", &format!("migration-{version}"));
    shop.write("compose.yaml", &format!("services: {{{web}, {migration}, {}}}", others.join(", ")));
}

fn runs(shop: &ProjectDirectory<'_>) -> String {
    shop.shell("sort data/runs | xargs")
}

fn wait_for_state(shop: &ProjectDirectory<'_>, service: &str, state: &str) {
    wait_for(&format!("{service} to be {state}"), WAIT_TIMEOUT, || {
        let listed = shop.compose_ok(&format!("ps -a {service}"));
        ensure(listed.contains(state), listed)
    });
}

fn create_shop(cluster: &DevCluster) -> ProjectDirectory<'_> {
    cluster.load_guestbook_images();
    let shop = ProjectDirectory::create(cluster, "n1", "shop");
    let _ = shop.shell("install -d -m 777 data");
    shop
}

#[test]
fn restore_after_down_repeats_no_finished_task() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    set_backup_target(&cluster);
    let global = "everywhere: {image: guestbook/nginx:1, command: [sh, -c, exit], deploy: {mode: global}}";
    write(&shop, 1, &[&task("seed", "seed"), global]);
    let _ = shop.compose_ok("up");
    for service in ["seed", "everywhere"] {
        wait_for_state(&shop, service, "Completed");
    }
    let _ = shop.compose_ok("backup");
    let _ = shop.compose_ok("down");

    let _ = shop.compose_ok("restore --yes");
    for service in ["seed", "everywhere", "migration"] {
        wait_for_state(&shop, service, "Stopped");
    }
    assert_eq!(runs(&shop), "migration-1 seed\n");
}

#[test]
fn scale_and_rollback_repeat_no_finished_task() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    let worker = |command: &str| format!("worker: {{{COMMON}, command: {command}}}");
    write(&shop, 1, &[&task("seed", "seed"), &worker("sleep 3600")]);
    let _ = shop.compose_ok("up");
    wait_for_state(&shop, "seed", "Completed");
    write(&shop, 0, &[&task("seed", "seed"), &worker("sleep 3600")]);
    let _ = shop.compose_ok("scale web=1");
    assert_eq!(runs(&shop), "migration-1 seed\n");

    // The second release drops the seed, changes the migration and breaks the worker.
    write(&shop, 2, &[&worker("[sh, -c, 'exit 3']")]);
    let failed = shop.compose("up");
    assert!(failed.stderr.contains("failed to start service worker"), "{failed}");
    let _ = shop.compose_ok("up web");
    for _ in 0..2 {
        let _ = shop.compose_ok("rollback 1");
        wait_for_state(&shop, "worker", "Running");
        for service in ["seed", "migration"] {
            wait_for_state(&shop, service, "Stopped");
        }
    }
    let before = runs(&shop);
    assert_eq!((before.matches("seed").count(), before.matches("migration-1").count()), (1, 1), "{before}");

    let _ = shop.compose_ok("start seed");
    wait_for_state(&shop, "seed", "Completed");
    assert_eq!(runs(&shop).matches("seed").count(), 2);
}
