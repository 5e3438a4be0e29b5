//! People who know only `kubectl`: what they type, and what they get.
//!
//! Invariant: every command is one that `kubectl` has had since 1.20, and nothing is expected of its own words that a newer one may change.

use std::{env, fs, process::Command};

use quorate_tests::e2e::{
    cluster::{Cluster, PATIENCE},
    output::Said,
    pods,
    port_forward::Forwarding,
    wait::{now, since, so, until},
};

/// What it knows of the cluster, in the cluster's directory.
const CONFIG: &str = "kubeconfig";

/// `kubectl`, at home in the cluster's directory: nothing of whoever runs the tests is read or written.
struct Kubectl<'a>(&'a Cluster);

impl Kubectl<'_> {
    /// The command, with words separated by spaces.
    fn command(&self, words: &str) -> Command {
        let home = self.0.directory();
        let mut command = Command::new("kubectl");
        command.args(words.split_whitespace()).current_dir(home).env_clear();
        command.env("PATH", env::var_os("PATH").unwrap_or_default());
        command.env("HOME", home).env("KUBECONFIG", home.join(CONFIG));
        command
    }

    fn run(&self, words: &str) -> Said {
        Said::by(&mut self.command(words), b"")
    }

    fn done(&self, words: &str) -> String {
        self.run(words).done()
    }

    /// Checks that nothing was done, and that these words say why.
    fn refused(&self, words: &str, input: &str, because: &str) {
        let said = Said::by(&mut self.command(words), input.as_bytes());
        assert!(said.code == Some(1) && said.out.is_empty() && said.err.contains(because), "`{because}` in\n{said}");
    }
}

#[test]
fn who_knows_kubectl_needs_to_know_nothing_else() {
    let cluster = Cluster::up();
    cluster.load_images();
    let config = cluster.done("kubeconfig --namespace shop");
    fs::write(cluster.directory().join(CONFIG), &config).unwrap();
    // The first node is asked, the second one runs the pods.
    let on_the_second = "      nodeSelector:\n        kubernetes.io/hostname: n2\n";
    let web = [pods::deployment("web", 1) + on_the_second, pods::service("web")].join("---");
    fs::write(cluster.directory().join("web.yaml"), web).unwrap();
    let kubectl = Kubectl(&cluster);

    let begun = now();
    assert_eq!(kubectl.done("create namespace shop"), "namespace/shop created\n");
    assert_eq!(kubectl.done("apply -f web.yaml"), "deployment.apps/web created\nservice/web created\n");
    assert_eq!(kubectl.done("apply -f web.yaml"), "deployment.apps/web unchanged\nservice/web unchanged\n");
    kubectl.done("rollout status deploy/web --timeout=60s");
    let table = kubectl.done("get pods -o wide");
    let row: Vec<_> = table.lines().nth(1).unwrap().split_whitespace().collect();
    assert!(["1/1", "Running", "n2"].iter().all(|cell| row.contains(cell)), "{table}");
    works_with_a_pod(&kubectl, row[0]);
    let service = kubectl.done("describe service web");
    assert!(service.lines().any(|line| line.starts_with("Endpoints:") && line.ends_with(":8080")), "{service}");
    assert_eq!(kubectl.done("get endpoints web -o jsonpath={.subsets[*].addresses[*].targetRef.name}"), row[0]);

    let contexts = kubectl.done("config get-contexts -o name");
    let third = contexts.lines().find(|name| name.ends_with("@10.99.0.3:7443")).unwrap();
    let seen = kubectl.done(&format!("get pods -l app=web -o name --context {third}"));
    assert_eq!(seen, format!("pod/{}\n", row[0]), "another node shows the same");

    changes_things(&kubectl);
    goes_back(&kubectl);
    let misspelt = pods::deployment("wrong", 1).replace("replicas:", "replica:");
    kubectl.refused("apply -f -", &misspelt, "did you mean `replicas`?");

    kubectl.done("delete -f web.yaml --timeout=60s");
    assert_eq!(kubectl.done("get deployments,services -o name"), "", "it waits until they are gone");
    kubectl.done("delete namespace shop --timeout=60s");
    kubectl.refused("get namespace shop", "", "(NotFound)");
    println!("all that takes {}", since(begun));

    // Without the key, whatever else is shown instead.
    let without = config.lines().filter(|line| !line.contains("client-")).collect::<Vec<_>>().join("\n");
    fs::write(cluster.directory().join("guessed"), without + "\n    token: guessed\n").unwrap();
    kubectl.refused("get pods --kubeconfig guessed", "", "tls: ");
}

