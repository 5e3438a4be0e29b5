//! Tests of the problems that states of a cluster yield.

use quorate_objects::{
    compose::{ONE_OFF_LABEL, PLACEHOLDER_PORT, POPULATION_SOURCE, PROJECT_LABEL, SERVICE_LABEL},
    kinds::Kind,
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    kv::txn::Txn,
    rpc::problem::{Problem, Severity},
};
use quorate_routing::ingress::builtin_class;
use serde_json::{Value, json};

use crate::{
    certificate::{self, Certificate},
    find,
};

mod local_volumes;
mod outages;
mod releases;
mod replication;
mod resource_claims;
mod sources;
mod volumes;

const NOW: i64 = 1_800_000_000;
const DAY: i64 = 86_400;

fn time(offset: i64) -> Timestamp {
    Timestamp::from_second(NOW + offset).unwrap()
}

fn ago(seconds: i64) -> String {
    rfc3339(time(-seconds))
}

/// Returns an object in the namespace `shop` that is an hour old, with `fields` merged in.
fn object(kind: &str, name: &str, fields: &Value) -> Object {
    let kind = Kind::from_name(kind).unwrap();
    let mut metadata = json!({"name": name, "uid": format!("{}-{name}", kind.kind), "creationTimestamp": ago(3600)});
    if kind.namespaced {
        metadata["namespace"] = json!("shop");
    }
    let base = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": metadata});
    with(Object::from_value(base).unwrap(), fields)
}

fn with(mut object: Object, fields: &Value) -> Object {
    object.merge(fields);
    object
}

fn owned(object: Object, owner: &Object) -> Object {
    let reference = json!({"apiVersion": owner.api_version(), "kind": owner.kind(), "name": owner.name(),
        "uid": owner.uid(), "controller": true});
    with(object, &json!({"metadata": {"ownerReferences": [reference]}}))
}

fn conditions(type_: &str, status: &str, reason: &str, age: i64) -> Value {
    let condition = json!({"type": type_, "status": status, "reason": reason, "lastTransitionTime": ago(age)});
    json!({"status": {"conditions": [condition]}})
}

/// Returns a running pod on n1 whose readiness changed `age` seconds ago.
fn pod(name: &str, is_ready: bool, age: i64, container: &Value) -> Object {
    let mut container = container.clone();
    container["name"] = json!("app");
    container["ready"] = json!(is_ready);
    let fields = json!({"metadata": {"labels": {"app": "web"}},
        "spec": {"nodeName": "n1", "containers": [{"name": "app", "ports": [{"name": "http", "containerPort": 8080}]}]},
        "status": {"phase": "Running", "containerStatuses": [container]}});
    with(object("pod", name, &fields), &conditions("Ready", if is_ready { "True" } else { "False" }, "", age))
}

fn running(seconds: i64) -> Value {
    json!({"restartCount": 0, "state": {"running": {"startedAt": ago(seconds)}}})
}

fn ready_pod(name: &str) -> Object {
    pod(name, true, 3000, &running(3000))
}

fn waiting(reason: &str) -> Value {
    json!({"restartCount": 0, "state": {"waiting": {"reason": reason}}})
}

/// Adds five crashes to a container's status. The last run took two seconds.
fn crashed(mut container: Value) -> Value {
    container["restartCount"] = json!(5);
    container["lastState"] = json!({"terminated": {"exitCode": 1, "startedAt": ago(202), "finishedAt": ago(200)}});
    container
}

/// Returns a Deployment and its ReplicaSet with these pods.
fn deployment(replicas: usize, pods: Vec<Object>) -> Vec<Object> {
    let spec = json!({"spec": {"replicas": replicas, "template": {"metadata": {"labels": {"app": "web"}}}}});
    let deployment = object("deployment", "web", &spec);
    let set = owned(object("replicaset", "web-1", &spec), &deployment);
    let mut objects: Vec<Object> = pods.into_iter().map(|pod| owned(pod, &set)).collect();
    objects.extend([deployment, set]);
    objects
}

