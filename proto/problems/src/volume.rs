//! Checks of CSI volumes: one on hold or on another node, a missing driver, and failures to attach or detach.

use quorate_objects::{
    accessors::ephemeral_claim_name,
    diagnosis::{Finding, Inspector, Lookup},
    disk,
    kinds::{CSINODES, NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, VOLUMEATTACHMENTS},
    object::Object,
};
use quorate_storage::{
    csi,
    single_writer::{self, ATTACH_HOLD},
};
use serde_json::Value;

use crate::report::{Report, SHORT_GRACE, START_GRACE, parse_time};

/// Seconds for which an attacher may work without a result.
const ATTACH_GRACE: i64 = 120;

const ATTACHER_HINT: &str = "check that the driver's controller pod runs, and read the logs of its attacher";

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    for stored in inspector.snapshot.list(&VOLUMEATTACHMENTS) {
        let attachment = stored.object.unparsed();
        report.add(&attachment, check_detach(&attachment));
    }
    for stored in inspector.snapshot.list(&PERSISTENTVOLUMES) {
        report.add(&stored.object, check_hold(&stored.object));
    }
}

/// Finds a volume that waits for an operator to confirm that no former node writes to it.
fn check_hold(volume: &Object) -> Option<Finding> {
    let cause = volume.annotation(ATTACH_HOLD)?;
    let name = volume.name();
    let hint =
        format!("when no machine outside the cluster has it mounted, run `kubectl annotate pv {name} {ATTACH_HOLD}-`");
    // The PersistentVolume of a CSI driver is [on hold](volumes.md#one-writer-per-volume) until you confirm that its
    // former node no longer writes to it. Pods that wait for the volume show this reason too.
    // Manual: problems/volumes
    Some(Finding::error("VolumeOnHold", format!("volume {name} is on hold: {cause}")).hint(hint))
}

/// Finds the hold that keeps a volume from a node. A node that already has the volume keeps it.
fn check_hold_for(inspector: Inspector<'_>, volume: &Object, node: &str) -> Option<Finding> {
    let unique_name = csi::unique_name_of(volume)?;
    if matches!(inspector.lookup(&NODES, None, node), Lookup::Found(own) if csi::is_granted(own, &unique_name)) {
        return None;
    }
    let objects = single_writer::volume_objects(inspector.snapshot, &unique_name);
    objects.into_iter().find_map(|stored| check_hold(&stored.object))
}

/// Finds a VolumeAttachment whose volume the driver fails to detach.
fn check_detach(attachment: &Object) -> Option<Finding> {
    let error = attachment.as_attachment().detach_error()?;
    let volume = attachment.as_attachment().volume_name().unwrap_or(attachment.name());
    let node = attachment.as_attachment().node_name().unwrap_or_default();
    let cause = format!("volume {volume} cannot be detached from node {node}: {error}");
    let since = parse_time(attachment.deletion_timestamp());
    // The CSI driver fails to detach the volume from a node. The problem is listed on the VolumeAttachment.
    // Manual: problems/volumes; grace: {SHORT_GRACE:seconds}
    Some(Finding::error("DetachFailed", cause).hint(ATTACHER_HINT).since(since, SHORT_GRACE))
}

/// Returns whether a container of `pod` uses an entry of its `volumes`. The node ignores the others.
pub(crate) fn is_used(pod: &Object, volume: &Value) -> bool {
    let spec = pod.as_pod().spec();
    spec.all_containers().chain(spec.ephemeral_containers()).any(|container| {
        let lists = ["volumeMounts", "volumeDevices"].map(|list| container.as_json()[list].as_array());
        lists.into_iter().flatten().flatten().any(|entry| entry["name"] == volume["name"])
    })
}

/// Returns the CSI PersistentVolume behind an entry of a pod's `volumes`.
fn bound_volume(inspector: Inspector<'_>, pod: &Object, volume: &Value) -> Option<Object> {
    let name = if volume["ephemeral"].is_object() {
        ephemeral_claim_name(pod.name(), volume["name"].as_str()?)
    } else {
        volume["persistentVolumeClaim"]["claimName"].as_str()?.to_owned()
    };
    let claim = inspector.snapshot.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), &name)?;
    csi::bound_volume(inspector.snapshot, &claim.object.unparsed())
}

