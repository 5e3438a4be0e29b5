//! The places on the host at which SAN disks appear and are configured.

use std::path::{Path, PathBuf};

use quorate_fs::list_names;

use crate::volume::csi::error::CsiError;

/// The host, which tests replace.
#[derive(Debug, Clone)]
pub(in crate::volume::csi) struct Host {
    /// The directory that has `dev`, `sys`, `etc` and `var`.
    pub(in crate::volume::csi) root: PathBuf,
    /// The name or the path of the program.
    pub(in crate::volume::csi) iscsiadm: String,
}

impl Default for Host {
    fn default() -> Self {
        Self { root: PathBuf::from("/"), iscsiadm: "iscsiadm".to_owned() }
    }
}

/// Returns the sorted names in a directory, or none if it does not exist. Blocks on I/O.
pub(super) fn names_in(directory: &Path) -> Result<Vec<String>, CsiError> {
    list_names(directory).map_err(|error| CsiError::io("read", directory, &error))
}
