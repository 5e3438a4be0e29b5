//! The files of the audit log: `audit.log`, and the rotated ones from `audit.log.1`, the newest.
//!
//! Every function blocks. No file stays open, so an operator may move or delete one at any time.
//!
//! Invariant: the events stay in order across the files. A file is replaced only by a complete and
//! synced one, so a power loss can duplicate events of a rotated file, but removes none.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, btree_map::Entry},
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, BufRead as _, BufReader, BufWriter, Write as _},
    os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    time::SystemTime,
};

use quorate_fs::{atomic_file, if_exists};
use quorate_policy::security_settings::AuditSettings;
use tokio_util::sync::CancellationToken;

use super::{
    age::event_time,
    record::{CategoryCounts, Record},
    retention,
};

const CURRENT: &str = "audit.log";
const ROTATED_PREFIX: &str = "audit.log.";

/// The next version of a rotated file. Its name matches no pattern for the log's files.
const TEMPORARY: &str = ".rewrite";

/// Returns the size of `audit.log`, or zero if it cannot be read. The next write reports why.
pub(super) fn current_size(directory: &Path) -> u64 {
    fs::metadata(directory.join(CURRENT)).map_or(0, |metadata| metadata.len())
}

/// Returns the time of the last write to `audit.log`, in seconds since the Unix epoch.
pub(super) fn last_write(directory: &Path) -> Option<i64> {
    fs::metadata(directory.join(CURRENT)).ok().map(|metadata| metadata.mtime())
}

/// Appends to `audit.log`, and syncs it.
pub(super) fn append(directory: &Path, lines: &str) -> io::Result<()> {
    if !directory.is_dir() {
        DirBuilder::new().mode(0o700).create(directory)?;
        atomic_file::sync_parent(directory)?;
    }
    let path = directory.join(CURRENT);
    let mut file = OpenOptions::new().create(true).read(true).append(true).mode(0o600).open(&path)?;
    let size = file.metadata()?.len();
    // A power cut can leave an incomplete line, which must not spoil the next event.
    let separator = if ends_with_line_break(&file, size)? { "" } else { "\n" };
    let written = file.write_all(separator.as_bytes()).and_then(|()| file.write_all(lines.as_bytes()));
    if let Err(error) = written {
        file.set_len(size)?;
        return Err(error);
    }
    file.sync_data()?;
    if size == 0 {
        // The file is new. This also makes the renames of a rotation durable.
        atomic_file::sync_parent(&path)?;
    }
    Ok(())
}

/// Returns whether a file of `size` bytes is empty or ends with a complete line.
fn ends_with_line_break(file: &File, size: u64) -> io::Result<bool> {
    let Some(offset) = size.checked_sub(1) else { return Ok(true) };
    let mut last = [0];
    file.read_exact_at(&mut last, offset)?;
    Ok(last == *b"\n")
}

/// The rotated files.
pub(super) struct RotatedFiles {
    directory: PathBuf,
    /// What the files contain, so that each is read once and not at every rotation.
    scanned: BTreeMap<Version, Contents>,
}

struct RotatedFile {
    number: u32,
    path: PathBuf,
    /// The time of its last event, in seconds since the Unix epoch.
    last_write: i64,
    version: Version,
}

/// Identifies the contents of a file under any name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    inode: u64,
    size: u64,
    modified: SystemTime,
}

#[derive(Default)]
struct Contents {
    sizes: CategoryCounts,
    /// The time of the oldest event whose time is known.
    oldest: Option<i64>,
}

impl RotatedFiles {
    pub(super) const fn new(directory: PathBuf) -> Self {
        Self { directory, scanned: BTreeMap::new() }
    }

    /// Makes `audit.log` the newest rotated file. Removes nothing.
    pub(super) fn rotate(&self) -> io::Result<()> {
        for file in self.list()? {
            fs::rename(&file.path, self.path(file.number + 1))?;
        }
        fs::rename(self.directory.join(CURRENT), self.path(1))
    }