/// Returns the first CSI volume that keeps a bound pod from starting.
#[must_use]
pub fn check_pod(inspector: Inspector<'_>, pod: &Object) -> Option<Finding> {
    if pod.as_pod().status().phase() != Some("Pending") || pod.is_terminating() {
        return None;
    }
    let node = pod.as_pod().node_name()?;
    let used = || pod.items(&["spec", "volumes"]).iter().filter(|volume| is_used(pod, volume));
    for volume in used().filter_map(|volume| bound_volume(inspector, pod, volume)) {
        let driver = csi::driver_of(&volume).unwrap_or_default();
        let held = check_hold_for(inspector, &volume, node).or_else(|| check_holder(inspector, &volume, node));
        if let Some(finding) = held.or_else(|| check_driver(inspector, driver, node)) {
            return Some(finding.since(pod.creation_time(), START_GRACE));
        }
        if let Some(finding) = check_attach(inspector, &volume, node) {
            return Some(finding);
        }
    }
    let mut inline_drivers = used().filter_map(|volume| volume["csi"]["driver"].as_str());
    let finding = inline_drivers.find_map(|driver| check_driver(inspector, driver, node))?;
    Some(finding.since(pod.creation_time(), START_GRACE))
}

/// Finds the other node for which a single-node volume is reserved.
fn check_holder(inspector: Inspector<'_>, volume: &Object, node: &str) -> Option<Finding> {
    let holder = volume.annotation(csi::ATTACHED_NODE).filter(|holder| *holder != node)?;
    let unique_name = csi::unique_name_of(volume)?;
    let held = |state: &str| {
        let cause = format!("volume {} is still attached to node {holder}, {state}", volume.name());
        // A pod's [CSI volume](volumes.md#csi-drivers) is in use on another node.
        // Manual: problems/workloads; grace: {START_GRACE:seconds} for a new pod
        Finding::error("VolumeInUse", cause)
    };
    let finding = match inspector.lookup(&NODES, None, holder) {
        Lookup::Unknown => held("and allows only one node"),
        Lookup::Found(other) if csi::is_granted(other, &unique_name) && other.as_node().is_ready() => {
            held("which still uses it").hint(format!("delete the pods on {holder} that use the volume"))
        }
        Lookup::Found(other) if csi::is_granted(other, &unique_name) => {
            let hint = format!(
                "if {holder} is powered off, run `kubectl taint node {holder} {}=nodeshutdown:NoExecute`",
                csi::OUT_OF_SERVICE
            );
            held("which is not ready and may still be writing to it").hint(hint)
        }
        Lookup::Found(_) | Lookup::Missing => held("from which the driver has not detached it").hint(ATTACHER_HINT),
    };
    Some(finding)
}

fn check_driver(inspector: Inspector<'_>, driver: &str, node: &str) -> Option<Finding> {
    if disk::is_built_in(driver) {
        return None;
    }
    let registered: &[Value] = match inspector.lookup(&CSINODES, None, node) {
        Lookup::Found(csi_node) => csi_node.items(&["spec", "drivers"]),
        Lookup::Missing => &[],
        Lookup::Unknown => return None,
    };
    if registered.iter().any(|entry| entry["name"] == driver) {
        return None;
    }
    let cause = format!("the CSI driver {driver} is not registered on node {node}");
    let hint = format!("check that the driver's node pod runs on {node}, and see `quorate describe node {node}`");
    // The driver of a pod's [CSI volume](volumes.md#csi-drivers) is missing on the pod's node.
    // Manual: problems/workloads; grace: {START_GRACE:seconds} for a new pod
    Some(Finding::error("DriverNotRegistered", cause).hint(hint))
}

fn check_attach(inspector: Inspector<'_>, volume: &Object, node: &str) -> Option<Finding> {
    let name = csi::attachment_name(csi::driver_of(volume)?, &csi::handle_of(volume)?, node);
    let Lookup::Found(attachment) = inspector.lookup(&VOLUMEATTACHMENTS, None, &name) else { return None };
    if attachment.as_attachment().attached() {
        return None;
    }
    let (why, grace) = match attachment.as_attachment().attach_error() {
        Some(error) => (error, SHORT_GRACE),
        None => ("the driver has not responded", ATTACH_GRACE),
    };
    let cause = format!("volume {} is not attached to node {node}: {why}", volume.name());
    // The CSI driver has not attached a pod's volume to the node.
    // Manual: problems/workloads; grace: {SHORT_GRACE:seconds} if the driver reports an error, or else
    // {ATTACH_GRACE:seconds}
    Some(Finding::error("VolumeNotAttached", cause).hint(ATTACHER_HINT).since(attachment.creation_time(), grace))
}
