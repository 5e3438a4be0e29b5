//! The file system on which a volume in place was last seen.
//!
//! A disk that is not mounted leaves an empty directory. A database would initialise that, and backups of it would
//! displace those of the data.
//!
//! Invariant: a volume is held only if its file system has changed and its data is missing or older too.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use quorate_fs::if_exists;
use quorate_objects::object::Object;
use quorate_process::Program;
use quorate_storage::in_place::{ACCEPTED_DISK, InPlace};
use serde::{Deserialize, Serialize};

use super::{Layout, component, write};
use crate::{error::VolumeError, files};

/// The number of entries of the directory that are remembered.
const MAX_NAMES: usize = 8;

/// The types whose ID is derived from their UUID. That of others can change with the order of the devices.
const TYPES_WITH_STABLE_ID: [&str; 2] = ["ext2/ext3", "btrfs"];

/// Stored as JSON, so fields may be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Sighting {
    directory: String,
    mount_point: PathBuf,
    /// The file system's ID, or else its type and the time at which it was made.
    file_system: String,
    /// Some of the directory's entries, or all of them in a new sighting.
    names: Vec<String>,
    /// The Unix time of the latest change of the directory or of one of its entries.
    modified: i64,
}

/// What is about to happen to the volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A pod or an operation uses its data.
    Use,
    /// A restore replaces its data, which a new disk in the place of the old one needs.
    Restore,
}

impl Sighting {
    fn has_lost_data_of(&self, earlier: &Self) -> bool {
        let is_same_disk = self.mount_point == earlier.mount_point && self.file_system == earlier.file_system;
        let is_replaced = !earlier.names.is_empty() && !earlier.names.iter().any(|name| self.names.contains(name));
        // The directory under a mount may still have the files from before the disk was added.
        let is_outdated = self.modified < earlier.modified;
        self.directory == earlier.directory && !is_same_disk && (self.names.is_empty() || is_replaced || is_outdated)
    }

    /// Returns the word with which an administrator accepts exactly this change.
    fn token(&self, earlier: &Self) -> String {
        let disks =
            [self, earlier].map(|sighting| format!("{} {}", sighting.mount_point.display(), sighting.file_system));
        let digest =
            ring::digest::digest(&ring::digest::SHA256, format!("{} {}", disks.join(" "), earlier.modified).as_bytes());
        data_encoding::HEXLOWER.encode(&digest.as_ref()[..4])
    }
}

impl Layout {
    /// Checks that the directory of a claim that is a volume in place has not lost its disk, and records the current one.
    ///
    /// # Errors
    /// Fails if it has, or if the directory or the record cannot be read.
    pub async fn check_identity(&self, claim: &Object, purpose: Purpose) -> Result<(), VolumeError> {
        // An invalid place is reported where it is used. A list of files shares the disk of the project's other data.
        let (Ok(Some(InPlace { directory, files: None })), Some(name)) =
            (InPlace::of(claim), claim.as_claim().bound_volume())
        else {
            return Ok(());
        };
        let record = self.data_dir.join("pods/disks").join(component(name)?);
        let read = |path: &Path| -> io::Result<Option<Sighting>> {
            Ok(if_exists(fs::read(path))?.map(|json| serde_json::from_slice(&json)).transpose()?)
        };
        let earlier = files::blocking("read", &record, read).await?;
        let Some(mut current) = observe(&directory).await? else { return Ok(()) };
        if let Some(earlier) = earlier.as_ref().filter(|earlier| current.has_lost_data_of(earlier)) {
            let is_new_disk = purpose == Purpose::Restore && current.mount_point == earlier.mount_point;
            let token = current.token(earlier);
            if is_new_disk {
                // The record stays until the data is there, which will be as old as its backup.
                return save(&record, &Sighting { modified: 0, ..earlier.clone() }).await;
            }
            if claim.annotation(ACCEPTED_DISK) != Some(token.as_str()) {
                return Err(VolumeError::DiskChanged {
                    directory: directory.into(),
                    mount_point: earlier.mount_point.clone(),
                    namespace: claim.namespace().unwrap_or_default().into(),
                    claim: claim.name().into(),
                    token: token.into(),
                });
            }
        }
        current.names.truncate(MAX_NAMES);
        if earlier.as_ref() == Some(&current) {
            return Ok(());
        }
        save(&record, &current).await
    }
}

