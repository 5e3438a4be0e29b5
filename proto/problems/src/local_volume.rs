//! Checks of local volumes: moves, restores and clones that fail or stall, holds, imports and disk usage.

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::{
    compose::{self, POPULATION_SOURCE},
    diagnosis::{Finding, Inspector},
    kinds::PERSISTENTVOLUMECLAIMS,
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{clock::Timestamp, rpc::volume::Phase};
use quorate_storage::{
    disk_rollback::{self, OUTDATED_VOLUMES},
    replicated_volume::Slot,
    volume_backup,
    volume_operation::{
        Action, Operation,
        create::{Hold, held_reason},
    },
    volume_space, writers,
};

use crate::{
    report::{Report, START_GRACE, seconds_between},
    warnings::Warnings,
};

/// Seconds for which an operation may stay in a phase in which it copies nothing.
const STUCK_GRACE: i64 = 600;

pub(crate) fn report(inspector: Inspector<'_>, warnings: &Warnings, report: &mut Report) {
    let snapshot = inspector.snapshot;
    let operations = Operation::readable(snapshot).map(|(_, operation)| operation);
    let mut operations: Vec<Operation> = operations.filter(|operation| failure_reason(operation).is_some()).collect();
    operations.sort_by_key(|operation| operation.created);
    let mut by_claim_uid: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in &operations {
        for volume in &operation.volumes {
            by_claim_uid.entry(volume.claim_uid.as_str()).or_default().push(operation);
        }
    }
    for stored in snapshot.list(&PERSISTENTVOLUMECLAIMS) {
        let claim = stored.object.unparsed();
        if claim.is_terminating() {
            continue;
        }
        let own = by_claim_uid.get(claim.uid()).map_or(&[][..], Vec::as_slice);
        report.add(&claim, own.last().copied().and_then(check_failure));
        report.add(&claim, own.iter().copied().filter_map(check_progress));
        report.add(&claim, check_hold(&claim, own));
        report.add(&claim, check_import(inspector, &claim));
        report.add(&claim, check_usage(inspector, &claim));
        report.add(&claim, check_measurement(inspector, warnings, &claim));
    }
    for stored in snapshot.nodes() {
        let node = stored.object.unparsed();
        report.add(&node, check_disk_rollback(&node));
        report_duplicate_writers(snapshot, node.name(), report);
    }
}

/// Reports the pods that run the same service as another project on the same directory.
fn report_duplicate_writers(snapshot: &Snapshot, node: &str, report: &mut Report) {
    // Reading each pod's mounts is costly, and most nodes have no two projects.
    let pods = snapshot.pods_on_node(node).map(|stored| &stored.object);
    let projects: BTreeSet<_> =
        pods.filter_map(|pod| Some((pod.namespace(), pod.label(compose::PROJECT_LABEL)?))).collect();
    if projects.len() < 2 {
        return;
    }
    let writers = writers::on_node(snapshot, node);
    for (pod, own) in &writers {
        let mut others = writers.iter().map(|(_, other)| other);
        let Some(other) = others.find(|other| other.path == own.path && other.is_duplicate_of(own)) else { continue };
        let Some(project) = &other.project else { continue };
        let cause = format!(
            "service {} of project {project} also writes to {} on {node}, which corrupts the files of a database",
            other.container,
            own.path.display()
        );
        let hint =
            "stop one of them with `quorate compose -p PROJECT stop`, or silence this if they share it on purpose";
        // Another Compose project runs the [same service on the same directory](compose.md#shared-directories).
        // Manual: problems/workloads
        report.add(&pod.object, [Finding::error("DataDirectoryConflict", cause).hint(hint)]);
    }
}

fn check_disk_rollback(node: &Object) -> Option<Finding> {
    if !disk_rollback::is_held(node) {
        return None;
    }
    let cause = "it has started from an older copy of its disk, such as a clone or a snapshot, so its local volumes \
        may be outdated and their pods wait";
    let hint = format!(
        "start the machine with the newer disk, which takes over by itself; only if that disk is gone, accept the old \
         data with `quorate annotate node {} {OUTDATED_VOLUMES}-`",
        node.name()
    );
    // The node has started from an [older copy of its disk](recovery.md#copied-data-directory), so its local volumes
    // may be out of date and are on hold.
    // Manual: problems/nodes
    Some(Finding::error("VolumesOutdated", cause).hint(hint))
}

/// Returns the reason of the problem that an operation has failed. Backups have checks of their own.
const fn failure_reason(operation: &Operation) -> Option<&'static str> {
    match operation.action {
        // The claim's last move has failed. The problem ends when the cluster no longer has the record of that
        // operation.
        // Manual: problems/volumes
        Action::Move { .. } => Some("MoveFailed"),
        // The claim's last restore has failed. The problem ends when the cluster no longer has the record of that
        // operation.
        // Manual: problems/volumes
        Action::Restore { .. } => Some("RestoreFailed"),
        // The claim's last clone has failed. The problem ends when the cluster no longer has the record of that
        // operation.
        // Manual: problems/volumes
        Action::Clone { .. } => Some("CloneFailed"),
        // The claim's last migration has failed. The problem ends when the cluster no longer has the record of that
        // operation.
        // Manual: problems/volumes
        Action::Migrate { .. } => Some("MigrationFailed"),
        Action::Backup { .. }
        | Action::Checkpoint
        | Action::SiteBackup { .. }
        | Action::Verify
        | Action::TestRestore
        | Action::DeleteBackup { .. } => None,
    }
}

