//! Discovery of NVIDIA GPUs without CDI.
//!
//! The driver lists GPUs under `/proc/driver/nvidia/gpus`. The engine can inject them if the NVIDIA
//! container toolkit is installed. This module checks for the same hook binary as the engine (moby
//! `daemon/nvidia_linux.go`).
//!
//! Invariant: a GPU that cannot be injected is not reported.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use quorate_fs::list_paths;
use thiserror::Error;

/// The extended resource name of NVIDIA GPUs.
pub const KIND: &str = "nvidia.com/gpu";

const DRIVER_DIR: &str = "/proc/driver/nvidia/gpus";
const HOOK: &str = "nvidia-container-runtime-hook";
/// The engine's default `PATH`.
const DEFAULT_PATH: [&str; 6] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/// The reason why the installed GPUs are unusable.
#[derive(Debug, Error)]
pub(crate) enum DiscoveryError {
    #[error("failed to read {DRIVER_DIR}: {0}")]
    Driver(#[source] io::Error),
    #[error("install nvidia-container-toolkit, and restart Docker")]
    NoToolkit,
}

/// Returns the IDs of the allocatable GPUs.
pub(crate) fn discover() -> Result<Vec<String>, DiscoveryError> {
    let found = list_uuids(Path::new(DRIVER_DIR)).map_err(DiscoveryError::Driver)?;
    if !found.is_empty() && find_hook().is_none() {
        return Err(DiscoveryError::NoToolkit);
    }
    Ok(found)
}

/// Returns the toolkit's program that injects GPUs, if it is installed.
pub fn find_hook() -> Option<PathBuf> {
    DEFAULT_PATH.iter().map(|dir| Path::new(dir).join(HOOK)).find(|path| path.exists())
}

/// Returns the GPU UUIDs in the driver's order. Empty if no driver is loaded.
fn list_uuids(dir: &Path) -> io::Result<Vec<String>> {
    let mut gpus = Vec::new();
    for path in list_paths(dir)? {
        let text = fs::read_to_string(path.join("information"))?;
        gpus.extend(text.lines().find_map(|line| line.strip_prefix("GPU UUID:")).map(|id| id.trim().to_owned()));
    }
    Ok(gpus)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_are_identified_by_driver_uuid() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(list_uuids(&dir.path().join("none")).unwrap(), [""; 0]);
        for (bus, id) in [("0000:41:00.0", "GPU-2"), ("0000:01:00.0", "GPU-1")] {
            fs::create_dir(dir.path().join(bus)).unwrap();
            let text = format!("Model: \t\t NVIDIA A2\nIRQ:   \t\t 42\nGPU UUID: \t {id}\nVideo BIOS: \t 94.07\n");
            fs::write(dir.path().join(bus).join("information"), text).unwrap();
        }
        assert_eq!(list_uuids(dir.path()).unwrap(), ["GPU-1", "GPU-2"]);
    }
}
