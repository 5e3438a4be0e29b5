//! Tests for the commands that set up, verify, restore and delete backups.

use std::sync::Arc;

use quorate_client::testing::{MockTransport, objects};
use quorate_proto::{
    error::Reason,
    rpc::{
        Request, Response,
        volume::{Intent, Schedule, VolumeRequest},
    },
};
use quorate_storage::{volume_backup::restores::RESTORES, volume_operation::HOLD};
use serde_json::{Value, json};

use super::{ScriptedResponse, answer, refusal};
use crate::tests::{run_command, run_with_transport};

/// The time of the session's clock.
const NOW: i64 = 1_798_804_800;
const HOUR: i64 = 3600;

fn listed(values: &[Value]) -> ScriptedResponse {
    Ok(vec![objects(values), Response::End])
}

fn nodes() -> ScriptedResponse {
    listed(&[json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}})])
}

fn claim(name: &str, volume: &str, annotations: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": {"volumeName": volume},
        "metadata": {"name": name, "namespace": "default", "annotations": annotations}})
}

/// Returns the list of the claim `data`, whose volume is `pvc-new`.
fn data_claim() -> ScriptedResponse {
    listed(&[claim("data", "pvc-new", &json!({}))])
}

fn no_standbys() -> ScriptedResponse {
    answer(&json!([]))
}

/// Returns a backup whose ID repeats a digit.
fn backup(digit: &str, claim: &str, volume: &str, hours_old: i64) -> Value {
    json!({"id": digit.repeat(64), "time": NOW - hours_old * HOUR, "cluster": "own", "sequence": 100 - hours_old,
        "bytes": 2048, "volumes": [{"claim": claim, "directory": volume, "requestedBytes": 1}]})
}

fn operation(action: &str, phase: &str, claims: &[&str]) -> Value {
    let namespace = (action != "SiteBackup").then_some("default");
    json!({"id": "op1", "action": action, "namespace": namespace, "claims": claims, "phase": phase,
        "snapshot": "a".repeat(64), "created": 0, "phaseStarted": 0})
}

fn with(mut value: Value, key: &str, field: Value) -> Value {
    value[key] = field;
    value
}

fn summary(claim: &str) -> Value {
    json!({"namespace": "default", "claim": claim, "phase": "Bound", "class": "local", "volume": "pvc-new",
        "node": "n1", "requestedBytes": 1024, "copies": 1, "lastBackup": NOW, "schedule": {"everySeconds": 60, "keep": 1}})
}

fn host_path(workload: &str) -> Value {
    json!({"namespace": "default", "object": format!("deployment/{workload}"), "reason": "it writes to /srv"})
}

fn target(schedule: &Value) -> ScriptedResponse {
    answer(&json!({"location": "/mnt/backups", "schedule": schedule}))
}

fn volume_requests(transport: &Arc<MockTransport>) -> Vec<VolumeRequest> {
    let mut requests = Vec::new();
    for request in transport.requests() {
        if let Request::Volume(request) = request {
            requests.push(request);
        }
    }
    requests
}

/// Returns the operations that were requested, each with its claims.
fn started(transport: &Arc<MockTransport>) -> Vec<(String, Intent)> {
    let mut intents = Vec::new();
    for request in volume_requests(transport) {
        if let VolumeRequest::Start { claims, intent, .. } = request {
            intents.push((claims.join(","), intent));
        }
    }
    intents
}

/// Returns the schedule that the second volume request has set.
fn sent_schedule(transport: &Arc<MockTransport>) -> Schedule {
    let VolumeRequest::SetFullSchedule { schedule, .. } = volume_requests(transport)[1] else {
        panic!("unexpected requests")
    };
    schedule
}

fn restore_of(claims: &str, digit: &str) -> (String, Intent) {
    (claims.to_owned(), Intent::Restore { snapshot: Some(digit.repeat(64)), from: None, force: false })
}

