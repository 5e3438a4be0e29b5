//! Store faults and fencing. A store leaves the Raft group on data corruption, a restored older
//! copy, a disk failure, a state hash that the majority contradicts, or a cluster recovery that
//! excluded it.
//!
//! The first component to detect a fault raises the [`Fence`]. From then on the engine rejects all
//! reads and writes, and the store neither votes nor serves requests.
//!
//! Invariant: a raised fence stays raised and retains its first fault.

use std::{error::Error, io, iter, sync::Arc};

use quorate_proto::kv::txn::Revision;
use tokio::sync::watch;

/// The reason why a store no longer participates in the Raft group. The process, or at least the
/// store, must be restarted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// A file is corrupt. Participating again could undo acknowledged writes.
    #[error("store data is corrupt: {0}")]
    Corrupt(String),
    /// This node's state hash at a revision differs from the majority's.
    #[error(
        "store data has diverged: the state hash at revision {revision} is {own:08x}, but the majority has \
         {agreed:08x}"
    )]
    Diverged {
        /// The revision at which the hashes differ.
        revision: Revision,
        /// The hash of this node.
        own: u32,
        /// The hash of the majority.
        agreed: u32,
    },
    /// The store is behind its own acknowledged state, because an older copy of its directory was
    /// restored.
    #[error("store data is an older copy: it has {own}, but peers recorded {promised}")]
    Outdated {
        /// This node's current vote and log position.
        own: String,
        /// The vote and log position that it had acknowledged.
        promised: String,
        /// The log index that a copy of the store must have reached to be the one that the peers remember.
        required_index: u64,
    },
    /// The cluster was recovered without this node and is now in the given epoch.
    #[error("the cluster was recovered without this node and is now in epoch {0}")]
    StaleEpoch(u64),
    /// A write failed for lack of disk space. None of it was acknowledged.
    #[error("the disk is full: {0}")]
    Full(String),
    /// A write or sync failed. It is never retried, because the data that reached the disk is
    /// unknown.
    #[error("disk I/O failed: {0}")]
    Disk(String),
    /// The Raft task exited unexpectedly.
    #[error("Raft stopped unexpectedly: {0}")]
    RaftStopped(String),
}

impl Fault {
    /// Returns `true` if the node's data is unusable. The node can only return as a new member that
    /// replicates from its peers.
    #[must_use]
    pub const fn is_data_loss(&self) -> bool {
        matches!(self, Self::Corrupt(_) | Self::Diverged { .. } | Self::Outdated { .. })
    }
}

/// Blocks all operations of a store that has a [`Fault`]. Clones refer to the same fence.
#[derive(Debug, Clone)]
pub(crate) struct Fence(Arc<watch::Sender<Option<Fault>>>);

impl Fence {
    pub(crate) fn new() -> Self {
        Self(Arc::new(watch::Sender::new(None)))
    }

    /// Raises the fence, unless it is already raised.
    pub(crate) fn raise(&self, fault: Fault) {
        self.0.send_if_modified(|raised| {
            let first = raised.is_none();
            if first {
                tracing::error!(%fault, "store is fenced: it no longer votes or serves requests");
                *raised = Some(fault);
            }
            first
        });
    }

    /// Returns the fault, if the fence is raised.
    pub(crate) fn fault(&self) -> Option<Fault> {
        self.0.borrow().clone()
    }

    /// Returns a receiver that is notified when the fence is raised.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Fault>> {
        self.0.subscribe()
    }

    /// Fails if the fence is raised.
    pub(crate) fn check(&self) -> io::Result<()> {
        match &*self.0.borrow() {
            None => Ok(()),
            Some(fault) => Err(io::Error::new(io::ErrorKind::PermissionDenied, fault.clone())),
        }
    }

    /// Passes a read result through, raising the fence if it indicates corruption.
    pub(crate) fn guard_read<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| {
            if is_corruption(error) {
                self.raise(Fault::Corrupt(error.to_string()));
            }
        })
    }

    /// Passes a write result through, raising the fence if the write failed.
    pub(crate) fn guard_write<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| match error {
            _ if is_closing(error) => {}
            _ if is_disk_full(error) => self.raise(Fault::Full(error.to_string())),
            _ if is_corruption(error) => self.raise(Fault::Corrupt(error.to_string())),
            _ => self.raise(Fault::Disk(error.to_string())),
        })
    }
}

