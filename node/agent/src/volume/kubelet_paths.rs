//! Bind mounts of local volumes at the kubelet's paths, `pods/UID/volumes/kubernetes.io~TYPE/NAME`.
//!
//! Containers do not use them. Backup tools such as Velero find a pod's data there. NAME is the name
//! of the PersistentVolume for a claim, and otherwise the volume's name in the pod.
//!
//! Invariant: only empty directories are removed, so nothing is ever deleted through a mount.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use nix::mount::MsFlags;
use quorate_fs::{
    if_exists, list_paths,
    submounts::{detach_stack, is_mount_point, make_private},
};
use quorate_runtime::{Volume, VolumeSource, host::volume::component};

const EMPTY_DIR: &str = "kubernetes.io~empty-dir";
const LOCAL: &str = "kubernetes.io~local-volume";
const NFS: &str = "kubernetes.io~nfs";

/// The directories that this module owns. That of CSI volumes is beside them. The built-in driver of
/// block devices also binds volumes in [`LOCAL`], and copes with finding them unbound.
const TYPES: [&str; 3] = [EMPTY_DIR, LOCAL, NFS];

/// The mode of the parent directories, as in the kubelet. Volumes are often writable by anyone who
/// can reach them.
const DIRECTORY_MODE: u32 = 0o750;

/// Binds the volumes that are not bound yet. `sources` has their host paths by name.
///
/// # Errors
/// Returns the first failure, after trying all volumes.
pub(super) fn bind(
    kubelet_dir: &Path,
    uid: &str,
    volumes: &[Volume],
    sources: &BTreeMap<String, String>,
) -> io::Result<()> {
    let dir = pod_dir(kubelet_dir, uid)?.join("volumes");
    let mut result = Ok(());
    for volume in volumes {
        let Some((kind, name)) = type_and_name(volume) else { continue };
        let Some(source) = sources.get(&volume.name) else { continue };
        let target = dir.join(kind).join(component(name)?);
        let bound = bind_directory(Path::new(source), &target);
        result = result.and(bound.map_err(|error| with_path(&target, &error)));
    }
    result
}

/// Unmounts a pod's volumes and removes their mount points.
pub(super) fn unbind(kubelet_dir: &Path, uid: &str) -> io::Result<()> {
    let pod = pod_dir(kubelet_dir, uid)?;
    let volumes = pod.join("volumes");
    for kind in TYPES {
        let dir = volumes.join(kind);
        for target in list_paths(&dir)? {
            unbind_directory(&target).map_err(|error| with_path(&target, &error))?;
        }
        if_exists(fs::remove_dir(dir))?;
    }
    for dir in [volumes, pod] {
        match if_exists(fs::remove_dir(dir)) {
            // The pod still has CSI volumes.
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => break,
            removed => _ = removed?,
        }
    }
    Ok(())
}

/// Returns the UIDs of the pods that have mount points.
pub(super) fn pods(kubelet_dir: &Path) -> io::Result<Vec<String>> {
    let mut uids = Vec::new();
    for entry in if_exists(fs::read_dir(kubelet_dir.join("pods")))?.into_iter().flatten() {
        let entry = entry?;
        let volumes = entry.path().join("volumes");
        if TYPES.iter().any(|kind| volumes.join(kind).exists()) {
            uids.extend(entry.file_name().into_string().ok());
        }
    }
    Ok(uids)
}

fn pod_dir(kubelet_dir: &Path, uid: &str) -> io::Result<PathBuf> {
    Ok(kubelet_dir.join("pods").join(component(uid)?))
}

/// Returns the last two components of a volume's path, or `None` if it holds nothing to back up or,
/// like a host path, has no such path in the kubelet.
fn type_and_name(volume: &Volume) -> Option<(&'static str, &str)> {
    match &volume.source {
        VolumeSource::Empty { .. } | VolumeSource::HugePages { .. } => Some((EMPTY_DIR, volume.name.as_str())),
        VolumeSource::Persistent { volume: name } | VolumeSource::Replicated { volume: name, .. } => {
            Some((LOCAL, name.as_str()))
        }
        VolumeSource::Local { device, .. } => Some((LOCAL, device.name.as_str())),
        VolumeSource::Nfs { volume: name, .. } => Some((NFS, name.as_deref().unwrap_or(&volume.name))),
        VolumeSource::Files { .. }
        | VolumeSource::Host { .. }
        | VolumeSource::HostPersistent { .. }
        | VolumeSource::Csi(_) => None,
    }
}

fn bind_directory(source: &Path, target: &Path) -> io::Result<()> {
    if is_mount_point(target)? {
        return Ok(());
    }
    fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(target)?;
    if let Err(error) = nix::mount::mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>) {
        // A backup of the empty mount point would succeed, and contain no data.
        fs::remove_dir(target)?;
        return Err(error.into());
    }
    Ok(make_private(target)?)
}

fn unbind_directory(target: &Path) -> io::Result<()> {
    detach_stack(target)?;
    fs::remove_dir(target)
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(name: &str, source: VolumeSource) -> Volume {
        Volume { name: name.to_owned(), source, group: None }
    }

    #[test]
    fn root_volumes_appear_at_kubelet_paths_and_keep_their_data() {
        let dir = tempfile::tempdir().unwrap();
        let (kubelet, data) = (dir.path().join("kubelet"), dir.path().join("data"));
        fs::create_dir(&data).unwrap();
        fs::write(data.join("rows"), "1").unwrap();
        let nfs = |volume: Option<&str>| VolumeSource::Nfs {
            volume: volume.map(str::to_owned),
            export: "nas:/media".into(),
            options: Vec::new(),
        };
        let volumes = [
            volume("cache", VolumeSource::Empty { memory: false, size: None, no_exec: false }),
            volume("db", VolumeSource::Persistent { volume: "pvc-1".into() }),
            volume("inline", nfs(None)),
            volume("claimed", nfs(Some("media"))),
        ];
        let sources: BTreeMap<String, String> =
            volumes.iter().map(|volume| (volume.name.clone(), data.display().to_string())).collect();
        for _ in 0..2 {
            bind(&kubelet, "uid-1", &volumes, &sources).unwrap();
        }
        for path in ["empty-dir/cache", "local-volume/pvc-1", "nfs/inline", "nfs/media"] {
            let file = kubelet.join(format!("pods/uid-1/volumes/kubernetes.io~{path}/rows"));
            assert_eq!(fs::read_to_string(file).unwrap(), "1", "{path}");
        }
        assert_eq!(pods(&kubelet).unwrap(), ["uid-1"]);
        for _ in 0..2 {
            unbind(&kubelet, "uid-1").unwrap();
        }
        assert!(!kubelet.join("pods/uid-1").exists());
        assert!(data.join("rows").exists());
    }

    #[test]
    fn root_failed_bind_leaves_no_empty_volume_and_csi_directory_stays() {
        let dir = tempfile::tempdir().unwrap();
        let pod_volumes = dir.path().join("pods/uid-1/volumes");
        let csi = pod_volumes.join("kubernetes.io~csi");
        fs::create_dir_all(&csi).unwrap();
        let volumes = [volume("cache", VolumeSource::Empty { memory: false, size: None, no_exec: false })];
        let sources = BTreeMap::from([("cache".to_owned(), dir.path().join("missing").display().to_string())]);
        let error = bind(dir.path(), "uid-1", &volumes, &sources).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert!(!pod_volumes.join(EMPTY_DIR).join("cache").exists());
        unbind(dir.path(), "uid-1").unwrap();
        assert!(csi.exists());
        assert!(pods(dir.path()).unwrap().is_empty());
    }
}
