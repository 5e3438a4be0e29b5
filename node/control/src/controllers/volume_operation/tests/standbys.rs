//! Standbys: their records, their nodes, and the operations that use their copies.

use quorate_objects::{feature_gate::ClusterVersion, record::Record};
use quorate_storage::standby::{
    LEFT_DATA, LeftData, Report, STANDBY, STANDBY_FAILOVER, STANDBY_NODE, Standby, Takeover,
    lease::{ArmingState, Transition},
};

use super::*;

/// Returns a cluster whose database is on n1, and has a whole copy on n2.
fn with_standby() -> Cluster {
    let mut cluster = database();
    cluster.patch(&claim_key(DATA), &json!({"metadata": {"annotations": {STANDBY: "true", STANDBY_NODE: "n2"}}}));
    cluster.run();
    assert_eq!(Standby::readable(&cluster.objects).count(), 0, "the upgrade is not finalized");
    let release = Record::write(&ClusterVersion::current(ClusterId(7)), &cluster.objects, Txn::new()).unwrap();
    cluster.commit(&release).unwrap();
    cluster.run();
    cluster.patch(&claim_key(DATA), &json!({"metadata": {"annotations": {STANDBY_NODE: null}}}));
    cluster.report_copy();
    assert_eq!(cluster.roles(), "n1 n2 1");
    cluster
}

impl Cluster {
    fn standby(&self) -> Standby {
        Standby::of_claim(&self.objects, self.stored_claim(DATA)).unwrap()
    }

    /// Returns the primary, the standby node and the term.
    fn roles(&self) -> String {
        let Standby { primary, node, term, .. } = self.standby();
        format!("{} {} {term}", primary.name, node.as_ref().map_or("-", |node| &node.name))
    }

    fn report_copy(&mut self) {
        self.edit_report(|report| report.has_copy = true);
    }

    fn edit_report(&mut self, edit: impl FnOnce(&mut Report)) {
        let mut standby = self.standby();
        edit(&mut standby.report);
        self.commit(&Record::write(&standby, &self.objects, Txn::new()).unwrap()).unwrap();
        self.run();
    }

    fn plan_failover(&self, accepts_loss: bool) -> Result<Operation, CreateError> {
        self.new_operation().failover(&self.objects, "default", &[DATA.to_owned()], accepts_loss, false)
    }

    fn arm(&mut self) {
        let mut standby = self.standby();
        standby.arming = standby.arming.after(Transition::Arm(standby.arming.serial + 1)).unwrap();
        self.commit(&Record::write(&standby, &self.objects, Txn::new()).unwrap()).unwrap();
        self.run();
    }

    /// Stores a takeover together with its operation, as a member does for the standby node.
    fn take_over(&mut self) -> String {
        let (operation, mut standby) = (self.plan_takeover().unwrap(), self.standby());
        standby.arming = standby.arming.after(Transition::TakeOver(standby.arming.serial)).unwrap();
        standby.takeover = Some(Takeover { from: "n1".into(), to: "n2".into(), copied_until: 1, served_until: 2 });
        let txn = Record::write(&standby, &self.objects, create::transaction(&operation).unwrap());
        self.commit(&txn.unwrap()).unwrap();
        self.run();
        operation.id
    }

    fn plan_takeover(&self) -> Result<Operation, CreateError> {
        self.new_operation().takeover(&self.objects, "default", &[DATA.to_owned()])
    }

    fn lose(&mut self, node: &str) {
        self.partitioned.push(node.to_owned());
        self.advance(60);
    }
}

#[test]
fn failover_of_a_ready_primary_is_a_move_that_swaps_the_roles() {
    let mut cluster = with_standby();
    let id = cluster.start_operation(cluster.plan_failover(false));
    assert_eq!(cluster.operation(&id).standby, Some(cluster.standby().name));
    cluster.complete_steps_until(&id, Phase::Finishing);
    assert_eq!(cluster.roles(), "n1 n2 1");
    cluster.complete_step(&id);
    assert_eq!((cluster.roles().as_str(), cluster.standby().report.has_copy), ("n2 n1 2", false));
    assert_eq!(cluster.show(), ["db n2 Ready"]);
}

#[test]
fn drain_prefers_the_standby_and_another_move_keeps_it() {
    let mut cluster = with_standby();
    let id = cluster.start_operation(cluster.plan_move(DATA, Some("n3")));
    assert_eq!(cluster.operation(&id).standby, None);
    cluster.complete_steps_until(&id, Phase::Succeeded);
    assert_eq!(cluster.roles(), "n3 n2 2");
    let id = cluster.start_operation(cluster.plan_move(DATA, None));
    assert_eq!(cluster.operation(&id).target().unwrap().name, "n2");
}