fn snapshot(objects: &[Object]) -> Snapshot {
    let mut snapshot = Snapshot::default();
    for object in [&Object::from_value(builtin_class()).unwrap()].into_iter().chain(objects) {
        let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
    }
    snapshot
}

fn problems(objects: &[Object]) -> Vec<Problem> {
    find(&snapshot(objects), time(0))
}

fn summary(objects: &[Object]) -> String {
    let line = |problem: &Problem| format!("{:?} {} {}", problem.severity, problem.object.kind, problem.reason);
    problems(objects).iter().map(line).collect::<Vec<_>>().join(", ")
}

#[test]
fn faults_of_pods_belong_to_their_workload() {
    let new = json!({"metadata": {"creationTimestamp": ago(5)}});
    let unbound = json!({"spec": {"nodeName": null}, "status": {"phase": "Pending", "containerStatuses": null}});
    let unscheduled = with(pod("a", false, 0, &running(0)), &unbound);
    let cases = [
        (ready_pod("a"), ""),
        (pod("a", false, 20, &running(20)), ""),
        (pod("a", false, 3000, &running(20)), ""),
        (pod("a", false, 90, &running(3000)), "Error Deployment NotReady"),
        (with(pod("a", false, 5, &waiting("ErrImagePull")), &new), ""),
        (pod("a", false, 90, &waiting("ErrImagePull")), "Error Deployment ImageUnavailable"),
        (pod("a", false, 90, &waiting("ImagePullBackOff")), "Error Deployment ImageUnavailable"),
        (pod("a", false, 90, &waiting("CreateContainerConfigError")), "Error Deployment ContainerCannotStart"),
        (pod("a", false, 9, &crashed(waiting("CrashLoopBackOff"))), "Error Deployment CrashLoop"),
        (pod("a", true, 1, &crashed(running(1))), "Error Deployment CrashLoop"),
        (pod("a", true, 100, &crashed(running(100))), ""),
        (with(unscheduled.clone(), &new), ""),
        (unscheduled, "Error Deployment Unschedulable"),
        (with(pod("a", false, 5, &json!({})), &json!({"status": {"phase": "Failed"}})), ""),
        (
            with(pod("a", false, 90, &json!({})), &json!({"status": {"phase": "Failed"}})),
            "Error Deployment ReplicasMissing",
        ),
    ];
    for (pod, expected) in cases {
        assert_eq!(summary(&deployment(1, vec![pod.clone()])), expected, "{pod}");
    }
}

#[test]
fn crash_loop_stays_listed_between_its_first_back_off_and_the_next_run() {
    let exited = json!({"state": {"terminated": {"exitCode": 1, "startedAt": ago(12), "finishedAt": ago(11)}}});
    let cases = [
        (running(1), ""),
        (waiting("CrashLoopBackOff"), "Error Deployment CrashLoop"),
        (exited, "Error Deployment CrashLoop"),
        (waiting("ContainerCreating"), "Error Deployment CrashLoop"),
    ];
    for (container, expected) in cases {
        let mut container = crashed(container);
        container["restartCount"] = json!(1);
        assert_eq!(summary(&deployment(1, vec![pod("a", false, 9, &container)])), expected, "{container}");
    }
}

#[test]
fn container_that_was_started_in_the_future_leaves_its_crash_loop() {
    assert_eq!(summary(&deployment(1, vec![pod("a", true, 1, &crashed(running(-3650 * DAY)))])), "");
}

