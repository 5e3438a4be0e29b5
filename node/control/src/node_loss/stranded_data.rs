//! The claims and host paths whose data only one node can serve, and the state of their backups.

use std::collections::BTreeSet;

use quorate_objects::{
    compose, kinds::PERSISTENTVOLUMES, meta::age::human_duration, object::Object,
    pod::container_options::PodDefinition, snapshot::Snapshot,
};
use quorate_proto::{
    clock::Timestamp,
    rpc::{node_loss::VolumeLoss, problem::Subject},
};
use quorate_storage::{
    backup_target::BackupTarget,
    persistent_volume,
    replicated_volume::{ReplicatedVolume, Slot},
    standby::Standby,
    volume_backup::{
        self,
        coverage::{self, Uncovered},
    },
};

use super::workload_of;

/// The reason why a claim could not be restored.
struct MissingBackup {
    cause: &'static str,
    hint: &'static str,
}

/// Returns the claims that would be unavailable without a node, whether or not a pod uses them, and the
/// `uncovered` workloads that write to its paths. Those without a backup are first.
pub(super) fn find(objects: &Snapshot, uncovered: &[Uncovered], lost: &Object, now: Timestamp) -> Vec<VolumeLoss> {
    let mut losses = host_paths(objects, uncovered, lost);
    for volume in objects.list(&PERSISTENTVOLUMES).map(|stored| &stored.object) {
        let Some(claim) = persistent_volume::bound_claim(objects, volume) else { continue };
        let claim = &claim.object;
        if is_stranded(objects, volume, claim, lost) && !coverage::is_ephemeral(claim) {
            losses.push(describe(objects, volume, claim, now));
        }
    }
    losses.sort_by_cached_key(|loss| (loss.backup_age_seconds.is_some(), loss.object.clone()));
    losses
}

fn host_paths(objects: &Snapshot, uncovered: &[Uncovered], lost: &Object) -> Vec<VolumeLoss> {
    let pods = objects.pods_on_node(lost.name());
    let on_node: BTreeSet<Subject> = pods.map(|pod| workload_of(objects, &pod.object.unparsed())).collect();
    let mut losses = Vec::new();
    for Uncovered { object: workload, reasons } in uncovered {
        let object = subject(workload);
        let has_host_path =
            PodDefinition::find(workload).and_then(|pod| coverage::written_host_path(pod.spec)).is_some();
        if has_host_path && on_node.contains(&object) {
            let cause = format!("it has data that is in no backup: {}", reasons.join("; "));
            let hint = "keep the data in a claim, or back it up with another tool".to_owned();
            losses.push(VolumeLoss { object, scope: compose::scope(workload), backup_age_seconds: None, cause, hint });
        }
    }
    losses
}

fn subject(object: &Object) -> Subject {
    let namespace = object.namespace().map(str::to_owned);
    Subject { kind: object.kind().to_owned(), namespace, name: object.name().to_owned() }
}

fn is_stranded(objects: &Snapshot, volume: &Object, claim: &Object, lost: &Object) -> bool {
    if persistent_volume::is_provisioned(volume) {
        return persistent_volume::is_on(volume, lost) && !can_fail_over(objects, volume, lost);
    }
    if volume.as_volume().required_node_affinity().is_some() {
        let mut others = objects.nodes().filter(|node| node.object.name() != lost.name());
        return persistent_volume::is_accessible_from(volume, lost)
            && !others.any(|node| persistent_volume::is_accessible_from(volume, &node.object));
    }
    // Every node can mount a host path, but its data is where the pods have run.
    volume.as_volume().host_path().is_some()
        && objects.pods_using_claim(claim).any(|pod| pod.object.as_pod().node_name() == Some(lost.name()))
}

fn can_fail_over(objects: &Snapshot, volume: &Object, lost: &Object) -> bool {
    // The failover controller does not act on an unreadable record either.
    let Ok(Some((_, replicated))) = ReplicatedVolume::of(objects, volume) else { return false };
    let standby = &replicated.record.peer(lost.name()).node;
    replicated.can_serve(standby) && objects.existing_node(standby).is_some_and(|node| node.as_node().is_ready())
}

fn describe(objects: &Snapshot, volume: &Object, claim: &Object, now: Timestamp) -> VolumeLoss {
    let age = last_backup(objects, claim).map(|time| now.as_second().saturating_sub(time).max(0));
    let (mut cause, mut hint) = match &age {
        Ok(seconds) => {
            let cause = format!("its last backup is {} old", human_duration(*seconds));
            (cause, "later writes would be lost: back it up more often, or give it a standby".to_owned())
        }
        Err(missing) => (missing.cause.to_owned(), missing.hint.to_owned()),
    };
    if let Some(standby) = Standby::of_claim(objects, claim)
        && let Some(node) = standby.node.as_ref().filter(|_| standby.report.has_copy)
    {
        cause = format!("it has a standby on node {}, and {cause}", node.name);
        hint = match standby.is_armed() {
            true => "with a quorum, the standby takes over by itself".to_owned(),
            false => format!("after the loss, run `{}`", standby.failover_command()),
        };
    }
    if Slot::of(volume).is_some() {
        cause = format!("no ready node has a current copy of it, and {cause}");
        "see the state of its copies with `quorate volume list`".clone_into(&mut hint);
    }
    VolumeLoss { object: subject(claim), scope: compose::scope(claim), backup_age_seconds: age.ok(), cause, hint }
}

/// Returns the Unix time of the backup from which a claim could be restored.
fn last_backup(objects: &Snapshot, claim: &Object) -> Result<i64, MissingBackup> {
    let missing = |cause, hint| Err(MissingBackup { cause, hint });
    if compose::is_pin_claim(claim) {
        return missing("it stands for host paths, which are in no backup", "include them with `x-quorate.paths`");
    }
    if volume_backup::local_volume(objects, claim).is_none() {
        return missing("backups cover only the built-in classes", "back it up with another tool");
    }
    let target = match BackupTarget::read(objects) {
        Ok(Some(target)) => target,
        Ok(None) => return missing("it has no backup", "run `quorate backup setup`"),
        Err(_) => return missing("the backup target is unreadable", "see `quorate problems`"),
    };
    let Some(time) = volume_backup::last_backup(claim).filter(|time| *time >= target.created) else {
        return missing("it has no backup in the backup target", "back it up with `quorate backup now`");
    };
    if coverage::is_beside_target(objects, &target, claim) {
        return missing(
            "the backup target is on this machine too, so no backup would remain",
            "use a target elsewhere",
        );
    }
    if coverage::verification(objects, &target, claim).damage().is_some() {
        return missing("its backups may not restore", "see `quorate problems`");
    }
    Ok(time)
}
