//! Which GPUs of this machine containers can be given by NVIDIA's driver.
//!
//! The driver lists them below `/proc/driver/nvidia/gpus`; the engine hands them out if NVIDIA's container toolkit is there: it looks for
//! the same program (moby `daemon/nvidia_linux.go`).
//!
//! Invariant: a GPU that no container could be given is not reported.

use std::{fs, io, path::Path};

/// What they are called among the resources of a node.
pub(crate) const KIND: &str = "nvidia.com/gpu";

const LISTED: &str = "/proc/driver/nvidia/gpus";
const HOOK: &str = "nvidia-container-runtime-hook";
/// Where the engine finds programs, unless it was told otherwise.
const PROGRAMS: [&str; 6] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/// The ids of the GPUs that can be given to containers; or why those that there are cannot.
pub(crate) fn all() -> Result<Vec<String>, String> {
    let found = listed(Path::new(LISTED)).map_err(|error| format!("{LISTED} was not read: {error}"))?;
    if !found.is_empty() && !PROGRAMS.iter().any(|dir| Path::new(dir).join(HOOK).exists()) {
        return Err("install nvidia-container-toolkit, and restart Docker".to_owned());
    }
    Ok(found)
}

/// The UUIDs of the GPUs that the driver lists, in its order; none if there is no driver.
fn listed(dir: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    let mut gpus = Vec::new();
    for path in paths {
        let text = fs::read_to_string(path.join("information"))?;
        gpus.extend(text.lines().find_map(|line| line.strip_prefix("GPU UUID:")).map(|id| id.trim().to_owned()));
    }
    Ok(gpus)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_are_known_by_what_the_driver_calls_them() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(listed(&dir.path().join("none")).unwrap(), [""; 0]);
        for (bus, id) in [("0000:41:00.0", "GPU-2"), ("0000:01:00.0", "GPU-1")] {
            fs::create_dir(dir.path().join(bus)).unwrap();
            let text = format!("Model: \t\t NVIDIA A2\nIRQ:   \t\t 42\nGPU UUID: \t {id}\nVideo BIOS: \t 94.07\n");
            fs::write(dir.path().join(bus).join("information"), text).unwrap();
        }
        assert_eq!(listed(dir.path()).unwrap(), ["GPU-1", "GPU-2"]);
    }
}
