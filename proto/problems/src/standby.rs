//! Checks of standbys, and of the data that a failover or a restore has left on a lost node.

use std::collections::BTreeSet;

use quorate_objects::{
    compose::PROJECT_LABEL,
    diagnosis::{Finding, Inspector},
    kinds::PERSISTENTVOLUMECLAIMS,
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::clock::Timestamp;
use quorate_storage::{
    in_place::InPlace,
    persistent_volume,
    replicated_volume::Slot,
    standby::{self, LEFT_DATA, LeftData, MAX_LAG, Standby},
    volume_operation::create::{self, CreateError},
};

use crate::report::{Report, START_GRACE};

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    let snapshot = inspector.snapshot;
    for (_, standby) in Standby::readable(snapshot) {
        if let Some(claim) = standby.claims(snapshot).first() {
            report.add(&claim.object, check(snapshot, &standby, &claim.object));
        }
    }
    for stored in snapshot.list(&PERSISTENTVOLUMECLAIMS) {
        let claim = stored.object.unparsed();
        report.add(&claim, check_class(snapshot, &claim));
        report.add(&claim, check_left_data(snapshot, &claim));
    }
}

fn check(snapshot: &Snapshot, standby: &Standby, claim: &Object) -> Vec<Finding> {
    let Standby { primary, report, .. } = standby;
    let node = standby.node.as_ref().map_or("", |node| &node.name);
    if !create::live_node(snapshot, primary).is_some_and(|node| node.object.as_node().is_ready()) {
        let cause = format!("node {}, which has its data, is not Ready, and node {node} has a standby", primary.name);
        let hint = format!("unless the machine is about to return, run `{}`", standby.failover_command());
        let finding = Finding::error("FailoverAvailable", cause).hint(hint);
        return Vec::from_iter(report.has_copy.then_some(finding));
    }
    if let Some(damage) = report.damage().filter(|_| report.has_copy) {
        let cause = format!("{damage} on node {}, so its standby on node {node} keeps what it has", primary.name);
        let otherwise = match report.emptied {
            Some(_) => "if it was meant to be emptied, exclude the volume, or turn the standby off and on again",
            None if report.is_outdated => "to give the newer data up instead, turn the standby off and on again",
            None => "or mount the disk",
        };
        let hint = format!("run `{}`; {otherwise}", standby.failover_command());
        return vec![Finding::error("FailoverAvailable", cause).hint(hint)];
    }
    let mut findings = Vec::new();
    if let Some(obstacle) = &standby.obstacle {
        let finding = Finding::warning("StandbyUnavailable", format!("its standby cannot take over: {obstacle}"));
        let hint = "correct that, join another machine, or turn the standby off";
        findings.push(finding.hint(hint).tolerated(claim.creation_time(), START_GRACE));
    }
    if let Some(delay) = &report.delay {
        let state = match report.has_copy {
            true => format!("is more than {} s behind", MAX_LAG.as_secs()),
            false => "has no whole copy yet".to_owned(),
        };
        let finding = Finding::warning("StandbyBehind", format!("its standby on node {node} {state}: {delay}"));
        findings.push(finding.hint("it catches up by itself once the cause is gone; `quorate status` shows the lag"));
    }
    if let Some(time) = report.difference.and_then(|time| Timestamp::from_second(time).ok()) {
        let cause = format!("a comparison at {time} found that its standby on node {node} differed, which is repaired");
        let hint = format!("check the disks of nodes {} and {node}; this problem ends after a day", primary.name);
        findings.push(Finding::warning("StandbyDiffered", cause).hint(hint));
    }
    findings
}

fn check_class(snapshot: &Snapshot, claim: &Object) -> Option<Finding> {
    standby::choice_of(claim).filter(|is_wanted| *is_wanted)?;
    let is_replicated = snapshot.named_volume(claim).is_some_and(|volume| Slot::of(&volume.object).is_some());
    let is_foreign = matches!(create::claim_data(snapshot, claim), Err(CreateError::NotBuiltIn { .. }));
    // Those of a project are covered by the storage that the file has chosen for them.
    let is_ignored = (is_replicated || is_foreign) && claim.label(PROJECT_LABEL).is_none();
    let finding = Finding::warning("StandbyUnavailable", "only a claim of the class `local` can have a standby");
    is_ignored.then(|| finding.hint("remove the annotation `quorate.dev/standby`"))
}

fn check_left_data(snapshot: &Snapshot, claim: &Object) -> Option<Finding> {
    claim.annotation(LEFT_DATA)?;
    let nodes: BTreeSet<&str> = LeftData::of(claim).map(|left| left.node).collect();
    let nodes = Vec::from_iter(nodes).join(", and node ");
    let volume = snapshot.named_volume(claim)?;
    let own_path = match InPlace::of(claim) {
        Ok(Some(place)) => place.paths().iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", "),
        _ => format!("{} of the data directory", persistent_volume::path(volume.object.name())),
    };
    // A hint must never name the path of the data that is in use.
    let present = create::serving_node(snapshot, &volume.object).map(|node| node.object.name());
    let place = |left: LeftData<'_>| match left.is_set_aside || present == Some(left.node) {
        true => format!(
            "{}-* in pods/volumes/.kept of the data directory, or in .quorate-volumes/.kept of the path's disk, on node {}",
            volume.object.name(),
            left.node
        ),
        false => format!("{own_path} on node {}", left.node),
    };
    let places = LeftData::of(claim).map(place).collect::<Vec<_>>().join(" and from ");
    let cause = format!(
        "node {nodes} still has its data from before a failover or a restore, with the writes that those lacked"
    );
    let command = format!("quorate annotate pvc {} -n {} {LEFT_DATA}-", claim.name(), claim.namespace()?);
    let hint = format!("copy what you need from {places}, and delete it there; then run `{command}`");
    Some(Finding::warning("DataLeftBehind", cause).hint(hint))
}
