//! The file system on a block device: probing, formatting, checking and mounting.
//!
//! Invariant: a device is formatted only if it has no signature, and both of its ends read as zeros.
//! A missing signature alone proves nothing, because encrypted data and read errors look the same.

use std::{fs::OpenOptions, io, os::unix::fs::OpenOptionsExt as _, path::PathBuf, time::Duration};

use nix::fcntl::OFlag;
use quorate_plugins::csi::volume_capability::MountVolume;
use quorate_process::{Program, one_line};

use super::error::DiskError;
use crate::volume::csi::{error::CsiError, layout};

/// The file system of a new volume without `fsType`, as in Kubernetes.
const DEFAULT_TYPE: &str = "ext4";

/// The file systems that `e2fsck` checks. The others check themselves when they are mounted.
const EXT_TYPES: [&str; 3] = ["ext2", "ext3", "ext4"];

/// Number of bytes at each end of a device that must be zero. Labels and superblocks lie within them.
const BLANK_LENGTH: u64 = 4 << 20;

/// Timeout of formatting and of checking, which take long on a large disk.
const LONG_TIMEOUT: Duration = Duration::from_secs(3600);

/// What `blkid` has found on a device.
#[derive(Debug, PartialEq, Eq)]
enum Contents {
    Unrecognized,
    FileSystem(String),
    /// A partition table, or a member of an array, a volume group or an encrypted volume.
    Other(String),
}

/// Returns whether mount options make a file system read-only.
pub(super) fn is_read_only(options: &[String]) -> bool {
    let mut each = options.iter().flat_map(|option| option.split(','));
    each.rfind(|option| matches!(*option, "ro" | "rw")) == Some("ro")
}

/// Mounts a device at `target`, after formatting or checking it.
pub(super) async fn mount(device: &str, target: &str, settings: &MountVolume) -> Result<(), DiskError> {
    let is_read_only = is_read_only(&settings.mount_flags);
    let wanted = settings.fs_type.as_str();
    let fs_type = match probe(device).await? {
        Contents::Other(contents) => return Err(DiskError::NotFileSystem { device: device.to_owned(), contents }),
        Contents::Unrecognized if is_read_only => {
            return Err(DiskError::ReadOnlyUnformatted { device: device.to_owned() });
        }
        Contents::Unrecognized => {
            let fs_type = if wanted.is_empty() { DEFAULT_TYPE } else { wanted };
            format(device, fs_type).await?;
            fs_type.to_owned()
        }
        Contents::FileSystem(found) => {
            if !wanted.is_empty() && wanted != found {
                return Err(DiskError::WrongFileSystem { device: device.to_owned(), found, wanted: wanted.to_owned() });
            }
            if !is_read_only && EXT_TYPES.contains(&found.as_str()) {
                repair(device).await?;
            }
            found
        }
    };
    let mut options = vec!["defaults".to_owned()];
    options.extend_from_slice(&settings.mount_flags);
    // Even a read-only mount would replay the journal, which writes to a disk that other nodes read.
    if is_read_only && matches!(fs_type.as_str(), "ext3" | "ext4" | "xfs") {
        options.push("norecovery".to_owned());
    }
    let options = options.join(",");
    Program::new("mount").args(["-t", &fs_type, "-o", &options, "--source", device, "--target", target]).run().await?;
    Ok(())
}

/// Makes a directory or a device file appear at `target`, which must exist.
pub(super) async fn bind(source: &str, target: &str, is_read_only: bool) -> Result<(), DiskError> {
    let options = if is_read_only { "bind,ro" } else { "bind" };
    Program::new("mount").args(["-o", options, "--source", source, "--target", target]).run().await?;
    Ok(())
}

/// Unmounts `path` if it is mounted. A lazy unmount would report success while the device is written.
pub(super) async fn unmount(path: &str) -> Result<(), DiskError> {
    if layout::check_mounted(path).await? {
        Program::new("umount").args(["--recursive", "--", path]).run().await?;
    }
    Ok(())
}

/// Fails if a device is mounted in any mount namespace, or belongs to swap, an array or a volume group.
pub(super) async fn check_unused(device: &str) -> Result<(), DiskError> {
    let path = PathBuf::from(device);
    let is_busy = layout::blocking(move || {
        // The kernel refuses an exclusive open of a device that has a holder. No data is read.
        let flags = OFlag::O_EXCL | OFlag::O_NONBLOCK;
        match OpenOptions::new().read(true).custom_flags(flags.bits()).open(&path) {
            Ok(_) => Ok(false),
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Ok(true),
            Err(error) => Err(CsiError::io("open", &path, &error)),
        }
    });
    if is_busy.await? { Err(DiskError::InUse { device: device.to_owned() }) } else { Ok(()) }
}

