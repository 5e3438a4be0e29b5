//! Discovery of the resources of a real dev cluster, for `quorate dev down` and `status`.
//!
//! Discovery is read-only. It uses the naming scheme in [`super::plan`] and kernel state, not the
//! stored topology.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use quorate_fs::if_exists;

use crate::{
    network, processes,
    topology::{CGROUP_ROOT, CONTROL_GROUP, LINK_PREFIX, NAMESPACE_PREFIX, parse_host_name},
};

/// All dev cluster resources found on this machine.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Leftovers {
    /// Hosts that have a directory, network namespace, link or process.
    pub(crate) hosts: Vec<String>,
    /// Shared resources, such as `bridge qdev0`.
    pub(crate) others: Vec<String>,
}

impl Leftovers {
    /// Finds all resources, including host directories in `base`.
    pub(crate) async fn find(base: &Path) -> Self {
        let mut hosts = hosts_in(base, "");
        hosts.extend(hosts_in(Path::new("/run/netns"), NAMESPACE_PREFIX));
        hosts.extend(hosts_in(Path::new("/sys/class/net"), LINK_PREFIX));
        hosts.extend(processes::hosts());
        hosts.sort();
        hosts.dedup();
        let groups = control_groups().into_iter().map(|group| format!("cgroup {}", group.display()));
        let others = network::shared_resources().await.into_iter().chain(groups).collect();
        Self { hosts, others }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.hosts.is_empty() && self.others.is_empty()
    }
}

impl std::fmt::Display for Leftovers {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let hosts = self.hosts.iter().map(|host| format!("host {host}"));
        formatter.write_str(&hosts.chain(self.others.iter().cloned()).collect::<Vec<_>>().join(", "))
    }
}

/// Returns the hosts for which `directory` has an entry named `prefix` plus the host name.
pub(crate) fn hosts_in(directory: &Path, prefix: &str) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter_map(|name| parse_host_name(name.strip_prefix(prefix)?).map(str::to_owned)).collect()
}

/// Returns the hosts' parent cgroup in every hierarchy.
fn control_groups() -> Vec<PathBuf> {
    let root = Path::new(CGROUP_ROOT);
    let hierarchies = fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path());
    // In cgroup v1, symlinks alias the hierarchies that have several controllers.
    let hierarchies = hierarchies.filter(|hierarchy| !hierarchy.is_symlink()).chain([root.to_owned()]);
    hierarchies.map(|hierarchy| hierarchy.join(CONTROL_GROUP)).filter(|group| group.is_dir()).collect()
}

/// Removes the cgroups of powered-off hosts.
///
/// # Errors
/// Returns the path of a cgroup that is still busy.
pub(crate) fn remove_control_groups() -> Result<(), (PathBuf, io::Error)> {
    for group in control_groups() {
        remove_group(&group).map_err(|error| (group, error))?;
    }
    Ok(())
}

fn remove_group(group: &Path) -> io::Result<()> {
    for entry in fs::read_dir(group)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_group(&entry.path())?;
        }
    }
    if_exists(fs::remove_dir(group)).map(drop)
}

/// Returns the mount points below `base`, innermost first. They must be in the kernel's order.
pub(crate) fn mounts_below(base: &Path, mut mount_points: Vec<PathBuf>) -> Vec<PathBuf> {
    mount_points.retain(|path| path.starts_with(base));
    mount_points.reverse(); // The most recent mount is on top.
    mount_points
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_found_by_entry_name() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["qdev-n3", "qdev-n12", "qdev0", "eth0", "qdev-", "n4"] {
            fs::create_dir(directory.path().join(name)).unwrap();
        }
        let mut found = hosts_in(directory.path(), LINK_PREFIX);
        found.sort();
        assert_eq!(found, ["n12", "n3"]);
        assert_eq!(hosts_in(&directory.path().join("nowhere"), ""), Vec::<String>::new());
    }

    #[test]
    fn mounts_below_state_dir_are_listed_innermost_first() {
        let table = ["/", "/var/lib/quorate-dev/n1/data", "/var/lib/quorate-dev/n1/data/a b", "/var/lib/quorate-devil"];
        let below = mounts_below(Path::new("/var/lib/quorate-dev"), table.map(PathBuf::from).to_vec());
        assert_eq!(below, ["/var/lib/quorate-dev/n1/data/a b", "/var/lib/quorate-dev/n1/data"].map(PathBuf::from));
    }
}
