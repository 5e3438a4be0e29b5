//! The next step for one volume on one node, and the reasons why there may be none.

use quorate_objects::{object::Object, snapshot::Stored};
use quorate_storage::{csi::OUT_OF_SERVICE, single_writer::ATTACH_HOLD};
use thiserror::Error;

use super::{
    grants,
    volume::{Usage, Volume},
};

/// What to do about a volume on a node.
pub(super) enum Step<'a> {
    Keep,
    /// Create a VolumeAttachment that names this PersistentVolume.
    Attach(&'a Stored),
    /// Add the grant to this Node.
    Grant(&'a Stored),
    /// Remove the grant from this Node.
    Revoke(&'a Stored),
    /// Delete this VolumeAttachment.
    Detach(&'a Stored),
    /// The node's pods must wait.
    Wait(Obstacle<'a>),
}

/// The reason why a node does not get a volume.
#[derive(Debug, Error)]
pub(super) enum Obstacle<'a> {
    #[error("it is attached to node {holder} and allows only one node")]
    HeldElsewhere { holder: &'a str },
    #[error(
        "it is attached to node {holder}, which is not ready and may still be writing to it: if the machine is \
         powered off, run `kubectl taint node {holder} {}=nodeshutdown:NoExecute`",
        OUT_OF_SERVICE
    )]
    HeldByLostNode { holder: &'a str },
    #[error("it cannot be detached from node {holder}: {error}")]
    DetachFailed { holder: &'a str, error: &'a str },
    #[error(
        "it is on hold ({cause}): when no machine outside the cluster has it mounted, run `kubectl annotate pv \
         {volume} {}-`",
        ATTACH_HOLD
    )]
    OnHold { volume: &'a str, cause: &'a str },
    #[error("the node has the taint {}: remove it", OUT_OF_SERVICE)]
    OutOfService,
    #[error("{error}")]
    AttachFailed { error: &'a str },
    #[error("its VolumeAttachment was deleted or detached while in use: restart the pod if its I/O fails")]
    DetachedInUse,
    #[error("the driver has not attached it yet")]
    Attaching,
    #[error("the driver has not completed an earlier detach from this node yet")]
    Detaching,
}

/// Decides the next step for a volume on one of its nodes.
pub(super) fn next<'a>(volume: &Volume<'a>, usage: &Usage<'a>) -> Step<'a> {
    let live_node = usage.node.filter(|node| !grants::is_forfeited(&node.object));
    let has_other_owner = volume.owner.is_some_and(|owner| owner != usage.node_name);
    let may_keep = usage.is_needed && live_node.is_some() && !has_other_owner;
    let is_attached = !volume.needs_attachment || usage.is_attached();

    // A node that lists the volume in use may be writing to it, whatever has happened to its pods.
    if !usage.is_in_use {
        if usage.is_granted {
            // The task of a forfeited node revokes all of its grants at once.
            let Some(node) = live_node else { return Step::Keep };
            return if may_keep && is_attached { Step::Keep } else { Step::Revoke(node) };
        }
        if let Some(attachment) = usage.attachment {
            let is_surplus = !may_keep || usage.has_outdated_attachment();
            if is_surplus && !attachment.object.is_terminating() && volume.hold.is_none() {
                return Step::Detach(attachment);
            }
        }
    }

    let (Some(node), Some(consumer)) = (live_node, usage.consumers.first()) else { return Step::Keep };
    if usage.is_granted && is_attached {
        return Step::Keep;
    }
    // An unreachable node would keep the volume from others without using it. Its pods report the outage.
    if node.object.as_node().ready_status() == Some("Unknown") {
        return Step::Keep;
    }
    if let Some(obstacle) = find_obstacle(volume, &node.object) {
        return Step::Wait(obstacle);
    }
    if is_attached {
        return Step::Grant(node);
    }
    match usage.attachment {
        None => Step::Attach(consumer.volume),
        Some(attachment) => Step::Wait(Obstacle::of_attacher(&attachment.object, usage)),
    }
}

/// Returns the reason why a volume may be neither attached nor granted to a node.
fn find_obstacle<'a>(volume: &Volume<'a>, node: &Object) -> Option<Obstacle<'a>> {
    if let Some(hold) = volume.hold {
        return Some(Obstacle::on_hold(hold));
    }
    // The forgotten taint of a node that has returned would revoke the volume in its next partition.
    if node.as_node().taints().any(|taint| taint.key() == Some(OUT_OF_SERVICE)) {
        return Some(Obstacle::OutOfService);
    }
    if !volume.is_single_node {
        return None;
    }
    volume.usages.iter().find(|other| other.is_holder() && other.node_name != node.name()).map(Obstacle::of_holder)
}

impl<'a> Obstacle<'a> {
    /// Describes the hold on a PersistentVolume.
    pub(super) fn on_hold(volume: &'a Stored) -> Self {
        Self::OnHold { volume: volume.object.name(), cause: volume.object.annotation(ATTACH_HOLD).unwrap_or_default() }
    }

    fn of_holder(usage: &Usage<'a>) -> Self {
        let holder = usage.node_name;
        if let Some(error) = usage.attachment.and_then(|attachment| attachment.object.as_attachment().detach_error()) {
            return Self::DetachFailed { holder, error };
        }
        let is_lost = |node: &Stored| !node.object.as_node().is_ready() && !grants::is_forfeited(&node.object);
        if usage.node.is_some_and(is_lost) { Self::HeldByLostNode { holder } } else { Self::HeldElsewhere { holder } }
    }

    fn of_attacher(attachment: &'a Object, usage: &Usage<'a>) -> Self {
        if let Some(error) = attachment.as_attachment().detach_error() {
            Self::DetachFailed { holder: usage.node_name, error }
        } else if let Some(error) = attachment.as_attachment().attach_error() {
            Self::AttachFailed { error }
        } else if usage.is_in_use {
            Self::DetachedInUse
        } else if attachment.is_terminating() {
            Self::Detaching
        } else {
            Self::Attaching
        }
    }

    /// Returns whether this is more than a normal wait for the driver.
    pub(super) const fn is_failure(&self) -> bool {
        !matches!(self, Self::Attaching | Self::Detaching)
    }

    /// Returns the message for a pod. It starts as in Kubernetes, because alerts and runbooks match on that.
    pub(super) fn message(&self, volume: &str) -> String {
        match self {
            Self::HeldElsewhere { .. } | Self::HeldByLostNode { .. } => {
                format!("Multi-Attach error for volume \"{volume}\": {self}")
            }
            Self::Attaching | Self::Detaching => format!("waiting for volume \"{volume}\": {self}"),
            _ => format!("AttachVolume.Attach failed for volume \"{volume}\": {self}"),
        }
    }
}
