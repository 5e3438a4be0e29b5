//! Backups: their results, their turns, and the records that they leave.

use quorate_storage::{
    volume_backup::{last_backup, last_failure},
    volume_operation::AWAITS_COMMAND,
};

use super::*;
use crate::{
    controllers::volume_operation::history::{LIFETIME, RECENT, SHORT_LIFETIME},
    testing::{claim, pod_with_claim},
};

/// Adds a claim on a node.
fn add_claim(cluster: &mut Cluster, name: &str, node: &str) {
    cluster.apply(claim(name));
    let mut pod = pod_with_claim(name, name);
    pod["spec"]["nodeName"] = node.into();
    cluster.apply(pod);
    cluster.run();
}

#[test]
fn backup_records_its_result_and_stops_no_pod() {
    let mut cluster = database();
    let failed = cluster.start_operation(cluster.plan_backup(DATA, false));
    cluster.complete_step(&failed);
    cluster.fail_step(&failed);
    assert!(last_failure(cluster.stored_claim(DATA)).is_some());
    assert!(cluster.is_released(DATA));

    let id = cluster.start_operation(cluster.plan_backup(DATA, false));
    cluster.complete_step(&id);
    assert_eq!(cluster.show(), ["db n1 Ready"]);
    let result = StepResult { snapshot: Some("abc".to_owned()), frozen_millis: Some(5), ..StepResult::default() };
    cluster.report_result(&id, result);
    let status = cluster.operation(&id).status();
    assert_eq!(
        (status.phase, status.snapshot.as_deref(), status.frozen_millis),
        (Phase::Succeeded, Some("abc"), Some(5))
    );
    assert!(last_backup(cluster.stored_claim(DATA)).is_some());
    assert!(last_failure(cluster.stored_claim(DATA)).is_none());
}

#[test]
fn pruning_delays_the_repository_but_not_a_move() {
    let mut cluster = database();
    add_claim(&mut cluster, "other", "n3");
    let scheduled = cluster.start_operation(cluster.plan_backup(DATA, true));
    let moved = cluster.start_operation(cluster.plan_move(DATA, Some("n2")));
    assert_eq!(cluster.waiting_reason(&moved), format!("waiting for operation {scheduled} to release volume {DATA}"));
    cluster.complete_steps_until(&scheduled, Phase::Pruning);
    assert_eq!(cluster.operation_phase(&moved), Phase::Copying);

    let manual = cluster.start_operation(cluster.plan_backup("other", false));
    assert!(cluster.waiting_reason(&manual).contains("old backups"));
    cluster.fail_step(&scheduled);
    assert_eq!(cluster.operation_phase(&scheduled), Phase::Succeeded);
    assert_eq!(cluster.operation_error(&scheduled), "the disk is full");
    assert_eq!(cluster.operation_phase(&manual), Phase::Opening);
}

#[test]
fn backup_records_the_claim_and_whether_it_was_restored() {
    let mut cluster = database();
    cluster.patch(&claim_key(DATA), &json!({"metadata": {"labels": {"tier": "gold"}}}));
    let mut revisions = Vec::new();
    for is_restored in [false, true] {
        let id = cluster.start_operation(cluster.plan_backup(DATA, false));
        let backup = cluster.operation(&id);
        assert_eq!(backup.volumes[0].is_restored, is_restored);
        assert_eq!(backup.volumes[0].metadata.as_ref().unwrap().labels["tier"], "gold");
        revisions.push(backup.revision.unwrap());
        cluster.complete_steps_until(&id, Phase::Succeeded);
        let restore = cluster.start_operation(cluster.plan_restore(DATA));
        cluster.complete_steps_until(&restore, Phase::Succeeded);
    }
    assert!(revisions[0] < revisions[1]);
}

#[test]
fn failed_backup_still_prunes() {
    for is_scheduled in [true, false] {
        let mut cluster = database();
        let id = cluster.start_operation(cluster.plan_backup(DATA, is_scheduled));
        cluster.complete_steps_until(&id, Phase::Copying);
        cluster.fail_step(&id);
        assert!(cluster.is_released(DATA));
        for phase in [Phase::Pruning, Phase::Failed] {
            cluster.complete_step(&id);
            assert_eq!(cluster.operation_phase(&id), phase);
        }
        assert_eq!(cluster.operation_error(&id), "the disk is full");
        assert!(last_backup(cluster.stored_claim(DATA)).is_none());

        let site = cluster.start_operation(cluster.new_operation().site_backup(&cluster.objects, is_scheduled));
        for phase in [Phase::Pruning, Phase::Failed] {
            cluster.fail_step(&site);
            assert_eq!(cluster.operation_phase(&site), phase);
        }
    }
}

#[test]
fn deleted_backup_no_longer_counts_as_the_last_one_of_its_claim() {
    let mut cluster = database();
    let backup = cluster.start_operation(cluster.plan_backup(DATA, false));
    cluster.complete_steps_until(&backup, Phase::Succeeded);
    let refused = cluster.start_operation(cluster.plan_deletion(Some("default")));
    cluster.fail_step(&refused);
    assert_eq!(cluster.operation_phase(&refused), Phase::Failed);
    assert!(last_backup(cluster.stored_claim(DATA)).is_some());

    for latest in [Some(1_799_999_000), None] {
        let id = cluster.start_operation(cluster.plan_deletion(Some("default")));
        assert_eq!(cluster.operation_phase(&id), Phase::Pruning);
        let remaining = [(cluster.volume_of(DATA).name().to_owned(), latest)].into();
        cluster.report_result(&id, StepResult { remaining, ..StepResult::default() });
        assert_eq!(cluster.operation_phase(&id), Phase::Succeeded);
        assert_eq!(last_backup(cluster.stored_claim(DATA)), latest);
    }
}

