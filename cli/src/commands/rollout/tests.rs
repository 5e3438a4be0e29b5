//! What `quorate rollout` prints.

use quorate_proto::{
    error::Refusal,
    kv::txn::Revision,
    rpc::{Answer, ChangeKind, EventKind, Request},
};
use serde_json::{Value, json};

use crate::{
    client::tests::Recorded,
    commands::tests::{asked, changed, typed},
    session::tests::{document, not_found, objects},
};

type Answers = Result<Vec<Answer>, Refusal>;

/// A deployment at a revision, with so many replicas: there are to be, there are, updated, available.
fn web(revision: u32, [wanted, replicas, updated, available]: [u32; 4]) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "web", "namespace": "default", "uid": "u1", "generation": 2,
            "annotations": {"deployment.kubernetes.io/revision": revision.to_string(), "kubernetes.io/change-cause": "version 2"}},
        "spec": {"replicas": wanted, "template": template(&format!("web:{revision}"))},
        "status": {"observedGeneration": 2, "replicas": replicas, "updatedReplicas": updated, "availableReplicas": available},
    })
}

fn template(image: &str) -> Value {
    json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": image}]}})
}

fn set(revision: u32, cause: Option<&str>) -> Value {
    let mut template = template(&format!("web:{revision}"));
    template["metadata"]["labels"]["pod-template-hash"] = "7bc".into();
    json!({
        "apiVersion": "apps/v1", "kind": "ReplicaSet",
        "metadata": {"name": format!("web-{revision}"), "namespace": "default",
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "u1", "controller": true}],
            "annotations": {"deployment.kubernetes.io/revision": revision.to_string(), "kubernetes.io/change-cause": cause}},
        "spec": {"template": template},
    })
}

/// A stateful set of three pods: so many are ready, updated, and kept by a partition.
fn db([ready, updated, partition]: [u32; 3]) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet",
        "metadata": {"name": "db", "namespace": "default", "uid": "u2", "annotations": {"kubernetes.io/change-cause": "version 2"}},
        "spec": {"replicas": 3, "template": template("web:2"),
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": partition}}},
        "status": {"replicas": 3, "readyReplicas": ready, "updatedReplicas": updated},
    })
}

/// What keeps a revision of it.
fn kept(revision: u32, cause: Option<&str>) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "ControllerRevision", "revision": revision,
        "metadata": {"name": format!("db-{revision}"), "namespace": "default",
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "u2", "controller": true}],
            "annotations": {"kubernetes.io/change-cause": cause}},
        "data": {"spec": {"template": template(&format!("web:{revision}"))}},
    })
}

fn failed() -> Value {
    let mut web = web(2, [3, 4, 1, 3]);
    web["status"]["conditions"] =
        json!([{"type": "Progressing", "status": "False", "reason": "ProgressDeadlineExceeded"}]);
    web
}

fn there(object: &Value) -> Answers {
    Ok(vec![objects(std::slice::from_ref(object))])
}

fn history() -> Answers {
    Ok(vec![objects(&[set(10, Some("version 10")), set(2, Some("version 2")), set(1, None)]), Answer::End])
}

/// What a watch tells, revision by revision.
fn told(states: &[Value]) -> Answers {
    let mut answers = Vec::new();
    for (at, state) in (50..).zip(states) {
        answers.push(Answer::Event { kind: EventKind::Modified, object: document(state) });
        answers.push(Answer::Bookmark(Revision(at)));
    }
    Ok(answers)
}

