//! The reasons why a volume's data cannot be copied, put in place or removed.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_process::ProgramError;
use quorate_storage::in_place::ACCEPTED_DISK;
use thiserror::Error;

/// A failure on the data path. Its text appears in the status of an operation.
#[derive(Debug, Error)]
pub enum VolumeError {
    /// A program has failed.
    #[error(transparent)]
    Program(#[from] ProgramError),
    /// rsync is not installed.
    #[error("the node has no program `rsync`; install the package rsync")]
    RsyncMissing,
    /// A file operation has failed.
    #[error("failed to {action} {}: {error}", path.display())]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The name of a volume or the ID of an operation is not safe in a path.
    #[error("{0:?} is not a valid directory name")]
    InvalidName(String),
    /// A volume that has been created on this node is not there.
    #[error("{} is missing: mount its disk, or create the directory to go on without its data", .0.display())]
    Missing(PathBuf),
    /// A volume in place is on another file system than before, which lacks its data.
    #[error(
        "the data of {} is missing, and was on the file system at {}; mount that disk, or to go on without the data, run \
         `quorate annotate pvc {claim} {ACCEPTED_DISK}={token} --overwrite -n {namespace}`",
        directory.display(), mount_point.display()
    )]
    DiskChanged {
        /// The volume's directory.
        directory: PathBuf,
        /// The mount point of the earlier file system.
        mount_point: PathBuf,
        /// The claim's namespace.
        namespace: Box<str>,
        /// The claim's name.
        claim: Box<str>,
        /// The value that accepts the new file system.
        token: Box<str>,
    },
    /// A copy would leave less free space than the reserve.
    #[error(
        "the node's disk is too full: {} MiB are free, the copy needs {} MiB more, and {} MiB must stay free; \
         free some space",
        free >> 20, needed.div_ceil(1 << 20), reserve >> 20
    )]
    NoSpace {
        /// The free bytes.
        free: u64,
        /// The bytes that remain to be written, if known.
        needed: u64,
        /// The bytes that must stay free.
        reserve: u64,
    },
    /// A copy does not fit in a replicated volume, next to what the volume already holds.
    #[error(
        "the replicated volume is too small: {} MiB are free, the copy needs {} MiB more, and {} MiB must stay \
         free; raise the claim's storage request",
        free >> 20, needed.div_ceil(1 << 20), reserve >> 20
    )]
    VolumeFull {
        /// The free bytes.
        free: u64,
        /// The bytes that remain to be written, if known.
        needed: u64,
        /// The bytes that must stay free.
        reserve: u64,
    },
    /// The file system of a volume in place is too small for its new data.
    #[error(
        "the file system of {} is too full: {} MiB are free, and the new data needs {} MiB more than the old; free \
         some space",
        directory.display(), free >> 20, needed.div_ceil(1 << 20)
    )]
    NoRoomInPlace {
        /// The volume's directory.
        directory: PathBuf,
        /// The free bytes.
        free: u64,
        /// The bytes by which the new data exceeds the old.
        needed: u64,
    },
    /// A copy does not fit on the disk of a volume in place, beside the old data.
    #[error(
        "the file system at {} is too full: {} MiB are free, and the copy needs {} MiB more beside the old data; free \
         some space",
        directory.display(), free >> 20, needed.div_ceil(1 << 20)
    )]
    NoRoomBeside {
        /// The mount point.
        directory: PathBuf,
        /// The free bytes.
        free: u64,
        /// The bytes that remain to be written, if known.
        needed: u64,
    },
    /// A volume in place contains the node's data directory, or is inside it.
    #[error("{} overlaps the node's data directory, so it cannot be a volume; mount a narrower path", .0.display())]
    OverlapsDataDirectory(PathBuf),
    /// Another file system is mounted inside a volume in place, and no copy would include it.
    #[error(
        "the mount point {} is inside a volume, whose copies would leave it out; mount it beside that directory",
        .0.display()
    )]
    NestedMount(PathBuf),
    /// A copy would use up the inodes.
    #[error("the node's disk has only {0} free inodes; delete some files")]
    NoInodes(u64),
    /// A path in the volume is longer than the kernel accepts.
    #[error("the path that starts with {start:?} is longer than the limit of {limit} bytes; shorten or delete it")]
    PathTooLong {
        /// The start of the path.
        start: String,
        /// The limit.
        limit: usize,
    },
    /// The last changes cannot be copied within this freeze limit.
    #[error(
        "the pods were frozen for their limit of {} s, which is too short to read all files that have changed; \
         raise it with the pod annotation `quorate.dev/backup-freeze-limit`, choose a quieter time, or put the \
         volumes on a file system with reflinks, such as XFS",
        .0.as_secs()
    )]
    FreezeTooShort(Duration),
    /// The connection to the node that has the data has failed. Another attempt may succeed.
    #[error("the transfer was interrupted: {0}")]
    Interrupted(String),
    /// The node that has the data cannot send it.
    #[error("{0}")]
    Source(String),
}

impl VolumeError {
    /// Returns a function for `map_err` that describes a failed file operation.
    pub fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |error| Self::Io { action, path, error }
    }
}
