//! The problems of the local claim `data`: its backups, its operations and its usage.

use quorate_objects::kinds::{CLUSTERS, REPLICATEDVOLUMES, VOLUMEOPERATIONS};
use quorate_proto::{
    ids::ClusterId,
    rpc::volume::{Phase, Schedule},
};
use quorate_storage::{
    backup_target::{BackupTarget, location::Location},
    persistent_volume::NODE_UID,
    volume_backup::{EVERY, record_failure, record_success},
    volume_operation::{Action, HOLD, Operation, OperationVolume},
    volume_space::USED_BYTES,
};

use super::*;

const CLUSTER: ClusterId = ClusterId(7);

fn claim(annotations: &Value) -> Object {
    let spec = json!({"volumeName": "v", "resources": {"requests": {"storage": "1Mi"}}});
    object(
        "pvc",
        "data",
        &json!({"metadata": {"annotations": annotations}, "spec": spec, "status": {"phase": "Bound"}}),
    )
}

fn cluster(claim: &Object, used_bytes: u64) -> Snapshot {
    let annotations = json!({NODE_UID: "n1", USED_BYTES: used_bytes.to_string()});
    let fields = json!({"metadata": {"annotations": annotations}, "spec": {"claimRef": {"uid": claim.uid()}}});
    let settings = json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": "cluster"},
        "spec": {"clusterId": CLUSTER}});
    snapshot(&[claim.clone(), object("pv", "v", &fields), Object::from_value(settings).unwrap()])
}

fn target() -> BackupTarget {
    BackupTarget::new("a".to_owned(), Location::parse("/mnt/backups").unwrap(), NOW - 10 * DAY)
}

fn with_target(mut snapshot: Snapshot, target: &BackupTarget) -> Snapshot {
    snapshot.commit(&target.write(&snapshot, Txn::new()).unwrap()).unwrap();
    snapshot
}

fn with_operation(mut snapshot: Snapshot, action: Action, phase: Phase, age: i64) -> Snapshot {
    let mut operation = Operation::new(format!("a{age}"), CLUSTER, Some("shop".to_owned()), action, NOW - age);
    operation.phase = phase;
    operation.volumes.push(OperationVolume {
        claim: "data".to_owned(),
        claim_uid: claim(&json!({})).uid().to_owned(),
        volume: None,
        requested_bytes: 0,
        restore_from: None,
        slot: None,
        class: None,
    });
    snapshot.commit(&Txn::new().put(operation.key().unwrap(), operation.to_document())).unwrap();
    snapshot
}

fn reasons(snapshot: &Snapshot) -> Vec<String> {
    find(snapshot, time(0)).into_iter().map(|problem| problem.reason).collect()
}

#[test]
fn backup_is_overdue_after_half_an_interval() {
    for (age, is_overdue) in [(100, false), (890, false), (910, true)] {
        let mut claim = claim(&json!({EVERY: "10m"}));
        record_success(&mut claim, NOW - age);
        let expected = if is_overdue { vec!["BackupOverdue"] } else { vec![] };
        assert_eq!(reasons(&with_target(cluster(&claim, 0), &target())), expected, "{age}");
    }
}

#[test]
fn first_backup_of_an_old_claim_gets_the_grace_period() {
    let idle = with_target(cluster(&claim(&json!({EVERY: "10m"})), 0), &target());
    let backup = Action::Backup { is_scheduled: true };
    assert!(reasons(&with_operation(idle.clone(), backup.clone(), Phase::Copying, 10)).is_empty());
    assert_eq!(reasons(&with_operation(idle, backup, Phase::Pending, 400)), ["BackupOverdue"]);
}

#[test]
fn schedule_without_a_target_is_overdue() {
    assert_eq!(reasons(&cluster(&claim(&json!({EVERY: "24h"})), 0)), ["BackupOverdue"]);
    assert!(reasons(&cluster(&claim(&json!({})), 0)).is_empty());
}

#[test]
fn failed_backup_is_listed_until_one_succeeds() {
    let mut claim = claim(&json!({}));
    record_failure(&mut claim, NOW, "the target is full");
    let found = find(&with_target(cluster(&claim, 0), &target()), time(0));
    assert_eq!(found[0].cause, "its last backup has failed: the target is full");
    record_success(&mut claim, NOW);
    assert!(reasons(&with_target(cluster(&claim, 0), &target())).is_empty());
}

