//! Users who may edit an object cannot write the parts of it that the cluster trusts.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf, process::Command};

use quorate_mesh::{ANY_NODE, UserIdentity};
use quorate_tests::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, wait_for},
    },
    file_search::SECRET,
    launch::{self, LaunchOptions},
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};
use serde_json::{Value, json};

/// A user whose requests go to n1.
struct User {
    home: PathBuf,
    address: String,
}

impl User {
    /// Adds a user who has an existing ClusterRole in the whole cluster.
    fn with_role(cluster: &LoopbackCluster, name: &str, role: &str) -> Self {
        cluster.wait_for_output("n1", &format!("get clusterrole {role}"), |_| true);
        let context = cluster.run_on("n1", &format!("user add {name} -o context --role {role} -A")).expect_success();
        let home = cluster.directory().join(format!("home-{name}"));
        let path = home.join("quorate/config.toml");
        fs::create_dir_all(home.join("quorate")).unwrap();
        fs::write(&path, &context).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();

        let config: toml::Table = context.parse().unwrap();
        let identity = UserIdentity::from_pem(config["contexts"]["default"]["identity"].as_str().unwrap()).unwrap();
        for (file, pem) in ["user.key", "user.crt", "ca.crt"].into_iter().zip(identity.to_pem_parts()) {
            fs::write(home.join(file), pem.as_bytes()).unwrap();
        }
        Self { home, address: cluster.address("n1") }
    }

    /// Adds a user with a ClusterRole of the same name.
    fn with_rules(cluster: &LoopbackCluster, name: &str, rules: &[Value]) -> Self {
        set_rules(cluster, name, rules);
        Self::with_role(cluster, name, name)
    }

    fn run(&self, line: &str) -> CommandOutput {
        self.run_with_stdin(line, "")
    }

    fn apply(&self, manifest: &Value) -> CommandOutput {
        self.run_with_stdin("apply -f -", &manifest.to_string())
    }

    fn run_with_stdin(&self, line: &str, input: &str) -> CommandOutput {
        let mut command = launch::command(&self.home, &LaunchOptions::default()).unwrap();
        command.args(["--endpoint", &self.address]).args(line.split(' '));
        CommandOutput::capture(&mut command, input.as_bytes())
    }

    /// Sends an HTTPS request, and returns the response with its headers.
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn https(&self, path: &str, options: &[&str]) -> String {
        let mut command = Command::new("curl");
        command.current_dir(&self.home);
        command.args(["--silent", "--show-error", "--include", "--noproxy", "*", "--max-time", "60"]);
        command.args(["--connect-to", &format!("{ANY_NODE}:443:{}", self.address)]);
        command.args(["--cacert", "./ca.crt", "--cert", "./user.crt", "--key", "./user.key"]);
        command.args(options).arg(format!("https://{ANY_NODE}{path}"));
        CommandOutput::capture(&mut command, b"").expect_success()
    }
}

fn rule(verbs: &[&str], group: &str, resource: &str) -> Value {
    json!({"verbs": verbs, "apiGroups": [group], "resources": [resource]})
}

fn set_rules(cluster: &LoopbackCluster, name: &str, rules: &[Value]) {
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": name}, "rules": rules,
    });
    cluster.apply("n1", name, &role.to_string());
}

fn get(cluster: &LoopbackCluster, what: &str) -> Value {
    serde_json::from_str(&cluster.wait_for_output("n1", &format!("get {what} -o json"), |_| true)).unwrap()
}

fn status_code(response: &str) -> &str {
    response.split_whitespace().nth(1).unwrap_or_default()
}

#[track_caller]
fn assert_warns(output: &CommandOutput, words: &str) {
    let has_warning = output.stderr.lines().any(|line| line.starts_with("warning: ") && line.contains(words));
    assert!(output.code == Some(0) && has_warning, "expected a warning about {words}\n{output}");
}

