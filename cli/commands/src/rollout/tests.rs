//! Output tests for `quorate rollout`.

use quorate_client::testing::{MockTransport, changed, document, not_found, objects};
use quorate_proto::{
    error::ApiError,
    kv::txn::Revision,
    rpc::{
        ChangeKind, EventKind, Response,
        write::{Patch, PatchType, WriteOperation},
    },
};
use serde_json::{Value, json};

use crate::tests::{run_command, run_with_transport};

type ScriptedResponse = Result<Vec<Response>, ApiError>;

/// A deployment at a revision, with desired, current, updated and available replica counts.
fn web(revision: u32, [desired, replicas, updated, available]: [u32; 4]) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "web", "namespace": "default", "uid": "u1", "generation": 2,
            "annotations": {"deployment.kubernetes.io/revision": revision.to_string(), "kubernetes.io/change-cause": "version 2"}},
        "spec": {"replicas": desired, "template": template(&format!("web:{revision}"))},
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

/// A stateful set of three pods, with ready and updated counts and a partition.
fn db([ready, updated, partition]: [u32; 3]) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet",
        "metadata": {"name": "db", "namespace": "default", "uid": "u2", "annotations": {"kubernetes.io/change-cause": "version 2"}},
        "spec": {"replicas": 3, "template": template("web:2"),
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": partition}}},
        "status": {"replicas": 3, "readyReplicas": ready, "updatedReplicas": updated},
    })
}