#[test]
fn site_has_its_own_problems() {
    let unscheduled = cluster(&claim(&json!({EVERY: "never"})), 0);
    let mut target = BackupTarget { schedule: Some(Schedule { every_seconds: 3600, keep: 3 }), ..target() };
    target.record_site_failure("the target is full", NOW);
    assert_eq!(reasons(&with_target(unscheduled.clone(), &target)), ["SiteBackupFailed", "SiteBackupOverdue"]);
    target.is_suspended = true;
    assert_eq!(reasons(&with_target(unscheduled, &target)), ["BackupsSuspended"]);
}

#[test]
fn move_is_listed_if_it_fails_or_stalls() {
    let action = Action::Move { target: None, force: false };
    let idle = cluster(&claim(&json!({})), 0);
    for (phase, age, expected) in [
        (Phase::Copying, 5000, vec![]),
        (Phase::Stopping, 30, vec![]),
        (Phase::Stopping, 700, vec!["VolumeOperationStuck"]),
        (Phase::Failed, 700, vec!["MoveFailed"]),
    ] {
        assert_eq!(reasons(&with_operation(idle.clone(), action.clone(), phase, age)), expected, "{phase:?}");
    }
    let failed = with_operation(idle, action.clone(), Phase::Failed, 700);
    assert!(reasons(&with_operation(failed, action, Phase::Succeeded, 100)).is_empty());
}

#[test]
fn hold_is_listed_only_without_an_operation() {
    let held = cluster(&claim(&json!({HOLD: "its restore has failed"})), 0);
    assert_eq!(reasons(&held), ["VolumeHeld"]);
    let restore = Action::Restore { force: false, minimum_nodes: 0 };
    assert!(reasons(&with_operation(held, restore, Phase::Copying, 10)).is_empty());
}

#[test]
fn volume_above_its_request_is_listed() {
    assert!(reasons(&cluster(&claim(&json!({})), 1 << 20)).is_empty());
    let found = find(&cluster(&claim(&json!({})), 3 << 20), time(0));
    assert_eq!(found[0].cause, "its volume uses about 3Mi, but it requests 1Mi");
}

#[test]
fn interrupted_import_is_listed() {
    let mut annotations = json!({FILL_SOURCE: quorate_objects::compose::VOLUME_IMPORT});
    assert_eq!(reasons(&cluster(&claim(&annotations), 0)), ["ImportInterrupted"]);
    annotations[quorate_objects::compose::POPULATED] = json!("true");
    assert!(reasons(&cluster(&claim(&annotations), 0)).is_empty());
}

#[test]
fn each_type_of_unreadable_record_is_a_problem() {
    for (kind, name, field, reason) in [
        (&CLUSTERS, "upgrade", "upgrade", "UpgradeUnreadable"),
        (&CLUSTERS, "backup-target", "backupTarget", "BackupTargetUnreadable"),
        (&VOLUMEOPERATIONS, "a1", "operation", "OperationUnreadable"),
        (&REPLICATEDVOLUMES, "5", "replication", "ReplicationUnreadable"),
    ] {
        let mut snapshot = cluster(&claim(&json!({})), 0);
        let record = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": name},
            "spec": {field: {"cluster": CLUSTER}}});
        let document = Object::from_value(record).unwrap().to_document();
        snapshot.commit(&Txn::new().put(kind.key(None, name).unwrap(), document)).unwrap();

        let found = find(&snapshot, time(0));
        let [problem] = found.as_slice() else { panic!("{found:?}") };
        assert_eq!((problem.reason.as_str(), &problem.object.name), (reason, &CLUSTER.to_string()));
        assert!(problem.cause.contains(&format!("{}/{name} is unreadable", kind.kind)), "{}", problem.cause);
        assert!(problem.hint.is_some());
    }
}

#[test]
fn failed_measurement_is_a_problem_of_the_claim_while_its_node_repeats_it() {
    let claim = claim(&json!({}));
    for (age, is_listed) in [(600, true), (700, false)] {
        let fields = json!({"type": "Warning", "reason": "VolumeNotMeasured", "message": "du has failed",
            "lastTimestamp": ago(age), "involvedObject": {"uid": claim.uid()}});
        let found = problems(&[claim.clone(), object("event", "data.1", &fields)]);
        let listed = found.iter().any(|problem| problem.reason == "VolumeNotMeasured" && problem.object.name == "data");
        assert_eq!(listed, is_listed, "{age} s: {found:?}");
    }
}
