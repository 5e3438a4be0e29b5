//! Output tests for `quorate explain why`.

use quorate_objects::{
    kinds::{INGRESSCLASSES, Kind, NETWORKPOLICIES, NODES, SECRETS},
    object::Object,
};
use quorate_proto::rpc::problem::{Problem, Severity, Subject};
use serde_json::{Value, json};

use super::{
    context::ExplainContext,
    listening::{self, PortTests},
};

fn context_with(about: &Value, others: &[Value]) -> ExplainContext {
    let mut context = ExplainContext::new("2027-01-01T12:00:00Z".parse().unwrap());
    for value in others.iter().chain([about]) {
        let object = Object::from_value(value.clone()).unwrap();
        context.add(Kind::from_type_meta(object.api_version(), object.kind()).unwrap(), &object);
    }
    context
}

fn explain_object(about: &Value, others: &[Value]) -> String {
    context_with(about, others).explain(&Object::from_value(about.clone()).unwrap())
}

fn owned(mut object: Value, kind: &str, owner: &str) -> Value {
    object["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "apps/v1", "kind": kind, "name": owner, "uid": owner, "controller": true}]);
    object
}

fn scaled(kind: &str, name: &str, replicas: u32, ready: u32) -> Value {
    json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"replicas": replicas}, "status": {"readyReplicas": ready}})
}

fn pod(name: &str, node: Option<&str>, status: &Value) -> Value {
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "namespace": "default", "uid": name, "labels": {"app": "web"}},
        "spec": {"containers": [{"name": "app"}]}, "status": status});
    if let Some(node) = node {
        pod["spec"]["nodeName"] = json!(node);
    }
    pod
}

fn ready() -> Value {
    json!({"phase": "Running", "podIP": "10.214.1.5", "conditions": [{"type": "Ready", "status": "True"}]})
}

fn node(name: &str, status: &str, message: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "uid": name},
        "status": {"conditions": [{"type": "Ready", "status": status, "reason": "NodeStatusUnknown", "message": message,
            "lastTransitionTime": "2027-01-01T11:59:00Z"}]}})
}

fn warning(pod: &str, reason: &str, message: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": format!("{pod}.{reason}"), "namespace": "default"},
        "type": "Warning", "reason": reason, "message": message, "count": 3,
        "firstTimestamp": "2027-01-01T11:58:00Z", "lastTimestamp": "2027-01-01T11:59:50Z",
        "involvedObject": {"kind": "Pod", "name": pod, "namespace": "default", "uid": pod}})
}

#[test]
fn deployment_explains_each_unready_pod() {
    let backoff = "back-off 2m40s restarting failed container; see `quorate logs web-1-c -n default -c app --previous`";
    let crashed = json!({"phase": "Running", "containerStatuses": [{"name": "app", "ready": false, "restartCount": 5,
        "state": {"waiting": {"reason": "CrashLoopBackOff", "message": backoff}},
        "lastState": {"terminated": {"exitCode": 1, "reason": "Error", "finishedAt": "2027-01-01T11:59:48Z", "message": "panic: no config\n"}}}]});
    let unready = json!({"phase": "Running", "containerStatuses": [
        {"name": "app", "ready": false, "restartCount": 0, "state": {"running": {}}}]});
    let pending = json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable",
        "message": "0/3 nodes are available: 1 node(s) were unschedulable, 2 Insufficient memory"}]});
    let others = [
        owned(scaled("ReplicaSet", "web-1", 4, 1), "Deployment", "web"),
        owned(scaled("ReplicaSet", "web-0", 0, 0), "Deployment", "web"),
        owned(pod("web-1-a", Some("n1"), &ready()), "ReplicaSet", "web-1"),
        owned(pod("web-1-b", None, &pending), "ReplicaSet", "web-1"),
        owned(pod("web-1-c", Some("n1"), &crashed), "ReplicaSet", "web-1"),
        owned(pod("web-1-d", Some("n1"), &unready), "ReplicaSet", "web-1"),
        warning("web-1-d", "Unhealthy", "Readiness probe failed: HTTP 503"),
        node("n1", "True", ""),
    ];
    insta::assert_snapshot!(explain_object(&scaled("Deployment", "web", 4, 1), &others));
}

