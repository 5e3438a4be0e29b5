//! Which containers have begun: the hooks for their start are done. The store knows that, too, but hears nothing of a node that is cut off.
//!
//! Invariant: a note is about one container, by its id, and goes with its pod's volumes. Where one is lost, a hook is called once more.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::runtime::{RuntimeError, docker::volume};

/// Where it is noted of the containers of this name: the last one counts.
fn path(dir: &Path, uid: &str, name: &str) -> io::Result<PathBuf> {
    // No volume's name begins with a dot.
    Ok(volume::pod_dir(dir, uid)?.join(".begun").join(volume::component(name)?))
}

/// Notes that a container has begun.
pub(crate) fn note(dir: &Path, uid: &str, name: &str, id: &str) -> Result<(), RuntimeError> {
    let write = || {
        let path = path(dir, uid, name)?;
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        fs::write(path, id)
    };
    write().map_err(|error: io::Error| RuntimeError::Machine {
        what: format!("it was not noted that container {name} has begun"),
        because: error.to_string(),
    })
}

/// Whether that was noted of this container.
pub(crate) fn is_noted(dir: &Path, uid: &str, name: &str, id: &str) -> bool {
    path(dir, uid, name).and_then(fs::read_to_string).is_ok_and(|noted| noted == id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_container_of_a_name_is_known_to_have_begun_until_its_pod_goes() {
        let dir = tempfile::tempdir().unwrap();
        let known = || ["1f", "2e"].map(|id| is_noted(dir.path(), "u", "web", id));
        assert_eq!(known(), [false, false]);
        note(dir.path(), "u", "web", "1f").unwrap();
        assert_eq!(known(), [true, false]);
        note(dir.path(), "u", "web", "2e").unwrap();
        assert_eq!(known(), [false, true]);
        volume::unmount(dir.path(), "u").unwrap();
        assert_eq!(known(), [false, false]);
    }
}
