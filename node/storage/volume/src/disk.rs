//! The reserve of disk space that no copy may use.
//!
//! On a node's disk, it is a tenth more than the threshold of the `DiskPressure` condition, so that a copy
//! gives up before the node stops taking pods. In a replicated volume, it is room for the volume's pods.

use std::path::Path;

use nix::sys::statvfs::statvfs;

use crate::{error::VolumeError, files};

/// The largest threshold of `DiskPressure`, in bytes.
const MAX_THRESHOLD: u64 = 10 << 30;
/// The largest reserve of a replicated volume, in bytes.
const MAX_VOLUME_RESERVE: u64 = 256 << 20;

/// The size and the free space of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// The size.
    pub total_bytes: u64,
    /// The bytes that are available to pods.
    pub free_bytes: u64,
    /// The number of inodes, or 0 if it has no limit.
    pub total_inodes: u64,
    /// The free inodes.
    pub free_inodes: u64,
}

impl Space {
    /// Measures the file system that has `path`.
    ///
    /// # Errors
    /// Fails if the path does not exist.
    pub async fn measure(path: &Path) -> Result<Self, VolumeError> {
        let found = files::blocking("measure the disk of", path, |path| Ok(statvfs(path)?)).await?;
        Ok(Self {
            total_bytes: found.blocks().saturating_mul(found.fragment_size()),
            free_bytes: found.blocks_available().saturating_mul(found.fragment_size()),
            total_inodes: found.files(),
            free_inodes: found.files_available(),
        })
    }

    /// Checks that `needed` more bytes leave the reserve free.
    ///
    /// # Errors
    /// Fails if they do not, or if less than 6% of the inodes are free.
    pub fn admit(self, needed: u64) -> Result<(), VolumeError> {
        let threshold = (self.total_bytes / 10).min(MAX_THRESHOLD);
        let reserve = threshold + threshold / 10;
        if self.free_bytes < needed.saturating_add(reserve) {
            return Err(VolumeError::NoSpace { free: self.free_bytes, needed, reserve });
        }
        if self.free_inodes < self.total_inodes / 100 * 6 {
            return Err(VolumeError::NoInodes(self.free_inodes));
        }
        Ok(())
    }

    /// Like [`Self::admit`], for the file system of a replicated volume.
    pub(crate) fn admit_to_volume(self, needed: u64) -> Result<(), VolumeError> {
        let reserve = (self.total_bytes / 20).min(MAX_VOLUME_RESERVE);
        if self.free_bytes < needed.saturating_add(reserve) {
            return Err(VolumeError::VolumeFull { free: self.free_bytes, needed, reserve });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicated_volume_can_be_filled_up_to_a_small_reserve() {
        for (total, needed, is_admitted) in
            [(1000, 950, true), (1000, 951, false), (100_000, 99_744, true), (100_000, 99_745, false)]
        {
            let space = Space { total_bytes: total << 20, free_bytes: total << 20, total_inodes: 0, free_inodes: 0 };
            assert_eq!(space.admit_to_volume(needed << 20).is_ok(), is_admitted, "{total} {needed}");
        }
    }

    #[test]
    fn reserve_is_above_the_threshold_of_disk_pressure() {
        for (total, free, needed, is_admitted) in
            [(100, 50, 39, true), (100, 50, 40, false), (100, 10, 0, false), (4000, 12, 1, true), (4000, 12, 2, false)]
        {
            let space = Space { total_bytes: total << 30, free_bytes: free << 30, total_inodes: 0, free_inodes: 0 };
            assert_eq!(space.admit(needed << 30).is_ok(), is_admitted, "{total} {free} {needed}");
        }
        let crowded = Space { total_bytes: 1 << 30, free_bytes: 1 << 30, total_inodes: 1000, free_inodes: 50 };
        assert!(matches!(crowded.admit(0), Err(VolumeError::NoInodes(50))));
        assert!(matches!(crowded.admit(u64::MAX), Err(VolumeError::NoSpace { .. })));
    }
}
