//! One CSI volume as a snapshot shows it: its objects, and the nodes that need or hold it.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{NODES, VOLUMEATTACHMENTS},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_storage::{
    csi::{self, ATTACHED_NODE},
    persistent_volume,
    single_writer::{self, ATTACH_HOLD},
};

/// The storage that a driver and a handle identify.
pub(super) struct Volume<'a> {
    pub(super) driver: &'a str,
    pub(super) handle: String,
    pub(super) unique_name: String,
    /// Its PersistentVolumes, oldest first.
    pub(super) objects: Vec<&'a Stored>,
    pub(super) is_single_node: bool,
    pub(super) needs_attachment: bool,
    /// The object that is on hold, if any.
    pub(super) hold: Option<&'a Stored>,
    /// The node that holds a single-node volume.
    pub(super) owner: Option<&'a str>,
    /// The nodes that need or hold it. The node of the oldest pod is served first.
    pub(super) usages: Vec<Usage<'a>>,
}

/// The relation of one node to a volume.
#[derive(Default)]
pub(super) struct Usage<'a> {
    pub(super) node_name: &'a str,
    /// `None` if the node was deleted.
    pub(super) node: Option<&'a Stored>,
    pub(super) attachment: Option<&'a Stored>,
    pub(super) is_granted: bool,
    pub(super) is_in_use: bool,
    /// Whether an unfinished pod on the node has the volume. A terminating one keeps it, but does not get it.
    pub(super) is_needed: bool,
    /// The active pods on the node that have the volume.
    pub(super) consumers: Vec<Consumer<'a>>,
}

/// A pod, with the PersistentVolume through which it uses a volume.
pub(super) struct Consumer<'a> {
    pub(super) pod: &'a Stored,
    pub(super) volume: &'a Stored,
}

impl<'a> Volume<'a> {
    /// Reads the state of a volume. Returns `None` unless `stored` is the oldest object of a CSI volume.
    pub(super) fn observe(snapshot: &'a Snapshot, stored: &'a Stored) -> Option<Self> {
        let driver = csi::driver_of(&stored.object)?;
        let handle = csi::handle_of(&stored.object)?;
        let unique_name = csi::unique_name(driver, &handle);
        let objects = single_writer::volume_objects(snapshot, &unique_name);
        if objects.first()?.key != stored.key {
            return None;
        }

        let mut by_node = demand(snapshot, &objects);
        let reserved_for = stored.object.annotation(ATTACHED_NODE);
        // The reservation also leads to a VolumeAttachment that names a deleted object of this volume.
        let mut possible_holders: Vec<&str> = reserved_for.into_iter().collect();
        possible_holders.extend(snapshot.nodes_with_volume(&unique_name).into_iter().map(|node| node.object.name()));
        for volume in &objects {
            let attachments = snapshot.attachments_of(volume.object.name()).into_iter();
            possible_holders.extend(attachments.filter_map(|found| found.object.as_attachment().node_name()));
        }
        for node_name in possible_holders {
            by_node.entry(node_name).or_default();
        }

        let mut usages = Vec::new();
        for (node_name, mut usage) in by_node {
            let attachment_name = csi::attachment_name(driver, &handle, node_name);
            usage.node_name = node_name;
            usage.node = snapshot.find(&NODES, None, node_name).map(AsRef::as_ref);
            usage.attachment = snapshot.find(&VOLUMEATTACHMENTS, None, &attachment_name).map(AsRef::as_ref);
            usage.is_granted = usage.node.is_some_and(|node| csi::is_granted(&node.object, &unique_name));
            usage.is_in_use = usage.node.is_some_and(|node| csi::is_in_use(&node.object, &unique_name));
            usages.push(usage);
        }
        usages.sort_by_key(|usage| usage.consumers.iter().map(|consumer| consumer.pod.created).min());

        let is_single_node = single_writer::is_single_node(&objects);
        // There are several holders only if the volume was shared until recently.
        let holders = usages.iter().filter(|usage| is_single_node && usage.is_holder());
        let owner = holders
            .max_by_key(|usage| (usage.is_in_use, usage.is_granted, reserved_for == Some(usage.node_name)))
            .map(|usage| usage.node_name);
        let hold = objects.iter().copied().find(|volume| volume.object.annotation(ATTACH_HOLD).is_some());
        let needs_attachment = csi::is_attach_required(snapshot, driver);
        Some(Self { driver, handle, unique_name, objects, is_single_node, needs_attachment, hold, owner, usages })
    }
}

impl Usage<'_> {
    /// Returns whether the node has the volume, or the driver may be attaching or detaching it there.
    pub(super) const fn is_holder(&self) -> bool {
        self.is_granted || self.is_in_use || self.attachment.is_some()
    }

    /// Returns whether the driver has attached the volume to the node, and is not asked to detach it.
    pub(super) fn is_attached(&self) -> bool {
        let Some(attachment) = self.attachment else { return false };
        let is_reported = attachment.object.as_attachment().attached();
        is_reported && !attachment.object.is_terminating() && !self.has_outdated_attachment()
    }

    /// Returns whether the VolumeAttachment was made for an earlier node of the same name.
    pub(super) fn has_outdated_attachment(&self) -> bool {
        self.attachment.zip(self.node).is_some_and(|(attachment, node)| attachment.created < node.created)
    }
}

/// Returns the nodes whose pods need a volume, with only the fields about pods set.
fn demand<'a>(snapshot: &'a Snapshot, objects: &[&'a Stored]) -> BTreeMap<&'a str, Usage<'a>> {
    let mut by_node: BTreeMap<&'a str, Usage<'a>> = BTreeMap::new();
    for &volume in objects {
        let Some(claim) = bound_claim(snapshot, &volume.object) else { continue };
        for pod in snapshot.pods_using_claim(claim) {
            let pod: &'a Stored = pod;
            let Some(node_name) = pod.object.as_pod().node_name() else { continue };
            if pod.object.as_pod().is_finished() {
                continue;
            }
            let usage = by_node.entry(node_name).or_default();
            usage.is_needed = true;
            if pod.object.as_pod().is_active() {
                usage.consumers.push(Consumer { pod, volume });
            }
        }
    }
    by_node
}

/// Returns the claim of a PersistentVolume, if the two name each other.
fn bound_claim<'a>(snapshot: &'a Snapshot, volume: &Object) -> Option<&'a Object> {
    let claim = &persistent_volume::bound_claim(snapshot, volume)?.object;
    (claim.as_claim().volume_name() == Some(volume.name())).then_some(claim)
}
