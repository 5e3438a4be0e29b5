//! Compatibility tests that drive the cluster with `kubectl`.
//!
//! The tests use only commands that `kubectl` has had since 1.20, and do not depend on output that
//! a newer version may change.

use std::{env, fs, process::Command};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    pods,
    port_forward::PortForward,
    wait::{ensure, format_elapsed, now, wait_for},
};

/// Name of the kubeconfig file in the cluster's directory.
const CONFIG: &str = "kubeconfig";

/// Runs `kubectl` with the cluster's directory as its home, so that the developer's configuration
/// is neither read nor written.
struct Kubectl<'a>(&'a DevCluster);

impl Kubectl<'_> {
    /// Builds a command from space-separated arguments.
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn command(&self, words: &str) -> Command {
        let home = self.0.directory();
        let mut command = Command::new("kubectl");
        command.args(words.split_whitespace()).current_dir(home).env_clear();
        command.env("PATH", env::var_os("PATH").unwrap_or_default());
        command.env("HOME", home).env("KUBECONFIG", home.join(CONFIG));
        command
    }

    fn run(&self, words: &str) -> CommandOutput {
        CommandOutput::capture(&mut self.command(words), b"")
    }

    fn run_ok(&self, words: &str) -> String {
        self.run(words).expect_success()
    }

    /// Asserts that the command fails without output and with `because` in its error.
    fn assert_error(&self, words: &str, input: &str, because: &str) {
        let output = CommandOutput::capture(&mut self.command(words), input.as_bytes());
        assert!(
            output.code == Some(1) && output.stdout.is_empty() && output.stderr.contains(because),
            "expected `{because}` in\n{output}"
        );
    }
}

#[test]
fn common_kubectl_workflows_work() {
    let cluster = DevCluster::up();
    cluster.load_images();
    let config = cluster.run_ok("kubeconfig --namespace shop");
    fs::write(cluster.directory().join(CONFIG), &config).unwrap();
    // Requests go to n1, and the pods run on n2.
    let on_the_second = "      nodeSelector:\n        kubernetes.io/hostname: n2\n";
    let web = [pods::deployment("web", 1) + on_the_second, pods::service("web")].join("---");
    fs::write(cluster.directory().join("web.yaml"), web).unwrap();
    let kubectl = Kubectl(&cluster);

    let started = now();
    assert_eq!(kubectl.run_ok("create namespace shop"), "namespace/shop created\n");
    assert_eq!(kubectl.run_ok("apply -f web.yaml"), "deployment.apps/web created\nservice/web created\n");
    assert_eq!(kubectl.run_ok("apply -f web.yaml"), "deployment.apps/web unchanged\nservice/web unchanged\n");
    kubectl.run_ok("rollout status deploy/web --timeout=60s");
    let table = kubectl.run_ok("get pods -o wide");
    let row: Vec<_> = table.lines().nth(1).unwrap().split_whitespace().collect();
    assert!(["1/1", "Running", "n2"].iter().all(|cell| row.contains(cell)), "{table}");
    check_pod_commands(&kubectl, row[0]);
    let service = kubectl.run_ok("describe service web");
    assert!(service.lines().any(|line| line.starts_with("Endpoints:") && line.ends_with(":8080")), "{service}");
    assert_eq!(kubectl.run_ok("get endpoints web -o jsonpath={.subsets[*].addresses[*].targetRef.name}"), row[0]);

    let contexts = kubectl.run_ok("config get-contexts -o name");
    let third = contexts.lines().find(|name| name.ends_with("@10.99.0.3:7443")).unwrap();
    let seen = kubectl.run_ok(&format!("get pods -l app=web -o name --context {third}"));
    assert_eq!(seen, format!("pod/{}\n", row[0]), "another node must return the same pods");

    check_mutations(&kubectl);
    check_rollout_undo(&kubectl);
    check_resumed_watch(&kubectl, third);
    let misspelt = pods::deployment("wrong", 1).replace("replicas:", "replica:");
    kubectl.assert_error("apply -f -", &misspelt, "unknown field");

    kubectl.run_ok("delete -f web.yaml --timeout=60s");
    assert_eq!(kubectl.run_ok("get deployments,services -o name"), "", "`delete` must wait for the deletion");
    kubectl.run_ok("delete namespace shop --timeout=60s");
    kubectl.assert_error("get namespace shop", "", "(NotFound)");
    println!("the kubectl workflow took {}", format_elapsed(started));

    // Without the client certificate, a token that the cluster did not issue is refused.
    let without = config.lines().filter(|line| !line.contains("client-")).collect::<Vec<_>>().join("\n");
    fs::write(cluster.directory().join("guessed"), without + "\n    token: guessed\n").unwrap();
    kubectl.assert_error("get pods --kubeconfig guessed", "", "You must be logged in");
}

