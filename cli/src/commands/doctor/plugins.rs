//! The checks of `quorate doctor` for node plugins: the kubelet directory, and CNI configurations.

use std::{fs, io, path::Path};

use quorate_fs::if_exists;
use quorate_node::daemon::kubelet_dir::{KubeletDirError, KubeletDirState};

use super::finding::Finding;

/// The directory in which CNI plugins install their configuration.
pub(super) const CNI_DIRECTORY: &str = "/etc/cni/net.d";

/// Evaluates the kubelet directory. A node works without it, so no finding is a failure.
///
/// The check warns if the node cannot use its [kubelet directory](nodes.md#kubelet-directory), or that directory is not
/// on a shared mount.
/// Manual: problems/doctor; name: `plugins`
pub(super) fn kubelet_dir(path: &Path, state: Result<KubeletDirState, KubeletDirError>, has_started: bool) -> Finding {
    let path = path.display();
    match state {
        Ok(KubeletDirState::Held { is_shared: true }) => {
            Finding::ok("plugins", format!("CSI drivers and device plugins can register in {path}"))
        }
        Ok(KubeletDirState::Held { is_shared: false }) => Finding::warning(
            "plugins",
            format!("{path} is not on a shared mount, so CSI drivers cannot start"),
            "restart the daemon, which makes the mount shared or logs why it cannot",
        ),
        Ok(KubeletDirState::Free) if has_started => Finding::warning(
            "plugins",
            format!("the daemon does not use {path}, so no plugin can register there"),
            "restart the daemon, which takes the directory or logs why it cannot",
        ),
        Ok(KubeletDirState::Free) => Finding::ok("plugins", format!("no kubelet uses {path}")),
        Err(error) => {
            let fix = match error {
                KubeletDirError::Foreign(_) => {
                    "uninstall the kubelet and move its directory away, or choose another --kubelet-dir; then restart \
                     the daemon"
                }
                KubeletDirError::Locked => {
                    "stop the other daemon, or choose another --kubelet-dir; then restart this one"
                }
                KubeletDirError::Io(_) => "run the command as root, or choose a writable --kubelet-dir",
            };
            let message =
                format!("CSI drivers and device plugins are off, because the node cannot use {path}: {error}");
            Finding::warning("plugins", message, fix)
        }
    }
}

/// Lists the names of the files in a directory, which may be missing.
pub(super) fn file_names(directory: &Path) -> io::Result<Vec<String>> {
    let Some(entries) = if_exists(fs::read_dir(directory))? else { return Ok(Vec::new()) };
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Reports the network configurations among the files in [`CNI_DIRECTORY`].
///
/// The check warns if `/etc/cni/net.d` configures a [CNI plugin](nodes.md#cni-plugins).
/// Manual: problems/doctor; name: `cni`
pub(super) fn cni(files: io::Result<Vec<String>>) -> Option<Finding> {
    let mut files = match files {
        Ok(files) => files,
        Err(error) => {
            let message = format!("cannot list {CNI_DIRECTORY}: {error}");
            return Some(Finding::warning("cni", message, "run the command with sudo"));
        }
    };
    files.retain(|name| [".conf", ".conflist", ".json"].iter().any(|extension| name.ends_with(extension)));
    // These programs use CNI for their own containers, and do not expect to serve pods.
    files.retain(|name| !name.contains("podman") && !name.starts_with("nerdctl-"));
    if files.is_empty() {
        return None;
    }
    files.sort();
    Some(Finding::warning(
        "cni",
        format!("{CNI_DIRECTORY} has {}, but pods use the built-in network and no CNI plugin", files.join(", ")),
        "uninstall the plugin and delete its files, because its routes and firewall rules can break the pod network",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::doctor::finding::Level;

    #[test]
    fn unusable_kubelet_directory_is_a_warning() {
        for (state, has_started, level, text) in [
            (Ok(KubeletDirState::Free), false, Level::Ok, "no kubelet uses /k"),
            (Ok(KubeletDirState::Free), true, Level::Warning, "does not use /k"),
            (Ok(KubeletDirState::Held { is_shared: true }), true, Level::Ok, "can register in /k"),
            (Ok(KubeletDirState::Held { is_shared: false }), true, Level::Warning, "not on a shared mount"),
            (Err(KubeletDirError::Locked), true, Level::Warning, "/k: another daemon uses it"),
            (Err(KubeletDirError::Foreign("pods")), false, Level::Warning, "`pods` of a kubelet"),
        ] {
            let finding = kubelet_dir(Path::new("/k"), state, has_started);
            assert!(finding.level == level && finding.message.contains(text), "{finding:?}");
        }
    }

    #[test]
    fn only_the_configuration_of_a_pod_network_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(cni(file_names(&directory.path().join("missing"))), None);
        for name in ["87-podman-bridge.conflist", "nerdctl-bridge.conflist", "calico-kubeconfig", "cni.lock"] {
            fs::write(directory.path().join(name), "{}").unwrap();
        }
        assert_eq!(cni(file_names(directory.path())), None);
        fs::write(directory.path().join("10-calico.conflist"), "{}").unwrap();
        let finding = cni(file_names(directory.path())).unwrap();
        assert!(finding.message.starts_with("/etc/cni/net.d has 10-calico.conflist, but"), "{finding:?}");
    }
}
