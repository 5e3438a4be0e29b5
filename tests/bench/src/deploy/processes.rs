//! The processes of a host, from `/proc`.

use std::{collections::BTreeSet, fs, io, os::unix::fs::MetadataExt as _};

/// Returns the IDs of all processes.
pub(crate) fn all() -> io::Result<Vec<u32>> {
    Ok(fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
}

/// Returns the processes of the host on which `member` runs, including those of its containers.
/// The host's init process is omitted, because it stands for the operating system.
pub(crate) fn of_host(member: u32) -> io::Result<BTreeSet<u32>> {
    let namespace = |pid: u32| fs::metadata(format!("/proc/{pid}/ns/pid")).map(|metadata| metadata.ino());
    let host_namespace = namespace(member)?;
    let is_in_host_namespace = |pid: u32| namespace(pid).is_ok_and(|found| found == host_namespace);

    let mut found = BTreeSet::new();
    for pid in all()? {
        // The process has exited meanwhile.
        let Ok(status) = fs::read_to_string(format!("/proc/{pid}/status")) else { continue };
        let last_number = |field: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(field))?;
            line.split_whitespace().next_back()?.parse::<u32>().ok()
        };
        let belongs = if is_in_host_namespace(pid) {
            last_number("NSpid:") != Some(1)
        } else {
            // A container has a PID namespace of its own, and one process.
            last_number("PPid:").is_some_and(is_in_host_namespace)
        };
        if belongs {
            found.insert(pid);
        }
    }
    Ok(found)
}
