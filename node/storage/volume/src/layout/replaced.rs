//! The data that restores have replaced, which is kept for a while so that they can be undone.
//!
//! Each restore has a directory of its own, so repeating one does not push out the data of the first. Its age is
//! counted in hours for which the daemon has run, because a clock that jumps ahead would expire everything at once.
//!
//! Invariant: an undo and the expiry both take data away by one rename, so only one of them gets it.

use std::{cmp::Reverse, collections::BTreeSet, fs, path::PathBuf};

use quorate_fs::if_exists;
use quorate_storage::volume_backup::restores::UNDO_DAYS;

use super::{DISPLACED, Layout, WorkDir, checkpoint, component, exists, names_in, rename, write};
use crate::{disk::Space, error::VolumeError, files};

pub(super) const REPLACED: &str = ".replaced";
/// The file in a restore's directory with its age in hours.
const AGE: &str = ".age";
/// The directory in [`REPLACED`] to which expired data is renamed before it is deleted.
const EXPIRED: &str = ".expired";
/// The directory in a work directory with the data that an undo brings back, by the ID of its restore.
const RECALLED: &str = "recalled";

/// The free space below which replaced data is deleted early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Room {
    /// On a node's disk, the reserve of copies and this many bytes more.
    Disk {
        /// The bytes that something is about to write.
        needed: u64,
    },
    /// On the disk of a volume in place, a small reserve and this many bytes more.
    OtherDisk {
        /// The bytes that something is about to write.
        needed: u64,
    },
    /// In a replicated volume, a quarter of it and this many bytes more. Its pods cannot write beyond its size.
    Volume {
        /// The bytes that something is about to write.
        needed: u64,
    },
}

/// The disk space of replaced data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReplacedBytes {
    /// That of the volumes that were asked for.
    pub own: u64,
    /// That of all others.
    pub others: u64,
}

/// Data that may be deleted. The greatest goes first. A checkpoint is a precaution, while replaced data may be the
/// only copy of its writes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    has_expired: bool,
    is_checkpoint: bool,
    age: u64,
    sequence: Reverse<Option<u64>>,
    id: String,
}

impl Room {
    fn is_left(self, space: Space) -> bool {
        match self {
            Self::Disk { needed } => space.admit(needed).is_ok(),
            Self::OtherDisk { needed } => space.admit_to_volume(needed).is_ok(),
            Self::Volume { needed } => space.free_bytes >= needed.saturating_add(space.total_bytes / 4),
        }
    }
}

impl WorkDir {
    /// Returns the room that `needed` bytes take on this directory's file system.
    #[must_use]
    pub const fn room(&self, needed: u64) -> Room {
        if self.is_replicated() {
            Room::Volume { needed }
        } else if self.is_on_other_disk {
            Room::OtherDisk { needed }
        } else {
            Room::Disk { needed }
        }
    }

    /// Returns this directory with the data that [`Layout::recall`] takes from the restore `id` as its new copies.
    ///
    /// # Errors
    /// Fails if the ID is not safe in a path.
    pub fn with_recalled(&self, id: &str) -> Result<Self, VolumeError> {
        Ok(Self { staging: self.path.join(RECALLED).join(component(id)?), ..self.clone() })
    }
}

impl Layout {
    /// Keeps the data that a restore has displaced.
    ///
    /// # Errors
    /// Fails if the rename does.
    pub async fn keep_replaced(&self, work: &WorkDir) -> Result<(), VolumeError> {
        let displaced = work.path.join(DISPLACED);
        if exists(&displaced).await? { rename(&displaced, &self.replaced(&work.id)?).await } else { Ok(()) }
    }

    /// Takes the data of a volume that the restore `id` has replaced into a work directory, where it does not expire.
    /// Returns whether it was still kept.
    ///
    /// # Errors
    /// Fails if the rename does.
    pub async fn recall(&self, work: &WorkDir, id: &str, name: &str) -> Result<bool, VolumeError> {
        let (kept, recalled) = (self.replaced(id)?.join(component(name)?), work.with_recalled(id)?.staged(name)?);
        if exists(&kept).await? {
            rename(&kept, &recalled).await?;
        }
        exists(&recalled).await
    }

