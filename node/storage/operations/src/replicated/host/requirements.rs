//! What a machine needs to keep copies. The check loads no module and starts no program.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader},
    path::{Path, PathBuf},
};

use nix::sys::statvfs::{FsFlags, statvfs};
use quorate_drbd::{
    commands::{MODULES, PROGRAMS},
    status::{self, StatusError},
};
use quorate_fs::if_exists;
use quorate_process::is_installed;
use thiserror::Error;

use super::kernel;

/// DRBD's buffer for the path of its handler has 80 bytes.
const MAX_HANDLER_LENGTH: usize = 79;
/// A setting that only the initial network namespace has.
const INITIAL_NAMESPACE_SETTING: &str = "/proc/sys/net/core/netdev_max_backlog";

/// The reason why a machine cannot keep copies.
#[derive(Debug, Error)]
pub(super) enum Lack {
    #[error("the kernel has no module {0}; install a kernel that has it (on Ubuntu, the package linux-modules-extra)")]
    Module(&'static str),
    // The recommendations of drbd-utils include a mail server.
    #[error(
        "the program {0} is missing; install the package with `apt install --no-install-recommends {package}`",
        package = package_of(.0)
    )]
    Program(&'static str),
    #[error("the daemon runs in a network namespace, and the module drbd works only in the machine's own")]
    Namespace,
    #[error(transparent)]
    Version(StatusError),
    #[error("another program uses DRBD with the handler {}, and the kernel can call only one", .0.display())]
    ForeignHandler(PathBuf),
    #[error("the path {} is longer than DRBD's limit of {MAX_HANDLER_LENGTH} bytes; use a shorter data directory", .0.display())]
    LongPath(PathBuf),
    #[error("the kernel cannot run {}, because its file system is mounted with noexec", .0.display())]
    NoExec(PathBuf),
}

fn package_of(program: &str) -> &'static str {
    match program {
        "drbdsetup" | "drbdmeta" => "drbd-utils",
        "dmsetup" => "dmsetup",
        "e2fsck" | "mke2fs" | "resize2fs" => "e2fsprogs",
        "modprobe" => "kmod",
        "mount" | "umount" | "losetup" => "mount",
        "fallocate" | "mountpoint" | "setsid" | "flock" => "util-linux",
        "grep" => "grep",
        _ => "coreutils",
    }
}

/// Returns the first requirement that this machine does not meet. `handler` is the path of its handler.
pub(super) fn lack(handler: &Path) -> io::Result<Option<Lack>> {
    for &module in MODULES {
        if !has_module(module)? {
            return Ok(Some(Lack::Module(module)));
        }
    }
    if let Some(&program) = PROGRAMS.iter().find(|program| !is_installed(program)) {
        return Ok(Some(Lack::Program(program)));
    }
    if !Path::new(INITIAL_NAMESPACE_SETTING).exists() {
        return Ok(Some(Lack::Namespace));
    }
    if handler.as_os_str().len() > MAX_HANDLER_LENGTH {
        return Ok(Some(Lack::LongPath(handler.to_owned())));
    }
    if let Some(existing) = handler.ancestors().find(|path| path.exists())
        && statvfs(existing)?.flags().contains(FsFlags::ST_NOEXEC)
    {
        return Ok(Some(Lack::NoExec(handler.to_owned())));
    }
    let Some(text) = if_exists(fs::read_to_string(kernel::STATUS_FILE))? else { return Ok(None) };
    Ok(match status::parse(&text) {
        Err(error) => Some(Lack::Version(error)),
        Ok(devices) if devices.is_empty() => None,
        Ok(_) => kernel::registered_handler()?.filter(|other| other != handler).map(Lack::ForeignHandler),
    })
}

/// Returns whether a module is loaded, built in or installed for the running kernel.
fn has_module(name: &str) -> io::Result<bool> {
    if Path::new("/sys/module").join(name).exists() {
        return Ok(true);
    }
    let release = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let directory = Path::new("/lib/modules").join(release.trim());
    for list in ["modules.builtin", "modules.dep"] {
        let Some(file) = if_exists(File::open(directory.join(list)))? else { continue };
        for line in BufReader::new(file).lines() {
            if is_entry_of(&line?, name) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns whether a line such as `kernel/drivers/md/dm-snapshot.ko.xz: kernel/…` is that of a module.
fn is_entry_of(line: &str, module: &str) -> bool {
    let path = line.split(':').next().unwrap_or_default();
    let file = path.rsplit('/').next().unwrap_or_default();
    file.split_once(".ko").is_some_and(|(name, _)| name.replace('-', "_") == module)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn module_is_not_found_among_the_dependencies_of_another() {
        let line = "kernel/drivers/md/dm-snapshot.ko.xz: kernel/drivers/md/dm-mod.ko.xz";
        assert!(is_entry_of(line, "dm_snapshot"));
        assert!(!is_entry_of(line, "dm_mod"));
        assert!(is_entry_of("kernel/drivers/block/loop.ko", "loop"));
        assert!(!is_entry_of("kernel/drivers/nvme/target/nvme-loop.ko:", "loop"));
    }
}
