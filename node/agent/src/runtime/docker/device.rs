//! Device discovery and injection into containers.
//!
//! Vendors describe devices in CDI spec files. An engine with native CDI support receives only the
//! device names. For other engines, the agent applies the container edits itself where possible.
//! NVIDIA GPUs are also discovered without a spec file.
//!
//! Invariant: a device that cannot be injected is not advertised, and the node reports the reason.

pub(crate) mod nvidia;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use bollard::models::{ContainerCreateBody, DeviceMapping, DeviceRequest, HostConfig, Mount, MountType};

use super::{
    Docker, blocking, lock,
    volume::{check_host_path, if_exists},
};
use crate::runtime::{
    ContainerSpec, RuntimeError,
    cdi::{self, CdiError, CdiSpec, ContainerEdits, kind},
};

/// Maximum size of a CDI spec file in bytes.
const MAX_SPEC_BYTES: u64 = 1 << 20;
/// Maximum number of spec files read per directory.
const MAX_SPEC_FILES: usize = 64;

/// The mechanism that injects a device into a container.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Injection {
    /// The engine's NVIDIA device driver.
    Nvidia,
    /// The engine's native CDI support.
    Engine,
    /// Container edits applied by the agent.
    Edits(ContainerEdits),
}

/// The devices of a machine.
#[derive(Debug, Default)]
pub(super) struct Devices {
    /// Allocatable devices, by `kind=name`.
    pub(super) offered: BTreeMap<String, Injection>,
    /// The reason why a device kind is not allocatable.
    pub(super) withheld: BTreeMap<String, String>,
    /// Errors found in the spec files.
    errors: BTreeSet<String>,
    /// Whether the engine has native CDI support.
    by_engine: bool,
}

