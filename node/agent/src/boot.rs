//! Recognising that the host has started again, which has ended its containers and mounts.

use std::io;

/// Returns a text that changes whenever the host starts. It includes the start time of the first
/// process, because a host in a container or in namespaces restarts without its kernel.
///
/// # Errors
///
/// Fails if `/proc` hides the kernel's boot ID or the first process.
pub fn boot_identity() -> io::Result<String> {
    let kernel = procfs::sys::kernel::random::boot_id().map_err(io::Error::other)?;
    let init = procfs::process::Process::new(1).and_then(|process| process.stat()).map_err(io::Error::other)?;
    Ok(format!("{}/{}", kernel.trim(), init.starttime))
}