#[test]
fn task_that_has_failed_is_a_problem_unless_it_was_interrupted() {
    let exited = |reason: &str| {
        let task = pod("a", false, 9, &json!({"state": {"terminated": {"exitCode": 1, "reason": reason}}}));
        deployment(1, vec![with(task, &json!({"metadata": {"annotations": {"quorate.dev/max-restarts": "0"}}}))])
    };
    assert_eq!(summary(&exited("Error")), "Error Deployment TaskFailed");
    let hint = |objects: &[Object]| problems(objects).remove(0).hint.unwrap();
    assert!(hint(&exited("Error")).ends_with("replace the pod"));
    let in_project = |object| with(object, &json!({"metadata": {"labels": {PROJECT_LABEL: "shop"}}}));
    assert!(hint(&Vec::from_iter(exited("Error").into_iter().map(in_project))).contains("`restart: on-failure`"));
    assert_eq!(summary(&exited("Interrupted")), "");
}

#[test]
fn failed_job_of_a_compose_service_has_the_hint_of_a_task() {
    let failed = object("job", "seed", &conditions("Failed", "True", "", 60));
    let hint = |job: &Object| {
        let pod = owned(object("pod", "seed-a", &json!({"status": {"phase": "Failed"}})), job);
        let mut found = problems(&[job.clone(), pod]).into_iter();
        found.find(|problem| problem.reason == "JobFailed").unwrap().hint.unwrap()
    };
    assert!(!hint(&failed).contains("restart"));
    let service = with(failed, &json!({"metadata": {"labels": {SERVICE_LABEL: "seed"}}}));
    assert!(hint(&service).contains("`restart: on-failure`") && hint(&service).contains("compose start seed"));
}

#[test]
fn reboots_are_no_crash_loop() {
    let in_sandbox = |age: i64| {
        let sandbox = json!({"type": "PodReadyToStartContainers", "status": "True", "lastTransitionTime": ago(age)});
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": ago(1)});
        let pod = with(pod("a", true, 1, &crashed(running(1))), &json!({"status": {"conditions": [sandbox, ready]}}));
        summary(&deployment(1, vec![pod]))
    };
    assert_eq!(in_sandbox(2), "");
    assert_eq!(in_sandbox(202), "Error Deployment CrashLoop");
    // The sandbox was started while the clock was ahead.
    assert_eq!(in_sandbox(-3600), "Error Deployment CrashLoop");
}

#[test]
fn reboot_with_a_clock_that_was_ahead_is_no_crash_loop() {
    // The daemon has dated the end of the run and the new sandbox, but the kernel the next run.
    let sandbox = json!({"type": "PodReadyToStartContainers", "status": "True", "lastTransitionTime": ago(-540)});
    let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": ago(1)});
    let mut container = crashed(running(20));
    container["lastState"] = json!({"terminated": {"exitCode": 137, "startedAt": ago(50), "finishedAt": ago(-535)}});
    let pod = with(pod("a", true, 1, &container), &json!({"status": {"conditions": [sandbox, ready]}}));
    assert_eq!(summary(&deployment(1, vec![pod])), "");
}

#[test]
fn sandbox_that_keeps_dying_is_a_crash_loop() {
    let sandbox = json!({"type": "PodReadyToStartContainers", "status": "True", "reason": "SandboxChanged",
        "lastTransitionTime": ago(2)});
    let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": ago(1)});
    let pod = with(pod("a", true, 1, &crashed(running(1))), &json!({"status": {"conditions": [sandbox, ready]}}));
    assert_eq!(summary(&deployment(1, vec![pod])), "Error Deployment CrashLoop");
}

#[test]
fn init_container_that_ran_again_is_no_crash_loop() {
    let succeeded =
        |age: i64| json!({"terminated": {"exitCode": 0, "startedAt": ago(age + 1), "finishedAt": ago(age)}});
    let init = json!({"name": "init", "ready": true, "restartCount": 2, "state": succeeded(5),
        "lastState": succeeded(3000)});
    let rebooted = with(pod("a", true, 3, &running(3)), &json!({"status": {"initContainerStatuses": [init]}}));
    assert_eq!(summary(&deployment(1, vec![rebooted])), "");
}

