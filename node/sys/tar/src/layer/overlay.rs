//! Whiteouts and opaque directories, as archives spell them and as overlayfs stores them.

use std::os::fd::OwnedFd;

use quorate_fs::user_namespace;
use rustix::{
    fs::{self, FileType, Mode, Stat, XattrFlags},
    io::Errno,
};

use crate::error::{EntryError, failed_to};

/// The prefix of the names that are markers, and never files of the image.
pub(super) const WHITEOUT_PREFIX: &[u8] = b".wh.";

/// Only the initial user namespace can read and write `trusted.*` attributes.
fn opaque_attribute() -> &'static str {
    if user_namespace::is_nested() { "user.overlay.opaque" } else { "trusted.overlay.opaque" }
}

/// Returns what must be appended to the options of an overlay mount, so that it honours the layers' markers.
#[must_use]
pub fn mount_options() -> &'static str {
    if user_namespace::is_nested() { ",userxattr" } else { "" }
}

/// What the last component of an entry's name asks for.
pub(super) enum Role<'a> {
    Ordinary,
    /// Hides this name in the lower layers.
    Whiteout(&'a [u8]),
    /// Hides the contents of the parent in the lower layers.
    Opaque,
}

pub(super) fn role(name: &[u8]) -> Result<Role<'_>, EntryError> {
    match name.strip_prefix(WHITEOUT_PREFIX) {
        None => Ok(Role::Ordinary),
        Some(b".wh..opq") => Ok(Role::Opaque),
        Some(b"" | b"." | b"..") => Err(EntryError::InvalidWhiteout),
        // Layers from AUFS have its internal directories, which can hold the targets of hard links.
        // They are unpacked, and removed at the end.
        Some(hidden) if hidden.starts_with(WHITEOUT_PREFIX) => Ok(Role::Ordinary),
        Some(hidden) => Ok(Role::Whiteout(hidden)),
    }
}

pub(super) fn create_whiteout(parent: &OwnedFd, name: &[u8]) -> Result<(), EntryError> {
    fs::mknodat(parent, name, FileType::CharacterDevice, Mode::empty(), 0).map_err(failed_to("create a whiteout"))
}

pub(super) fn is_whiteout(status: &Stat) -> bool {
    FileType::from_raw_mode(status.st_mode) == FileType::CharacterDevice && status.st_rdev == 0
}

pub(super) fn set_opaque(directory: &OwnedFd) -> Result<(), EntryError> {
    fs::fsetxattr(directory, opaque_attribute(), b"y", XattrFlags::empty())
        .map_err(failed_to("mark a directory as opaque"))
}

pub(super) fn is_opaque(directory: &OwnedFd) -> Result<bool, EntryError> {
    let mut value = [0; 1];
    match fs::fgetxattr(directory, opaque_attribute(), &mut value) {
        Ok(_) => Ok(value == *b"y"),
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(false),
        Err(errno) => Err(failed_to("read whether a directory is opaque")(errno)),
    }
}
