//! Commands with exactly the permissions that `docs/reference/permissions.md` lists for them.
//!
//! Each row runs as a user of its own, and then as the administrator.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    images,
    output::CommandOutput,
    wait::{ensure, wait_for},
};
use serde_json::json;

const PROJECT: &str = "
name: shop
services:
  app:
    image: guestbook/nginx:1
    restart: always
    init: true
    command: sleep 99999
    volumes: ['data:/data']
volumes:
  data:
";

/// A command, its role in the namespace `shop`, and its cluster-wide rule as `VERB GROUPS/RESOURCES`.
const ROWS: &[(&str, &str, &str)] = &[
    ("compose ps", "view", ""),
    ("compose logs", "view", ""),
    ("compose history", "view", ""),
    ("compose images", "view", ""),
    ("volume list -n shop", "view", ""),
    ("volume operations -n shop", "view", ""),
    ("problems -n shop", "view", ""),
    ("compose up -d", "edit", ""),
    ("compose up -d --dry-run", "edit", ""),
    ("compose exec -T app hostname", "edit", ""),
    ("compose top", "edit", ""),
    ("compose run --rm -T app hostname", "edit", ""),
    ("compose restart", "view", "patch /pods"),
    ("compose stop", "view", "patch /pods"),
    ("compose start", "view", "patch ,apps/pods,deployments"),
    ("compose pause", "view", "patch /pods"),
    ("compose unpause", "view", "patch /pods"),
    ("compose up -d --data-copy always", "edit", ""),
    ("compose rollback 1 --data --yes", "edit", ""),
    ("volume backup data -n shop", "edit", ""),
    ("volume snapshots -n shop", "view", ""),
    ("volume restore data --yes -n shop", "edit", ""),
    ("compose backup", "edit", "create quorate.dev/backups"),
    ("compose restore --yes", "edit", ""),
    ("site backup", "view", "create quorate.dev/backups"),
    ("volume verify --site", "view", "create quorate.dev/backups"),
    ("volume target", "view", "get quorate.dev/backuptargets"),
    ("compose move n2", "edit", "update /persistentvolumes"),
    ("image load IMAGES -n shop", "edit", ""),
    ("image load IMAGES", "view", "create quorate.dev/images,images/upload"),
    ("image list", "view", "list quorate.dev/images"),
    ("status", "view", "get quorate.dev/clusters/status"),
    ("upgrade status", "view", "get quorate.dev/clusters/status"),
    ("token create", "view", "create quorate.dev/jointokens"),
    ("token list", "view", "list quorate.dev/jointokens"),
    ("user list", "view", "list quorate.dev/users"),
    ("compose down", "edit", ""),
];

/// The commands that fail when they are repeated.
const UNREPEATABLE: [&str; 2] = ["compose pause", "compose unpause"];

/// Adds a user, and returns the directory with its context.
pub(crate) fn add_user(cluster: &DevCluster, name: &str, role: &str, rule: &str) -> PathBuf {
    let config = cluster.directory().join(name);
    fs::create_dir_all(config.join("quorate")).unwrap();
    let context = cluster.run_ok(&format!("user add {name} --role {role} -n shop -o context"));
    let file = config.join("quorate/config.toml");
    fs::write(&file, context).unwrap();
    fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
    let Some((verb, resources)) = rule.split_once(' ') else { return config };
    let (groups, resources) = resources.split_once('/').unwrap();
    let (rbac, metadata) = ("rbac.authorization.k8s.io", json!({"name": name}));
    let rule = json!({"verbs": [verb], "apiGroups": Vec::from_iter(groups.split(',')), "resources": Vec::from_iter(resources.split(','))});
    let role =
        json!({"apiVersion": format!("{rbac}/v1"), "kind": "ClusterRole", "metadata": metadata, "rules": [rule]});
    let binding = json!({"apiVersion": format!("{rbac}/v1"), "kind": "ClusterRoleBinding", "metadata": metadata,
        "roleRef": {"apiGroup": rbac, "kind": "ClusterRole", "name": name},
        "subjects": [{"apiGroup": rbac, "kind": "User", "name": name}]});
    cluster.apply(&format!("{role}\n---\n{binding}"));
    config
}

/// Returns the warnings and errors of a command, which a limited user must not have more of.
fn complaints(output: &CommandOutput) -> Vec<&str> {
    let is_complaint = |line: &&str| line.starts_with("warning:") || line.contains("forbidden");
    output.stderr.lines().filter(is_complaint).collect()
}

#[test]
fn long_documented_permissions_give_the_result_of_an_administrator() {
    let cluster = DevCluster::up();
    let directory = cluster.directory();
    let archive = images::guestbook(directory).display().to_string();
    let _ = cluster.run_ok(&format!("image load {archive}"));
    fs::create_dir(directory.join("target")).unwrap();
    fs::write(directory.join("password"), "correct horse battery").unwrap();
    fs::write(directory.join("compose.yaml"), PROJECT).unwrap();
    let _ = cluster.run_ok(&format!("volume target set {}/target --password-file password", directory.display()));
    let _ = cluster.run_ok("compose up -d");

    let mut differences = Vec::new();
    for (index, (command, role, rule)) in ROWS.iter().enumerate() {
        let config = add_user(&cluster, &format!("user{index}"), role, rule);
        let arguments = command.replace("IMAGES", &archive);
        let limited = CommandOutput::capture(cluster.command(&arguments).env("XDG_CONFIG_HOME", config), b"");
        let full = if UNREPEATABLE.contains(command) { cluster.run("compose ps") } else { cluster.run(&arguments) };
        if (limited.code, full.code) != (Some(0), Some(0)) || complaints(&limited).len() > complaints(&full).len() {
            differences.push(format!("as {role} with `{rule}`: {limited}\nas administrator: {full}"));
        }
        wait_for("the operations to end", WAIT_TIMEOUT, || {
            let operations = cluster.json("volume operations -A")?;
            let mut phases = operations.as_array().into_iter().flatten().map(|operation| &operation["phase"]);
            ensure(phases.all(|phase| phase == "Succeeded" || phase == "Failed"), operations.to_string())
        });
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}
