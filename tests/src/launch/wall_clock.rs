//! An adjustable wall clock for child processes, through `LD_PRELOAD`.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use crate::error::BoxError;

/// C source of the `LD_PRELOAD` library that offsets a process's wall clock.
const LIBRARY: &str = include_str!("wall_clock.c");

/// An adjustable wall clock for the processes that are started with its environment.
pub struct WallClock {
    library: PathBuf,
    /// File that holds the offset in seconds. Processes map it into memory, so it is never
    /// truncated.
    offset_file: PathBuf,
}

impl WallClock {
    /// Compiles the preload library in `directory`.
    ///
    /// # Errors
    /// If the C compiler is missing or fails.
    pub fn compile(directory: &Path) -> Result<Self, BoxError> {
        let [source, library, offset_file] = ["clock.c", "clock.so", "clock"].map(|name| directory.join(name));
        fs::write(&source, LIBRARY)?;
        let compiler =
            Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).arg("-ldl").output();
        let compiler =
            compiler.map_err(|error| format!("failed to run cc: {error}; install it with tools/install chaos"))?;
        match compiler.status.success() {
            true => Ok(Self { library, offset_file }),
            false => Err(String::from_utf8_lossy(&compiler.stderr).into_owned().into()),
        }
    }

    /// Sets the offset from the real time, in seconds. Call it once before starting a process.
    ///
    /// # Errors
    /// If the offset file cannot be written.
    pub fn set(&self, ahead: i64) -> std::io::Result<()> {
        let file = File::options().write(true).create(true).truncate(false).open(&self.offset_file)?;
        file.write_all_at(&ahead.to_ne_bytes(), 0)
    }

    /// Returns the environment variables that make a process use this clock.
    #[must_use]
    pub fn environment(&self) -> Vec<(String, String)> {
        let variables = [("LD_PRELOAD", &self.library), ("CLOCK_AHEAD", &self.offset_file)];
        variables.map(|(name, path)| (name.to_owned(), path.display().to_string())).into()
    }
}
