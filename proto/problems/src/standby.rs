//! Checks of standbys, and of the data that a failover or a restore has left on a lost node.

use std::collections::BTreeSet;

use quorate_objects::{
    compose::{PROJECT_LABEL, is_pin_claim},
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
    standby::{self, LEFT_DATA, LeftData, MAX_LAG, Standby, Takeover, lease::COLD_START_DELAY},
    volume_operation::create::{self, CreateError},
};

use crate::report::{Report, START_GRACE, changed};

/// The standby has taken over by itself. The cause names the period of writes that stay on the lost node.
/// Manual: problems/volumes
///
/// The cause changes only with the next takeover.
pub const FAILED_OVER: &str = "FailedOver";

/// The bytes of a hint that the names and places of claims may fill. Further claims follow once those are settled.
const HINT_ROOM: usize = 400;

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    let snapshot = inspector.snapshot;
    // One takeover is one problem, and so one notification, however many claims it has moved.
    let mut taken_over = BTreeSet::new();
    for (_, standby) in Standby::readable(snapshot) {
        let find = |name: &String| snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(&standby.namespace), name);
        let stored: Vec<_> = standby.all_claim_names().iter().filter_map(find).collect();
        let claims: Vec<&Object> = stored.iter().map(|claim| &claim.object).collect();
        let Some(first) = claims.first() else { continue };
        report.add(first, check(snapshot, &standby, first));
        if let Some(takeover) = &standby.takeover {
            report.add(first, check_left_data(snapshot, &claims, Some((&standby, takeover))));
            taken_over.extend(stored.iter().map(|claim| claim.key.clone()));
        }
    }
    for stored in snapshot.list(&PERSISTENTVOLUMECLAIMS) {
        let claim = stored.object.unparsed();
        report.add(&claim, check_class(snapshot, &claim));
        if !taken_over.contains(&stored.key) {
            report.add(&claim, check_left_data(snapshot, &[&claim], None));
        }
    }
}

fn check(snapshot: &Snapshot, standby: &Standby, claim: &Object) -> Vec<Finding> {
    let Standby { primary, report, .. } = standby;
    let node = standby.node.as_ref().map_or("", |node| &node.name);
    if !standby.is_primary_ready(snapshot) {
        let cause = format!("node {}, which has its data, is not Ready, and node {node} has a standby", primary.name);
        let hint = format!("unless the machine is about to return, run `{}`", standby.failover_command());
        let ready = primary.find(snapshot).and_then(|node| node.object.as_node().status().condition("Ready"));
        let lost_at = ready.and_then(changed).filter(|_| standby.is_armed());
        // A person is needed only if the takeover is overdue.
        let delay = standby.failover_delay().unwrap_or_default() + COLD_START_DELAY;
        let finding =
            // The node with the claim's data is not Ready or has lost that data, and another node has a standby.
            // Manual: problems/volumes; grace: Its delay and {COLD_START_DELAY}, if the standby would take over by
            // itself
            Finding::error("FailoverAvailable", cause).hint(hint).tolerated(lost_at, delay.as_secs().cast_signed());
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
        // The claim asks for a [standby](standby.md), but no node may keep it, or the pods could not start there.
        // Manual: problems/volumes; grace: {START_GRACE:seconds} for a new claim
        let finding = Finding::warning("StandbyUnavailable", format!("its standby cannot take over: {obstacle}"));
        let hint = "correct that, join another machine, or turn the standby off";
        findings.push(finding.hint(hint).tolerated(claim.creation_time(), START_GRACE));
    }
    if let Some(delay) = &report.delay {
        let state = match report.has_copy {
            true => format!("is more than {} s behind", MAX_LAG.as_secs()),
            false => "has no whole copy yet".to_owned(),
        };
        // The standby's last round was more than {standby::MAX_LAG} ago. The cause says why.
        // Manual: problems/volumes
        let finding = Finding::warning("StandbyBehind", format!("its standby on node {node} {state}: {delay}"));
        findings.push(finding.hint("it catches up by itself once the cause is gone; `quorate status` shows the lag"));
    }
    if let Some(time) = report.difference.and_then(|time| Timestamp::from_second(time).ok()) {
        let cause = format!("a comparison at {time} found that its standby on node {node} differed, which is repaired");
        let hint = format!("check the disks of nodes {} and {node}; this problem ends after a day", primary.name);
        // A comparison has found that the standby differed from the data, and has repaired it. The problem ends after a
        // day.
        // Manual: problems/volumes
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

/// Reports the data that some claims of one namespace have left behind. `takeover` has done that, if it is given.
fn check_left_data(
    snapshot: &Snapshot,
    claims: &[&Object],
    takeover: Option<(&Standby, &Takeover)>,
) -> Option<Finding> {
    let mut claims: Vec<&Object> = claims.iter().copied().filter(|it| it.annotation(LEFT_DATA).is_some()).collect();
    // The pin claim has no files.
    claims.sort_by_key(|claim| is_pin_claim(claim));
    let hint = left_data_hint(snapshot, &claims)?;
    let Some((standby, Takeover { from, to, copied_until, served_until })) = takeover else {
        let nodes: BTreeSet<&str> = claims.iter().flat_map(|claim| LeftData::of(claim)).map(|left| left.node).collect();
        let nodes = Vec::from_iter(nodes).join(", and node ");
        let cause = format!(
            "node {nodes} still has its data from before a failover or a restore, with the writes that those lacked"
        );
        // A failover or `restore --node` has left the claim's former data on another node.
        // Manual: problems/volumes
        return Some(Finding::warning("DataLeftBehind", cause).hint(hint));
    };
    let [start, end] = [copied_until, served_until].map(|time| Timestamp::from_second(*time).unwrap_or_default());
    let cause = format!(
        "node {from} was lost, so {} has started on its standby on node {to}; its writes from {start} to {} are set \
         aside on node {from}",
        standby.subject(),
        end.max(start)
    );
    Some(Finding::warning(FAILED_OVER, cause).hint(hint))
}

/// Returns what to do with the data that some claims of one namespace have left behind, or `None` without claims.
fn left_data_hint(snapshot: &Snapshot, claims: &[&Object]) -> Option<String> {
    let namespace = claims.first()?.namespace()?;
    let (mut names, mut places, mut length) = (Vec::new(), Vec::new(), 0);
    for claim in claims {
        let own = left_places(snapshot, claim).unwrap_or_default();
        length += claim.name().len() + own.iter().map(String::len).sum::<usize>();
        if length > HINT_ROOM && !names.is_empty() {
            break;
        }
        names.push(claim.name());
        places.extend(own);
    }
    let command = format!("quorate annotate pvc {} -n {namespace} {LEFT_DATA}-", names.join(" "));
    let steps =
        format!("copy what you need from {}, and delete it there; then run `{command}`", places.join(" and from "));
    Some(match claims.len() - names.len() {
        0 => steps,
        more => format!("{steps}; the data of further claims ({more}) is named then"),
    })
}

/// Returns where the data is that a claim has left behind.
fn left_places(snapshot: &Snapshot, claim: &Object) -> Option<Vec<String>> {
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
    Some(LeftData::of(claim).map(place).collect())
}
