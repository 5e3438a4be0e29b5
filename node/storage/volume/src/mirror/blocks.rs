//! The update of large files in a local copy, which writes only the blocks that differ.
//!
//! Without reflinks, Linux keeps no complete record of the changed parts of a file: writeback cleans dirty
//! pages, `O_DIRECT` bypasses them, and an overwrite keeps its extents. So a child process compares both
//! files. rsync takes four times the CPU time, because it either rewrites a file or computes checksums.

use std::{
    ffi::OsStr,
    fs::{File, OpenOptions},
    io::{self, Write},
    ops::Range,
    os::{
        fd::AsRawFd as _,
        unix::{
            ffi::OsStrExt as _,
            fs::{FileExt as _, MetadataExt as _},
        },
    },
    panic::resume_unwind,
    path::Path,
    thread,
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2},
    unistd::{Whence, lseek},
};

use crate::{
    error::VolumeError,
    files,
    layout::WorkDir,
    manifest::{self, Activity},
};

/// The arguments that make the running executable call [`serve`]. Unit tests have no `quorate` executable.
const COMMAND: &[&str] = if cfg!(test) {
    &["--ignored", "--exact", "mirror::blocks::tests::child_process", "--"]
} else {
    &["volume-blocks", "--"]
};

/// The unit of a write.
const BLOCK_BYTES: usize = 4096;
/// The unit of a read. Two of them stay in a core's cache until they are compared.
const CHUNK_BYTES: usize = 128 << 10;
/// The part of a file that the threads share, and after which progress is reported.
const WINDOW_BYTES: u64 = 256 << 20;
const MAX_THREADS: usize = 4;

/// Updates the contents and mtimes of the files in `list`, whose entries end with a zero byte. Their
/// copies must exist, and have one link each.
pub(super) async fn update(
    work: &WorkDir,
    volume: &Path,
    copy: &Path,
    list: &Path,
    activity: Activity,
    on_bytes: &(dyn Fn(u64) + Sync),
) -> Result<(), VolumeError> {
    let input = files::blocking("open", list, |list| File::open(list)).await?;
    // This path stays valid when an upgrade replaces the executable.
    let executable = format!("/proc/{}/exe", std::process::id());
    let mut child = work.program(&executable, COMMAND).arg(volume).arg(copy).stdin(input);
    if activity == Activity::Live {
        child = child.low_priority();
    }
    child.run_lines(|line: &str| line.parse::<u64>().map(on_bytes).is_ok()).await?;
    Ok(())
}

/// The child's part: updates the files that standard input lists, and writes the number of bytes that are
/// done to `progress`, one per line.
///
/// # Errors
/// Fails if a file cannot be read or written, or is no longer a regular file.
pub fn serve(volume: &Path, copy: &Path, mut progress: impl Write) -> io::Result<()> {
    let (volume, copy) = (File::open(volume)?, File::open(copy)?);
    let mut list = io::stdin().lock();
    let mut done_before = 0_u64;
    while let Some(entry) = manifest::read_entry(&mut list)? {
        let path = Path::new(OsStr::from_bytes(&entry));
        let mut report = |done: u64| {
            writeln!(progress, "{}", done_before.saturating_add(done))?;
            progress.flush()
        };
        let describe = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let length = update_file(&volume, &copy, path, &mut report).map_err(describe)?;
        done_before = done_before.saturating_add(length);
    }
    Ok(())
}

/// Updates the copy of one file, and returns its length.
fn update_file(
    volume: &File,
    copy: &File,
    path: &Path,
    report: &mut dyn FnMut(u64) -> io::Result<()>,
) -> io::Result<u64> {
    let source = open_regular(volume, path, File::options().read(true))?;
    let copy = open_regular(copy, path, File::options().read(true).write(true))?;
    let metadata = source.metadata()?;
    let length = metadata.len();
    copy.set_len(length)?;
    let is_sparse = metadata.blocks().saturating_mul(manifest::BLOCK_SIZE) < length;
    let pair = FilePair { source, copy, is_sparse };

    let mut start = pair.next_data(0)?;
    while start < length {
        let end = length.min(start + WINDOW_BYTES);
        pair.update_in_parallel(start..end)?;
        report(end)?;
        start = pair.next_data(end)?;
    }
    // With another mtime, the comparison of the trees would copy the file again.
    pair.copy.set_modified(metadata.modified()?)?;
    Ok(length)
}