#[test]
fn only_a_deleted_backup_of_this_site_changes_its_last_one() {
    let mut cluster = empty_cluster();
    let backup = cluster.start_operation(cluster.new_operation().site_backup(&cluster.objects, false));
    cluster.complete_steps_until(&backup, Phase::Succeeded);
    for (writer, has_backup) in [(ClusterId(8), true), (ClusterId(7), false)] {
        let id = cluster.start_operation(cluster.plan_deletion(None));
        let remaining = [(writer.to_string(), None)].into();
        cluster.report_result(&id, StepResult { remaining, ..StepResult::default() });
        assert_eq!(BackupTarget::read(&cluster.objects).unwrap().unwrap().last_site_backup.is_some(), has_backup);
    }
}

#[test]
fn slow_backup_command_holds_up_only_its_own_namespace() {
    let mut cluster = empty_cluster();
    let ids = [("slow", "a"), ("slow", "b"), ("shop", "a"), ("lab", "a")].map(|(namespace, name)| {
        let mut pod = pod_with_claim(name, name);
        pod["spec"]["nodeName"] = "n1".into();
        for mut object in [claim(name), pod] {
            object["metadata"]["namespace"] = namespace.into();
            cluster.apply(object);
        }
        cluster.run();
        cluster.start_operation(cluster.new_operation().backup(&cluster.objects, namespace, &[name.to_owned()], false))
    });
    let phases = |cluster: &Cluster| ids.each_ref().map(|id| cluster.operation_phase(id));
    cluster.complete_step(&ids[0]);
    assert_eq!(phases(&cluster), [Phase::Copying, Phase::Pending, Phase::Opening, Phase::Pending]);

    cluster.edit_operation(&ids[0], |operation| operation.waiting = Some(AWAITS_COMMAND.to_owned()));
    cluster.run();
    assert_eq!(phases(&cluster), [Phase::Copying, Phase::Pending, Phase::Opening, Phase::Opening]);
    assert_eq!(cluster.waiting_reason(&ids[0]), AWAITS_COMMAND);
    let site = cluster.start_operation(cluster.new_operation().site_backup(&cluster.objects, false));
    assert_eq!(cluster.operation_phase(&site), Phase::Copying);
}

#[test]
fn backups_of_a_node_take_turns_and_leave_room_for_a_move() {
    let mut cluster = database();
    let mut ids = Vec::new();
    for (name, is_scheduled) in [("a", true), ("b", true), ("c", false)] {
        add_claim(&mut cluster, name, "n1");
        ids.push(cluster.start_operation(cluster.plan_backup(name, is_scheduled)));
    }
    let phases = |cluster: &Cluster| ids.iter().map(|id| cluster.operation_phase(id)).collect::<Vec<_>>();
    assert_eq!(phases(&cluster), [Phase::Opening, Phase::Pending, Phase::Pending]);
    let moved = cluster.start_operation(cluster.plan_move(DATA, Some("n2")));
    assert_eq!(cluster.operation_phase(&moved), Phase::Copying);
    cluster.fail_step(&ids[0]);
    assert_eq!(phases(&cluster), [Phase::Failed, Phase::Pending, Phase::Opening], "a user goes first");
}

#[test]
fn site_backup_records_its_result_in_the_target() {
    let mut cluster = empty_cluster();
    let failed = cluster.start_operation(cluster.new_operation().site_backup(&cluster.objects, false));
    cluster.fail_step(&failed);
    cluster.complete_steps_until(&failed, Phase::Failed);
    assert_eq!(
        BackupTarget::read(&cluster.objects).unwrap().unwrap().site_backup_error.as_deref(),
        Some("the disk is full")
    );

    let id = cluster.start_operation(cluster.new_operation().site_backup(&cluster.objects, false));
    cluster.complete_steps_until(&id, Phase::Succeeded);
    let target = BackupTarget::read(&cluster.objects).unwrap().unwrap();
    assert!(target.last_site_backup.is_some() && target.site_backup_error.is_none());
}

#[test]
fn finished_records_are_bounded_in_number_and_age() {
    let mut cluster = empty_cluster();
    for _ in 0..RECENT + 3 {
        let finished = Operation {
            phase: Phase::Succeeded,
            ..cluster.new_operation().site_backup(&cluster.objects, true).unwrap()
        };
        cluster.commit(&create::transaction(&finished).unwrap()).unwrap();
    }
    for (wait, count) in [(SHORT_LIFETIME / 2, RECENT + 3), (SHORT_LIFETIME, RECENT), (LIFETIME, 0)] {
        cluster.now = cluster.now + wait;
        cluster.advance(1);
        assert_eq!(Operation::readable(&cluster.objects).count(), count);
    }
}
