//! The cgroups of containers and monitors, in cgroup v1 and v2. Each is `<parent>/<ID>`.
//!
//! The containers of a pod with pod-level limits are one level deeper. Its monitor is not, so the
//! pod cannot starve it. Methods take a cgroup's path relative to the parent.
//!
//! Invariant: only leaves have processes, as cgroup v2 requires.

use std::{
    fmt::Display,
    fs, io,
    num::NonZeroU64,
    path::{Component, Path, PathBuf},
};

use nix::{
    errno::Errno,
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use procfs::process::Process;
use quorate_fs::if_exists;
use quorate_oci::{CgroupVersion, Mount, MountAccess, MountRestrictions, MountSource, Propagation};
use quorate_runtime::{CPU_PERIOD, FreezerState, Limits, RuntimeError, host::freezer::Freezer};

use super::error::Context as _;

const ROOT: &str = "/sys/fs/cgroup";

/// The controllers of v2 that containers use. `memory` is first: the kernel refuses it for a cgroup
/// with processes, whereas `cpu` would turn that cgroup into a threaded domain.
const CONTROLLERS: [&str; 6] = ["memory", "io", "hugetlb", "cpu", "cpuset", "pids"];

/// Returns the cgroup with a pod's limits. It must not contain the sandbox's whole ID, by which the
/// sandbox's own processes are recognised.
pub(super) fn pod_name(sandbox: &str) -> String {
    format!("pod-{}", sandbox.get(..32).unwrap_or(sandbox))
}

/// Returns the cgroup of a sandbox's pause container, which is also its ID in the OCI runtime.
pub(super) fn pause_name(sandbox: &str) -> String {
    format!("{sandbox}-pause")
}

/// The mounted hierarchies.
#[derive(Debug)]
pub(super) struct Cgroups {
    pub(super) version: CgroupVersion,
    mount_points: Vec<PathBuf>,
    /// Whether the mounts of v1 show only a subtree, as they do inside a container.
    is_subtree: bool,
    /// Relative to each mount point.
    parent: PathBuf,
}

impl Cgroups {
    pub(super) fn discover(parent: &str) -> Result<Self, RuntimeError> {
        let relative = Path::new(parent.strip_prefix('/').unwrap_or_default());
        let is_plain = relative.components().all(|part| matches!(part, Component::Normal(_)));
        if relative.as_os_str().is_empty() || !is_plain {
            return Err(RuntimeError::Rejected(format!("the parent cgroup {parent:?} must be a path like /quorate")));
        }
        if Path::new(ROOT).join("cgroup.controllers").exists() {
            return Ok(Self {
                version: CgroupVersion::V2,
                mount_points: vec![ROOT.into()],
                is_subtree: false,
                parent: relative.into(),
            });
        }
        let mounts = Process::myself().and_then(|process| process.mountinfo()).context("read the mount table")?;
        let cgroups = mounts.0.into_iter().filter(|mount| matches!(mount.fs_type.as_str(), "cgroup" | "cgroup2"));
        // The table also lists mounts that a later one hides.
        let visible: Vec<_> = cgroups
            .filter(|mount| mount.mount_point.starts_with(ROOT) && mount.mount_point.join("cgroup.procs").exists())
            .collect();
        let is_subtree = visible.iter().any(|mount| mount.root != "/");
        let mut mount_points: Vec<_> = visible.into_iter().map(|mount| mount.mount_point).collect();
        // A system container may have several mounts on top of each other.
        mount_points.sort();
        mount_points.dedup();
        Ok(Self { version: CgroupVersion::V1, mount_points, is_subtree, parent: relative.into() })
    }

    /// Returns the mounts that show a container its own limits, if the OCI runtime cannot be left to
    /// make them. crun takes every mount for the root of its hierarchy, and would show the node's.
    pub(super) fn mounts_of(&self, id: &str) -> io::Result<Vec<Mount>> {
        if !self.is_subtree {
            return Ok(Vec::new());
        }
        let root = MountSource::Tmpfs { size_bytes: NonZeroU64::new(4096), mode: 0o555, is_executable: false };
        let mut mounts = vec![Mount { source: root, target: ROOT.to_owned(), access: MountAccess::ReadWrite }];
        // A source must exist before the OCI runtime starts.
        for directory in self.create(id)? {
            let Some(hierarchy) = self.mount_points.iter().find(|path| directory.starts_with(path)) else { continue };
            let source = MountSource::Bind {
                path: directory.display().to_string(),
                propagation: Propagation::None,
                restrictions: MountRestrictions::default(),
            };
            mounts.push(Mount { source, target: hierarchy.display().to_string(), access: MountAccess::ReadOnly });
        }
        Ok(mounts)
    }

    /// Returns a cgroup's path within the hierarchies.
    pub(super) fn path(&self, id: &str) -> String {
        format!("/{}/{id}", self.parent.display())
    }

    /// Returns the directory with a controller's files.
    pub(super) fn directory(&self, controller: &str, id: &str) -> PathBuf {
        match self.version {
            CgroupVersion::V1 => Path::new(ROOT).join(controller).join(&self.parent).join(id),
            CgroupVersion::V2 => Path::new(ROOT).join(&self.parent).join(id),
        }
    }

    fn directories(&self, id: &str) -> impl Iterator<Item = PathBuf> {
        self.mount_points.iter().map(move |mount_point| mount_point.join(&self.parent).join(id))
    }

    /// Returns whether containers can have limits of this controller.
    pub(super) fn has_controller(&self, controller: &str) -> bool {
        match self.version {
            CgroupVersion::V1 => Path::new(ROOT).join(controller).join("cgroup.procs").exists(),
            CgroupVersion::V2 => fs::read_to_string(Path::new(ROOT).join("cgroup.controllers"))
                .is_ok_and(|available| has_word(&available, controller)),
        }
    }

    pub(super) fn has_swap_accounting(&self) -> bool {
        match self.version {
            CgroupVersion::V1 => Path::new(ROOT).join("memory/memory.memsw.limit_in_bytes").exists(),
            // The root has no such file. The parent has it once `prepare` has run.
            CgroupVersion::V2 => self.directory("memory", "memory.swap.max").exists(),
        }
    }

    /// In v2, creates the parent and makes the controllers available to its children. Idempotent.
    pub(super) fn prepare(&self) -> io::Result<()> {
        match self.version {
            CgroupVersion::V1 => Ok(()),
            CgroupVersion::V2 => enable_controllers_down_to(Path::new(ROOT), &self.parent),
        }
    }

    /// Creates the cgroups of a monitor, and returns their directories.
    pub(super) fn create(&self, id: &str) -> io::Result<Vec<PathBuf>> {
        // A restart of the pods' unit removes the parent.
        if !self.directory("memory", "").exists() {
            self.prepare()?;
        }
        // A new cpuset of v1 has no CPUs, and accepts no process.
        let directories: Vec<_> =
            self.directories(id).filter(|path| !path.starts_with("/sys/fs/cgroup/cpuset")).collect();
        directories.iter().try_for_each(fs::create_dir_all)?;
        Ok(directories)
    }

    /// Creates the cgroup of a pod, whose children share its limits.
    pub(super) fn create_with_limits(&self, id: &str, limits: &Limits) -> io::Result<()> {
        self.create(id)?;
        match self.version {
            // Before Linux 5.11, children can be exempt from the limit.
            CgroupVersion::V1 => write(&self.directory("memory", id), "memory.use_hierarchy", 1)?,
            CgroupVersion::V2 => enable_controllers_down_to(Path::new(ROOT), &self.parent.join(id))?,
        }
        self.set_limits(id, limits)
    }

    /// Sends `SIGKILL` to all processes, without waiting. Returns whether there were any.
    ///
    /// Without `cgroup.kill`, the child of a fork that is under way can be missed. The caller must
    /// therefore repeat this until there are none.
    pub(super) fn kill(&self, id: &str) -> io::Result<bool> {
        let top = self.directory("freezer", id);
        if self.version == CgroupVersion::V2 {
            let events = unless_removed(fs::read_to_string(top.join("cgroup.events")))?.unwrap_or_default();
            if !events.lines().any(|line| line == "populated 1") {
                return Ok(false);
            }
            // The file exists since Linux 5.14.
            if unless_removed(write(&top, "cgroup.kill", 1))?.is_some() {
                return Ok(true);
            }
        }
        let directories = with_descendants(top.clone())?;
        // Processes that are freezing can neither begin a fork nor exit. Otherwise one could free its PID
        // before the signal, or pass its work to a child and make the cgroup seem empty.
        unless_removed(self.freezer_at(top).request(FreezerState::Frozen))?;
        let had_processes = kill_processes(&directories);
        // In v1, a frozen process does not die.
        for directory in directories {
            unless_removed(self.freezer_at(directory).request(FreezerState::Thawed))?;
        }
        had_processes
    }

    /// Removes a cgroup from all hierarchies. Returns `false` if it still has a process.
    pub(super) fn remove(&self, id: &str) -> io::Result<bool> {
        for top in self.directories(id) {
            for directory in with_descendants(top)?.iter().rev() {
                match unless_removed(fs::remove_dir(directory)) {
                    Err(error) if error.kind() == io::ErrorKind::ResourceBusy => return Ok(false),
                    removed => removed?,
                };
            }
        }
        Ok(true)
    }

    pub(super) fn freezer(&self, id: &str) -> Freezer {
        self.freezer_at(self.directory("freezer", id))
    }

    const fn freezer_at(&self, directory: PathBuf) -> Freezer {
        match self.version {
            CgroupVersion::V1 => Freezer::V1(directory),
            CgroupVersion::V2 => Freezer::V2(directory),
        }
    }

    /// Writes the limits that are set, and leaves the others as they are.
    pub(super) fn set_limits(&self, id: &str, limits: &Limits) -> io::Result<()> {
        let (cpu, memory) = (self.directory("cpu", id), self.directory("memory", id));
        if let Ok(shares @ 1..) = u64::try_from(limits.cpu_shares) {
            match self.version {
                CgroupVersion::V1 => write(&cpu, "cpu.shares", shares)?,
                CgroupVersion::V2 => write(&cpu, "cpu.weight", quorate_oci::cpu_weight(shares))?,
            }
        }
        match (limits.cpu_quota, self.version) {
            (Some(quota), CgroupVersion::V1) => {
                write(&cpu, "cpu.cfs_period_us", CPU_PERIOD)?;
                write(&cpu, "cpu.cfs_quota_us", quota)?;
            }
            (Some(quota), CgroupVersion::V2) => write(&cpu, "cpu.max", format!("{quota} {CPU_PERIOD}"))?,
            (None, _) => {}
        }
        match (limits.memory, self.version) {
            (Some(bytes), CgroupVersion::V1) => set_memory_v1(&memory, bytes),
            (Some(bytes), CgroupVersion::V2) => {
                write(&memory, "memory.max", bytes)?;
                if_exists(write(&memory, "memory.swap.max", 0)).map(drop)
            }
            (None, _) => Ok(()),
        }
    }
}

/// Creates the v2 cgroup `path` below `root`, and enables the controllers in it and in its ancestors.
/// It writes nothing where they are enabled, as in the ancestors that systemd manages.
fn enable_controllers_down_to(root: &Path, path: &Path) -> io::Result<()> {
    let mut directory = root.to_owned();
    enable_controllers(&directory)?;
    for name in path {
        directory.push(name);
        fs::create_dir_all(&directory)?;
        enable_controllers(&directory)?;
    }
    Ok(())
}

fn enable_controllers(directory: &Path) -> io::Result<()> {
    let available = fs::read_to_string(directory.join("cgroup.controllers"))?;
    let enabled = fs::read_to_string(directory.join("cgroup.subtree_control"))?;
    for controller in missing_controllers(&available, &enabled) {
        match write(directory, "cgroup.subtree_control", format_args!("+{controller}")) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                let cause = "has processes, so its children cannot have limits; move them to a cgroup below it";
                return Err(io::Error::other(format!("the cgroup {} {cause}", directory.display())));
            }
            // For example, real-time processes prevent `cpu`. Only a container that needs it then fails.
            Err(error) => {
                tracing::warn!(%error, controller, cgroup = %directory.display(), "failed to enable a controller");
            }
        }
    }
    Ok(())
}

