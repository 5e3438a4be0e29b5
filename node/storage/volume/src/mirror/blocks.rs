//! The update of large files in a local copy, which writes only the blocks that differ.
//!
//! A child process compares both files. rsync takes four times the CPU time, because it either rewrites a file or
//! computes checksums. Where the writes to the disk can be traced, the process stays, and its last passes compare only
//! what was written since it compared the whole file.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{File, Metadata, OpenOptions},
    io::{self, BufReader, Write},
    ops::Range,
    os::{
        fd::{AsFd as _, AsRawFd as _},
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
    fcntl::{OFlag, OpenHow, PosixFadviseAdvice, ResolveFlag, openat2, posix_fadvise},
    unistd::{Whence, lseek},
};
use quorate_standby::written_ranges::{FileChanges, WrittenRanges};

use crate::manifest;

/// The unit of a write.
const BLOCK_BYTES: usize = 4096;
/// The unit of a read. Two of them stay in a core's cache until they are compared.
const CHUNK_BYTES: usize = 128 << 10;
/// The part of a file that the threads share, and after which progress is reported.
const WINDOW_BYTES: u64 = 256 << 20;
const MAX_THREADS: usize = 4;

/// The line for a file that has vanished or shrunk during its update.
pub(super) const SKIPPED: &str = "skipped";

/// A way to find the blocks that differ. A request is its number and the path of a list, and ends with a zero byte.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Method {
    /// Whole files are compared.
    #[default]
    Whole = 1,
    /// Whole files are compared, and their writes are traced from then on.
    WholeAndTrace,
    /// Of a file that is traced, only the written parts are compared.
    Trace,
}

/// The last line of an answer. A request has the greatest outcome of its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    /// The file was compared whole, and is not traced.
    Untracked,
    /// Only its written parts were compared.
    Tracked,
    /// It was compared whole, and is traced.
    Started,
}

impl Outcome {
    pub(super) const ALL: [Self; 3] = [Self::Untracked, Self::Tracked, Self::Started];

    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Untracked => "whole",
            Self::Tracked => "tracked",
            Self::Started => "started",
        }
    }
}

/// A volume and its copy.
struct Trees {
    volume: File,
    copy: File,
    written: WrittenRanges,
    /// The last update of each copy, by its inode.
    updates: BTreeMap<u64, Provenance>,
}

/// The trace describes a copy only while both of these stay the same.
#[derive(PartialEq, Eq)]
struct Provenance {
    source_inode: u64,
    copy_ctime: (i64, i64),
}

/// The child's part: answers the requests on standard input. It writes the number of bytes that are done to `progress`,
/// one per line, and then the outcome.
///
/// # Errors
/// Fails if a file cannot be read or written, or is no longer a regular file.
pub fn serve(volume: &Path, copy: &Path, mut progress: impl Write) -> io::Result<()> {
    let mut trees = Trees::open(volume, copy)?;
    while let Some(request) = manifest::read_entry(&mut io::stdin().lock())? {
        let (number, list) = request.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let method = [Method::WholeAndTrace, Method::Trace].into_iter().find(|method| *method as u8 == *number);
        let mut list = BufReader::new(File::open(OsStr::from_bytes(list))?);
        let (mut done_before, mut outcome) = (0_u64, Outcome::Untracked);
        trees.written.begin_pass();
        while let Some(entry) = manifest::read_entry(&mut list)? {
            let path = Path::new(OsStr::from_bytes(&entry));
            let mut report = |done: u64| {
                writeln!(progress, "{}", done_before.saturating_add(done))?;
                progress.flush()
            };
            let describe = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
            let (length, found) = match trees.update(path, method.unwrap_or_default(), &mut report) {
                // A database recycles its log files all the time, which must not end the trace of the others.
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {
                    writeln!(progress, "{SKIPPED}")?;
                    continue;
                }
                updated => updated.map_err(describe)?,
            };
            done_before = done_before.saturating_add(length);
            outcome = outcome.max(found);
        }
        writeln!(progress, "{}", outcome.word())?;
        progress.flush()?;
    }
    Ok(())
}

impl Trees {
    fn open(volume: &Path, copy: &Path) -> io::Result<Self> {
        let (volume, copy) = (File::open(volume)?, File::open(copy)?);
        // Nodes in several PID namespaces can share a kernel.
        let name = copy.metadata()?.ino() << 32 | u64::from(std::process::id());
        Ok(Self { volume, copy, written: WrittenRanges::new(name), updates: BTreeMap::new() })
    }

