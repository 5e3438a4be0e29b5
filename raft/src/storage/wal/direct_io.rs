//! Direct I/O (`O_DIRECT`) for WAL appends.
//!
//! The page cache writes whole pages: 4 KiB for an entry of a few hundred bytes, and the same page
//! again for the next entry. Direct I/O writes only the changed sectors, and leaves nothing for the
//! sync to write back. Readers use the page cache, which the kernel keeps coherent.
//!
//! Invariant: the sector in which the last frame ends is rewritten with its existing bytes, so a
//! torn write cannot corrupt them.

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
};

use nix::{
    errno::Errno,
    fcntl::OFlag,
    sys::statfs::{BTRFS_SUPER_MAGIC, fstatfs},
};

use super::SECTOR;

/// Larger writes use the page cache. Page rounding adds little to them, and direct I/O would need
/// another copy in memory.
const MAX_DIRECT_WRITE: usize = 256 << 10;

/// Direct I/O state for one segment.
#[derive(Default)]
pub(super) struct DirectWriter {
    /// `None` if the file system or the disk does not support direct I/O.
    pub(super) file: Option<File>,
    /// The bytes already written to the sector in which the last frame ends.
    tail: Vec<u8>,
}

impl DirectWriter {
    /// Opens a segment for direct I/O. `written` is its contents up to the end of the last frame.
    pub(super) fn open(path: &Path, written: &[u8]) -> Self {
        let file = OpenOptions::new().write(true).custom_flags(OFlag::O_DIRECT.bits()).open(path).ok();
        // btrfs routes partial blocks through the page cache and waits for them, and the sync would
        // then wait a second time.
        let is_btrfs = |file: &File| fstatfs(file).is_ok_and(|system| system.filesystem_type() == BTRFS_SUPER_MAGIC);
        let mut direct = Self { file: file.filter(|file| !is_btrfs(file)), tail: Vec::new() };
        direct.record_append(written);
        direct
    }

    /// Records bytes that were appended, whether by direct or buffered I/O.
    pub(super) fn record_append(&mut self, bytes: &[u8]) {
        let left = (self.tail.len() + bytes.len()) % SECTOR;
        match bytes.len().checked_sub(left) {
            Some(whole) => bytes[whole..].clone_into(&mut self.tail),
            None => self.tail.extend_from_slice(bytes),
        }
    }

    /// Appends `bytes` at `end`, where the last frame ends. Returns `false` if the caller must use
    /// buffered I/O instead.
    pub(super) fn write(&mut self, bytes: &[u8], end: u64) -> io::Result<bool> {
        let Some(file) = self.file.as_ref().filter(|_| bytes.len() <= MAX_DIRECT_WRITE) else { return Ok(false) };
        let (tail_len, length) = (self.tail.len(), self.tail.len() + bytes.len());
        // Direct I/O requires a sector-aligned buffer.
        let mut buffer = vec![0_u8; length.next_multiple_of(SECTOR) + SECTOR];
        let first = buffer.as_ptr().align_offset(SECTOR);
        let sectors = &mut buffer[first..first + length.next_multiple_of(SECTOR)];
        sectors[..tail_len].copy_from_slice(&self.tail);
        sectors[tail_len..length].copy_from_slice(bytes);
        match file.write_all_at(sectors, end - tail_len as u64) {
            Ok(()) => Ok(true),
            Err(error) if error.raw_os_error() == Some(Errno::EIO as i32) => Err(error),
            // The disk has larger sectors, or the file system lacks direct I/O after all, and the
            // error codes for this vary. If the disk is full, the buffered write reports that too.
            Err(_) => {
                self.file = None;
                Ok(false)
            }
        }
    }
}