#[test]
fn replicas_share_one_problem() {
    let broken = |name: &str| pod(name, false, 90, &waiting("ErrImagePull"));
    let found = problems(&deployment(3, vec![broken("a"), broken("b"), ready_pod("c")]));
    assert_eq!(found.len(), 1, "{found:?}");
    assert_eq!(found[0].severity, Severity::Warning, "one pod still serves");
    assert_eq!(found[0].cause, "pod a (and 1 more): container app cannot start: ErrImagePull");
}

#[test]
fn lost_node_is_the_only_problem_once_its_pods_are_replaced() {
    let node = object("node", "n1", &conditions("Ready", "Unknown", "NodeStatusUnknown", 300));
    let lost = pod("a", false, 300, &running(3000));
    let replacement = with(ready_pod("b"), &json!({"spec": {"nodeName": "n2"}}));
    let evicted = with(lost.clone(), &json!({"metadata": {"deletionTimestamp": ago(200)}}));
    for (pods, expected) in [
        (vec![lost.clone()], "Error Node NodeNotReady, Error Deployment NodeUnavailable"),
        (vec![lost, replacement.clone()], "Error Node NodeNotReady"),
        (vec![evicted, replacement], "Error Node NodeNotReady"),
    ] {
        assert_eq!(summary(&[deployment(1, pods), vec![node.clone()]].concat()), expected);
    }
}

#[test]
fn killed_process_is_a_warning_for_a_while() {
    for (namespace, age, expected) in [("shop", 60, "Warning Pod OutOfMemory"), ("shop", 1000, ""), ("lab", 60, "")] {
        let fields = json!({"metadata": {"namespace": namespace}, "type": "Warning", "reason": "OOMKilled",
            "lastTimestamp": ago(age), "involvedObject": {"kind": "Pod", "name": "a", "uid": "Pod-a"}});
        assert_eq!(summary(&[ready_pod("a"), object("event", "a.1", &fields)]), expected, "{namespace}, {age}");
    }
}

#[test]
fn cron_job_is_judged_by_its_last_run() {
    let fields = json!({"spec": {"schedule": "0 * * * *"}, "status": {"lastScheduleTime": ago(0)}});
    let cron_job = object("cronjob", "nightly", &fields);
    let job = |name: &str, outcome: &str| owned(object("job", name, &conditions(outcome, "True", "", 60)), &cron_job);
    assert_eq!(summary(&[cron_job.clone(), job("1", "Complete"), job("2", "Failed")]), "Error CronJob JobFailed");
    assert_eq!(summary(&[cron_job.clone(), job("1", "Failed"), job("2", "Complete")]), "");
    let late = with(cron_job, &json!({"status": {"lastScheduleTime": ago(DAY)}}));
    assert_eq!(summary(std::slice::from_ref(&late)), "Warning CronJob ScheduleMissed");
    assert_eq!(summary(&[with(late, &json!({"spec": {"suspend": true}}))]), "");
}

#[test]
fn times_from_the_future_hide_no_failure() {
    let future = -3650 * DAY;
    let status = json!({"lastScheduleTime": ago(0), "lastSuccessfulTime": ago(future)});
    let cron_job = object("cronjob", "nightly", &json!({"spec": {"schedule": "0 * * * *"}, "status": status}));
    for age in [60, future] {
        let job = owned(object("job", "1", &conditions("Failed", "True", "", age)), &cron_job);
        assert_eq!(summary(&[cron_job.clone(), job]), "Error CronJob JobFailed", "{age}");
    }
}