    /// Updates the copy of one file, and returns its length.
    fn update(
        &mut self,
        path: &Path,
        method: Method,
        report: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> io::Result<(u64, Outcome)> {
        let source = open_regular(&self.volume, path, File::options().read(true))?;
        let copy = open_regular(&self.copy, path, File::options().read(true).write(true))?;
        let (metadata, earlier) = (source.metadata()?, copy.metadata()?);
        let provenance = |copy: &Metadata| Provenance {
            source_inode: metadata.ino(),
            copy_ctime: (copy.ctime(), copy.ctime_nsec()),
        };
        let is_known = self.updates.remove(&earlier.ino()) == Some(provenance(&earlier));
        let knowledge = match method {
            Method::Whole => FileChanges::Untracked,
            _ => self.written.observe(earlier.ino(), &source, self.volume.as_fd())?,
        };
        let length = metadata.len();
        copy.set_len(length)?;
        let is_sparse = metadata.blocks().saturating_mul(manifest::BLOCK_SIZE) < length;
        let pair = FilePair { source, copy, is_sparse };
        let outcome = match knowledge {
            FileChanges::Changed(mut ranges) if is_known && method == Method::Trace => {
                // The file may have grown between the last look at its length and the last observation.
                ranges.push(earlier.len()..length);
                pair.update_ranges(ranges.into_iter().map(|range| range.start..range.end.min(length)))?;
                Outcome::Tracked
            }
            knowledge => {
                pair.update_whole(length, report)?;
                if knowledge == FileChanges::Untracked { Outcome::Untracked } else { Outcome::Started }
            }
        };
        self.written.end_read(earlier.ino(), &pair.source)?;
        // With another mtime, the comparison of the trees would copy the file again.
        pair.copy.set_modified(metadata.modified()?)?;
        if outcome != Outcome::Untracked {
            self.updates.insert(earlier.ino(), provenance(&pair.copy.metadata()?));
        }
        Ok((length, outcome))
    }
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
    fn update_whole(&self, length: u64, report: &mut dyn FnMut(u64) -> io::Result<()>) -> io::Result<()> {
        let mut start = self.next_data(0)?;
        while start < length {
            let end = length.min(start + WINDOW_BYTES);
            self.update_in_parallel(start..end)?;
            report(end)?;
            start = self.next_data(end)?;
        }
        Ok(())
    }

    fn update_ranges(&self, mut ranges: impl Iterator<Item = Range<u64>>) -> io::Result<()> {
        for file in [&self.source, &self.copy] {
            // Reading ahead would fetch many times as much from a cold disk.
            posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_RANDOM)?;
        }
        ranges.try_for_each(|range| self.update_range(range))
    }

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
        let chunk = |rest: u64| usize::try_from(rest).map_or(CHUNK_BYTES, |rest| rest.min(CHUNK_BYTES));
        let mut new_buffer = vec![0_u8; chunk(range.end.saturating_sub(range.start))];
        let mut old_buffer = new_buffer.clone();
        let mut offset = self.next_data(range.start)?;
        while offset < range.end {
            let length = chunk(range.end - offset);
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

    use nix::sched::{CloneFlags, unshare};
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};
    use quorate_process::Program;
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
        let mut trees = Trees::open(&root.path().join("volume"), &root.path().join("copy"))?;
        Ok(trees.update(Path::new(path), Method::Whole, &mut |_| Ok(()))?.0)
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

    #[test]
    fn root_trace_is_used_only_for_the_pair_of_files_that_was_compared() {
        let root = directories();
        let shell = |script: &str| {
            drop(Program::new("bash").args(["-euc", script]).current_dir(root.path()).run_blocking().unwrap());
        };
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        shell(
            "mount --make-rprivate /; truncate -s 99M image; mkfs.ext4 -q image; mount image volume; touch copy/file",
        );
        shell("for name in file other; do head -c 9000000 /dev/urandom >volume/$name; done");
        let mut trees = Trees::open(&root.path().join("volume"), &root.path().join("copy")).unwrap();
        let write = "dd if=/dev/urandom bs=1000 count=9 seek=4321 conv=notrunc status=none";
        for (change, method, expected) in [
            ("true", Method::WholeAndTrace, Outcome::Started),
            (&format!("{write} of=volume/file"), Method::Trace, Outcome::Tracked),
            ("truncate -s 7000001 volume/file; truncate -s 9500000 volume/file", Method::Trace, Outcome::Tracked),
            ("echo more >>volume/file; fallocate -p -o 5 -l 99999 volume/file", Method::Trace, Outcome::Tracked),
            (&format!("{write} of=copy/file"), Method::Trace, Outcome::Started),
            ("mv volume/file volume/first; mv volume/other volume/file", Method::Trace, Outcome::Started),
            ("mv volume/first volume/file", Method::Trace, Outcome::Started),
            ("true", Method::WholeAndTrace, Outcome::Started),
        ] {
            shell(change);
            trees.written.begin_pass();
            assert_eq!(trees.update(Path::new("file"), method, &mut |_| Ok(())).unwrap().1, expected, "{change}");
            shell("cmp volume/file copy/file");
        }
        drop(trees);
        shell("umount volume");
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
