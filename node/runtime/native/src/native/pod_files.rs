//! The files that the containers of a pod share: name resolution and `/dev/shm`.

use std::{
    fs::{self, Permissions},
    io,
    net::Ipv4Addr,
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use nix::mount::{MsFlags, mount};
use quorate_runtime::{
    SandboxSpec,
    host::{etc_hosts, node_file, resolv_conf, volume::disk_usage},
};

use super::config::Config;

/// The files in a sandbox's directory that containers see in `/etc`.
pub(super) const ETC_FILES: [&str; 3] = ["hostname", "hosts", "resolv.conf"];
pub(super) const SHARED_MEMORY: &str = "shm";

const LOOPBACK_HOSTS: &str = "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n";

/// Creates the files in a sandbox's directory.
pub(super) fn create(
    config: &Config,
    directory: &Path,
    sandbox: &SandboxSpec,
    hostname: &str,
    address: Option<Ipv4Addr>,
) -> io::Result<()> {
    let resolver =
        resolv_conf::pod_file(sandbox, config.dual_stack.is_enabled(), |file| node_file::read_lossy(Path::new(file)))?;
    let contents = [format!("{hostname}\n"), hosts(config, sandbox, address)?, resolver];
    for (name, content) in ETC_FILES.into_iter().zip(contents) {
        fs::write(directory.join(name), content)?;
        // Override the daemon's umask.
        fs::set_permissions(directory.join(name), Permissions::from_mode(0o644))?;
    }
    let shared_memory = directory.join(SHARED_MEMORY);
    fs::create_dir(&shared_memory)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    Ok(mount(Some("shm"), &shared_memory, Some("tmpfs"), flags, Some("mode=1777,size=64m"))?)
}

/// Returns the disk usage of the files in a sandbox's directory. The shared memory counts as memory.
pub(super) fn usage(directory: &Path) -> io::Result<u64> {
    ETC_FILES.into_iter().map(|name| disk_usage::directory_usage(directory.join(name))).sum()
}

fn hosts(config: &Config, sandbox: &SandboxSpec, address: Option<Ipv4Addr>) -> io::Result<String> {
    if sandbox.host_network && sandbox.hosts.is_empty() {
        return node_file::read_lossy(Path::new(etc_hosts::FILE));
    }
    let own = address.map(|address| etc_hosts::own_entries(sandbox, &config.dual_stack, address)).unwrap_or_default();
    let lines: String =
        own.iter().chain(&sandbox.hosts).map(|(names, address)| format!("{address} {names}\n")).collect();
    Ok(etc_hosts::kubelet_format(&format!("{LOOPBACK_HOSTS}{lines}")))
}
