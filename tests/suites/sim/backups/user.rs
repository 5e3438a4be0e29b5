//! The commands of the simulated user, each of which tells the model what the user may count on afterwards.
//!
//! Under a fault, a command may fail, or take effect without a response. So the user gives data up before sending a
//! request, and counts on something only after the response.

use std::{sync::Arc, time::Duration};

use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Document,
    rpc::{
        Propagation, Reference, Request, Response,
        volume::{
            BackupSnapshot, Intent, OperationStatus, Schedule, SecretDocument, TargetCredentials, TargetSettings,
            VolumeRequest,
        },
    },
};
use quorate_storage::{
    persistent_volume,
    volume_operation::{
        Operation,
        create::{self, ClaimData, held_reason},
    },
};
use quorate_tests::sim::{Sim, volumes::NAMESPACE};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;

/// The time after which the user stops waiting, and does something else.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The place at which pods can use the data of a claim.
pub(super) struct Home {
    pub(super) volume: String,
    pub(super) node: String,
}

pub(super) fn find_claim<'a>(snapshot: &'a Snapshot, name: &str) -> Option<&'a Object> {
    snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(NAMESPACE), name).map(|stored| &stored.object)
}

pub(super) fn find_pod<'a>(snapshot: &'a Snapshot, claim: &str) -> Option<&'a Object> {
    snapshot.find(&PODS, Some(NAMESPACE), &format!("{claim}-0")).map(|stored| &stored.object)
}

pub(super) fn home(snapshot: &Snapshot, name: &str) -> Option<Home> {
    let claim = find_claim(snapshot, name).filter(|claim| held_reason(claim).is_none())?;
    let ClaimData::Present { volume, node } = create::claim_data(snapshot, claim).unwrap() else { return None };
    Some(Home { volume: volume.object.name().to_owned(), node: node.object.name().to_owned() })
}

pub(super) fn unfinished(snapshot: &Snapshot) -> Vec<Operation> {
    let operations = Operation::readable(snapshot).map(|(_, operation)| operation);
    operations.filter(|operation| !operation.phase.is_final()).collect()
}

/// Returns whether a condition comes to hold within `limit`.
pub(super) async fn holds_within(sim: &Sim, limit: Duration, condition: impl Fn(&Snapshot) -> bool) -> bool {
    let wait = async {
        while sim.leader().is_none() || !condition(&sim.snapshot()) {
            sim.advance(POLL_INTERVAL).await;
        }
    };
    timeout(limit, wait).await.is_ok()
}

/// Waits for a condition, and gives up if a fault keeps it from holding.
pub(super) async fn wait(sim: &Sim, condition: impl Fn(&Snapshot) -> bool) -> bool {
    holds_within(sim, WAIT_TIMEOUT, condition).await
}

pub(super) async fn call<T: DeserializeOwned>(sim: &Sim, request: VolumeRequest) -> Result<T, ApiError> {
    match Box::pin(sim.request(Request::Volume(request))).await? {
        Response::Volume(document) => Ok(serde_json::from_slice(&document.0).unwrap()),
        response => panic!("{response:?}"),
    }
}

/// Returns a snapshot that has everything which was committed before the call.
pub(super) async fn read(sim: &Sim) -> Option<Arc<Snapshot>> {
    wait(sim, |_| true).await;
    call::<Value>(sim, VolumeRequest::Target).await.ok()?;
    Some(sim.snapshot())
}

pub(super) async fn set_target(sim: &Sim) -> bool {
    let credentials = TargetCredentials { password: "secret".to_owned(), ..TargetCredentials::default() };
    let credentials = SecretDocument(Document(json!(credentials).to_string().into()));
    let target = Some(TargetSettings { location: "/mnt/backups".to_owned(), credentials });
    call::<Value>(sim, VolumeRequest::SetTarget { request: sim.request_id(), target }).await.is_ok()
}

pub(super) async fn set_schedule(sim: &Sim, schedule: Schedule) -> bool {
    call::<Value>(sim, VolumeRequest::SetFullSchedule { request: sim.request_id(), schedule }).await.is_ok()
}

/// Lists the backups, or none if the cluster is unavailable.
pub(super) async fn backups(sim: &Sim, claim: Option<&str>) -> Vec<BackupSnapshot> {
    let request = VolumeRequest::Snapshots { namespace: NAMESPACE.to_owned(), claim: claim.map(str::to_owned) };
    call(sim, request).await.unwrap_or_default()
}

