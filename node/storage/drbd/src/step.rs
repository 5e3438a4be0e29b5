//! The inputs and outputs of the planner: observations, wishes, steps and reasons to wait.

use quorate_storage::replicated_volume::transition::Proposal;

use crate::status::{Disk, Status};

/// One of the two files of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Image {
    /// The volume's blocks.
    Data,
    /// DRBD's metadata.
    Metadata,
}

/// What a node sees of one volume. None of it requires access to the volume itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// The generation in the copy's marker file, which exists only for a complete copy.
    pub generation: Option<u64>,
    /// The size of the data image's loop device, if it has one.
    pub data_loop_bytes: Option<u64>,
    /// Whether the metadata image has a loop device.
    pub has_metadata_loop: bool,
    /// DRBD's state.
    pub status: Status,
    /// The size of the DRBD device.
    pub device_bytes: u64,
    /// Whether the device is mounted at the volume's mount point.
    pub is_mounted: bool,
    /// Whether the mounted file system has met an error, which makes it read-only.
    pub has_errors: bool,
    /// Whether a process that has not been sent `SIGKILL` uses the volume, or is being started.
    pub has_users: bool,
}

/// What the cluster wants from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    /// Keep a copy. A primary steps down when its pods have ended, which is how a drain switches.
    Replicate,
    /// Mount the volume for a pod, once the peer has stepped down or the link is lost.
    Serve,
    /// Mount the volume, even if a peer that the cluster considers dead is still connected.
    TakeOver,
    /// Release the volume, because the machine shuts down. A daemon that only restarts must not.
    Shutdown,
}

/// An idempotent change to the node. [`crate::commands`] has the commands for each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Creates an empty copy.
    Create {
        /// The generation for the marker file.
        generation: u64,
        /// The size of the data image.
        bytes: u64,
    },
    /// Gives an image a loop device.
    BindLoop(Image),
    /// Enlarges both images, their loop devices and the device-mapper layer.
    Extend {
        /// The size of the data image.
        bytes: u64,
    },
    /// Creates the device-mapper layer, and configures DRBD on it.
    Attach,
    /// Starts to connect.
    Connect {
        /// The node to connect to.
        peer: String,
        /// The shared secret of the term.
        token: String,
        /// Whether this copy loses if the two have diverged.
        discard: bool,
    },
    /// Drops the link without telling the peer, which therefore freezes if it is primary.
    Disconnect,
    /// Drops a primary's link after telling the peer, whose copy becomes outdated. Nothing freezes.
    DismissPeer,
    /// Declares two new copies equal.
    SkipInitialSync,
    /// Makes the writes that this copy has received durable.
    Flush,
    /// Makes this node primary.
    Promote {
        /// Whether to accept a disk that is not `UpToDate`.
        force: bool,
    },
    /// Creates the file system.
    Format,
    /// Mounts the file system.
    Mount,
    /// Enlarges the DRBD device to the size of the images.
    ResizeDevice,
    /// Enlarges the file system to the size of the device.
    ResizeFilesystem {
        /// The size that the device has at least.
        bytes: u64,
    },
    /// Sends `SIGKILL` to every process that uses the volume, without waiting for it to exit.
    KillUsers,
    /// Takes the disk from a frozen device, so that resuming cannot change the copy.
    Detach,
    /// Ends the frozen requests. DRBD may report them as successful.
    ResumeIo,
    /// Unmounts the file system.
    Unmount,
    /// Makes this node secondary.
    Demote,
    /// Removes the DRBD device, any snapshot, the layer and the loop devices. If the peer is connected and primary,
    /// this copy first becomes outdated, so that the peer does not freeze.
    Down,
    /// Deletes the copy.
    Delete,
}

/// The next thing that a volume's task does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Read the record linearizably.
    Read,
    /// Ask a member to commit a change.
    Commit(Proposal),
    /// Change the node.
    Run(Operation),
    /// Report the reason, and plan again after a change or at most a second.
    Wait(Wait),
    /// Nothing is left to do. Plan again after a change.
    Idle,
}

/// The reason why a volume is unavailable, has only one current copy, or is below its size.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    /// The files of a copy that was created are gone.
    #[error("the copy's files are missing from this node; mount its disk, or wait for a new copy")]
    CopyMissing,
    /// The node has a copy that the record does not list, as can happen after a restore.
    #[error("this node has a copy that the cluster does not know and that may be newer; save or remove it")]
    UnknownCopy,
    /// DRBD is between two states.
    #[error("DRBD is attaching or detaching the disk")]
    DiskChanging,
    /// An attempt to attach or connect has just ended.
    #[error("the disk failed or the peer refused the connection; trying again shortly")]
    Backoff,
    /// There is no link.
    #[error("waiting for a connection to node {0}")]
    Peer(String),
    /// DRBD must not listen before its port is closed to pods.
    #[error("waiting for this node's firewall rules for replication")]
    Firewall,
    /// A resynchronisation runs.
    #[error("resynchronising, with {remaining_kib} KiB left")]
    Resync {
        /// The amount that is left.
        remaining_kib: u64,
    },
    /// The peer has no usable disk.
    #[error("the copy on node {0} is not usable")]
    PeerDisk(String),
    /// The primary works through its peer.
    #[error("this node's disk has failed, and the peer serves all I/O; move the pod to the other node")]
    DiskFailed,
    /// The disk of a secondary has failed again before its copy had caught up.
    #[error("this node's disk keeps failing; see `dmesg` there, and repair or replace the disk")]
    DiskFaulty,
    /// The disk of a secondary has failed, and dropping the link from here would freeze the primary.
    #[error("this node's disk has failed; waiting for node {0} to drop the link")]
    Dismissal(String),
    /// DRBD waits for a request that it has lost. No command ends that, and an orderly reboot would hang too.
    #[error("DRBD hangs in the kernel, and blocks the volume's I/O; run `reboot -fn` on this node")]
    Hung,
    /// I/O is frozen.
    #[error("I/O is frozen until the peer returns or the store lets this node continue alone")]
    Frozen,
    /// The record does not allow a promotion.
    #[error("node {0} may have newer data; waiting for it, or for a forced promotion")]
    NotStandby(String),
    /// DRBD does not vouch for the copy.
    #[error("this copy is {disk:?} and may lack writes; waiting for node {peer}, or for a forced promotion")]
    NotUpToDate {
        /// The state of this copy.
        disk: Disk,
        /// The node with the other copy.
        peer: String,
    },
    /// The copy cannot be promoted, even by force.
    #[error("this copy is incomplete; waiting for node {0} to fill it")]
    Incomplete(String),
    /// The copies have not met since a restore.
    #[error("the cluster was restored; waiting for node {0} to compare copies, or for a forced promotion")]
    Restored(String),
    /// The peer still serves the volume.
    #[error("waiting for node {0} to release the volume")]
    PeerIsPrimary(String),
    /// The old primary's pods may still run.
    #[error("waiting for node {0} to stop its pods after the loss of the link")]
    TakeoverDelay(String),
    /// The mounted file system is damaged.
    #[error("the file system has errors and may be read-only; `quorate volume move` to the other copy repairs it")]
    FilesystemErrors,
    /// A replaced copy is the only other one until its successor is complete.
    #[error("keeping the replaced copy until the new one is in sync")]
    Retired,
    /// Pods still use the volume.
    #[error("waiting for the pods that use the volume to end")]
    InUse,
    /// The peer's image is too small.
    #[error("waiting for node {0} to allocate space for the larger volume")]
    PeerSpace(String),
}