#[tokio::test(start_paused = true)]
async fn restore_uses_the_backup_that_its_prompt_named() {
    for (input, is_started) in [("", false), ("n\n", false), ("y\r\n", true)] {
        let transport = MockTransport::new([
            no_standbys(),
            answer(&json!([backup("b", "data", "pvc-new", 9), backup("a", "data", "pvc-new", 3)])),
            data_claim(),
            answer(&operation("Restore", "Succeeded", &["data"])),
        ]);
        let printed = run_with_transport(&transport, "quorate restore claim data", input).await;
        let prompt = "backup aaaaaaaa (2.00 KiB, 3h old, of this volume)? The replaced data is kept for 7 days";
        assert!(printed.contains(prompt), "{printed}");
        assert_eq!(started(&transport), Vec::from_iter(is_started.then(|| restore_of("data", "a"))));
        assert_eq!(printed.contains("`quorate restore claim data --undo=op1 -n default`"), is_started, "{printed}");
    }
}

#[tokio::test(start_paused = true)]
async fn restore_between_origins_shows_the_newest_of_each_and_fails_despite_yes() {
    let mut backups: Vec<Value> =
        [("1", 9), ("2", 8), ("3", 7), ("4", 6)].map(|(digit, age)| backup(digit, "data", "pvc-old", age)).into();
    backups.push(backup("5", "data", "pvc-new", 5));
    backups.push(with(backup("6", "data", "pvc-far", 4), "isForeign", json!(true)));
    let responses = vec![no_standbys(), answer(&json!(backups)), data_claim()];
    let printed = run_command("quorate volume restore data --yes", "", responses).await;
    for shown in ["22222222", "earlier volume old", "this volume", "volume far in cluster own", "`--snapshot ID`"] {
        assert!(printed.contains(shown), "{shown}: {printed}");
    }
    assert!(!printed.contains("11111111") && printed.ends_with("[exit code 1]\n"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn backup_of_release_0_3_is_restored_without_a_known_size() {
    let volumes = json!([{"claim": "data", "directory": "pvc-new", "requestedBytes": 1}]);
    let old = json!([{"id": "a".repeat(64), "time": NOW, "isScheduled": false, "volumes": volumes}]);
    let responses =
        vec![no_standbys(), answer(&old), data_claim(), answer(&operation("Restore", "Succeeded", &["data"]))];
    let printed = run_command("quorate volume restore data --yes", "", responses).await;
    assert!(printed.contains("(unknown size, 0s old, of this volume)"), "{printed}");
    assert!(printed.contains("restored from snapshot"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn undo_defaults_to_the_last_restore_of_a_backup() {
    let past = json!([
        {"operation": "empty", "time": 0, "snapshot": "a"},
        {"operation": "restore", "time": NOW - HOUR, "snapshot": "a", "replacedOn": "n1"},
        {"operation": "undo", "time": NOW, "replacedOn": "n1"},
    ]);
    let stored = claim("data", "pvc-new", &json!({RESTORES: past.to_string()}));
    let cases =
        [("--undo", Some("restore")), ("--undo=undo", Some("undo")), ("--undo=empty", None), ("--undo=x", None)];
    for (flag, expected) in cases {
        let transport = MockTransport::new([
            Ok(vec![objects(std::slice::from_ref(&stored))]),
            answer(&with(operation("Restore", "Succeeded", &["data"]), "undoes", json!(expected))),
        ]);
        let printed = run_with_transport(&transport, &format!("quorate volume restore {flag} data"), "y\n").await;
        let undo = expected.map(|id| ("data".to_owned(), Intent::Undo { operation: id.to_owned(), force: false }));
        assert_eq!(started(&transport), Vec::from_iter(undo), "{printed}");
        assert_eq!(printed.contains("pvc/data reverted to the data from before"), expected.is_some(), "{printed}");
        assert_eq!(printed.contains("oldest first: restore, undo"), expected.is_none(), "{printed}");
    }
}

#[tokio::test(start_paused = true)]
async fn verification_tests_each_saved_claim_and_fails_on_damage() {
    let transport = MockTransport::new([
        answer(&json!({"items": [summary("data"), with(summary("fresh"), "lastBackup", Value::Null)]})),
        answer(&with(operation("Verify", "Failed", &[]), "error", json!("a pack is corrupt"))),
        answer(&operation("TestRestore", "Succeeded", &["data"])),
    ]);
    let printed = run_with_transport(&transport, "quorate volume verify --restore", "").await;
    assert_eq!(started(&transport), [("data".to_owned(), Intent::TestRestore { snapshot: None })]);
    for shown in ["pvc/data passed a test restore", "verify the backups of namespace default", "backup target reset"] {
        assert!(printed.contains(shown), "{shown}: {printed}");
    }
    assert!(printed.ends_with("[exit code 1]\n"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn list_shows_verification_and_limits_its_warnings() {
    let partial = with(with(summary("part"), "lastVerified", json!(NOW - 3 * HOUR)), "isPartlyVerified", json!(true));
    let damaged = with(summary("bad"), "verificationError", json!("a pack is corrupt"));
    let items = [partial, damaged, with(summary("fresh"), "lastBackup", Value::Null)];
    let mut unprotected = vec![json!({"namespace": "default", "object": "pvc/fresh", "reason": "it has no backup"})];
    unprotected.extend((0..23).map(|number| host_path(&format!("web{number}"))));
    let responses = vec![answer(&json!({"items": items, "unprotected": unprotected})), listed(&[])];
    let printed = run_command("quorate volume list", "", responses).await;
    for shown in ["3h ago (in part)", "  failed  ", "a pack is corrupt", "deployment/web19 ", "3 more"] {
        assert!(printed.contains(shown), "{shown}: {printed}");
    }
    assert!(!printed.contains("pvc/fresh") && !printed.contains("web20"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn schedule_changes_only_in_the_settings_that_the_flags_name() {
    let stored = json!({"everySeconds": 86_400, "keep": 7, "keepWeekly": 4});
    let current = Schedule { keep_weekly: 4, ..Schedule::new(86_400, 7) };
    for (flags, expected) in [
        ("--keep 3", Schedule { keep: 3, ..current }),
        ("--keep-weekly 4", current),
        ("--verify-share 0", Schedule { verify_bytes: 0, ..current }),
    ] {
        let transport = MockTransport::new([target(&stored), target(&stored)]);
        let printed = run_with_transport(&transport, &format!("quorate volume schedule --cluster {flags}"), "").await;
        assert_eq!(sent_schedule(&transport), expected, "{flags}");
        assert!(printed.contains("every 24h, keep 7, 4 weekly\n"), "{printed}");
    }
}

#[tokio::test(start_paused = true)]
async fn setup_starts_a_schedule_and_keeps_an_existing_one() {
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(password.path(), "a-long-test-password\n").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let (password, recovery) = (password.path().display(), directory.path().join("recovery.json"));
    let line =
        format!("quorate backup setup /mnt/backups --password-file {password} --recovery-file {}", recovery.display());
    let basic = json!({"everySeconds": 86_400, "keep": 7});
    let list = json!({"items": [summary("data")], "unprotected": [host_path("web")]});

    let transport = MockTransport::new([target(&Value::Null), target(&basic), answer(&list), nodes()]);
    let printed = run_with_transport(&transport, &line, "").await;
    assert_eq!(sent_schedule(&transport), Schedule { keep_weekly: 4, keep_monthly: 6, ..Schedule::new(86_400, 7) });
    assert!(!printed.contains("exit code"), "{printed}");

    let transport = MockTransport::new([target(&basic), target(&basic), answer(&list), nodes()]);
    let printed = run_with_transport(&transport, &line, "").await;
    assert_eq!(sent_schedule(&transport), Schedule::new(86_400, 7));
    assert!(printed.contains("and are verified.") && printed.contains("cannot include deployment/web"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn last_backup_of_a_volume_is_deleted_only_by_force() {
    let backups = json!([backup("a", "data", "pvc-old", 9), backup("b", "data", "pvc-new", 3)]);
    let printed = run_command("quorate backup delete aa --yes", "", vec![answer(&backups)]).await;
    assert!(printed.contains("add --force") && printed.ends_with("[exit code 1]\n"), "{printed}");

    let responses = vec![answer(&backups), data_claim(), answer(&operation("DeleteBackup", "Succeeded", &[]))];
    let printed = run_command("quorate backup delete aa --force", "y\n", responses).await;
    assert!(printed.contains("Delete backup aaaaaaaa (2.00 KiB, 9h old, of earlier volume old)"), "{printed}");
    assert!(printed.contains("backup aaaaaaaa of namespace default deleted\n"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn site_backup_does_not_wait_for_volumes_and_claims_only_what_is_true() {
    for (unprotected, flaw, is_backed_up) in [
        (json!([]), None, true),
        (json!([host_path("web")]), None, false),
        (json!([]), Some("it may not restore"), false),
    ] {
        let transport = MockTransport::new([
            target(&Value::Null),
            answer(&json!({"items": [summary("data")]})),
            answer(&operation("Backup", "Copying", &["data"])),
            answer(&operation("SiteBackup", "Succeeded", &[])),
            answer(&json!([with(operation("Backup", "Succeeded", &["data"]), "error", json!(flaw))])),
            answer(&json!({"items": [], "unprotected": unprotected})),
        ]);
        let printed = run_with_transport(&transport, "quorate site backup", "").await;
        assert!(matches!(volume_requests(&transport)[3], VolumeRequest::BackUpSite { .. }), "{printed}");
        assert_eq!(printed.contains("The site is backed up"), is_backed_up, "{printed}");
        assert_eq!(printed.contains("[exit code 1]"), flaw.is_some(), "{printed}");
    }
}

#[tokio::test(start_paused = true)]
async fn namespace_restore_fills_only_the_claims_without_data() {
    let volumes = json!({"gone": "pvc-g", "held": "pvc-h", "kept": "pvc-k", "running": "pvc-r", "unsaved": "pvc-u"});
    let restored = json!({"snapshot": "f".repeat(64), "time": NOW - 5 * HOUR, "cluster": "own", "created": ["secret/db"],
        "claims": volumes});
    let backups = [
        backup("1", "gone", "pvc-g", 9),
        backup("2", "held", "pvc-h", 8),
        backup("3", "kept", "pvc-k", 7),
        backup("4", "gone", "pvc-g", 4),
        backup("5", "gone", "pvc-empty", 3),
    ];
    let stored = [claim("held", "", &json!({HOLD: "Unrestored"})), claim("kept", "pvc-k", &json!({}))];
    // Only a named site backup decides between two volumes of one claim.
    for (flags, of_gone, count) in [("--yes", "4", 4), ("--yes --snapshot ff", "1", 5)] {
        let mut responses = vec![
            answer(&restored),
            answer(&json!(backups[..count])),
            answer(&json!([operation("Restore", "Copying", &["running"])])),
            listed(&stored),
            no_standbys(),
            answer(&restored),
            listed(&stored),
        ];
        responses.extend(vec![answer(&operation("Restore", "Succeeded", &["new"])); 2]);
        responses.push(answer(&json!([operation("Restore", "Succeeded", &["running"])])));
        let transport = MockTransport::new(responses);
        let printed = run_with_transport(&transport, &format!("quorate restore namespace default {flags}"), "").await;
        let mut restores = started(&transport);
        restores.sort_by(|first, second| first.0.cmp(&second.0));
        assert_eq!(restores, [restore_of("gone", of_gone), restore_of("held", "2")], "{printed}");
        assert_eq!(printed.contains("pvc/gone also has backups of another origin"), count == 5, "{printed}");
        for shown in [
            "`quorate restore claim kept --snapshot 33333333 -n default` replaces it",
            "pvc/running restored",
            "error: cannot restore pvc/unsaved",
            "[exit code 1]",
        ] {
            assert!(printed.contains(shown), "{shown}: {printed}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn generated_password_outlasts_a_failure_and_a_repetition() {
    let directory = tempfile::tempdir().unwrap();
    let recovery = directory.path().join("recovery.json");
    let line = format!("quorate backup setup /mnt/backups --recovery-file {}", recovery.display());
    let sent_password = async |responses: Vec<_>| {
        let transport = MockTransport::new(responses);
        run_with_transport(&transport, &line, "").await;
        let VolumeRequest::SetTarget { target: Some(settings), .. } = &volume_requests(&transport)[1] else { panic!() };
        serde_json::from_slice::<Value>(&settings.credentials.0.0).unwrap()["password"].as_str().unwrap().to_owned()
    };
    let schedule = json!({"everySeconds": 86_400, "keep": 7});
    let success = |current| vec![current, target(&schedule), target(&schedule), answer(&json!({"items": []})), nodes()];

    let generated = sent_password(vec![answer(&Value::Null), refusal(Reason::Invalid)]).await;
    assert!(generated.len() == 32 && !recovery.exists());
    assert_eq!(sent_password(success(answer(&Value::Null))).await, generated);
    assert_eq!(sent_password(success(target(&schedule))).await, "");
    assert!(std::fs::read_to_string(&recovery).unwrap().contains(&generated));
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
}
