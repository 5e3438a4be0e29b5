//! Degraded mode for a disk that has turned read-only or fails with I/O errors.
//!
//! The node keeps running, because it could not start again. DNS, routes and pods continue with the
//! last known state, as in a partition. A member cannot store the condition `DiskFailed`, so its peers
//! also read the fault from its health summary.
//!
//! Invariant: the store stays fenced. It is opened and verified anew once the disk accepts writes, so
//! a failed sync is never retried.

use std::{io, sync::Arc, time::Duration};

use nix::errno::Errno;
use quorate_objects::node_fault::NodeFault;
use quorate_offload::blocking;
use quorate_raft::Fault;
use quorate_state::{data_dir::DataDir, faults::NodeFaults};
use tokio::time::sleep;

/// Interval between checks of the disk.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Number of writes in a row that must succeed before the node restarts. A failing disk accepts some
/// writes, and a failed start would end DNS.
const REQUIRED_WRITES: u32 = 3;

/// Keeps [`NodeFault::DiskFailed`] current. An idle node or a worker has no store write that could fail.
pub(crate) async fn monitor(data_dir: &Arc<DataDir>, faults: &NodeFaults) -> ! {
    loop {
        sleep(POLL_INTERVAL).await;
        faults.set(NodeFault::DiskFailed, diagnose(data_dir, None).await);
    }
}

/// Returns the message of [`NodeFault::DiskFailed`], if the disk refuses writes or has caused the store's `fault`.
pub(crate) async fn diagnose(data_dir: &Arc<DataDir>, fault: Option<&Fault>) -> Option<String> {
    let probed = Arc::clone(data_dir);
    let access = blocking(move || probed.check_write_access()).await;
    if let Err(error) = &access {
        tracing::debug!(%error, "failed to open a file of the data directory for writing");
    }
    let symptom = symptom(access.as_ref().err(), fault)?;
    Some(format!("the disk of {} {symptom}", data_dir.path().display()))
}

fn symptom(access_error: Option<&io::Error>, fault: Option<&Fault>) -> Option<String> {
    match (access_error.and_then(io::Error::raw_os_error).map(Errno::from_raw), fault) {
        (Some(Errno::EROFS), _) => Some("has turned read-only".to_owned()),
        (Some(Errno::EIO), _) => Some("fails with I/O errors".to_owned()),
        (_, Some(Fault::Disk(cause))) => Some(format!("has failed a write: {cause}")),
        // Other errors, such as a lack of file descriptors, say nothing about the disk.
        _ => None,
    }
}

/// Reports the failure, and waits until the disk accepts writes again.
pub(crate) async fn wait_for_recovery(data_dir: &Arc<DataDir>, faults: &NodeFaults, message: &str) {
    tracing::error!(because = message, hint = NodeFault::DiskFailed.hint(), "node serves from memory");
    faults.set(NodeFault::DiskFailed, Some(message.to_owned()));
    let mut writes = 0;
    while writes < REQUIRED_WRITES {
        sleep(POLL_INTERVAL).await;
        let probed = Arc::clone(data_dir);
        match blocking(move || probed.check_writable().map_err(io::Error::other)).await {
            Ok(()) => writes += 1,
            Err(error) => {
                tracing::debug!(%error, "the disk still refuses writes");
                writes = 0;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_of_the_disk_are_a_disk_failure() {
        let found = |errno: Errno, fault: Option<Fault>| symptom(Some(&io::Error::from(errno)), fault.as_ref());
        assert_eq!(found(Errno::EROFS, None).unwrap(), "has turned read-only");
        assert_eq!(found(Errno::EIO, Some(Fault::Corrupt("torn".to_owned()))).unwrap(), "fails with I/O errors");
        assert_eq!(found(Errno::EMFILE, None), None);
        assert_eq!(symptom(None, Some(&Fault::Full("no space".to_owned()))), None);
        assert_eq!(symptom(None, Some(&Fault::Disk("sync".to_owned()))).unwrap(), "has failed a write: sync");
    }
}