#[test]
fn failover_ends_the_operation_on_the_lost_node_and_names_the_data_that_stays() {
    let mut cluster = with_standby();
    let backup = cluster.start_operation(cluster.plan_backup(DATA, false));
    cluster.complete_steps_until(&backup, Phase::Copying);
    cluster.lose("n1");
    assert!(matches!(cluster.plan_failover(false), Err(CreateError::PrimaryLost { .. })));
    let id = cluster.start_operation(cluster.plan_failover(true));
    assert!(cluster.operation_error(&backup).contains("failover"));
    cluster.complete_steps_until(&id, Phase::Succeeded);
    assert_eq!(cluster.roles(), "n2 n3 2");
    assert_eq!(cluster.show(), ["db n2 Ready"]);
    assert_eq!(cluster.stored_claim(DATA).annotation(LEFT_DATA), Some("n1"));
}

#[test]
fn emptied_primary_keeps_its_standby_node_and_is_given_up_only_with_consent() {
    let mut cluster = with_standby();
    cluster.edit_report(|report| report.emptied = Some(DATA.to_owned()));
    cluster.patch(&claim_key(DATA), &annotation(STANDBY_NODE, "n3"));
    cluster.run();
    assert_eq!(cluster.roles(), "n1 n2 1");
    assert!(matches!(cluster.plan_failover(false), Err(CreateError::PrimaryLost { .. })));
    let id = cluster.start_operation(cluster.plan_failover(true));
    cluster.complete_steps_until(&id, Phase::Succeeded);
    assert_eq!((cluster.roles().as_str(), cluster.standby().report.damage()), ("n2 n3 2", None));
    assert_eq!(cluster.show(), ["db n2 Ready"]);
}

#[test]
fn no_move_ends_the_protection_of_the_only_copy() {
    let mut cluster = with_standby();
    let switch = cluster.start_operation(cluster.plan_failover(false));
    cluster.complete_steps_until(&switch, Phase::Stopping);
    cluster.edit_report(|report| report.emptied = Some(DATA.to_owned()));
    cluster.lose("n2");
    cluster.advance(120);
    cluster.partitioned.clear();
    cluster.advance(10);
    cluster.complete_steps_until(&switch, Phase::Failed);
    assert_eq!((cluster.roles().as_str(), cluster.standby().restored_in), ("n1 n2 2", 0));
    for target in ["n2", "n3"] {
        let id = cluster.start_operation(cluster.plan_move(DATA, Some(target)));
        assert!(cluster.operation_error(&id).contains("may have the only copy"));
    }

    cluster.edit_report(|report| (report.emptied, report.delay) = (None, Some("slow".to_owned())));
    assert!(matches!(cluster.plan_failover(false), Err(CreateError::StandbyBehind { .. })));
    assert!(matches!(cluster.plan_failover(true), Err(CreateError::PrimaryReturned { .. })));
    cluster.edit_report(|report| report.is_outdated = true);
    assert!(cluster.plan_failover(true).unwrap().is_failover());
}

#[test]
fn left_data_is_remembered_for_each_node_and_set_aside_by_a_return() {
    let mut claim = database().stored_claim(DATA).clone();
    for (node, lost, expected) in [("n2", Some("n1"), "n1"), ("n3", Some("n2"), "n1,n2"), ("n1", None, "n1:aside,n2")] {
        LeftData::record_arrival(&mut claim, node, lost);
        assert_eq!(claim.annotation(LEFT_DATA), Some(expected));
    }
}

#[test]
fn cordoned_standby_node_keeps_its_copy_and_is_an_obstacle() {
    let mut cluster = with_standby();
    for is_cordoned in [true, false] {
        cluster.patch(&node_key("n2"), &json!({"spec": {"unschedulable": is_cordoned}}));
        cluster.run();
        assert_eq!((cluster.roles().as_str(), cluster.standby().obstacle.is_some()), ("n1 n2 1", is_cordoned));
    }
}

#[test]
fn standby_outlasts_the_deletion_of_its_primary() {
    let mut cluster = with_standby();
    cluster.lose("n1");
    cluster.remove(&node_key("n1"));
    cluster.advance(600);
    assert_eq!(cluster.roles(), "n1 n2 1");
    let id = cluster.start_operation(cluster.plan_failover(true));
    cluster.complete_steps_until(&id, Phase::Succeeded);
    assert_eq!(cluster.volume_node(DATA), "n2");
}

#[test]
fn lost_standby_node_is_replaced_after_the_time_for_a_reboot() {
    let mut cluster = with_standby();
    cluster.lose("n2");
    assert_eq!(cluster.roles(), "n1 n2 1");
    cluster.advance(330);
    assert_eq!((cluster.roles().as_str(), cluster.standby().report.has_copy), ("n1 n3 1", false));
}

#[test]
fn copy_reaches_only_a_node_that_the_pods_may_run_on() {
    let mut cluster = with_standby();
    cluster.patch(&node_key("n1"), &json!({"metadata": {"labels": {"site": "shop"}}}));
    let mut set = statefulset("db", 1, "db:1");
    set["spec"]["template"]["spec"]["nodeSelector"] = json!({"site": "shop"});
    cluster.apply(set);
    cluster.run();
    assert_eq!(cluster.roles(), "n1 - 1");
    assert!(cluster.standby().obstacle.unwrap().contains("no other node can run its pods"));
    cluster.patch(&node_key("n3"), &json!({"metadata": {"labels": {"site": "shop"}}}));
    cluster.run();
    assert_eq!((cluster.roles().as_str(), cluster.standby().obstacle), ("n1 n3 1", None));
}

