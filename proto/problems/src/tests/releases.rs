//! Tests of the problems of Compose releases.

use quorate_objects::compose::{
    RECORD_LABEL,
    release::{CopyKind, CopyPart, DataCopy, Outcome, RELEASE, Release, SUMMARY_KEY},
};

use super::*;

/// Returns the problem of a second release that is `age` seconds old and has this pod.
fn problem(outcome: Outcome, age: i64, pod: Object) -> Option<Problem> {
    let part = CopyPart { kind: CopyKind::Checkpoint, id: "a".to_owned(), claims: vec!["db".to_owned()] };
    let data_before = Some(DataCopy { parts: vec![part], left_out: Vec::new() });
    let release = Release { number: 2, time: NOW - age, outcome, data_before, ..Release::default() };
    let fields = json!({"metadata": {"labels": {RECORD_LABEL: "shop", RELEASE: "2-a"}},
        "data": {SUMMARY_KEY: json!(release).to_string()}});
    let pod = with(pod, &json!({"metadata": {"labels": {PROJECT_LABEL: "shop"}}}));
    problems(&[object("configmap", "release", &fields), pod]).into_iter().find(|it| it.reason.starts_with("Release"))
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

#[test]
fn release_is_unfinished_once_its_command_cannot_be_running() {
    assert!(problem(Outcome::Deploying, 300, ready_pod("web")).is_none());
    assert_eq!(problem(Outcome::Deploying, 1000, ready_pod("web")).unwrap().reason, "ReleaseUnfinished");
}