/// Opens a file whose path a pod controls. It follows no symbolic link, and opens no device or FIFO.
fn open_regular(root: &File, path: &Path, options: &OpenOptions) -> io::Result<File> {
    let resolve = ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_NO_XDEV;
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(resolve);
    let located = File::from(openat2(root, path, how)?);
    if !located.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    options.open(format!("/proc/self/fd/{}", located.as_raw_fd()))
}

/// A file and its copy, which has the same length.
struct FilePair {
    source: File,
    copy: File,
    /// Whether the source has holes.
    is_sparse: bool,
}

impl FilePair {
    fn update_in_parallel(&self, window: Range<u64>) -> io::Result<()> {
        let threads = thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS) as u64;
        let share = (window.end - window.start).div_ceil(threads).next_multiple_of(CHUNK_BYTES as u64);
        thread::scope(|scope| -> io::Result<()> {
            let mut workers = Vec::new();
            for index in 0..threads {
                let start = window.start + index * share;
                let end = window.end.min(start + share);
                workers.push(thread::Builder::new().spawn_scoped(scope, move || self.update_range(start..end))?);
            }
            for worker in workers {
                worker.join().unwrap_or_else(|payload| resume_unwind(payload))?;
            }
            Ok(())
        })
    }

    fn update_range(&self, range: Range<u64>) -> io::Result<()> {
        let (mut new_buffer, mut old_buffer) = (vec![0_u8; CHUNK_BYTES], vec![0_u8; CHUNK_BYTES]);
        let mut offset = self.next_data(range.start)?;
        while offset < range.end {
            let length = usize::try_from(range.end - offset).map_or(CHUNK_BYTES, |rest| rest.min(CHUNK_BYTES));
            let (new, old) = (&mut new_buffer[..length], &mut old_buffer[..length]);
            self.source.read_exact_at(new, offset)?;
            self.copy.read_exact_at(old, offset)?;
            for run in differing_runs(new, old) {
                let position = offset + run.start as u64;
                self.copy.write_all_at(&new[run], position)?;
            }
            offset = self.next_data(offset + length as u64)?;
        }
        Ok(())
    }

    /// Returns the first offset from `offset` on that is not in a hole of both files.
    fn next_data(&self, offset: u64) -> io::Result<u64> {
        if !self.is_sparse {
            return Ok(offset);
        }
        Ok(seek_data(&self.source, offset)?.min(seek_data(&self.copy, offset)?))
    }
}

/// Returns the first offset from `offset` on that is not in a hole, or `u64::MAX` if there is none.
fn seek_data(file: &File, offset: u64) -> io::Result<u64> {
    match lseek(file, offset.try_into().map_err(io::Error::other)?, Whence::SeekData) {
        Ok(found) => u64::try_from(found).map_err(io::Error::other),
        Err(Errno::ENXIO) => Ok(u64::MAX),
        Err(error) => Err(error.into()),
    }
}

