//! Tests of users, roles, revocation and the audit log with real daemons on loopback.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    os::unix::fs::PermissionsExt as _,
    process::{Command, Stdio},
};

use quorate_tests::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, wait_for},
    },
    launch::{self, LaunchOptions},
    loopback::{LoopbackCluster, WAIT_TIMEOUT, config_map},
};

/// Adds a user through n1. Returns a function that builds the user's commands for a node.
pub(crate) fn add_user<'a>(
    cluster: &'a LoopbackCluster,
    name: &str,
    flags: &str,
) -> impl Fn(&str, &str) -> Command + use<'a> {
    let context = cluster.run_on("n1", &format!("user add {name} -o context {flags}")).expect_success();
    let home = tempfile::tempdir_in(cluster.directory()).unwrap();
    let path = home.path().join("quorate/config.toml");
    fs::create_dir(home.path().join("quorate")).unwrap();
    fs::write(&path, context).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    move |node, line| {
        let mut command = launch::command(home.path(), &LaunchOptions::default()).unwrap();
        command.args(["--endpoint", &cluster.address(node)]).args(line.split(' '));
        command
    }
}

fn run(mut command: Command) -> CommandOutput {
    CommandOutput::capture(&mut command, b"")
}

#[test]
fn roles_and_revocations_apply_on_every_node() {
    let mut cluster = LoopbackCluster::new();
    cluster.bootstrap();
    let _ = cluster.run_on("n1", "create namespace shop").expect_success();
    cluster.wait_for_output("n1", "get clusterrole view -o yaml", |role| role.contains("configmaps"));
    cluster.run_on("n1", "user add ada --role view").assert_error(2, &["--role needs exactly one of -n and -A"]);
    let ada = add_user(&cluster, "ada", "--role view -n shop");
    let users = cluster.run_on("n2", "user list").expect_success();
    assert_eq!(
        users.lines().nth(1).unwrap().split_whitespace().collect::<Vec<_>>(),
        ["ada", "Active", "<none>", "shop/view"]
    );

    assert_eq!(run(ada("n3", "get configmaps -o name")).expect_success(), "configmap/kube-root-ca.crt\n");
    for line in ["get secrets", "get configmaps -n default", "token create", "kv get /kv/a/_/b", "user list"] {
        run(ada("n2", line)).assert_error_hint_optional(1, &["is forbidden", "User \"ada\" cannot"]);
    }

    let mut watch = ada("n3", "get configmaps --watch").stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut rows = BufReader::new(watch.stdout.take().unwrap()).lines();
    assert!(rows.any(|row| row.unwrap().starts_with("kube-root-ca.crt")));
    assert_eq!(cluster.run_on("n1", "user revoke ada").expect_success(), "user/ada revoked\n");
    wait_for("the watch to end", WAIT_TIMEOUT, || watch.try_wait().unwrap().ok_or_else(String::new));
    let error = String::from_utf8(watch.wait_with_output().unwrap().stderr).unwrap();
    assert!(error.contains("the certificate of user `ada` has been revoked"), "{error}");
    run(ada("n3", "get configmaps")).assert_error(1, &["has been revoked"]);

    // The context that bootstrapping wrote is an administrator's, and can be revoked too.
    let as_admin = || cluster.run(&["--endpoint", &cluster.address("n1"), "get", "secrets"]);
    let _ = as_admin().expect_success();
    let _ = cluster.run_on("n1", "user revoke admin").expect_success();
    as_admin().assert_error(1, &["has been revoked"]);
    cluster.apply("n1", "after", &config_map("after"));

    wait_for("the audit log", WAIT_TIMEOUT, || {
        let log = fs::read_to_string(cluster.data_dir("n2").join("audit/audit.log")).unwrap_or_default();
        let is_refusal = |line: &str| {
            [r#""username":"ada""#, r#""resource":"secrets""#, "403"].iter().all(|part| line.contains(part))
        };
        ensure(log.lines().any(is_refusal), &log)
    });
}

#[test]
fn token_secret_is_filled_once_its_account_exists() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.wait_for_output("n1", "get serviceaccounts -o name", |accounts| accounts == "serviceaccount/default\n");
    let secret = "
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  name: ci
  annotations:
    kubernetes.io/service-account.name: ci
";
    cluster.apply("n1", "secret", secret);
    cluster.apply("n1", "account", "apiVersion: v1\nkind: ServiceAccount\nmetadata:\n  name: ci\n");
    // This is the Base64 encoding of a JSON Web Token's first characters.
    cluster.wait_for_output("n1", "get secret ci -o jsonpath={.data.token}", |token| token.starts_with("ZXlK"));
}
