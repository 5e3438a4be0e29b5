//! Repair of the null device.
//!
//! Releases up to 0.3 passed a node's `/dev/null` to commands in containers. crun made the command's
//! user its owner, who could then change its mode and its ACL.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, chown},
    path::Path,
};

use rustix::io::Errno;

/// The path of the null device.
pub const PATH: &str = "/dev/null";

const MODE: u32 = 0o666;
const ACL: &str = "system.posix_acl_access";

/// Gives the null device at `path` to root, and lets everybody read and write it. Returns whether it had
/// to. Any other file is left alone.
///
/// # Errors
/// Fails if the device cannot be inspected or changed.
pub fn restore(path: &Path) -> io::Result<bool> {
    let found = fs::metadata(path)?;
    let is_null_device = found.file_type().is_char_device() && found.rdev() == rustix::fs::makedev(1, 3);
    let is_intact = found.uid() == 0 && found.gid() == 0 && found.mode() & 0o7777 == MODE;
    if !is_null_device || is_intact {
        return Ok(false);
    }
    // First, so that the former owner cannot undo the rest.
    chown(path, Some(0), Some(0))?;
    match rustix::fs::removexattr(path, ACL) {
        Ok(()) | Err(Errno::NODATA | Errno::NOTSUP) => {}
        Err(errno) => return Err(errno.into()),
    }
    fs::set_permissions(path, Permissions::from_mode(MODE))?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};

    use super::*;

    #[test]
    fn root_only_the_null_device_is_restored() {
        let directory = tempfile::tempdir().unwrap();
        for (minor, expected) in [(3, (0, 0, 0o666)), (5, (1000, 50, 0o600))] {
            let path = directory.path().join(minor.to_string());
            mknodat(CWD, &path, FileType::CharacterDevice, Mode::RUSR | Mode::WUSR, makedev(1, minor)).unwrap();
            chown(&path, Some(1000), Some(50)).unwrap();
            assert_eq!([restore(&path).unwrap(), restore(&path).unwrap()], [minor == 3, false]);
            let found = path.metadata().unwrap();
            assert_eq!((found.uid(), found.gid(), found.mode() & 0o7777), expected);
        }
    }
}
