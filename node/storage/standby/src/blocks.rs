//! The blocks of files, and their hashes.

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
};

use rustix::{
    fs::{OFlags, SeekFrom, seek},
    io::Errno,
};
use twox_hash::XxHash3_64;

use crate::ranges::Ranges;

/// The unit of a comparison and of a transfer, in bytes.
pub(crate) const BLOCK: usize = 4096;
pub(crate) const BLOCK_BYTES: u64 = BLOCK as u64;

/// The number of blocks in one read. They stay in a core's cache until they are hashed.
const CHUNK_BLOCKS: usize = 64;

/// A file of up to this many bytes has one hash, and is sent whole.
pub(crate) const SMALL_FILE: u64 = 64 << 10;

/// The hash of a block of zeros. It is zero, so a file of hashes has holes where the hashed file has holes.
pub(crate) const ZEROS: u64 = 0;

/// A hash function. Its seed is random, so no file can be made to collide with another.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Hasher(pub(crate) u64);

impl Hasher {
    pub(crate) fn bytes(self, bytes: &[u8]) -> u64 {
        XxHash3_64::oneshot_with_seed(self.0, bytes)
    }

    pub(crate) fn block(self, block: &[u8]) -> u64 {
        if block == [0; BLOCK] { ZEROS } else { self.bytes(block).max(ZEROS + 1) }
    }

    pub(crate) fn blocks(self, blocks: &[u8]) -> Vec<u64> {
        blocks.chunks(BLOCK).map(|block| self.block(block)).collect()
    }
}

/// Returns the blocks that contain a range of bytes.
pub(crate) const fn covering(bytes: Range<u64>) -> Range<u64> {
    bytes.start / BLOCK_BYTES..bytes.end.div_ceil(BLOCK_BYTES)
}

/// Splits a range of blocks into parts that fit into a [`Buffer`].
pub(crate) fn chunks(blocks: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = blocks.end;
    blocks.step_by(CHUNK_BLOCKS).map(move |start| start..end.min(start + CHUNK_BLOCKS as u64))
}

/// Returns the length of a range that is known to be short.
pub(crate) fn length(range: &Range<u64>) -> usize {
    usize::try_from(range.end - range.start).unwrap_or(usize::MAX)
}

/// Returns the bytes of a file that are not in a hole.
pub(crate) fn data_ranges(file: &File) -> io::Result<Ranges> {
    let (mut ranges, mut offset) = (Ranges::default(), 0);
    loop {
        let found = seek(file, SeekFrom::Data(offset));
        match found.and_then(|start| Ok(start..seek(file, SeekFrom::Hole(start))?)) {
            Ok(range) => {
                offset = range.end;
                ranges.insert(range);
            }
            Err(Errno::NXIO) => return Ok(ranges),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Opens a file for reads that change nothing on its disk.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    open_with(path, OFlags::NOATIME, Errno::PERM)
}

/// Opens a file for reads that bypass the page cache, if its file system allows that.
pub(crate) fn open_on_disk(path: &Path) -> io::Result<File> {
    open_with(path, OFlags::NOATIME | OFlags::DIRECT, Errno::INVAL)
}

fn open_with(path: &Path, flags: OFlags, refusal: Errno) -> io::Result<File> {
    match File::options().read(true).custom_flags(flags.bits().cast_signed()).open(path) {
        Err(error) if Errno::from_io_error(&error) == Some(refusal) => File::open(path),
        opened => opened,
    }
}

/// Memory for one chunk, aligned as reads from the disk need it.
pub(crate) struct Buffer(Vec<u8>);

impl Default for Buffer {
    fn default() -> Self {
        Self(vec![0; (CHUNK_BLOCKS + 1) * BLOCK])
    }
}

impl Buffer {
    /// Returns one of the [`chunks`] of a file. It has zeros from `size` on, and outside the blocks that have `data`.
    pub(crate) fn read(&mut self, file: &File, size: u64, chunk: &Range<u64>, data: &Ranges) -> io::Result<&[u8]> {
        let start = self.0.as_ptr().align_offset(BLOCK);
        let buffer = &mut self.0[start..start + length(chunk) * BLOCK];
        let mut filled = 0;
        for blocks in data.within(chunk.clone()) {
            let position = length(&(chunk.start..blocks.start)) * BLOCK;
            buffer[filled..position].fill(0);
            let part = &mut buffer[position..position + length(&blocks) * BLOCK];
            // A read of a regular file is short only at its end.
            let count = file.read_at(part, blocks.start * BLOCK_BYTES)?;
            filled = position + count.min(length(&(0..size.saturating_sub(blocks.start * BLOCK_BYTES))));
        }
        buffer[filled..].fill(0);
        Ok(buffer)
    }

    /// Like [`Self::read`], without regard to holes.
    pub(crate) fn read_all(&mut self, file: &File, size: u64, chunk: &Range<u64>) -> io::Result<&[u8]> {
        self.read(file, size, chunk, &Ranges::from_iter([chunk.clone()]))
    }

    /// Returns the contents of a file of up to [`SMALL_FILE`] bytes.
    pub(crate) fn read_small(&mut self, file: &File, size: u64) -> io::Result<&[u8]> {
        let bytes = 0..size.min(SMALL_FILE);
        Ok(&self.read_all(file, size, &covering(bytes.clone()))?[..length(&bytes)])
    }
}
