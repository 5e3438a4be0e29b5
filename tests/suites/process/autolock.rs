//! Autolock with real daemons on loopback.

use std::{fs, path::Path};

use quorate_tests::{
    e2e::wait::{ensure, wait_for},
    launch::{self, LaunchOptions},
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
    stores::process::Process,
};

const PASSPHRASE: &str = "correct horse battery staple";

/// Writes the passphrase under the name of its systemd credential, and returns the path.
fn passphrase_file(machines: &LoopbackCluster) -> String {
    let path = machines.directory().join("quorate-passphrase");
    fs::write(&path, format!("{PASSPHRASE}\r\n")).unwrap();
    path.display().to_string()
}

fn start_sealed(machines: &mut LoopbackCluster, name: &str, verb: &[&str]) {
    let file = passphrase_file(machines);
    machines.start_with(name, &[verb, &["--autolock", "--autolock-passphrase-file", &file]].concat());
}

/// Returns a cluster whose only node, n1, is sealed and stopped.
fn stopped_sealed_node() -> LoopbackCluster {
    let mut machines = LoopbackCluster::new();
    start_sealed(&mut machines, "n1", &["up"]);
    wait_until_ready(&machines, 1);
    machines.stop("n1");
    machines
}

fn wait_until_ready(machines: &LoopbackCluster, nodes: usize) {
    machines.wait_for_output("n1", "get nodes", |table| table.matches(" Ready ").count() == nodes);
}

fn wait_until_locked(machines: &LoopbackCluster, name: &str) {
    wait_for(&format!("{name} to be locked"), WAIT_TIMEOUT, || {
        let status = machines.run_on(name, "status --request-timeout 2s");
        ensure(status.code == Some(3) && status.stderr.contains("the node is locked"), status.to_string())
    });
}

fn wait_for_log(machines: &LoopbackCluster, name: &str, text: &str) {
    wait_for(&format!("{name} to log `{text}`"), WAIT_TIMEOUT, || {
        let log = machines.read_log(name);
        ensure(log.contains(text), log)
    });
}

/// Returns the contents of all regular files under a directory.
fn file_contents(directory: &Path) -> Vec<Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| if path.is_dir() { file_contents(&path) } else { fs::read(path).into_iter().collect() })
        .collect()
}

#[test]
fn sealed_directory_contains_neither_key_nor_passphrase() {
    let machines = stopped_sealed_node();
    let data = machines.data_dir("n1");
    let sealed = file_contents(&data);
    let (file, directory) = (passphrase_file(&machines), data.display().to_string());
    let _ =
        machines.run(&["autolock", "disable", "--data-dir", &directory, "--passphrase-file", &file]).expect_success();

    let clear = fs::read(data.join("cluster.key")).unwrap();
    assert_eq!(clear.len(), 36);
    for secret in [&clear[..32], PASSPHRASE.as_bytes()] {
        assert!(!sealed.iter().any(|file| file.windows(secret.len()).any(|window| window == secret)));
    }
}

#[test]
fn lone_node_stays_locked_until_the_right_passphrase() {
    let mut machines = stopped_sealed_node();
    // The node stays sealed without --autolock, and stops gracefully while it is locked.
    machines.start("n1", None);
    wait_until_locked(&machines, "n1");
    machines.stop("n1");
    machines.start("n1", None);
    wait_until_locked(&machines, "n1");

    machines.run_with_stdin("n1", "unlock", "wrong\n").assert_error(1, &["the passphrase is incorrect"]);
    machines.run_with_stdin("n1", "unlock", "\n").assert_error(1, &["the passphrase is empty"]);
    wait_until_locked(&machines, "n1");
    assert_eq!(machines.run_with_stdin("n1", "unlock", PASSPHRASE).expect_success(), "The node is unlocked.\n");
    wait_until_ready(&machines, 1);
    assert_eq!(machines.run_on("n1", "unlock").expect_success(), "The node is not locked.\n");
}

#[test]
fn passphrase_file_unlocks_and_may_be_missing() {
    let mut machines = stopped_sealed_node();
    let missing = machines.directory().join("missing").display().to_string();
    machines.start_with("n1", &["up", "--autolock", "--autolock-passphrase-file", &missing]);
    wait_until_locked(&machines, "n1");
    machines.stop("n1");
    start_sealed(&mut machines, "n1", &["up"]);
    wait_until_ready(&machines, 1);
}

#[test]
fn systemd_credential_unlocks() {
    let machines = stopped_sealed_node();
    let port = machines.address("n1").rsplit_once(':').unwrap().1.parse().unwrap();
    let mut command = launch::daemon(machines.directory(), "n1", port, &["up"], &LaunchOptions::default()).unwrap();
    let _daemon = Process::start(command.env("CREDENTIALS_DIRECTORY", machines.directory())).unwrap();
    wait_until_ready(&machines, 1);
}

#[test]
fn peer_unlocks_a_member_and_keeps_its_passphrase() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    let token = machines.token("n1");
    start_sealed(&mut machines, "n2", &["join", &token]);
    wait_until_ready(&machines, 2);
    machines.kill("n2");
    machines.start("n2", None);
    machines.wait_for_output("n2", "get nodes", |table| table.contains("n2 "));

    machines.stop("n2");
    machines.stop("n1");
    machines.start("n2", None);
    wait_until_locked(&machines, "n2");
    let _ = machines.run_with_stdin("n2", "unlock", PASSPHRASE).expect_success();
}

#[test]
fn peer_unlocks_a_worker_until_it_is_removed() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    let token = machines.wait_for_output("n1", "token create --worker", |token| token.starts_with("QRT1"));
    machines.start_with("n2", &["join", token.trim(), "--autolock"]);
    wait_until_ready(&machines, 2);
    machines.kill("n2");
    machines.start("n2", None);
    wait_for_log(&machines, "n2", "unlocked the node");

    machines.kill("n2");
    let _ = machines.run_on("n1", "delete node n2 --force --timeout 3m").expect_success();
    machines.start("n2", None);
    wait_for_log(&machines, "n2", "it was removed from its cluster");
    wait_until_locked(&machines, "n2");
    machines.run_with_stdin("n2", "unlock", PASSPHRASE).assert_error(1, &["sealed without a passphrase"]);
}
