//! Owners, modes, times and extended attributes.
//!
//! They are set through a handle, which may be one of `O_PATH`, and may refer to a symbolic link.

use std::{
    fs::File,
    io,
    os::{
        fd::{AsFd as _, BorrowedFd, OwnedFd},
        unix::fs::MetadataExt as _,
    },
};

use rustix::{
    fs::{self, AtFlags, FileType, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags},
    io::Errno,
};

use crate::error::{EntryError, failed_to, quote};
#[cfg(target_os = "linux")]
use crate::handle::handle_path;

/// The attribute with the capabilities of a program.
pub const CAPABILITY: &str = "security.capability";

/// The prefix of the attributes that overlayfs interprets.
const OVERLAY_PREFIX: &[u8] = b"trusted.overlay.";

/// The kernel's limit on an attribute's value, and on the list of names.
const MAX_ATTRIBUTE_BYTES: usize = 64 << 10;

/// Bounds the memory for the attributes of one file, which XFS does not limit. No reader accepts more.
const MAX_TOTAL_ATTRIBUTE_BYTES: usize = 1 << 20;

/// What an archive says about a file besides its name, type and contents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The reader never returns `u32::MAX`, with which `chown` would leave the file to root.
    pub uid: u32,
    /// Limited like `uid`.
    pub gid: u32,
    /// The permissions, with the setuid, setgid and sticky bits.
    pub mode: u32,
    /// The modification time. The writer keeps only the seconds.
    pub modified: Timespec,
    /// The extended attributes.
    pub attributes: Vec<Attribute>,
}

/// An extended attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attribute {
    /// The name with its namespace, such as `user.note`.
    pub name: Vec<u8>,
    /// Any bytes.
    pub value: Vec<u8>,
}

/// How much of an entry's metadata an extracted file gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg(target_os = "linux")]
pub struct Options {
    /// Only root can give files to other users. Without its owner, a regular file loses its setuid,
    /// setgid and sticky bits, because a setuid program would run as this user.
    pub keeps_owners: bool,
    /// Whether it is an error if the file system cannot store a program's capabilities.
    pub requires_capabilities: bool,
}

impl From<&std::fs::Metadata> for Metadata {
    fn from(status: &std::fs::Metadata) -> Self {
        Self {
            uid: status.uid(),
            gid: status.gid(),
            mode: status.mode() & 0o7777,
            modified: Timespec { tv_sec: status.mtime(), tv_nsec: status.mtime_nsec() },
            attributes: Vec::new(),
        }
    }
}

impl Metadata {
    /// Reads the metadata of a directory.
    #[cfg(target_os = "linux")]
    pub(crate) fn read(directory: &OwnedFd) -> io::Result<Self> {
        let status = File::from(directory.try_clone()?).metadata()?;
        Ok(Self { attributes: read_attributes(directory.as_fd())?, ..Self::from(&status) })
    }

    /// Returns the value of an extended attribute.
    #[must_use]
    pub fn attribute(&self, name: &[u8]) -> Option<&[u8]> {
        self.attributes.iter().find(|attribute| attribute.name == name).map(|attribute| attribute.value.as_slice())
    }

    /// Applies everything. `file_type` is the actual type of `handle`.
    #[cfg(target_os = "linux")]
    pub(crate) fn apply(&self, handle: &OwnedFd, file_type: FileType, options: Options) -> Result<(), EntryError> {
        self.set_owner_and_attributes(handle, file_type, options)?;
        set_time(handle, self.modified)?;
        match file_type {
            FileType::Symlink => Ok(()),
            FileType::RegularFile if !options.keeps_owners => set_mode(handle, self.mode & 0o777),
            _ => set_mode(handle, self.mode),
        }
    }

