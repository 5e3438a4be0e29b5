//! Symbolic links to container logs, in the kubelet's layout that log shippers read.
//!
//! `pods/<namespace>_<pod>_<uid>/<container>/<attempt>.log` points to the runtime's log file, and
//! `containers/<pod>_<namespace>_<container>-<id>.log` points to that link. The links are reconciled
//! after each container listing, so containers that an earlier agent started get them too.
//!
//! Invariant: only links to removed containers, and empty directories, are removed. A kubelet or
//! another node may use the same directories.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use quorate_fs::{if_exists, list_paths};

use super::{blocking, volume::component};
use crate::{Container, PodRef, Role, RuntimeError};

/// Maximum length of a file name in bytes.
const NAME_MAX: usize = 255;

/// The links of one container.
#[derive(Debug, Clone)]
struct Links {
    /// The runtime's log file.
    log: PathBuf,
    /// The link below `pods`.
    pod: PathBuf,
    /// The link in `containers`.
    container: PathBuf,
}

/// The links that this process maintains.
#[derive(Debug, Default)]
pub struct LogLinks {
    /// Keyed by container ID.
    created: BTreeMap<String, Links>,
    /// Whether the links of containers that were removed before this process started are gone.
    swept: bool,
    /// Whether the last update failed. A repeated failure is not logged again.
    failing: bool,
}

/// The difference between the links and the containers.
#[derive(Debug)]
pub struct Changes {
    /// The links to create, each with its container's ID.
    missing: Vec<(String, Links)>,
    /// The IDs of the removed containers that still have links.
    obsolete: Vec<String>,
}

/// Removes the links of all containers that no longer exist.
pub async fn remove_stale(root: PathBuf) -> Result<(), RuntimeError> {
    let what = format!("failed to remove the links to container logs in {}", root.display());
    blocking(move || sweep(&root).map_err(|error| RuntimeError::host(what, error))).await
}

impl LogLinks {
    /// Compares the links with the node's containers, each with the path of its log. Returns `None`
    /// if there is nothing to do.
    pub fn changes(&self, root: &Path, containers: &[(&Container, Option<&Path>)]) -> Option<Changes> {
        let unlinked = containers.iter().filter(|(container, _)| !self.created.contains_key(&container.id));
        let missing: Vec<_> = unlinked
            .filter_map(|&(container, log)| Some((container.id.clone(), Links::new(root, container, log?)?)))
            .collect();
        let present: BTreeSet<&String> = containers.iter().map(|(container, _)| &container.id).collect();
        let obsolete: Vec<_> = self.created.keys().filter(|id| !present.contains(id)).cloned().collect();
        if self.swept && missing.is_empty() && obsolete.is_empty() {
            return None;
        }
        Some(Changes { missing, obsolete })
    }

    /// Creates and removes links, and blocks while doing so. A failure is only logged, because it does
    /// not affect the pods.
    pub fn apply(&mut self, root: &Path, changes: Changes) {
        let result = self.update(root, changes.missing, &changes.obsolete);
        if let (Err(error), false) = (&result, self.failing) {
            tracing::warn!(%error, directory = %root.display(), "failed to update the links to container logs");
        }
        self.failing = result.is_err();
    }

    /// Attempts every change and returns the first error.
    fn update(&mut self, root: &Path, missing: Vec<(String, Links)>, obsolete: &[String]) -> io::Result<()> {
        let mut result = if std::mem::replace(&mut self.swept, true) { Ok(()) } else { sweep(root) };
        for id in obsolete {
            let removed = self.created.get(id).map_or(Ok(()), Links::remove);
            result = result.and(removed.map(|()| drop(self.created.remove(id))));
        }
        for (id, links) in missing {
            result = result.and(links.create().map(|()| drop(self.created.insert(id, links))));
        }
        result
    }
}

impl Links {
    /// Returns `None` for a sandbox, or if the runtime has not created the log yet.
    fn new(root: &Path, container: &Container, log: &Path) -> Option<Self> {
        let Role::Container { name, .. } = &container.role else { return None };
        let Container { id, attempt, pod: PodRef { namespace, name: pod, uid }, .. } = container;
        // Only the pod's name is shortened, so that the file names stay unique.
        let with_pod_name = |before: &str, after: &str| {
            let pod = pod.get(..NAME_MAX.saturating_sub(before.len() + after.len())).unwrap_or(pod);
            format!("{before}{pod}{after}")
        };
        let directory = with_pod_name(&format!("{namespace}_"), &format!("_{uid}"));
        let file = with_pod_name("", &format!("_{namespace}_{name}-{id}.log"));
        let directory = root.join("pods").join(component(&directory).ok()?).join(component(name).ok()?);
        Some(Self {
            log: log.is_absolute().then(|| log.to_owned())?,
            pod: directory.join(format!("{attempt}.log")),
            container: root.join("containers").join(component(&file).ok()?),
        })
    }