#[test]
fn forged_node_status_switches_off_neither_encryption_nor_revocation() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    let token = cluster.token("n1");
    cluster.start("n2", Some(&token));
    cluster.wait_until_ready("n1", "n2");
    cluster.join_witness("n1", "pi");
    cluster.wait_for_voters("n1", 3);
    cluster.apply("n1", "secret", &SECRET.manifest());
    let detector = User::with_role(&cluster, "detector", "system:node-problem-detector");
    // A running node would correct its status.
    cluster.stop("n2");
    let before = get(&cluster, "node n2");

    let patch = json!({"status": {
        "nodeInfo": {"kubeletVersion": "v0.1.0"},
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}, {"type": "Hostname", "address": "forged"}],
        "conditions": [{"type": "KernelDeadlock", "status": "True"}],
    }})
    .to_string();
    let options = ["-X", "PATCH", "-H", "Content-Type: application/strategic-merge-patch+json", "--data", &patch];
    let response = wait_for("the patch to be accepted", WAIT_TIMEOUT, || {
        let response = detector.https("/api/v1/nodes/n2/status", &options);
        ensure(status_code(&response) == "200", &response)?;
        Ok(response)
    });
    let after = get(&cluster, "node n2");
    for field in ["nodeInfo", "addresses"] {
        assert_eq!(after["status"][field], before["status"][field]);
        assert!(response.contains(&format!("only the cluster writes `status.{field}`")), "{response}");
    }
    assert!(after["status"]["conditions"].to_string().contains("KernelDeadlock"), "{after}");

    let _ = cluster.run_on("n1", "user revoke detector").expect_success();
    // This waits for the leader's next pass over the Secrets.
    let _ = cluster.run_on("n1", "ca rotate --data-key-only --timeout 120s").expect_success();
    for node in ["n1", "pi"] {
        assert_eq!(SECRET.files_in(&cluster.data_dir(node)), Vec::<PathBuf>::new());
    }
    let _ = cluster.run_on("n1", "ca rotate --wait=false").expect_success();
}

#[test]
fn node_editor_changes_neither_identity_nor_access_to_secrets() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.join_worker("n1", "w1");
    let edit_nodes = rule(&["create", "get", "list", "patch", "update"], "", "nodes");
    let editor = User::with_rules(&cluster, "editor", std::slice::from_ref(&edit_nodes));
    let before = get(&cluster, "node n1");

    for key in ["quorate.dev/replaced", "quorate.dev/joined-with", "quorate.dev/apart", "later.quorate.dev/key"] {
        assert_warns(&editor.run(&format!("annotate node n1 {key}=forged --overwrite")), key);
    }
    let owner = json!({"apiVersion": "v1", "kind": "Namespace", "name": "gone", "uid": "1"});
    for (patch, words) in [
        (json!({"spec": {"podCIDR": "10.214.9.0/24"}}), "spec.podCIDR"),
        (json!({"spec": {"providerID": "quorate://1/1"}}), "spec.providerID"),
        (json!({"metadata": {"finalizers": ["quorate.dev/leave"]}}), "quorate.dev/leave"),
        (json!({"metadata": {"ownerReferences": [owner]}}), "owner references"),
    ] {
        assert_warns(&editor.run(&format!("patch node n1 --type merge -p {patch}")), words);
    }
    let after = get(&cluster, "node n1");
    for pointer in ["/metadata/finalizers", "/metadata/ownerReferences", "/spec/podCIDR", "/spec/providerID"] {
        assert_eq!(after.pointer(pointer), before.pointer(pointer), "{pointer}");
    }
    assert!(!after["metadata"]["annotations"].to_string().contains("forged"), "{after}");
    let member = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n9"}});
    editor.apply(&member).assert_error(1, &["cannot be created from a manifest"]);

    let _ = editor.run("label node w1 quorate.dev/metered=true").expect_success();
    editor.run("label node w1 quorate.dev/ingress=true").assert_error(1, &["ingressnodes", "quorate.dev/ingress"]);
    set_rules(&cluster, "editor", &[edit_nodes, rule(&["update"], "quorate.dev", "ingressnodes")]);
    let _ = editor.run("label node w1 quorate.dev/ingress=true").expect_success();
    let worker = get(&cluster, "node w1");
    for label in ["quorate.dev/metered", "quorate.dev/ingress"] {
        assert_eq!(worker["metadata"]["labels"][label], "true");
    }
}

