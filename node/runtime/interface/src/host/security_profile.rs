//! Reads the node's seccomp profiles, and the list of AppArmor profiles that its kernel has loaded.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::Path,
};

use quorate_fs::{if_exists, user_namespace};

use crate::RuntimeError;

/// Maximum size of a seccomp profile. Docker's default is 14 KiB.
const MAX_PROFILE_BYTES: u64 = 1 << 20;
/// Lists the loaded AppArmor profiles, one per line: `docker-default (enforce)`.
const LOADED: &str = "/sys/kernel/security/apparmor/profiles";
/// Engines treat AppArmor as unavailable without this program (containerd `pkg/apparmor`).
pub const PARSER: &str = "/sbin/apparmor_parser";

/// Returns the content of a seccomp profile.
pub fn read_seccomp(path: &Path) -> Result<String, RuntimeError> {
    let read = || {
        let mut text = String::new();
        File::open(path)?.take(MAX_PROFILE_BYTES + 1).read_to_string(&mut text)?;
        if text.len() as u64 > MAX_PROFILE_BYTES {
            return Err(io::Error::other(format!("file exceeds {MAX_PROFILE_BYTES} bytes")));
        }
        Ok(text)
    };
    read().map_err(|error| RuntimeError::host(format!("failed to read seccomp profile {}", path.display()), error))
}

/// Returns the list of loaded AppArmor profiles, or `None` if AppArmor is unavailable.
pub fn loaded_apparmor() -> Result<Option<String>, RuntimeError> {
    if !Path::new(PARSER).exists() {
        return Ok(None);
    }
    match if_exists(fs::read_to_string(LOADED)) {
        // A system container without an AppArmor namespace of its own can load no profile.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && user_namespace::is_nested() => Ok(None),
        read => read.map_err(|error| RuntimeError::host(format!("failed to read {LOADED}"), error)),
    }
}
