//! The places of a file's data on its file system.

use std::{fs::File, io, ops::Range};

use fiemap::{Fiemap, FiemapExtentFlags, FiemapFlags};
use rustix::{fs::fstatfs, io::Errno};

use crate::{blocks, ranges::Ranges};

const TMPFS_MAGIC: i64 = 0x0102_1994;

/// The extents of a file, in its order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Extents(Vec<Extent>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Extent {
    /// The bytes of the file.
    bytes: Range<u64>,
    /// The offset of the extent in the file system. `None` if the data has just been written, and is not allocated yet.
    place: Option<u64>,
}

/// Writes the dirty pages of a file to its disk. FIEMAP does so without a flush of the disk's cache. Returns `false` on
/// tmpfs, whose pages stay dirty.
pub(crate) fn write_back(file: &File) -> io::Result<bool> {
    match Fiemap::with_flags(file, FiemapFlags::SYNC).next().transpose() {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::OPNOTSUPP | Errno::NOTTY)) => {
            file.sync_data()?;
            Ok(fstatfs(file)?.f_type != TMPFS_MAGIC)
        }
        mapped => mapped.map(|_| true),
    }
}

impl Extents {
    /// Returns `None` if some data is not stored in plain blocks.
    pub(super) fn read(file: &File) -> io::Result<Option<Self>> {
        let mut extents = Vec::new();
        for extent in Fiemap::new(file) {
            let extent = extent?;
            let flags = extent.fe_flags;
            if flags.intersects(FiemapExtentFlags::NOT_ALIGNED | FiemapExtentFlags::ENCODED) {
                return Ok(None);
            }
            // An unwritten extent reads as zeros, like a hole.
            if !flags.contains(FiemapExtentFlags::UNWRITTEN) {
                let place = (!flags.contains(FiemapExtentFlags::UNKNOWN)).then_some(extent.fe_physical);
                extents.push(Extent { bytes: extent.fe_logical..extent.fe_logical + extent.fe_length, place });
            }
        }
        Ok(Some(Self(extents)))
    }

    pub(super) fn data_blocks(&self) -> Ranges {
        self.0.iter().map(|extent| blocks::covering(extent.bytes.clone())).collect()
    }

    /// Returns the blocks of the file that are within some bytes of the file system.
    pub(super) fn blocks_in(&self, written: &Ranges) -> Vec<Range<u64>> {
        let mut found = Vec::new();
        for Extent { bytes, place } in &self.0 {
            let Some(place) = *place else { continue };
            for part in written.within(place..place + (bytes.end - bytes.start)) {
                found.push(blocks::covering(bytes.start + (part.start - place)..bytes.start + (part.end - place)));
            }
        }
        found
    }

    /// Returns the blocks that are not known to have the same place as in `earlier`.
    pub(super) fn remapped_since(&self, earlier: &Self) -> Vec<Range<u64>> {
        let all = self.0.iter().chain(&earlier.0);
        let mut bounds: Vec<u64> = all.flat_map(|extent| [extent.bytes.start, extent.bytes.end]).collect();
        bounds.sort_unstable();
        bounds.dedup();
        let is_remapped = |offset: u64| match (self.place_of(offset), earlier.place_of(offset)) {
            (Some(None), _) | (_, Some(None)) => true,
            (now, before) => now != before,
        };
        let parts = bounds.windows(2).map(|pair| pair[0]..pair[1]);
        parts.filter(|part| is_remapped(part.start)).map(blocks::covering).collect()
    }

    /// Returns `None` for a byte in a hole, and otherwise its place if it has one.
    fn place_of(&self, offset: u64) -> Option<Option<u64>> {
        let extent = self.0.get(self.0.partition_point(|extent| extent.bytes.end <= offset))?;
        extent.bytes.contains(&offset).then(|| extent.place.map(|place| place + (offset - extent.bytes.start)))
    }
}