    /// Puts back what an undo has recalled and not installed.
    pub(super) async fn return_recalled(&self, work: &WorkDir) -> Result<(), VolumeError> {
        let recalled = work.path.join(RECALLED);
        for id in files::blocking("list", &recalled, names_in).await? {
            for name in files::blocking("list", &recalled.join(&id), names_in).await? {
                rename(&recalled.join(&id).join(&name), &self.replaced(&id)?.join(&name)).await?;
            }
        }
        Ok(())
    }

    /// Returns the disk space that replaced data uses. A restore counts as `own` if all its volumes are among those.
    ///
    /// # Errors
    /// Fails if it cannot be measured.
    pub async fn replaced_bytes(&self, own: &BTreeSet<String>) -> Result<ReplacedBytes, VolumeError> {
        let mut bytes = ReplacedBytes::default();
        for id in files::blocking("list", &self.workspace.join(REPLACED), names_in).await? {
            let sum = if self.has_only(&id, own).await? { &mut bytes.own } else { &mut bytes.others };
            *sum += files::usage(&self.replaced(&id)?).await?;
        }
        Ok(bytes)
    }

    async fn has_only(&self, id: &str, volumes: &BTreeSet<String>) -> Result<bool, VolumeError> {
        Ok(files::blocking("list", &self.replaced(id)?, names_in).await?.iter().all(|name| volumes.contains(name)))
    }

    /// Adds `hours` to the age of all replaced data. Then deletes what has expired, and the oldest of the rest until
    /// there is `room`. With `only`, it deletes just the data of those volumes early. The copies with the IDs in
    /// `needed` always stay.
    ///
    /// # Errors
    /// Fails if a file cannot be read, written or removed.
    pub async fn expire_replaced(
        &self,
        hours: u64,
        room: Room,
        only: Option<&BTreeSet<String>>,
        needed: &[String],
    ) -> Result<(), VolumeError> {
        let root = self.workspace.join(REPLACED);
        if !exists(&root).await? {
            return Ok(());
        }
        files::remove(&root.join(EXPIRED)).await?;
        let mut candidates = Vec::new();
        for id in files::blocking("list", &root, names_in).await? {
            let file = root.join(&id).join(AGE);
            let recorded = files::blocking("read", &file, |file| if_exists(fs::read_to_string(file))).await?;
            // An age that cannot be parsed starts again, which only keeps the data longer.
            let age = recorded.and_then(|age| age.parse::<u64>().ok()).unwrap_or(0).saturating_add(hours);
            if hours > 0 {
                write(&file, &age.to_string()).await?;
            }
            let sequence = checkpoint::sequence(&root.join(&id)).await?;
            // The first hour that is counted may have begun before the restore.
            let has_expired = age > UNDO_DAYS * 24;
            candidates.push(Candidate {
                has_expired,
                is_checkpoint: sequence.is_some(),
                age,
                sequence: Reverse(sequence),
                id,
            });
        }
        candidates.retain(|candidate| !needed.contains(&candidate.id));
        candidates.sort();
        while let Some(Candidate { has_expired, id, .. }) = candidates.pop() {
            if !has_expired && room.is_left(Space::measure(&root).await?) {
                break;
            }
            if let Some(volumes) = only.filter(|_| !has_expired)
                && !self.has_only(&id, volumes).await?
            {
                continue;
            }
            tracing::info!(
                operation = id,
                has_expired,
                "deleting a checkpoint, or the data that a restore has replaced"
            );
            self.delete_replaced(&id).await?;
        }
        Ok(())
    }

    pub(super) async fn delete_replaced(&self, id: &str) -> Result<(), VolumeError> {
        let expired = self.workspace.join(REPLACED).join(EXPIRED).join(id);
        rename(&self.replaced(id)?, &expired).await?;
        files::remove(&expired).await
    }

