//! The two Compose files of the differential test, and their random edits.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Map, Value, json};

pub(super) const FILE_NAMES: [&str; 2] = ["compose.yaml", "second.yaml"];

/// The profile, and the name of its only service.
pub(super) const PROFILE: &str = "tools";

const VOLUMES: [&str; 3] = ["one", "two", "three"];

/// A mount at a directory of its own below `/mnt`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mount {
    Named(&'static str),
    Bind(&'static str),
    Anonymous,
}

impl Mount {
    const ALL: [Self; 6] = [
        Self::Named(VOLUMES[0]),
        Self::Named(VOLUMES[1]),
        Self::Named(VOLUMES[2]),
        Self::Bind("data"),
        Self::Bind("logs"),
        Self::Anonymous,
    ];

    fn to_entry(self) -> String {
        match self {
            Self::Named(name) => format!("{name}:/mnt/{name}"),
            Self::Bind(name) => format!("./{name}:/mnt/{name}"),
            Self::Anonymous => "/mnt/anonymous".to_owned(),
        }
    }
}

#[derive(Debug, Clone, Default)]
struct Service {
    mounts: BTreeSet<Mount>,
    /// The value of an environment variable.
    version: u32,
}

#[derive(Debug, Clone)]
pub(super) struct File {
    /// The services that only this file may define. The first one always exists, because `up` needs one.
    names: &'static [&'static str],
    services: BTreeMap<&'static str, Service>,
    volumes: BTreeSet<&'static str>,
}

impl File {
    /// Returns the files of [`FILE_NAMES`]. They share a volume and a directory, and each has a volume of its own.
    pub(super) fn initial() -> [Self; 2] {
        let [one, two, three, data, logs, anonymous] = Mount::ALL;
        let empty = |names| Self { names, services: BTreeMap::new(), volumes: BTreeSet::new() };
        let mut main = empty(&["app", "cache", PROFILE]);
        main.mount("app", &[one, data, anonymous]);
        main.mount("cache", &[]);
        main.mount(PROFILE, &[two, anonymous]);
        let mut second = empty(&["backup", "metrics"]);
        second.mount("backup", &[one, three, data, logs]);
        [main, second]
    }

    /// Adds mounts to a service, and defines the service and its volumes if necessary.
    fn mount(&mut self, service: &'static str, mounts: &[Mount]) {
        self.services.entry(service).or_default().mounts.extend(mounts);
        for mount in mounts {
            if let Mount::Named(volume) = *mount {
                self.volumes.insert(volume);
            }
        }
    }

    /// Adds a service that mounts everything, which reveals the data that no other service mounts.
    pub(super) fn add_auditor(&mut self) {
        self.mount("auditor", &Mount::ALL);
    }

    pub(super) fn has_dropped(&self, service: &str) -> bool {
        self.names.contains(&service) && !self.services.contains_key(service)
    }

    pub(super) fn random_service(&self, random: &mut StdRng) -> &'static str {
        let defined: Vec<&'static str> = self.services.keys().copied().collect();
        defined[random.random_range(0..defined.len())]
    }

    /// Makes one random edit, and describes it.
    pub(super) fn edit(&mut self, random: &mut StdRng) -> String {
        let service = self.random_service(random);
        let mount = *Mount::ALL.choose(random).unwrap();
        match random.random_range(0..5_u8) {
            0 => self.toggle_service(self.names[random.random_range(1..self.names.len())], mount),
            1 => self.toggle_volume(VOLUMES[random.random_range(0..VOLUMES.len())]),
            2 => {
                self.services.get_mut(service).unwrap().version += 1;
                format!("change a variable of {service}")
            }
            _ => self.toggle_mount(service, mount),
        }
    }

    fn toggle_service(&mut self, service: &'static str, mount: Mount) -> String {
        if self.services.remove(service).is_some() {
            return format!("remove service {service}");
        }
        self.mount(service, &[mount]);
        format!("add service {service} with {}", mount.to_entry())
    }

    fn toggle_volume(&mut self, volume: &'static str) -> String {
        if self.volumes.insert(volume) {
            return format!("add volume {volume}");
        }
        self.volumes.remove(volume);
        for service in self.services.values_mut() {
            service.mounts.remove(&Mount::Named(volume));
        }
        format!("remove volume {volume} and its mounts")
    }

    fn toggle_mount(&mut self, service: &'static str, mount: Mount) -> String {
        if self.services.get_mut(service).unwrap().mounts.remove(&mount) {
            return format!("remove {} from {service}", mount.to_entry());
        }
        self.mount(service, &[mount]);
        format!("add {} to {service}", mount.to_entry())
    }

    /// Returns the text of the file, as JSON, which is a subset of YAML.
    pub(super) fn to_yaml(&self) -> String {
        let mut services = Map::new();
        for (name, service) in &self.services {
            let mounts: Vec<String> = service.mounts.iter().copied().map(Mount::to_entry).collect();
            let mut definition = json!({
                "image": "shop/hello:1",
                "pull_policy": "never",
                "command": ["sh", "-c", "trap exit TERM; sleep 9999 & wait"],
                "restart": "always",
                "network_mode": "none",
                "environment": {"VERSION": service.version.to_string()},
                "volumes": mounts,
            });
            if *name == PROFILE {
                definition["profiles"] = json!([PROFILE]);
            }
            services.insert((*name).to_owned(), definition);
        }
        let volumes: Map<String, Value> = self.volumes.iter().map(|name| ((*name).to_owned(), json!({}))).collect();
        format!("{}\n", json!({"services": services, "volumes": volumes}))
    }
}