/// Returns the runs of blocks in which two buffers of the same length differ.
fn differing_runs(new: &[u8], old: &[u8]) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    if new == old {
        return runs;
    }
    for start in (0..new.len()).step_by(BLOCK_BYTES) {
        let end = new.len().min(start + BLOCK_BYTES);
        if new[start..end] == old[start..end] {
            continue;
        }
        match runs.last_mut() {
            Some(run) if run.end == start => run.end = end,
            _ => runs.push(start..end),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use std::{env, fs, os::unix::fs::symlink, path::PathBuf};

    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};
    use tempfile::TempDir;

    use super::*;

    #[test]
    #[ignore = "other tests run it as their child process"]
    fn child_process() {
        let mut arguments = env::args_os().map(PathBuf::from);
        let copy = arguments.next_back().unwrap();
        let volume = arguments.next_back().unwrap();
        serve(&volume, &copy, io::stdout()).unwrap();
    }

    /// Returns a directory with the empty directories `volume` and `copy`.
    fn directories() -> TempDir {
        let root = tempfile::tempdir().unwrap();
        for name in ["volume", "copy"] {
            fs::create_dir(root.path().join(name)).unwrap();
        }
        root
    }

    fn update_in(root: &TempDir, path: &str) -> io::Result<u64> {
        let [volume, copy] = ["volume", "copy"].map(|name| File::open(root.path().join(name)).unwrap());
        update_file(&volume, &copy, Path::new(path), &mut |_| Ok(()))
    }

    #[test]
    fn only_differing_blocks_are_written() {
        let old = vec![0_u8; 4 * BLOCK_BYTES + 1];
        let mut new = old.clone();
        for index in [BLOCK_BYTES - 1, BLOCK_BYTES, 4 * BLOCK_BYTES] {
            new[index] = 1;
        }
        assert_eq!(differing_runs(&new, &old), [0..2 * BLOCK_BYTES, 4 * BLOCK_BYTES..new.len()]);
    }

    #[test]
    fn holes_of_both_files_are_neither_read_nor_filled() {
        const LENGTH: u64 = 1 << 40;
        let root = directories();
        for (name, offset) in [("volume/disk", LENGTH - 1), ("copy/disk", LENGTH / 2)] {
            File::create(root.path().join(name)).unwrap().write_all_at(&[1], offset).unwrap();
        }
        assert_eq!(update_in(&root, "./disk").unwrap(), LENGTH);

        let copy = File::open(root.path().join("copy/disk")).unwrap();
        for (offset, expected) in [(LENGTH / 2, [0_u8]), (LENGTH - 1, [1])] {
            let mut byte = [2_u8];
            copy.read_exact_at(&mut byte, offset).unwrap();
            assert_eq!(byte, expected);
        }
        assert!(copy.metadata().unwrap().blocks() < 2048);
    }

    #[test]
    fn symbolic_links_are_not_followed() {
        let root = directories();
        for (linked, plain) in [("volume", "copy"), ("copy", "volume")] {
            let [linked_directory, plain_directory] = [linked, plain].map(|side| root.path().join(side).join(linked));
            let outside = root.path().join(format!("outside-{linked}"));
            for (directory, contents) in [(&outside, "outside"), (&plain_directory, "inside")] {
                fs::create_dir(directory).unwrap();
                fs::write(directory.join("file"), contents).unwrap();
            }
            symlink(&outside, &linked_directory).unwrap();

            update_in(&root, &format!("./{linked}/file")).unwrap_err();
            assert_eq!(fs::read(outside.join("file")).unwrap(), b"outside");
            assert_eq!(fs::read(plain_directory.join("file")).unwrap(), b"inside");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn copy_equals_its_source(
            source_writes in vec((0_u64..1 << 20, 1_usize..400_000, 0_u8..3), 0..6),
            copy_writes in vec((0_u64..1 << 20, 1_usize..400_000, 0_u8..3), 0..6),
        ) {
            let root = directories();
            let [source, copy] = ["volume/file", "copy/file"].map(|name| root.path().join(name));
            for (path, writes) in [(&source, source_writes), (&copy, copy_writes)] {
                let file = File::create(path).unwrap();
                for (offset, length, byte) in writes {
                    file.write_all_at(&[byte].repeat(length), offset).unwrap();
                }
            }
            update_in(&root, "./file").unwrap();

            prop_assert!(fs::read(&source).unwrap() == fs::read(&copy).unwrap());
            let modified = |path: &Path| fs::metadata(path).unwrap().modified().unwrap();
            prop_assert_eq!(modified(&source), modified(&copy));
        }
    }
}
