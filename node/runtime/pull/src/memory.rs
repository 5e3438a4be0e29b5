//! The memory limit of a pull, which is enforced by sampling.
//!
//! A resource limit would not do: the allocator reserves far more than it uses, and a failed allocation
//! aborts without a message that names the cause.

use std::{io, time::Duration};

use procfs::process::Process;

/// The limit of the whole pull. Decoding the largest zstd window takes up to three times its size.
pub(crate) const PULL_LIMIT: u64 = 512 << 20;
/// A link of 10 Gbit/s delivers 12 MB in this time.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// A limit on the growth of this process.
pub(crate) struct Budget {
    process: Process,
    ceiling: u64,
}

impl Budget {
    /// Allows `bytes` more than the process has now.
    pub(crate) fn start(bytes: u64) -> io::Result<Self> {
        let process = Process::myself().map_err(io::Error::other)?;
        let ceiling = anonymous_bytes(&process)? + bytes;
        Ok(Self { process, ceiling })
    }

    pub(crate) fn is_exceeded(&self) -> io::Result<bool> {
        Ok(anonymous_bytes(&self.process)? > self.ceiling)
    }
}

/// Returns the resident memory without the pages of files, such as the program's code.
fn anonymous_bytes(process: &Process) -> io::Result<u64> {
    let pages = process.statm().map_err(io::Error::other)?;
    Ok(pages.resident.saturating_sub(pages.shared) * procfs::page_size())
}
