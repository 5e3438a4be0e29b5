//! The namespaces of a container, and the settings that must stay inside them.

use std::collections::BTreeMap;

use quorate_objects::pod::container_options::IPC_SYSCTLS;
use serde_json::{Value, json};

use crate::{
    error::{ConfigError, abbreviate},
    path::check_absolute,
    user::User,
};

const MAX_HOSTNAME_BYTES: usize = 64;

/// Where a container gets one of its namespaces.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Namespace {
    /// A namespace of its own.
    #[default]
    New,
    /// The namespace at this path, such as `/proc/PID/fd/N`. It must not be the host's, because sysctls
    /// are allowed in it.
    Join(String),
    /// The host's.
    Host,
}

/// The namespaces that a container may share. It always has its own mount namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Namespaces {
    /// The network namespace.
    pub network: Namespace,
    /// The IPC namespace.
    pub ipc: Namespace,
    /// The UTS namespace.
    pub uts: Namespace,
    /// The PID namespace.
    pub pid: Namespace,
    /// The user namespace, which must own the other joined ones. `None` means the host's.
    pub user: Option<UserNamespace>,
}

/// An existing user namespace, which maps one range of user and group IDs that starts at 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserNamespace {
    /// Its path, such as `/proc/PID/fd/N`.
    pub path: String,
    /// The host's ID for root.
    pub first_host_id: u32,
    /// The number of IDs.
    pub size: u32,
}

impl UserNamespace {
    /// Returns the mappings of users, which are also those of groups.
    pub(crate) fn mappings(&self) -> Value {
        json!([{ "containerID": 0, "hostID": self.first_host_id, "size": self.size }])
    }

    /// Checks that a container can run in this namespace.
    pub(crate) fn check(&self, namespaces: &Namespaces, user: &User) -> Result<(), ConfigError> {
        if [&namespaces.network, &namespaces.ipc, &namespaces.pid].contains(&&Namespace::Host) {
            return Err(ConfigError::HostNamespaceWithUserNamespace);
        }
        let mut ids = [user.uid, user.gid].into_iter().chain(user.groups.iter().copied());
        match ids.find(|id| *id >= self.size) {
            Some(id) => Err(ConfigError::UnmappedId { id, size: self.size }),
            None => Ok(()),
        }
    }
}

pub(crate) fn documents(namespaces: &Namespaces, has_cgroup_namespace: bool) -> Result<Vec<Value>, ConfigError> {
    let mut documents = vec![json!({ "type": "mount" })];
    let Namespaces { network, ipc, uts, pid, user } = namespaces;
    if let Some(user) = user {
        check_absolute("namespace", &user.path)?;
        documents.push(json!({ "type": "user", "path": user.path }));
    }
    for (kind, namespace) in [("network", network), ("ipc", ipc), ("uts", uts), ("pid", pid)] {
        match namespace {
            Namespace::New => documents.push(json!({ "type": kind })),
            Namespace::Join(path) => {
                check_absolute("namespace", path)?;
                documents.push(json!({ "type": kind, "path": path }));
            }
            Namespace::Host => {}
        }
    }
    if has_cgroup_namespace {
        documents.push(json!({ "type": "cgroup" }));
    }
    Ok(documents)
}

pub(crate) fn check_hostname(hostname: Option<&str>, namespaces: &Namespaces) -> Result<(), ConfigError> {
    let Some(hostname) = hostname else {
        return Ok(());
    };
    if namespaces.uts != Namespace::New {
        return Err(ConfigError::invalid("hostname", hostname, "needs a new UTS namespace"));
    }
    if hostname.len() > MAX_HOSTNAME_BYTES || hostname.contains('\0') {
        return Err(ConfigError::invalid("hostname", hostname, "must be at most 64 bytes without NUL"));
    }
    Ok(())
}

pub(crate) fn check_sysctls(sysctls: &BTreeMap<String, String>, namespaces: &Namespaces) -> Result<(), ConfigError> {
    for (name, value) in sysctls {
        // Runtimes turn the name into a path below `/proc/sys`.
        let is_word = |part: &str| {
            !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
        };
        if !name.split('.').all(is_word) || value.contains('\0') {
            return Err(ConfigError::invalid("sysctl", name, "must be a dotted name with a value without NUL"));
        }
        let owner = if name.starts_with("net.") {
            &namespaces.network
        } else if name.starts_with("fs.mqueue.") || IPC_SYSCTLS.contains(&name.as_str()) {
            &namespaces.ipc
        } else if name == "kernel.domainname" {
            &namespaces.uts
        } else {
            &Namespace::Host
        };
        if *owner == Namespace::Host {
            return Err(ConfigError::SysctlNotIsolated(abbreviate(name)));
        }
    }
    Ok(())
}
