//! Lists of a volume's files, whose comparison shows what has changed.
//!
//! A file's size and mtime can stay the same when it changes, so each record has its inode, its ctime
//! and its path. Comparing records also finds files below a renamed directory, and does not depend
//! on a monotonic clock.
//!
//! Invariant: if a file is written after a live scan has returned, its record in any later scan
//! counts as changed.

pub mod still;

use std::{
    ffi::OsString,
    fs::File,
    io::{self, BufRead, BufReader, Read as _},
    os::unix::{
        ffi::{OsStrExt as _, OsStringExt as _},
        fs::MetadataExt as _,
    },
    path::Path,
    time::Duration,
};

use nix::sys::statfs::{TMPFS_MAGIC, statfs};

use self::still::StillDirectory;
use crate::{error::VolumeError, files, files::WORKSPACE, layout::WorkDir};

/// A file whose ctime is less than this long before a scan can change again and keep it: the
/// ctime is coarse, and is set at the start of a write.
pub const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The limit of a record, in bytes. rsync cannot copy a path of half this length.
const MAX_RECORD: u64 = 8192;

/// The size of the blocks that `find` and `stat` count.
pub(crate) const BLOCK_SIZE: u64 = 512;

/// Whether pods can write to a volume during a scan or a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    /// They run, so files can vanish.
    Live,
    /// They are frozen or gone, so every error counts.
    Quiet,
}

/// One file, as `BLOCKS SETTLED TYPE INODE CTIME SIZE PATH`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    /// All but the blocks, which writeback changes. Manifests are sorted by it.
    key: Vec<u8>,
    is_settled: bool,
    /// The time since the Unix epoch, to within a microsecond.
    ctime: Duration,
    pub is_regular: bool,
    is_directory: bool,
    pub inode: u64,
    pub size: u64,
    pub allocated: u64,
    /// The path in the volume.
    pub path: Vec<u8>,
}

impl Record {
    fn parse(line: &[u8]) -> Option<Self> {
        let number = |field: &[u8]| std::str::from_utf8(field).ok()?.parse::<u64>().ok();
        let fields: Vec<&[u8]> = line.splitn(7, |byte| *byte == b' ').collect();
        let &[blocks, settled, kind, inode, ctime, size, path] = fields.as_slice() else { return None };
        // A manifest can come from another node, and its paths are passed to rsync.
        if path.split(|byte| *byte == b'/').any(|name| name == b"..") {
            return None;
        }
        Some(Self {
            key: line[blocks.len()..].to_vec(),
            is_settled: settled == b"y",
            ctime: parse_time(ctime).unwrap_or_default(),
            is_regular: kind == b"f",
            is_directory: kind == b"d",
            inode: number(inode)?,
            size: number(size)?,
            allocated: number(blocks)?.saturating_mul(BLOCK_SIZE),
            path: path.to_vec(),
        })
    }
}

/// Parses a Unix time with a fraction. Returns `None` for one before the epoch.
fn parse_time(field: &[u8]) -> Option<Duration> {
    Duration::try_from_secs_f64(std::str::from_utf8(field).ok()?.parse().ok()?).ok()
}

/// Writes the manifest of `volume` to the new `file`, which must be in [`WorkDir::scratch`].
///
/// # Errors
/// Fails if the volume cannot be read or the file cannot be written.
pub async fn scan(work: &WorkDir, volume: &Path, activity: Activity, file: &Path) -> Result<(), VolumeError> {
    scan_around(work, volume, &[], activity, file).await
}

