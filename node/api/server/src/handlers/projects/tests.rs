//! Tests of the requests about a project's operations.

use quorate_objects::{
    compose::project::OperationRun, feature_gate::ClusterVersion, kinds::COMPOSEORDERS, record::Record,
};
use quorate_proto::{
    ids::RequestId,
    rpc::project::{OperationKind, OutputLine, Stage},
};

use super::*;
use crate::{ObjectStore as _, access::tests::Fixture};

const CLUSTER: ClusterId = ClusterId(1);

fn request() -> ProjectRequest {
    let action = ProjectAction::Status { known: None, command: None };
    ProjectRequest { namespace: "shop".into(), project: "web".into(), action }
}

fn finalized() -> Fixture {
    let fixture = Fixture::new();
    let metadata = json!({"name": "cluster"});
    let spec = json!({"clusterId": CLUSTER});
    fixture.put(json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": metadata, "spec": spec}));
    fixture
        .store
        .commit(&Record::write(&ClusterVersion::current(CLUSTER), &fixture.store.latest(), Txn::new()).unwrap());
    fixture
}

fn record(fixture: &Fixture) -> ProjectRecord {
    ProjectRecord::find(&fixture.store.latest(), "shop", "web").unwrap().unwrap()
}

/// Starts an operation after the last one, and returns its first run.
fn start(fixture: &Fixture, caller: &Caller, kind: OperationKind, number: u128) -> Result<OperationRun, Reason> {
    let snapshot = fixture.store.latest();
    let last = ProjectRecord::find(&snapshot, "shop", "web").unwrap();
    let after = last.and_then(|record| Some(record.operation()?.id.clone()));
    let order = Document("{}".into());
    let start = StartOperation {
        request: RequestId(number << 64),
        tag: String::new(),
        kind,
        command: "a".into(),
        after,
        order,
    };
    let txn = plan_start(&request(), &start, caller, &snapshot, CLUSTER, 0).map_err(|error| error.reason)?;
    if !txn.writes.is_empty() {
        fixture.store.commit(&txn);
    }
    let operation = record(fixture).operation().unwrap().id.clone();
    Ok(OperationRun { namespace: "shop".into(), project: "web".into(), operation, start: 0 })
}

fn report(fixture: &Fixture, caller: &Caller, stage: Stage) -> Result<(), Reason> {
    let output = vec![OutputLine { text: "web | hunter2".into(), is_diagnostic: true }];
    let progress = OperationProgress { stage, output, ..OperationProgress::default() };
    let report = Document(json!(ProjectReport { progress, ..ProjectReport::default() }).to_string().into());
    fixture.store.commit(&plan_report(&report, caller, &fixture.store.latest()).map_err(|error| error.reason)?);
    Ok(())
}

#[tokio::test]
async fn operation_gives_way_only_while_it_waits_for_readiness() {
    let (fixture, root) = (finalized(), Caller::local("root"));
    assert_eq!(start(&Fixture::new(), &root, OperationKind::Release, 1), Err(Reason::Invalid));
    let first = start(&fixture, &root, OperationKind::Release, 1).unwrap();
    assert_eq!(start(&fixture, &root, OperationKind::Release, 1).as_ref(), Ok(&first), "a retry");
    assert_eq!(start(&fixture, &root, OperationKind::Rollback, 2), Err(Reason::Conflict));

    let steps = fixture.api.access().authenticate_operation(&first).await.unwrap();
    assert_eq!(report(&fixture, &root, Stage::Ended), Err(Reason::Forbidden));
    report(&fixture, &steps, Stage::AwaitingReadiness).unwrap();
    assert_eq!(start(&fixture, &root, OperationKind::Move, 2), Err(Reason::Conflict));
    start(&fixture, &root, OperationKind::Rollback, 2).unwrap();
    assert!(record(&fixture).status.operations[0].progress.errors[0].because.contains("replaced it with a rollback"));
    assert_eq!(report(&fixture, &steps, Stage::Ended), Err(Reason::Unauthorized));

    let last = start(&fixture, &root, OperationKind::Recovery, 3).unwrap();
    let steps = fixture.api.access().authenticate_operation(&last).await.unwrap();
    report(&fixture, &steps, Stage::Observing).unwrap();
    assert_eq!(fixture.store.latest().list(&COMPOSEORDERS).count(), 0);
}

#[tokio::test]
async fn steps_end_with_their_requester_and_only_they_write_a_release() {
    let fixture = finalized();
    let editor = fixture.caller_with_role("ann", "edit", Some("shop")).await;
    let run = start(&fixture, &editor, OperationKind::Release, 1).unwrap();
    let steps = fixture.api.access().authenticate_operation(&run).await.unwrap();
    assert_eq!(steps.user().username, "ann");

    let summary = |labels| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "namespace": "shop", "labels": labels}});
    let may_write = |caller: &Caller, labels| {
        protect_releases(caller, &Object::from_value(summary(labels)).unwrap(), &fixture.store.latest()).is_ok()
    };
    assert!(may_write(&steps, json!({RELEASE: "1-a"})) && may_write(&editor, json!({})));
    assert!(!may_write(&Caller::local("root"), json!({RELEASE: "1-a"})));
    fixture.put(summary(json!({RELEASE: "1-a"})));
    assert!(!may_write(&editor, json!({})), "the label cannot be removed");

    report(&fixture, &steps, Stage::Working).unwrap();
    let stranger = fixture.caller_with_role("bob", "", None).await;
    let lines = |caller: &Caller| {
        visible_status(record(&fixture), None, &caller.user(), &fixture.store.latest()).operations[0]
            .progress
            .output
            .len()
    };
    assert_eq!([lines(&editor), lines(&stranger)], [1, 0]);

    fixture.revoke("ann").await.unwrap();
    assert_eq!(fixture.api.access().authenticate_operation(&run).await.unwrap_err().reason, Reason::Unauthorized);
}

