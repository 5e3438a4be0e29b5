//! Device discovery, and the choice of the mechanism that injects each device.
//!
//! Vendors describe devices in CDI spec files. An engine with native CDI support receives only the
//! device names. For other engines, the agent applies the container edits itself where possible.
//! NVIDIA GPUs are also discovered without a spec file.
//!
//! Invariant: a device that cannot be injected is not advertised, and the node reports the reason.

pub mod nvidia;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use quorate_fs::list_paths;

use super::volume::check_host_path;
use crate::{
    RuntimeError,
    cdi::{self, CdiError, CdiSpec, ContainerEdits, kind},
};

/// Maximum size of a CDI spec file in bytes.
const MAX_SPEC_BYTES: u64 = 1 << 20;
/// Maximum number of spec files read per directory.
const MAX_SPEC_FILES: usize = 64;

/// The mechanism that injects a device into a container.
#[derive(Debug, Clone, PartialEq)]
pub enum Injection {
    /// The hook of the NVIDIA container toolkit.
    Nvidia,
    /// The engine's native CDI support.
    Engine,
    /// Container edits applied by the agent.
    Edits(ContainerEdits),
}

/// What applies the edits of CDI devices.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Injector {
    /// An engine with native CDI support.
    Engine,
    /// The agent, through the API of an engine without it.
    EngineApi,
    /// The agent, in the container's bundle.
    Bundle,
}

impl Injector {
    /// Returns the injection of a device, or the end of a sentence that names what it needs.
    fn injection(self, edits: ContainerEdits) -> Result<Injection, String> {
        let missing = match self {
            Self::Engine => return Ok(Injection::Engine),
            Self::EngineApi => edits.unsupported_feature(),
            Self::Bundle => edits.unknown_feature(),
        };
        match missing {
            Some(feature) => Err(format!("`{feature}`, which requires Docker 28.3 or later")),
            None => Ok(Injection::Edits(edits)),
        }
    }
}

/// The devices of a machine.
#[derive(Debug, Default)]
pub struct Devices {
    /// Allocatable devices, by `kind=name`.
    pub offered: BTreeMap<String, Injection>,
    /// The reason why a device kind is not allocatable.
    pub withheld: BTreeMap<String, String>,
    /// Errors found in the spec files.
    pub errors: BTreeSet<String>,
    /// Whether the engine has native CDI support.
    pub by_engine: bool,
}

impl Devices {
    /// Replaces the devices with a new discovery result. Discovery is periodic, so only new
    /// problems are logged.
    pub fn update(&mut self, found: Self) {
        for why in found.problems().difference(&self.problems()) {
            tracing::warn!("{why}");
        }
        *self = found;
    }

    fn problems(&self) -> BTreeSet<String> {
        let withheld =
            self.withheld.iter().map(|(kind, why)| format!("{kind} devices are unavailable to containers: {why}"));
        withheld.chain(self.errors.iter().cloned()).collect()
    }
}

/// Discovers devices. `engine` lists the engine's CDI directories if it has native support.
pub fn discover(directories: &[PathBuf], engine: &[String]) -> Devices {
    if engine.is_empty() {
        return discover_for(Injector::EngineApi, directories);
    }
    discover_for(Injector::Engine, &engine.iter().map(PathBuf::from).collect::<Vec<_>>())
}

/// Discovers the devices of a runtime that writes the bundles itself.
pub fn discover_for_bundles(directories: &[PathBuf]) -> Devices {
    discover_for(Injector::Bundle, directories)
}

fn discover_for(injector: Injector, directories: &[PathBuf]) -> Devices {
    let mut offered = BTreeMap::new();
    let mut withheld = BTreeMap::new();
    let mut errors = BTreeSet::new();
    for (name, edits) in cdi::devices(directories.iter().map(|directory| specs(directory, &mut errors)).collect()) {
        match injector.injection(edits) {
            Ok(injection) => _ = offered.insert(name, injection),
            Err(needed) => _ = withheld.insert(kind(&name).to_owned(), format!("the devices need {needed}")),
        }
    }
    if !offered.keys().any(|device| kind(device) == nvidia::KIND) {
        match nvidia::discover() {
            Ok(gpus) => {
                offered.extend(gpus.into_iter().map(|id| (format!("{}={id}", nvidia::KIND), Injection::Nvidia)));
            }
            Err(nvidia::DiscoveryError::NoToolkit) if injector == Injector::Bundle => {
                withheld.insert(nvidia::KIND.to_owned(), "install nvidia-container-toolkit".to_owned());
            }
            Err(error) => _ = withheld.insert(nvidia::KIND.to_owned(), error.to_string()),
        }
    }
    withheld.retain(|of, _| !offered.keys().any(|device| kind(device) == of));
    Devices { offered, withheld, errors, by_engine: injector == Injector::Engine }
}

