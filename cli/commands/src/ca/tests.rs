//! Tests of `quorate ca` against scripted responses.

use quorate_client::testing::{
    MockTransport,
    fake_signer::{FakeSigner, day},
};
use quorate_proto::{
    rpc::{Request, Response, cluster_status::WorkerCounts},
    testing::FakeClock,
};

use super::*;
use crate::{
    status::tests::{health_response, no_prediction, no_problems, overview},
    tests::{run_command, run_with_transport},
};

fn keys(name: &str, encryption: EncryptionState, renewed: Option<usize>) -> KeyStatus {
    let rotation = renewed.map(|renewed| RotationProgress { nodes: 3, renewed, waits: vec!["n3".to_owned()] });
    KeyStatus { authority: format!("ca-{name}"), data_key: Some(format!("key-{name}")), encryption, rotation }
}

fn reported(name: &str, encryption: EncryptionState, renewed: Option<usize>) -> Result<Vec<Response>, ApiError> {
    health_response(&ClusterHealth { keys: Some(keys(name, encryption, renewed)), ..overview() })
}

fn settled(name: &str) -> Result<Vec<Response>, ApiError> {
    reported(name, EncryptionState::Encrypted, None)
}

#[tokio::test(start_paused = true)]
async fn rotation_outlasts_stale_status_and_connection_errors() {
    let transport = MockTransport::new([
        settled("old"),
        Ok(vec![Response::Done]),
        settled("old"),
        reported("new", EncryptionState::Migrating, Some(2)),
        Err(ApiError::new(Reason::Unauthorized, "failed to connect", "a different cluster")),
        reported("new", EncryptionState::Migrating, None),
        settled("new"),
    ]);
    let printed = run_with_transport(&transport, "quorate ca rotate", "").await;
    for part in ["2 of 3 nodes", "Secrets are being encrypted", "The new CA is ca-new", "\n  Join tokens"] {
        assert!(printed.contains(part), "{printed}");
    }
    assert_eq!(transport.requests()[1], Request::Cluster(ClusterRequest::RotateAuthority { grace_seconds: 90 }));
}

#[tokio::test(start_paused = true)]
async fn repeated_rotation_waits_for_the_running_one() {
    let running = || reported("new", EncryptionState::Encrypted, Some(2));
    let printed = run_command("quorate ca rotate", "", vec![running(), running(), settled("new")]).await;
    assert!(printed.contains("already in progress") && printed.contains("The new CA is ca-new"), "{printed}");
    let printed = run_command("quorate ca rotate --timeout 400ms", "", vec![running(); 3]).await;
    assert!(printed.contains("timed out waiting for the rotation"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn data_key_rotation_waits_for_a_different_key() {
    let responses = vec![settled("old"), Ok(vec![Response::Done]), settled("old"), settled("new")];
    let printed = run_command("quorate ca rotate --data-key-only", "", responses).await;
    assert!(printed.contains("encrypted with key key-new") && !printed.contains("invalid"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn missing_key_status_hints_at_a_member() {
    for line in ["quorate ca rotate", "quorate ca status"] {
        let printed = run_command(line, "", vec![health_response(&overview())]).await;
        assert!(printed.contains("send the command to a member"), "{printed}");
    }
}

#[tokio::test(start_paused = true)]
async fn status_shows_workers_keys_advice_and_witnesses() {
    let mut health = ClusterHealth {
        workers: Some(WorkerCounts { total: 12, ready: 11 }),
        keys: Some(keys("new", EncryptionState::Migrating, Some(2))),
        advice: vec!["add a witness".to_owned()],
        ..overview()
    };
    health.members[2].witness = true;
    let printed =
        run_command("quorate status", "", vec![health_response(&health), no_problems(), no_prediction()]).await;
    for part in
        ["Workers:    12 (11 ready)", "Secrets:    being", "Rotation:   2 of 3", "Advice:     add", "voter,witness"]
    {
        assert!(printed.contains(part), "{printed}");
    }
    assert!(
        !run_command("quorate status", "", vec![settled("new"), no_problems(), no_prediction()])
            .await
            .contains("Secrets:")
    );
}

#[tokio::test(start_paused = true)]
async fn certificate_from_the_previous_ca_is_not_accepted() {
    let clock = FakeClock::default();
    clock.set_wall(day(300));
    let client = FakeSigner::new(true).client();
    assert_eq!(certify(&client, &clock, &|_| true).await.unwrap().name, "ada");
    assert_eq!(certify(&client, &clock, &|_| false).await.unwrap_err().reason, Reason::Timeout);
}
