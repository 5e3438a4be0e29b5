//! The extended attributes of a volume's files: which of them an import may set, and how an export sets them.

use std::{
    io,
    os::{fd::AsFd as _, unix::ffi::OsStrExt as _},
    path::Path,
};

use rustix::{
    fs::{self, OFlags, XattrFlags},
    io::Errno,
};

pub use crate::metadata::CAPABILITY;
use crate::{
    acl,
    entry::Kind,
    error::Failure,
    handle,
    metadata::{self, Attribute},
};

/// An attribute of an archive's first entry, which says that the archive has all attributes of its files.
/// Linux has no such namespace, so the clients of earlier releases leave it out.
pub const COMPLETE_MARKER: &[u8] = b"quorate.complete";

const OWNER_WRITE: u32 = 0o200;

/// Returns whether a container with the default capabilities could set an attribute on an entry of this type.
/// `trusted.*`, which overlayfs interprets, and the rest of `security.*` need `CAP_SYS_ADMIN`.
#[must_use]
pub fn is_settable_by_pod(name: &[u8], kind: &Kind) -> bool {
    let is_file = matches!(kind, Kind::File { .. } | Kind::HardLink { .. });
    let is_directory = *kind == Kind::Directory;
    match name {
        acl::ACCESS => !matches!(kind, Kind::Symlink { .. }),
        acl::DEFAULT => is_directory,
        _ if name == CAPABILITY.as_bytes() => is_file,
        _ => name.starts_with(b"user.") && (is_file || is_directory),
    }
}

/// Returns whether the file system of `path` has no place for attributes of this name.
#[must_use]
pub fn is_unsupported(path: &Path, name: &[u8]) -> bool {
    let mut value = [0_u8; 1];
    fs::getxattr(path, name, &mut value[..]) == Err(Errno::NOTSUP)
}

/// Sets attributes on an extracted entry that is no symbolic link, and passes each failure to `on_failure`.
///
/// # Errors
/// Fails if the entry is missing, or if its mode cannot be set.
#[cfg(target_os = "linux")]
pub fn add(path: &Path, attributes: &[Attribute], mut on_failure: impl FnMut(&Attribute, io::Error)) -> io::Result<()> {
    if attributes.is_empty() {
        return Ok(());
    }
    let file = handle::child(fs::CWD, path.as_os_str().as_bytes(), OFlags::empty())?;
    let mode = fs::fstat(&file)?.st_mode & 0o7777;
    for attribute in attributes {
        // Only root sets `user.*` without write permission, which the ACL before it may have removed.
        metadata::set_mode(&file, mode | OWNER_WRITE).map_err(Failure::Entry)?;
        let Attribute { name, value } = attribute;
        if let Err(errno) = fs::setxattr(handle::handle_path(file.as_fd()), name.as_slice(), value, XattrFlags::empty())
        {
            on_failure(attribute, errno.into());
        }
    }
    Ok(metadata::set_mode(&file, mode).map_err(Failure::Entry)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_sets_only_user_attributes_acls_and_capabilities() {
        let kinds = [Kind::File { size: 0 }, Kind::Directory, Kind::Fifo, Kind::Symlink { target: b"a".to_vec() }];
        for (name, expected) in [
            ("user.note", [true, true, false, false]),
            ("system.posix_acl_access", [true, true, true, false]),
            ("system.posix_acl_default", [false, true, false, false]),
            ("security.capability", [true, false, false, false]),
            ("security.selinux", [false; 4]),
            ("security.ima", [false; 4]),
            ("trusted.note", [false; 4]),
            ("trusted.overlay.redirect", [false; 4]),
            ("com.apple.provenance", [false; 4]),
        ] {
            assert_eq!(kinds.each_ref().map(|kind| is_settable_by_pod(name.as_bytes(), kind)), expected, "{name}");
        }
    }
}
