//! Migrations of local claims to the replicated class.

use quorate_storage::{
    replicated_volume::{CLASS, Health, ReplicatedVolume, SUPPORT, Slot, record::Phase as RecordPhase},
    volume_space::USED_BYTES,
};

use super::*;

fn local_database() -> Cluster {
    let mut cluster = with_target(Cluster::with_replication(3));
    cluster.apply(statefulset("db", 1, "db:1"));
    cluster.run();
    assert_eq!(cluster.show(), ["db n1 Ready"]);
    cluster
}

fn plan_migration(cluster: &Cluster, class: &str) -> Result<Operation, CreateError> {
    cluster.new_operation().migrate(&cluster.objects, "default", &[DATA.to_owned()], class, false)
}

/// Returns a cluster whose database is being migrated, the operation, and the slot of the new copies.
fn migrating(phase: Phase) -> (Cluster, String, Slot) {
    let mut cluster = local_database();
    let id = cluster.start_operation(plan_migration(&cluster, CLASS));
    let slot = cluster.operation(&id).volumes[0].slot.unwrap();
    cluster.synchronize(slot);
    cluster.complete_steps_until(&id, phase);
    (cluster, id, slot)
}

#[test]
fn claim_stays_local_until_the_commit() {
    let (mut cluster, id, slot) = migrating(Phase::Copying);
    assert_eq!(ReplicatedVolume::find(&cluster.objects, slot).unwrap().unwrap().1.record.owner, "n1");
    assert_eq!(cluster.show(), ["db n1 Ready"]);
    cluster.complete_steps_until(&id, Phase::Finishing);
    assert_eq!(cluster.show(), ["db - Pending"]);
    assert_eq!(Slot::of(cluster.volume_of(DATA)), None);

    cluster.complete_step(&id);
    assert_eq!(cluster.operation_phase(&id), Phase::Cleaning);
    assert_eq!(Slot::of(cluster.volume_of(DATA)), Some(slot));
    for object in [cluster.volume_of(DATA), cluster.stored_claim(DATA)] {
        assert_eq!(object.text(&["spec", "storageClassName"]), Some(CLASS));
    }
    assert_eq!(cluster.show(), ["db n1 Ready"]);
    cluster.complete_steps_until(&id, Phase::Succeeded);
    assert!(matches!(plan_migration(&cluster, CLASS), Err(CreateError::AlreadyReplicated { .. })));
}

#[test]
fn failure_deletes_the_new_copies_and_keeps_the_claim_local() {
    for phase in [Phase::Copying, Phase::Stopping, Phase::Finishing] {
        let (mut cluster, id, slot) = migrating(phase);
        cluster.fail_step(&id);
        assert_eq!(
            ReplicatedVolume::find(&cluster.objects, slot).unwrap().unwrap().1.record.phase,
            RecordPhase::Deleting
        );
        assert_eq!(Slot::of(cluster.volume_of(DATA)), None);
        assert_eq!(cluster.show(), ["db n1 Ready"], "{phase:?}");
        cluster.complete_steps_until(&id, Phase::Failed);
    }
}

#[test]
fn migration_that_cannot_work_is_refused() {
    let mut cluster = local_database();
    assert!(matches!(plan_migration(&cluster, "local"), Err(CreateError::NotReplicatedClass { .. })));

    for node in ["n2", "n3"] {
        cluster.patch(&node_key(node), &annotation(SUPPORT, "the module drbd is missing"));
    }
    let id = cluster.start_operation(plan_migration(&cluster, CLASS));
    assert_eq!(cluster.operation_phase(&id), Phase::Failed);
    assert!(cluster.operation_error(&id).contains("the module drbd is missing"));
    assert_eq!(ReplicatedVolume::readable(&cluster.objects).count(), 0);

    let volume = PERSISTENTVOLUMES.key(None, cluster.volume_of(DATA).name()).unwrap();
    cluster.patch(&volume, &annotation(USED_BYTES, &(3_u64 << 30).to_string()));
    let refusal = plan_migration(&cluster, CLASS).unwrap_err().to_string();
    assert!(refusal.contains("uses 3072 MiB and requests 1024 MiB"), "{refusal}");
}

#[test]
fn migration_fails_if_the_second_copy_is_never_created() {
    for expected in ["was deleted", "has not been Ready", "failed to create its copy"] {
        let mut cluster = local_database();
        let id = cluster.start_operation(plan_migration(&cluster, CLASS));
        cluster.complete_steps_until(&id, Phase::Copying);
        let slot = cluster.operation(&id).volumes[0].slot.unwrap();
        let second = ReplicatedVolume::find(&cluster.objects, slot).unwrap().unwrap().1.record.peer("n1").node.clone();
        match expected {
            "was deleted" => cluster.remove(&node_key(&second)),
            "has not been Ready" => cluster.partitioned.push(second.clone()),
            _ => cluster.report_health(slot, &second, Health::Failed),
        }
        cluster.advance(290);
        assert_eq!(cluster.operation_phase(&id), Phase::Copying, "{expected}");
        cluster.advance(60);
        assert!(cluster.operation_error(&id).starts_with(&format!("node {second} {expected}")), "{expected}");
        assert_eq!(cluster.show(), ["db n1 Ready"]);
    }
}

#[test]
fn migration_fails_if_the_quota_of_the_class_has_no_room_at_its_start_or_its_commit() {
    let hard = json!({format!("{CLASS}.storageclass.storage.k8s.io/persistentvolumeclaims"): "0"});
    let quota =
        json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "few"}, "spec": {"hard": hard}});
    let assert_failed = |cluster: &Cluster, id: &str| {
        let error = cluster.operation(id).error.unwrap();
        assert!(error.contains("exceeded quota: few"), "{error}");
        assert_eq!(Slot::of(cluster.volume_of(DATA)), None);
        assert_eq!(cluster.show(), ["db n1 Ready"]);
    };
    let mut cluster = local_database();
    cluster.apply(quota.clone());
    let id = cluster.start_operation(plan_migration(&cluster, CLASS));
    assert_failed(&cluster, &id);

    let (mut cluster, id, _) = migrating(Phase::Finishing);
    cluster.apply(quota);
    cluster.complete_step(&id);
    assert_failed(&cluster, &id);
}