#[test]
fn service_is_explained_by_its_selected_pods() {
    let service = |selector: Value| {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "default", "uid": "s"},
            "spec": {"clusterIP": "10.213.0.9", "selector": selector, "ports": [{"name": "http", "port": 80, "targetPort": "http"}]}})
    };
    let pods = [
        node("n1", "True", ""),
        node("n2", "Unknown", "no heartbeat for 60s"),
        pod("web-1", Some("n1"), &ready()),
        pod("web-2", Some("n2"), &json!({"phase": "Running", "reason": "NodeLost", "message": "no heartbeat from n2"})),
        pod("web-3", Some("n3"), &json!({"phase": "Pending"})),
    ];
    let explanations = [
        explain_object(&service(json!({"app": "web"})), &pods),
        explain_object(&service(json!({"app": "wbe"})), &pods),
        explain_object(&service(json!({})), &pods),
    ];
    insta::assert_snapshot!(explanations.join("\n"));
}

#[test]
fn replica_failure_is_reported_once() {
    let failed = |kind: &str, name: &str| {
        let mut object = scaled(kind, name, 2, 0);
        object["status"]["conditions"] = json!([{"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate",
            "message": "exceeded quota: shop"}]);
        object
    };
    let explanation =
        explain_object(&failed("Deployment", "web"), &[owned(failed("ReplicaSet", "web-1"), "Deployment", "web")]);
    assert_eq!(explanation.matches("exceeded quota: shop").count(), 1, "{explanation}");
}

#[test]
fn healthy_object_takes_one_line() {
    let set = owned(scaled("ReplicaSet", "web-1", 1, 1), "Deployment", "web");
    let running = owned(pod("web-1-a", Some("n1"), &ready()), "ReplicaSet", "web-1");
    let node = node("n1", "True", "");
    for well in [&scaled("Deployment", "web", 1, 1), &set, &running, &node] {
        let explanation = explain_object(well, &[set.clone(), running.clone(), node.clone()]);
        assert_eq!(explanation.lines().count(), 1, "{explanation}");
    }
}

#[test]
fn restart_cause_is_shown_for_ready_pod() {
    let mut status = ready();
    status["containerStatuses"] = json!([{"name": "app", "ready": true, "restartCount": 1, "state": {"running": {}},
        "lastState": {"terminated": {"exitCode": 137, "reason": "Error", "finishedAt": "2027-01-01T11:59:48Z"}}}]);
    let others = [warning("web", "Unhealthy", "Liveness probe failed: HTTP 503"), node("n1", "True", "")];
    let explanation = explain_object(&pod("web", Some("n1"), &status), &others);
    assert!(
        explanation.contains("restarted once") && explanation.contains("Liveness probe failed: HTTP 503"),
        "{explanation}"
    );
    assert!(explanation.contains("see: quorate logs web -n default -c app --previous\n"), "{explanation}");
    assert_eq!(explain_object(&pod("web", Some("n1"), &ready()), &others).lines().count(), 1, "it was not restarted");
}

#[test]
fn logs_command_is_not_repeated_during_backoff() {
    let command = "quorate logs web -n default -c app --previous";
    let message = format!("back-off 10s restarting failed container=app pod=web_default(web); see `{command}`");
    let status = json!({"phase": "Running", "containerStatuses": [{"name": "app", "ready": false, "restartCount": 2,
        "state": {"waiting": {"reason": "CrashLoopBackOff", "message": message}},
        "lastState": {"terminated": {"exitCode": 1, "finishedAt": "2027-01-01T11:59:48Z"}}}]});
    let explanation = explain_object(&pod("web", Some("n1"), &status), &[node("n1", "True", "")]);
    assert_eq!(explanation.matches(command).count(), 1, "{explanation}");
}

