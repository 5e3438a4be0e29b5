//! The devices of this machine, and how a container gets one.
//!
//! Vendors describe theirs in files (see `cdi`). An engine that reads these itself is told the names; for any other, what the files say is
//! put into what containers are made from, where that can be. NVIDIA's GPUs are known without a file, too.
//!
//! Invariant: a device that no container could be given is not offered, and its node says why.

pub(crate) mod nvidia;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use bollard::models::{ContainerCreateBody, DeviceMapping, DeviceRequest, HostConfig, Mount, MountType};

use super::volume::present;
use crate::{
    device::cdi::{self, Edits, Spec, kind},
    runtime::RuntimeError,
};

/// The most bytes of a file that describes devices.
const MAX_FILE: u64 = 1 << 20;
/// The most files of a directory that are read.
const MOST_FILES: usize = 64;

/// How a container gets a device.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Way {
    /// By the engine's driver for NVIDIA's GPUs.
    Nvidia,
    /// By the engine, which reads the vendor's file.
    Engine,
    /// By what it is made from.
    Edits(Edits),
}

/// The devices of a machine.
#[derive(Debug, Default)]
pub(super) struct Devices {
    /// Those that containers can be given, by `kind=name`.
    pub(super) offered: BTreeMap<String, Way>,
    /// Why no container is given any of a kind.
    pub(super) withheld: BTreeMap<String, String>,
    /// What is wrong with what describes them.
    wrong: BTreeSet<String>,
}

impl Devices {
    /// Takes what was found now. Somebody looks again and again: what is wrong is said once.
    pub(super) fn renew(&mut self, found: Self) {
        for why in found.faults().difference(&self.faults()) {
            tracing::warn!("{why}");
        }
        *self = found;
    }

    fn faults(&self) -> BTreeSet<String> {
        let withheld = self.withheld.iter().map(|(kind, why)| format!("containers get no {kind}: {why}"));
        withheld.chain(self.wrong.iter().cloned()).collect()
    }
}

/// Looks for devices. `engine`: where the engine looks for files itself, if it does.
pub(super) fn all(directories: &[PathBuf], engine: &[String]) -> Devices {
    let by_engine = !engine.is_empty();
    let directories = if by_engine { engine.iter().map(PathBuf::from).collect() } else { directories.to_vec() };
    let (mut offered, mut withheld, mut wrong) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
    for (name, edits) in cdi::devices(directories.iter().map(|directory| specs(directory, &mut wrong)).collect()) {
        match edits.beyond_us() {
            _ if by_engine => _ = offered.insert(name, Way::Engine),
            None => _ = offered.insert(name, Way::Edits(edits)),
            Some(lacks) => {
                let why = format!("their containers need `{lacks}`, which Docker can do from 28.3 on");
                withheld.insert(kind(&name).to_owned(), why);
            }
        }
    }
    if !offered.keys().any(|device| kind(device) == nvidia::KIND) {
        match nvidia::all() {
            Ok(gpus) => offered.extend(gpus.into_iter().map(|id| (format!("{}={id}", nvidia::KIND), Way::Nvidia))),
            Err(why) => _ = withheld.insert(nvidia::KIND.to_owned(), why),
        }
    }
    withheld.retain(|of, _| !offered.keys().any(|device| kind(device) == of));
    Devices { offered, withheld, wrong }
}

/// What the files of a directory announce; those that are wrong are left out, and it is told why.
fn specs(directory: &Path, wrong: &mut BTreeSet<String>) -> Vec<Spec> {
    let listed = || -> io::Result<Vec<PathBuf>> {
        let entries = present(fs::read_dir(directory))?.into_iter().flatten();
        let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "json" || extension == "yaml"));
        paths.sort();
        Ok(paths)
    };
    let paths = listed().unwrap_or_else(|error| {
        wrong.insert(format!("descriptions of devices were not read: {}: {error}", directory.display()));
        Vec::new()
    });
    if paths.len() > MOST_FILES {
        let directory = directory.display();
        wrong.insert(format!("only the first {MOST_FILES} descriptions of devices in {directory} are read"));
    }
    let read = |path: PathBuf| {
        let left_out = |why| _ = wrong.insert(format!("a description of devices is left out: {why}"));
        read(&path).map_err(left_out).ok()
    };
    paths.into_iter().take(MOST_FILES).filter_map(read).collect()
}