/// Checks `exec`, `logs` and `port-forward`.
fn check_pod_commands(kubectl: &Kubectl<'_>, pod: &str) {
    assert_eq!(kubectl.run_ok("exec deploy/web -- hostname").trim(), pod);
    let mut failing = kubectl.command(&format!("exec {pod} -- sh -c"));
    let failed = CommandOutput::capture(failing.arg("echo so; echo no >&2; exit 42"), b"");
    assert!(
        failed.code == Some(42) && failed.stdout == "so\n" && failed.stderr.lines().any(|line| line == "no"),
        "{failed}"
    );
    let echoed = CommandOutput::capture(&mut kubectl.command(&format!("exec -i {pod} -- cat")), b"there and back");
    assert_eq!(echoed.expect_success(), "there and back");

    kubectl.run_ok("run speaks --image=shop/hello:1 --restart=Never -- echo hello");
    wait_for("the pod's logs", WAIT_TIMEOUT, || {
        let output = kubectl.run("logs speaks");
        ensure(output.stdout == "hello\n", output.to_string())
    });

    let mut forward = kubectl.command(&format!("port-forward --address 127.0.0.1 pod/{pod} :8080"));
    let page = PortForward::spawn(&mut forward).fetch();
    assert!(page.contains(&format!("hello from {pod}")), "{page}");
}

/// Checks `scale`, `create` and `edit`.
fn check_mutations(kubectl: &Kubectl<'_>) {
    kubectl.run_ok("scale deploy/web --replicas=0");
    wait_for("the Deployment to scale to zero", WAIT_TIMEOUT, || {
        let left = kubectl.run("get pods -l app=web -o name");
        ensure(left.code == Some(0) && left.stdout.is_empty(), left.to_string())
    });
    kubectl.run_ok("scale deploy/web --replicas=2");
    kubectl.run_ok("rollout status deploy/web --timeout=60s");
    assert_eq!(kubectl.run_ok("get deploy/web -o jsonpath={.status.readyReplicas}"), "2");

    let greeted = || kubectl.run_ok("get configmap greeting -o jsonpath={.data.hello}");
    kubectl.run_ok("create configmap greeting --from-literal=hello=world");
    assert_eq!(greeted(), "world");
    let mut edit = kubectl.command("edit configmap greeting");
    let edited = CommandOutput::capture(edit.env("KUBE_EDITOR", "sed -i s/world/everybody/"), b"");
    assert_eq!((edited.code, greeted().as_str()), (Some(0), "everybody"), "{edited}");

    kubectl.run_ok("create cronjob yearly --image=shop/hello:1 --schedule=@yearly -- echo hello");
    assert_eq!(kubectl.run_ok("create job now --from=cronjob/yearly"), "job.batch/now created\n");
    kubectl.run_ok("wait --for=condition=complete job/now --timeout=60s");
}

