//! Claims that are deleted while a clone or a backup has yet to read them.

use super::*;
use crate::testing::pod_with_claim;

/// Returns a cluster in which the claim `data` has a volume on n1, and no pod.
fn unused_claim() -> Cluster {
    let mut cluster = empty_cluster();
    cluster.apply(claim("data"));
    let pod = cluster.apply(pod_with_claim("user", "data"));
    cluster.run();
    cluster.remove(&pod);
    cluster.run();
    cluster
}

fn delete_claim(cluster: &mut Cluster, name: &str) {
    cluster.patch(&claim_key(name), &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
}

/// Lets the cluster converge, and returns the names of the claims that remain.
fn remaining_claims(cluster: &mut Cluster) -> Vec<String> {
    cluster.run();
    cluster.objects.list(&PERSISTENTVOLUMECLAIMS).map(|claim| claim.object.name().to_owned()).collect()
}

/// Returns the ID of the operation that fills a claim.
fn clone_operation(cluster: &Cluster, claim: &str) -> String {
    let mut operations = Operation::readable(&cluster.objects).map(|(_, operation)| operation);
    operations.find(|operation| operation.volumes[0].claim == claim).unwrap().id
}

#[test]
fn source_stays_until_its_clone_has_the_data() {
    for phase in [None, Some(Phase::Pending), Some(Phase::Copying)] {
        let mut cluster = unused_claim();
        let is_queued = phase == Some(Phase::Pending);
        let backup = is_queued.then(|| cluster.start_operation(cluster.plan_backup("data", false)));
        cluster.apply(clone_of("copy", "data"));
        if let Some(phase) = phase {
            cluster.run();
            assert_eq!(cluster.operation_phase(&clone_operation(&cluster, "copy")), phase);
        }
        delete_claim(&mut cluster, "data");
        cluster.run();
        if let Some(backup) = backup {
            cluster.complete_steps_until(&backup, Phase::Succeeded);
        }
        let id = clone_operation(&cluster, "copy");
        assert_eq!(cluster.operation_phase(&id), Phase::Copying, "{phase:?}");
        assert!(!cluster.volume_of("data").is_terminating(), "{phase:?}");

        cluster.complete_step(&id);
        assert_eq!(remaining_claims(&mut cluster), ["copy"], "{phase:?}");
        assert!(cluster.is_released("copy"));
        assert_eq!(cluster.objects.list(&PERSISTENTVOLUMES).count(), 1);
    }
}

#[test]
fn source_of_a_failed_clone_stays_and_can_be_cloned_again() {
    let mut cluster = unused_claim();
    cluster.apply(clone_of("copy", "data"));
    cluster.run();
    delete_claim(&mut cluster, "data");
    let failed = clone_operation(&cluster, "copy");
    cluster.fail_step(&failed);
    cluster.complete_steps_until(&failed, Phase::Failed);
    let reason = cluster.run().reasons[&claim_key("data")].clone();
    assert_eq!(reason, "the claim will be deleted when its clone copy has the data, or is deleted");

    cluster.apply(clone_of("retry", "data"));
    cluster.run();
    let retry = clone_operation(&cluster, "retry");
    cluster.complete_steps_until(&retry, Phase::Succeeded);
    assert_eq!(remaining_claims(&mut cluster), ["copy", "data", "retry"]);
    delete_claim(&mut cluster, "copy");
    assert_eq!(remaining_claims(&mut cluster), ["retry"]);
}

#[test]
fn source_stays_for_a_clone_that_cannot_start() {
    let mut cluster = unused_claim();
    let mut copy = clone_of("copy", "data");
    copy["spec"]["storageClassName"] = "misspelt".into();
    cluster.apply(copy);
    delete_claim(&mut cluster, "data");
    assert_eq!(remaining_claims(&mut cluster), ["copy", "data"]);
    assert_eq!(Operation::readable(&cluster.objects).count(), 0);
}

#[test]
fn source_stays_for_the_clone_of_its_unfinished_clone() {
    let mut cluster = unused_claim();
    cluster.apply(clone_of("first", "data"));
    cluster.apply(clone_of("second", "first"));
    cluster.run();
    for name in ["data", "first"] {
        delete_claim(&mut cluster, name);
    }
    assert_eq!(remaining_claims(&mut cluster), ["data", "first", "second"]);
    delete_claim(&mut cluster, "second");
    assert_eq!(remaining_claims(&mut cluster), [""; 0]);
}

#[test]
fn claims_that_are_deleted_together_do_not_wait_for_each_other() {
    let mut cluster = unused_claim();
    for (name, source) in [("copy", "data"), ("one", "other"), ("other", "one")] {
        cluster.apply(clone_of(name, source));
    }
    cluster.run();
    for name in ["copy", "data", "one", "other"] {
        delete_claim(&mut cluster, name);
    }
    assert_eq!(remaining_claims(&mut cluster), [""; 0]);
}

#[test]
fn lost_source_does_not_wait_for_its_clone() {
    let mut cluster = unused_claim();
    cluster.remove(&node_key("n1"));
    cluster.apply(clone_of("copy", "data"));
    cluster.run();
    delete_claim(&mut cluster, "data");
    assert_eq!(remaining_claims(&mut cluster), ["copy"]);
}

#[test]
fn claim_stays_until_its_backup_has_ended() {
    for phase in [Phase::Pending, Phase::Opening, Phase::Copying] {
        for succeeds in [true, false] {
            let mut cluster = unused_claim();
            // A deletion in the repository keeps the backup pending, without a lock on its claim.
            let deletion = cluster.start_operation(cluster.plan_deletion(Some("default")));
            let id = cluster.start_operation(cluster.plan_backup("data", false));
            if phase != Phase::Pending {
                cluster.complete_step(&deletion);
            }
            cluster.complete_steps_until(&id, phase);
            delete_claim(&mut cluster, "data");
            assert_eq!(remaining_claims(&mut cluster), ["data"], "{phase:?}");

            cluster.complete_steps_until(&deletion, Phase::Succeeded);
            cluster.complete_steps_until(&id, Phase::Copying);
            assert_eq!(remaining_claims(&mut cluster), ["data"], "{phase:?}");
            if succeeds {
                cluster.complete_step(&id);
            } else {
                cluster.fail_step(&id);
            }
            assert_eq!(cluster.operation_phase(&id), if succeeds { Phase::Succeeded } else { Phase::Aborting });
            assert_eq!(remaining_claims(&mut cluster), [""; 0], "{phase:?}");
        }
    }
}

#[test]
fn terminating_claim_can_be_backed_up_but_not_written() {
    let mut cluster = database();
    delete_claim(&mut cluster, DATA);
    cluster.run();
    for refused in [cluster.plan_move(DATA, Some("n2")), cluster.plan_restore(DATA)] {
        assert!(matches!(refused, Err(CreateError::Terminating { .. })), "{refused:?}");
    }
    let id = cluster.start_operation(cluster.plan_backup(DATA, false));
    cluster.complete_steps_until(&id, Phase::Succeeded);
    assert_eq!(cluster.operation(&id).snapshot.as_deref(), Some(BACKUP));
}
