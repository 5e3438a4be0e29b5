//! Tests of volume requests, with the default roles.

mod objects;

use quorate_objects::{
    kinds::{CLUSTERS, Kind, PERSISTENTVOLUMECLAIMS},
    object::Object,
};
use quorate_proto::{
    kv::txn::Revision,
    random::Random as _,
    rpc::{
        Request,
        volume::{BasicSchedule, Schedule, SecretDocument, TargetSettings},
    },
};
use quorate_storage::{
    backup_target::repository::BackupRepository,
    persistent_volume,
    replicated_volume::{
        self, Health, ReplicatedVolume, Report, Slot,
        record::{self, Record, Replica},
    },
    volume_backup::{EVERY, History},
    volume_operation::create::Hold,
};
use serde_json::{Value, json};

use super::*;
use crate::{
    access::tests::{Fixture, role},
    testing::{CLUSTER, document, user, wall},
};

const PASSWORD: &str = "correct horse";

async fn send(fixture: &Fixture, caller: &Caller, request: VolumeRequest) -> Result<Value, ApiError> {
    match fixture.send(caller, Request::Volume(request)).await? {
        Response::Volume(document) => Ok(serde_json::from_slice(&document.0).unwrap()),
        other => panic!("{other:?}"),
    }
}

fn set_target(fixture: &Fixture, location: &str) -> VolumeRequest {
    let credentials = SecretDocument(document(&json!({"password": PASSWORD})));
    let target = Some(TargetSettings { location: location.to_owned(), credentials });
    VolumeRequest::SetTarget { request: fixture.random.request_id(), target }
}

fn start(fixture: &Fixture, namespace: &str, claims: &[&str], intent: Intent) -> VolumeRequest {
    let claims = claims.iter().map(|claim| (*claim).to_owned()).collect();
    VolumeRequest::Start { request: fixture.random.request_id(), namespace: namespace.to_owned(), claims, intent }
}

fn restore(snapshot: Option<&str>) -> Intent {
    Intent::Restore { snapshot: snapshot.map(str::to_owned), from: None, force: false }
}

fn promote(fixture: &Fixture, node: &str, dry_run: bool) -> VolumeRequest {
    let request = fixture.random.request_id();
    VolumeRequest::Promote { request, namespace: "shop".into(), claim: "db".into(), node: node.into(), dry_run }
}

fn restore_objects(fixture: &Fixture, namespace: &str, dry_run: bool) -> VolumeRequest {
    let request = fixture.random.request_id();
    VolumeRequest::RestoreObjects { request, namespace: namespace.to_owned(), snapshot: None, dry_run }
}

fn set_schedule(fixture: &Fixture, every_seconds: u64, keep: u32) -> VolumeRequest {
    let schedule = Some(BasicSchedule { every_seconds, keep });
    VolumeRequest::SetSchedule { request: fixture.random.request_id(), schedule }
}

fn revision(fixture: &Fixture) -> Revision {
    fixture.store.current().revision()
}

fn stored_target(fixture: &Fixture) -> BackupTarget {
    BackupTarget::read(&fixture.store.current()).unwrap().unwrap()
}

fn stored_claim(fixture: &Fixture, name: &str) -> Object {
    fixture.store.current().find(&PERSISTENTVOLUMECLAIMS, Some("shop"), name).unwrap().object.clone()
}

/// Returns a cluster whose target has the backups `aa01` and `aa02`, each of the claims `db` and `wal`.
async fn with_target() -> Fixture {
    let fixture = Fixture::new();
    fixture.put(persistent_volume::class());
    fixture.put(json!({
        "apiVersion": CLUSTERS.api_version(), "kind": CLUSTERS.kind, "metadata": {"name": "cluster"},
        "spec": {"clusterId": CLUSTER},
    }));
    fixture.put(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}));
    send(&fixture, &user(), set_target(&fixture, "/backups")).await.unwrap();
    fixture
}

