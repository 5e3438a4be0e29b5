//! `quorate rebalance`: even out stateless pods across the nodes.
//!
//! The command plans from a listing of the cluster, evicts one batch through the Eviction API, waits
//! for the replacements and plans again. An interrupted run resumes when it is repeated.
//!
//! Invariant: only pods that existed at the start are evicted, each at most once, so a run ends.

use std::{collections::BTreeSet, io, time::Duration};

use bytes::Bytes;
use quorate_args::Rebalance;
use quorate_client::{
    error::CliError,
    output::namespaced_name,
    session::{Filter, Session, reference_to},
};
use quorate_control::rebalance::{AUTO_REBALANCE, Move, Plan, SETTING_NAMESPACE};
use quorate_objects::{
    kinds::{DEPLOYMENTS, DISRUPTIONBUDGETS, NAMESPACES, NODES, PODS, PRIORITYCLASSES, REPLICASETS},
    object::Object,
    pod::REBALANCE_TO,
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason, chain},
    kv::txn::{Document, Revision, Versioned},
    rpc::{
        OutputFormat,
        write::{DeleteOptions, Patch, PatchType, WriteOperation},
    },
};
use serde_json::json;
use tokio::time::{Instant, sleep};

/// Interval between checks for the replacements of a batch.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The summary line of rebalancing errors.
const REBALANCE_FAILED: &str = "failed to rebalance the cluster";

pub(crate) async fn run(session: &mut Session<'_>, arguments: Rebalance) -> Result<(), CliError> {
    let note = if arguments.dry_run { " (dry run)" } else { "" };
    if let Some(enabled) = arguments.auto {
        let patch = json!({"metadata": {"annotations": {AUTO_REBALANCE: enabled.then_some("true")}}});
        session.patch(&NAMESPACES, SETTING_NAMESPACE, &patch, arguments.dry_run).await?;
        writeln!(session.console.out, "automatic rebalancing is {}{note}", if enabled { "on" } else { "off" })?;
        return Ok(());
    }
    let objects = list_cluster(session).await?;
    let (plan, moved) = if arguments.dry_run {
        let plan = Plan::new(&objects, usize::MAX, |_| true);
        let moves: Vec<&Move> = plan.batches.iter().flatten().collect();
        moves.iter().try_for_each(|planned| print_move(session, planned, note))?;
        let moved = moves.len();
        (plan, moved)
    } else {
        move_pods(session, objects, arguments.timeout).await?
    };
    for pod in &plan.blocked {
        let (namespace, name) = (pod.namespace().unwrap_or_default(), pod.name());
        session.warn(&[format!("skipped pod {namespace}/{name}: its disruption budget allows no eviction")])?;
    }
    for set in &plan.unstable {
        let name = namespaced_name(&set.object);
        session.warn(&[format!("skipped replica set {name}: it has unavailable pods or is being rolled out")])?;
    }
    match moved {
        0 => writeln!(session.console.out, "no pods to move{note}")?,
        1 => writeln!(session.console.out, "1 pod moved{note}")?,
        _ => writeln!(session.console.out, "{moved} pods moved{note}")?,
    }
    Ok(())
}

/// Evicts batches until none remains. Returns the final plan and the number of evictions.
async fn move_pods(
    session: &mut Session<'_>,
    mut objects: Snapshot,
    timeout: Duration,
) -> Result<(Plan, usize), CliError> {
    let mut untried: BTreeSet<String> = objects.list(&PODS).map(|pod| pod.object.uid().to_owned()).collect();
    // The pods of the last batch.
    let mut evicted: Vec<Object> = Vec::new();
    let (mut moved, mut batch_started) = (0, Instant::now());
    loop {
        let plan = Plan::new(&objects, 1, |pod| untried.contains(pod.uid()));
        let is_awaited = |set: &Object| evicted.iter().any(|pod| pod.is_controlled_by(set));
        let awaited = plan.unstable.iter().find(|set| is_awaited(&set.object));
        if let Some(set) = awaited {
            if !timeout.is_zero() && batch_started.elapsed() >= timeout {
                let because = format!("timed out waiting for the pods of replica set {}", namespaced_name(&set.object));
                let hint = "check the replacement with `quorate get pods`, then run the command again to continue";
                return Err(ApiError::new(Reason::Timeout, REBALANCE_FAILED, because).hint(hint).into());
            }
        } else {
            let Some(batch) = plan.batches.first() else { return Ok((plan, moved)) };
            evicted.clear();
            for planned in batch {
                let pod = &planned.pod.object;
                untried.remove(pod.uid());
                match evict(session, planned).await {
                    Ok(()) => {
                        print_move(session, planned, "")?;
                        evicted.push(pod.clone());
                        moved += 1;
                    }
                    Err(error) if matches!(error.reason, Reason::NotFound | Reason::TooManyRequests) => {
                        session.warn(&[format!("skipped pod {}: {}", namespaced_name(pod), error.because)])?;
                    }
                    Err(error) => return Err(error.into()),
                }
            }
            batch_started = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
        objects = list_cluster(session).await?;
    }
}

/// Records the target node on a pod, for its ReplicaSet to nominate, and evicts the pod.
async fn evict(session: &Session<'_>, planned: &Move) -> Result<(), ApiError> {
    let object = reference_to(&PODS, &planned.pod.object);
    let patch = Document(Bytes::from(json!({"metadata": {"annotations": {REBALANCE_TO: planned.to}}}).to_string()));
    session.write(WriteOperation::Patch(object.clone(), Patch::new(PatchType::Merge, patch)), false).await?;
    session.write(WriteOperation::Evict(object, DeleteOptions::default()), false).await.map(drop)
}

/// Lists the objects that planning reads. The lists have different revisions, which is harmless
/// because the API server checks each eviction.
async fn list_cluster(session: &Session<'_>) -> Result<Snapshot, ApiError> {
    let invalid = |error: &dyn std::error::Error| ApiError::new(Reason::Internal, REBALANCE_FAILED, chain(error));
    let filter = Filter::everywhere();
    let (mut latest, mut rows) = (Revision::default(), Vec::new());
    for kind in [&NAMESPACES, &PRIORITYCLASSES, &NODES, &PODS, &REPLICASETS, &DEPLOYMENTS, &DISRUPTIONBUDGETS] {
        let (revision, objects) = session.client.list(session.selection(kind, &filter, OutputFormat::Objects)).await?;
        latest = revision;
        for object in objects {
            let key = kind.key(object.namespace(), object.name()).map_err(|error| invalid(&error))?;
            rows.push((key, Versioned { document: object.to_document(), created: revision, modified: revision }));
        }
    }
    Snapshot::load(latest, rows).map_err(|error| invalid(&error))
}

fn print_move(session: &mut Session<'_>, planned: &Move, note: &str) -> io::Result<()> {
    let pod = &planned.pod.object;
    let from = pod.as_pod().node_name().unwrap_or_default();
    writeln!(session.console.out, "moving pod {} from {from} to {}{note}", namespaced_name(pod), planned.to)
}
