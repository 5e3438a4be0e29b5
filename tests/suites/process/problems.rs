//! `quorate problems` and `quorate explain why` for users with each role, with real daemons on loopback.

use quorate_proto::rpc::problem::ProblemList;
use quorate_tests::{e2e::output::CommandOutput, loopback::LoopbackCluster};
use serde_json::json;

use crate::users::add_user;

/// Returns an Ingress for the host `NAMESPACE.test` with this backend.
fn ingress(namespace: &str, service: &str) -> String {
    let backend = json!({"service": {"name": service, "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    let ingress = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"namespace": namespace, "name": "front", "annotations": {"quorate.dev/tls": "cluster-ca"}},
        "spec": {"rules": [{"host": format!("{namespace}.test"), "http": {"paths": paths}}]},
    });
    ingress.to_string()
}

const WEB: &str = "\
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: app, image: 'web:1'}]}
";

/// Returns the namespace and the reason of each problem in the JSON output.
fn reasons(json: &str) -> Vec<String> {
    let list: ProblemList = serde_json::from_str(json).unwrap();
    let problems = list.problems.into_iter();
    problems.map(|problem| format!("{}/{}", problem.object.namespace.unwrap_or_default(), problem.reason)).collect()
}

#[test]
fn each_user_gets_the_diagnosis_of_what_the_user_may_read() {
    let mut cluster = LoopbackCluster::new();
    cluster.bootstrap();
    cluster.wait_for_output("n1", "get ingressclass quorate", |_| true);
    for namespace in ["shop", "lab"] {
        let _ = cluster.run_on("n1", &format!("create namespace {namespace}")).expect_success();
        cluster.apply("n1", namespace, &ingress(namespace, "wbe"));
    }
    cluster.apply("n1", "web", WEB);
    let both = ["lab/ServiceNotFound", "shop/ServiceNotFound"];
    cluster.wait_for_output("n2", "problems -o json", |json| reasons(json) == both);
    cluster.wait_for_output("n2", "status", |status| status.contains("ingress/front in lab: lab.test/: the Service"));

    for role in ["view", "edit", "admin"] {
        let user = add_user(&cluster, &format!("ada-{role}"), &format!("--role {role} -n shop"));
        let run = |line: &str| CommandOutput::capture(&mut user("n2", line), b"").expect_success();
        let workload = run("explain why deploy/web");
        assert!(workload.contains("pods are ready") && workload.contains("not checked: nodes"), "{workload}");
        let route = run("explain why ingress/front");
        assert!(route.contains("`wbe` does not exist") && route.contains("did you mean `web`?"), "{route}");
        assert_eq!(route.contains("is valid for shop.test"), role != "view", "{route}");
        assert_eq!(reasons(&run("problems -o json")), ["shop/ServiceNotFound"]);
    }

    cluster.apply("n1", "shop", &ingress("shop", "web"));
    // Simulated pods have no ports to test.
    cluster.wait_for_output("n1", "explain why ingress/front -n shop", |why| {
        why.contains("none of the checked links is broken") && why.contains("not checked: whether a process listens")
    });
    cluster.wait_for_output("n1", "problems -n shop", |listed| listed.contains("No problems found."));

    cluster.kill("n2");
    cluster.kill("n3");
    cluster.wait_for_output("n1", "problems -o json", |json| {
        let found = reasons(json);
        found.first().is_some_and(|first| first == "/NoQuorum") && found.iter().any(|reason| reason == both[0])
    });
}