#[tokio::test]
async fn roles_allow_volume_requests_only_in_their_namespace() {
    let fixture = with_target().await;
    let viewer = fixture.caller_with_role("viewer", "view", Some("shop")).await;
    let editor = fixture.caller_with_role("editor", "edit", Some("shop")).await;
    let snapshots = |namespace: &str| VolumeRequest::Snapshots { namespace: namespace.to_owned(), claim: None };
    let move_to = |node: Option<&str>| Intent::Move { node: node.map(str::to_owned), force: false };
    let verify = |namespace: Option<&str>| {
        let namespace = namespace.map(str::to_owned);
        VolumeRequest::Verify { request: RequestId(3), namespace }
    };
    let delete = |namespace: Option<&str>| {
        let namespace = namespace.map(str::to_owned);
        VolumeRequest::DeleteBackup { request: RequestId(4), namespace, id: "aa01".to_owned(), force: false }
    };
    let undo = Intent::Undo { operation: "a1".to_owned(), force: false };
    for (request, expected) in [
        (snapshots("shop"), [true, true]),
        (snapshots("default"), [false, false]),
        (VolumeRequest::Operations { namespace: None, id: None }, [false, false]),
        (start(&fixture, "shop", &["db"], Intent::Backup), [false, true]),
        (start(&fixture, "shop", &["db"], restore(None)), [false, true]),
        (start(&fixture, "default", &["db"], restore(None)), [false, false]),
        (start(&fixture, "shop", &["db"], move_to(None)), [false, true]),
        (start(&fixture, "shop", &["db"], move_to(Some("n1"))), [false, false]),
        (start(&fixture, "shop", &["db"], Intent::Migrate { class: "replicated".into(), force: false }), [false, true]),
        (promote(&fixture, "n1", true), [false, false]),
        (promote(&fixture, "n1", false), [false, false]),
        (VolumeRequest::Target, [false, false]),
        (set_target(&fixture, "/other"), [false, false]),
        (VolumeRequest::SetSchedule { request: RequestId(1), schedule: None }, [false, false]),
        (VolumeRequest::BackUpSite { request: RequestId(2) }, [false, false]),
        (VolumeRequest::SetFullSchedule { request: RequestId(1), schedule: Schedule::new(60, 1) }, [false, false]),
        (VolumeRequest::ResetTarget { request: RequestId(1) }, [false, false]),
        (verify(Some("shop")), [false, true]),
        (verify(Some("default")), [false, false]),
        (verify(None), [false, false]),
        (start(&fixture, "shop", &["db"], Intent::TestRestore { snapshot: None }), [false, true]),
        (start(&fixture, "shop", &["db"], undo.clone()), [false, true]),
        (start(&fixture, "default", &["db"], undo), [false, false]),
        (delete(Some("shop")), [false, false]),
        (delete(None), [false, false]),
        (restore_objects(&fixture, "shop", true), [false, false]),
        (restore_objects(&fixture, "shop", false), [false, false]),
    ] {
        for (caller, is_allowed) in [&viewer, &editor].into_iter().zip(expected) {
            let reason = send(&fixture, caller, request.clone()).await.err().map(|error| error.reason);
            assert_eq!(reason != Some(Reason::Forbidden), is_allowed, "{request:?} as {}", caller.user().username);
        }
    }
    assert!(!format!("{:?}", fixture.audit.lock()).contains(PASSWORD));
}

#[tokio::test]
async fn destructive_requests_need_more_than_their_harmless_neighbours() {
    let fixture = with_target().await;
    let rules = json!([
        {"apiGroups": [""], "resources": ["persistentvolumeclaims"], "verbs": ["update"]},
        {"apiGroups": ["quorate.dev"], "resources": ["backups", "backuptargets"], "verbs": ["create", "update"]},
    ]);
    fixture.put(role("ClusterRole", "operator", &rules));
    let operator = fixture.caller_with_role("operator", "operator", None).await;
    let request = RequestId(1);
    for (request, is_allowed) in [
        (VolumeRequest::Verify { request, namespace: None }, true),
        (start(&fixture, "shop", &["db"], Intent::TestRestore { snapshot: None }), true),
        (set_schedule(&fixture, 3600, 7), true),
        (start(&fixture, "shop", &["db"], Intent::Undo { operation: "a1".to_owned(), force: false }), false),
        (VolumeRequest::DeleteBackup { request, namespace: None, id: "cc01".to_owned(), force: false }, false),
        (VolumeRequest::ResetTarget { request }, false),
    ] {
        for (caller, is_allowed) in [(&operator, is_allowed), (&user(), true)] {
            let reason = send(&fixture, caller, request.clone()).await.err().map(|error| error.reason);
            assert_eq!(reason != Some(Reason::Forbidden), is_allowed, "{request:?} as {}", caller.user().username);
        }
    }
}

