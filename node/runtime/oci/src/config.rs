//! The `config.json` of a bundle.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    container::{Container, Conventions, Hook, HookStage},
    device,
    error::ConfigError,
    host::{CgroupVersion, Host},
    kernel_paths, mount, namespace,
    path::{check_absolute, normalize},
    process::{self, Confinement, Exec, ExecProcess},
    resources,
};

/// crun before 1.14.3 rejects later versions.
const OCI_VERSION: &str = "1.0.2";
/// The annotation with which crun takes a compiled seccomp filter. Other runtimes ignore it.
const COMPILED_SECCOMP: &str = "run.oci.seccomp_bpf_data";
/// crun and runc act on the annotations with these prefixes.
const RUNTIME_ANNOTATION_PREFIXES: [&str; 4] = ["run.oci.", "org.systemd.", "org.criu.", "module.wasm.image/"];

/// An OCI runtime configuration, which serializes to `config.json`. It can be read back from the bundle,
/// so that a restarted daemon confines commands as the container was confined.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    oci_version: String,
    root: Value,
    process: process::Document,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    hostname: Option<String>,
    mounts: Vec<Value>,
    hooks: Value,
    linux: Value,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    annotations: BTreeMap<String, String>,
}

impl Config {
    /// Returns the configuration of a container on a host.
    ///
    /// # Errors
    /// If a setting is invalid, or the host cannot enforce it.
    pub fn new(container: &Container, host: &Host) -> Result<Self, ConfigError> {
        check_absolute("root", &container.root)?;
        check_absolute("cgroup path", &container.cgroup_path)?;
        if !(-1000..=1000).contains(&container.oom_score) {
            let score = container.oom_score.to_string();
            return Err(ConfigError::invalid("OOM score", &score, "must be between -1000 and 1000"));
        }
        namespace::check_hostname(container.hostname.as_deref(), &container.namespaces)?;
        namespace::check_sysctls(&container.sysctls, &container.namespaces)?;
        check_annotations(&container.annotations)?;

        let capabilities =
            if container.privileged { host.capabilities } else { container.capabilities.resolve(host.capabilities)? };
        let confinement = Confinement {
            capabilities,
            no_new_privileges: container.no_new_privileges,
            apparmor_profile: container.apparmor.resolve(container.privileged, host.apparmor_profiles.as_ref())?,
            oom_score: container.oom_score.max(host.min_oom_score),
        };

        let mounts = mount::resolve(&container.mounts, container.privileged, host.kernel)?;
        let host_devices = container.privileged.then_some(host.devices.as_slice());
        let devices = device::resolve(&container.devices, &container.device_rules, host_devices)?;
        let is_unified = host.cgroup_version == CgroupVersion::V2;
        let follows_kubelet = container.conventions == Conventions::Kubelet;
        // Without this namespace, the unified hierarchy shows all cgroups of the host.
        let sees_host_cgroups = follows_kubelet && container.privileged && container.namespaces.user.is_none();
        let has_cgroup_namespace = is_unified && !sees_host_cgroups;
        let mut linux = json!({
            "namespaces": namespace::documents(&container.namespaces, has_cgroup_namespace)?,
            "sysctl": container.sysctls,
            "cgroupsPath": normalize("cgroup path", &container.cgroup_path)?,
            "resources": resources::document(&container.resources, host)?,
            "rootfsPropagation": mounts.root_propagation,
        });
        linux["resources"]["devices"] = json!(devices.rules);
        if is_unified && follows_kubelet {
            linux["resources"]["unified"]["memory.oom.group"] = json!("1");
        }
        if let Some(user_namespace) = &container.namespaces.user {
            user_namespace.check(&container.namespaces, &container.process.user)?;
            // runc needs them although the namespace exists.
            linux["uidMappings"] = user_namespace.mappings();
            linux["gidMappings"] = user_namespace.mappings();
        }
        // Runtimes create device files after mounting, which would write into a mounted `/dev`.
        if !mounts.replaces_dev {
            linux["devices"] = json!(devices.nodes);
        }
        if !container.privileged {
            if let Some(profile) = container.seccomp.resolve(capabilities, host) {
                linux["seccomp"] = json!(profile);
            }
            if !container.unmasked_proc {
                linux["maskedPaths"] = json!(kernel_paths::MASKED);
                linux["readonlyPaths"] = json!(kernel_paths::READ_ONLY);
            }
        }

        Ok(Self {
            oci_version: OCI_VERSION.to_owned(),
            root: json!({ "path": container.root, "readonly": container.read_only_root }),
            process: process::Document::new(&container.process, confinement)?,
            hostname: container.hostname.clone(),
            mounts: mounts.documents,
            hooks: hooks(&container.hooks)?,
            linux,
            annotations: container.annotations.clone(),
        })
    }

    /// Returns the seccomp profile as JSON, or `None` if the container has none.
    #[must_use]
    pub fn seccomp_profile(&self) -> Option<String> {
        self.linux.get("seccomp").map(Value::to_string)
    }

    /// Adds the filter, in Base64, that the same OCI runtime has compiled from the same
    /// [`Self::seccomp_profile`]. The profile stays, for a runtime that ignores the filter.
    pub fn set_compiled_seccomp(&mut self, filter: String) {
        self.annotations.insert(COMPILED_SECCOMP.to_owned(), filter);
    }

    /// Returns the process document of a command in this container. The command has the user, limits
    /// and confinement of the main process.
    ///
    /// # Errors
    /// If the command or its environment is invalid.
    pub fn exec(&self, exec: &Exec) -> Result<ExecProcess, ConfigError> {
        self.process.exec(exec)
    }
}

fn check_annotations(annotations: &BTreeMap<String, String>) -> Result<(), ConfigError> {
    for name in annotations.keys() {
        // crun ends a string at its first NUL.
        if name.contains('\0') || RUNTIME_ANNOTATION_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            return Err(ConfigError::invalid("annotation", name, "must not be an instruction for the OCI runtime"));
        }
    }
    Ok(())
}

fn hooks(hooks: &[Hook]) -> Result<Value, ConfigError> {
    let mut stages: BTreeMap<HookStage, Vec<Value>> = BTreeMap::new();
    for hook in hooks {
        check_absolute("hook", &hook.path)?;
        // crun passes an empty list on as it is, and programs expect their name.
        let args = if hook.args.is_empty() { std::slice::from_ref(&hook.path) } else { &hook.args };
        let mut document = json!({ "path": hook.path, "args": args, "env": hook.env });
        if let Some(seconds) = hook.timeout_seconds {
            document["timeout"] = json!(seconds);
        }
        stages.entry(hook.stage).or_default().push(document);
    }
    Ok(json!(stages))
}

#[cfg(test)]
mod tests;