#[test]
fn pending_resize_is_shown_for_ready_pod() {
    let mut status = ready();
    let pending =
        json!({"type": "PodResizePending", "status": "True", "reason": "Deferred", "message": "node n1 has 1Gi left"});
    status["conditions"].as_array_mut().unwrap().push(pending);
    let explanation = explain_object(&pod("web", Some("n1"), &status), &[node("n1", "True", "")]);
    assert!(explanation.ends_with("\n  its resize is pending: node n1 has 1Gi left\n"), "{explanation}");
}

#[test]
fn budget_and_claim_show_only_abnormal_conditions() {
    let with = |kind: &str, version: &str, condition: Value| {
        json!({"apiVersion": version, "kind": kind, "metadata": {"name": "db", "namespace": "default", "uid": "db"},
            "status": {"conditions": [condition]}})
    };
    let budget = |status: &str, reason: &str| {
        let condition = json!({"type": "DisruptionAllowed", "status": status, "reason": reason});
        explain_object(&with("PodDisruptionBudget", "policy/v1", condition), &[])
    };
    assert!(budget("False", "InsufficientPods").ends_with("\n  DisruptionAllowed is False: InsufficientPods\n"));
    assert_eq!(budget("True", "SufficientPods").lines().count(), 1);
    let pending =
        json!({"type": "Bound", "status": "False", "reason": "WaitForPodScheduled", "message": "waiting for pod db-0"});
    let claim = explain_object(&with("PersistentVolumeClaim", "v1", pending), &[]);
    assert!(claim.ends_with("\n  Bound is False: waiting for pod db-0\n"), "{claim}");
}

#[test]
fn excess_unready_pods_are_counted() {
    let pods: Vec<_> = (0..12)
        .map(|index| owned(pod(&format!("web-{index}"), None, &json!({"phase": "Pending"})), "ReplicaSet", "web"))
        .collect();
    let explanation = explain_object(&scaled("ReplicaSet", "web", 12, 0), &pods);
    assert_eq!(explanation.lines().count(), 7, "{explanation}");
    assert_eq!(explanation.lines().last(), Some("  7 more pods are not ready"));
}

#[test]
fn pending_pod_refers_to_a_node_only_if_pressure_excludes_it() {
    let burstable = json!([{"name": "app", "resources": {"requests": {"memory": "1Mi"}}}]);
    let cases = [
        ("disk-pressure", "Unschedulable", json!({}), true),
        ("memory-pressure", "Unschedulable", json!({}), true),
        ("disk-pressure", "Unschedulable", json!({"containers": burstable}), true),
        ("memory-pressure", "Unschedulable", json!({"containers": burstable}), false),
        ("disk-pressure", "Unschedulable", json!({"nodeSelector": {"disk": "ssd"}}), false),
        ("disk-pressure", "Unschedulable", json!({"tolerations": [{"operator": "Exists"}]}), false),
        ("disk-pressure", "SchedulingGated", json!({}), false),
        ("network-unavailable", "Unschedulable", json!({}), false),
    ];
    for (taint, reason, spec, is_cause) in cases {
        let mut tainted = node("n2", "True", "");
        tainted["spec"] = json!({"taints": [{"key": format!("node.kubernetes.io/{taint}"), "effect": "NoSchedule"}]});
        let condition = json!({"type": "PodScheduled", "status": "False", "reason": reason, "message": "any wording"});
        let mut pending = Object::from_value(pod("web", None, &json!({"conditions": [condition]}))).unwrap();
        pending.merge(&json!({"spec": spec}));

        let explanation = explain_object(&json!(pending.as_map()), &[node("n1", "True", ""), tainted]);
        let reference = if is_cause { "  see: quorate explain why node/n2\n" } else { "" };
        let expected = format!("pod/web is waiting for a node: any wording\n{reference}");
        assert_eq!(explanation, expected, "{taint}, {reason}, {spec}");
    }
}