#[tokio::test]
async fn restore_creates_held_claims_once() {
    let fixture = with_target().await;
    let request = start(&fixture, "shop", &["db", "wal"], restore(None));
    let first = send(&fixture, &user(), request.clone()).await.unwrap();
    assert_eq!(first["snapshot"], "aa02");
    assert_eq!(send(&fixture, &user(), request).await.unwrap(), first);
    let snapshot = fixture.store.current();
    assert_eq!(Operation::readable(&snapshot).count(), 1);
    for name in ["db", "wal"] {
        let claim = &snapshot.find(&PERSISTENTVOLUMECLAIMS, Some("shop"), name).unwrap().object;
        assert!(Hold::awaits_data(claim));
        assert_eq!(claim.text(&["spec", "resources", "requests", "storage"]), Some("1Gi"));
        assert_eq!((claim.label("app"), claim.annotation(EVERY)), (Some("shop"), Some("6h")));
    }
}

#[tokio::test]
async fn restore_adds_missing_metadata_only_to_a_claim_that_was_created_again() {
    let fixture = with_target().await;
    for (name, labels, volume) in [("db", json!({"app": "mine"}), None), ("wal", json!({}), Some("wal"))] {
        let object = document(&json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"namespace": "shop", "name": name, "labels": labels},
            "spec": {
                "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "volumeName": volume,
            },
        }));
        let create = Request::Create { request: fixture.random.request_id(), object, dry_run: false };
        fixture.send(&user(), create).await.unwrap();
    }
    let kept = stored_claim(&fixture, "wal");
    fixture.put(json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": "wal", "annotations": {(persistent_volume::NODE_UID): "deleted"}},
        "spec": {"claimRef": {"uid": kept.uid()}},
    }));
    send(&fixture, &user(), start(&fixture, "shop", &["db", "wal"], restore(None))).await.unwrap();
    let patched = stored_claim(&fixture, "db");
    assert_eq!((patched.label("app"), patched.annotation(EVERY)), (Some("mine"), Some("6h")));
    assert_eq!(stored_claim(&fixture, "wal"), kept);
}

#[tokio::test]
async fn claim_that_is_restored_under_another_name_gets_no_metadata() {
    let fixture = with_target().await;
    let intent = Intent::Restore { snapshot: None, from: Some("db".to_owned()), force: false };
    send(&fixture, &user(), start(&fixture, "shop", &["copy"], intent)).await.unwrap();
    let claim = stored_claim(&fixture, "copy");
    assert!(Hold::awaits_data(&claim));
    assert_eq!((claim.label("app"), claim.annotation(EVERY)), (None, None));
}

#[tokio::test]
async fn backups_of_different_origins_need_an_id() {
    let fixture = with_target().await;
    fixture.put(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "reused", "uid": "reused"}}));
    let before = revision(&fixture);
    let error = send(&fixture, &user(), start(&fixture, "reused", &["db"], restore(None))).await.unwrap_err();
    assert!(error.reason == Reason::Conflict && error.because.contains("different volumes"), "{error}");
    assert_eq!(revision(&fixture), before);
    let started = send(&fixture, &user(), start(&fixture, "reused", &["db"], restore(Some("aa01")))).await.unwrap();
    assert_eq!(started["snapshot"], "aa01");
}

#[tokio::test]
async fn refused_restore_creates_nothing() {
    let fixture = with_target().await;
    fixture.put(json!({
        "apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"namespace": "shop", "name": "storage"},
        "spec": {"hard": {"persistentvolumeclaims": "1"}},
    }));
    for (claims, backup, expected) in [
        (&["db", "wal"][..], None, "quota"),
        (&["db"; MAX_VOLUMES + 1][..], None, "the limit of 16"),
        (&["db"][..], Some("aa"), "the IDs of several backups"),
        (&["db"][..], Some("bb"), "has no backup bb"),
        (&["db"][..], Some("--help"), "hexadecimal"),
        (&["other"][..], Some("aa01"), "does not contain claim other"),
        (&["other"][..], None, "no backup in this namespace contains other"),
    ] {
        let error = send(&fixture, &user(), start(&fixture, "shop", claims, restore(backup))).await.unwrap_err();
        assert!(error.because.contains(expected), "{error}");
    }
    let snapshot = fixture.store.current();
    assert_eq!((Operation::readable(&snapshot).count(), snapshot.list(&PERSISTENTVOLUMECLAIMS).count()), (0, 0));
}

