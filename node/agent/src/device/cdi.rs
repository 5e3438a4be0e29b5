//! Devices as their vendors describe them: the Container Device Interface (pure).
//!
//! A file announces devices of one kind, such as `nvidia.com/gpu`, and says how a container is edited that gets one. Source: `SPEC.md` of
//! cncf-tags/container-device-interface.
//!
//! Invariant: no two of the devices that are offered are the same one: it may have several names, and a name may stand for all.

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::manifest;
use serde::Deserialize;
use serde_json::Value;

/// The most devices that a file may announce.
const MOST_DEVICES: usize = 256;
/// The longest part of a kind, and the longest name of a device, in bytes.
const MAX_WORD: usize = 253;
/// What of a device node is as the node has it.
const OF_NODE: [&str; 3] = ["type", "major", "minor"];
/// Options of mounts that every engine honours, or that only say more sharply what it does anyway.
const PLAIN: [&str; 8] = ["ro", "rw", "bind", "rbind", "private", "rprivate", "nosuid", "nodev"];

/// What a file announces.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Spec {
    cdi_version: String,
    kind: String,
    devices: Vec<Device>,
    /// For every device of it.
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    name: String,
    #[serde(default)]
    container_edits: Edits,
}

/// What a container gets.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Edits {
    /// `NAME=value`.
    pub(crate) env: Vec<String>,
    pub(crate) device_nodes: Vec<DeviceNode>,
    pub(crate) mounts: Vec<Mount>,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

/// A device file.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeviceNode {
    /// In the container.
    pub(crate) path: String,
    /// On the node, if it is another one there.
    host_path: Option<String>,
    /// Of `r`, `w`, `m`.
    pub(crate) permissions: Option<String>,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

impl DeviceNode {
    /// Its path on the node.
    pub(crate) fn source(&self) -> &str {
        self.host_path.as_deref().filter(|path| !path.is_empty()).unwrap_or(&self.path)
    }
}

/// A file or directory of the node.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Mount {
    pub(crate) host_path: String,
    pub(crate) container_path: String,
    #[serde(default)]
    options: Vec<String>,
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

impl Mount {
    pub(crate) fn read_only(&self) -> bool {
        self.options.iter().any(|option| option == "ro")
    }
}

impl Edits {
    /// What of it only an engine can do that reads these files itself, in their words.
    pub(crate) fn beyond_us(&self) -> Option<&str> {
        let is_given = |value: &Value| !value.is_null() && value.as_array().is_none_or(|list| !list.is_empty());
        let of_nodes = self.device_nodes.iter().flat_map(|node| &node.others);
        let of_nodes = of_nodes.filter(|(name, _)| !OF_NODE.contains(&name.as_str()));
        let of_mounts = self.mounts.iter().flat_map(|mount| &mount.others);
        let of_mounts =
            of_mounts.filter(|(name, value)| *name != "type" || !matches!(value.as_str(), Some("" | "bind")));
        let mut others = self.others.iter().chain(of_nodes).chain(of_mounts);
        let options = || self.mounts.iter().flat_map(|mount| &mount.options);
        let other = others.find(|(_, value)| is_given(value)).map(|(name, _)| name);
        other.or_else(|| options().find(|option| !PLAIN.contains(&option.as_str()))).map(String::as_str)
    }

    /// Adds what there is not yet.
    pub(crate) fn add(&mut self, more: &Self) {
        fn add<T: Clone + PartialEq>(all: &mut Vec<T>, more: &[T]) {
            for one in more {
                if !all.contains(one) {
                    all.push(one.clone());
                }
            }
        }
        add(&mut self.env, &more.env);
        add(&mut self.device_nodes, &more.device_nodes);
        add(&mut self.mounts, &more.mounts);
        self.others.extend(more.others.clone());
    }

    fn nodes(&self) -> BTreeSet<(&str, &str)> {
        self.device_nodes.iter().map(|node| (node.source(), node.path.as_str())).collect()
    }

    fn check(&self) -> Result<(), String> {
        let paths = self.device_nodes.iter().flat_map(|node| [node.source(), &node.path]);
        let mut paths = paths.chain(self.mounts.iter().flat_map(|mount| [&*mount.host_path, &mount.container_path]));
        if let Some(path) = paths.find(|path| !path.starts_with('/')) {
            return Err(format!("the path `{path}` does not begin with `/`"));
        }
        match self.env.iter().find(|variable| variable.find('=').is_none_or(|at| at == 0)) {
            Some(variable) => Err(format!("`{variable}` is no variable: it must be like `NAME=value`")),
            None => Ok(()),
        }
    }
}