    /// Removes the events from before `expired_before`, and then as many as `settings` demand. Adds
    /// to `removed` the events that exceeded their tenant's share.
    pub(super) fn prune(
        &mut self,
        settings: AuditSettings,
        expired_before: Option<i64>,
        removed: &mut CategoryCounts,
        shutdown: &CancellationToken,
    ) -> io::Result<()> {
        if let Some(time) = expired_before {
            self.remove_expired(time, shutdown)?;
        }
        let files = self.list()?;
        let capacity = settings.max_backups * settings.max_file_size;
        // A file is rotated only after it has passed its size, so the right number of files is a
        // little over the capacity.
        if files.len() as u64 > settings.max_backups || total_size(&files) > capacity + settings.max_file_size {
            self.remove_excess(&files, capacity, removed, shutdown)?;
            self.remove_oldest(capacity, shutdown)?;
            self.merge(settings.max_backups, shutdown)?;
        }
        let files = self.list()?;
        for (number, file) in (1_u32..).zip(files.iter().rev()) {
            if file.number != number {
                fs::rename(&file.path, self.path(number))?;
            }
        }
        self.scanned.retain(|version, _| files.iter().any(|file| file.version == *version));
        Ok(())
    }

    fn remove_expired(&mut self, expired_before: i64, shutdown: &CancellationToken) -> io::Result<()> {
        let is_expired = |time: Option<i64>| time.is_some_and(|time| time < expired_before);
        for file in self.list()? {
            if is_expired(self.scan(&file, shutdown)?.oldest) {
                let keep = |line: &[u8]| !is_expired(event_time(Record::parse(line).time, file.last_write));
                self.rewrite(std::slice::from_ref(&file), keep, shutdown)?;
            }
        }
        Ok(())
    }

    /// Removes the oldest events of the categories that exceed their share.
    fn remove_excess(
        &mut self,
        files: &[RotatedFile],
        capacity: u64,
        removed: &mut CategoryCounts,
        shutdown: &CancellationToken,
    ) -> io::Result<()> {
        let mut sizes = CategoryCounts::new();
        for file in files {
            add(&mut sizes, &self.scan(file, shutdown)?.sizes);
        }
        let mut excess = retention::excess(&sizes, capacity);
        for file in files {
            let has_excess = self.scan(file, shutdown)?.sizes.keys().any(|category| excess.contains_key(category));
            if !has_excess {
                continue;
            }
            let mut removed_here = CategoryCounts::new();
            let keep = |line: &[u8]| {
                let category = Record::parse(line).category;
                let Some(remaining) = excess.get_mut(&category) else { return true };
                *remaining = remaining.saturating_sub(line.len() as u64);
                if *remaining == 0 {
                    excess.remove(&category);
                }
                *removed_here.entry(category).or_default() += 1;
                false
            };
            self.rewrite(std::slice::from_ref(file), keep, shutdown)?;
            add(removed, &removed_here);
        }
        Ok(())
    }

    /// Removes the oldest events of all tenants until the rest fits in `capacity`.
    fn remove_oldest(&self, capacity: u64, shutdown: &CancellationToken) -> io::Result<()> {
        let files = self.list()?;
        let mut overflow = total_size(&files).saturating_sub(capacity);
        for file in &files {
            if overflow == 0 {
                break;
            }
            let keep = |line: &[u8]| {
                let fits = overflow == 0;
                overflow = overflow.saturating_sub(line.len() as u64);
                fits
            };
            self.rewrite(std::slice::from_ref(file), keep, shutdown)?;
        }
        Ok(())
    }

    /// Joins the smallest neighbouring files until there are at most `max_files`.
    fn merge(&self, max_files: u64, shutdown: &CancellationToken) -> io::Result<()> {
        loop {
            let files = self.list()?;
            match files.windows(2).min_by_key(|pair| total_size(pair)) {
                Some(pair) if files.len() as u64 > max_files => self.rewrite(pair, |_| true, shutdown)?,
                _ => return Ok(()),
            }
        }
    }

