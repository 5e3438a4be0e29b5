//! The client program, on a machine that has nothing of the cluster but an exported context.

use std::{fs, process::Command};

use quorate_tests::e2e::{cluster::DevCluster, output::CommandOutput};

const PROJECT: &str = "
name: shop
services:
  web:
    image: shop/hello:1
";

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn client_deploys_a_project_with_an_exported_context() {
    let cluster = DevCluster::single_node();
    cluster.load_images();
    let exported = cluster.run_ok("context export");
    assert_eq!(exported.lines().count(), 1);

    let laptop = tempfile::tempdir().unwrap();
    fs::write(laptop.path().join("compose.yaml"), PROJECT).unwrap();
    let run = |line: &str, variable: &str, input: &str| {
        let program = std::env::current_exe().unwrap().ancestors().nth(5).unwrap().join("quorate-remote");
        let mut client = Command::new(program);
        client.args(line.split(' ')).current_dir(laptop.path()).env_clear();
        client.env("HOME", laptop.path()).env("QUORATE_CONTEXT_DATA", variable);
        CommandOutput::capture(&mut client, input.as_bytes())
    };
    run("compose up", "", "").assert_error(1, &["quorate context import"]);
    run("init", "", "").assert_error(2, &["only the client", "the machine that is to become a node"]);
    run("compose up", &exported[..100], "").assert_error(1, &["QUORATE_CONTEXT_DATA", "truncated"]);

    // As in CI, where nothing is saved.
    let _ = run("compose up", &exported, "").expect_success();
    assert!(!laptop.path().join(".config").exists());

    // As on a laptop.
    let _ = run("context import", "", &exported).expect_success();
    let services = run("compose ps", "", "").expect_success();
    assert!(services.lines().any(|line| line.contains("web") && line.contains("Running")), "{services}");
    let saved = run("backup save store.backup", "", "").expect_success();
    assert_eq!(run("backup inspect store.backup", "", "").expect_success().lines().next(), saved.lines().next());
}