/// Like [`scan`], without the contents of some directories.
pub(crate) async fn scan_around(
    work: &WorkDir,
    volume: &Path,
    skipped: &[StillDirectory],
    activity: Activity,
    file: &Path,
) -> Result<(), VolumeError> {
    let (output, unsettled_since) = files::blocking("create", file, |file| {
        let output = File::create(file)?;
        // tmpfs has no writeback, so writes through mmap need never change a ctime.
        let is_tmpfs = statfs(file)?.filesystem_type() == TMPFS_MAGIC;
        let created = output.metadata()?;
        let seconds = u64::try_from(created.ctime()).map_err(io::Error::other)?;
        let nanoseconds = u32::try_from(created.ctime_nsec()).map_err(io::Error::other)?;
        let now = Duration::new(seconds, nanoseconds);
        Ok((output, if is_tmpfs { Duration::ZERO } else { now.saturating_sub(SETTLE_TIME) }))
    })
    .await?;
    let since = format!("@{}.{:09}", unsettled_since.as_secs(), unsettled_since.subsec_nanos());
    let find = work.program("find", &["-H"]).arg(volume).args(["-xdev", "-ignore_readdir_race"]);
    let mut find = find.arg("-path").arg(literal_pattern(&volume.join(WORKSPACE))).args(["-prune", "-o"]);
    for directory in skipped {
        let mut contents = literal_pattern(&volume.join(&directory.path).join(""));
        contents.push("?*");
        find = find.arg("-path").arg(contents).args(["-prune", "-o"]);
    }
    let find = find.args(["(", "-newerct", since.as_str(), "-printf", "%b n ", "-o", "-printf", "%b y ", ")"]);
    let find = find.args(["-printf", r"%y %i %C@ %s %P\0"]);
    // A file that a live scan misses is new in the next one.
    let accepted: &[i32] = if activity == Activity::Live { &[1] } else { &[] };
    find.stdout(output).accept(accepted).run().await?;
    let sort = work.program("sort", &["--zero-terminated", "--field-separator", " ", "--key=2", "--buffer-size=32M"]);
    sort.arg("-T").arg(work.scratch()).arg("-o").arg(file).arg(file).run().await?;
    if activity == Activity::Live {
        // A write through mmap changes the ctime only if its page has been written back since the last one.
        files::sync(volume).await?;
    }
    Ok(())
}

