//! What `quorate drain`, `label`, `annotate` and `taint` print, and which pods a drain takes.

use quorate_proto::{
    error::{Reason, Refusal},
    rpc::{Answer, ChangeKind, Request},
};
use serde_json::{Value, json};

use crate::{
    client::tests::Recorded,
    commands::tests::{asked, changed, typed},
    session::tests::objects,
};

type Answers = Result<Vec<Answer>, Refusal>;

fn node() -> Answers {
    let taints = json!([{"key": "disk", "effect": "NoSchedule", "value": "slow"}]);
    changed(
        ChangeKind::Configured,
        &json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "spec": {"taints": taints}}),
    )
}

fn pod(name: &str, owner: Option<&str>) -> Value {
    let owner = owner.map(|kind| json!([{"kind": kind, "name": "x", "uid": "x", "controller": true}]));
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop", "uid": name, "ownerReferences": owner}})
}

fn ending(name: &str) -> Value {
    let mut pod = pod(name, Some("ReplicaSet"));
    pod["metadata"]["deletionTimestamp"] = "2027-01-01T12:00:30Z".into();
    pod
}

fn list(pods: &[Value]) -> Answers {
    Ok(vec![objects(pods), Answer::End])
}

fn gone(name: &str) -> Answers {
    changed(ChangeKind::Deleted, &ending(name))
}

fn forbidden() -> Answers {
    let because = "the disruption budget `web` needs 2 healthy pods and has 2 currently";
    Ok(vec![Answer::Refused(Refusal::new(Reason::TooManyRequests, "pod/b was not evicted", because))])
}

#[tokio::test(start_paused = true)]
async fn drain_evicts_what_budgets_allow_until_all_pods_are_gone() {
    let both = || list(&[pod("a", Some("ReplicaSet")), pod("b", Some("ReplicaSet"))]);
    let one = || list(&[ending("a"), pod("b", Some("ReplicaSet"))]);
    let mut local = pod("cache", None);
    local["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
    let all = || list(&[pod("logs", Some("DaemonSet")), local.clone()]);
    let waits = || vec![node(), both(), gone("a"), forbidden()];
    insta::assert_snapshot!(
        [
            typed(
                "quorate drain n1",
                "",
                [
                    waits(),
                    vec![
                        one(),
                        forbidden(),
                        list(&[pod("b", Some("ReplicaSet"))]),
                        gone("b"),
                        list(&[ending("b")]),
                        list(&[])
                    ]
                ]
                .concat()
            )
            .await,
            typed("quorate drain n1 --timeout 1s", "", [waits(), vec![one(), forbidden()]].concat()).await,
            typed("quorate drain n1 --dry-run", "", waits()).await,
            typed("quorate drain n1", "", vec![node(), all()]).await,
            typed(
                "quorate drain n1 --ignore-daemonsets --delete-emptydir-data --force",
                "",
                vec![node(), all(), gone("cache"), list(&[pod("logs", Some("DaemonSet"))])]
            )
            .await,
            typed("quorate drain n9", "", vec![Ok(vec![Answer::Refused(crate::session::tests::not_found("node/n9"))])])
                .await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn pods_are_deleted_whatever_budgets_say_and_not_waited_for_if_that_is_asked_for() {
    let left = || list(&[pod("b", Some("ReplicaSet"))]);
    let recorded = Recorded::new([node(), left(), gone("b"), list(&[])]);
    let printed = asked(&recorded, "quorate drain n1 --disable-eviction --grace-period=0", "").await;
    assert!(printed.contains("node/n1 drained"), "{printed}");
    let [_, _, Request::Delete { grace_seconds: Some(1), .. }, _] = &recorded.requests()[..] else {
        panic!("something else was asked")
    };

    let mut lost = ending("a");
    lost["metadata"]["deletionTimestamp"] = "2027-01-01T11:59:00Z".into();
    let line = "quorate drain n1 --skip-wait-for-delete-timeout=30";
    let printed = typed(line, "", vec![node(), list(&[lost])]).await;
    assert!(printed.contains("node/n1 drained"), "{printed}");
    assert!(printed.contains("warning: pod shop/a should have ended, and is not waited for"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn each_of_several_nodes_has_all_the_time_that_was_given() {
    let left = || list(&[pod("b", Some("ReplicaSet"))]);
    let first = vec![left(), forbidden(), left(), forbidden()];
    let second = vec![left(), gone("b"), list(&[])];
    let answers = [vec![node(), node()], first, second].concat();
    let printed = typed("quorate drain n1 n2 --timeout 1s", "", answers).await;
    assert!(printed.contains("node/n2 drained") && printed.contains("error: node/n1 was not drained"), "{printed}");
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
            typed("quorate label node n1 zone=a old-", "", vec![shown(&json!({})), node()]).await,
            typed("quorate label node n1 zone=a", "", vec![shown(&json!({"zone": "b"}))]).await,
            typed("quorate label node n1 zone=a --overwrite", "", vec![node()]).await,
            typed("quorate annotate node/n1 note=b", "", vec![shown(&json!({})), node()]).await,
            typed("quorate label node n1", "", vec![]).await,
            typed("quorate label nodes zone=a", "", vec![]).await,
            typed("quorate taint node n1 gpu=yes:NoSchedule", "", vec![shown(&json!({})), node()]).await,
            typed("quorate taint node n1 gpu=yes", "", vec![]).await,
            typed("quorate taint pod p gpu=yes:NoSchedule", "", vec![]).await,
            typed("quorate taint node n1 gpu-", "", vec![shown(&json!({}))]).await,
        ]
        .join("\n")
    );
    let all = typed("quorate label nodes --all zone=a --overwrite", "", vec![shown(&json!({})), node()]).await;
    assert!(all.ends_with("\nnode/n1 labeled\n"), "{all}");
    let recorded = Recorded::new(vec![node()]);
    asked(&recorded, "quorate label node n1 zone=a old- --overwrite", "").await;
    let [Request::Patch { patch, .. }] = &recorded.requests()[..] else { panic!("something else was asked") };
    assert_eq!(String::from_utf8_lossy(&patch.0), r#"{"metadata":{"labels":{"old":null,"zone":"a"}}}"#);
}
