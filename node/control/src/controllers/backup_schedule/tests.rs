//! Tests of the backup schedule controller. No other controller runs once the claims are bound.

use quorate_objects::kinds::NAMESPACES;
use quorate_proto::{
    ids::ClusterId,
    kv::key::Key,
    rpc::volume::{Phase, Schedule},
};
use quorate_storage::{backup_target::location::Location, volume_backup::EVERY};
use serde_json::json;

use super::*;
use crate::testing::{Cluster, claim, pod};

/// Returns a cluster with a target, and a pod that uses the claims `cache`, `data` and `log`.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": "cluster"},
        "spec": {"clusterId": ClusterId(7)}}));
    cluster.apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}}));
    cluster.apply(quorate_storage::persistent_volume::class());
    let names = ["cache", "data", "log"];
    for name in names {
        cluster.apply(claim(name));
    }
    let mut pod = pod("db");
    pod["spec"]["volumes"] =
        json!(names.map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}})));
    cluster.apply(pod);
    cluster.run();
    set_target(&mut cluster, None, false);
    cluster
}

fn set_target(cluster: &mut Cluster, schedule: Option<Schedule>, is_suspended: bool) {
    let target = BackupTarget::new("a".to_owned(), Location::parse("/mnt/backups").unwrap(), 0);
    let txn = BackupTarget { schedule, is_suspended, ..target }.write(&cluster.objects, Txn::new()).unwrap();
    cluster.commit(&txn).unwrap();
}

fn key(claim: &str) -> Key {
    PERSISTENTVOLUMECLAIMS.key(Some("default"), claim).unwrap()
}

fn annotate(cluster: &mut Cluster, claim: &str, annotation: &str, value: &str) {
    cluster.patch(&key(claim), &json!({"metadata": {"annotations": {annotation: value}}}));
}

fn decide(cluster: &Cluster) -> Decision {
    cluster.decide_each(&NAMESPACES, reconcile_namespace)
}

fn operations(cluster: &Cluster) -> Vec<Operation> {
    Operation::readable(&cluster.objects).map(|(_, operation)| operation).collect()
}

#[test]
fn claims_of_a_pod_get_one_backup_without_those_that_opt_out() {
    let mut cluster = cluster();
    assert_eq!(decide(&cluster), Decision::default());
    annotate(&mut cluster, "cache", EVERY, "never");
    annotate(&mut cluster, "data", EVERY, "1h");
    let (first, repeated) = (decide(&cluster), decide(&cluster));
    cluster.execute(&first);
    assert_eq!(cluster.commit(&repeated.operations[0]), None);
    let created = operations(&cluster);
    assert_eq!(created.len(), 1);
    assert_eq!(created[0].status().claims, ["data", "log"]);

    annotate(&mut cluster, "log", EVERY, "1h");
    assert!(decide(&cluster).operations.is_empty());
}

#[test]
fn next_backup_is_due_one_interval_after_the_last() {
    let mut cluster = cluster();
    annotate(&mut cluster, "data", EVERY, "5m");
    let now = cluster.context().wall.to_string();
    annotate(&mut cluster, "data", volume_backup::LAST_BACKUP, &now);
    let decision = decide(&cluster);
    assert!(decision.operations.is_empty());
    assert_eq!(decision.wake_at, Some(cluster.now + Duration::from_secs(300)));
    cluster.now = cluster.now + Duration::from_millis(299_500);
    assert_eq!(decide(&cluster).wake_at, decision.wake_at);
    cluster.now = cluster.now + Duration::from_millis(500);
    assert_eq!(decide(&cluster).operations.len(), 1);
}

#[test]
fn claim_that_a_release_has_added_waits_for_the_next_backup_of_its_project() {
    let mut cluster = cluster();
    let labels = json!({"metadata": {"labels": {compose::PROJECT_LABEL: "shop"}}});
    cluster.apply(claim(compose::PROJECT_CLAIM));
    for name in [compose::PROJECT_CLAIM, "data"] {
        cluster.patch(&key(name), &labels);
    }
    annotate(&mut cluster, "data", EVERY, "1h");
    let created = cluster.get(&key("data")).object.creation_time().unwrap();
    let mut backups_after = |backup: Timestamp| {
        annotate(&mut cluster, compose::PROJECT_CLAIM, volume_backup::LAST_BACKUP, &backup.to_string());
        decide(&cluster).operations.len()
    };
    assert_eq!(backups_after(created - Duration::from_secs(600)), 0);
    assert_eq!(backups_after(created - Duration::from_secs(3600)), 1);
    assert_eq!(backups_after(created + Duration::from_secs(1)), 1, "that backup has left the claim out");
}

#[test]
fn cancelled_backup_is_retried_after_a_delay() {
    let mut cluster = cluster();
    annotate(&mut cluster, "data", EVERY, "1h");
    cluster.execute(&decide(&cluster));
    let ended = Operation { phase: Phase::Failed, ..operations(&cluster).remove(0) };
    cluster.commit(&Txn::new().put(ended.key().unwrap(), ended.to_document())).unwrap();
    cluster.execute(&decide(&cluster));
    assert_eq!(volume_backup::last_failure(&cluster.get(&key("data")).object).unwrap().error, CANCELLED);
    assert!(decide(&cluster).operations.is_empty());
    cluster.now = cluster.now + Duration::from_secs(60);
    cluster.execute(&decide(&cluster));
    assert_eq!(operations(&cluster).len(), 2);
}

#[test]
fn locked_or_held_claim_waits() {
    for annotation in [LOCK, HOLD] {
        let mut cluster = cluster();
        annotate(&mut cluster, "data", EVERY, "1h");
        annotate(&mut cluster, "data", annotation, "other");
        assert!(decide(&cluster).operations.is_empty(), "{annotation}");
    }
}

#[test]
fn site_schedule_starts_backups_unless_it_is_suspended() {
    let mut cluster = cluster();
    let schedule = Some(Schedule::new(3600, 3));
    set_target(&mut cluster, schedule, true);
    assert!(decide(&cluster).operations.is_empty());
    assert!(cluster.decide_with(reconcile_site).operations.is_empty());

    set_target(&mut cluster, schedule, false);
    assert_eq!(decide(&cluster).operations.len(), 1);
    cluster.execute(&cluster.decide_with(reconcile_site));
    assert_eq!(operations(&cluster)[0].action, Action::SiteBackup { is_scheduled: true });
    assert!(cluster.decide_with(reconcile_site).operations.is_empty());
}