#[test]
fn notifications_need_a_permission_of_their_own() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    let mut rules = vec![rule(&["*"], "", "secrets")];
    let editor = User::with_rules(&cluster, "editor", &rules);
    // The Secrets are empty, so the leader has nobody to call.
    let secret = |name: &str| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": "kube-system", "name": name}});
    for name in ["quorate-notifications", "quorate-notification-state"] {
        editor.apply(&secret(name)).assert_error(1, &["resource \"notifications\""]);
    }

    rules.push(rule(&["update"], "quorate.dev", "notifications"));
    set_rules(&cluster, "editor", &rules);
    let _ = editor.apply(&secret("quorate-notifications")).expect_success();
}

#[test]
fn security_settings_need_a_permission_of_their_own() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    let mut rules = vec![rule(&["*"], "", "configmaps"), rule(&["*"], "", "namespaces")];
    let editor = User::with_rules(&cluster, "editor", &rules);
    let settings = |level: &str| {
        let metadata = json!({"namespace": "kube-system", "name": "quorate-security"});
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"pod-security-warn": level}})
    };
    editor.apply(&settings("privileged")).assert_error(1, &["securitysettings"]);

    cluster.apply("n1", "settings", &settings("baseline").to_string());
    editor.apply(&settings("privileged")).assert_error(1, &["securitysettings"]);
    for line in ["delete configmap quorate-security -n kube-system", "delete namespace kube-system"] {
        editor.run(line).assert_error(1, &["securitysettings"]);
    }
    let response = editor.https("/api/v1/namespaces/kube-system/configmaps", &["-X", "DELETE"]);
    assert_eq!(status_code(&response), "403", "{response}");
    let owners =
        json!({"metadata": {"ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "x", "uid": "1"}]}});
    assert_warns(&editor.run(&format!("patch namespace kube-system --type merge -p {owners}")), "owner references");
    assert_eq!(get(&cluster, "configmap quorate-security -n kube-system")["data"]["pod-security-warn"], "baseline");

    rules.push(rule(&["update"], "quorate.dev", "securitysettings"));
    set_rules(&cluster, "editor", &rules);
    let _ = editor.apply(&settings("restricted")).expect_success();
    // The recipients of scheduled backups can read all Secrets.
    let mut schedule = settings("");
    schedule["metadata"]["name"] = json!("quorate-backup");
    editor.apply(&schedule).assert_error(1, &["resource \"backups\""]);
}

#[test]
fn pods_get_the_clusters_annotations_neither_directly_nor_from_a_template() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    let rules = [rule(&["*"], "", "pods"), rule(&["*"], "apps", "deployments")];
    let tenant = User::with_rules(&cluster, "tenant", &rules);
    let annotations = json!({"quorate.dev/forced": "true", "team": "shop"});
    let spec = json!({"containers": [{"name": "web", "image": "web"}]});
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "solo", "annotations": annotations}, "spec": spec,
    });
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {
            "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}, "annotations": annotations}, "spec": spec},
        },
    });
    for manifest in [&pod, &deployment] {
        assert_warns(&tenant.apply(manifest), "quorate.dev/forced");
    }
    cluster.wait_for_output("n1", "get pods -o name", |pods| pods.lines().count() == 2);
    for stored in get(&cluster, "pods")["items"].as_array().unwrap() {
        let annotations = &stored["metadata"]["annotations"];
        assert!(annotations["team"] == "shop" && annotations.get("quorate.dev/forced").is_none(), "{annotations}");
    }
}