    fn create(&self) -> io::Result<()> {
        for (link, target) in [(&self.pod, &self.log), (&self.container, &self.pod)] {
            if !points_to(link, target) {
                link.parent().map_or(Ok(()), fs::create_dir_all)?;
                if_exists(fs::remove_file(link))?;
                symlink(target, link)?;
            }
        }
        Ok(())
    }

    fn remove(&self) -> io::Result<()> {
        if_exists(fs::remove_file(&self.container))?;
        // A container that replaced this one may have the same attempt number.
        if points_to(&self.pod, &self.log) { remove_pod_link(&self.pod) } else { Ok(()) }
    }
}

fn points_to(link: &Path, target: &Path) -> bool {
    fs::read_link(link).is_ok_and(|current| current == target)
}

/// Removes a link below `pods`, and the directories of its container and pod if they become empty.
fn remove_pod_link(link: &Path) -> io::Result<()> {
    if_exists(fs::remove_file(link))?;
    for directory in link.ancestors().skip(1).take(2) {
        match if_exists(fs::remove_dir(directory)) {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => break,
            removed => drop(removed?),
        }
    }
    Ok(())
}

/// Removes the links of containers that no longer exist.
fn sweep(root: &Path) -> io::Result<()> {
    let pods = root.join("pods");
    for pod in entries(&pods)? {
        for container in entries(&pod)? {
            for link in entries(&container)? {
                // Check the container's directory, because the log itself is briefly absent while
                // the runtime rotates it.
                if fs::read_link(&link).is_ok_and(|log| log.is_absolute() && log.parent().is_some_and(is_absent)) {
                    remove_pod_link(&link)?;
                }
            }
        }
    }
    for link in entries(&root.join("containers"))? {
        if fs::read_link(&link).is_ok_and(|target| target.starts_with(&pods) && is_absent(&target)) {
            if_exists(fs::remove_file(link))?;
        }
    }
    Ok(())
}

fn is_absent(path: &Path) -> bool {
    matches!(if_exists(fs::symlink_metadata(path)), Ok(None))
}

/// Lists a directory. Returns nothing if the path is not a directory.
fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    if !directory.is_dir() {
        return Ok(Vec::new());
    }
    list_paths(directory)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{Limits, RunState};

    /// Creates a container's log below `root` and returns its links.
    fn links(root: &Path, pod: &str, id: &str) -> Links {
        let container = Container {
            id: id.into(),
            node: "n1".into(),
            pod: PodRef { namespace: "shop".into(), name: pod.into(), uid: "uid".into() },
            role: Role::Container { name: "app".into(), hash: String::new(), sandbox: String::new() },
            attempt: 2,
            grace: Duration::ZERO,
            image: String::new(),
            image_id: String::new(),
            limits: Limits::default(),
            devices: Vec::new(),
            address: None,
            state: RunState::Created,
        };
        let log = root.join(id).join("json.log");
        fs::create_dir(root.join(id)).unwrap();
        fs::write(&log, id).unwrap();
        let links = Links::new(root, &container, &log).unwrap();
        links.create().unwrap();
        links
    }

    #[test]
    fn long_pod_name_is_shortened_to_fit() {
        let root = tempfile::tempdir().unwrap();
        let links = links(root.path(), &"a".repeat(253), "1f");
        assert!(links.container.to_str().unwrap().ends_with("aaa_shop_app-1f.log"));
        assert_eq!(fs::read_to_string(links.container).unwrap(), "1f");
    }

    #[test]
    fn removal_keeps_link_of_replacement_with_same_attempt() {
        let root = tempfile::tempdir().unwrap();
        let [old, new] = ["1f", "2a"].map(|id| links(root.path(), "web", id));
        old.remove().unwrap();
        assert!(is_absent(&old.container));
        assert_eq!(fs::read_to_string(&new.container).unwrap(), "2a");
    }

    #[test]
    fn sweep_removes_only_links_of_removed_containers() {
        let root = tempfile::tempdir().unwrap();
        let [removed, rotating] = ["removed", "rotating"].map(|name| links(root.path(), name, name));
        fs::remove_dir_all(root.path().join("removed")).unwrap();
        fs::remove_file(&rotating.log).unwrap();
        let foreign = root.path().join("pods/kube-system_dns_1/dns");
        fs::create_dir_all(&foreign).unwrap();
        fs::write(foreign.join("0.log"), "").unwrap();
        sweep(root.path()).unwrap();
        assert!(is_absent(&removed.container) && is_absent(&root.path().join("pods/shop_removed_uid")));
        assert!(!is_absent(&rotating.container) && !is_absent(&rotating.pod) && foreign.join("0.log").exists());
    }
}