/// Reads a file, which is JSON or YAML. `file` is what errors call it.
///
/// # Errors
/// In a sentence, with what is wrong.
pub(crate) fn read(text: &str, file: &str) -> Result<Spec, String> {
    let value = manifest::value(text, file).map_err(|error| error.to_string())?;
    let wrong = |why: String| format!("{file}: {why}");
    let spec: Spec = serde_json::from_value(value).map_err(|error| wrong(error.to_string()))?;
    if !["0.", "1."].iter().any(|known| spec.cdi_version.trim_start_matches('v').starts_with(known)) {
        return Err(wrong(format!("cdiVersion `{}` is not known", spec.cdi_version)));
    }
    if !spec.kind.split_once('/').is_some_and(|(vendor, class)| is_word(vendor, ".-") && is_word(class, "._-")) {
        return Err(wrong(format!("the kind `{}` is not like `vendor.com/device`", spec.kind)));
    }
    if spec.devices.is_empty() || spec.devices.len() > MOST_DEVICES {
        return Err(wrong(format!("it has {} devices; it must have 1 to {MOST_DEVICES}", spec.devices.len())));
    }
    if let Some(device) = spec.devices.iter().find(|device| !is_word(&device.name, "._-:")) {
        return Err(wrong(format!("`{}` is no name of a device", device.name)));
    }
    for edits in spec.devices.iter().map(|device| &device.container_edits).chain([&spec.container_edits]) {
        edits.check().map_err(wrong)?;
    }
    Ok(spec)
}

/// Letters and digits, with some other characters between them.
fn is_word(text: &str, between: &str) -> bool {
    let plain = |character: char| character.is_ascii_alphanumeric();
    text.len() <= MAX_WORD
        && text.starts_with(plain)
        && text.ends_with(plain)
        && text.chars().all(|character| plain(character) || between.contains(character))
}

/// The devices that files announce, each as `kind=name` with all that its containers get. What is in a later directory counts; what two
/// files of one directory announce does not, since nobody can tell which is meant.
pub(crate) fn devices(directories: Vec<Vec<Spec>>) -> BTreeMap<String, Edits> {
    let mut known: BTreeMap<String, (Edits, Edits)> = BTreeMap::new();
    for specs in directories {
        let (mut here, mut twice) = (BTreeMap::new(), BTreeSet::new());
        for spec in specs {
            for device in spec.devices {
                let name = format!("{}={}", spec.kind, device.name);
                if here.insert(name.clone(), (device.container_edits, spec.container_edits.clone())).is_some() {
                    twice.insert(name);
                }
            }
        }
        known.extend(here);
        known.retain(|name, _| !twice.contains(name));
    }
    let is_single = |name: &str, own: &Edits| {
        let others = known.iter().filter(|(other, _)| *other != name && kind(other) == kind(name));
        let (nodes, mut others) = (own.nodes(), others.map(|(other, (edits, _))| (other, edits, edits.nodes())));
        // Of several names of one device the last is taken: `GPU-1f2e…` stays when the others are counted anew, `0` does not.
        !others.any(|(other, edits, of)| {
            let same = if nodes.is_empty() { edits == own } else { of == nodes };
            let stands_for_all = !of.is_empty() && of != nodes && of.is_subset(&nodes);
            stands_for_all || same && other.as_str() > name
        })
    };
    let single = known.iter().filter(|(name, (own, _))| is_single(name, own));
    let whole = |(name, (own, common)): (&String, &(Edits, Edits))| {
        let mut edits = common.clone();
        edits.add(own);
        (name.clone(), edits)
    };
    single.map(whole).collect()
}

