//! Tests of volume operations. The tests play the actors by recording the outcome of each step.

use quorate_objects::{
    kinds::{NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    object::Object,
};
use quorate_proto::{
    ids::ClusterId,
    kv::{key::Key, txn::Txn},
    rpc::volume::Phase,
};
use quorate_storage::{
    backup_target::{BackupTarget, location::Location},
    persistent_volume,
    volume_operation::{
        Action, LOCK, Operation, StepOutcome, StepResult,
        create::{self, CreateError, NewOperation, RestoredClaim, held_reason},
    },
};
use serde_json::{Value, json};

use crate::testing::{Cluster, claim, statefulset};

mod backups;
mod deletions;
mod migrations;
mod moves;
mod projects;
mod refusals;
mod replicated;
mod restores;
mod space;
mod standbys;
mod undo;
mod verifications;

/// The claim of the pod `db-0`.
const DATA: &str = "data-db-0";

/// The ID of every backup that is written or restored.
const BACKUP: &str = "0123abcd";

/// Returns three nodes with the built-in class and a backup target.
fn empty_cluster() -> Cluster {
    with_target(Cluster::with_nodes(3))
}

/// Gives a cluster its identity, the local class and a backup target.
fn with_target(mut cluster: Cluster) -> Cluster {
    cluster.apply(json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": "cluster"},
        "spec": {"clusterId": ClusterId(7)}}));
    cluster.apply(persistent_volume::class());
    let target = BackupTarget::new("a".to_owned(), Location::parse("/mnt/backups").unwrap(), 0);
    let txn = target.write(&cluster.objects, Txn::new()).unwrap();
    cluster.commit(&txn).unwrap();
    cluster
}

/// Returns a cluster in which `db-0` runs on n1.
fn database() -> Cluster {
    let mut cluster = empty_cluster();
    cluster.apply(statefulset("db", 1, "db:1"));
    cluster.run();
    assert_eq!(cluster.show(), ["db n1 Ready"]);
    cluster
}

fn node_key(name: &str) -> Key {
    NODES.key(None, name).unwrap()
}

fn claim_key(name: &str) -> Key {
    PERSISTENTVOLUMECLAIMS.key(Some("default"), name).unwrap()
}

fn annotation(key: &str, value: &str) -> Value {
    json!({"metadata": {"annotations": {key: value}}})
}

fn clone_of(name: &str, source: &str) -> Value {
    let mut copy = claim(name);
    copy["spec"]["dataSource"] = json!({"kind": "PersistentVolumeClaim", "name": source});
    copy
}

impl Cluster {
    fn new_operation(&self) -> NewOperation {
        let context = self.context();
        NewOperation::new(context.random, context.wall.as_second())
    }

    fn plan_move(&self, claim: &str, node: Option<&str>) -> Result<Operation, CreateError> {
        self.new_operation().move_volumes(&self.objects, "default", &[claim.to_owned()], node, false)
    }

    fn plan_backup(&self, claim: &str, is_scheduled: bool) -> Result<Operation, CreateError> {
        self.new_operation().backup(&self.objects, "default", &[claim.to_owned()], is_scheduled)
    }

    fn plan_restore(&self, claim: &str) -> Result<Operation, CreateError> {
        let claims = [RestoredClaim { claim: self.stored_claim(claim), from: None }];
        self.new_operation().restore(&self.objects, "default", &claims, BACKUP.to_owned(), None, false)
    }

    fn plan_test_restore(&self, claim: &str) -> Result<Operation, CreateError> {
        self.new_operation().test_restore(&self.objects, "default", &[claim.to_owned()], BACKUP)
    }

    fn plan_deletion(&self, namespace: Option<&str>) -> Result<Operation, CreateError> {
        self.new_operation().delete_backup(&self.objects, namespace, BACKUP, false)
    }

    /// Stores an operation, lets the cluster converge, and returns the ID.
    fn start_operation(&mut self, planned: Result<Operation, CreateError>) -> String {
        let operation = planned.unwrap();
        self.commit(&create::transaction(&operation).unwrap()).unwrap();
        self.run();
        operation.id
    }

    fn operation(&self, id: &str) -> Operation {
        Operation::find(&self.objects, id).unwrap().unwrap().1
    }

    fn operation_phase(&self, id: &str) -> Phase {
        self.operation(id).phase
    }

    fn waiting_reason(&self, id: &str) -> String {
        self.operation(id).waiting.unwrap_or_default()
    }

    fn operation_error(&self, id: &str) -> String {
        self.operation(id).error.unwrap_or_default()
    }

    fn edit_operation(&mut self, id: &str, edit: impl FnOnce(&mut Operation)) {
        let mut operation = self.operation(id);
        edit(&mut operation);
        self.commit(&Txn::new().put(operation.key().unwrap(), operation.to_document())).unwrap();
    }

    fn report_result(&mut self, id: &str, result: StepResult) {
        self.edit_operation(id, |operation| operation.outcome = Some(StepOutcome::Done(result)));
        self.run();
    }

    fn complete_step(&mut self, id: &str) {
        let Operation { action, phase, .. } = self.operation(id);
        let writes_backup =
            phase == Phase::Copying && matches!(action, Action::Backup { .. } | Action::SiteBackup { .. });
        self.report_result(
            id,
            StepResult { snapshot: writes_backup.then(|| BACKUP.to_owned()), ..StepResult::default() },
        );
    }

    fn fail_step(&mut self, id: &str) {
        let failed = StepOutcome::Failed { error: "the disk is full".to_owned() };
        self.edit_operation(id, |operation| operation.outcome = Some(failed));
        self.run();
    }

    fn complete_steps_until(&mut self, id: &str, phase: Phase) {
        for _ in 0..8 {
            if self.operation_phase(id) == phase {
                return;
            }
            self.complete_step(id);
        }
        panic!("{phase:?} was not reached: {:?}", self.operation(id));
    }

    fn stored_claim(&self, name: &str) -> &Object {
        &self.get(&claim_key(name)).object
    }

    fn volume_of(&self, claim: &str) -> &Object {
        let name = self.stored_claim(claim).text(&["spec", "volumeName"]).unwrap();
        &self.objects.find(&PERSISTENTVOLUMES, None, name).unwrap().object
    }

    fn volume_node(&self, claim: &str) -> &str {
        persistent_volume::node_name(self.volume_of(claim)).unwrap()
    }

    fn is_released(&self, claim: &str) -> bool {
        let claim = self.stored_claim(claim);
        claim.annotation(LOCK).is_none() && held_reason(claim).is_none()
    }
}
