//! Checkpoints: copies of volumes at one point in time that stay on their node, so that a release can be undone.
//!
//! A checkpoint lies among the [replaced](super::replaced) data and expires with it. It shares the files that have not
//! changed with the previous one.
//!
//! Invariant: a checkpoint appears by one rename after it is synced, and nothing writes to its files afterwards.

use std::{
    cmp::Reverse,
    fs,
    path::{Path, PathBuf},
};

use quorate_storage::volume_backup::RELEASE_COPIES;

use super::{Layout, WorkDir, component, exists, if_exists, names_in, rename, replaced::REPLACED, write};
use crate::{error::VolumeError, files};

/// The file that marks a checkpoint. It has its place in the order of the node's checkpoints, which no clock decides.
const SEQUENCE: &str = ".checkpoint";

/// A complete copy of a volume, from which the next one can start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EarlierCopy {
    /// The copy.
    pub directory: PathBuf,
    /// Its baseline.
    pub baseline: PathBuf,
}

/// A checkpoint on this node.
struct Checkpoint {
    id: String,
    sequence: u64,
}

/// Returns the place of a directory in the order of the checkpoints, or `None` if it has replaced data.
pub(super) async fn sequence(directory: &Path) -> Result<Option<u64>, VolumeError> {
    let text = files::blocking("read", &directory.join(SEQUENCE), |file| if_exists(fs::read_to_string(file))).await?;
    // One that cannot be parsed counts as the oldest.
    Ok(text.map(|text| text.parse().unwrap_or(0)))
}

fn baseline_name(volume: &str) -> String {
    format!(".baseline-{volume}")
}

impl Layout {
    /// Returns whether the operation `id` has kept its checkpoint.
    ///
    /// # Errors
    /// Fails if the directory cannot be inspected.
    pub async fn has_checkpoint(&self, id: &str) -> Result<bool, VolumeError> {
        Ok(sequence(&self.replaced(id)?).await?.is_some())
    }

    /// Returns the newest checkpoint of a volume that a copy can start from.
    ///
    /// # Errors
    /// Fails if the checkpoints cannot be listed.
    pub async fn earlier_copy(&self, name: &str) -> Result<Option<EarlierCopy>, VolumeError> {
        for checkpoint in self.checkpoints().await? {
            let root = self.replaced(&checkpoint.id)?;
            let baseline = root.join(baseline_name(component(name)?));
            if exists(&baseline).await? {
                return Ok(Some(EarlierCopy { directory: root.join(name), baseline }));
            }
        }
        Ok(None)
    }

