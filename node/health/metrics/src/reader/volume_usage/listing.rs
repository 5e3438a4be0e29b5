//! The list of the claims of the built-in classes, with the usage that their nodes measure.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    time::Duration,
};

use futures_util::future::join_all;
use quorate_apiserver::NodeReport;
use quorate_objects::{
    kinds::{NAMESPACES, NODES, PERSISTENTVOLUMECLAIMS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_offload::offload;
use quorate_proto::{
    error::chain,
    rpc::volume::{VolumeList, VolumeSummary},
};
use quorate_storage::{
    backup_target::BackupTarget,
    in_place::HOST_PATH,
    persistent_volume,
    replicated_volume::ReplicatedVolume,
    volume_backup::{self, coverage},
    volume_copies,
    volume_operation::{LOCK, Operation, create::Hold},
    volume_space,
};

use crate::{reader::reports::NodeReports, volume_meter::copies_key};

/// The deadline for the usage of all nodes, which are asked at once.
const USAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The used bytes of a node's volumes, by name.
type Usage = BTreeMap<String, u64>;

/// Lists the claims of one namespace, or of all. The volumes of a node that does not answer have no usage.
pub async fn list(reports: &NodeReports, snapshot: &Snapshot, namespace: Option<&str>) -> VolumeList {
    let mut items = offload(|| summarize_all(snapshot, namespace));
    let mut nodes: BTreeSet<String> = items.iter().filter_map(|item| item.node.clone()).collect();
    nodes.retain(|node| can_measure(snapshot, node));
    let report = NodeReport::VolumeUsage { namespace: namespace.map(str::to_owned) };
    let mut requests = Vec::new();
    for node in nodes {
        requests.push(usage_of(reports, node, &report));
    }
    let by_node: BTreeMap<String, Usage> = join_all(requests).await.into_iter().collect();
    for item in &mut items {
        // Only the node that has a volume is believed.
        let usage = item.node.as_ref().and_then(|node| by_node.get(node));
        if let Some((usage, volume)) = usage.zip(item.volume.as_ref()) {
            item.used_bytes = usage.get(volume).copied();
            item.local_copy_bytes = usage.get(&copies_key(volume)).copied();
        }
    }
    let standbys = super::standbys::list(reports, snapshot, namespace).await;
    VolumeList { items, unprotected: Some(offload(|| coverage::unprotected(snapshot, namespace))), standbys }
}

fn can_measure(snapshot: &Snapshot, node: &str) -> bool {
    let Some(node) = snapshot.find(&NODES, None, node) else { return false };
    node.object.as_node().ready_status() != Some("Unknown")
}

/// Returns a node's name with its usage, which is empty if it does not answer.
async fn usage_of(reports: &NodeReports, node: String, report: &NodeReport) -> (String, Usage) {
    let usage = fetch(reports, &node, report).await.unwrap_or_else(|error| {
        tracing::debug!(%node, error = %chain(&*error), "failed to read the usage of a node's volumes");
        Usage::new()
    });
    (node, usage)
}

async fn fetch(reports: &NodeReports, node: &str, report: &NodeReport) -> Result<Usage, Box<dyn Error + Send + Sync>> {
    let body = tokio::time::timeout(USAGE_TIMEOUT, Box::pin(reports.get(Some(node), report))).await??;
    Ok(serde_json::from_slice(&body)?)
}

/// Describes the claims, without their usage. It omits what is in unreadable records, which are problems.
pub(super) fn summarize_all(snapshot: &Snapshot, namespace: Option<&str>) -> Vec<VolumeSummary> {
    let target = BackupTarget::read(snapshot).unwrap_or_default();
    let claims: Vec<_> = match namespace {
        Some(namespace) => snapshot.list_in(&PERSISTENTVOLUMECLAIMS, namespace).collect(),
        None => snapshot.list(&PERSISTENTVOLUMECLAIMS).collect(),
    };
    claims.into_iter().filter_map(|claim| summarize(snapshot, &claim.object, target.as_ref())).collect()
}

/// Returns `None` for a claim of another provisioner.
fn summarize(snapshot: &Snapshot, claim: &Object, target: Option<&BackupTarget>) -> Option<VolumeSummary> {
    let volume = volume_backup::local_volume(snapshot, claim);
    let is_unbound = claim.as_claim().bound_volume().is_none();
    let awaits_local_volume = is_unbound && persistent_volume::builtin_class(snapshot, claim).is_some();
    if volume.is_none() && !awaits_local_volume {
        return None;
    }
    let node = volume.and_then(|volume| data_node(snapshot, volume));
    let namespace = claim.namespace()?;
    let namespace_object = snapshot.find(&NAMESPACES, None, namespace).map(|stored| &stored.object);
    let operation = claim.annotation(LOCK).and_then(|id| Operation::find(snapshot, id).ok()?);
    let replicated = volume.and_then(|volume| ReplicatedVolume::of(snapshot, volume).ok()?);
    let replicas = replicated.map(|(_, state)| volume_copies::describe(snapshot, &state)).unwrap_or_default();
    let copies = if Hold::awaits_data(claim) {
        0
    } else if replicas.is_empty() {
        u32::from(node.is_some())
    } else {
        replicas.iter().map(|copy| u32::from(copy.state.is_current())).sum()
    };
    let site = target.and_then(|target| target.schedule);
    let verification = target.map(|target| coverage::verification(snapshot, target, claim)).unwrap_or_default();
    Some(VolumeSummary {
        namespace: namespace.to_owned(),
        claim: claim.name().to_owned(),
        phase: claim.as_storage().phase().unwrap_or("Pending").to_owned(),
        class: claim.as_storage().class_name().unwrap_or_default().to_owned(),
        volume: volume.map(|volume| volume.name().to_owned()),
        node: node.map(|node| node.name().to_owned()),
        is_node_unready: node.is_some_and(|node| !node.as_node().is_ready()),
        host_path: claim.annotation(HOST_PATH).map(str::to_owned),
        requested_bytes: volume_space::requested_bytes(claim),
        used_bytes: None,
        local_copy_bytes: None,
        copies,
        replicas,
        last_backup: volume_backup::last_backup(claim),
        last_verified: verification.passed,
        is_partly_verified: verification.is_partial,
        verification_error: verification.fault.map(|fault| fault.error),
        schedule: volume_backup::resolve_schedule(claim, namespace_object, site),
        operation: operation.map(|(_, operation)| operation.action.name().to_owned()),
    })
}

/// Returns the Node that has a volume, unless it has been deleted.
fn data_node<'a>(snapshot: &'a Snapshot, volume: &Object) -> Option<&'a Object> {
    let node = &snapshot.find(&NODES, None, persistent_volume::node_name(volume)?)?.object;
    (persistent_volume::is_on(volume, node) && !node.as_node().is_retired()).then_some(node)
}