async fn probe(device: &str) -> Result<Contents, DiskError> {
    // `-p` reads the device instead of a cache. The exit code 2 means that nothing was recognized.
    let blkid = Program::new("blkid").args(["-p", "-o", "export", device]).accept(&[2]);
    Ok(classify(&blkid.run().await?.stdout))
}

/// Interprets the `KEY=value` lines of `blkid`. A blank partition has only keys about its table entry.
fn classify(output: &str) -> Contents {
    let value = |key: &str| output.lines().find_map(|line| line.strip_prefix(key)).map(str::to_owned);
    if let Some(table) = value("PTTYPE=") {
        return Contents::Other(format!("a partition table ({table})"));
    }
    match value("TYPE=") {
        Some(name) if value("USAGE=").as_deref() == Some("filesystem") => Contents::FileSystem(name),
        Some(name) => Contents::Other(name),
        None => Contents::Unrecognized,
    }
}

async fn format(device: &str, fs_type: &str) -> Result<(), DiskError> {
    if !is_blank(device).await? {
        return Err(DiskError::NotBlank { device: device.to_owned() });
    }
    tracing::info!(device, fs_type, "formatting a blank device");
    let name = format!("mkfs.{fs_type}");
    // As in Kubernetes, no blocks are reserved for root. Without a force flag, `mkfs` makes its own checks.
    let arguments = if EXT_TYPES.contains(&fs_type) { vec!["-q", "-m0", device] } else { vec![device] };
    Program::new(&name).args(arguments).timeout(LONG_TIMEOUT).run().await?;
    Ok(())
}

async fn is_blank(device: &str) -> Result<bool, DiskError> {
    let size = Program::new("blockdev").args(["--getsize64", device]).run().await?.stdout;
    let Ok(size @ 1..) = size.trim().parse::<u64>() else { return Ok(false) };
    let length = size.min(BLANK_LENGTH);
    for offset in [0, size - length] {
        let (length, offset) = (length.to_string(), offset.to_string());
        // The exit code 1 means a difference. A read error gives 2.
        let arguments = ["-n", length.as_str(), device, "/dev/zero", offset.as_str(), "0"];
        let compared = Program::new("cmp").args(arguments).accept(&[1]).run().await?;
        if compared.code != 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Makes the repairs that need no decision.
async fn repair(device: &str) -> Result<(), DiskError> {
    /// The exit code of `e2fsck` for errors that remain. The smaller ones report repairs.
    const UNCORRECTED: i32 = 4;
    /// Number of bytes of its report that are kept, for an event.
    const MAX_REPORT: usize = 4096;
    let check = Program::new("e2fsck").args(["-p", device]).accept(&[1, 2, 3, UNCORRECTED]);
    let exit = check.timeout(LONG_TIMEOUT).max_output(MAX_REPORT).run().await?;
    let output = one_line(&exit.stdout);
    if exit.code == UNCORRECTED {
        return Err(DiskError::Damaged { device: device.to_owned(), output });
    }
    if exit.code != 0 {
        tracing::warn!(device, %output, "repaired a file system");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_file_system_is_mountable() {
        for (output, expected) in [
            ("", Contents::Unrecognized),
            ("DEVNAME=/dev/sdb1\nPART_ENTRY_TYPE=0x83\n", Contents::Unrecognized),
            ("SEC_TYPE=ext2\nTYPE=ext3\nUSAGE=filesystem\n", Contents::FileSystem("ext3".into())),
            ("TYPE=crypto_LUKS\nUSAGE=crypto\n", Contents::Other("crypto_LUKS".into())),
            ("TYPE=iso9660\nUSAGE=filesystem\nPTTYPE=dos\n", Contents::Other("a partition table (dos)".into())),
        ] {
            assert_eq!(classify(output), expected, "{output}");
        }
    }

    #[test]
    fn last_of_ro_and_rw_decides() {
        for (options, expected) in [("noatime,ro", true), ("ro,rw", false), ("errors=remount-ro", false)] {
            assert_eq!(is_read_only(&[options.to_owned()]), expected, "{options}");
        }
    }
}
