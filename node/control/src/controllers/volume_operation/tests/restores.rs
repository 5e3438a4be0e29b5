//! Restores and clones: no pod starts before the data is there.

use quorate_storage::volume_operation::{Origin, create::Hold, markers};

use super::*;
use crate::{
    controllers::volume_operation::ending::RETRY_INTERVAL,
    object::taint,
    testing::{claim, node, pod_with_claim},
};

fn lost_database() -> Cluster {
    let mut cluster = database();
    cluster.remove(&node_key("n1"));
    cluster.run();
    assert_eq!(cluster.show(), ["db - Pending"]);
    cluster
}

pub(super) fn plan_site_restore(cluster: &Cluster, claim: &str, minimum_nodes: u32) -> Result<Operation, CreateError> {
    let action = Action::Restore { force: false, minimum_nodes };
    Ok(Operation { action, origin: Origin::SiteRestore, ..cluster.plan_restore(claim)? })
}

#[test]
fn restore_downloads_while_the_pod_runs_and_then_rolls_forward() {
    let mut cluster = database();
    let id = cluster.start_operation(cluster.plan_restore(DATA));
    cluster.complete_steps_until(&id, Phase::Copying);
    assert_eq!(cluster.show(), ["db n1 Ready"]);
    cluster.complete_steps_until(&id, Phase::Finishing);

    cluster.edit_operation(&id, |operation| operation.is_cancelled = true);
    cluster.fail_step(&id);
    cluster.advance(RETRY_INTERVAL.as_secs());
    assert_eq!((cluster.operation_phase(&id), cluster.operation(&id).outcome), (Phase::Finishing, None));
    assert_eq!(cluster.show(), ["db - Pending"]);

    cluster.complete_step(&id);
    assert_eq!(cluster.show(), ["db n1 Ready"]);
    cluster.complete_steps_until(&id, Phase::Succeeded);
}

#[test]
fn lost_claim_gets_a_node_and_its_pod_waits_for_the_data() {
    let mut cluster = lost_database();
    let id = cluster.start_operation(cluster.plan_restore(DATA));
    for phase in [Phase::Opening, Phase::Copying, Phase::Stopping, Phase::Finishing] {
        cluster.complete_steps_until(&id, phase);
        assert_eq!(cluster.show(), ["db - Pending"], "{phase:?}");
    }
    assert!(Hold::awaits_data(cluster.stored_claim(DATA)));
    cluster.complete_step(&id);
    assert_eq!(cluster.show(), ["db n2 Ready"]);
}

#[test]
fn failed_restore_leaves_a_lost_claim_adoptable() {
    for phase in [Phase::Opening, Phase::Copying, Phase::Stopping] {
        let mut cluster = lost_database();
        let id = cluster.start_operation(cluster.plan_restore(DATA));
        cluster.complete_steps_until(&id, phase);
        cluster.fail_step(&id);
        assert_eq!(cluster.stored_claim(DATA).text(&["status", "phase"]), Some("Lost"));
        assert!(cluster.is_released(DATA));
        assert_eq!(cluster.show(), ["db - Pending"]);
    }
}

#[test]
fn claim_stays_held_if_its_node_is_deleted_while_its_data_is_replaced() {
    for phase in [Phase::Copying, Phase::Stopping, Phase::Finishing] {
        let mut cluster = database();
        let id = cluster.start_operation(cluster.plan_restore(DATA));
        cluster.complete_steps_until(&id, phase);
        cluster.remove(&node_key("n1"));
        cluster.run();
        assert_eq!(cluster.operation_phase(&id), Phase::Failed, "{phase:?}");
        assert_eq!(Hold::of(cluster.stored_claim(DATA)), (phase == Phase::Finishing).then_some(Hold::Unrestored));

        let again = cluster.start_operation(cluster.plan_restore(DATA));
        cluster.complete_steps_until(&again, Phase::Succeeded);
        assert_eq!(cluster.show(), ["db n2 Ready"]);
    }
}

#[test]
fn restore_of_a_lost_claim_outdates_the_old_copy() {
    let mut cluster = database();
    let moved = cluster.start_operation(cluster.plan_move(DATA, Some("n3")));
    cluster.complete_steps_until(&moved, Phase::Succeeded);
    cluster.remove(&node_key("n3"));
    cluster.run();
    let old_marker = persistent_volume::target_marker(&moved);
    let id = cluster.start_operation(cluster.plan_restore(DATA));
    cluster.complete_steps_until(&id, Phase::Stopping);
    assert!(!markers::is_outdated(cluster.volume_of(DATA), Some(&old_marker)));
    assert!(!markers::is_outdated(cluster.volume_of(DATA), None));

    cluster.complete_steps_until(&id, Phase::Succeeded);
    assert!(markers::is_outdated(cluster.volume_of(DATA), Some(&old_marker)));
    assert!(markers::is_outdated(cluster.volume_of(DATA), None));
    assert!(!markers::is_outdated(cluster.volume_of(DATA), Some(&markers::restored_marker(&id))));
}

#[test]
fn new_claim_stays_held_until_a_restore_succeeds() {
    let mut cluster = empty_cluster();
    cluster.apply(claim("data"));
    let failed = cluster.start_operation(cluster.plan_restore("data"));
    cluster.apply(pod_with_claim("user", "data"));
    cluster.fail_step(&failed);
    assert_eq!(cluster.show(), ["user - Pending"]);

    let id = cluster.start_operation(cluster.plan_restore("data"));
    cluster.complete_steps_until(&id, Phase::Succeeded);
    assert_eq!(cluster.show(), [format!("user {} Ready", cluster.volume_node("data"))]);
}