#[test]
fn restore_starts_a_term_and_the_annotation_ends_the_standby() {
    let mut cluster = with_standby();
    let id = cluster.start_operation(cluster.plan_restore(DATA));
    cluster.complete_steps_until(&id, Phase::Succeeded);
    assert_eq!(cluster.roles(), "n1 n2 2");
    cluster.patch(&claim_key(DATA), &annotation(STANDBY, "false"));
    cluster.run();
    assert_eq!(Standby::readable(&cluster.objects).count(), 0);
}

#[test]
fn takeover_moves_the_data_and_is_remembered_while_its_writes_are_set_aside() {
    let mut cluster = with_standby();
    cluster.arm();
    assert!(matches!(cluster.plan_takeover(), Err(CreateError::PrimaryReturned { .. })));
    cluster.lose("n1");
    let id = cluster.take_over();
    cluster.complete_steps_until(&id, Phase::Succeeded);
    assert_eq!((cluster.roles().as_str(), cluster.standby().arming.state), ("n2 n3 2", ArmingState::Disarmed));
    assert!(cluster.standby().takeover.is_some());
    cluster.patch(&claim_key(DATA), &json!({"metadata": {"annotations": {LEFT_DATA: null}}}));
    cluster.run();
    assert_eq!(cluster.standby().takeover, None);
}

#[test]
fn takeover_that_the_record_lacks_moves_nothing() {
    let mut cluster = with_standby();
    cluster.arm();
    cluster.lose("n1");
    let id = cluster.start_operation(cluster.plan_takeover());
    assert!(cluster.operation_error(&id).contains("has not taken over"));
    assert_eq!(cluster.volume_node(DATA), "n1");
}

#[test]
fn primary_may_serve_again_once_a_takeover_has_failed() {
    let mut cluster = with_standby();
    cluster.arm();
    cluster.lose("n1");
    let id = cluster.take_over();
    assert_eq!(cluster.standby().arming.state, ArmingState::TakenOver);
    cluster.partitioned.clear();
    cluster.advance(10);
    cluster.complete_steps_until(&id, Phase::Failed);
    assert_eq!((cluster.volume_node(DATA), cluster.standby().arming.state), ("n1", ArmingState::Disarmed));
    assert_eq!(cluster.show(), ["db n1 Ready"]);
}

#[test]
fn whatever_rules_a_takeover_out_disarms() {
    let changes: [fn(&mut Cluster); 5] = [
        |cluster| cluster.patch(&claim_key(DATA), &annotation(STANDBY_FAILOVER, "manual")),
        |cluster| cluster.patch(&claim_key(DATA), &annotation(STANDBY_NODE, "n3")),
        |cluster| cluster.edit_report(|report| report.difference = Some(1)),
        |cluster| cluster.set_node_condition("n1", "PodNetworkRelayed", "True"),
        |cluster| cluster.remove(&node_key("n3")),
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let mut cluster = with_standby();
        cluster.arm();
        cluster.patch(&claim_key(DATA), &annotation(STANDBY_FAILOVER, "5m"));
        cluster.run();
        assert_eq!((cluster.standby().is_armed(), cluster.standby().failover_seconds), (true, Some(300)));
        change(&mut cluster);
        cluster.run();
        assert_eq!(cluster.standby().arming.state, ArmingState::Disarmed, "{index}");
        assert_eq!(cluster.standby().manual_because.is_some(), index >= 3, "{index}");
    }
}

#[test]
fn switch_that_fails_with_its_primary_leaves_the_standby_armed() {
    let mut cluster = with_standby();
    cluster.arm();
    let switch = cluster.start_operation(cluster.plan_failover(false));
    cluster.complete_steps_until(&switch, Phase::Stopping);
    cluster.lose("n1");
    cluster.advance(120);
    cluster.complete_steps_until(&switch, Phase::Failed);
    assert_eq!((cluster.roles().as_str(), cluster.standby().is_armed()), ("n1 n2 1", true));
    let id = cluster.take_over();
    cluster.complete_steps_until(&id, Phase::Succeeded);
    assert_eq!(cluster.roles(), "n2 n3 2");
}

#[test]
fn returned_primary_serves_although_the_end_of_a_takeover_waits_for_the_standby_node() {
    let mut cluster = with_standby();
    cluster.arm();
    cluster.lose("n1");
    let id = cluster.take_over();
    cluster.partitioned.clear();
    cluster.lose("n2");
    assert!(!cluster.operation(&id).phase.is_final());
    assert_eq!((cluster.volume_node(DATA), cluster.standby().arming.state), ("n1", ArmingState::Disarmed));
}