/// Returns `true` if an operation failed only because the engine is closing, which is not a fault.
pub(crate) fn is_closing(error: &io::Error) -> bool {
    // The kernel's ENOTCONN has the same kind, but means that a FUSE file system has lost its daemon.
    error.kind() == io::ErrorKind::NotConnected && error.raw_os_error().is_none()
}

/// Returns `true` if an error indicates corrupt stored data.
pub(crate) fn is_corruption(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

/// Returns `true` if a full disk or an exceeded quota caused `error` or any error in its source
/// chain.
#[must_use]
pub fn is_disk_full(error: &(dyn Error + 'static)) -> bool {
    iter::successors(Some(error), |&error| error.source()).any(|error| match error.downcast_ref::<io::Error>() {
        // `io::Error::source` skips the wrapped error, so check that separately.
        Some(error) => {
            matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
                || error.get_ref().is_some_and(|wrapped| is_disk_full(wrapped))
        }
        None => matches!(error.downcast_ref(), Some(Fault::Full(_))),
    })
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;

    use super::*;
    use crate::open::OpenError;

    #[test]
    fn fence_retains_its_first_fault() {
        let fence = Fence::new();
        assert!(fence.check().is_ok());
        let torn: io::Result<()> = Err(io::Error::new(io::ErrorKind::InvalidData, "torn"));
        assert!(fence.guard_read(torn).is_err());
        let full: io::Result<()> = Err(io::ErrorKind::StorageFull.into());
        assert!(fence.guard_write(full).is_err());
        assert_eq!(fence.fault(), Some(Fault::Corrupt("torn".to_owned())));
        assert_eq!(fence.check().unwrap_err().to_string(), "store data is corrupt: torn");
    }

    #[test]
    fn closed_or_unsupported_is_not_corruption() {
        let fence = Fence::new();
        for kind in [io::ErrorKind::NotConnected, io::ErrorKind::Unsupported, io::ErrorKind::Other] {
            assert!(fence.guard_read::<()>(Err(kind.into())).is_err());
        }
        assert!(fence.guard_write::<()>(Err(io::ErrorKind::NotConnected.into())).is_err());
        assert_eq!(fence.fault(), None);
    }

    #[test]
    fn disconnected_file_system_is_a_disk_fault() {
        let fence = Fence::new();
        assert!(fence.guard_write::<()>(Err(Errno::ENOTCONN.into())).is_err());
        assert!(matches!(fence.fault(), Some(Fault::Disk(_))), "{:?}", fence.fault());
    }

    #[test]
    fn exceeded_quota_counts_as_full_disk() {
        for full in [Errno::ENOSPC, Errno::EDQUOT] {
            let fence = Fence::new();
            let error = io::Error::from(full);
            assert!(fence.guard_write::<()>(Err(error)).is_err());
            assert!(matches!(fence.fault(), Some(Fault::Full(_))), "{full}: {:?}", fence.fault());
        }
    }

    #[test]
    fn full_disk_is_detected_anywhere_in_source_chain() {
        let chained = |source| OpenError::Io { path: "store".into(), source };
        for (errno, expected) in [(Errno::ENOSPC, true), (Errno::EDQUOT, true), (Errno::EIO, false)] {
            assert_eq!(is_disk_full(&chained(errno.into())), expected, "{errno}");
            let fence = Fence::new();
            assert!(fence.guard_write::<()>(Err(errno.into())).is_err());
            assert_eq!(is_disk_full(&chained(fence.check().unwrap_err())), expected, "{errno}");
            assert_eq!(is_disk_full(&OpenError::from_startup(&"Raft stopped", &fence)), expected, "{errno}");
        }
        assert!(!is_disk_full(&io::Error::other("No space left on device")), "message text is not parsed");
    }
}
