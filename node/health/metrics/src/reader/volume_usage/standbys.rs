//! The list of standbys, with the lag that their nodes report.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use quorate_apiserver::NodeReport;
use quorate_objects::snapshot::Snapshot;
use quorate_proto::rpc::volume::{StandbyCopy, StandbyStatus};
use quorate_storage::standby::Standby;

use crate::reader::reports::NodeReports;

/// The deadline for a standby node, which answers from its memory.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// Lists the standbys of one namespace, or of all.
pub async fn list(reports: &NodeReports, snapshot: &Snapshot, namespace: Option<&str>) -> Vec<StandbyStatus> {
    let all = Standby::readable(snapshot).map(|(_, standby)| standby);
    let mut requests = Vec::new();
    for standby in all.filter(|standby| namespace.is_none_or(|namespace| standby.namespace == namespace)) {
        requests.push(describe(reports, snapshot, standby));
    }
    join_all(requests).await
}

async fn describe(reports: &NodeReports, snapshot: &Snapshot, standby: Standby) -> StandbyStatus {
    let node = standby.node.as_ref().map(|node| node.name.clone());
    let copy = match &node {
        Some(node) => fetch(reports, node).await.map(|mut copies| copies.remove(&standby.name)),
        None => Ok(None),
    };
    let first_copy = matches!(copy, Ok(None)).then(|| "the first copy is under way".to_owned());
    let damage = standby.report.damage();
    StandbyStatus {
        claims: standby.claim_names(),
        is_primary_ready: damage.is_none() && standby.is_primary_ready(snapshot),
        is_armed: standby.is_armed(),
        failover_seconds: standby.failover_seconds,
        manual_because: standby.manual_because,
        fault: damage.or(standby.obstacle).or(copy.clone().err()).or(standby.report.delay).or(first_copy),
        copy: copy.unwrap_or_default(),
        left_out: standby.left_out,
        namespace: standby.namespace,
        project: standby.project,
        primary: standby.primary.name,
        node,
    }
}

async fn fetch(reports: &NodeReports, node: &str) -> Result<BTreeMap<String, StandbyCopy>, String> {
    let body = tokio::time::timeout(TIMEOUT, Box::pin(reports.get(Some(node), &NodeReport::Standbys))).await;
    let body = body.map_err(|_| format!("node {node} has not answered in time"))?;
    let body = body.map_err(|error| format!("node {node} has not answered: {}", error.because))?;
    serde_json::from_slice(&body).map_err(|error| format!("the answer of node {node} is malformed: {error}"))
}