/// Returns the pattern for `find` that matches only this path.
fn literal_pattern(path: &Path) -> OsString {
    let mut pattern = Vec::new();
    for byte in path.as_os_str().as_bytes() {
        pattern.extend(br"*?[\".contains(byte).then_some(b'\\'));
        pattern.push(*byte);
    }
    OsString::from_vec(pattern)
}

/// Returns the Unix time at which all files of a manifest are settled, or `None` if they already were.
///
/// # Errors
/// Fails if the manifest cannot be read.
pub async fn settled_at(manifest: &Path) -> Result<Option<Duration>, VolumeError> {
    files::blocking("read", manifest, |manifest| {
        let mut records = BufReader::new(File::open(manifest)?);
        let mut latest: Option<Duration> = None;
        while let Some(record) = read_record(&mut records)? {
            if !record.is_settled {
                latest = latest.max(Some(record.ctime.saturating_add(SETTLE_TIME)));
            }
        }
        Ok(latest)
    })
    .await
}

/// Returns the size of the regular files in a manifest.
///
/// # Errors
/// Fails if the manifest cannot be read.
pub async fn total_size(manifest: &Path) -> Result<u64, VolumeError> {
    files::blocking("read", manifest, |manifest| {
        let mut records = BufReader::new(File::open(manifest)?);
        let mut total = 0_u64;
        while let Some(record) = read_record(&mut records)? {
            total = total.saturating_add(if record.is_regular { record.size } else { 0 });
        }
        Ok(total)
    })
    .await
}

/// Returns whether anything may have been written, created, renamed or deleted between two scans.
///
/// # Errors
/// Fails if a manifest cannot be read.
pub async fn has_changed(earlier: &Path, later: &Path) -> Result<bool, VolumeError> {
    let earlier = earlier.to_owned();
    files::blocking("compare", later, move |later| {
        let mut has_changed = false;
        // A deletion changes the record of the directory.
        compare(BufReader::new(File::open(earlier)?), BufReader::new(File::open(later)?), |_, is_changed| {
            has_changed |= is_changed;
            Ok(())
        })?;
        Ok(has_changed)
    })
    .await
}

/// Calls `visit` with each record of `later`, and with whether its file may differ from `earlier`.
pub(crate) fn compare(
    mut earlier: impl BufRead,
    mut later: impl BufRead,
    mut visit: impl FnMut(&Record, bool) -> io::Result<()>,
) -> io::Result<()> {
    let mut old = read_record(&mut earlier)?;
    while let Some(record) = read_record(&mut later)? {
        while old.as_ref().is_some_and(|old| old.key < record.key) {
            old = read_record(&mut earlier)?;
        }
        let is_known = old.as_ref().is_some_and(|old| old.key == record.key);
        visit(&record, !(is_known && record.is_settled))?;
    }
    Ok(())
}

fn read_record(manifest: &mut impl BufRead) -> io::Result<Option<Record>> {
    let Some(line) = read_entry(manifest)? else { return Ok(None) };
    Record::parse(&line).map(Some).ok_or_else(|| io::Error::other("the list of files is malformed"))
}

/// Reads the next entry of a list whose entries end with a zero byte.
pub(crate) fn read_entry(list: &mut impl BufRead) -> io::Result<Option<Vec<u8>>> {
    let mut entry = Vec::new();
    list.take(MAX_RECORD).read_until(0, &mut entry)?;
    match entry.pop() {
        None => Ok(None),
        Some(0) => Ok(Some(entry)),
        Some(_) => Err(io::Error::other(format!("a path is cut short, or longer than {MAX_RECORD} bytes"))),
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn changed(earlier: &str, later: &str) -> Vec<String> {
        let (earlier, later) = (earlier.replace('|', "\0"), later.replace('|', "\0"));
        let mut paths = Vec::new();
        compare(earlier.as_bytes(), later.as_bytes(), |record, is_changed| {
            paths.extend(is_changed.then(|| String::from_utf8_lossy(&record.path).into_owned()));
            Ok(())
        })
        .unwrap();
        paths
    }

    #[test]
    fn file_is_unchanged_only_with_the_same_settled_record() {
        let earlier = "8 n f 4 90.0 1 recent|8 y f 1 10.0 1 gone|8 y f 2 10.0 1 a/b c|";
        for (later, expected) in [
            ("16 y f 2 10.0 1 a/b c|", None),
            ("8 y f 2 9.0 1 a/b c|", Some("a/b c")),
            ("8 y f 3 10.0 1 a/b c|", Some("a/b c")),
            ("8 y f 2 10.0 1 renamed/b c|", Some("renamed/b c")),
            ("8 n f 4 90.0 1 recent|", Some("recent")),
            ("8 y f 4 90.0 1 recent|", Some("recent")),
        ] {
            assert_eq!(changed(earlier, later), Vec::from_iter(expected), "{later}");
        }
    }

    #[tokio::test]
    async fn manifest_settles_a_second_after_its_latest_change() {
        let dir = tempfile::tempdir().unwrap();
        let manifest = dir.path().join("manifest");
        for (records, expected) in [
            ("8 y f 1 10.0 1 old|", None),
            ("8 n f 2 90.5 1 latest|8 n f 3 90.25 1 recent|8 y f 1 10.0 1 old|", Some(Duration::from_millis(91_500))),
        ] {
            std::fs::write(&manifest, records.replace('|', "\0")).unwrap();
            assert_eq!(settled_at(&manifest).await.unwrap(), expected);
        }
    }

    #[test]
    fn path_outside_the_volume_is_malformed() {
        for (path, is_valid) in [("..", false), ("../a", false), ("a/../../b", false), ("..a/b..", true), ("", true)] {
            let line = format!("8 y f 2 10.0 1 {path}\0");
            assert_eq!(read_record(&mut line.as_bytes()).is_ok(), is_valid, "{path}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_path_is_read_back(path in proptest::collection::vec(1_u8.., 0..200)) {
            let line = [b"8 y f 2 10.0 1 ".as_slice(), path.as_slice(), b"\0".as_slice()].concat();
            prop_assert_eq!(read_record(&mut line.as_slice()).unwrap().unwrap().path, path);
            prop_assert!(read_record(&mut &line[..line.len() - 1]).is_err());
        }
    }
}