    /// Makes the staged copies of `names` a checkpoint, and deletes the checkpoints that are no longer among the
    /// newest, unless their IDs are `kept`.
    ///
    /// # Errors
    /// Fails if a file cannot be written or removed.
    pub async fn keep_checkpoint(&self, work: &WorkDir, names: &[String], kept: &[String]) -> Result<(), VolumeError> {
        let staging = work.staging();
        for name in names {
            // A copy that was made with reflinks has no baseline.
            let baseline = work.mirror_state(name).join("baseline");
            if exists(&baseline).await? {
                rename(&baseline, &staging.join(baseline_name(component(name)?))).await?;
            }
        }
        let earlier = self.checkpoints().await?;
        let next = earlier.first().map_or(0, |newest| newest.sequence).saturating_add(1);
        write(&staging.join(SEQUENCE), &next.to_string()).await?;
        files::sync(work.path()).await?;
        rename(&staging, &self.replaced(&work.id)?).await?;

        let mut count = 1;
        for checkpoint in earlier {
            let volumes = files::blocking("list", &self.replaced(&checkpoint.id)?, names_in).await?;
            // A checkpoint with a further volume may be the last copy of that volume, and is left to expire.
            if volumes.iter().all(|volume| names.contains(volume)) {
                count += 1;
                if count > RELEASE_COPIES && !kept.contains(&checkpoint.id) {
                    self.delete_replaced(&checkpoint.id).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns the disk space that the checkpoints of a volume use together.
    ///
    /// # Errors
    /// Fails if they cannot be measured.
    pub async fn checkpoint_bytes(&self, name: &str) -> Result<u64, VolumeError> {
        let mut copies = Vec::new();
        for id in self.checkpoints_of(name).await? {
            copies.push(self.replaced(&id)?.join(name));
        }
        files::combined_usage(&Vec::from_iter(copies.iter().map(PathBuf::as_path))).await
    }

    /// Deletes the checkpoints that have a volume and are not among its newest `limit`, except for the one named `kept`.
    ///
    /// # Errors
    /// Fails if one cannot be removed.
    pub async fn limit_checkpoints(&self, name: &str, limit: usize, kept: Option<&str>) -> Result<(), VolumeError> {
        for id in self.checkpoints_of(name).await?.iter().skip(limit).filter(|id| Some(id.as_str()) != kept) {
            self.delete_replaced(id).await?;
        }
        Ok(())
    }

    /// Returns the IDs of the checkpoints that have a volume, newest first.
    async fn checkpoints_of(&self, name: &str) -> Result<Vec<String>, VolumeError> {
        let mut ids = Vec::new();
        for Checkpoint { id, .. } in self.checkpoints().await? {
            if exists(&self.replaced(&id)?.join(component(name)?)).await? {
                ids.push(id);
            }
        }
        Ok(ids)
    }

    /// Stages a copy of a volume's checkpoint in `work`, which may be on another file system. Returns whether the
    /// checkpoint was still kept.
    ///
    /// # Errors
    /// Fails if the copy does not fit.
    pub async fn stage_checkpoint(&self, work: &WorkDir, id: &str, name: &str) -> Result<bool, VolumeError> {
        let (kept, staged) = (self.replaced(id)?.join(component(name)?), work.staged(name)?);
        files::remove(&staged).await?;
        if !self.has_checkpoint(id).await? || !exists(&kept).await? {
            return Ok(false);
        }
        // Links would let the pods write to the checkpoint.
        let options = ["--archive", "--reflink=auto", "--no-target-directory", "--"];
        let copy = work.program("cp", &options).arg(&kept).arg(&staged);
        let copied = copy.run().await;
        // If it has expired meanwhile, the copy may lack files.
        if !exists(&kept).await? {
            return Ok(false);
        }
        copied?;
        files::sync(work.path()).await?;
        Ok(true)
    }

    /// Returns the checkpoints, newest first.
    async fn checkpoints(&self) -> Result<Vec<Checkpoint>, VolumeError> {
        let mut checkpoints = Vec::new();
        for id in files::blocking("list", &self.workspace.join(REPLACED), names_in).await? {
            if let Some(sequence) = sequence(&self.replaced(&id)?).await? {
                checkpoints.push(Checkpoint { id, sequence });
            }
        }
        checkpoints.sort_by_key(|checkpoint| Reverse(checkpoint.sequence));
        Ok(checkpoints)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn shared_files_count_once_and_a_limit_spares_the_kept_copy() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        let shared = directory.path().join("shared");
        fs::write(&shared, vec![1; 4 << 20]).unwrap();
        for (sequence, (id, volume)) in [("a", "db"), ("b", "db"), ("c", "db"), ("d", "other")].iter().enumerate() {
            let copy = layout.replaced(id).unwrap().join(volume);
            fs::create_dir_all(&copy).unwrap();
            fs::write(copy.with_file_name(SEQUENCE), sequence.to_string()).unwrap();
            fs::write(copy.join("changed"), vec![1; 1 << 20]).unwrap();
            fs::hard_link(&shared, copy.join("unchanged")).unwrap();
        }
        assert_eq!(layout.checkpoint_bytes("db").await.unwrap() >> 20, 7);
        assert_eq!(layout.checkpoint_bytes("absent").await.unwrap(), 0);

        layout.limit_checkpoints("db", 1, Some("a")).await.unwrap();
        assert_eq!(layout.checkpoints_of("db").await.unwrap(), ["c", "a"]);
        assert_eq!(layout.checkpoints_of("other").await.unwrap(), ["d"]);
    }
}
