//! Tests of the problems of Compose releases.

use quorate_objects::{
    compose::{
        RECORD_LABEL,
        release::{CopyKind, CopyPart, DataCopy, Outcome, RELEASE, Release, SUMMARY_KEY},
    },
    pod::run_state::{HELD, STOPPED},
};

use super::*;

/// Returns the problem of a second release that is `age` seconds old and has this pod.
fn problem(outcome: Outcome, age: i64, pod: Object) -> Option<Problem> {
    problem_among(Vec::new(), outcome, age, pod)
}

fn problem_among(mut objects: Vec<Object>, outcome: Outcome, age: i64, pod: Object) -> Option<Problem> {
    let part = CopyPart { kind: CopyKind::Checkpoint, id: "a".to_owned(), claims: vec!["db".to_owned()] };
    let data_before = Some(DataCopy { parts: vec![part], left_out: Vec::new() });
    let release = Release { number: 2, time: NOW - age, outcome, data_before, ..Release::default() };
    let fields = json!({"metadata": {"labels": {RECORD_LABEL: "shop", RELEASE: "2-a"}},
        "data": {SUMMARY_KEY: json!(release).to_string()}});
    let pod = with(pod, &json!({"metadata": {"labels": {PROJECT_LABEL: "shop"}}}));
    objects.extend([object("configmap", "release", &fields), pod]);
    problems(&objects).into_iter().find(|it| it.reason.starts_with("Release"))
}

#[test]
fn crashing_release_names_both_rollbacks_whether_or_not_its_command_has_seen_it() {
    let crashing = || pod("web", false, 300, &crashed(waiting("CrashLoopBackOff")));
    for outcome in [Outcome::Failed, Outcome::Deploying, Outcome::Started] {
        let found = format!("{:?}", problem(outcome, 300, crashing()));
        assert!(found.contains("ReleaseFailed") && found.contains("rollback") && found.contains("--data"), "{found}");
    }
    assert!(problem(Outcome::Ready, 300, crashing()).is_none());
    assert!(problem(Outcome::Failed, 300, ready_pod("web")).is_none(), "it has recovered");
}

/// Returns the record of a project whose rollback has stopped the service `web`.
fn record(stage: &str) -> Object {
    let operation = json!({"id": "a", "kind": "rollback", "requester": "ann", "requested": NOW - 600, "starts": 1,
        "progress": {"stage": stage}});
    let status = json!({"operations": [operation], "facts": {"heldServices": ["web"]}});
    let project = json!({"namespace": "shop", "project": "shop", "cluster": quorate_proto::ids::ClusterId(1),
        "requester": {"author": {"type": "local", "name": "root"}}, "command": "", "status": status});
    let record = json!({"apiVersion": "quorate.dev/v1", "kind": "ComposeProject", "metadata": {"name": "shop.shop"},
        "spec": {"project": project}});
    Object::from_value(record).unwrap()
}

#[test]
fn release_under_way_is_not_blamed_for_the_pods_that_it_replaces() {
    let crashing = pod("web", false, 300, &crashed(waiting("CrashLoopBackOff")));
    let pod_age = NOW - crashing.creation_time().unwrap().as_second();
    let found = |age| problem_among(vec![record("working")], Outcome::Deploying, age, crashing.clone());
    assert_eq!(found(pod_age - 1), None);
    assert_eq!(found(pod_age).unwrap().reason, "ReleaseFailed");
}

#[test]
fn release_without_an_operation_is_unfinished() {
    assert_eq!(problem(Outcome::Deploying, 1, ready_pod("web")).unwrap().reason, "ReleaseUnfinished");
}

#[test]
fn service_that_an_operation_keeps_stopped_is_a_problem() {
    let reasons = |stage: &str, annotations| {
        let metadata = json!({"namespace": "shop", "labels": {PROJECT_LABEL: "shop"}, "annotations": annotations});
        let found = problems(&[record(stage), object("deployment", "web", &json!({"metadata": metadata}))]);
        Vec::from_iter(found.into_iter().map(|it| it.reason).filter(|reason| reason.starts_with("Operation")))
    };
    let stopped = || json!({STOPPED: "10", HELD: "true"});
    assert_eq!(reasons("working", stopped()), ["OperationSlow"]);
    assert_eq!(reasons("ended", stopped()), ["OperationFailed"]);
    assert!(reasons("ended", json!({})).is_empty(), "a user has started it");
    assert!(reasons("ended", json!({STOPPED: "10"})).is_empty(), "a user has stopped it since");
}
