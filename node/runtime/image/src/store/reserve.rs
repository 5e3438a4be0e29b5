//! The part of the disk that images must leave free.
//!
//! A small blob can unpack to more than the disk holds. The cluster's state and the pods' volumes are
//! usually on the same disk, so an image fails before their writes do.

use std::{
    io::{self, Read},
    path::Path,
};

use rustix::fs::StatVfs;

/// The reserve is this fraction of the bytes and of the inodes, up to the maximums below.
const RESERVE_DIVISOR: u64 = 20;
/// Minimum disk space that an image must leave free.
/// Manual: limits/pulls; value: {100 / RESERVE_DIVISOR}% of the disk, or {MAX_RESERVED_BYTES:bytes} if that is less
const MAX_RESERVED_BYTES: u64 = 1 << 30;
const MAX_RESERVED_INODES: u64 = 20_000;

/// Content of at most this size may use the reserve. The empty image of a copy pod is needed to
/// rescue files from a full disk.
const EXEMPT_BYTES: u64 = 4096;

/// Checks that `size` bytes of an image's content fit on the disk of `directory`, above the part that
/// images must leave free.
///
/// # Errors
/// Fails with [`io::ErrorKind::StorageFull`] if they do not.
pub fn check_reserve(directory: &Path, size: u64) -> io::Result<()> {
    check(directory, size, size)
}

/// Checks that `remaining` more bytes of content of `size` bytes fit above the reserve.
pub(super) fn check(directory: &Path, size: u64, remaining: u64) -> io::Result<()> {
    if size <= EXEMPT_BYTES {
        return Ok(());
    }
    match shortage(&rustix::fs::statvfs(directory)?, remaining) {
        Some(message) => Err(io::Error::new(io::ErrorKind::StorageFull, message)),
        None => Ok(()),
    }
}

/// Returns the free space that `size` bytes of an image's content need, including the reserve.
pub(super) fn required_space(directory: &Path, size: u64) -> io::Result<u64> {
    Ok(reserved_bytes(&rustix::fs::statvfs(directory)?).saturating_add(size))
}

fn reserved_bytes(disk: &StatVfs) -> u64 {
    (disk.f_blocks.saturating_mul(disk.f_frsize) / RESERVE_DIVISOR).min(MAX_RESERVED_BYTES)
}

fn shortage(disk: &StatVfs, needed: u64) -> Option<String> {
    // Some file systems report a total of zero for what they do not limit.
    let reserved_bytes = reserved_bytes(disk);
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    if disk.f_blocks > 0 && free_bytes < reserved_bytes.saturating_add(needed) {
        return Some(format!("no space left for the image, which must leave {reserved_bytes} bytes of the disk free"));
    }
    let reserved_inodes = (disk.f_files / RESERVE_DIVISOR).min(MAX_RESERVED_INODES);
    if disk.f_favail < reserved_inodes {
        return Some(format!("no space left for the image, which must leave {reserved_inodes} inodes free"));
    }
    None
}

/// A reader of content that is being written to `directory`. It fails once the reserve is reached.
pub(super) struct Guarded<'a, R> {
    source: R,
    directory: &'a Path,
    length: u64,
}

impl<'a, R> Guarded<'a, R> {
    pub(super) const fn new(source: R, directory: &'a Path) -> Self {
        Self { source, directory, length: 0 }
    }
}

impl<R: Read> Read for Guarded<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.length += count as u64;
        // On every read, because a few headers can imply thousands of directories.
        check(self.directory, self.length, count as u64)?;
        Ok(count)
    }
}
