//! Tests of the pod security default and of the operator's own API certificate, with real daemons.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use quorate_tests::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, wait_for},
    },
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};
use serde_json::{Value, json};

fn configure(cluster: &LoopbackCluster, data: &Value) {
    let metadata = json!({"name": "quorate-security", "namespace": "kube-system"});
    let settings = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
    cluster.apply("n1", "settings", &settings.to_string());
}

#[test]
fn pod_security_default_restricts_unlabelled_namespaces() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.wait_for_output("n1", "get clusterrole edit -o yaml", |role| role.contains("deployments"));
    let _ = cluster.run_on("n1", "create namespace lab").expect_success();
    let add_user = |name: &str| cluster.run_on("n1", &format!("user add {name} --role edit -n lab")).stderr;
    configure(&cluster, &json!({"pod-security-enforce": "baseline", "pod-security-exempt-namespaces": "kube-system"}));
    let protected = add_user("bob");
    assert!(protected.contains("user/bob added") && !protected.contains("warning"), "{protected}");

    let container = json!({"name": "main", "image": "shop/hello:1", "securityContext": {"privileged": true}});
    let spec = json!({"containers": [container]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "escape"}, "spec": spec}).to_string();
    let refused = cluster.run_with_stdin("n1", "apply -n lab -f -", &pod);
    refused.assert_error(1, &["violates PodSecurity \"baseline:latest\"", "`pod-security-enforce`"]);
    let _ = cluster.run_with_stdin("n1", "apply -n kube-system -f -", &pod).expect_success();

    // The pods that controllers create are checked too.
    let template = json!({"spec": {"containers": [container], "restartPolicy": "Never"}});
    let metadata = json!({"name": "escape", "namespace": "lab"});
    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": {"template": template}});
    cluster.apply("n1", "job", &job.to_string());
    cluster.wait_for_output("n1", "get events -n lab", |events| events.contains("violates PodSecurity"));
    assert_eq!(cluster.run_on("n1", "get pods -n lab -o name").expect_success(), "");
}

/// Creates a namespace with a Deployment that has no replicas.
fn create_namespace_with(cluster: &LoopbackCluster, name: &str, is_privileged: bool) {
    let _ = cluster.run_on("n1", &format!("create namespace {name}")).expect_success();
    let container = json!({"name": "main", "image": "shop/hello:1", "securityContext": {"privileged": is_privileged}});
    let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container]}});
    let spec = json!({"replicas": 0, "selector": {"matchLabels": {"app": "web"}}, "template": template});
    let metadata = json!({"name": "web", "namespace": name});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec});
    cluster.apply("n1", name, &deployment.to_string());
}

fn cluster_with_namespaces() -> LoopbackCluster {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.wait_for_output("n1", "get clusterrole edit -o yaml", |role| role.contains("deployments"));
    create_namespace_with(&cluster, "shop", false);
    create_namespace_with(&cluster, "drivers", true);
    cluster
}

#[test]
fn user_who_runs_pods_is_added_with_baseline_or_not_at_all() {
    let cluster = cluster_with_namespaces();
    let run = |line: &str| cluster.run_on("n1", line);
    let has_baseline = |name: &str| run(&format!("get namespace {name} -o yaml")).stdout.contains("enforce: baseline");
    for scope in ["-n drivers", "-A"] {
        run(&format!("user add ada --role edit {scope}")).assert_error(1, &["deployment/web", "privileged"]);
    }
    assert!(!run("user list").stdout.contains("ada"));
    let _ = run("user add viewer --role view -A").expect_success();
    assert!(!has_baseline("shop") && !has_baseline("drivers"));

    let added = run("user add ada --role edit -n shop").stderr;
    assert!(added.contains("pods in shop must now meet") && !added.contains("warning"), "{added}");
    assert!(has_baseline("shop") && !has_baseline("default"));

    let owner = crate::users::add_user(&cluster, "owner", "--role cluster-admin -n shop");
    let lift = "label namespace shop pod-security.kubernetes.io/enforce=privileged --overwrite";
    let lifted = quorate_tests::e2e::output::CommandOutput::capture(&mut owner("n1", lift), b"");
    lifted.assert_error(1, &["only a ClusterRoleBinding grants"]);

    let _ = run("label namespace drivers pod-security.kubernetes.io/enforce=privileged").expect_success();
    let trusted = run("user add bob --role edit -A").stderr;
    assert!(trusted.contains("warning: the user can run privileged pods in drivers,"), "{trusted}");
    assert!(has_baseline("default") && !has_baseline("drivers"));

    // No pod can be created between a namespace and its level.
    let _ = run("create namespace later").expect_success();
    let stored: serde_json::Value = serde_json::from_str(&run("get namespace later -o json").stdout).unwrap();
    assert_eq!(stored["metadata"]["labels"]["pod-security.kubernetes.io/enforce"], "baseline");
}

