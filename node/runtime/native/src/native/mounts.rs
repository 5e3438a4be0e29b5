//! The mounts of a container: its volumes, its pod's shared files, image volumes and its image's
//! `VOLUME` paths. Everything here blocks.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Component, Path, PathBuf},
    time::Duration,
};

use quorate_image::store::{LowerDirectories, check_reserve};
use quorate_oci::{self as oci, MountAccess, MountRestrictions};
use quorate_process::Program;
use quorate_runtime::{
    ContainerSpec, FailureCause, ImageMount, Mount, Propagation, RecursiveReadOnly, RuntimeError,
    host::{termination_message, volume::disk_usage::directory_usage},
};
use rustix::fs::{Mode, OFlags, StatVfsMountFlags};

use super::{command, config::Config, error::Context as _, pod_files, root, staging::Staging};

/// The directory in a bundle with the contents of the image's `VOLUME` paths.
pub(super) const ANONYMOUS_VOLUMES: &str = "volumes";
/// Each `VOLUME` path costs a mount and a copy before any limit of the container applies.
const MAX_ANONYMOUS_VOLUMES: usize = 128;
const COPY_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns whether two paths in a container are the same, apart from links.
pub(super) fn is_same_target(one: &str, other: &str) -> bool {
    Path::new("/").join(one) == Path::new("/").join(other)
}

/// Returns whether one of the container's own volumes is mounted at `target`.
pub(super) fn has_volume_at(spec: &ContainerSpec, target: &str) -> bool {
    let volumes = spec.mounts.iter().map(|mount| &mount.target);
    volumes.chain(spec.image_mounts.iter().map(|mount| &mount.target)).any(|own| is_same_target(own, target))
}

/// Returns the container's volumes, and the pod's shared files that no volume replaces.
pub(super) fn host_paths(
    config: &Config,
    spec: &ContainerSpec,
    has_message_file: bool,
) -> Result<Vec<oci::Mount>, RuntimeError> {
    // A failed creation is retried, whereas a failed start counts as a run of the container.
    for mount in &spec.mounts {
        fs::metadata(&mount.source).context(format_args!("find the volume at {}", mount.source))?;
    }
    let sandbox = config.bundle(&spec.sandbox);
    let mut implicit = Vec::new();
    for name in pod_files::ETC_FILES {
        let access = if spec.read_only_root { MountAccess::ReadOnly } else { MountAccess::ReadWrite };
        implicit.push(bind(&sandbox.join(name), &format!("/etc/{name}"), access));
    }
    let shared_memory = if spec.host_ipc { "/dev/shm".into() } else { sandbox.join(pod_files::SHARED_MEMORY) };
    implicit.push(bind(&shared_memory, "/dev/shm", MountAccess::ReadWrite));
    if has_message_file {
        let file = termination_message::create(&config.dir, spec)?;
        implicit.push(bind(&file, &spec.message_path, MountAccess::ReadWrite));
    }
    implicit.retain(|implicit| !has_volume_at(spec, &implicit.target));
    implicit.extend(log_link_targets(config, spec));
    Ok(spec.mounts.iter().map(volume).chain(implicit).collect())
}

/// Returns the mount with which a log shipper can follow the links in the node's `/var/log/pods`.
fn log_link_targets(config: &Config, spec: &ContainerSpec) -> Option<oci::Mount> {
    let links = config.logs.join("pods");
    let targets = config.logs_dir();
    let sees_links = spec.mounts.iter().any(|mount| links.starts_with(&mount.source));
    // The mount point must not be created in one of the pod's volumes.
    let is_covered = spec.mounts.iter().any(|mount| targets.starts_with(&mount.target));
    (sees_links && !is_covered).then(|| bind(&targets, &targets.to_string_lossy(), MountAccess::ReadOnly))
}