#[tokio::test(start_paused = true)]
async fn status_follows_a_rollout_until_it_is_done_or_has_failed() {
    let mut unseen = web(2, [3, 3, 0, 3]);
    unseen["metadata"]["generation"] = 3.into();
    let steps =
        [web(2, [3, 4, 1, 3]), web(2, [3, 4, 1, 3]), web(2, [3, 4, 3, 3]), web(2, [3, 3, 3, 2]), web(2, [3, 3, 3, 3])];
    let mut back = failed();
    let rolled_back =
        "Revision 2 made no progress before its deadline: revision 1 runs again until the pod template changes.";
    back["status"]["conditions"] = json!([
        {"type": "Progressing", "status": "False", "reason": "ProgressDeadlineExceeded"},
        {"type": "RolledBack", "status": "True", "message": rolled_back},
    ]);
    let daemons = |updated: u32, strategy: &str| {
        json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "logs", "namespace": "default"},
            "spec": {"updateStrategy": {"type": strategy}},
            "status": {"desiredNumberScheduled": 3, "updatedNumberScheduled": updated, "numberAvailable": 3}})
    };
    let under_way = || there(&web(2, [3, 4, 1, 3]));
    let nothing = Ok(vec![Answer::Bookmark(Revision(50))]);
    insta::assert_snapshot!(
        [
            typed("quorate rollout status deploy/web", "", vec![there(&unseen), told(&steps)]).await,
            typed("quorate rollout status deploy/web", "", vec![under_way(), told(&[failed()])]).await,
            typed("quorate rollout status deploy/web", "", vec![there(&back)]).await,
            typed("quorate rollout status deploy web --watch=false", "", vec![under_way()]).await,
            typed("quorate rollout status deploy web --revision 1", "", vec![under_way()]).await,
            typed(
                "quorate rollout status deploy web --timeout 2s",
                "",
                [vec![under_way()], vec![nothing; 99]].concat()
            )
            .await,
            typed(
                "quorate rollout status ds/logs",
                "",
                vec![there(&daemons(1, "RollingUpdate")), told(&[daemons(3, "RollingUpdate")])]
            )
            .await,
            typed("quorate rollout status ds/logs", "", vec![there(&daemons(3, "OnDelete"))]).await,
            typed("quorate rollout status ds/logs --revision 2", "", vec![there(&daemons(3, "RollingUpdate"))]).await,
            typed(
                "quorate rollout status deploy/web",
                "",
                vec![Ok(vec![Answer::Refused(not_found("deployment.apps/web"))])]
            )
            .await,
            typed("quorate rollout status pod/web", "", vec![]).await,
            typed("quorate rollout status deploy", "", vec![]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn history_lists_what_one_can_go_back_to() {
    let now = || there(&web(10, [3, 3, 3, 3]));
    insta::assert_snapshot!(
        [
            typed("quorate rollout history deploy/web", "", vec![now(), history()]).await,
            typed("quorate rollout history deploy/web --revision 2", "", vec![now(), history()]).await,
            typed("quorate rollout history deploy/web --revision 3", "", vec![now(), history()]).await,
            typed("quorate rollout history pod/web", "", vec![]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn undo_goes_back_and_pause_resume_and_restart_say_what_they_did() {
    let now = || there(&web(10, [3, 3, 3, 3]));
    let done = || changed(ChangeKind::Configured, &web(10, [3, 3, 3, 3]));
    let unchanged = || changed(ChangeKind::Unchanged, &web(10, [3, 3, 3, 3]));
    let mut paused = web(10, [3, 3, 3, 3]);
    paused["spec"]["paused"] = true.into();
    let only = Ok(vec![objects(&[set(10, None)]), Answer::End]);
    insta::assert_snapshot!(
        [
            typed("quorate rollout undo deploy/web --to-revision 1", "", vec![now(), history(), done()]).await,
            typed("quorate rollout undo deploy/web", "", vec![now(), history(), done()]).await,
            typed("quorate rollout undo deploy/web --to-revision 10", "", vec![now(), history()]).await,
            typed("quorate rollout undo deploy/web --to-revision 1 --dry-run", "", vec![now(), history(), done()])
                .await,
            typed("quorate rollout undo deploy/web --to-revision 3", "", vec![now(), history()]).await,
            typed("quorate rollout undo deploy/web", "", vec![now(), only]).await,
            typed("quorate rollout undo deploy/web", "", vec![there(&paused), history()]).await,
            typed("quorate rollout pause deploy/web", "", vec![done()]).await,
            typed("quorate rollout pause deploy/web", "", vec![unchanged()]).await,
            typed("quorate rollout resume deploy/web", "", vec![done()]).await,
            typed("quorate rollout resume deploy/web", "", vec![unchanged()]).await,
            typed("quorate rollout restart deploy/web", "", vec![now(), done()]).await,
            typed("quorate rollout restart deploy/web", "", vec![there(&paused)]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn a_restart_changes_the_pod_template_alone() {
    let web = web(2, [3, 3, 3, 3]);
    let recorded = Recorded::new(vec![there(&web), changed(ChangeKind::Configured, &web)]);
    asked(&recorded, "quorate rollout restart deploy/web", "").await;
    let [_, Request::Patch { patch, .. }] = &recorded.requests()[..] else { panic!("something else was asked") };
    let restarted = r#"{"kubectl.kubernetes.io/restartedAt":"2027-01-01T12:00:00Z"}"#;
    assert_eq!(
        String::from_utf8_lossy(&patch.0),
        format!(r#"{{"spec":{{"template":{{"metadata":{{"annotations":{restarted}}}}}}}}}"#)
    );
}

#[tokio::test(start_paused = true)]
async fn a_kind_alone_means_that_all_of_it_are_restarted() {
    let web = web(2, [3, 3, 3, 3]);
    let mut api = web.clone();
    api["metadata"]["name"] = "api".into();
    let list = |all: &[Value]| Ok(vec![objects(all), Answer::End]);
    let done = || changed(ChangeKind::Configured, &web);
    let answers = vec![list(&[api.clone(), web.clone()]), there(&api), done(), there(&web), done()];
    assert_eq!(
        typed("quorate rollout restart deploy", "", answers).await,
        "$ quorate rollout restart deploy\ndeployment.apps/api restarted\ndeployment.apps/web restarted\n"
    );
    assert_eq!(
        typed("quorate rollout restart deploy -l app=none", "", vec![list(&[])]).await,
        "$ quorate rollout restart deploy -l app=none\n[stderr] No resources found in default namespace.\n"
    );
}

#[tokio::test(start_paused = true)]
async fn stateful_sets_are_followed_and_undone_and_cannot_be_paused() {
    let now = || there(&db([3, 3, 0]));
    let history = || Ok(vec![objects(&[kept(2, Some("version 2")), kept(1, None)]), Answer::End]);
    let done = || changed(ChangeKind::Configured, &db([3, 3, 0]));
    let steps = [db([2, 1, 0]), db([3, 1, 0]), db([3, 3, 0])];
    let mut by_hand = db([3, 1, 0]);
    by_hand["spec"]["updateStrategy"] = json!({"type": "OnDelete"});
    insta::assert_snapshot!(
        [
            typed("quorate rollout status sts/db", "", vec![there(&db([2, 0, 0])), told(&steps)]).await,
            typed("quorate rollout status sts/db", "", vec![there(&db([3, 1, 2]))]).await,
            typed("quorate rollout status sts/db", "", vec![there(&by_hand)]).await,
            typed("quorate rollout history sts/db", "", vec![now(), history()]).await,
            typed("quorate rollout history sts/db --revision 1", "", vec![now(), history()]).await,
            typed("quorate rollout undo sts/db", "", vec![now(), history(), done()]).await,
            typed("quorate rollout undo sts/db --to-revision 2", "", vec![now(), history()]).await,
            typed("quorate rollout undo sts/db --to-revision 3", "", vec![now(), history()]).await,
            typed("quorate rollout restart sts/db", "", vec![now(), done()]).await,
            typed("quorate rollout pause sts/db ds/logs", "", vec![]).await,
            typed("quorate rollout resume sts/db", "", vec![]).await,
        ]
        .join("\n")
    );
}
