//! Checks of repositories, test restores, and the sample with which a scheduled backup ends.

use quorate_proto::rpc::volume::DEFAULT_VERIFY_BYTES;
use quorate_storage::{
    volume_backup::{
        EVERY, LAST_BACKUP,
        verification::{Fault, Verdict, Verification},
    },
    volume_operation::{Actor, Sample},
};

use super::*;

fn verification(cluster: &Cluster) -> Verification {
    Verification::of_claim(cluster.stored_claim(DATA), "a")
}

/// Ends the copy of a backup or of a test restore with a verdict.
fn report_verdict(cluster: &mut Cluster, id: &str, is_partial: bool, damage: Option<&str>) {
    cluster.complete_steps_until(id, Phase::Copying);
    let fault = damage.map(|error| Fault { is_damage: true, error: error.to_owned() });
    let verdict = Some(Verdict { is_partial, fault });
    cluster.report_result(id, StepResult { snapshot: Some(BACKUP.to_owned()), verdict, ..StepResult::default() });
}

/// Returns a database with a schedule whose next backup is not due yet.
fn scheduled_database() -> Cluster {
    let mut cluster = database();
    let now = cluster.context().wall.to_string();
    cluster.patch(&claim_key(DATA), &json!({"metadata": {"annotations": {EVERY: "1h", LAST_BACKUP: now}}}));
    cluster
}

#[test]
fn check_of_a_repository_runs_on_the_leader_beside_backups() {
    for namespace in [Some("default"), None] {
        let mut cluster = database();
        let plan = |cluster: &Cluster| cluster.new_operation().verify(&cluster.objects, namespace);
        let failed = cluster.start_operation(plan(&cluster));
        assert_eq!(cluster.operation(&failed).actor(), Some(Actor::Leader));
        assert!(matches!(plan(&cluster), Err(CreateError::Duplicate { .. })));
        let backup = cluster.start_operation(cluster.plan_backup(DATA, false));
        cluster.complete_steps_until(&backup, Phase::Succeeded);
        cluster.fail_step(&failed);
        assert_eq!(cluster.operation_phase(&failed), Phase::Failed);

        let passed = cluster.start_operation(plan(&cluster));
        cluster.complete_step(&passed);
        assert_eq!(cluster.operation_phase(&passed), Phase::Succeeded);
    }
}

#[test]
fn test_restore_touches_no_pod_and_records_its_verdict() {
    let mut cluster = database();
    let damaged = cluster.start_operation(cluster.plan_test_restore(DATA));
    assert!(cluster.is_released(DATA));
    report_verdict(&mut cluster, &damaged, false, Some("a pack is rotten"));
    cluster.complete_steps_until(&damaged, Phase::Failed);
    assert_eq!(cluster.operation_error(&damaged), "a pack is rotten");
    assert_eq!(verification(&cluster).damage(), Some("a pack is rotten"));

    let passed = cluster.start_operation(cluster.plan_test_restore(DATA));
    report_verdict(&mut cluster, &passed, false, None);
    assert_eq!(cluster.operation_phase(&passed), Phase::Succeeded);
    assert!(verification(&cluster).fault.is_none() && verification(&cluster).passed.is_some());
    assert_eq!(cluster.show(), ["db n1 Ready"]);
}

#[test]
fn test_restore_without_a_verdict_has_not_passed() {
    let mut cluster = database();
    let id = cluster.start_operation(cluster.plan_test_restore(DATA));
    cluster.complete_steps_until(&id, Phase::Failed);
    assert_eq!(verification(&cluster).passed, None);
}

#[test]
fn scheduled_backup_ends_with_a_sample_until_one_has_passed() {
    let mut cluster = scheduled_database();
    let manual = cluster.start_operation(cluster.plan_backup(DATA, false));
    assert_eq!(cluster.operation(&manual).sample, None);
    cluster.complete_steps_until(&manual, Phase::Succeeded);

    // A backup without a verdict verifies nothing.
    let ignored = cluster.start_operation(cluster.plan_backup(DATA, true));
    cluster.complete_steps_until(&ignored, Phase::Succeeded);
    assert_eq!(verification(&cluster).passed, None);

    let sampled = cluster.start_operation(cluster.plan_backup(DATA, true));
    assert_eq!(cluster.operation(&sampled).sample, Some(Sample { bytes: DEFAULT_VERIFY_BYTES / 4, seed: 0 }));
    report_verdict(&mut cluster, &sampled, true, None);
    cluster.complete_steps_until(&sampled, Phase::Succeeded);
    assert!(verification(&cluster).passed.is_some() && verification(&cluster).is_partial);
    assert_eq!(cluster.operation(&sampled).error, None);

    let next = cluster.start_operation(cluster.plan_backup(DATA, true));
    assert_eq!(cluster.operation(&next).sample, None);
}

#[test]
fn backups_carry_a_warning_while_a_sample_is_known_to_be_damaged() {
    let mut cluster = scheduled_database();
    let sampled = cluster.start_operation(cluster.plan_backup(DATA, true));
    report_verdict(&mut cluster, &sampled, true, Some("a pack is rotten"));
    // The error keeps the step of this phase from expiring older backups.
    assert_eq!(cluster.operation_phase(&sampled), Phase::Pruning);
    let warning = "the backup is written, but may not restore: a pack is rotten";
    assert_eq!(cluster.operation_error(&sampled), warning);
    cluster.complete_steps_until(&sampled, Phase::Succeeded);

    let manual = cluster.start_operation(cluster.plan_backup(DATA, false));
    cluster.complete_steps_until(&manual, Phase::Succeeded);
    assert_eq!(cluster.operation_error(&manual), warning);
}
