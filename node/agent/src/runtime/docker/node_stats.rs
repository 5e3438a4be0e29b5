//! What is left of the machine: its memory, and the disks that pods, logs and images fill.
//!
//! Invariant: a disk is told once, whatever is on it; a directory of the engine that cannot be seen from here tells of none.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use bollard::models::SystemInfo;
use procfs::{Current as _, Meminfo};

use super::volume::disk_usage;
use crate::runtime::Spare;

/// Where an engine writes what is of its containers, and its images.
pub(super) fn filled_by(engine: &SystemInfo, machines: &Path) -> BTreeSet<PathBuf> {
    let root = engine.docker_root_dir.iter().map(PathBuf::from);
    root.chain([disk_usage::of_images(engine, machines)]).collect()
}

/// What is left now, where pods have their volumes in one directory and the engine fills others. `None` as long as it is not known which: a disk
/// that is left out would be taken for one that has room again.
pub(super) fn now(pods: &Path, engine: &BTreeSet<PathBuf>) -> Option<Spare> {
    if engine.is_empty() {
        return None;
    }
    // Ours may not be there before the first pod; it is told by its name all the same.
    let ours = pods.ancestors().find(|dir| dir.exists()).map(|dir| (pods, dir));
    let theirs = engine.iter().map(|dir| (dir.as_path(), dir.as_path()));
    let (mut seen, mut disks) = (BTreeSet::new(), BTreeMap::new());
    for (name, dir) in ours.into_iter().chain(theirs) {
        if let (Ok(metadata), Ok(disk)) = (fs::metadata(dir), disk_usage::at(dir))
            && seen.insert(metadata.dev())
        {
            disks.insert(name.display().to_string(), disk);
        }
    }
    let memory = Meminfo::current().ok().and_then(|memory| memory.mem_available);
    Some(Spare { memory, disks })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_disk_is_told_once_and_by_the_pods_also_before_there_are_any() {
        let dir = tempfile::tempdir().unwrap();
        let pods = dir.path().join("pods");
        let root = dir.path().display().to_string();
        let engine = SystemInfo { docker_root_dir: Some(root), ..SystemInfo::default() };
        let mut filled = filled_by(&engine, Path::new("/nowhere"));
        assert_eq!(filled, BTreeSet::from([dir.path().to_owned()]));
        filled.insert("/nowhere/docker".into());
        let spare = now(&pods, &filled).unwrap();
        assert_eq!(spare.disks.keys().collect::<Vec<_>>(), [&pods.display().to_string()]);
        assert!(spare.disks.values().all(|disk| disk.free > 0) && spare.memory > Some(0), "{spare:?}");
    }

    #[test]
    fn nothing_is_said_of_disks_before_the_engine_told_which_it_fills() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(now(dir.path(), &BTreeSet::new()), None);
    }
}