#[test]
fn node_shows_why_it_is_unschedulable() {
    let mut away = node("n1", "Unknown", "no heartbeat for 60s");
    away["spec"] = json!({"unschedulable": true, "taints": [
        {"key": "disk", "value": "slow", "effect": "NoSchedule"}, {"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}]});
    insta::assert_snapshot!(explain_object(&away, &[]));
}

fn policy(name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": name, "namespace": "default"}, "spec": spec})
}

/// Returns a policy that lets the pod `client` connect to port 8080 of the pods with `labels`.
fn allow_http(labels: &Value) -> Value {
    let rule = json!({"from": [{"podSelector": {"matchLabels": {"app": "client"}}}], "ports": [{"port": 8080}]});
    policy("http", &json!({"podSelector": {"matchLabels": labels}, "policyTypes": ["Ingress"], "ingress": [rule]}))
}

fn client() -> Value {
    let mut client = pod("client", Some("n1"), &json!({"phase": "Running", "podIP": "10.214.1.9"}));
    client["metadata"]["labels"]["app"] = json!("client");
    client
}

/// Returns the lines that `--from` adds.
fn explain_connection(about: &Value, client: &Value, others: &[Value]) -> Vec<String> {
    let mut context = context_with(about, &[others, std::slice::from_ref(client)].concat());
    context.client = Some(Object::from_value(client.clone()).unwrap());
    let explanation = context.explain(&Object::from_value(about.clone()).unwrap());
    explanation.lines().filter_map(|line| line.strip_prefix("  from pod default/client")).map(str::to_owned).collect()
}

#[test]
fn service_connection_is_checked_on_each_target_port() {
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "default"},
        "spec": {"clusterIP": "10.213.0.9", "selector": {"app": "web"},
            "ports": [{"name": "http", "port": 80, "targetPort": 8080}, {"name": "metrics", "port": 90}]}});
    let mut canary = pod("web-2", Some("n1"), &ready());
    canary["metadata"]["labels"]["track"] = json!("canary");
    canary["status"]["podIP"] = json!("10.214.1.6");
    let others = [pod("web-1", Some("n1"), &ready()), canary, allow_http(&json!({"track": "canary"}))];
    let expected = [
        " to port 80/TCP: allowed",
        " to port 90/TCP: allowed for 1 of 2 pods",
        " to port 90/TCP: blocked on ingress by NetworkPolicy default/http for 1 of 2 pods",
    ];
    assert_eq!(explain_connection(&service, &client(), &others), expected);
}

#[test]
fn pod_connection_is_checked_on_declared_or_policy_ports() {
    let mut web = pod("web", Some("n1"), &ready());
    let http = [allow_http(&json!({"app": "web"}))];
    let deny = ["a", "b"].map(|name| policy(name, &json!({"podSelector": {}, "policyTypes": ["Egress"]})));
    assert_eq!(explain_connection(&web, &client(), &[]), [" to any port: allowed"]);
    assert_eq!(explain_connection(&web, &client(), &http), [" to port 8080/TCP: allowed"]);
    let blocked = " to any port: blocked on egress by NetworkPolicies default/a, default/b";
    assert_eq!(explain_connection(&web, &client(), &deny), [blocked]);

    web["spec"]["containers"][0]["ports"] = json!([{"containerPort": 8080, "protocol": "UDP"}]);
    let blocked = " to port 8080/UDP: blocked on ingress by NetworkPolicy default/http";
    assert_eq!(explain_connection(&web, &client(), &http), [blocked]);
    let mut on_host = client();
    on_host["spec"]["hostNetwork"] = json!(true);
    assert_eq!(explain_connection(&web, &on_host, &http), [" to port 8080/UDP: allowed"]);
    assert_eq!(explain_connection(&web, &pod("client", None, &json!({})), &http), [": it has no address"]);
}

#[test]
fn isolated_pod_names_its_policies_in_one_line() {
    let others = [node("n1", "True", ""), allow_http(&json!({"app": "web"}))];
    let expected = "pod/web is running on n1 and is ready\n  \
        isolated on ingress by NetworkPolicy default/http; see: quorate explain why pod/web --from POD\n";
    assert_eq!(explain_object(&pod("web", Some("n1"), &ready()), &others), expected);
}

#[test]
fn unreadable_kinds_are_named_and_never_count_as_missing() {
    let web = pod("web", Some("n1"), &ready());
    let mut context = context_with(&web, &[]);
    context.client = Some(Object::from_value(client()).unwrap());
    for kind in [&NODES, &NETWORKPOLICIES] {
        context.mark_unreadable(kind, "forbidden");
    }
    let expected = "pod/web is running on n1 and is ready\n  not checked: networkpolicies, nodes (forbidden)\n";
    assert_eq!(context.explain(&Object::from_value(web).unwrap()), expected);
}

#[test]
fn ingress_names_the_first_broken_link() {
    let ingress = |secret: Option<&str>, service: &str, port: u16| {
        let path = json!({"path": "/", "backend": {"service": {"name": service, "port": {"number": port}}}});
        let tls: Vec<Value> = secret.iter().map(|name| json!({"secretName": name})).collect();
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "shop", "namespace": "default"},
            "spec": {"ingressClassName": "quorate", "tls": tls, "rules": [{"host": "shop.test", "http": {"paths": [path]}}]}})
    };
    let service = |name: &str, app: &str, target: u16| {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": "default"},
            "spec": {"clusterIP": "10.213.0.9", "selector": {"app": app}, "ports": [{"port": 80, "targetPort": target}]}})
    };
    let mut web = pod("web-1", Some("n1"), &ready());
    web["spec"]["containers"][0]["ports"] = json!([{"containerPort": 8080}]);
    let others = [
        quorate_routing::ingress::builtin_class(),
        node("n1", "True", ""),
        web,
        service("web", "web", 8080),
        service("typo", "wbe", 8080),
        service("other-port", "web", 3000),
    ];
    for (about, expected) in [
        (ingress(None, "web", 80), "no link is broken"),
        (ingress(Some("tls"), "absent", 80), "the TLS Secret `tls` for shop.test does not exist"),
        (ingress(None, "wbe", 80), "shop.test/: the Service `wbe` does not exist"),
        (ingress(None, "web", 8080), "shop.test/: the Service `web` has no port 8080, only 80"),
        (ingress(None, "typo", 80), "service/typo has no endpoints: no pod matches the selector app=wbe"),
        (
            ingress(None, "other-port", 80),
            "service/other-port: port 80 leads to port 3000, but the containers declare only 8080",
        ),
    ] {
        let explanation = explain_object(&about, &others);
        assert!(explanation.starts_with(&format!("ingress.networking.k8s.io/shop: {expected}\n")), "{explanation}");
    }

    let closed = "shop: service/other-port: port 80 leads to port 3000, on which nothing listens in pod/web-1\n";
    for (is_open, expected) in [(true, "shop: no link is broken\n"), (false, closed)] {
        let about = ingress(None, "other-port", 80);
        let mut context = context_with(&about, &others);
        let about = Object::from_value(about).unwrap();
        let targets = listening::targets(context.inspector(), &about);
        let results = targets.into_iter().map(|target| (target, is_open)).collect();
        context.add_port_tests(PortTests { is_open: results, ..PortTests::default() });
        let explanation = context.explain(&about);
        assert!(explanation.contains(expected), "{explanation}");
        assert_eq!(explanation.contains("the containers declare 8080"), !is_open, "{explanation}");
    }

    let blocked = "shop: node/n1: failed to bind port 80\n";
    for (reason, expected) in [("IngressFailing", blocked), ("ScheduledBackupFailing", "shop: no link is broken\n")] {
        let about = ingress(None, "web", 80);
        let mut context = context_with(&about, &others);
        let node = Subject { kind: "Node".to_owned(), namespace: None, name: "n1".to_owned() };
        context.reported_problems.push(Problem {
            scope: Default::default(),
            object: node,
            reason: reason.to_owned(),
            severity: Severity::Warning,
            cause: "failed to bind port 80".to_owned(),
            hint: None,
            since: None,
        });
        let explanation = context.explain(&Object::from_value(about).unwrap());
        assert!(explanation.contains(expected), "{explanation}");
    }

    let about = ingress(Some("tls"), "web", 80);
    let mut context = context_with(&about, &others[1..]);
    for kind in [&SECRETS, &INGRESSCLASSES] {
        context.mark_unreadable(kind, "forbidden");
    }
    let explanation = context.explain(&Object::from_value(about).unwrap());
    assert!(explanation.contains("none of the checked links is broken"), "{explanation}");
}