/// The kind of a device, which is what it is called among the resources of a node.
#[must_use]
pub fn kind(device: &str) -> &str {
    device.split('=').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(devices: &BTreeMap<String, Edits>) -> Vec<&str> {
        devices.keys().map(String::as_str).collect()
    }

    const GPUS: &str = "
cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
- name: '0'
  containerEdits: {deviceNodes: [{path: /dev/nvidia0}]}
- name: '1'
  containerEdits: {deviceNodes: [{path: /dev/nvidia1}]}
- name: GPU-b
  containerEdits: {deviceNodes: [{path: /dev/nvidia1}]}
- name: all
  containerEdits: {deviceNodes: [{path: /dev/nvidia0}, {path: /dev/nvidia1}]}
containerEdits:
  env: [NVIDIA_VISIBLE_DEVICES=void]
  deviceNodes: [{path: /dev/nvidiactl}]
  hooks: [{hookName: createContainer, path: /usr/bin/nvidia-ctk}]
";

    #[test]
    fn a_device_counts_once_whatever_names_it_has() {
        let devices = devices(vec![vec![read(GPUS, "nvidia.yaml").unwrap()]]);
        assert_eq!(names(&devices), ["nvidia.com/gpu=0", "nvidia.com/gpu=GPU-b"]);
        let gpu = &devices["nvidia.com/gpu=GPU-b"];
        let nodes: Vec<_> = gpu.device_nodes.iter().map(DeviceNode::source).collect();
        assert_eq!((nodes, gpu.env.len()), (vec!["/dev/nvidiactl", "/dev/nvidia1"], 1));
        assert_eq!(gpu.beyond_us(), Some("hooks"));
    }

    #[test]
    fn what_a_later_directory_says_counts_and_what_two_files_of_one_say_does_not() {
        let spec = |names: &[&str], path: &str| {
            let edits = serde_json::json!({"env": [format!("AT={path}")]});
            let devices: Vec<_> = names
                .iter()
                .map(|name| serde_json::json!({"name": name, "containerEdits": {"deviceNodes": [{"path": format!("{path}/{name}")}]}}))
                .collect();
            let text = serde_json::json!({"cdiVersion": "1.0.0", "kind": "a.b/c", "devices": devices, "containerEdits": edits});
            read(&text.to_string(), "a.json").unwrap()
        };
        let found = devices(vec![
            vec![spec(&["one", "two"], "/etc"), spec(&["two", "three"], "/other")],
            vec![spec(&["one"], "/run")],
        ]);
        assert_eq!(names(&found), ["a.b/c=one", "a.b/c=three"]);
        assert_eq!(found["a.b/c=one"].env, ["AT=/run"]);
        assert_eq!(found["a.b/c=one"].beyond_us(), None);
    }

    #[test]
    fn a_file_that_is_wrong_is_refused_with_what_is_wrong() {
        let with = |version: &str, kind: &str, devices: &str| {
            read(&format!("{{\"cdiVersion\": \"{version}\", \"kind\": \"{kind}\", \"devices\": {devices}}}"), "a.json")
                .unwrap_err()
        };
        let one = "[{\"name\": \"x\"}]";
        assert_eq!(with("9.0.0", "a.b/c", one), "a.json: cdiVersion `9.0.0` is not known");
        assert_eq!(with("0.6.0", "gpu", one), "a.json: the kind `gpu` is not like `vendor.com/device`");
        assert_eq!(with("0.6.0", "a.b/c", "[]"), "a.json: it has 0 devices; it must have 1 to 256");
        assert_eq!(with("0.6.0", "a.b/c", "[{\"name\": \"x=\"}]"), "a.json: `x=` is no name of a device");
        let edits =
            |edits: &str| with("0.6.0", "a.b/c", &format!("[{{\"name\": \"x\", \"containerEdits\": {edits}}}]"));
        assert_eq!(
            edits("{\"deviceNodes\": [{\"path\": \"dev/x\"}]}"),
            "a.json: the path `dev/x` does not begin with `/`"
        );
        assert_eq!(edits("{\"env\": [\"=x\"]}"), "a.json: `=x` is no variable: it must be like `NAME=value`");
        assert_eq!(read("kind: a.b/c", "a.yaml").unwrap_err(), "a.yaml: missing field `cdiVersion`");
    }

    #[test]
    fn what_only_an_engine_can_do_is_named() {
        let beyond = |edits: Value| serde_json::from_value::<Edits>(edits).unwrap().beyond_us().map(str::to_owned);
        let mount = |options: &[&str]| serde_json::json!({"mounts": [{"hostPath": "/a", "containerPath": "/b", "type": "bind", "options": options}]});
        assert_eq!(beyond(mount(&["ro", "nosuid", "nodev", "rbind", "rprivate"])), None);
        assert_eq!(beyond(mount(&["rslave"])).as_deref(), Some("rslave"));
        let node = |field: &str| serde_json::json!({"hooks": [], "deviceNodes": [{"path": "/dev/a", (field): 5}]});
        assert_eq!((beyond(node("major")), beyond(node("gid")).as_deref()), (None, Some("gid")));
    }
}
