//! Tests of the rules by which a member answers calls.

use quorate_objects::{
    kinds::{CLUSTERS, Kind, NODES},
    object::Object,
};
use quorate_proto::{ids::ClusterId, rpc::volume::TargetCredentials};
use quorate_storage::{
    backup_target::location::Location,
    volume_operation::{NodeRef, StepResult},
};
use serde_json::{Value, json};

use super::*;

const ACTOR: Tenant = Tenant::Node(NodeId(1));
const OTHER: Tenant = Tenant::Node(NodeId(2));

fn put(snapshot: &mut Snapshot, kind: &Kind, name: &str, spec: &Value) {
    let metadata = json!({"name": name, "uid": format!("uid-{name}")});
    let object = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": metadata, "spec": spec});
    let document = Object::from_value(object).unwrap().to_document();
    snapshot.commit(&Txn::new().put(kind.key(None, name).unwrap(), document)).unwrap();
}

/// Returns a cluster with a target, two nodes, and the backup `op` of a volume on the first one.
fn backup_in(phase: Phase) -> Snapshot {
    let (mut snapshot, cluster) = (Snapshot::default(), ClusterId(7));
    put(&mut snapshot, &CLUSTERS, "cluster", &json!({"clusterId": cluster}));
    for id in [1, 2] {
        let spec = json!({"providerID": format!("quorate://{cluster}/{}", NodeId(id))});
        put(&mut snapshot, &NODES, &format!("n{id}"), &spec);
    }
    let action = Action::Backup { is_scheduled: false };
    let mut operation = Operation::new("op".to_owned(), cluster, Some("shop".to_owned()), action, 0);
    operation.phase = phase;
    operation.node = Some(NodeRef { name: "n1".to_owned(), uid: "uid-n1".to_owned() });
    let txn = Txn::new().put(operation.key().unwrap(), operation.to_document());
    let target = BackupTarget::new("t".to_owned(), Location::parse("/backups").unwrap(), 0);
    let credentials = TargetCredentials { password: "master".to_owned(), ..TargetCredentials::default() };
    snapshot.commit(&target.write_with_credentials(&credentials, &snapshot, txn).unwrap()).unwrap();
    snapshot
}

#[test]
fn node_gets_only_the_password_of_its_namespace() {
    let of_node = begin(&backup_in(Phase::Copying), ACTOR, "op", Phase::Copying).unwrap().repository.unwrap();
    assert_eq!(of_node.location.as_str(), "/backups/namespaces/shop");
    assert_eq!(of_node.credentials.password, own_password("master", Some("shop")));
    let for_unlocking = begin(&backup_in(Phase::Aborting), ACTOR, "op", Phase::Aborting).unwrap().repository;
    assert_eq!(for_unlocking, Some(of_node));
}

#[test]
fn only_the_actor_of_the_current_phase_may_begin_or_report() {
    let (snapshot, report) = (backup_in(Phase::Copying), Report::Waiting(Some("a lock".to_owned())));
    for (tenant, id, phase) in [
        (OTHER, "op", Phase::Copying),
        (Tenant::Leader, "op", Phase::Copying),
        (ACTOR, "op", Phase::Stopping),
        (ACTOR, "gone", Phase::Copying),
    ] {
        assert_eq!(begin(&snapshot, tenant, id, phase), Err(CallError::Superseded));
        assert_eq!(plan_report(&snapshot, tenant, id, phase, &report), Err(CallError::Superseded));
    }
}

#[test]
fn outcome_can_be_repeated_but_not_changed() {
    let mut snapshot = backup_in(Phase::Copying);
    let done = Report::Outcome(StepOutcome::Done(StepResult::default()));
    let failed = Report::Outcome(StepOutcome::Failed { error: "late".to_owned() });
    let txn = plan_report(&snapshot, ACTOR, "op", Phase::Copying, &done).unwrap().unwrap();
    snapshot.commit(&txn).unwrap();
    assert_eq!(plan_report(&snapshot, ACTOR, "op", Phase::Copying, &done), Ok(None));
    assert_eq!(plan_report(&snapshot, ACTOR, "op", Phase::Copying, &failed), Err(CallError::Superseded));
    assert_eq!(begin(&snapshot, ACTOR, "op", Phase::Copying), Err(CallError::Superseded));
}

#[test]
fn operation_is_confirmed_only_to_its_nodes() {
    let snapshot = backup_in(Phase::Copying);
    assert_eq!(confirm(&snapshot, ACTOR, "op").unwrap().unwrap().repository, None);
    assert_eq!(confirm(&snapshot, OTHER, "op"), Ok(None));
    assert!(matches!(confirm(&snapshot, Tenant::Node(NodeId(9)), "op"), Err(CallError::Unavailable(_))));
}

#[test]
fn longest_report_is_one_line_and_fits_in_a_call() {
    let report = bounded(Report::Waiting(Some("\u{1b}\n\u{1f600}".repeat(MAX_CALL))));
    let Report::Waiting(Some(text)) = &report else { panic!("{report:?}") };
    assert!(!text.contains(char::is_control));
    let call = Call::Report { id: "op".to_owned(), phase: Phase::Copying, report };
    assert!(serde_json::to_vec(&call).unwrap().len() < MAX_CALL);
}
