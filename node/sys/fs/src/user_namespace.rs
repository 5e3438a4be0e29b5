//! Detection of an unprivileged system container, such as Proxmox's default.
//!
//! Root has every capability there, but the kernel ignores those that concern the whole machine.

use std::{fs, os::unix::fs::MetadataExt as _, sync::LazyLock};

/// `PROC_USER_INIT_INO`, the fixed inode number of the kernel's initial user namespace.
const INITIAL_NAMESPACE: u64 = 0xEFFF_FFFD;

/// Returns whether this process is in a user namespace other than the initial one.
#[must_use]
pub fn is_nested() -> bool {
    // The file is missing on a system without user namespaces.
    static IS_NESTED: LazyLock<bool> =
        LazyLock::new(|| fs::metadata("/proc/self/ns/user").is_ok_and(|own| own.ino() != INITIAL_NAMESPACE));
    *IS_NESTED
}