impl Devices {
    /// Replaces the devices with a new discovery result. Discovery is periodic, so only new
    /// problems are logged.
    pub(super) fn update(&mut self, found: Self) {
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
pub(super) fn discover(directories: &[PathBuf], engine: &[String]) -> Devices {
    let by_engine = !engine.is_empty();
    let directories = if by_engine { engine.iter().map(PathBuf::from).collect() } else { directories.to_vec() };
    let mut offered = BTreeMap::new();
    let mut withheld = BTreeMap::new();
    let mut errors = BTreeSet::new();
    for (name, edits) in cdi::devices(directories.iter().map(|directory| specs(directory, &mut errors)).collect()) {
        match edits.unsupported_feature() {
            _ if by_engine => _ = offered.insert(name, Injection::Engine),
            None => _ = offered.insert(name, Injection::Edits(edits)),
            Some(feature) => {
                let why = format!("the devices need `{feature}`, which requires Docker 28.3 or later");
                withheld.insert(kind(&name).to_owned(), why);
            }
        }
    }
    if !offered.keys().any(|device| kind(device) == nvidia::KIND) {
        match nvidia::discover() {
            Ok(gpus) => {
                offered.extend(gpus.into_iter().map(|id| (format!("{}={id}", nvidia::KIND), Injection::Nvidia)));
            }
            Err(error) => _ = withheld.insert(nvidia::KIND.to_owned(), error.to_string()),
        }
    }
    withheld.retain(|of, _| !offered.keys().any(|device| kind(device) == of));
    Devices { offered, withheld, errors, by_engine }
}

impl Docker {
    /// Adds a container's devices to its create request.
    pub(super) async fn inject_devices(
        &self,
        body: &mut ContainerCreateBody,
        container: &ContainerSpec,
    ) -> Result<(), RuntimeError> {
        let of_plugins = &container.plugin_devices;
        let mut names = container.devices.clone();
        names.retain(|name| !of_plugins.resources.contains(kind(name)));
        let mut known = lock(&self.devices).offered.clone();
        if !of_plugins.cdi_devices.is_empty() {
            let by_engine = lock(&self.devices).by_engine;
            let (wanted, directories) = (of_plugins.cdi_devices.clone(), self.config.devices.clone());
            known.extend(blocking(move || resolve(wanted, &directories, by_engine)).await?);
            names.extend(of_plugins.cdi_devices.iter().cloned());
        }
        if !of_plugins.mount_sources.is_empty() {
            let sources = of_plugins.mount_sources.clone();
            blocking(move || create_mount_sources(&sources)).await?;
        }
        if !of_plugins.annotations.is_empty() {
            let annotations = of_plugins.annotations.clone().into_iter().collect();
            body.host_config.get_or_insert_default().annotations = Some(annotations);
        }
        inject(body, &names, &known)
    }
}

/// Creates the missing host paths of a plugin's mounts as directories. Plugins rely on that, because the
/// kubelet's runtimes do it, but the engine refuses such a mount.
fn create_mount_sources(sources: &BTreeSet<String>) -> Result<(), RuntimeError> {
    for source in sources {
        check_host_path(Path::new(source), "").map_err(|error| RuntimeError::Host {
            what: format!("failed to create {source}, which a device plugin mounts"),
            because: error.to_string(),
        })?;
    }
    Ok(())
}

/// Finds the CDI devices that a plugin has named. The specs are read again, because the plugin may
/// have just written them.
fn resolve(
    names: BTreeSet<String>,
    directories: &[PathBuf],
    by_engine: bool,
) -> Result<BTreeMap<String, Injection>, RuntimeError> {
    if by_engine {
        return Ok(names.into_iter().map(|name| (name, Injection::Engine)).collect());
    }
    let mut errors = BTreeSet::new();
    let mut declared = cdi::all_names(directories.iter().map(|directory| specs(directory, &mut errors)).collect());
    let mut resolved = BTreeMap::new();
    for name in names {
        let Some(edits) = declared.remove(&name) else {
            let skipped = errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
            let why = format!("no CDI spec on this node declares the plugin's device {name}{skipped}");
            return Err(RuntimeError::Rejected(why));
        };
        if let Some(feature) = edits.unsupported_feature() {
            let why = format!("CDI device {name} needs `{feature}`, which requires Docker 28.3 or later");
            return Err(RuntimeError::Rejected(why));
        }
        resolved.insert(name, Injection::Edits(edits));
    }
    Ok(resolved)
}

/// Reads the spec files in a directory. Invalid files are skipped and recorded in `errors`.
fn specs(directory: &Path, errors: &mut BTreeSet<String>) -> Vec<CdiSpec> {
    let listed = || -> io::Result<Vec<PathBuf>> {
        let entries = if_exists(fs::read_dir(directory))?.into_iter().flatten();
        let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "json" || extension == "yaml"));
        paths.sort();
        Ok(paths)
    };
    let paths = listed().unwrap_or_else(|error| {
        errors.insert(format!("failed to list CDI specs in {}: {error}", directory.display()));
        Vec::new()
    });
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

/// Adds the named devices to a container's create request.
fn inject(
    body: &mut ContainerCreateBody,
    names: &[String],
    known: &BTreeMap<String, Injection>,
) -> Result<(), RuntimeError> {
    let mut nvidia = Vec::new();
    let mut engine = Vec::new();
    let mut edits = ContainerEdits::default();
    for name in names {
        match known.get(name) {
            Some(Injection::Nvidia) => nvidia.extend(name.split_once('=').map(|(_, id)| id.to_owned())),
            Some(Injection::Engine) => engine.push(name.clone()),
            Some(Injection::Edits(more)) => edits.merge(more),
            None => return Err(RuntimeError::Rejected(format!("device {name} is no longer present on this node"))),
        }
    }
    let host = body.host_config.get_or_insert_with(HostConfig::default);
    let request = |driver: &str, ids: Vec<String>| DeviceRequest {
        driver: Some(driver.to_owned()),
        device_ids: Some(ids),
        ..DeviceRequest::default()
    };
    let mut requests = Vec::new();
    if !nvidia.is_empty() {
        // As `docker run --gpus device=…` does.
        let capabilities = Some(vec![vec!["gpu".to_owned()]]);
        requests.push(DeviceRequest { capabilities, ..request("nvidia", nvidia) });
    }
    if !engine.is_empty() {
        requests.push(request("cdi", engine));
    }
    host.device_requests = Some(requests).filter(|requests| !requests.is_empty());
    for node in &edits.device_nodes {
        let devices = host.devices.get_or_insert_default();
        // A plugin may name a device both directly and through CDI.
        if !devices.iter().any(|other| other.path_in_container.as_ref() == Some(&node.path)) {
            devices.push(DeviceMapping {
                path_on_host: Some(node.source().to_owned()),
                path_in_container: Some(node.path.clone()),
                cgroup_permissions: Some(node.permissions.clone().unwrap_or_else(|| "rwm".to_owned())),
            });
        }
    }
    for mount in &edits.mounts {
        let mounts = host.mounts.get_or_insert_default();
        // The pod's own mounts take precedence.
        if !mounts.iter().any(|other| other.target.as_ref() == Some(&mount.container_path)) {
            mounts.push(Mount {
                typ: Some(MountType::BIND),
                source: Some(mount.host_path.clone()),
                target: Some(mount.container_path.clone()),
                read_only: Some(mount.read_only()),
                ..Mount::default()
            });
        }
    }
    for variable in edits.env {
        let env = body.env.get_or_insert_default();
        let name = variable.split('=').next().unwrap_or_default().to_owned();
        env.retain(|other| other.split('=').next() != Some(&name));
        env.push(variable);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn injected_body(names: &[&str], known: &BTreeMap<String, Injection>) -> Value {
        let mut body =
            ContainerCreateBody { env: Some(vec!["A=1".to_owned(), "AT=here".to_owned()]), ..Default::default() };
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        inject(&mut body, &names, known).unwrap();
        serde_json::to_value(body).unwrap()
    }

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

    #[test]
    fn only_allocated_devices_are_requested() {
        let known = [
            ("nvidia.com/gpu=GPU-1", Injection::Nvidia),
            ("nvidia.com/gpu=GPU-3", Injection::Nvidia),
            ("a.b/c=x", Injection::Engine),
        ];
        let known = known.map(|(name, injection)| (name.to_owned(), injection)).into();
        assert_eq!(
            injected_body(&["nvidia.com/gpu=GPU-1", "nvidia.com/gpu=GPU-3", "a.b/c=x"], &known)["HostConfig"]["DeviceRequests"],
            json!([
                {"Driver": "nvidia", "DeviceIDs": ["GPU-1", "GPU-3"], "Capabilities": [["gpu"]]},
                {"Driver": "cdi", "DeviceIDs": ["a.b/c=x"]},
            ])
        );
        assert!(injected_body(&[], &known)["HostConfig"]["DeviceRequests"].is_null());
        let error = inject(&mut ContainerCreateBody::default(), &["a.b/c=y".to_owned()], &known).unwrap_err();
        assert_eq!(error.to_string(), "device a.b/c=y is no longer present on this node");
    }

    #[test]
    fn agent_applies_edits_when_engine_lacks_cdi() {
        let dir = tempfile::tempdir().unwrap();
        let write = |file: &str, kind: &str, more: Value| {
            let mut edits = json!({"env": ["AT=/dev"], "mounts": [{"hostPath": "/usr/lib", "containerPath": "/lib", "options": ["ro"]}]});
            edits.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            let device = |name: &str| json!({"name": name, "containerEdits": {"deviceNodes": [{"path": format!("/dev/{name}"), "hostPath": "/dev/null"}]}});
            let spec = json!({"cdiVersion": "0.6.0", "kind": kind, "devices": [device("x"), device("y")], "containerEdits": edits});
            fs::write(dir.path().join(file), spec.to_string()).unwrap();
        };
        write("plain.json", "a.b/c", json!({}));
        write("hooks.yaml", "a.b/d", json!({"hooks": [{"hookName": "createContainer", "path": "/x"}]}));
        fs::write(dir.path().join("wrong.json"), "{").unwrap();
        let directories = [dir.path().to_owned(), dir.path().join("none")];

        let Devices { offered: known, withheld, errors, .. } = discover(&directories, &[]);
        assert_eq!(errors.len(), 1, "{errors:?}");
        assert_eq!(known.keys().collect::<Vec<_>>(), ["a.b/c=x", "a.b/c=y"]);
        assert_eq!(withheld["a.b/d"], "the devices need `hooks`, which requires Docker 28.3 or later");
        let created = injected_body(&["a.b/c=x", "a.b/c=y"], &known);
        assert_eq!(created["Env"], json!(["A=1", "AT=/dev"]));
        assert_eq!(
            created["HostConfig"]["Devices"],
            json!(["x", "y"].map(|name| json!({"PathOnHost": "/dev/null", "PathInContainer": format!("/dev/{name}"), "CgroupPermissions": "rwm"})))
        );
        assert_eq!(
            created["HostConfig"]["Mounts"],
            json!([{"Type": "bind", "Source": "/usr/lib", "Target": "/lib", "ReadOnly": true}])
        );

        let of_plugin = |name: &str, by_engine| resolve([name.to_owned()].into(), &directories, by_engine);
        assert_eq!(of_plugin("a.b/c=x", false).unwrap()["a.b/c=x"], known["a.b/c=x"]);
        assert_eq!(of_plugin("a.b/d=x", true).unwrap()["a.b/d=x"], Injection::Engine);
        let hooks = "CDI device a.b/d=x needs `hooks`, which requires Docker 28.3 or later";
        assert_eq!(of_plugin("a.b/d=x", false).unwrap_err().to_string(), hooks);
        assert!(of_plugin("a.b/c=z", false).unwrap_err().to_string().starts_with("no CDI spec on this node declares"));

        let by_engine = discover(&[], &[dir.path().display().to_string()]);
        assert_eq!((by_engine.offered.len(), by_engine.withheld.get("a.b/d")), (4, None));
        assert!(by_engine.offered.values().all(|injection| *injection == Injection::Engine));
    }
}