#[test]
fn hung_job_that_blocks_its_cron_job_is_reported() {
    let spec = json!({"schedule": "* * * * *", "concurrencyPolicy": "Forbid"});
    let cron_job = object("cronjob", "sync", &json!({"spec": spec, "status": {"lastScheduleTime": ago(900)}}));
    let created = |age: i64| json!({"metadata": {"creationTimestamp": ago(age)}});
    let running = |age: i64| owned(object("job", "2", &created(age)), &cron_job);
    let took = |seconds: i64| owned(object("job", "1", &conditions("Complete", "True", "", 3600 - seconds)), &cron_job);
    let blocked = "Warning CronJob ScheduleBlocked";
    assert_eq!(summary(&[cron_job.clone(), took(10), running(900)]), blocked);
    assert_eq!(summary(&[cron_job.clone(), took(600), running(900)]), "");
    assert_eq!(summary(&[cron_job.clone(), running(900)]), "");
    assert_eq!(summary(&[cron_job.clone(), running(3600)]), blocked);
    assert_eq!(summary(&[cron_job.clone(), running(-3650 * DAY)]), blocked);
    let misdated = with(cron_job.clone(), &json!({"status": {"lastScheduleTime": ago(-3650 * DAY)}}));
    assert_eq!(summary(&[misdated, running(3600)]), blocked);
    let bounded = with(running(3600), &json!({"spec": {"activeDeadlineSeconds": 7200}}));
    assert_eq!(summary(&[cron_job.clone(), bounded]), "");
    let concurrent = with(cron_job.clone(), &json!({"spec": {"concurrencyPolicy": "Allow"}}));
    assert_eq!(summary(&[concurrent, running(3600)]), "");
}

#[test]
fn conditions_are_problems_unless_they_are_intended() {
    let cases = [
        ("persistentvolumeclaim", "Bound", "False", "WaitForFirstConsumer", ""),
        ("persistentvolumeclaim", "Bound", "False", "NoStorageClass", "Error PersistentVolumeClaim ClaimNotBound"),
        ("persistentvolumeclaim", "Bound", "False", "DataLost", "Error PersistentVolumeClaim DataLost"),
        ("horizontalpodautoscaler", "ScalingActive", "False", "ScalingDisabled", ""),
        ("horizontalpodautoscaler", "AbleToScale", "False", "", "Warning HorizontalPodAutoscaler AutoscalerInactive"),
        ("deployment", "ReplicaFailure", "True", "FailedCreate", "Error Deployment PodCreationFailed"),
        ("deployment", "Progressing", "False", "ProgressDeadlineExceeded", "Warning Deployment RolloutStalled"),
        ("job", "Failed", "True", "BackoffLimitExceeded", "Error Job JobFailed"),
        ("node", "Ready", "True", "", ""),
        ("node", "Ready", "False", "", "Error Node NodeNotReady"),
    ];
    for (kind, type_, status, reason, expected) in cases {
        assert_eq!(summary(&[object(kind, "x", &conditions(type_, status, reason, 600))]), expected, "{kind} {reason}");
    }
}

fn service(app: &str, target: &Value) -> Object {
    object(
        "service",
        "web",
        &json!({"spec": {"selector": {"app": app}, "ports": [{"port": 80, "targetPort": target}]}}),
    )
}

fn ingress(service: &str, port: u16) -> Object {
    let path = json!({"path": "/", "backend": {"service": {"name": service, "port": {"number": port}}}});
    object("ingress", "web", &json!({"spec": {"rules": [{"host": "www.shop.test", "http": {"paths": [path]}}]}}))
}

