//! On-disk markers for facts about a container that the engine cannot store.
//!
//! A marker survives a reboot and, unlike the pod's status, can be written without a quorum.
//!
//! Invariant: a marker refers to one container ID and is removed with the pod's volumes.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::{RuntimeError, host::volume};

/// Explains the exit of a container that is marked as interrupted, and replaces the code 0 with that of `SIGTERM`.
pub fn explain_interruption(code: &mut i32, message: &mut String) {
    if *code == 0 {
        *code = 143;
    }
    "container was stopped because the node shut down or evicted it: it has neither completed nor failed"
        .clone_into(message);
}

/// A fact about one container instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Marker {
    /// The `postStart` hook has completed. Losing the marker only causes the hook to run again.
    PostStartDone,
    /// The agent stopped the container for a reason of its own, such as the shutdown of the node.
    Interrupted,
    /// The writable layer that has the container's files. This marker holds an inode number instead of an ID.
    KeptLayer,
}

impl Marker {
    /// Returns the marker path for a container name. The file holds the latest container ID.
    fn path(self, dir: &Path, uid: &str, name: &str) -> io::Result<PathBuf> {
        // Volume names never start with a dot.
        let directory = match self {
            Self::PostStartDone => ".begun",
            Self::Interrupted => ".interrupted",
            Self::KeptLayer => ".kept",
        };
        Ok(volume::pod_dir(dir, uid)?.join(directory).join(volume::component(name)?))
    }

    /// Sets the marker for a container.
    pub fn record(self, dir: &Path, uid: &str, name: &str, id: &str) -> Result<(), RuntimeError> {
        let write = || {
            let path = self.path(dir, uid, name)?;
            if self != Self::PostStartDone {
                // A lost marker would make an interrupted Job count as complete, or lose files.
                return volume::durable::write(dir, &path, id.as_bytes());
            }
            if let Some(parent) = path.parent() {
                fs::create_dir_all(parent)?;
            }
            fs::write(path, id)
        };
        let fact = match self {
            Self::PostStartDone => "postStart completion",
            Self::Interrupted => "the interruption",
            Self::KeptLayer => "the writable layer",
        };
        write().map_err(|error: io::Error| {
            RuntimeError::host(format!("failed to record {fact} for container {name}"), error)
        })
    }

    /// Returns whether the marker holds this container's ID.
    pub fn is_recorded(self, dir: &Path, uid: &str, name: &str, id: &str) -> bool {
        self.path(dir, uid, name).and_then(fs::read_to_string).is_ok_and(|recorded| recorded == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_tracks_latest_container_until_unmount() {
        let dir = tempfile::tempdir().unwrap();
        let known = || ["1f", "2e"].map(|id| Marker::PostStartDone.is_recorded(dir.path(), "u", "web", id));
        assert_eq!(known(), [false, false]);
        Marker::PostStartDone.record(dir.path(), "u", "web", "1f").unwrap();
        assert_eq!(known(), [true, false]);
        assert!(!Marker::Interrupted.is_recorded(dir.path(), "u", "web", "1f"));
        Marker::PostStartDone.record(dir.path(), "u", "web", "2e").unwrap();
        assert_eq!(known(), [false, true]);
        volume::unmount(dir.path(), "u").unwrap();
        assert_eq!(known(), [false, false]);
    }
}
