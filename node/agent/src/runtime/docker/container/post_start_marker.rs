//! On-disk markers for containers whose `postStart` hook has completed.
//!
//! The store has the same information, but a partitioned node cannot update it.
//!
//! Invariant: a marker refers to one container ID and is removed with the pod's volumes. Losing it
//! only causes the hook to run again.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::runtime::{RuntimeError, docker::volume};

/// Returns the marker path for a container name. The file holds the latest container ID.
fn path(dir: &Path, uid: &str, name: &str) -> io::Result<PathBuf> {
    // Volume names never start with a dot.
    Ok(volume::pod_dir(dir, uid)?.join(".begun").join(volume::component(name)?))
}

/// Records that a container's `postStart` hook has completed.
pub(crate) fn record(dir: &Path, uid: &str, name: &str, id: &str) -> Result<(), RuntimeError> {
    let write = || {
        let path = path(dir, uid, name)?;
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        fs::write(path, id)
    };
    write().map_err(|error: io::Error| RuntimeError::Host {
        what: format!("failed to record postStart completion for container {name}"),
        because: error.to_string(),
    })
}

/// Returns whether the marker holds this container's ID.
pub(crate) fn is_recorded(dir: &Path, uid: &str, name: &str, id: &str) -> bool {
    path(dir, uid, name).and_then(fs::read_to_string).is_ok_and(|recorded| recorded == id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_tracks_latest_container_until_unmount() {
        let dir = tempfile::tempdir().unwrap();
        let known = || ["1f", "2e"].map(|id| is_recorded(dir.path(), "u", "web", id));
        assert_eq!(known(), [false, false]);
        record(dir.path(), "u", "web", "1f").unwrap();
        assert_eq!(known(), [true, false]);
        record(dir.path(), "u", "web", "2e").unwrap();
        assert_eq!(known(), [false, true]);
        volume::unmount(dir.path(), "u").unwrap();
        assert_eq!(known(), [false, false]);
    }
}