#[test]
fn broken_link_is_reported_once_with_a_near_match() {
    let good = || service("web", &json!(8080));
    let with_spec = |spec: Value| with(ingress("web", 80), &json!({"spec": spec}));
    let cases = [
        (ingress("wbe", 80), good(), "ServiceNotFound", "did you mean `web`?"),
        (ingress("web", 8080), good(), "ServicePortNotFound", "use the Service's port 80"),
        (with_spec(json!({"ingressClassName": "nginx"})), good(), "IngressClassNotFound", "quorate"),
        (ingress("web", 80), service("wbe", &json!(8080)), "NoPodsSelected", "did you mean app=web"),
        (ingress("web", 80), service("web", &json!("htp")), "TargetPortNotFound", "did you mean `http`?"),
        (ingress("web", 80), service("web", &json!(80)), "TargetPortUndeclared", "correct `targetPort`"),
    ];
    for (ingress, service, reason, hint) in cases {
        let found = problems(&[ingress, service, ready_pod("a")]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(found[0].reason, reason);
        assert!(found[0].hint.as_ref().is_some_and(|found| found.contains(hint)), "{found:?}");
    }
    assert_eq!(summary(&[ingress("web", 80), good(), ready_pod("a")]), "");
    assert_eq!(summary(&[deployment(0, Vec::new()), vec![ingress("web", 80), good()]].concat()), "", "scaled to zero");

    let secured = with_spec(json!({"tls": [{"secretName": "web-tsl"}]}));
    let found = problems(&[secured, good(), ready_pod("a"), object("secret", "web-tls", &json!({}))]);
    assert_eq!((found[0].reason.as_str(), &found[0].hint), ("CertificateMissing", &None), "no Secret is named");
}

#[test]
fn service_that_publishes_cluster_dns_needs_no_pods() {
    let spec = json!({"selector": {"k8s-app": "kube-dns"}, "ports": [{"port": 53, "protocol": "UDP"}]});
    let service = |namespace| object("service", "dns", &json!({"metadata": {"namespace": namespace}, "spec": spec}));
    assert_eq!(summary(&[service("kube-system")]), "");
    assert_eq!(summary(&[service("shop")]), "Warning Service NoPodsSelected");
}

#[test]
fn stored_setting_that_cannot_be_read_is_a_problem() {
    for name in ["quorate-network", "quorate-security"] {
        let fields = json!({"metadata": {"namespace": "kube-system"}, "binaryData": {"dns-hosts": "/A=="}});
        assert_eq!(summary(&[object("configmap", name, &fields)]), "Error ConfigMap SettingInvalid");
    }
    let fields = json!({"metadata": {"namespace": "kube-system"}, "data": {"ingress-default-certificate": "tls"}});
    assert_eq!(summary(&[object("configmap", "quorate-network", &fields)]), "Error ConfigMap CertificateMissing");
}

#[test]
fn certificate_must_be_current_and_cover_its_hosts() {
    fn read(secret: &Object) -> Option<Certificate> {
        let offset = |field: &str| secret.at(&[field]).and_then(Value::as_i64).map(time);
        let hosts = [secret.text(&["host"])?.to_owned()].into();
        Some(Certificate { hosts, not_before: offset("from")?, not_after: offset("until")? })
    }
    let secured = with(ingress("web", 80), &json!({"spec": {"tls": [{"secretName": "tls"}]}}));
    for (fields, expected) in [
        (json!({"host": "*.shop.test", "from": -DAY, "until": 89 * DAY}), ""),
        (json!({"host": "www.shop.test", "from": -DAY, "until": 5 * DAY}), ""),
        (json!({"host": "www.shop.test", "from": -85 * DAY, "until": 5 * DAY}), "CertificateExpiring"),
        (json!({"host": "www.shop.test", "from": -90 * DAY, "until": -1}), "CertificateExpired"),
        (json!({"host": "shop.test", "from": -DAY, "until": 89 * DAY}), "CertificateHostMismatch"),
        (json!({}), "CertificateInvalid"),
    ] {
        let objects = snapshot(&[secured.clone(), object("secret", "tls", &fields)]);
        let found = certificate::find(&objects, time(0), |secret| {
            read(secret).ok_or(certificate::CertificateError::MissingEntry("tls.crt"))
        });
        assert_eq!(found.into_iter().map(|problem| problem.reason).collect::<String>(), expected, "{fields}");
    }
}

#[test]
fn certificates_for_clients_without_a_server_name_are_checked() {
    let reasons = |objects: &[Object]| {
        let expired = |_: &Object| Ok(Certificate { hosts: [].into(), not_before: time(-DAY), not_after: time(-1) });
        let found = certificate::find(&snapshot(objects), time(0), expired);
        found.iter().map(|problem| format!("{} {}", problem.object.kind, problem.reason)).collect::<Vec<_>>()
    };
    let fields = json!({"metadata": {"namespace": "kube-system"}, "data": {"ingress-default-certificate": "tls"}});
    let system_secret = object("secret", "tls", &json!({"metadata": {"namespace": "kube-system"}}));
    let settings = object("configmap", "quorate-network", &fields);
    assert_eq!(reasons(&[settings, system_secret]), ["ConfigMap CertificateExpired"]);

    let by_address = object("ingress", "web", &json!({"spec": {"tls": [{"secretName": "tls"}]}}));
    assert_eq!(reasons(std::slice::from_ref(&by_address)), ["Ingress CertificateMissing"]);
    assert_eq!(reasons(&[by_address, object("secret", "tls", &json!({}))]), ["Ingress CertificateExpired"]);
}

#[test]
fn stuck_deletion_names_its_holder() {
    let deleted = |kind: &str, age: i64, finalizer: &str| {
        object(kind, "data", &json!({"metadata": {"deletionTimestamp": ago(age), "finalizers": [finalizer]}}))
    };
    assert_eq!(summary(&[deleted("configmap", 5, "example.com/keep")]), "");
    assert!(problems(&[deleted("configmap", 90, "example.com/keep")])[0].cause.contains("example.com/keep"));

    let volumes = json!({"spec": {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}});
    let claim = deleted("persistentvolumeclaim", 90, "kubernetes.io/pvc-protection");
    let found = problems(&[claim, with(ready_pod("db"), &volumes)]);
    assert!(found[0].cause.ends_with("the pods that use the claim: pod/db"), "{found:?}");
}

#[test]
fn quoted_text_becomes_one_bounded_line() {
    let message = format!("first\n\u{1b}[2J{}", "é".repeat(5000));
    let failed = with(ready_pod("a"), &json!({"status": {"phase": "Failed", "message": message, "conditions": null}}));
    let cause = problems(&[failed]).remove(0).cause;
    assert!(cause.len() < 700 && !cause.contains(char::is_control), "{cause}");
}

#[test]
fn compose_service_is_unhealthy_as_soon_as_its_check_has_failed() {
    let mut container = running(3000);
    container["started"] = json!(true);
    let checked = json!({"spec": {"containers": [{"name": "app", "readinessProbe": {"exec": {"command": ["x"]}}}]}});
    let plain = with(pod("a", false, 5, &container), &checked);
    assert_eq!(summary(&deployment(1, vec![plain.clone()])), "");
    let of_project = with(plain, &json!({"metadata": {"labels": {PROJECT_LABEL: "shop"}}}));
    assert_eq!(summary(&deployment(1, vec![of_project])), "Error Deployment Unhealthy");
}

#[test]
fn working_compose_project_has_no_problem() {
    let generated = json!({"metadata": {"labels": {SERVICE_LABEL: "web"}}});
    let name = with(service("web", &json!(PLACEHOLDER_PORT)), &generated);
    let failed = with(pod("a", false, 90, &json!({})), &json!({"status": {"phase": "Failed"}}));
    assert_eq!(summary(std::slice::from_ref(&failed)), "Warning Pod PodFailed");
    let one_off = with(failed, &json!({"metadata": {"labels": {ONE_OFF_LABEL: "web"}}}));
    let copy = pod("a", false, 90, &waiting("ErrImageNeverPull"));
    let copy = with(copy, &json!({"metadata": {"annotations": {POPULATION_SOURCE: "pod"}}}));
    let host_gateway = object("service", "host", &json!({"spec": {"type": "ExternalName", "externalName": "n1"}}));
    for (case, mut objects) in [
        ("no workload", Vec::new()),
        ("running", deployment(1, vec![ready_pod("a")])),
        ("stopped", deployment(0, Vec::new())),
        ("one-off", vec![one_off]),
        ("fill", vec![copy]),
    ] {
        objects.extend([name.clone(), host_gateway.clone()]);
        assert_eq!(summary(&objects), "", "{case}");
    }
}

fn evicted_pod(name: &str, age: i64) -> Object {
    let status = json!({"phase": "Failed", "reason": "Evicted", "message": "The node was low on resource: memory."});
    with(pod(name, false, age, &running(age)), &json!({"status": status}))
}

#[test]
fn workload_without_its_pods_is_a_problem_with_the_last_failure() {
    assert_eq!(summary(&deployment(1, vec![evicted_pod("web-1", 5)])), "", "its replacement may be on its way");
    let found = problems(&deployment(1, vec![evicted_pod("web-1", 7200)]));
    assert_eq!(found.len(), 1, "{found:?}");
    assert_eq!((found[0].object.kind.as_str(), found[0].reason.as_str()), ("Deployment", "ReplicasMissing"));
    assert_eq!(found[0].cause, "0 of its 1 pods are ready; pod web-1: The node was low on resource: memory.");
}

#[test]
fn old_failure_does_not_turn_a_rollout_into_a_problem() {
    let mut objects = deployment(1, vec![evicted_pod("web-1", 7200)]);
    let available = json!({"type": "Available", "status": "False", "lastTransitionTime": ago(5)});
    objects[1] = with(objects[1].clone(), &json!({"status": {"conditions": [available]}}));
    assert_eq!(summary(&objects), "");
}

#[test]
fn workload_that_keeps_losing_pods_is_a_problem_although_it_runs() {
    for (ages, expected) in [([60, 120, 180], vec!["PodsKeepFailing"]), ([60, 120, 7200], vec![])] {
        let mut pods: Vec<Object> = ages.iter().map(|age| evicted_pod(&format!("web-{age}"), *age)).collect();
        pods.push(ready_pod("web-new"));
        let found = problems(&deployment(1, pods));
        assert_eq!(found.iter().map(|problem| problem.reason.as_str()).collect::<Vec<_>>(), expected, "{ages:?}");
    }
}

#[test]
fn failing_requests_are_not_hidden_by_another_problem() {
    let reported = json!({"status": {"conditions": [
        {"type": "Ready", "status": "True"},
        {"type": "IngressesFailing", "status": "True", "message": "shop/web other/absent"},
    ]}});
    let node = object("node", "n1", &reported);
    let service = service("web", &json!(8080));
    assert_eq!(summary(&[node.clone(), ingress("web", 80), service, ready_pod("a")]), "Error Ingress RequestsFailing");
    assert_eq!(summary(&[node, ingress("web", 80)]), "Error Ingress RequestsFailing, Error Ingress ServiceNotFound");
}

#[test]
fn same_service_of_two_projects_on_one_directory_is_a_problem() {
    let writer = |project: &str, service: &str| {
        let container =
            json!({"name": service, "image": "db", "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
        let volume = json!({"name": "data", "hostPath": {"path": "/srv/data"}});
        let spec = json!({"nodeName": "n1", "containers": [container], "volumes": [volume]});
        with(
            ready_pod(project),
            &json!({"metadata": {"labels": {"quorate.dev/compose-project": project}}, "spec": spec}),
        )
    };
    let node = object("node", "n1", &json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}));
    let conflicts = |other: &str| {
        let found = problems(&[node.clone(), writer("shop", "db"), writer("store", other)]);
        found.iter().filter(|problem| problem.reason == "DataDirectoryConflict").count()
    };
    assert_eq!((conflicts("db"), conflicts("dump")), (2, 0));
}

#[test]
fn address_of_two_ready_nodes_is_a_problem() {
    let node = |name: &str, address: &str| {
        let status = json!({"status": {"addresses": [{"type": "InternalIP", "address": address}]}});
        with(object("node", name, &status), &conditions("Ready", "True", "", 600))
    };
    assert_eq!(summary(&[node("n1", "10.0.2.15"), node("n2", "10.0.2.15")]), "Warning Node DuplicateAddress");
    assert_eq!(summary(&[node("n1", "10.0.2.15"), node("n2", "10.0.2.16")]), "");
    assert_eq!(summary(&[node("n1", "127.0.0.1"), node("n2", "127.0.0.1")]), "");
}