/// Returns where a container will find one of its files: in the innermost mount that covers it, or
/// else in its root.
pub(super) fn locate_file(mounts: &[oci::Mount], root: &Path, file: &str) -> io::Result<oci::AccountFile> {
    let mut innermost = (root, Path::new(file));
    for mount in mounts {
        let oci::MountSource::Bind { path, .. } = &mount.source else { continue };
        if let Ok(rest) = Path::new(file).strip_prefix(Path::new("/").join(&mount.target))
            && rest.as_os_str().len() < innermost.1.as_os_str().len()
        {
            innermost = (Path::new(path), rest);
        }
    }
    let (source, rest) = innermost;
    if rest.as_os_str().is_empty() {
        // The file itself is mounted, so its path is the node's choice.
        return Ok(oci::AccountFile { root: fs::File::open("/")?.into(), path: source.to_owned() });
    }
    // The source may be a FIFO, which must not be opened.
    let root = rustix::fs::open(source, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    Ok(oci::AccountFile { root, path: rest.to_owned() })
}

/// Returns a bind mount without propagation.
pub(super) fn bind(source: &Path, target: &str, access: MountAccess) -> oci::Mount {
    let source = oci::MountSource::Bind {
        path: source.display().to_string(),
        propagation: oci::Propagation::None,
        restrictions: MountRestrictions::default(),
    };
    oci::Mount { source, target: target.to_owned(), access }
}

fn volume(mount: &Mount) -> oci::Mount {
    let propagation = match mount.propagation {
        Propagation::None => oci::Propagation::None,
        Propagation::HostToContainer => oci::Propagation::HostToContainer,
        Propagation::Bidirectional => oci::Propagation::Bidirectional,
    };
    let access = match (mount.read_only, mount.recursive) {
        (false, _) => MountAccess::ReadWrite,
        (true, RecursiveReadOnly::Disabled) => MountAccess::ReadOnly,
        (true, RecursiveReadOnly::IfPossible) => MountAccess::RecursiveReadOnlyIfPossible,
        (true, RecursiveReadOnly::Enabled) => MountAccess::RecursiveReadOnly,
    };
    let source =
        oci::MountSource::Bind { path: mount.source.clone(), propagation, restrictions: MountRestrictions::default() };
    oci::Mount { source, target: mount.target.clone(), access }
}

/// Gives each bind mount the restrictions of its source. Call it when the sources are final.
pub(super) fn inherit_restrictions(mounts: &mut [oci::Mount]) -> Result<(), RuntimeError> {
    for mount in mounts {
        let oci::MountSource::Bind { path, restrictions, .. } = &mut mount.source else { continue };
        let file_system = rustix::fs::statvfs(path.as_str()).context(format_args!("read the mount flags of {path}"))?;
        *restrictions = MountRestrictions {
            read_only: file_system.f_flag.contains(StatVfsMountFlags::RDONLY),
            no_setuid: file_system.f_flag.contains(StatVfsMountFlags::NOSUID),
            no_devices: file_system.f_flag.contains(StatVfsMountFlags::NODEV),
            no_execution: file_system.f_flag.contains(StatVfsMountFlags::NOEXEC),
        };
    }
    Ok(())
}

/// Mounts the image of the container's image volume with this `number`.
pub(super) fn image_volume(
    staging: &Staging,
    number: usize,
    mount: &ImageMount,
    lower: &LowerDirectories,
) -> Result<oci::Mount, RuntimeError> {
    let files = staging.mount_point(&format!("image-{number}")).context("create a mount point for an image volume")?;
    staging.with_layers(lower, |lower| root::mount_read_only(&files, lower))?;
    let source = root::resolve(&files, &format!("/{}", mount.sub_path)).map_err(|error| {
        let what = format!("failed to mount subPath `{}` of the image at {}", mount.sub_path, mount.target);
        RuntimeError::diagnosed(FailureCause::SubPathUnusable, format!("{what}: {error}"))
    })?;
    Ok(bind(&source, &mount.target, MountAccess::Inherited))
}

/// Adds a directory for each of the image's `VOLUME` paths at which nothing else is mounted.
///
/// As with Docker and containerd, it starts with the image's files, is writable although the root may
/// not be, and is not on an overlay, which nested engines need. It is removed with the container.
pub(super) fn add_anonymous_volumes(
    mounts: &mut Vec<oci::Mount>,
    staging: &Staging,
    container_root: &Path,
    paths: &[String],
) -> Result<(), RuntimeError> {
    if paths.is_empty() {
        return Ok(());
    }
    if paths.len() > MAX_ANONYMOUS_VOLUMES {
        let message = format!("the image has {} `VOLUME` paths, and the limit is {MAX_ANONYMOUS_VOLUMES}", paths.len());
        return Err(RuntimeError::Rejected(message));
    }
    // Through a link, the directory could hide a pod's volume, and the pod's data would be removed with it.
    let locate = |path: &str| real_target(container_root, path).context(format_args!("find {path} in the image"));
    let mut taken = BTreeSet::new();
    for mount in &*mounts {
        taken.insert(locate(&mount.target)?);
    }
    for (number, path) in paths.iter().enumerate() {
        let target = locate(path)?;
        // The OCI runtime masks the kernel's files with `/dev/null`, so an image must not supply that.
        let is_reserved = target == Path::new("/") || target == Path::new("/dev") || target.starts_with("/proc");
        if is_reserved || !taken.insert(target) {
            continue;
        }
        let created = create_anonymous_volume(staging, number, container_root, path);
        let source = created.context(format_args!("create the image's volume {path}"))?;
        mounts.extend(source.map(|source| bind(&source, path, MountAccess::ReadWrite)));
    }
    Ok(())
}

/// Returns the path in the container at which a mount at `target` ends up, after the image's links.
fn real_target(container_root: &Path, target: &str) -> io::Result<PathBuf> {
    // As in `config.json`, `..` is removed before any link is followed.
    let mut normalized = PathBuf::new();
    for component in Path::new(target).components() {
        match component {
            Component::Normal(name) => normalized.push(name),
            Component::ParentDir => _ = normalized.pop(),
            Component::Prefix(_) | Component::RootDir | Component::CurDir => {}
        }
    }
    let root_on_host = root::resolve(container_root, "/")?;
    let mut real = PathBuf::from("/");
    let mut names = normalized.iter();
    for name in names.by_ref() {
        real.push(name);
        // The OCI runtime creates the rest, or reports why it cannot.
        let Ok(on_host) = root::resolve(container_root, &real.to_string_lossy()) else { break };
        real = Path::new("/").join(on_host.strip_prefix(&root_on_host).map_err(io::Error::other)?);
    }
    real.extend(names);
    Ok(real)
}

/// Returns the source to mount, or `None` if the image has a file at the path.
fn create_anonymous_volume(
    staging: &Staging,
    number: usize,
    container_root: &Path,
    path: &str,
) -> io::Result<Option<PathBuf>> {
    let original = quorate_fs::if_exists(root::resolve(container_root, path))?;
    if original.as_ref().is_some_and(|original| !original.is_dir()) {
        return Ok(None);
    }
    let parent = staging.bundle.join(ANONYMOUS_VOLUMES);
    fs::create_dir_all(&parent)?;
    let directory = parent.join(number.to_string());
    staging.create_for_root(&directory)?;
    if let Some(original) = original {
        root::copy_owner_and_mode(&original, &directory)?;
        if fs::read_dir(&original)?.next().is_some() {
            // No limit of the container applies yet, and nested paths copy the same files again.
            check_reserve(&directory, directory_usage(&original)?)?;
            // It follows no link, and keeps owners, hard links, holes and extended attributes.
            let copy = Program::new("/bin/cp").args(["-a", "-T", "--"]).arg(&original).arg(&directory);
            command::run(copy, COPY_TIMEOUT)?;
        }
    }
    staging.expose(&directory, &format!("anonymous-{number}")).map(Some)
}
