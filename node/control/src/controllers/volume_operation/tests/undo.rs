//! The record of past restores on a claim, and the restores that undo them.

use quorate_storage::volume_backup::restores::{self, PastRestore};

use super::*;

/// Returns a database whose claim was restored, and the ID of that restore.
fn restored_database() -> (Cluster, String) {
    let mut cluster = database();
    let id = cluster.start_operation(cluster.plan_restore(DATA));
    cluster.complete_steps_until(&id, Phase::Succeeded);
    (cluster, id)
}

fn plan_undo(cluster: &Cluster, undone: &str) -> Result<Operation, CreateError> {
    cluster.new_operation().undo(&cluster.objects, "default", &[DATA.to_owned()], undone, false)
}

#[test]
fn undo_needs_no_target_and_can_itself_be_undone() {
    let (mut cluster, restore) = restored_database();
    let time = cluster.context().wall.as_second();
    let past = |operation: &str, snapshot: Option<&str>| PastRestore {
        operation: operation.to_owned(),
        time,
        snapshot: snapshot.map(str::to_owned),
        replaced_on: Some("n1".to_owned()),
    };
    assert_eq!(restores::read(cluster.stored_claim(DATA)).unwrap(), [past(&restore, Some(BACKUP))]);
    let removal = BackupTarget::remove(&cluster.objects, Txn::new()).unwrap();
    cluster.commit(&removal).unwrap();

    let undo = cluster.start_operation(plan_undo(&cluster, &restore));
    assert_eq!(cluster.operation_phase(&undo), Phase::Copying);
    cluster.complete_steps_until(&undo, Phase::Finishing);
    assert_eq!(cluster.show(), ["db - Pending"]);
    cluster.complete_steps_until(&undo, Phase::Succeeded);
    assert_eq!(cluster.show(), ["db n1 Ready"]);
    assert_eq!(restores::read(cluster.stored_claim(DATA)).unwrap(), [past(&undo, None)]);
    assert!(!restores::is_restored(cluster.stored_claim(DATA)));
    assert!(matches!(plan_undo(&cluster, &restore), Err(CreateError::NothingReplaced { .. })));
    assert!(plan_undo(&cluster, &undo).is_ok());
}

#[test]
fn neither_another_restore_nor_a_failed_undo_forgets_the_first_restore() {
    let (mut cluster, first) = restored_database();
    let second = cluster.start_operation(cluster.plan_restore(DATA));
    cluster.complete_steps_until(&second, Phase::Succeeded);
    let failed = cluster.start_operation(plan_undo(&cluster, &first));
    cluster.fail_step(&failed);
    cluster.complete_steps_until(&failed, Phase::Failed);
    assert_eq!(cluster.show(), ["db n1 Ready"]);
    assert!(plan_undo(&cluster, &first).is_ok() && plan_undo(&cluster, &second).is_ok());
}

#[test]
fn restore_of_a_lost_claim_has_nothing_to_undo() {
    let mut cluster = database();
    cluster.remove(&node_key("n1"));
    cluster.run();
    let id = cluster.start_operation(cluster.plan_restore(DATA));
    cluster.complete_steps_until(&id, Phase::Succeeded);
    assert!(restores::is_restored(cluster.stored_claim(DATA)));
    assert!(matches!(plan_undo(&cluster, &id), Err(CreateError::NothingReplaced { .. })));
}

#[test]
fn undo_names_the_node_that_has_the_replaced_data() {
    let (mut cluster, restore) = restored_database();
    let moved = cluster.start_operation(cluster.plan_move(DATA, Some("n2")));
    let queued = cluster.start_operation(plan_undo(&cluster, &restore));
    cluster.complete_steps_until(&moved, Phase::Succeeded);
    assert_eq!(cluster.operation_phase(&queued), Phase::Failed);
    assert!(cluster.operation_error(&queued).contains("is on node n1"));
    assert!(matches!(plan_undo(&cluster, &restore), Err(CreateError::ReplacedElsewhere { .. })));
}