/// Commands in it, what it prints, and its port.
fn works_with_a_pod(kubectl: &Kubectl<'_>, pod: &str) {
    assert_eq!(kubectl.done("exec deploy/web -- hostname").trim(), pod);
    let mut failing = kubectl.command(&format!("exec {pod} -- sh -c"));
    let failed = Said::by(failing.arg("echo so; echo no >&2; exit 42"), b"");
    assert!(failed.code == Some(42) && failed.out == "so\n" && failed.err.lines().any(|line| line == "no"), "{failed}");
    let echoed = Said::by(&mut kubectl.command(&format!("exec -i {pod} -- cat")), b"there and back");
    assert_eq!(echoed.done(), "there and back");

    kubectl.done("run speaks --image=shop/hello:1 --restart=Never -- echo hello");
    until("what a pod printed", PATIENCE, || {
        let said = kubectl.run("logs speaks");
        so(said.out == "hello\n", said.to_string())
    });

    let mut forward = kubectl.command(&format!("port-forward --address 127.0.0.1 pod/{pod} :8080"));
    let page = Forwarding::by(&mut forward).fetch();
    assert!(page.contains(&format!("hello from {pod}")), "{page}");
}

/// How many pods there are, and what an object says.
fn changes_things(kubectl: &Kubectl<'_>) {
    kubectl.done("scale deploy/web --replicas=0");
    until("a deployment without pods", PATIENCE, || {
        let left = kubectl.run("get pods -l app=web -o name");
        so(left.code == Some(0) && left.out.is_empty(), left.to_string())
    });
    kubectl.done("scale deploy/web --replicas=2");
    kubectl.done("rollout status deploy/web --timeout=60s");
    assert_eq!(kubectl.done("get deploy/web -o jsonpath={.status.readyReplicas}"), "2");

    let greeted = || kubectl.done("get configmap greeting -o jsonpath={.data.hello}");
    kubectl.done("create configmap greeting --from-literal=hello=world");
    assert_eq!(greeted(), "world");
    let mut edit = kubectl.command("edit configmap greeting");
    let edited = Said::by(edit.env("KUBE_EDITOR", "sed -i s/world/everybody/"), b"");
    assert_eq!((edited.code, greeted().as_str()), (Some(0), "everybody"), "{edited}");

    kubectl.done("create cronjob yearly --image=shop/hello:1 --schedule=@yearly -- echo hello");
    assert_eq!(kubectl.done("create job now --from=cronjob/yearly"), "job.batch/now created\n");
    kubectl.done("wait --for=condition=complete job/now --timeout=60s");
}

/// What an undo takes back: also what only the present template has, and nothing that is asked of all revisions. The one before runs again.
fn goes_back(kubectl: &Kubectl<'_>) {
    let db = pods::deployment("db", 0).replace("kind: Deployment", "kind: StatefulSet");
    let db = db.replace("  replicas: 0", "  serviceName: db\n  replicas: 0");
    let _ = Said::by(&mut kubectl.command("apply -f -"), db.as_bytes()).done();
    for what in ["sts/db", "deploy/web"] {
        let is_rolled_out = || kubectl.done(&format!("rollout status {what} --timeout=60s"));
        let says = |path: &str| kubectl.done(&format!("get {what} -o jsonpath={{{path}}}"));
        let variables = || says(".spec.template.spec.containers[0].env[*].name");
        is_rolled_out();
        kubectl.done(&format!("annotate {what} quorate.dev/restart-on-config-change=true"));
        kubectl.done(&format!("set env {what} MODE=new"));
        is_rolled_out();
        assert_eq!(variables(), "MODE");
        let revisions = || kubectl.done("get replicasets,controllerrevisions -o name");
        let before = revisions();
        kubectl.done(&format!("rollout undo {what}"));
        assert_eq!(variables(), "");
        is_rolled_out();
        assert_eq!(revisions(), before);
        assert_eq!(says(r".metadata.annotations.quorate\.dev/restart-on-config-change"), "true");
    }
}
