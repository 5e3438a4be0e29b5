//! The problems of the local claim `data`: its backups, its operations and its usage.

use quorate_objects::{
    compose::PROJECT_CLAIM,
    kinds::{CLUSTERS, PERSISTENTVOLUMECLAIMS, REPLICATEDVOLUMES, VOLUMEOPERATIONS},
    record::Record,
};
use quorate_proto::{
    ids::ClusterId,
    rpc::volume::{Phase, Schedule},
};
use quorate_storage::{
    backup_target::{BackupTarget, location::Location, repository::BackupRepository},
    in_place::EXCLUDED_PATHS,
    persistent_volume::{self, CLAIM_IN_USE, NODE_UID},
    volume_backup::{
        EVERY, record_failure, record_success,
        verification::{Fault, Verdict, Verification},
    },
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
        ..OperationVolume::default()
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
fn claim_that_waits_for_the_next_backup_of_its_project_is_not_overdue() {
    let in_project = json!({"metadata": {"labels": {PROJECT_LABEL: "shop"}}});
    let added = with(claim(&json!({EVERY: "24h"})), &in_project);
    let mut files = object("pvc", PROJECT_CLAIM, &in_project);
    record_success(&mut files, added.creation_time().unwrap().as_second() - 1);
    let mut snapshot = with_target(cluster(&added, 0), &target());
    let key = PERSISTENTVOLUMECLAIMS.key(files.namespace(), PROJECT_CLAIM).unwrap();
    snapshot.commit(&Txn::new().put(key, files.to_document())).unwrap();
    assert!(!reasons(&snapshot).contains(&"BackupOverdue".to_owned()));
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
    let mut target = BackupTarget { schedule: Some(Schedule::new(3600, 3)), ..target() };
    target.record_site_failure("the target is full", NOW);
    assert_eq!(reasons(&with_target(unscheduled.clone(), &target)), ["SiteBackupFailed", "SiteBackupOverdue"]);
    target.is_suspended = true;
    assert_eq!(reasons(&with_target(unscheduled, &target)), ["BackupsSuspended"]);
}

#[test]
fn uncovered_data_is_a_problem_until_its_owner_excludes_it() {
    let reasons_with = |data: &[Object]| {
        let mut snapshot = with_target(cluster(&backed_up_claim(), 0), &target());
        for object in data {
            let kind = quorate_objects::kinds::Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
            let key = kind.key(object.namespace(), object.name()).unwrap();
            snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
        }
        reasons(&snapshot).iter().filter(|reason| *reason == "NotBackedUp").count()
    };
    let writer = |path: &str, annotations: Value| {
        let spec = json!({"containers": [{"name": "web", "volumeMounts": [{"name": "data"}]}],
            "volumes": [{"name": "data", "hostPath": {"path": path}}]});
        let spec = json!({"replicas": 0, "template": {"spec": spec}});
        [object("deployment", "web", &json!({"metadata": {"annotations": annotations}, "spec": spec}))]
    };
    assert_eq!(reasons_with(&writer("/srv/uploads", json!({}))), 1);
    assert_eq!(reasons_with(&writer("/srv/uploads", json!({EXCLUDED_PATHS: r#"["/srv"]"#}))), 0);
    for path in ["/etc/localtime", "/var/lib/kubelet/plugins", "/tmp/mysql.sock"] {
        assert_eq!(reasons_with(&writer(path, json!({}))), 0, "{path}");
    }

    let with_static_volume = |annotations: Value| {
        let claim = claim(&annotations);
        [object("pv", "v", &json!({"spec": {"claimRef": {"uid": claim.uid()}}})), claim]
    };
    assert_eq!(reasons_with(&with_static_volume(json!({}))), 1);
    assert_eq!(reasons_with(&with_static_volume(json!({EVERY: "never"}))), 0);
    assert_eq!(reasons_with(&[claim(&json!({}))]), 1, "a local claim with neither a backup nor a schedule");
}

fn backed_up_claim() -> Object {
    let mut claim = claim(&json!({}));
    record_success(&mut claim, NOW - 60);
    claim
}

/// Returns the verifications in the target with this ID after one has failed.
fn failed_verification(target: &str, is_damage: bool) -> Verification {
    let mut verification = Verification { target: target.to_owned(), ..Verification::default() };
    let fault = Fault { is_damage, error: "pack 1a2b is unreadable".to_owned() };
    verification.record(Verdict { is_partial: false, fault: Some(fault) }, NOW);
    verification
}

/// Returns the problems with backups of a cluster that has a claim, and perhaps the record of a repository.
fn backup_problems(claim: &Object, repository: Option<&BackupRepository>) -> Vec<Problem> {
    let mut snapshot = with_target(cluster(claim, 0), &target());
    if let Some(repository) = repository {
        snapshot.commit(&Record::write(repository, &snapshot, Txn::new()).unwrap()).unwrap();
    }
    find(&snapshot, time(0)).into_iter().filter(|problem| problem.reason.starts_with("Backup")).collect()
}

fn describe(problems: &[Problem]) -> String {
    let line = |problem: &Problem| format!("{:?} {} {}", problem.severity, problem.object.kind, problem.reason);
    problems.iter().map(line).collect::<Vec<_>>().join(", ")
}

#[test]
fn fault_of_a_repository_is_a_problem_of_its_claims_or_else_of_the_cluster() {
    let (saved, unsaved) = (backed_up_claim(), claim(&json!({})));
    let lost = with(backed_up_claim(), &json!({"status": {"phase": "Lost"}}));
    for (claim, target, namespace, is_damage, expected, arguments) in [
        (&saved, "a", Some("shop"), true, "Error PersistentVolumeClaim BackupDamaged", "data --restore -n shop"),
        (&saved, "a", Some("shop"), false, "Warning PersistentVolumeClaim BackupUnverified", "data --restore -n shop"),
        (&saved, "a", None, true, "Error Cluster BackupDamaged", "--site"),
        (&saved, "a", None, false, "Warning Cluster BackupUnverified", "--site"),
        (&saved, "a", Some("deleted"), true, "Error Cluster BackupDamaged", "-n deleted"),
        (&unsaved, "a", Some("shop"), true, "Error Cluster BackupDamaged", "-n shop"),
        (&lost, "a", Some("shop"), true, "Error Cluster BackupDamaged", "-n shop"),
        (&saved, "a", Some("deleted"), false, "", ""),
        (&saved, "earlier", Some("shop"), true, "", ""),
    ] {
        let repository = BackupRepository {
            target: target.to_owned(),
            namespace: namespace.map(str::to_owned),
            verification: failed_verification(target, is_damage),
            ..BackupRepository::default()
        };
        let found = backup_problems(claim, Some(&repository));
        assert_eq!(describe(&found), expected, "{target} {namespace:?}");
        for problem in found {
            assert!(problem.cause.ends_with("pack 1a2b is unreadable"), "{problem:?}");
            let hint = problem.hint.unwrap();
            assert!(hint.contains(&format!("run `quorate backup verify {arguments}`")), "{hint}");
        }
    }
}

#[test]
fn failed_test_restore_is_a_problem_until_one_passes_or_the_target_changes() {
    let mut passed = failed_verification("a", true);
    passed.record(Verdict { is_partial: false, fault: None }, NOW);
    for (verification, expected) in [
        (failed_verification("a", true), "Error PersistentVolumeClaim BackupDamaged"),
        (failed_verification("a", false), "Warning PersistentVolumeClaim BackupUnverified"),
        (failed_verification("earlier", true), ""),
        (passed, ""),
    ] {
        let mut claim = backed_up_claim();
        verification.write_to(&mut claim);
        assert_eq!(describe(&backup_problems(&claim, None)), expected, "{verification:?}");
    }
}

#[test]
fn failed_clone_explains_why_its_source_stays() {
    let deleted = json!({"metadata": {"deletionTimestamp": ago(600), "finalizers": [CLAIM_IN_USE]}});
    let source = with(claim(&json!({})), &deleted);
    let node = object("node", "n1", &json!({}));
    let mut volume = object("pv", "v", &json!({"spec": {"claimRef": {"uid": source.uid()}}}));
    persistent_volume::assign(&mut volume, &node);
    let fields = json!({"metadata": {"annotations": {HOLD: "Uncloned"}},
        "spec": {"dataSource": {"kind": "PersistentVolumeClaim", "name": "data"}}});
    let found = problems(&[source, node, volume, object("pvc", "copy", &fields)]);
    let problem = |reason: &str| found.iter().find(|problem| problem.reason == reason).unwrap();
    assert!(problem("DeletionStuck").cause.ends_with("until its clone copy has the data, or is deleted"), "{found:?}");
    assert!(problem("VolumeHeld").hint.as_ref().unwrap().starts_with("create another clone"), "{found:?}");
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
    let mut annotations = json!({POPULATION_SOURCE: quorate_objects::compose::VOLUME_IMPORT});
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