/// A ControllerRevision of the stateful set.
fn controller_revision(revision: u32, cause: Option<&str>) -> Value {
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

fn get_response(object: &Value) -> ScriptedResponse {
    Ok(vec![objects(std::slice::from_ref(object))])
}

fn history() -> ScriptedResponse {
    Ok(vec![objects(&[set(10, Some("version 10")), set(2, Some("version 2")), set(1, None)]), Response::End])
}

/// Watch responses with one revision per state.
fn watch_responses(states: &[Value]) -> ScriptedResponse {
    let mut responses = Vec::new();
    for (at, state) in (50..).zip(states) {
        responses.push(Response::Event { kind: EventKind::Modified, object: document(state) });
        responses.push(Response::Bookmark(Revision(at)));
    }
    Ok(responses)
}

#[tokio::test(start_paused = true)]
async fn status_watches_until_rollout_completes_or_fails() {
    let mut unseen = web(2, [3, 3, 0, 3]);
    unseen["metadata"]["generation"] = 3.into();
    let steps =
        [web(2, [3, 4, 1, 3]), web(2, [3, 4, 1, 3]), web(2, [3, 4, 3, 3]), web(2, [3, 3, 3, 2]), web(2, [3, 3, 3, 3])];
    let mut back = failed();
    let rolled_back =
        "Revision 2 exceeded its progress deadline: rolled back to revision 1 until the pod template changes.";
    back["status"]["conditions"] = json!([
        {"type": "Progressing", "status": "False", "reason": "ProgressDeadlineExceeded"},
        {"type": "RolledBack", "status": "True", "message": rolled_back},
    ]);
    let daemons = |updated: u32, strategy: &str| {
        json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "logs", "namespace": "default"},
            "spec": {"updateStrategy": {"type": strategy}},
            "status": {"desiredNumberScheduled": 3, "updatedNumberScheduled": updated, "numberAvailable": 3}})
    };
    let in_progress = || get_response(&web(2, [3, 4, 1, 3]));
    let nothing = Ok(vec![Response::Bookmark(Revision(50))]);
    insta::assert_snapshot!(
        [
            run_command("quorate rollout status deploy/web", "", vec![get_response(&unseen), watch_responses(&steps)])
                .await,
            run_command("quorate rollout status deploy/web", "", vec![in_progress(), watch_responses(&[failed()])])
                .await,
            run_command("quorate rollout status deploy/web", "", vec![get_response(&back)]).await,
            run_command("quorate rollout status deploy web --watch=false", "", vec![in_progress()]).await,
            run_command("quorate rollout status deploy web --revision 1", "", vec![in_progress()]).await,
            run_command(
                "quorate rollout status deploy web --timeout 2s",
                "",
                [vec![in_progress()], vec![nothing; 99]].concat()
            )
            .await,
            run_command(
                "quorate rollout status ds/logs",
                "",
                vec![get_response(&daemons(1, "RollingUpdate")), watch_responses(&[daemons(3, "RollingUpdate")])]
            )
            .await,
            run_command("quorate rollout status ds/logs", "", vec![get_response(&daemons(3, "OnDelete"))]).await,
            run_command(
                "quorate rollout status ds/logs --revision 2",
                "",
                vec![get_response(&daemons(3, "RollingUpdate"))]
            )
            .await,
            run_command(
                "quorate rollout status deploy/web",
                "",
                vec![Ok(vec![Response::Error(not_found("deployment.apps/web"))])]
            )
            .await,
            run_command("quorate rollout status pod/web", "", vec![]).await,
            run_command("quorate rollout status deploy", "", vec![]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn history_lists_revisions() {
    let now = || get_response(&web(10, [3, 3, 3, 3]));
    insta::assert_snapshot!(
        [
            run_command("quorate rollout history deploy/web", "", vec![now(), history()]).await,
            run_command("quorate rollout history deploy/web --revision 2", "", vec![now(), history()]).await,
            run_command("quorate rollout history deploy/web --revision 3", "", vec![now(), history()]).await,
            run_command("quorate rollout history pod/web", "", vec![]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn history_escapes_the_change_cause() {
    let history = Ok(vec![objects(&[set(1, Some("\u{1b}]0;title\u{7}\n2\tforged\u{202e}"))]), Response::End]);
    let responses = vec![get_response(&web(1, [3, 3, 3, 3])), history];
    let printed = run_command("quorate rollout history deploy/web", "", responses).await;
    assert!(printed.ends_with("\n1         \\u001b]0;title\\u0007\\n2\\tforged\\u202e\n"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn undo_pause_resume_and_restart_report_their_results() {
    let now = || get_response(&web(10, [3, 3, 3, 3]));
    let done = || changed(ChangeKind::Configured, &web(10, [3, 3, 3, 3]));
    let unchanged = || changed(ChangeKind::Unchanged, &web(10, [3, 3, 3, 3]));
    let mut paused = web(10, [3, 3, 3, 3]);
    paused["spec"]["paused"] = true.into();
    let only = Ok(vec![objects(&[set(10, None)]), Response::End]);
    insta::assert_snapshot!(
        [
            run_command("quorate rollout undo deploy/web --to-revision 1", "", vec![now(), history(), done()]).await,
            run_command("quorate rollout undo deploy/web", "", vec![now(), history(), done()]).await,
            run_command("quorate rollout undo deploy/web --to-revision 10", "", vec![now(), history()]).await,
            run_command(
                "quorate rollout undo deploy/web --to-revision 1 --dry-run",
                "",
                vec![now(), history(), done()]
            )
            .await,
            run_command("quorate rollout undo deploy/web --to-revision 3", "", vec![now(), history()]).await,
            run_command("quorate rollout undo deploy/web", "", vec![now(), only]).await,
            run_command("quorate rollout undo deploy/web", "", vec![get_response(&paused), history()]).await,
            run_command("quorate rollout pause deploy/web", "", vec![done()]).await,
            run_command("quorate rollout pause deploy/web", "", vec![unchanged()]).await,
            run_command("quorate rollout resume deploy/web", "", vec![done()]).await,
            run_command("quorate rollout resume deploy/web", "", vec![unchanged()]).await,
            run_command("quorate rollout restart deploy/web", "", vec![now(), done()]).await,
            run_command("quorate rollout restart deploy/web", "", vec![get_response(&paused)]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn restart_patches_only_the_pod_template() {
    let web = web(2, [3, 3, 3, 3]);
    let transport = MockTransport::new(vec![get_response(&web), changed(ChangeKind::Configured, &web)]);
    run_with_transport(&transport, "quorate rollout restart deploy/web", "").await;
    let [WriteOperation::Patch(_, Patch { patch_type: PatchType::Merge, body, .. })] = &transport.writes()[..] else {
        panic!("unexpected requests")
    };
    let restarted = r#"{"kubectl.kubernetes.io/restartedAt":"2027-01-01T12:00:00Z"}"#;
    assert_eq!(
        String::from_utf8_lossy(&body.0),
        format!(r#"{{"spec":{{"template":{{"metadata":{{"annotations":{restarted}}}}}}}}}"#)
    );
}

#[tokio::test(start_paused = true)]
async fn restart_without_name_restarts_all_of_the_kind() {
    let web = web(2, [3, 3, 3, 3]);
    let mut api = web.clone();
    api["metadata"]["name"] = "api".into();
    let list = |all: &[Value]| Ok(vec![objects(all), Response::End]);
    let done = || changed(ChangeKind::Configured, &web);
    let responses = vec![list(&[api.clone(), web.clone()]), get_response(&api), done(), get_response(&web), done()];
    assert_eq!(
        run_command("quorate rollout restart deploy", "", responses).await,
        "$ quorate rollout restart deploy\ndeployment.apps/api restarted\ndeployment.apps/web restarted\n"
    );
    assert_eq!(
        run_command("quorate rollout restart deploy -l app=none", "", vec![list(&[])]).await,
        "$ quorate rollout restart deploy -l app=none\n[stderr] No resources found in default namespace.\n"
    );
}

#[tokio::test(start_paused = true)]
async fn stateful_sets_support_status_and_undo_but_not_pause() {
    let now = || get_response(&db([3, 3, 0]));
    let history =
        || Ok(vec![objects(&[controller_revision(2, Some("version 2")), controller_revision(1, None)]), Response::End]);
    let done = || changed(ChangeKind::Configured, &db([3, 3, 0]));
    let steps = [db([2, 1, 0]), db([3, 1, 0]), db([3, 3, 0])];
    let mut by_hand = db([3, 1, 0]);
    by_hand["spec"]["updateStrategy"] = json!({"type": "OnDelete"});
    insta::assert_snapshot!(
        [
            run_command(
                "quorate rollout status sts/db",
                "",
                vec![get_response(&db([2, 0, 0])), watch_responses(&steps)]
            )
            .await,
            run_command("quorate rollout status sts/db", "", vec![get_response(&db([3, 1, 2]))]).await,
            run_command("quorate rollout status sts/db", "", vec![get_response(&by_hand)]).await,
            run_command("quorate rollout history sts/db", "", vec![now(), history()]).await,
            run_command("quorate rollout history sts/db --revision 1", "", vec![now(), history()]).await,
            run_command("quorate rollout undo sts/db", "", vec![now(), history(), done()]).await,
            run_command("quorate rollout undo sts/db --to-revision 2", "", vec![now(), history()]).await,
            run_command("quorate rollout undo sts/db --to-revision 3", "", vec![now(), history()]).await,
            run_command("quorate rollout restart sts/db", "", vec![now(), done()]).await,
            run_command("quorate rollout pause sts/db ds/logs", "", vec![]).await,
            run_command("quorate rollout resume sts/db", "", vec![]).await,
        ]
        .join("\n")
    );
}
