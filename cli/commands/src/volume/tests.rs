//! Tests for the output and the requests of `quorate volume`, and of `--move-volumes`.

mod backups;

use quorate_client::testing::{MockTransport, changed, objects};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Document,
    rpc::{ChangeKind, Response, write::WriteOperation},
};
use serde_json::{Value, json};

use crate::tests::{no_bind_mounts, run_command, run_with_transport};

type ScriptedResponse = Result<Vec<Response>, ApiError>;

fn answer(value: &Value) -> ScriptedResponse {
    Ok(vec![Response::Volume(Document(value.to_string().into()))])
}

fn refusal(reason: Reason) -> ScriptedResponse {
    Ok(vec![Response::Error(ApiError::new(reason, "refused", "the cause"))])
}

fn operation(action: &str, phase: &str) -> Value {
    json!({
        "id": "op1", "action": action, "namespace": "default", "claims": ["data", "logs"], "node": "n1",
        "targetNode": "n2", "phase": phase, "snapshot": "0123456789abcdef", "created": 0, "phaseStarted": 0,
        "error": (phase == "Aborting").then_some("the disk is full"),
    })
}

fn polled(action: &str, phase: &str) -> ScriptedResponse {
    answer(&json!([operation(action, phase)]))
}

fn claims_on(node: &str) -> ScriptedResponse {
    let items = ["data", "logs"].map(|claim| {
        json!({
            "namespace": "default", "claim": claim, "phase": "Bound", "class": "local", "volume": claim,
            "node": node, "requestedBytes": 1024, "copies": 1,
        })
    });
    answer(&json!({"items": items}))
}

fn empty_list() -> ScriptedResponse {
    Ok(vec![objects(&[]), Response::End])
}

fn node() -> ScriptedResponse {
    changed(ChangeKind::Configured, &json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}))
}

#[tokio::test(start_paused = true)]
async fn move_reports_each_phase_once_and_survives_a_lost_connection() {
    let responses = vec![
        answer(&operation("Move", "Pending")),
        polled("Move", "Copying"),
        Err(ApiError::new(Reason::Unavailable, "failed to connect", "no node answers")),
        polled("Move", "Copying"),
        polled("Move", "Succeeded"),
    ];
    assert_eq!(
        run_command("quorate volume move pvc/data n2", "", responses).await,
        "$ quorate volume move pvc/data n2\n\
         pvc/data, pvc/logs moved to node/n2\n\
         [stderr] pvc/data, pvc/logs: Pending\n\
         [stderr] pvc/data, pvc/logs: Copying\n"
    );
}

#[tokio::test(start_paused = true)]
async fn timeout_says_that_the_operation_continues() {
    let mut responses = vec![answer(&operation("Move", "Pending"))];
    responses.extend(vec![polled("Move", "Copying"); 100]);
    let printed = run_command("quorate volume move data n2 --timeout 1s", "", responses).await;
    assert!(printed.contains("the operation continues") && printed.ends_with("[exit code 3]\n"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn backup_of_all_takes_claims_that_share_a_pod_once() {
    let responses = vec![claims_on("n1"), answer(&operation("Backup", "Pending")), polled("Backup", "Succeeded")];
    let printed = run_command("quorate volume backup --all", "", responses).await;
    assert!(printed.contains("pvc/data, pvc/logs backed up as snapshot 01234567\n"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn node_leaves_only_after_its_volumes_have_moved() {
    for (end, has_left) in [("Succeeded", true), ("Aborting", false)] {
        let transport = MockTransport::new(no_bind_mounts().into_iter().chain([
            node(),
            empty_list(),
            answer(&json!([])),
            claims_on("n1"),
            empty_list(),
            answer(&operation("Move", "Pending")),
            polled("Move", end),
            empty_list(),
            answer(&json!([])),
            claims_on("n2"),
            node(),
        ]));
        let printed = run_with_transport(&transport, "quorate leave n1 --move-volumes --wait=false", "").await;
        assert_eq!(transport.writes().iter().any(|it| matches!(it, WriteOperation::Leave(_))), has_left, "{printed}");
        assert_eq!(printed.contains("the disk is full"), !has_left, "{printed}");
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_drain_follows_the_move_that_is_running() {
    let responses = vec![
        empty_list(),
        empty_list(),
        polled("Move", "Copying"),
        claims_on("n1"),
        empty_list(),
        polled("Move", "Succeeded"),
        empty_list(),
        polled("Move", "Succeeded"),
        claims_on("n2"),
        empty_list(),
    ];
    let responses = [vec![node()], no_bind_mounts(), responses].concat();
    let printed = run_command("quorate drain n1 --move-volumes", "", responses).await;
    assert!(printed.contains("pvc/data, pvc/logs moved to node/n2\nnode/n1 drained\n"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn migration_is_followed_to_its_end() {
    let responses = vec![answer(&operation("Migrate", "Copying")), polled("Migrate", "Succeeded")];
    let output = run_command("quorate volume migrate data", "", responses).await;
    assert!(output.contains("pvc/data, pvc/logs migrated to a replicated volume\n"), "{output}");
}

#[tokio::test(start_paused = true)]
async fn promotion_needs_force_and_states_its_loss() {
    for (flag, is_in_sync, expected) in [
        ("", false, "add --force to accept this loss"),
        ("", true, "`quorate volume move data n2 -n default`"),
        (" --force", false, "pvc/data is being promoted on node/n2"),
    ] {
        let responses = vec![answer(&json!({"loss": "writes may be lost", "isInSync": is_in_sync}))];
        let output = run_command(&format!("quorate volume promote data n2{flag}"), "", responses).await;
        assert!(output.contains(expected), "{output}");
        assert_eq!(output.contains("writes may be lost"), !is_in_sync, "{output}");
    }
}

#[tokio::test(start_paused = true)]
async fn list_shows_each_copy_and_its_wait() {
    let replicas = json!([
        {"node": "n1", "state": "Current", "isServing": true},
        {"node": "n2", "state": "Failed", "isServing": false, "waiting": "the disk is full"},
    ]);
    let item = json!({
        "namespace": "default", "claim": "data", "phase": "Bound", "class": "replicated", "volume": "v",
        "node": "n1", "requestedBytes": 1024, "copies": 1, "replicas": replicas,
    });
    let output = run_command("quorate volume list", "", vec![answer(&json!({"items": [item]})), empty_list()]).await;
    assert!(output.contains("1 (n1 current, n2 faulty)"), "{output}");
    assert!(output.contains("pvc/data: the copy on node n2 is faulty (the disk is full)"), "{output}");
}
