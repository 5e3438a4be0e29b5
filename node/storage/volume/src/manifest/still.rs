//! The directories of a busy volume in which nothing changes. A backup reads them in place, and copies only the rest.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, BufRead, BufReader},
    iter,
    path::Path,
    time::Duration,
};

use super::{Record, compare, read_record};
use crate::{error::VolumeError, files};

/// A smaller directory is copied, because each costs a mount, and another attempt if it changes after all.
const MIN_BYTES: u64 = 16 << 20;

/// Maximum number of directories in one volume.
const MAX_DIRECTORIES: usize = 64;

/// Bounds the memory for paths. A volume with more busy directories is copied whole.
const MAX_PATHS: usize = 100_000;

/// A directory in which nothing has changed for a while.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StillDirectory {
    /// Its path in the volume, which is empty for the whole volume. It has no special character of a pattern.
    pub path: String,
    /// Its inode.
    pub inode: u64,
}

/// Returns the largest directories of a manifest in which nothing has changed since the Unix time `since`.
///
/// # Errors
/// Fails if the manifest cannot be read.
pub async fn find(manifest: &Path, since: Duration) -> Result<Vec<StillDirectory>, VolumeError> {
    files::blocking("read", manifest, move |manifest| select(|| File::open(manifest).map(BufReader::new), since)).await
}

fn select<Records: BufRead>(
    open: impl Fn() -> io::Result<Records>,
    since: Duration,
) -> io::Result<Vec<StillDirectory>> {
    let mut busy = BTreeSet::new();
    let mut records = open()?;
    while let Some(record) = read_record(&mut records)? {
        if !record.is_settled || record.ctime >= since {
            busy.extend(prefixes(&record.path).map(<[u8]>::to_vec));
        }
        if busy.len() > MAX_PATHS {
            return Ok(Vec::new());
        }
    }

    let mut sizes = BTreeMap::<Vec<u8>, u64>::new();
    let mut inodes = BTreeMap::new();
    let mut records = open()?;
    while let Some(record) = read_record(&mut records)? {
        let Some(top) = prefixes(&record.path).find(|prefix| !busy.contains(*prefix)) else { continue };
        if top != record.path {
            *sizes.entry(top.to_vec()).or_default() += record.allocated;
        } else if record.is_directory {
            inodes.insert(record.path, record.inode);
        }
        if sizes.len().max(inodes.len()) > MAX_PATHS {
            return Ok(Vec::new());
        }
    }

    let mut large: Vec<(Vec<u8>, u64)> = sizes.into_iter().filter(|(_, bytes)| *bytes >= MIN_BYTES).collect();
    large.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    let describe = |(path, _): (Vec<u8>, u64)| {
        let inode = *inodes.get(&path)?;
        let is_literal =
            |path: &String| !path.contains(|character: char| character.is_control() || r"*?[\".contains(character));
        Some(StillDirectory { path: String::from_utf8(path).ok().filter(is_literal)?, inode })
    };
    Ok(large.into_iter().filter_map(describe).take(MAX_DIRECTORIES).collect())
}

/// Returns whether anything in these directories may have changed between two scans, or one of them is gone.
///
/// # Errors
/// Fails if a manifest cannot be read.
pub async fn has_changed(earlier: &Path, later: &Path, still: &[StillDirectory]) -> Result<bool, VolumeError> {
    let earlier = earlier.to_owned();
    let paths: BTreeSet<Vec<u8>> = still.iter().map(|directory| directory.path.clone().into_bytes()).collect();
    files::blocking("compare", later, move |later| {
        let (mut has_changed, mut found) = (false, 0);
        let visit = |record: &Record, is_changed: bool| {
            has_changed |= is_changed && prefixes(&record.path).any(|prefix| paths.contains(prefix));
            found += usize::from(paths.contains(&record.path));
            Ok(())
        };
        compare(BufReader::new(File::open(earlier)?), BufReader::new(File::open(later)?), visit)?;
        Ok(has_changed || found != paths.len())
    })
    .await
}

/// Returns the volume's root, each directory on the way to a path, and the path itself.
fn prefixes(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let separators = path.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(index, _)| index);
    iter::once(0).chain(separators).chain([path.len()]).map(|end| &path[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the still directories of a volume whose files have 32 MiB, and changed at the time after their path.
    fn still(entries: &[(&str, u64)]) -> Vec<String> {
        let mut manifest = String::new();
        for (inode, (path, ctime)) in entries.iter().enumerate() {
            let (blocks, kind) = if path.contains('.') { (65_536, 'f') } else { (8, 'd') };
            manifest.push_str(&format!("{blocks} y {kind} {inode} {ctime}.0 1 {path}\0"));
        }
        let found = select(|| Ok(manifest.as_bytes()), Duration::from_secs(100)).unwrap();
        found.into_iter().map(|directory| directory.path).collect()
    }

    #[test]
    fn largest_directories_without_a_recent_change_are_still() {
        let photos = [("", 1), ("photos", 1), ("photos/2026", 1), ("photos/2026/a.jpg", 1), ("photos/b.jpg", 1)];
        assert_eq!(still(&photos), [""]);
        assert_eq!(still(&[&photos[..], &[("db.sqlite", 100), ("old.dump", 1), ("empty", 1)]].concat()), ["photos"]);
        assert_eq!(still(&[&photos[..], &[("photos/c.jpg", 100)]].concat()), ["photos/2026"]);
        assert!(still(&[("", 100), ("a*", 1), ("a*/a.jpg", 1)]).is_empty());
    }
}