async fn save(record: &Path, sighting: &Sighting) -> Result<(), VolumeError> {
    let json = serde_json::to_string(sighting).map_err(|error| VolumeError::io("write", record)(error.into()))?;
    write(record, &json).await
}

/// Looks at a directory, or at the file system that would get it. Returns `None` for one in memory, which is empty
/// after every boot.
async fn observe(directory: &str) -> Result<Option<Sighting>, VolumeError> {
    let run = async |name: &str, arguments: &[&str]| Program::new(name).args(arguments).accept(&[1]).run().await;
    let mut nearest = Path::new(directory);
    let mount_point = loop {
        let found = run("stat", &["--dereference", "--printf=%m", "--", &nearest.to_string_lossy()]).await?;
        match nearest.parent() {
            Some(parent) if found.code != 0 => nearest = parent,
            _ => break PathBuf::from(found.stdout),
        }
    };
    let described =
        run("stat", &["--file-system", "--printf", "%T %i", "--", &nearest.to_string_lossy()]).await?.stdout;
    let (kind, id) = described.rsplit_once(' ').unwrap_or((&described, ""));
    if kind == "tmpfs" {
        return Ok(None);
    }
    let file_system = if TYPES_WITH_STABLE_ID.contains(&kind) {
        id.to_owned()
    } else {
        format!("{kind} {}", run("stat", &["--printf=%W", "--", &mount_point.to_string_lossy()]).await?.stdout)
    };
    let listed = run("find", &["-H", directory, "-maxdepth", "1", "-printf", r"%Ts %P\0"]).await?.stdout;
    let (mut names, mut modified) = (Vec::new(), 0);
    for (time, name) in listed.split_terminator('\0').filter_map(|entry| entry.split_once(' ')) {
        if name == "lost+found" || name.starts_with(".quorate-") {
            continue;
        }
        modified = time.parse().map_or(modified, |time: i64| time.max(modified));
        // The directory itself has no name.
        names.extend((!name.is_empty()).then(|| name.to_owned()));
    }
    names.sort();
    Ok(Some(Sighting { directory: directory.to_owned(), mount_point, file_system, names, modified }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sighting(mount_point: &str, file_system: &str, names: &[&str]) -> Sighting {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        Sighting {
            directory: "/srv/data".to_owned(),
            mount_point: mount_point.into(),
            file_system: file_system.to_owned(),
            names,
            modified: 100,
        }
    }

    #[test]
    fn data_is_lost_only_if_the_disk_has_changed_and_lacks_it() {
        let earlier = sighting("/srv/data", "a", &["photos"]);
        assert!(sighting("/", "b", &[]).has_lost_data_of(&earlier));
        assert!(sighting("/", "b", &["stray"]).has_lost_data_of(&earlier));
        assert!(sighting("/srv/data", "c", &[]).has_lost_data_of(&earlier));
        assert!(sighting("/", "b", &[]).has_lost_data_of(&sighting("/srv/data", "a", &[])));
        assert!(Sighting { modified: 99, ..sighting("/", "b", &["photos"]) }.has_lost_data_of(&earlier));

        assert!(!sighting("/srv/data", "a", &[]).has_lost_data_of(&earlier));
        assert!(!sighting("/srv", "c", &["new", "photos"]).has_lost_data_of(&earlier));
        assert!(
            !Sighting { directory: "/srv/renamed".to_owned(), ..sighting("/", "b", &[]) }.has_lost_data_of(&earlier)
        );
    }
}
