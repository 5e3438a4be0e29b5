//! The claims whose data only one node can serve, and the state of their backups.

use quorate_objects::{
    compose,
    kinds::{PERSISTENTVOLUMES, PODS},
    meta::age::human_duration,
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::Timestamp,
    rpc::{node_loss::VolumeLoss, problem::Subject},
};
use quorate_storage::{
    backup_target::BackupTarget,
    persistent_volume,
    replicated_volume::{ReplicatedVolume, Slot},
    volume_backup::{self, coverage},
};

/// The reason why a claim could not be restored.
struct MissingBackup {
    cause: &'static str,
    hint: &'static str,
}

/// Returns the claims that would be unavailable without a node, whether or not a pod uses them. Those without a
/// backup are first.
pub(super) fn find(objects: &Snapshot, lost: &Object, now: Timestamp) -> Vec<VolumeLoss> {
    let mut losses = Vec::new();
    for volume in objects.list(&PERSISTENTVOLUMES).map(|stored| &stored.object) {
        let Some(claim) = persistent_volume::bound_claim(objects, volume) else { continue };
        let claim = &claim.object;
        let is_ephemeral = || claim.controller().is_some_and(|owner| owner.kind == PODS.kind);
        if is_stranded(objects, volume, claim, lost) && !is_ephemeral() {
            losses.push(describe(objects, volume, claim, now));
        }
    }
    losses.sort_by_cached_key(|loss| (loss.backup_age_seconds.is_some(), loss.object.clone()));
    losses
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
            (cause, "later writes would be lost: back it up more often, or use the class `replicated`".to_owned())
        }
        Err(missing) => (missing.cause.to_owned(), missing.hint.to_owned()),
    };
    if Slot::of(volume).is_some() {
        cause = format!("no ready node has a current copy of it, and {cause}");
        "see the state of its copies with `quorate volume list`".clone_into(&mut hint);
    }
    let namespace = claim.namespace().map(str::to_owned);
    let object = Subject { kind: claim.kind().to_owned(), namespace, name: claim.name().to_owned() };
    VolumeLoss { object, backup_age_seconds: age.ok(), cause, hint }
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
    if coverage::verification(objects, &target, claim).damage().is_some() {
        return missing("its backups may not restore", "see `quorate problems`");
    }
    Ok(time)
}
