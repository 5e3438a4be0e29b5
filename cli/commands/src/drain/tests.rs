//! Tests for the output of `quorate drain`, `label`, `annotate` and `taint`, and for the drain
//! filter.

use quorate_client::testing::{MockTransport, changed, objects};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        ChangeKind, Response,
        write::{DeleteOptions, Patch, PatchType, WriteOperation},
    },
};
use serde_json::{Value, json};

use crate::tests::{no_bind_mounts, run_command, run_with_transport};

type ScriptedResponse = Result<Vec<Response>, ApiError>;

fn node() -> ScriptedResponse {
    let taints = json!([{"key": "disk", "effect": "NoSchedule", "value": "slow"}]);
    changed(
        ChangeKind::Configured,
        &json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "spec": {"taints": taints}}),
    )
}

/// Returns the responses to the cordon and to the search for bind mounts, followed by `rest`.
fn cordoned(rest: Vec<ScriptedResponse>) -> Vec<ScriptedResponse> {
    [vec![node()], no_bind_mounts(), rest].concat()
}

fn pod(name: &str, owner: Option<&str>) -> Value {
    let owner = owner.map(|kind| json!([{"kind": kind, "name": "x", "uid": "x", "controller": true}]));
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop", "uid": name, "ownerReferences": owner}})
}

fn terminating_pod(name: &str) -> Value {
    let mut pod = pod(name, Some("ReplicaSet"));
    pod["metadata"]["deletionTimestamp"] = "2027-01-01T12:00:30Z".into();
    pod
}

fn list(pods: &[Value]) -> ScriptedResponse {
    Ok(vec![objects(pods), Response::End])
}

fn deleted(name: &str) -> ScriptedResponse {
    changed(ChangeKind::Deleted, &terminating_pod(name))
}

fn blocked_by_budget() -> ScriptedResponse {
    let because = "the disruption budget `web` needs 2 healthy pods and has 2 currently";
    Ok(vec![Response::Error(ApiError::new(Reason::TooManyRequests, "pod/b was not evicted", because))])
}

#[tokio::test(start_paused = true)]
async fn drain_respects_budgets_until_all_pods_are_evicted() {
    let both = || list(&[pod("a", Some("ReplicaSet")), pod("b", Some("ReplicaSet"))]);
    let one = || list(&[terminating_pod("a"), pod("b", Some("ReplicaSet"))]);
    let mut local = pod("cache", None);
    local["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
    let all = || list(&[pod("logs", Some("DaemonSet")), local.clone()]);
    let waits = || cordoned(vec![both(), deleted("a"), blocked_by_budget()]);
    insta::assert_snapshot!(
        [
            run_command(
                "quorate drain n1",
                "",
                [
                    waits(),
                    vec![
                        one(),
                        blocked_by_budget(),
                        list(&[pod("b", Some("ReplicaSet"))]),
                        deleted("b"),
                        list(&[terminating_pod("b")]),
                        list(&[])
                    ]
                ]
                .concat()
            )
            .await,
            run_command("quorate drain n1 --timeout 1s", "", [waits(), vec![one(), blocked_by_budget()]].concat())
                .await,
            run_command("quorate drain n1 --dry-run", "", waits()).await,
            run_command("quorate drain n1", "", cordoned(vec![all()])).await,
            run_command(
                "quorate drain n1 --ignore-daemonsets --delete-emptydir-data --force",
                "",
                cordoned(vec![all(), deleted("cache"), list(&[pod("logs", Some("DaemonSet"))])])
            )
            .await,
            run_command(
                "quorate drain n9",
                "",
                vec![Ok(vec![Response::Error(quorate_client::testing::not_found("node/n9"))])]
            )
            .await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn disable_eviction_deletes_and_overdue_pods_are_skipped() {
    let left = || list(&[pod("b", Some("ReplicaSet"))]);
    let transport = MockTransport::new(cordoned(vec![left(), deleted("b"), list(&[])]));
    let printed = run_with_transport(&transport, "quorate drain n1 --disable-eviction --grace-period=0", "").await;
    assert!(printed.contains("node/n1 drained"), "{printed}");
    let [.., WriteOperation::Delete(_, DeleteOptions { grace_seconds: Some(1), .. })] = &transport.writes()[..] else {
        panic!("unexpected requests")
    };

    let mut lost = terminating_pod("a");
    lost["metadata"]["deletionTimestamp"] = "2027-01-01T11:59:00Z".into();
    let line = "quorate drain n1 --skip-wait-for-delete-timeout=30";
    let printed = run_command(line, "", cordoned(vec![list(&[lost])])).await;
    assert!(printed.contains("node/n1 drained"), "{printed}");
    assert!(printed.contains("warning: not waiting for pod shop/a: its grace period has expired"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn timeout_applies_per_node() {
    let left = || list(&[pod("b", Some("ReplicaSet"))]);
    let first = vec![left(), blocked_by_budget(), left(), blocked_by_budget()];
    let second = vec![left(), deleted("b"), list(&[])];
    let responses = [vec![node(), node()], no_bind_mounts(), first, no_bind_mounts(), second].concat();
    let printed = run_command("quorate drain n1 n2 --timeout 1s", "", responses).await;
    assert!(printed.contains("node/n2 drained") && printed.contains("error: failed to drain node/n1"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn labels_annotations_and_taints_are_set_and_removed() {
    let shown = |labels: &Value| {
        list(&[
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "labels": labels, "resourceVersion": "7"}}),
        ])
    };
    insta::assert_snapshot!(
        [
            run_command("quorate label node n1 zone=a old-", "", vec![shown(&json!({})), node()]).await,
            run_command("quorate label node n1 zone=a", "", vec![shown(&json!({"zone": "b"}))]).await,
            run_command("quorate label node n1 zone=a --overwrite", "", vec![node()]).await,
            run_command("quorate annotate node/n1 note=b", "", vec![shown(&json!({})), node()]).await,
            run_command("quorate label node n1", "", vec![]).await,
            run_command("quorate label nodes zone=a", "", vec![]).await,
            run_command("quorate taint node n1 gpu=yes:NoSchedule", "", vec![shown(&json!({})), node()]).await,
            run_command("quorate taint node n1 gpu=yes", "", vec![]).await,
            run_command("quorate taint pod p gpu=yes:NoSchedule", "", vec![]).await,
            run_command("quorate taint node n1 gpu-", "", vec![shown(&json!({}))]).await,
        ]
        .join("\n")
    );
    let all = run_command("quorate label nodes --all zone=a --overwrite", "", vec![shown(&json!({})), node()]).await;
    assert!(all.ends_with("\nnode/n1 labeled\n"), "{all}");
    let transport = MockTransport::new(vec![node()]);
    run_with_transport(&transport, "quorate label node n1 zone=a old- --overwrite", "").await;
    let [WriteOperation::Patch(_, Patch { patch_type: PatchType::Merge, body, .. })] = &transport.writes()[..] else {
        panic!("unexpected requests")
    };
    assert_eq!(String::from_utf8_lossy(&body.0), r#"{"metadata":{"labels":{"old":null,"zone":"a"}}}"#);
}
