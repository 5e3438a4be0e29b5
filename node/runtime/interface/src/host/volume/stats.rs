//! Measurement of a volume's size and usage.
//!
//! The `stat` program queries the file system, because the call hangs while an NFS server is
//! unreachable, and a process can be killed.

use std::{io, path::PathBuf, time::Duration};

use quorate_offload::blocking;
use quorate_process::{Program, ProgramError};

use super::disk_usage;
use crate::{RuntimeError, VolumeExtent, VolumeStats};

const STAT_TIMEOUT: Duration = Duration::from_secs(5);

/// The block size, the total, free and available blocks, and the total and free inodes.
const STAT_FORMAT: &str = "%S %b %f %a %c %d";

/// Measures the volume at a host path.
pub async fn measure(path: &str, extent: VolumeExtent) -> Result<VolumeStats, RuntimeError> {
    let failed = |error: io::Error| RuntimeError::host(format!("failed to measure {path}"), error);
    let mut stats = file_system_stats(path).await.map_err(failed)?;
    if extent == VolumeExtent::Directory {
        let directory = PathBuf::from(path);
        let used = blocking(move || disk_usage::directory_usage(directory)).await;
        stats.used = Some(used.map_err(failed)?);
    }
    Ok(stats)
}

async fn file_system_stats(path: &str) -> io::Result<VolumeStats> {
    let stat = Program::new("stat").args(["-f", "-c", STAT_FORMAT, "--", path]).accept(&[1]);
    let exit = stat.timeout(STAT_TIMEOUT).run().await.map_err(ProgramError::into_cause)?;
    parse(&exit.stdout).ok_or_else(|| io::Error::other(format!("`stat` failed: {}", exit.stderr.trim())))
}

/// Parses a line in `STAT_FORMAT`.
fn parse(line: &str) -> Option<VolumeStats> {
    let numbers = line.split_whitespace().map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>()?;
    let [block_size, blocks, free, available, inodes, inodes_free] = <[u64; 6]>::try_from(numbers).ok()?;
    let bytes = |count: u64| count.saturating_mul(block_size);
    Some(VolumeStats {
        capacity: Some(bytes(blocks)),
        used: Some(bytes(blocks.saturating_sub(free))),
        available: Some(bytes(available)),
        inodes: Some(inodes),
        inodes_used: Some(inodes.saturating_sub(inodes_free)),
        inodes_free: Some(inodes_free),
        abnormal: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_blocks_are_neither_used_nor_available() {
        let stats = parse("1000 10 4 3 50 20\n").unwrap();
        assert_eq!([stats.capacity, stats.used, stats.available], [10_000, 6_000, 3_000].map(Some));
        assert_eq!([stats.inodes, stats.inodes_used, stats.inodes_free], [50, 30, 20].map(Some));
        assert_eq!(["", "1 2 3", "1 2 3 4 5 ?"].map(parse), [None, None, None]);
    }

    #[tokio::test]
    async fn directory_counts_only_its_own_files() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("rows"), vec![1; 1 << 20]).unwrap();
        let path = dir.path().display().to_string();
        let stats = measure(&path, VolumeExtent::Directory).await.unwrap();
        assert!((1 << 20..2 << 20).contains(&stats.used.unwrap()), "{stats:?}");
        assert!(stats.capacity > stats.used, "{stats:?}");
        let error = measure(&format!("{path}/missing"), VolumeExtent::FileSystem).await.unwrap_err();
        assert!(error.to_string().contains("`stat` failed"), "{error}");
    }
}
