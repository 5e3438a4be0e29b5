//! The keys that the conversion did not read.
//!
//! Invariant: such a key is refused, unless [`IGNORED_KEYS`] records why a service is safe without it.

use super::{context::Context, graph::Group};
use crate::{
    diagnostic::{Diagnostic, Result},
    node::{Node, Value},
};

/// Keys that have no effect.
pub(crate) struct IgnoredKeys {
    /// Their paths within a service, or from a top-level section on. `*` stands for any text.
    pub(crate) paths: &'static [&'static str],
    /// Whether a service can notice the difference, so that its user gets a warning.
    is_noticeable: bool,
    /// Why ignoring them loses no data and opens nothing. It is also the hint of the warning.
    reason: &'static str,
}

const fn silent(paths: &'static [&'static str], reason: &'static str) -> IgnoredKeys {
    IgnoredKeys { paths, is_noticeable: false, reason }
}

const fn noticeable(paths: &'static [&'static str], reason: &'static str) -> IgnoredKeys {
    IgnoredKeys { paths, is_noticeable: true, reason }
}

pub(crate) const IGNORED_KEYS: &[IgnoredKeys] = &[
    silent(&["attach", "develop"], "they concern only Docker's client"),
    silent(&["cpu_count", "cpu_percent", "credential_spec", "isolation"], "they apply only to Windows"),
    silent(
        &["deploy.restart_policy.*", "deploy.update_config.max_failure_ratio", "deploy.update_config.monitor"],
        "they only pace restarts and updates",
    ),
    silent(&["mem_swappiness", "memswap_limit"], "a container with a memory limit gets no swap"),
    silent(&["oom_score_adj"], "the node ranks containers by their reservations"),
    silent(&["logging.options.*", "logging.options"], "they change only the format of the stored files"),
    noticeable(
        &["networks.*.ipam", "networks.*.ipv4_address", "networks.*.ipv6_address", "networks.*.link_local_ips"],
        "pods get their addresses from the cluster's range, and no fixed ones; connect by name",
    ),
    noticeable(&["networks.*.enable_ipv4", "networks.*.enable_ipv6"], "pods have the address families of the cluster"),
    noticeable(
        &[
            "mac_address",
            "networks.*.driver_opts*",
            "networks.*.gw_priority",
            "networks.*.interface_name",
            "networks.*.mac_address",
            "networks.*.priority",
        ],
        "each pod has one interface, on the pod network",
    ),
    noticeable(&["external_links"], "a service of another project is reachable as SERVICE.PROJECT"),
    noticeable(&["cpu_shares", "blkio_config.weight*"], "it sets no limit; reserve a share under `deploy.resources`"),
    noticeable(
        &[
            "cgroup",
            "cpu_rt_period",
            "cpu_rt_runtime",
            "deploy.resources.reservations.*",
            "models",
            "oom_kill_disable",
            "use_api_socket",
            "userns_mode",
            "uts",
        ],
        "the service gets less of its node than it asks for",
    ),
    noticeable(&["*labels.traefik.*"], "a route that names an unsupported access control denies every client"),
    noticeable(&["runtime"], "to use a GPU, set `gpus`"),
    noticeable(
        &["label_file", "*.labels", "ports.app_protocol", "ports.name", "volumes.consistency"],
        "only tools that talk to a Docker Engine read it",
    ),
    noticeable(
        &["volumes.bind.selinux", "volumes.tmpfs.mode", "volumes.*.driver_opts.*"],
        "the node chooses the label and the mode, and no other service sees the mount",
    ),
    noticeable(&["build.*", "pull_refresh_after"], "a build or a pull that needs it fails by itself"),
    noticeable(&["deploy.rollback_config", "deploy.update_config*"], "an update stops at the first pod that fails"),
    noticeable(
        &["deploy.endpoint_mode", "deploy.mode", "deploy.replicas", "domainname", "hostname", "scale"],
        "the service whose network it shares decides that",
    ),
];

/// The keys and values that ask for what a pod gets anyway.
const DEFAULT_VALUES: [(&str, &str); 4] =
    [("cgroup", "private"), ("oom_kill_disable", "false"), ("runtime", "runc"), ("userns_mode", "host")];

