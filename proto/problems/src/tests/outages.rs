//! Tests of how long a problem and its silence last.

use quorate_proto::rpc::problem::{Scope, Silence};

use super::*;
use crate::{
    scope::Outages,
    silence::{self, Entry, Terms},
};

fn crashing() -> Vec<Object> {
    deployment(1, vec![pod("a", false, 9, &crashed(waiting("CrashLoopBackOff")))])
}

#[test]
fn outage_continues_between_two_reasons_and_ends_with_a_ready_pod() {
    let reported = problems(&crashing()).remove(0);
    assert_eq!(reported.scope.service.as_deref(), Some("web"));
    let continues = |objects: &[Object]| {
        assert_eq!(summary(objects), "");
        Outages::find(&snapshot(objects), &[], time(0)).continues(&reported)
    };
    assert!(continues(&deployment(1, vec![pod("b", false, 5, &running(5))])));
    assert!(continues(&deployment(1, vec![pod("b", true, 5, &running(5))])), "it may listen on nothing");
    assert!(!continues(&deployment(1, vec![ready_pod("b")])));
    assert!(!continues(&deployment(0, Vec::new())));
}

#[test]
fn scheduled_service_is_judged_by_its_last_run() {
    let annotations = |age| json!({"quorate.dev/schedule": "@every 1h", "quorate.dev/schedule-handled": format!("{} @every 1h", ago(age))});
    let job = |age| {
        object(
            "deployment",
            "cleanup",
            &json!({"metadata": {"annotations": annotations(age)}, "spec": {"replicas": 0}}),
        )
    };
    let run = |name: &str, phase: &str| {
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "cleanup", "uid": "Deployment-cleanup"});
        let metadata = json!({"labels": {ONE_OFF_LABEL: "cleanup"}, "ownerReferences": [owner]});
        with(ready_pod(name), &json!({"metadata": metadata, "status": {"phase": phase}}))
    };
    assert_eq!(summary(&[job(0)]), "");
    assert_eq!(summary(&[job(0), run("a", "Failed"), run("b", "Running")]), "Error Deployment JobFailed");
    assert_eq!(summary(&[job(0), run("a", "Failed"), run("b", "Succeeded")]), "");
    assert_eq!(summary(&[job(9000), run("a", "Running")]), "Warning Deployment ScheduleBlocked");
    assert_eq!(summary(&[job(9000)]), "Warning Deployment ScheduleMissed");
    let stopped = with(job(9000), &json!({"metadata": {"annotations": {"quorate.dev/stopped": "10"}}}));
    assert_eq!(summary(&[stopped, run("a", "Failed")]), "");
}

fn silence_of(problem: &Problem) -> Entry {
    let silence = Silence { because: "known".to_owned(), until: None };
    let terms = Terms { silence, scope: problem.scope.clone(), severity: Some(problem.severity), set_at: Some(ago(0)) };
    let stored = object("configmap", "silences", &json!({"data": {silence::key(problem): json!(terms).to_string()}}));
    silence::entries(&stored).remove(0)
}

#[test]
fn silence_follows_its_service_but_covers_no_other_port_and_no_worse_fault() {
    let crash = problems(&crashing()).remove(0);
    assert!(silence_of(&crash).covers(&Problem { reason: "ImageUnavailable".to_owned(), ..crash.clone() }));
    let later = Problem { reason: "ImageUnavailable".to_owned(), since: Some(ago(-600)), ..crash.clone() };
    assert!(!silence_of(&crash).covers(&later), "the service has worked in between");
    assert!(!silence_of(&crash).covers(&Problem { reason: "OutOfMemory".to_owned(), ..crash.clone() }));
    assert!(!silence_of(&Problem { severity: Severity::Warning, ..crash.clone() }).covers(&crash));

    let closed = |pod: &str, port: u16| {
        let mut problem = crash.clone();
        (problem.object.kind, problem.object.name) = ("Pod".to_owned(), pod.to_owned());
        Problem { reason: "PortNotListening".to_owned(), scope: Scope { port: Some(port), ..problem.scope }, ..problem }
    };
    let silence = silence_of(&closed("a", 443));
    assert!(silence.covers(&closed("b", 443)));
    assert!(!silence.covers(&closed("a", 80)));
    assert!(!silence.covers(&crash));
}

#[test]
fn silence_of_release_0_5_covers_its_object_and_reason() {
    let stored =
        object("configmap", "silences", &json!({"data": {"Deployment_shop_web_CrashLoop": r#"{"because":"known"}"#}}));
    let (silence, crash) = (silence::entries(&stored).remove(0), problems(&crashing()).remove(0));
    assert!(silence.covers(&crash));
    assert!(!silence.covers(&Problem { reason: "NotReady".to_owned(), ..crash }));
}

#[test]
fn silence_of_version_0_5_hides_no_port_of_a_pod_with_several() {
    let data = json!({"Pod_shop_a_PortNotListening": r#"{"because":"unused"}"#});
    let stored = object("configmap", "silences", &json!({"metadata": {"namespace": "kube-system"}, "data": data}));
    let count = |pod: Object| silence::current(&snapshot(&[stored.clone(), pod]), time(0)).len();
    assert_eq!(count(ready_pod("a")), 1);
    let container = json!({"name": "app", "ports": [{"containerPort": 8080}, {"containerPort": 8443}]});
    assert_eq!(count(with(ready_pod("a"), &json!({"spec": {"containers": [container]}}))), 0);

    let ports = json!([{"port": 80, "targetPort": 8080}, {"port": 443, "targetPort": 8443}]);
    let published = object("service", "web", &json!({"spec": {"selector": {"app": "web"}, "ports": ports}}));
    assert_eq!(silence::current(&snapshot(&[stored, ready_pod("a"), published]), time(0)).len(), 0);
}