    pub(super) fn replaced(&self, id: &str) -> Result<PathBuf, VolumeError> {
        Ok(self.workspace.join(REPLACED).join(component(id)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Fate;

    const AMPLE: Room = Room::Volume { needed: 0 };

    /// Returns a layout in memory, so that the test does not depend on the free space of a disk.
    async fn restored_twice() -> (tempfile::TempDir, Layout) {
        let root = tempfile::tempdir_in("/dev/shm").unwrap();
        let layout = Layout::new(root.path());
        fs::write(layout.existing("v").await.unwrap().join("file"), "original").unwrap();
        for id in ["first", "second"] {
            let work = layout.open_work(id).await.unwrap();
            fs::create_dir(work.staged("v").unwrap()).unwrap();
            fs::write(work.staged("v").unwrap().join("file"), id).unwrap();
            install(&layout, &work).await;
            layout.expire_replaced(24, AMPLE, None, &[]).await.unwrap();
        }
        (root, layout)
    }

    async fn install(layout: &Layout, work: &WorkDir) {
        for _attempt in 0..2 {
            layout.install(work, "v", &work.id, Fate::Delete).await.unwrap();
            layout.keep_replaced(work).await.unwrap();
        }
        layout.remove_work(&work.id).await.unwrap();
    }

    /// Returns the volume's contents after an undo.
    async fn undo(layout: &Layout, id: &str) -> Option<String> {
        let work = layout.open_work(&format!("undo-{id}")).await.unwrap();
        if !layout.recall(&work, id, "v").await.unwrap() {
            return None;
        }
        install(layout, &work.with_recalled(id).unwrap()).await;
        Some(fs::read_to_string(layout.volume("v").unwrap().join("file")).unwrap())
    }

    #[tokio::test]
    async fn repeated_restore_keeps_the_original_and_an_undo_keeps_what_it_replaces() {
        let (_root, layout) = restored_twice().await;
        assert_eq!(undo(&layout, "first").await.unwrap(), "original");
        assert_eq!(undo(&layout, "undo-first").await.unwrap(), "second");
        assert_eq!(undo(&layout, "second").await.unwrap(), "first");
        assert_eq!(undo(&layout, "first").await, None);
    }

    #[tokio::test]
    async fn oldest_data_expires_first() {
        let (_root, layout) = restored_twice().await;
        layout.expire_replaced(UNDO_DAYS * 24 - 24, AMPLE, None, &[]).await.unwrap();
        assert_eq!(undo(&layout, "first").await, None);
        assert_eq!(undo(&layout, "second").await.unwrap(), "first");
    }

    #[tokio::test]
    async fn needed_copy_outlasts_its_days_and_a_full_disk() {
        let (_root, layout) = restored_twice().await;
        let full = Room::Disk { needed: u64::MAX };
        layout.expire_replaced(UNDO_DAYS * 24, full, None, &["first".to_owned()]).await.unwrap();
        assert_eq!(undo(&layout, "second").await, None);
        assert_eq!(undo(&layout, "first").await.unwrap(), "original");
    }

    #[tokio::test]
    async fn full_disk_takes_all_but_what_an_undo_has_recalled() {
        let (_root, layout) = restored_twice().await;
        let aborted = layout.open_work("aborted").await.unwrap();
        assert!(layout.recall(&aborted, "first", "v").await.unwrap());
        let strangers = BTreeSet::from(["pvc-other".to_owned()]);
        layout.expire_replaced(0, Room::Disk { needed: u64::MAX }, Some(&strangers), &[]).await.unwrap();
        assert!(layout.replaced_bytes(&strangers).await.unwrap().others > 0);
        layout.expire_replaced(0, Room::Disk { needed: u64::MAX }, None, &[]).await.unwrap();
        layout.remove_work("aborted").await.unwrap();
        assert_eq!(undo(&layout, "second").await, None);
        assert_eq!(undo(&layout, "first").await.unwrap(), "original");
    }
}