#[test]
fn pending_pod_shows_its_request_beside_the_free_capacity() {
    let requesting = |mut pod: Value, memory: &str| {
        pod["spec"]["containers"][0]["resources"] = json!({"requests": {"memory": memory}});
        pod
    };
    let mut small = node("n1", "True", "");
    small["status"]["allocatable"] = json!({"memory": "4Gi"});
    let condition = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
    let pending = requesting(pod("large", None, &json!({"conditions": [condition]})), "2Gi");
    let explanation = explain_object(&pending, &[small, requesting(pod("db", Some("n1"), &ready()), "3Gi")]);
    assert!(explanation.contains("it requests 2Gi of memory, and no node has more than 1Gi"), "{explanation}");
}

#[test]
fn killed_process_is_shown_for_a_ready_workload() {
    let mut limited = owned(pod("web-a", Some("n1"), &ready()), "ReplicaSet", "web");
    limited["spec"]["containers"][0]["resources"] = json!({"limits": {"memory": "64Mi"}});
    let replica_set = owned(scaled("ReplicaSet", "web", 1, 1), "Deployment", "shop");
    let killed = warning("web-a", "OOMKilled", "a process was killed");
    let others = [limited, replica_set.clone(), node("n1", "True", ""), killed];
    for workload in [replica_set, scaled("Deployment", "shop", 1, 1)] {
        let explanation = explain_object(&workload, &others);
        assert!(explanation.contains("a process was killed") && explanation.contains("64Mi"), "{explanation}");
    }
}