/// Creates a claim, which is a clone if it has a source. Returns whether that was acknowledged.
pub(super) async fn create_claim(sim: &Sim, name: &str, source: Option<&str>) -> bool {
    let mut claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    });
    if let Some(source) = source {
        claim["spec"]["dataSource"] = json!({"kind": "PersistentVolumeClaim", "name": source});
    }
    Box::pin(sim.apply(claim)).await.is_ok()
}

/// Creates the StatefulSet of one pod that uses a claim, and has its name.
pub(super) async fn start_application(sim: &Sim, name: &str) {
    let labels = json!({"app": name});
    let pod = json!({
        "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "db", "image": "db:1", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}],
    });
    let set = json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": {
            "serviceName": name, "replicas": 1, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    });
    _ = Box::pin(sim.apply(set)).await;
}

pub(super) async fn stop_application(sim: &Sim, name: &str) {
    delete(sim, "statefulset", name).await;
}

pub(super) async fn delete_claim(sim: &Sim, name: &str) {
    let Some(snapshot) = read(sim).await else { return };
    let Some(claim) = find_claim(&snapshot, name) else { return };
    sim.volumes().forfeit(name, &persistent_volume::name_for(claim));
    delete(sim, "pvc", name).await;
}

async fn delete(sim: &Sim, kind: &str, name: &str) {
    let object = Reference { kind: kind.to_owned(), namespace: Some(NAMESPACE.to_owned()), name: name.to_owned() };
    let request = Request::Delete {
        request: sim.request_id(),
        object,
        grace_seconds: None,
        propagation: Propagation::Background,
    };
    _ = Box::pin(sim.request(request)).await;
}

/// Waits until the pod of a claim is ready.
pub(super) async fn wait_for_pod(sim: &Sim, name: &str) {
    wait(sim, |snapshot| find_pod(snapshot, name).is_some_and(|pod| pod.is_true("Ready") && !pod.is_terminating()))
        .await;
}

/// Lets the pod of a claim write, if it really runs.
pub(super) async fn write(sim: &Sim, name: &str) {
    let Some(snapshot) = read(sim).await else { return };
    let (Some(home), Some(pod)) = (home(&snapshot, name), find_pod(&snapshot, name)) else { return };
    if sim.host(&home.node).running_pods().contains(pod.uid()) {
        sim.volumes().write(&home.node, &home.volume);
    }
}

async fn try_start(sim: &Sim, name: &str, intent: Intent) -> Result<OperationStatus, ApiError> {
    let (namespace, claims) = (NAMESPACE.to_owned(), vec![name.to_owned()]);
    call(sim, VolumeRequest::Start { request: sim.request_id(), namespace, claims, intent }).await
}

/// Starts an operation on a claim. Returns its ID, unless it was refused or the outcome is unknown.
pub(super) async fn start(sim: &Sim, name: &str, intent: Intent) -> Option<String> {
    try_start(sim, name, intent).await.ok().map(|status| status.id)
}

/// Waits for the end of an operation, if one was started.
pub(super) async fn finish(sim: &Sim, id: Option<&str>) {
    let Some(id) = id else { return };
    wait(sim, |snapshot| Operation::find(snapshot, id).unwrap().is_some_and(|(_, found)| found.phase.is_final())).await;
}

/// Writes to a claim, backs it up, and returns the ID of that operation.
pub(super) async fn back_up(sim: &Sim, name: &str) -> Option<String> {
    write(sim, name).await;
    start(sim, name, Intent::Backup).await
}

/// Restores a claim from the backup with this full ID, or from the latest. Returns the ID of the operation.
pub(super) async fn restore(sim: &Sim, name: &str, backup: Option<&str>) -> Option<String> {
    let snapshot = read(sim).await?;
    let volume = find_claim(&snapshot, name).map(persistent_volume::name_for);
    let volumes = sim.volumes();
    volumes.forfeit_clone(name);
    let written = volumes.backups_written();
    let intent = Intent::Restore { snapshot: backup.map(|id| id[..12].to_owned()), from: None, force: false };
    let status = match try_start(sim, name, intent).await {
        Ok(status) => status,
        Err(error) => {
            if error.reason == Reason::Conflict && error.because.contains("choose one") {
                volumes.reach("the user had to choose between origins");
            }
            return None;
        }
    };
    let named = status.snapshot.as_deref().unwrap();
    volumes.expect_restore(&status.id, backup.unwrap_or(named));
    if backup.is_none() {
        volumes.check_latest(named, volume.as_deref(), written);
    }
    if volume.is_none() {
        start_application(sim, name).await;
    }
    Some(status.id)
}

pub(super) async fn undo(sim: &Sim, name: &str, restore: String) {
    start(sim, name, Intent::Undo { operation: restore, force: false }).await;
}