    /// Applies what must precede the mode. Changing the owner clears capabilities and the setuid bit.
    #[cfg(target_os = "linux")]
    pub(crate) fn set_owner_and_attributes(
        &self,
        handle: &OwnedFd,
        file_type: FileType,
        options: Options,
    ) -> Result<(), EntryError> {
        if options.keeps_owners {
            let owner = Some(Uid::from_raw(self.uid));
            let group = Some(Gid::from_raw(self.gid));
            fs::chownat(handle, "", owner, group, AtFlags::EMPTY_PATH).map_err(failed_to("set the owner"))?;
        }
        for Attribute { name, value } in
            self.attributes.iter().filter(|attribute| is_stored(&attribute.name, file_type))
        {
            let is_required = options.requires_capabilities && name == CAPABILITY.as_bytes();
            match fs::setxattr(handle_path(handle.as_fd()), name.as_slice(), value, XattrFlags::empty()) {
                Ok(()) => {}
                // Archives carry attributes of other systems, such as `com.apple.provenance`. Only a lost
                // capability would break a program.
                Err(Errno::NOTSUP) if !is_required => {}
                Err(errno) => return Err(EntryError::Attribute { name: quote(name), source: errno.into() }),
            }
        }
        Ok(())
    }
}

/// Reads all extended attributes that the caller may see.
#[cfg(target_os = "linux")]
pub(crate) fn read_attributes(handle: BorrowedFd<'_>) -> io::Result<Vec<Attribute>> {
    let path = handle_path(handle);
    let mut buffer = vec![0_u8; MAX_ATTRIBUTE_BYTES];
    let mut total_bytes = match fs::listxattr(path.as_str(), &mut buffer[..]) {
        Err(Errno::NOTSUP) => 0,
        result => result?,
    };
    let names = buffer[..total_bytes].to_vec();
    let mut attributes = Vec::new();
    for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let length = match fs::getxattr(path.as_str(), name, &mut buffer[..]) {
            Err(Errno::NODATA) => continue, // It has been removed meanwhile.
            result => result?,
        };
        total_bytes += length;
        if total_bytes > MAX_TOTAL_ATTRIBUTE_BYTES {
            let message = format!("the extended attributes exceed the limit of {MAX_TOTAL_ATTRIBUTE_BYTES} bytes");
            return Err(io::Error::other(message));
        }
        attributes.push(Attribute { name: name.to_vec(), value: buffer[..length].to_vec() });
    }
    Ok(attributes)
}

/// Returns no attributes, because those of another system mean nothing in a container.
#[cfg(not(target_os = "linux"))]
pub(crate) fn read_attributes(_: BorrowedFd<'_>) -> io::Result<Vec<Attribute>> {
    Ok(Vec::new())
}

/// Sets the mode of something that is not a symbolic link. This comes last, because the mode can
/// lock out a caller that is not root.
#[cfg(target_os = "linux")]
pub(crate) fn set_mode(handle: &OwnedFd, mode: u32) -> Result<(), EntryError> {
    fs::chmod(handle_path(handle.as_fd()), Mode::from_raw_mode(mode)).map_err(failed_to("set the mode"))
}

#[cfg(target_os = "linux")]
pub(crate) fn set_time(handle: &OwnedFd, modified: Timespec) -> Result<(), EntryError> {
    let times = Timestamps { last_access: modified, last_modification: modified };
    fs::utimensat(fs::CWD, handle_path(handle.as_fd()), &times, AtFlags::empty())
        .map_err(failed_to("set the modification time"))
}

/// Returns whether an attribute from an archive is set on a file of this type.
fn is_stored(name: &[u8], file_type: FileType) -> bool {
    if name.starts_with(OVERLAY_PREFIX) {
        return false; // These would redirect lookups, or hide lower layers.
    }
    if quorate_fs::user_namespace::is_nested() && (name.starts_with(b"trusted.") || name.starts_with(b"user.overlay."))
    {
        return false; // The kernel refuses the former there, and overlayfs interprets the latter.
    }
    if name == b"security.selinux" {
        return false; // The host's policy labels the store, not the machine that built the image.
    }
    if name.starts_with(b"user.") {
        // The kernel refuses these on other types.
        return matches!(file_type, FileType::RegularFile | FileType::Directory);
    }
    true
}