fn read(path: &Path) -> Result<Spec, String> {
    let (mut text, name) = (String::new(), path.display().to_string());
    let file = File::open(path).map_err(|error| format!("{name}: {error}"))?;
    file.take(MAX_FILE + 1).read_to_string(&mut text).map_err(|error| format!("{name}: {error}"))?;
    if text.len() as u64 > MAX_FILE {
        return Err(format!("{name}: it has more than {MAX_FILE} bytes"));
    }
    cdi::read(&text, &name)
}

/// Has a container get its devices.
pub(super) fn give(
    body: &mut ContainerCreateBody,
    names: &[String],
    known: &BTreeMap<String, Way>,
) -> Result<(), RuntimeError> {
    let (mut nvidia, mut engine, mut edits) = (Vec::new(), Vec::new(), Edits::default());
    for name in names {
        match known.get(name) {
            Some(Way::Nvidia) => nvidia.extend(name.split_once('=').map(|(_, id)| id.to_owned())),
            Some(Way::Engine) => engine.push(name.clone()),
            Some(Way::Edits(more)) => edits.add(more),
            None => return Err(RuntimeError::Refused(format!("this node has no device {name} any more"))),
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
    let nodes = edits.device_nodes.iter().map(|node| DeviceMapping {
        path_on_host: Some(node.source().to_owned()),
        path_in_container: Some(node.path.clone()),
        cgroup_permissions: Some(node.permissions.clone().unwrap_or_else(|| "rwm".to_owned())),
    });
    host.devices = Some(nodes.collect()).filter(|nodes: &Vec<_>| !nodes.is_empty());
    for mount in &edits.mounts {
        let mounts = host.mounts.get_or_insert_default();
        // What the pod mounts there, it has there.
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

    fn made(names: &[&str], known: &BTreeMap<String, Way>) -> Value {
        let mut body =
            ContainerCreateBody { env: Some(vec!["A=1".to_owned(), "AT=here".to_owned()]), ..Default::default() };
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        give(&mut body, &names, known).unwrap();
        serde_json::to_value(body).unwrap()
    }

    #[test]
    fn a_container_asks_for_the_devices_that_it_was_given_and_no_others() {
        let known =
            [("nvidia.com/gpu=GPU-1", Way::Nvidia), ("nvidia.com/gpu=GPU-3", Way::Nvidia), ("a.b/c=x", Way::Engine)];
        let known = known.map(|(name, way)| (name.to_owned(), way)).into();
        assert_eq!(
            made(&["nvidia.com/gpu=GPU-1", "nvidia.com/gpu=GPU-3", "a.b/c=x"], &known)["HostConfig"]["DeviceRequests"],
            json!([
                {"Driver": "nvidia", "DeviceIDs": ["GPU-1", "GPU-3"], "Capabilities": [["gpu"]]},
                {"Driver": "cdi", "DeviceIDs": ["a.b/c=x"]},
            ])
        );
        assert!(made(&[], &known)["HostConfig"]["DeviceRequests"].is_null());
        let error = give(&mut ContainerCreateBody::default(), &["a.b/c=y".to_owned()], &known).unwrap_err();
        assert_eq!(error.to_string(), "this node has no device a.b/c=y any more");
    }

    #[test]
    fn an_engine_that_reads_no_files_is_told_what_they_say_if_it_can_do_that() {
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

        let Devices { offered: known, withheld, wrong } = all(&directories, &[]);
        assert_eq!(wrong.len(), 1, "{wrong:?}");
        assert_eq!(known.keys().collect::<Vec<_>>(), ["a.b/c=x", "a.b/c=y"]);
        assert_eq!(withheld["a.b/d"], "their containers need `hooks`, which Docker can do from 28.3 on");
        let made = made(&["a.b/c=x", "a.b/c=y"], &known);
        assert_eq!(made["Env"], json!(["A=1", "AT=/dev"]));
        assert_eq!(
            made["HostConfig"]["Devices"],
            json!(["x", "y"].map(|name| json!({"PathOnHost": "/dev/null", "PathInContainer": format!("/dev/{name}"), "CgroupPermissions": "rwm"})))
        );
        assert_eq!(
            made["HostConfig"]["Mounts"],
            json!([{"Type": "bind", "Source": "/usr/lib", "Target": "/lib", "ReadOnly": true}])
        );

        let by_engine = all(&[], &[dir.path().display().to_string()]);
        assert_eq!((by_engine.offered.len(), by_engine.withheld.get("a.b/d")), (4, None));
        assert!(by_engine.offered.values().all(|way| *way == Way::Engine));
    }
}