#[test]
fn site_restore_waits_for_nodes_and_spreads_future_replicas() {
    let mut cluster = empty_cluster();
    cluster.apply(statefulset("db", 3, "db:1"));
    cluster.run();
    for name in ["n1", "n2", "n3"] {
        cluster.remove(&node_key(name));
    }
    cluster.apply(node("m1"));
    cluster.advance(1);
    let claims = ["data-db-0", "data-db-1", "data-db-2"];
    let ids = claims.map(|claim| cluster.start_operation(plan_site_restore(&cluster, claim, 3)));
    assert!(cluster.waiting_reason(&ids[0]).contains("waiting for 3 nodes"));

    cluster.apply(node("m2"));
    cluster.apply(node("m3"));
    cluster.advance(1);
    for id in &ids {
        cluster.complete_steps_until(id, Phase::Succeeded);
    }
    assert_eq!(cluster.show(), ["db m1 Ready", "db m2 Ready", "db m3 Ready"]);
}

#[test]
fn site_restore_waits_until_a_joined_node_has_lost_its_taint() {
    let mut cluster = empty_cluster();
    cluster.apply(statefulset("db", 2, "db:1"));
    cluster.run();
    for name in ["n1", "n2", "n3"] {
        cluster.remove(&node_key(name));
    }
    cluster.apply(node("m1"));
    cluster.advance(1);
    let ids = ["data-db-0", "data-db-1"].map(|claim| cluster.start_operation(plan_site_restore(&cluster, claim, 2)));

    // A node is registered before it is Ready, and so gets the taint.
    cluster.apply(node("m2"));
    cluster.set_node_ready("m2", "False");
    cluster.advance(1);
    cluster.set_node_ready("m2", "True");
    assert!(taint::has_failure_taint(&cluster.get(&node_key("m2")).object));
    cluster.run();
    assert_eq!(ids.map(|id| cluster.operation(&id).node.unwrap().name), ["m1", "m2"]);
}

#[test]
fn site_restore_keeps_data_that_a_node_has_adopted() {
    let mut cluster = lost_database();
    let id = cluster.start_operation(plan_site_restore(&cluster, DATA, 1));
    cluster.complete_steps_until(&id, Phase::Copying);
    let mut adopted = cluster.volume_of(DATA).clone();
    persistent_volume::assign(&mut adopted, &cluster.get(&node_key("n2")).object);
    cluster.apply(adopted.into_value());
    cluster.run();
    assert!(cluster.operation_error(&id).contains("which was kept"));
    assert_eq!(cluster.show(), ["db n2 Ready"]);
}

#[test]
fn clone_is_filled_on_the_node_of_its_source() {
    for succeeds in [true, false] {
        let mut cluster = database();
        cluster.apply(clone_of("copy", DATA));
        cluster.apply(pod_with_claim("user", "copy"));
        cluster.run();
        assert_eq!(cluster.show(), ["db n1 Ready", "user - Pending"]);
        assert_eq!(cluster.volume_node("copy"), "n1");
        let id = cluster.stored_claim(DATA).annotation(LOCK).unwrap().to_owned();
        if succeeds {
            cluster.complete_step(&id);
        } else {
            cluster.fail_step(&id);
        }
        assert_eq!(cluster.show()[1], if succeeds { "user n1 Ready" } else { "user - Pending" });
        assert!(cluster.is_released(DATA));
        assert_eq!(Operation::readable(&cluster.objects).count(), 1);
    }
}

#[test]
fn clone_waits_for_its_source() {
    let mut cluster = empty_cluster();
    let copy = cluster.apply(clone_of("copy", DATA));
    assert_eq!(cluster.run().reasons[&copy], format!("waiting to copy claim {DATA}: claim {DATA} not found"));
    cluster.apply(statefulset("db", 1, "db:1"));
    cluster.run();
    assert_eq!(cluster.volume_node("copy"), "n1");
}

#[test]
fn unreadable_operation_keeps_its_record_and_its_lock() {
    let mut cluster = database();
    let id = cluster.start_operation(cluster.plan_restore(DATA));
    cluster.complete_steps_until(&id, Phase::Finishing);
    let key = cluster.operation(&id).key().unwrap();
    cluster.patch(&key, &json!({"spec": {"operation": {"phase": "Unknown"}}}));
    cluster.run();
    assert!(Operation::find(&cluster.objects, &id).is_err());
    assert_eq!(cluster.stored_claim(DATA).annotation(LOCK), Some(id.as_str()));
}

#[test]
fn operations_wait_while_the_backup_target_is_unreadable() {
    let mut cluster = database();
    let id = cluster.start_operation(cluster.plan_restore(DATA));
    let key = quorate_storage::backup_target::target_key().unwrap();
    cluster.patch(&key, &json!({"spec": {"backupTarget": {"configured": "never"}}}));
    cluster.run();
    assert_eq!(cluster.operation_phase(&id), Phase::Opening);
    assert!(cluster.waiting_reason(&id).contains("Cluster/backup-target is unreadable"));
    assert!(matches!(cluster.plan_backup(DATA, false), Err(CreateError::Record(_))));
}