    /// Replaces `sources` with one file of the lines that `keep` accepts, or with none if there are none.
    fn rewrite(
        &self,
        sources: &[RotatedFile],
        mut keep: impl FnMut(&[u8]) -> bool,
        shutdown: &CancellationToken,
    ) -> io::Result<()> {
        let (Some(oldest), Some(newest)) = (sources.first(), sources.last()) else { return Ok(()) };
        let temporary = self.directory.join(TEMPORARY);
        let file = OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(&temporary)?;
        let mut copy = || -> io::Result<()> {
            let mut writer = BufWriter::new(&file);
            for source in sources {
                read_lines(&source.path, shutdown, |line| if keep(line) { writer.write_all(line) } else { Ok(()) })?;
            }
            writer.flush()?;
            file.set_modified(newest.version.modified)?;
            file.sync_all()
        };
        if let Err(error) = copy() {
            // The disk may be full, and the store needs its space.
            fs::remove_file(&temporary)?;
            return Err(error);
        }
        if file.metadata()?.len() == 0 {
            fs::remove_file(&temporary)?;
            fs::remove_file(&oldest.path)?;
        } else {
            fs::rename(&temporary, &oldest.path)?;
        }
        // The new file must be durable before its other sources are removed.
        File::open(&self.directory)?.sync_all()?;
        for source in &sources[1..] {
            fs::remove_file(&source.path)?;
        }
        Ok(())
    }

    fn scan(&mut self, file: &RotatedFile, shutdown: &CancellationToken) -> io::Result<&Contents> {
        if let Entry::Vacant(entry) = self.scanned.entry(file.version) {
            let mut contents = Contents::default();
            read_lines(&file.path, shutdown, |line| {
                let record = Record::parse(line);
                *contents.sizes.entry(record.category).or_default() += line.len() as u64;
                let time = event_time(record.time, file.last_write);
                contents.oldest = [contents.oldest, time].into_iter().flatten().min();
                Ok(())
            })?;
            entry.insert(contents);
        }
        Ok(&self.scanned[&file.version])
    }

    /// Returns the rotated files, oldest first.
    fn list(&self) -> io::Result<Vec<RotatedFile>> {
        let Some(entries) = if_exists(fs::read_dir(&self.directory))? else { return Ok(Vec::new()) };
        let mut files = Vec::new();
        for entry in entries {
            let entry = entry?;
            // Other files, such as an operator's `audit.log.20270115` or `audit.log.1.gz`, are left alone.
            let name = entry.file_name();
            let suffix = name.to_str().and_then(|name| name.strip_prefix(ROTATED_PREFIX));
            let Some(number) = suffix.and_then(|suffix| suffix.parse::<u16>().ok()).map(u32::from) else { continue };
            if number == 0 || entry.path() != self.path(number) {
                continue;
            }
            let metadata = entry.metadata()?;
            let version = Version { inode: metadata.ino(), size: metadata.len(), modified: metadata.modified()? };
            files.push(RotatedFile { number, path: entry.path(), last_write: metadata.mtime(), version });
        }
        files.sort_by_key(|file| Reverse(file.number));
        Ok(files)
    }

    fn path(&self, number: u32) -> PathBuf {
        self.directory.join(format!("{ROTATED_PREFIX}{number}"))
    }
}

/// Passes each line of a file to `visit`, with a final line break even if the file lacks it.
fn read_lines(
    path: &Path,
    shutdown: &CancellationToken,
    mut visit: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut reader = BufReader::new(File::open(path)?);
    let mut line = Vec::new();
    while reader.read_until(b'\n', &mut line)? > 0 {
        if shutdown.is_cancelled() {
            return Err(io::Error::other("the node is stopping"));
        }
        if !line.ends_with(b"\n") {
            line.push(b'\n');
        }
        visit(line.as_slice())?;
        line.clear();
    }
    Ok(())
}

fn total_size(files: &[RotatedFile]) -> u64 {
    files.iter().map(|file| file.version.size).sum()
}

fn add(totals: &mut CategoryCounts, counts: &CategoryCounts) {
    for (category, count) in counts {
        *totals.entry(category.clone()).or_default() += count;
    }
}
