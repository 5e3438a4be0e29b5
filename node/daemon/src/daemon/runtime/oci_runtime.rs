//! Selection of the OCI runtime: crun if it supports this machine, and otherwise runc.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_fs::atomic_file;
use quorate_process::{Program, find_program};

use super::{
    RuntimeSettings,
    requirements::{Unmet, Version},
};

/// The known OCI runtimes with their oldest supported versions, the preferred one first.
const KNOWN: [(&str, Version); 2] = [("crun", Version::new(1, 8)), ("runc", Version::new(1, 1))];

/// Lists the controllers in the unified hierarchy of a machine with hybrid cgroups.
const HYBRID_CONTROLLERS: &str = "/sys/fs/cgroup/unified/cgroup.controllers";

const VERSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The OCI runtimes of a node.
#[derive(Debug, Default)]
pub(super) struct OciRuntimes {
    pub(super) default: PathBuf,
    /// The line that the default prints about itself, such as `crun version 1.8.1`.
    pub(super) banner: String,
    pub(super) handlers: BTreeMap<String, PathBuf>,
}

/// Copies an OCI runtime into `directory`, where it gets that directory's SELinux label. Blocks.
///
/// A policy can confine a runtime that a service starts, as Debian's does, and the runtime then cannot
/// read our bundles. Choosing the domain at the start does not help, because crun executes itself again.
pub(super) fn copy_into(program: &Path, directory: &Path) -> io::Result<PathBuf> {
    // The name selects the runtime's state directory, so it stays.
    let copy = directory.join(program.file_name().unwrap_or_default());
    atomic_file::remove_temporary_files(directory)?;
    atomic_file::write_program(&copy, &fs::read(program)?)?;
    Ok(copy)
}

/// Finds the OCI runtimes. Blocks.
pub(super) fn select(settings: &RuntimeSettings) -> Result<OciRuntimes, Unmet> {
    let (mut usable, mut reasons) = (Vec::new(), Vec::new());
    let mut handlers = BTreeMap::new();
    for (name, _) in KNOWN {
        match probe(Path::new(name)) {
            Ok(program) => {
                handlers.insert(name.to_owned(), program.path.clone());
                usable.push(program);
            }
            Err(rejection) => reasons.push(format!("{name} {rejection}")),
        }
    }
    handlers.extend(settings.handlers.clone());
    let default = match &settings.oci_runtime {
        Some(name) => probe(name)
            .map_err(|rejection| Unmet::RequestedOciRuntime { name: name.clone(), because: rejection.to_string() })?,
        None => usable.into_iter().next().ok_or(Unmet::NoOciRuntime { reasons })?,
    };
    Ok(OciRuntimes { default: default.path, banner: default.banner, handlers })
}

struct OciRuntime {
    path: PathBuf,
    banner: String,
}

/// The reason why a program cannot serve as the OCI runtime. It completes a sentence about the program.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Rejection {
    #[error("is not installed")]
    NotInstalled,
    #[error("does not run: {0}")]
    Failed(String),
    #[error("has version {found}, but {minimum} is required")]
    TooOld { found: Version, minimum: Version },
    #[error("does not support this machine's hybrid cgroups")]
    HybridCgroups,
}

fn probe(name: &Path) -> Result<OciRuntime, Rejection> {
    let path = find_program(name).ok_or(Rejection::NotInstalled)?;
    let output = Program::new(&path).arg("--version").timeout(VERSION_TIMEOUT).run_blocking();
    let output = output.map_err(|error| Rejection::Failed(error.plain_message()))?.stdout;
    // A warning may come first.
    let banner =
        output.lines().find(|line| line.contains(" version ")).unwrap_or("an unknown version").trim().to_owned();
    // Only a machine with hybrid cgroups has the file.
    let hybrid_controllers = fs::read_to_string(HYBRID_CONTROLLERS).unwrap_or_default();
    check_support(&banner, &hybrid_controllers)?;
    Ok(OciRuntime { path, banner })
}

/// Checks a runtime by its banner. An unknown one is the operator's responsibility.
fn check_support(banner: &str, hybrid_controllers: &str) -> Result<(), Rejection> {
    let Some((name, version)) = banner.split_once(" version ") else { return Ok(()) };
    let minimum = KNOWN.iter().find(|(known, _)| *known == name).map(|(_, minimum)| *minimum);
    // A build from source may have no version number.
    if let (Some(found), Some(minimum)) = (Version::parse(version), minimum)
        && found < minimum
    {
        return Err(Rejection::TooOld { found, minimum });
    }
    if name == "crun" && !hybrid_controllers.trim().is_empty() {
        return Err(Rejection::HybridCgroups);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn support_follows_the_version_and_the_cgroups() {
        for (banner, hybrid_controllers, expected) in [
            ("crun version 1.8.1", "", ""),
            ("crun version 1.14", "\n", ""),
            ("crun version 0.17", "", "has version 0.17, but 1.8 is required"),
            ("crun version 1.8.1", "hugetlb\n", "does not support this machine's hybrid cgroups"),
            ("runc version 1.1.5+ds1", "hugetlb\n", ""),
            ("runc version 1.0.0~rc93+ds1", "", "has version 1.0, but 1.1 is required"),
            ("runc version unknown", "", ""),
            ("youki version 0.5.1", "", ""),
        ] {
            let rejection = check_support(banner, hybrid_controllers).err();
            assert_eq!(rejection.map(|rejection| rejection.to_string()).unwrap_or_default(), expected, "{banner}");
        }
    }
}