#[test]
fn terminating_namespace_names_the_object_and_the_finalizer() {
    let deleted = "2027-01-01T11:00:00Z";
    let namespace =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default", "deletionTimestamp": deleted}});
    let held = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "state", "namespace": "default",
        "deletionTimestamp": deleted, "finalizers": ["example.com/keep"]}});
    let explanation = explain_object(&namespace, &[held]);
    assert!(explanation.contains("it still contains configmap/state (held by example.com/keep)"), "{explanation}");
}

#[test]
fn pod_shows_what_its_replicated_volume_waits_for() {
    let mut waiting = pod("db", Some("n1"), &json!({"phase": "Pending"}));
    waiting["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    let mut context = context_with(&waiting, &[]);
    for (namespace, cause) in [("default", "no node serves its volume"), ("other", "a namesake is unavailable")] {
        let kind = "PersistentVolumeClaim".to_owned();
        context.reported_problems.push(Problem {
            scope: Default::default(),
            object: Subject { kind, namespace: Some(namespace.to_owned()), name: "data".to_owned() },
            reason: "VolumeUnavailable".to_owned(),
            severity: Severity::Error,
            cause: cause.to_owned(),
            hint: None,
            since: None,
        });
    }
    let text = context.explain(&Object::from_value(waiting).unwrap());
    assert!(text.contains("pvc/data: no node serves its volume") && !text.contains("namesake"), "{text}");
}
