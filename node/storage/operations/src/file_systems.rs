//! The file systems of a node's data and of a directory target.
//!
//! A backup disk that is not mounted leaves a directory on another file system, often that of the data. File systems
//! are compared by their device in the mount table, which their bind mounts and Btrfs subvolumes share.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_fs::mount_table::{self, Mount};
use quorate_objects::snapshot::Snapshot;
use quorate_process::Program;
use quorate_proto::ids::NodeId;
use quorate_storage::{
    backup_target::location::Location, in_place::InPlace, persistent_volume, volume_operation::Operation,
};
use quorate_volume::{error::VolumeError, files};

use crate::step::StepError;

/// The time after which a file system counts as hung.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the directories with data of this node that are on the file system of a backup target.
///
/// # Errors
/// Fails if a file system does not respond.
pub async fn beside_target(
    snapshot: &Snapshot,
    own: NodeId,
    data_dir: &Path,
    location: &Location,
) -> Result<Vec<String>, VolumeError> {
    let Some(target) = location.directory() else { return Ok(Vec::new()) };
    let mut paths = vec![target.to_owned(), data_dir.to_owned(), data_dir.join(persistent_volume::path(""))];
    let node = snapshot.node_by_id(own);
    for volume in node.into_iter().flat_map(|node| persistent_volume::on_node(snapshot, &node.object)) {
        let claim = persistent_volume::bound_claim(snapshot, &volume.object);
        // A claim with an invalid place has no data there.
        let place = claim.and_then(|claim| InPlace::of(&claim.object).ok()?);
        paths.extend(place.map(|place| PathBuf::from(place.directory)));
    }
    let mut devices = Box::pin(mounts_of(&paths)).await?.into_iter().map(|mount| mount.map(|mount| mount.device));
    let of_target = devices.next().flatten();
    let beside = paths.iter().skip(1).zip(devices).filter(|(_, device)| device.is_some() && *device == of_target);
    Ok(beside.map(|(path, _)| path.display().to_string()).collect())
}

/// Checks that the separate volumes of a backup are on this machine. An `up` on another one cannot tell.
pub(crate) async fn check_separate_volumes(operation: &Operation) -> Result<(), StepError> {
    let separate = operation.volumes.iter().filter(|volume| volume.is_separate);
    for path in separate.filter_map(|volume| volume.in_place.as_ref()).flat_map(InPlace::paths) {
        if Box::pin(mounts_of(std::slice::from_ref(&path))).await?.iter().flatten().any(|mount| mount.is_network) {
            return Err(StepError::Failed(format!(
                "{} is on a network mount; under `x-quorate.paths`, set it to `volume` to include it, or to `host` to \
                 exclude it",
                path.display()
            )));
        }
    }
    Ok(())
}

/// Returns the mount of each path, which need not exist.
async fn mounts_of(paths: &[PathBuf]) -> Result<Vec<Option<Mount>>, VolumeError> {
    let realpath = Program::new("realpath").args(["--canonicalize-missing", "--zero", "--"]).args(paths);
    let resolved = realpath.timeout(RESOLVE_TIMEOUT).run().await?.stdout;
    let mounts = files::blocking("list the mounts in", Path::new("/"), |_| mount_table::read()).await?;
    Ok(resolved.split_terminator('\0').map(|path| mount_table::above(&mounts, Path::new(path)).cloned()).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[tokio::test]
    async fn target_is_compared_after_its_links_are_followed() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path().join("data");
        symlink("/proc", root.path().join("elsewhere")).unwrap();
        let near = root.path().join("backups").display().to_string();
        let linked = root.path().join("elsewhere").display().to_string();
        for (location, is_beside) in [(near.as_str(), true), (&linked, false), ("sftp:ann@nas:/backups", false)] {
            let location = Location::parse(location).unwrap();
            let found = beside_target(&Snapshot::default(), NodeId(1), &data_dir, &location).await.unwrap();
            assert_eq!(found.contains(&data_dir.display().to_string()), is_beside, "{location}");
        }
    }
}
