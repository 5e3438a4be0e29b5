//! The errors of both sides of a standby.

use std::{
    io,
    path::{Path, PathBuf},
};

use thiserror::Error;

/// The reason why volumes could not be read, or their copy could not be kept.
#[derive(Debug, Error)]
pub enum StandbyError {
    /// A file operation has failed.
    #[error("failed to {action} {}: {error}", path.display())]
    Io {
        /// The verb.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The daemon no longer takes the output, or has sent a malformed request.
    #[error("failed to communicate with the daemon: {0}")]
    Pipe(io::Error),
    /// A volume contains another file system.
    #[error("another file system is mounted at {}; make it a volume of its own", .0.display())]
    NestedMount(PathBuf),
    /// A volume is on another file system than at the last pass.
    #[error("{} is no longer on the same disk; check that its disk is mounted", .0.display())]
    DiskChanged(PathBuf),
    /// Directories are nested more deeply than a pass follows them.
    #[error("directories are nested more than {0} deep; flatten them, or leave the volume out")]
    TooDeep(usize),
    /// No round has been committed.
    #[error("the standby has no whole copy yet")]
    NoCopy,
}

/// Adds the action and the path to the error of a file operation.
pub(crate) trait Context<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, StandbyError>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, StandbyError> {
        self.map_err(|error| StandbyError::Io { action, path: path.to_owned(), error: error.into() })
    }
}