#[tokio::test]
async fn operation_is_cancelled_only_through_its_namespace() {
    let fixture = with_target().await;
    let started = send(&fixture, &user(), start(&fixture, "shop", &["db"], restore(None))).await.unwrap();
    let id = started["id"].as_str().unwrap();
    for (namespace, is_cancelled) in [(Some("default"), false), (None, false), (Some("shop"), true)] {
        let (request, namespace) = (fixture.random.request_id(), namespace.map(str::to_owned));
        let response = send(&fixture, &user(), VolumeRequest::Cancel { request, namespace, id: id.to_owned() }).await;
        assert_eq!(response.is_ok(), is_cancelled);
        assert_eq!(Operation::find(&fixture.store.current(), id).unwrap().unwrap().1.is_cancelled, is_cancelled);
    }
}

#[tokio::test]
async fn target_in_use_can_be_set_again_but_not_replaced() {
    let fixture = with_target().await;
    let id = || BackupTarget::read(&fixture.store.current()).unwrap().unwrap().id;
    let first = id();
    send(&fixture, &user(), set_target(&fixture, "/other")).await.unwrap();
    let second = id();
    assert_ne!(second, first);
    send(&fixture, &user(), VolumeRequest::BackUpSite { request: RequestId(1) }).await.unwrap();
    for request in [set_target(&fixture, "/third"), VolumeRequest::SetTarget { request: RequestId(2), target: None }] {
        assert_eq!(send(&fixture, &user(), request).await.unwrap_err().reason, Reason::Conflict);
    }
    send(&fixture, &user(), set_target(&fixture, "/other/")).await.unwrap();
    assert_eq!(id(), second);
}

#[tokio::test]
async fn schedule_must_be_within_its_limits() {
    let fixture = with_target().await;
    for (every_seconds, keep, is_valid) in [(0, 7, false), (u64::MAX, 7, false), (3600, 0, false), (3600, 7, true)] {
        let response = send(&fixture, &user(), set_schedule(&fixture, every_seconds, keep)).await;
        assert_eq!(response.is_ok(), is_valid, "{every_seconds} {keep}");
        assert_eq!(stored_target(&fixture).schedule, is_valid.then_some(Schedule::new(every_seconds, keep)));
    }
    let schedule = Schedule { keep_weekly: 1001, ..Schedule::new(3600, 7) };
    let response = send(&fixture, &user(), VolumeRequest::SetFullSchedule { request: RequestId(1), schedule }).await;
    assert!(response.unwrap_err().because.ends_with("at most 1000"));
}

#[tokio::test]
async fn only_a_new_interval_makes_backups_due() {
    let fixture = with_target().await;
    send(&fixture, &user(), set_schedule(&fixture, 3600, 7)).await.unwrap();
    let now = wall().as_second();
    let backed_up = BackupTarget { configured: now - 120, last_site_backup: Some(now - 60), ..stored_target(&fixture) };
    fixture.store.commit(&backed_up.write(&fixture.store.current(), Txn::new()).unwrap());
    let is_due = || History::of_site(&stored_target(&fixture), now).next_due(3600, now) <= now;

    let before = revision(&fixture);
    let full = VolumeRequest::SetFullSchedule { request: RequestId(1), schedule: Schedule::new(3600, 7) };
    for unchanged in [set_schedule(&fixture, 3600, 7), full, set_target(&fixture, "/backups")] {
        send(&fixture, &user(), unchanged.clone()).await.unwrap();
        assert_eq!(revision(&fixture), before, "{unchanged:?}");
    }
    send(&fixture, &user(), set_schedule(&fixture, 3600, 30)).await.unwrap();
    assert_eq!((stored_target(&fixture).schedule, is_due()), (Some(Schedule::new(3600, 30)), false));
    send(&fixture, &user(), set_schedule(&fixture, 7200, 30)).await.unwrap();
    assert!(is_due());
}

#[tokio::test]
async fn calendar_counts_survive_a_basic_schedule() {
    let fixture = with_target().await;
    let schedule = Schedule { keep_daily: 14, keep_monthly: 6, verify_bytes: 0, ..Schedule::new(3600, 7) };
    let request = VolumeRequest::SetFullSchedule { request: fixture.random.request_id(), schedule };
    send(&fixture, &user(), request).await.unwrap();
    send(&fixture, &user(), set_schedule(&fixture, 7200, 3)).await.unwrap();
    assert_eq!(stored_target(&fixture).schedule, Some(Schedule { every_seconds: 7200, keep: 3, ..schedule }));
}