#[tokio::test]
async fn operation_that_changes_nothing_gives_the_observation_back_to_the_earlier_user() {
    for (has_changed, observer, notes) in [(false, "root", "of root"), (true, "ann", "of ann")] {
        let (fixture, root) = (finalized(), Caller::local("root"));
        let editor = fixture.caller_with_role("ann", "edit", Some("shop")).await;
        let mut last = None;
        for (number, caller, has_changed) in [(1, &root, true), (2, &editor, has_changed)] {
            let run = start(&fixture, caller, OperationKind::Release, number).unwrap();
            let steps = fixture.api.access().authenticate_operation(&run).await.unwrap();
            let notes = format!("of {}", caller.user().username);
            let progress = OperationProgress { stage: Stage::Observing, has_changed, notes, ..Default::default() };
            let report = Document(json!(ProjectReport { progress, ..ProjectReport::default() }).to_string().into());
            fixture.store.commit(&plan_report(&report, &steps, &fixture.store.latest()).unwrap());
            last = Some(run);
        }
        let (run, operation) = (last.unwrap(), record(&fixture).status.operations.pop().unwrap());
        let may_go_on = fixture.api.access().authenticate_operation(&run).await.is_ok();
        assert_eq!(may_go_on, has_changed, "the editor's run never has the other user's rights");
        let next = OperationRun { start: operation.starts, ..run };
        let steps = fixture.api.access().authenticate_operation(&next).await.unwrap();
        assert_eq!([&steps.user().username, &operation.progress.notes], [observer, notes]);
    }
}

#[tokio::test]
async fn operation_cannot_be_cancelled_while_it_replaces_the_data() {
    let (fixture, root) = (finalized(), Caller::local("root"));
    let run = start(&fixture, &root, OperationKind::Rollback, 1).unwrap();
    let cancel =
        || plan_cancellation(&request(), &run.operation, &root, &fixture.store.latest()).map_err(|it| it.reason);
    assert!(cancel().is_ok());
    let mut holding = record(&fixture);
    holding.status.facts.held_services.insert("db".to_owned());
    fixture.store.commit(&holding.write(&fixture.store.latest()).unwrap());
    assert_eq!(cancel().err(), Some(Reason::Conflict));
}