fn missing_controllers(available: &str, enabled: &str) -> Vec<&'static str> {
    CONTROLLERS.into_iter().filter(|name| has_word(available, name) && !has_word(enabled, name)).collect()
}

fn has_word(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|other| other == word)
}

/// Returns `None` if the cgroup does not exist, or was removed after its file was opened.
fn unless_removed<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.raw_os_error() == Some(Errno::ENODEV as i32) => Ok(None),
        result => if_exists(result),
    }
}

fn processes(directories: &[PathBuf]) -> io::Result<Vec<Pid>> {
    let mut found = Vec::new();
    for directory in directories {
        let list = unless_removed(fs::read_to_string(directory.join("cgroup.procs")))?.unwrap_or_default();
        // A process outside this PID namespace is listed as 0, which would mean our own group.
        found.extend(list.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0).map(Pid::from_raw));
    }
    Ok(found)
}

/// Returns whether there were any.
fn kill_processes(directories: &[PathBuf]) -> io::Result<bool> {
    let found = processes(directories)?;
    for pid in &found {
        match kill(*pid, Signal::SIGKILL) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(!found.is_empty())
}

/// The limit of memory and swap together may never be below that of memory.
fn set_memory_v1(directory: &Path, bytes: i64) -> io::Result<()> {
    let current = fs::read_to_string(directory.join("memory.limit_in_bytes"))?;
    let is_raised = current.trim().parse::<i64>().is_ok_and(|current| bytes > current);
    let set_total = || if_exists(write(directory, "memory.memsw.limit_in_bytes", bytes)).map(drop);
    if is_raised {
        set_total()?;
    }
    write(directory, "memory.limit_in_bytes", bytes)?;
    set_total()
}

/// Writes an existing file, so that a missing one is reported as such.
fn write(directory: &Path, file: &str, value: impl Display) -> io::Result<()> {
    let mut file = fs::File::options().write(true).open(directory.join(file))?;
    io::Write::write_all(&mut file, value.to_string().as_bytes())
}

/// Returns a cgroup and those below it, each after its parent.
fn with_descendants(top: PathBuf) -> io::Result<Vec<PathBuf>> {
    let (mut found, mut open) = (Vec::new(), vec![top]);
    while let Some(directory) = open.pop() {
        for child in unless_removed(fs::read_dir(&directory))?.into_iter().flatten() {
            let child = child?;
            if child.file_type()?.is_dir() {
                open.push(child.path());
            }
        }
        found.push(directory);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_controllers_are_enabled_and_memory_is_first() {
        assert_eq!(missing_controllers("cpuset cpu memory rdma pids\n", "cpuset\n"), ["memory", "cpu", "pids"]);
        assert_eq!(missing_controllers("cpuset memory\n", "cpuset memory\n"), [""; 0]);
    }
}