#[tokio::test]
async fn reset_replaces_the_records_of_an_idle_target_once() {
    let fixture = with_target().await;
    send(&fixture, &user(), set_schedule(&fixture, 3600, 7)).await.unwrap();
    let old = stored_target(&fixture);
    let reset = VolumeRequest::ResetTarget { request: RequestId(1) };
    send(&fixture, &user(), reset.clone()).await.unwrap();
    let new = stored_target(&fixture);
    assert_eq!((&new.location, new.schedule), (&old.location, old.schedule));
    let is_recorded = |id: &str| BackupRepository::read(&fixture.store.current(), id, None).unwrap().is_some();
    assert_eq!((is_recorded(&old.id), is_recorded(&new.id)), (false, true));

    send(&fixture, &user(), VolumeRequest::BackUpSite { request: RequestId(2) }).await.unwrap();
    send(&fixture, &user(), reset).await.unwrap();
    let busy = send(&fixture, &user(), VolumeRequest::ResetTarget { request: RequestId(3) }).await;
    assert_eq!(busy.unwrap_err().reason, Reason::Conflict);
    assert_eq!(stored_target(&fixture), new);
}

#[tokio::test]
async fn only_a_confirmed_promotion_of_an_existing_copy_is_recorded() {
    let fixture = with_target().await;
    fixture.put(json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"namespace": "shop", "name": "db"},
        "spec": {"volumeName": "v"},
    }));
    let uid =
        fixture.store.current().find(&PERSISTENTVOLUMECLAIMS, Some("shop"), "db").unwrap().object.uid().to_owned();
    fixture.put(json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": "v", "annotations": {replicated_volume::SLOT: "0"}}, "spec": {"claimRef": {"uid": uid}},
    }));
    let slot = Slot::try_from(0).unwrap();
    let new = Record::new(Replica::new("deleted", 1), Replica::new("n1", 2), 0).unwrap();
    let volume = ReplicatedVolume {
        slot,
        volume: "v".to_owned(),
        record: Record { phase: record::Phase::Formatted, ..new },
        reports: [("n1".to_owned(), Report { health: Health::Behind, is_serving: false, waiting: None })].into(),
    };
    fixture.store.commit(&Txn::new().put(volume.key().unwrap(), volume.to_document()));
    let forced = || ReplicatedVolume::find(&fixture.store.current(), slot).unwrap().unwrap().1.record.forced;

    for (node, reason) in [("n9", Reason::Invalid), ("deleted", Reason::Conflict)] {
        assert_eq!(send(&fixture, &user(), promote(&fixture, node, false)).await.unwrap_err().reason, reason);
    }
    let preview = send(&fixture, &user(), promote(&fixture, "n1", true)).await.unwrap();
    assert!(preview["loss"].as_str().unwrap().starts_with("every write since"), "{preview}");
    assert_eq!(forced(), None);
    send(&fixture, &user(), promote(&fixture, "n1", false)).await.unwrap();
    assert_eq!(forced().as_deref(), Some("n1"));
}

#[tokio::test]
async fn tenant_cannot_cancel_the_move_of_a_drain() {
    let fixture = with_target().await;
    let editor = fixture.caller_with_role("editor", "edit", Some("shop")).await;
    let cancel = |id: &str| {
        let request = fixture.random.request_id();
        VolumeRequest::Cancel { request, namespace: Some("shop".to_owned()), id: id.to_owned() }
    };
    for (id, origin) in [("a1", Origin::Request), ("a2", Origin::Evacuation)] {
        let action = Action::Move { target: None, force: false };
        let operation = Operation::new(id.to_owned(), CLUSTER, Some("shop".to_owned()), action, 0);
        let operation = Operation { origin, ..operation };
        fixture.store.commit(&Txn::new().put(operation.key().unwrap(), operation.to_document()));
    }
    send(&fixture, &editor, cancel("a1")).await.unwrap();
    assert_eq!(send(&fixture, &editor, cancel("a2")).await.unwrap_err().reason, Reason::Forbidden);
    send(&fixture, &user(), cancel("a2")).await.unwrap();
}

#[tokio::test]
async fn empty_password_keeps_the_stored_one_only_at_the_same_location() {
    let fixture = with_target().await;
    let without_password = |location: &str| {
        let credentials = SecretDocument(document(&json!({"password": ""})));
        let target = Some(TargetSettings { location: location.to_owned(), credentials });
        VolumeRequest::SetTarget { request: fixture.random.request_id(), target }
    };
    let before = revision(&fixture);
    send(&fixture, &user(), without_password("/backups")).await.unwrap();
    assert_eq!(send(&fixture, &user(), without_password("/other")).await.unwrap_err().reason, Reason::Invalid);
    assert_eq!(revision(&fixture), before);
}