/// Creates the missing host paths of a plugin's mounts as directories. Plugins rely on that, because the
/// kubelet's runtimes do it, but the engine refuses such a mount.
pub fn create_mount_sources(sources: &BTreeSet<String>) -> Result<(), RuntimeError> {
    for source in sources {
        check_host_path(Path::new(source), "").map_err(|error| {
            RuntimeError::host(format!("failed to create {source}, which a device plugin mounts"), error)
        })?;
    }
    Ok(())
}

/// Finds the CDI devices that a plugin has named. The specs are read again, because the plugin may
/// have just written them.
pub fn resolve(
    names: BTreeSet<String>,
    directories: &[PathBuf],
    by_engine: bool,
) -> Result<BTreeMap<String, Injection>, RuntimeError> {
    if by_engine {
        return Ok(names.into_iter().map(|name| (name, Injection::Engine)).collect());
    }
    resolve_for(Injector::EngineApi, names, directories)
}

/// Like [`resolve`], for a runtime that writes the bundles itself.
pub fn resolve_for_bundles(
    names: BTreeSet<String>,
    directories: &[PathBuf],
) -> Result<BTreeMap<String, Injection>, RuntimeError> {
    resolve_for(Injector::Bundle, names, directories)
}

fn resolve_for(
    injector: Injector,
    names: BTreeSet<String>,
    directories: &[PathBuf],
) -> Result<BTreeMap<String, Injection>, RuntimeError> {
    let mut errors = BTreeSet::new();
    let mut declared = cdi::all_names(directories.iter().map(|directory| specs(directory, &mut errors)).collect());
    let mut resolved = BTreeMap::new();
    for name in names {
        let Some(edits) = declared.remove(&name) else {
            let skipped = errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
            let why = format!("no CDI spec on this node declares the plugin's device {name}{skipped}");
            return Err(RuntimeError::Rejected(why));
        };
        let unsupported = |needed| RuntimeError::Rejected(format!("CDI device {name} needs {needed}"));
        let injection = injector.injection(edits).map_err(unsupported)?;
        resolved.insert(name, injection);
    }
    Ok(resolved)
}

/// Reads the spec files in a directory. Invalid files are skipped and recorded in `errors`.
fn specs(directory: &Path, errors: &mut BTreeSet<String>) -> Vec<CdiSpec> {
    let mut paths = list_paths(directory).unwrap_or_else(|error| {
        errors.insert(format!("failed to list CDI specs in {}: {error}", directory.display()));
        Vec::new()
    });
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "json" || extension == "yaml"));
    if paths.len() > MAX_SPEC_FILES {
        let directory = directory.display();
        errors.insert(format!("only the first {MAX_SPEC_FILES} CDI specs in {directory} are read"));
    }
    let mut specs = Vec::new();
    for path in paths.iter().take(MAX_SPEC_FILES) {
        match read(path) {
            Ok(spec) => specs.push(spec),
            Err(error) => _ = errors.insert(format!("skipping invalid CDI spec: {error}")),
        }
    }
    specs
}

fn read(path: &Path) -> Result<CdiSpec, CdiError> {
    let name = path.display().to_string();
    let unreadable = |source| CdiError::Read { file: name.clone(), source };
    let file = File::open(path).map_err(unreadable)?;
    let mut text = String::new();
    file.take(MAX_SPEC_BYTES + 1).read_to_string(&mut text).map_err(unreadable)?;
    if text.len() as u64 > MAX_SPEC_BYTES {
        return Err(CdiError::TooLarge { file: name, limit: MAX_SPEC_BYTES });
    }
    cdi::parse_spec(&text, &name)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn missing_mount_source_of_a_plugin_becomes_a_directory() {
        let directory = tempfile::tempdir().unwrap();
        let (missing, file) = (directory.path().join("a/b"), directory.path().join("library"));
        fs::write(&file, "kept").unwrap();
        create_mount_sources(&BTreeSet::from([missing.display().to_string(), file.display().to_string()])).unwrap();
        assert!(missing.is_dir());
        assert_eq!(fs::read_to_string(&file).unwrap(), "kept");

        let error = create_mount_sources(&BTreeSet::from([file.join("below").display().to_string()])).unwrap_err();
        assert!(error.to_string().contains("which a device plugin mounts"), "{error}");
    }
}