/// The remedies for refused keys.
const REMEDIES: [(&str, &str); 4] = [
    ("cpuset", "limit the service with `cpus`"),
    ("storage_opt", "keep the files in a volume, or set `read_only`"),
    ("volume_driver", "mount the storage on the nodes, and bind-mount its path"),
    ("cgroup_parent", "set the limits of each service, or a ResourceQuota for the namespace"),
];

/// The option of Docker's bridge driver that can keep a network's members from reaching the outside.
const MASQUERADE_OPTION: &str = "com.docker.network.bridge.enable_ip_masquerade";

/// Returns the entry that allows the key at `path` to be ignored.
pub(crate) fn find_ignored(path: &str) -> Option<&'static IgnoredKeys> {
    IGNORED_KEYS.iter().find(|keys| keys.paths.iter().any(|pattern| matches_pattern(pattern, path)))
}

fn matches_pattern(pattern: &str, path: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == path };
    let Some(path) = path.strip_prefix(start) else { return false };
    (0..=path.len()).filter_map(|at| path.get(at..)).any(|end| matches_pattern(rest, end))
}

fn refusal(path: &str, node: &Node) -> Diagnostic {
    let remedy = REMEDIES.iter().find(|(key, _)| *key == path).map(|(_, remedy)| *remedy);
    let error = node.report(format!("`{path}` is not supported, and the service may be unsafe without it"));
    error.hint(remedy.unwrap_or("remove it, if the service can do without it"))
}

/// Marks the keys of a service as read that need no warning, and opens those of which only a part may be ignored.
fn accept_defaults(service: &Node) {
    for (key, default) in DEFAULT_VALUES {
        if let Some(node) = service.get(key).filter(|node| is_text(node, default)) {
            node.mark_read();
        }
    }
    service.at(&["blkio_config", "weight"]);
    service.at(&["deploy", "mode"]);
}

/// Marks the keys of a service's networks as read that need no warning of their own.
fn accept_network_keys(root: &Node, service: &Node) -> Result<()> {
    for (name, attachment) in service.entries_of("networks")? {
        let Some(definition) = root.definition("networks", name) else { continue };
        if let Some(option) = definition.at(&["driver_opts", MASQUERADE_OPTION]).filter(|it| !is_text(it, "true")) {
            return Err(refusal(MASQUERADE_OPTION, option).hint("mark the network `internal`"));
        }
        if let Some(node) = definition.get("enable_ipv6").filter(|node| is_text(node, "false")) {
            node.mark_read();
        }
        // The warning about `ipam` covers the fixed addresses in its subnets.
        if definition.get("ipam").is_some() {
            for address in ["ipv4_address", "ipv6_address"].into_iter().filter_map(|key| attachment.get(key)) {
                address.mark_read();
            }
        }
    }
    Ok(())
}

/// Compares a scalar without marking it as read.
pub(super) fn is_text(node: &Node, expected: &str) -> bool {
    matches!(&node.value, Value::Scalar(text) if text == expected)
}

/// Refuses or reports the unread keys of the enabled services and of the definitions that they use.
pub(super) fn check_unread(context: &mut Context<'_>, groups: &[Group<'_>]) -> Result<()> {
    let root = context.root;
    for group in groups {
        accept_network_keys(root, group.node())?;
    }
    let mut refused = None;
    let mut warn = |path: &str, node: &Node| match find_ignored(path) {
        Some(IgnoredKeys { is_noticeable: true, reason, .. }) => {
            context.warn(node.report(format!("`{path}` is not supported and is ignored")).hint(*reason));
        }
        Some(_) => {}
        None => drop(refused.get_or_insert_with(|| refusal(path, node))),
    };
    for member in groups.iter().flat_map(|group| &group.members) {
        accept_defaults(member.node);
        member.node.visit_unread("", &mut warn);
    }
    for section in ["configs", "networks", "secrets", "volumes"] {
        for (name, definition) in root.entries_of(section)? {
            // Compose does not create a definition that no service uses.
            if definition.is_read() {
                definition.visit_unread(&format!("{section}.{name}"), &mut warn);
            }
        }
    }
    if let Some(models) = root.get("models") {
        warn("models", models);
    }
    refused.map_or(Ok(()), Err)
}