fn describe(operation: &Operation) -> String {
    let noun = match operation.action {
        Action::Migrate { .. } => "migration".to_owned(),
        _ => operation.action.name().to_lowercase(),
    };
    format!("its {noun} {}", operation.id)
}

fn check_failure(operation: &Operation) -> Option<Finding> {
    if operation.is_cancelled || !matches!(operation.phase, Phase::Aborting | Phase::Failed) {
        return None;
    }
    let error = operation.error.as_deref().unwrap_or("no reason given");
    let finding = Finding::warning(failure_reason(operation)?, format!("{} has failed: {error}", describe(operation)));
    Some(finding.hint("correct the cause, and try again"))
}

fn check_progress(operation: &Operation) -> Option<Finding> {
    // Copying takes as long as the data needs.
    let is_copying = operation.phase == Phase::Copying && operation.waiting.is_none();
    if is_copying || operation.phase.is_final() {
        return None;
    }
    let waiting = operation.waiting.as_deref().map(|waiting| format!(": {waiting}")).unwrap_or_default();
    let cause = format!("{} does not get past the phase {:?}{waiting}", describe(operation), operation.phase);
    let are_pods_stopped = matches!(operation.phase, Phase::Stopping | Phase::Finishing);
    let finding = if are_pods_stopped {
        // A move, restore, clone or migration of the claim is waiting, or cannot finish or clean up.
        // Manual: problems/volumes; grace: {STUCK_GRACE:seconds} in one phase, other than a phase that copies data
        Finding::error("VolumeOperationStuck", cause)
    } else {
        Finding::warning("VolumeOperationStuck", cause)
    };
    Some(finding.since(Timestamp::from_second(operation.phase_started).ok(), STUCK_GRACE))
}

fn check_hold(claim: &Object, operations: &[&Operation]) -> Option<Finding> {
    let because = held_reason(claim)?;
    if operations.iter().any(|operation| !operation.phase.is_final()) {
        return None;
    }
    let command = format!("quorate restore claim {} -n {}", claim.name(), claim.namespace().unwrap_or_default());
    // The claim has a hold that keeps its pods from starting, and no operation is running that would remove the hold.
    // Manual: problems/volumes; grace: {START_GRACE:seconds} for a new claim
    let finding = Finding::error("VolumeHeld", format!("its pods cannot start: {because}"));
    // A source that is being deleted goes with its last unfinished clone.
    let hint = if Hold::of(claim) == Some(Hold::Uncloned) {
        format!("create another clone of its source before you delete this claim, or run `{command}`")
    } else {
        format!("run `{command}`, or delete the claim to start with an empty volume")
    };
    Some(finding.hint(hint).tolerated(claim.creation_time(), START_GRACE))
}

fn check_import(inspector: Inspector<'_>, claim: &Object) -> Option<Finding> {
    if !compose::is_import_unfinished(claim) {
        return None;
    }
    if inspector.snapshot.pods_using_claim(claim).any(|pod| pod.object.annotation(POPULATION_SOURCE).is_some()) {
        return None; // The import is running.
    }
    // `quorate volume import` has not completed, so the claim's data is incomplete and the claim gets no scheduled
    // backups.
    // Manual: problems/volumes; grace: {START_GRACE:seconds} for a new claim
    let finding = Finding::warning("ImportInterrupted", "an import was interrupted, so its data is incomplete");
    Some(finding.hint("run `quorate volume import` again").tolerated(claim.creation_time(), START_GRACE))
}

fn check_measurement(inspector: Inspector<'_>, warnings: &Warnings, claim: &Object) -> Option<Finding> {
    let warning = warnings.latest(claim, &[volume_space::UNMEASURED_REASON])?;
    // The failure has ended if the node's next event is overdue.
    let max_age = volume_space::UNMEASURED_INTERVAL.as_secs().cast_signed() + START_GRACE;
    if seconds_between(warning.last_seen, inspector.now) > max_age {
        return None;
    }
    let cause = format!("its node cannot measure the volume: {}", warning.message);
    // The node has failed to measure the size of the claim's volume {PERSISTENT_FAILURES} times in a row. The warning
    // can remain for up to 11 minutes after the failures have ended.
    // Manual: problems/volumes
    Some(Finding::warning("VolumeNotMeasured", cause).hint("look for a huge tree, or directories that keep moving"))
}

fn check_usage(inspector: Inspector<'_>, claim: &Object) -> Option<Finding> {
    let volume = volume_backup::local_volume(inspector.snapshot, claim).filter(|volume| Slot::of(volume).is_none())?;
    let used = volume_space::used_bytes(volume)?;
    // The node learns of a raised request only with its next measurement.
    if used <= volume_space::requested_bytes(claim) {
        return None;
    }
    let requested = claim.as_claim().requested_storage()?;
    // Nobody has chosen that size, and Docker has no limit either.
    if requested == compose::DEFAULT_SIZE && claim.label(compose::PROJECT_LABEL).is_some() {
        return None;
    }
    let cause = format!("its volume uses about {}Mi, but it requests {requested}", used.div_ceil(1 << 20));
    let command = format!("quorate edit pvc {} -n {}", claim.name(), claim.namespace().unwrap_or_default());
    Some(
        // The claim's volume [uses more space](volumes.md#local-volumes) than the claim requests. The volumes of
        // Compose projects never have this problem, because nobody has chosen their size.
        // Manual: problems/volumes
        Finding::warning("VolumeOverRequest", cause)
            .hint(format!("delete data, or raise the request with `{command}`")),
    )
}
