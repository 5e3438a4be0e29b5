//! An adjustable wall clock for `quorate` processes, through the offset file that they read.

use std::path::{Path, PathBuf};

use quorate_fs::atomic_file;
use quorate_host::clock::OFFSET_FILE_VARIABLE;

/// An adjustable wall clock for the processes that are started with its environment.
pub struct WallClock {
    offset_file: PathBuf,
}

impl WallClock {
    /// Creates a clock that keeps its offset in the file `name` in `directory`.
    #[must_use]
    pub fn new(directory: &Path, name: &str) -> Self {
        Self { offset_file: directory.join(name) }
    }

    /// Sets the offset from the real time, in seconds. Running processes see it within 10 ms.
    ///
    /// # Errors
    /// If the offset file cannot be written.
    pub fn set(&self, ahead: i64) -> std::io::Result<()> {
        atomic_file::write(&self.offset_file, ahead.to_string().as_bytes())
    }

    /// Returns the environment variables that make a process use this clock.
    #[must_use]
    pub fn environment(&self) -> Vec<(String, String)> {
        vec![(OFFSET_FILE_VARIABLE.to_owned(), self.offset_file.display().to_string())]
    }
}
