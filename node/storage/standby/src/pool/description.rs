//! The hashes of what a pool has on its disk: all of them for a new source, and a share for a comparison.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Seek as _, Write},
    path::Path,
};

use quorate_fs::if_exists;

use super::objects::Objects;
use crate::{
    blocks::{self, Buffer, Hasher, SMALL_FILE},
    frames,
    ranges::Ranges,
    tree::{self, Expectation, Held, HeldEntry, Id, Kind},
};

/// Writes the description of a pool to a file, and rewinds the file.
pub(super) fn write(whole: &Objects, new: &Objects, hasher: Hasher, file: &mut File) -> io::Result<()> {
    let (mut output, mut buffer) = (BufWriter::new(&*file), Buffer::default());
    for (objects, is_inheritable) in [(whole, true), (new, false)] {
        for id in objects.ids()? {
            if id.kind == Kind::File {
                describe_large_file(id, &objects.path(id), hasher, &mut buffer, &mut output)?;
                continue;
            }
            let Some(listing) = objects.intact_listing(id)? else { continue };
            frames::write(&mut output, &Held::Directory(id))?;
            for (name, entry) in listing {
                let mut contents = None;
                if entry.id.kind == Kind::File {
                    let holder = if whole.has(entry.id)? { whole } else { new };
                    contents = hash_small_file(blocks::open(&holder.path(entry.id)), hasher, &mut buffer)?;
                }
                let entry = HeldEntry { id: entry.id, hash: entry.hash(hasher)?, contents, is_inheritable };
                frames::write(&mut output, &Held::Entry { name, entry })?;
            }
        }
    }
    output.flush()?;
    drop(output);
    file.rewind()
}

fn describe_large_file(
    id: Id,
    path: &Path,
    hasher: Hasher,
    buffer: &mut Buffer,
    output: &mut impl Write,
) -> io::Result<()> {
    let size = fs::metadata(path)?.len();
    if size <= SMALL_FILE {
        return Ok(());
    }
    // The page cache can hide the damage that a comparison has found.
    let file = blocks::open_on_disk(path)?;
    frames::write(output, &Held::File { id, size })?;
    let data: Ranges = blocks::data_ranges(&file)?.iter().map(blocks::covering).collect();
    for chunk in data.iter().flat_map(blocks::chunks) {
        let hashes = hasher.blocks(buffer.read_all(&file, size, &chunk)?);
        frames::write(output, &Held::Hashes { first_block: chunk.start, hashes })?;
    }
    Ok(())
}

/// Returns `None` if the file is missing or large.
fn hash_small_file(opened: io::Result<File>, hasher: Hasher, buffer: &mut Buffer) -> io::Result<Option<u64>> {
    let Some(file) = if_exists(opened)? else { return Ok(None) };
    let size = file.metadata()?.len();
    (size <= SMALL_FILE).then(|| Ok(hasher.bytes(buffer.read_small(&file, size)?))).transpose()
}

/// Returns whether the disk differs from one of the expectations in a segment.
pub(super) fn differs(whole: &Objects, hasher: Hasher, segment: &[u8]) -> io::Result<bool> {
    let mut buffer = Buffer::default();
    for expectation in frames::read(segment) {
        if !is_met(whole, hasher, &mut buffer, expectation?)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_met(whole: &Objects, hasher: Hasher, buffer: &mut Buffer, expectation: Expectation) -> io::Result<bool> {
    match expectation {
        Expectation::Directory { id, hash } => {
            let Some(listing) = whole.intact_listing(id)? else { return Ok(false) };
            let hashes = listing.values().map(|entry| entry.hash(hasher)).collect::<io::Result<Vec<u64>>>()?;
            Ok(tree::hash_directory(hasher, listing.keys().zip(hashes)) == hash)
        }
        Expectation::SmallFile { id, hash } => {
            Ok(hash_small_file(blocks::open_on_disk(&whole.path(id)), hasher, buffer)? == Some(hash))
        }
        Expectation::Blocks { id, size, first_block, hashes } => {
            let Some(file) = if_exists(blocks::open_on_disk(&whole.path(id)))? else { return Ok(false) };
            let claimed = first_block..first_block.saturating_add(hashes.len() as u64);
            let Some(chunk) = blocks::chunks(claimed).next() else { return Ok(true) };
            if file.metadata()?.len() != size || chunk.end > blocks::covering(0..size).end {
                return Ok(false);
            }
            Ok(hasher.blocks(buffer.read_all(&file, size, &chunk)?) == hashes)
        }
    }
}
