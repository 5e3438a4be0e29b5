//! The way to the disk that passes by the kernel's cache.
//!
//! The cache writes whole pages: 4 KiB for an entry of some hundred bytes, and the same page again for the next one.
//! Past it, only the sectors go to the disk that have changed, and a sync finds nothing that is left to be written.
//! Whoever reads goes through the cache, which the kernel keeps right.
//!
//! Invariant: the sector in which the last frame ends is written again with the bytes that it had, so a torn write
//! spares them.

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

/// What is larger goes through the cache: whole pages are hardly more than that, and here it would be in memory once
/// more.
const LARGEST: usize = 256 << 10;

/// The way into one file.
#[derive(Default)]
pub(super) struct Direct {
    /// None where the file system or the disk has no such way.
    pub(super) file: Option<File>,
    /// What was written of the sector in which the last frame ends.
    begun: Vec<u8>,
}

impl Direct {
    /// Into a file in which frames end at a place; `written` is what it has up to there.
    pub(super) fn open(path: &Path, written: &[u8]) -> Self {
        let file = OpenOptions::new().write(true).custom_flags(OFlag::O_DIRECT.bits()).open(path).ok();
        // What is no whole block, btrfs sends through the cache, and waits for it; the sync would wait once more.
        let is_btrfs = |file: &File| fstatfs(file).is_ok_and(|system| system.filesystem_type() == BTRFS_SUPER_MAGIC);
        let mut direct = Self { file: file.filter(|file| !is_btrfs(file)), begun: Vec::new() };
        direct.note(written);
        direct
    }

    /// Takes note of what was written behind the last frame, whichever way it went.
    pub(super) fn note(&mut self, bytes: &[u8]) {
        let left = (self.begun.len() + bytes.len()) % SECTOR;
        match bytes.len().checked_sub(left) {
            Some(whole) => bytes[whole..].clone_into(&mut self.begun),
            None => self.begun.extend_from_slice(bytes),
        }
    }

    /// Writes bytes behind the last frame, which ends at a place. Whether they went this way: if not, they have to go
    /// through the cache.
    pub(super) fn write(&mut self, bytes: &[u8], end: u64) -> io::Result<bool> {
        let Some(file) = self.file.as_ref().filter(|_| bytes.len() <= LARGEST) else { return Ok(false) };
        let (begun, length) = (self.begun.len(), self.begun.len() + bytes.len());
        // The disk takes them only from where a sector could begin in memory, too.
        let mut room = vec![0_u8; length.next_multiple_of(SECTOR) + SECTOR];
        let first = room.as_ptr().align_offset(SECTOR);
        let sectors = &mut room[first..first + length.next_multiple_of(SECTOR)];
        sectors[..begun].copy_from_slice(&self.begun);
        sectors[begun..length].copy_from_slice(bytes);
        match file.write_all_at(sectors, end - begun as u64) {
            Ok(()) => Ok(true),
            Err(error) if error.raw_os_error() == Some(Errno::EIO as i32) => Err(error),
            // Its sectors are larger, or the file system has no such way after all: each has another error for that. If
            // there is no room, the cache says so, too.
            Err(_) => {
                self.file = None;
                Ok(false)
            }
        }
    }
}