/// Checks that a watch that is cut among the pods of one transaction misses none on another node.
fn check_resumed_watch(kubectl: &Kubectl<'_>, other_context: &str) {
    let url = "/api/v1/namespaces/shop/pods?labelSelector=app%3Dbatch";
    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
    let list = parse(&kubectl.run_ok(&format!("get --raw {url}")));
    let labels = serde_json::json!({"app": "batch"});
    // No scheduler takes these pods, so each has one event.
    let pod = serde_json::json!({"schedulerName": "none", "containers": [{"name": "main", "image": "shop/hello:1"}]});
    let set = serde_json::json!({
        "apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "batch"},
        "spec": {"replicas": 5, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    });
    let _ = CommandOutput::capture(&mut kubectl.command("apply -f -"), set.to_string().as_bytes()).expect_success();
    wait_for("the ReplicaSet's pods", WAIT_TIMEOUT, || {
        let names = kubectl.run_ok("get pods -l app=batch -o name");
        ensure(names.lines().count() == 5, names)
    });

    let watch = |after: &serde_json::Value, options: &str| -> Vec<serde_json::Value> {
        let version = after["metadata"]["resourceVersion"].as_str().unwrap();
        let words = format!("get --raw {url}&watch=true&timeoutSeconds=1&resourceVersion={version} {options}");
        kubectl.run_ok(&words).lines().map(parse).filter(|event| event["type"] == "ADDED").collect()
    };
    let events = watch(&list, "");
    assert_eq!(events.len(), 5);
    assert_eq!(watch(&events[0]["object"], &format!("--context {other_context}")), events[1..]);
}

/// Checks `rollout undo`. It removes fields that only the current template has, preserves the
/// workload's annotations, and reuses the previous revision.
fn check_rollout_undo(kubectl: &Kubectl<'_>) {
    let db = pods::deployment("db", 0).replace("kind: Deployment", "kind: StatefulSet");
    let db = db.replace("  replicas: 0", "  serviceName: db\n  replicas: 0");
    let _ = CommandOutput::capture(&mut kubectl.command("apply -f -"), db.as_bytes()).expect_success();
    for workload in ["sts/db", "deploy/web"] {
        let wait_for_rollout = || kubectl.run_ok(&format!("rollout status {workload} --timeout=60s"));
        let jsonpath = |path: &str| kubectl.run_ok(&format!("get {workload} -o jsonpath={{{path}}}"));
        let variables = || jsonpath(".spec.template.spec.containers[0].env[*].name");
        wait_for_rollout();
        kubectl.run_ok(&format!("annotate {workload} quorate.dev/restart-on-config-change=true"));
        kubectl.run_ok(&format!("set env {workload} MODE=new"));
        wait_for_rollout();
        assert_eq!(variables(), "MODE");
        let revisions = || kubectl.run_ok("get replicasets,controllerrevisions -o name");
        let before = revisions();
        kubectl.run_ok(&format!("rollout undo {workload}"));
        assert_eq!(variables(), "");
        wait_for_rollout();
        assert_eq!(revisions(), before);
        assert_eq!(jsonpath(r".metadata.annotations.quorate\.dev/restart-on-config-change"), "true");
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn approved_signing_request_becomes_a_user() {
    let cluster = DevCluster::single_node();
    let (home, kubectl) = (cluster.directory(), Kubectl(&cluster));
    fs::write(home.join(CONFIG), cluster.run_ok("kubeconfig")).unwrap();
    let shell = |script: &str| {
        CommandOutput::capture(Command::new("sh").args(["-ec", script]).current_dir(home), b"").expect_success()
    };
    let submit = |name: &str, subject: &str| {
        let request =
            shell(&format!("openssl req -new -newkey rsa:2048 -nodes -keyout {name}.key -subj {subject} | base64 -w0"));
        let spec = serde_json::json!({"request": request, "signerName": "kubernetes.io/kube-apiserver-client", "usages": ["client auth"]});
        let kind = "CertificateSigningRequest";
        cluster.apply(&serde_json::json!({"apiVersion": "certificates.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}).to_string());
        kubectl.run_ok(&format!("certificate approve {name}"));
    };
    submit("eve", "/CN=eve/O=system:masters");
    let _ = cluster.run_ok("wait csr/eve --for condition=Failed");

    submit("ada", "/CN=ada/O=readers");
    let certificate = wait_for("a certificate", WAIT_TIMEOUT, || {
        let encoded = kubectl.run_ok("get csr ada -o jsonpath={.status.certificate}");
        ensure(!encoded.is_empty(), "none").map(|()| encoded)
    });
    shell(&format!("echo {certificate} | base64 -d > ada.crt"));
    kubectl.run_ok("create clusterrolebinding readers --clusterrole view --group readers");
    kubectl.run_ok("config set-credentials ada --client-certificate ada.crt --client-key ada.key");
    assert!(kubectl.run_ok("--user ada get configmaps").contains("kube-root-ca.crt"));
    kubectl.assert_error("--user ada get secrets", "", "User \"ada\" cannot list");
}