#[test]
fn namespace_with_bound_users_gets_baseline_or_a_problem() {
    let cluster = cluster_with_namespaces();
    for name in ["shop", "drivers"] {
        let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding",
            "metadata": {"name": "ada", "namespace": name}, "subjects": [{"kind": "User", "name": "ada"}],
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"}});
        cluster.apply("n1", "binding", &binding.to_string());
    }
    cluster.wait_for_output("n1", "get namespace shop -o yaml", |it| it.contains("enforce: baseline"));
    cluster.wait_for_output("n1", "problems", |it| it.contains("PodSecurityMissing") && it.contains("deployment/web"));

    let _ = cluster.run_on("n1", "delete deployment web -n drivers").expect_success();
    cluster.wait_for_output("n1", "get namespace drivers -o yaml", |it| it.contains("enforce: baseline"));
    cluster.wait_for_output("n1", "problems", |it| !it.contains("PodSecurityMissing"));
}

#[test]
fn settings_in_another_namespace_cause_a_warning() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.wait_for_output("n1", "get namespaces", |names| names.contains("default") && names.contains("kube-system"));
    let create = "create configmap quorate-security --from-literal pod-security-enforce=baseline";
    let misplaced = cluster.run_on("n1", create).stderr;
    assert!(misplaced.contains("warning: these settings have no effect"), "{misplaced}");
    let effective = cluster.run_on("n1", &format!("{create} -n kube-system")).stderr;
    assert!(!effective.contains("no effect") && !effective.contains("error"), "{effective}");
}

/// Stores a new self-signed RSA certificate for `api.corp.test` in the Secret. Returns its file.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn renew_certificate(cluster: &LoopbackCluster, file_name: &str) -> PathBuf {
    let certificate = cluster.directory().join(file_name);
    let key = cluster.directory().join("key.pem");
    let mut openssl = Command::new("openssl");
    openssl.args("req -x509 -newkey rsa:2048 -nodes -subj /CN=api -addext subjectAltName=DNS:api.corp.test".split(' '));
    openssl.arg("-out").arg(&certificate).arg("-keyout").arg(&key);
    let _ = CommandOutput::capture(&mut openssl, b"").expect_success();
    let data =
        json!({"tls.crt": fs::read_to_string(&certificate).unwrap(), "tls.key": fs::read_to_string(&key).unwrap()});
    let metadata = json!({"name": "api", "namespace": "kube-system"});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": data});
    cluster.apply("n1", "secret", &secret.to_string());
    certificate
}

/// Waits until n1 answers under `name` with a certificate that `authority` verifies.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn wait_for_certificate(cluster: &LoopbackCluster, name: &str, authority: &Path) {
    wait_for(&format!("the certificate for {name}"), WAIT_TIMEOUT, || {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--noproxy", "*", "--connect-to", &format!("::{}", cluster.address("n1"))]);
        curl.arg("--cacert").arg(authority).arg(format!("https://{name}/livez"));
        let output = CommandOutput::capture(&mut curl, b"");
        ensure(output.stdout == "ok", output.stderr)
    });
}

#[test]
fn own_certificate_is_presented_for_its_name_and_renewed_without_a_restart() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    let root = r"get configmap kube-root-ca.crt -o jsonpath={.data.ca\.crt}";
    let cluster_ca = cluster.directory().join("cluster-ca.pem");
    fs::write(&cluster_ca, cluster.wait_for_output("n1", root, |pem| pem.contains("BEGIN"))).unwrap();

    configure(&cluster, &json!({"api-tls-secrets": "api"}));
    let first = renew_certificate(&cluster, "first.pem");
    wait_for_certificate(&cluster, "api.corp.test", &first);
    wait_for_certificate(&cluster, "kubernetes.default.svc", &cluster_ca);

    let second = renew_certificate(&cluster, "second.pem");
    wait_for_certificate(&cluster, "api.corp.test", &second);

    configure(&cluster, &json!({"api-tls-secrets": "lost, api"}));
    cluster.wait_for_output("n1", "status -o json", |status| {
        status.contains("Secret kube-system/lost: it does not exist")
    });
    wait_for_certificate(&cluster, "api.corp.test", &second);
}
