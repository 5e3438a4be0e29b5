//! The extended attributes of files.

use std::{io, path::Path};

use bytes::Bytes;
use rustix::{
    fs::{XattrFlags, getxattr, listxattr, setxattr},
    io::Errno,
};

/// Linux's limit of the value of an extended attribute, and of the list of their names.
const MAX_ATTRIBUTE: usize = 64 << 10;

/// Returns the names and the values, sorted.
pub(crate) fn read(path: &Path) -> io::Result<Vec<(Bytes, Bytes)>> {
    let mut attributes = Vec::new();
    // Most entries have no attributes, and need no buffers. A buffer of one byte is too short for any name, so the call
    // fails with `ERANGE` if there is an attribute.
    match listxattr(path, &mut [0_u8; 1][..]) {
        Ok(_) | Err(Errno::OPNOTSUPP) => return Ok(attributes),
        Err(Errno::RANGE) => {}
        Err(error) => return Err(error.into()),
    }
    let (mut names, mut value) = (vec![0; MAX_ATTRIBUTE], vec![0; MAX_ATTRIBUTE]);
    let length = listxattr(path, &mut names[..])?;
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        match getxattr(path, name, &mut value[..]) {
            Err(Errno::NODATA) => {}
            read => attributes.push((Bytes::copy_from_slice(name), Bytes::copy_from_slice(&value[..read?]))),
        }
    }
    attributes.sort();
    Ok(attributes)
}

/// Copies the ACLs and the `user.` attributes from one file to another, if the target's file system supports them.
/// Security labels belong to a file's location, and stay as they are.
///
/// # Errors
/// Fails if an attribute cannot be read or written.
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    for (name, value) in read(from)? {
        if name.starts_with(b"user.") || name.starts_with(b"system.posix_acl_") {
            match setxattr(to, &name[..], &value, XattrFlags::empty()) {
                Err(Errno::OPNOTSUPP) => {}
                set => set?,
            }
        }
    }
    Ok(())
}
