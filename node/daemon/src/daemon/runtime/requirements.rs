//! What the native runtime needs from a machine.
//!
//! `quorate init`, `quorate doctor` and the daemon use the same checks. They block, and change
//! only temporary directories.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use quorate_host::clock::{SystemClock, SystemRandom};
use quorate_native::{PullConfig, maintenance};
pub use quorate_runtime::RuntimeFeatures;
use quorate_state::data_dir;
use thiserror::Error;

use super::{
    RuntimeFactory, RuntimeSettings,
    oci_runtime::{self, OciRuntimes},
};

/// The first kernel with both `openat2` and volatile overlays.
const MIN_KERNEL: Version = Version::new(5, 10);

/// The cgroup controllers that enforce resource limits.
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

/// The controllers with which the native runtime confines and kills containers. In cgroup v2, both
/// functions are built in.
const NATIVE_V1_CONTROLLERS: [&str; 2] = ["devices", "freezer"];

/// The characters that separate the options of an overlay mount.
const OVERLAY_SEPARATORS: [char; 3] = [',', ':', '\\'];

/// The major and minor number of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    major: u32,
    minor: u32,
}

impl Version {
    pub(super) const fn new(major: u32, minor: u32) -> Self {
        Self { major, minor }
    }

    /// Parses the start of a text such as `6.1.0-18-amd64`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (major, rest) = text.split_once('.')?;
        let minor = rest.split(|character: char| !character.is_ascii_digit()).next()?;
        Some(Self::new(major.parse().ok()?, minor.parse().ok()?))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.major, self.minor)
    }
}

/// A requirement that the machine does not meet.
#[derive(Debug, Error)]
pub enum Unmet {
    /// Neither crun nor runc is usable.
    #[error("there is no usable OCI runtime: {}", reasons.join(", and "))]
    NoOciRuntime {
        /// One sentence about each.
        reasons: Vec<String>,
    },
    /// The operator's OCI runtime is unusable.
    #[error("the OCI runtime {} {because}", name.display())]
    RequestedOciRuntime {
        /// Its name or path.
        name: PathBuf,
        /// The rest of the sentence.
        because: String,
    },
    /// The kernel with this release is too old.
    #[error("Linux {0} is older than {MIN_KERNEL}")]
    OldKernel(String),
    /// Cgroup controllers are missing.
    #[error("{version} lacks the controllers {}, so limits are not enforced", missing.join(", "))]
    Controllers {
        /// `cgroup v1` or `cgroup v2`.
        version: &'static str,
        /// The controllers.
        missing: Vec<&'static str>,
    },
    /// The data directory cannot hold the containers' root file systems.
    #[error("failed to mount an overlay in {}: {error}", data.display())]
    Overlay {
        /// The data directory.
        data: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// SELinux is enforcing.
    #[error("SELinux is enforcing, but does not confine containers, because the native runtime gives them no labels")]
    SeLinux,
    /// The registry settings are invalid, for this reason.
    #[error("{0}")]
    Registries(String),
    /// AppArmor is enabled, but no profile can be loaded.
    #[error("apparmor_parser is missing, so containers run without an AppArmor profile")]
    AppArmorParser,
    /// The program of a RuntimeClass handler is missing.
    #[error("the RuntimeClass handler {name} names {}, which does not exist", program.display())]
    Handler {
        /// The handler.
        name: String,
        /// Its program.
        program: PathBuf,
    },
}

impl Unmet {
    /// Returns whether a machine cannot become a native node.
    #[must_use]
    pub const fn is_fatal(&self) -> bool {
        !matches!(self, Self::SeLinux | Self::AppArmorParser | Self::Handler { .. })
    }

    /// Returns what the operator should do.
    #[must_use]
    pub fn fix(&self) -> String {
        let fix = match self {
            Self::NoOciRuntime { .. } => "install crun or runc, for example with `apt install crun runc`",
            Self::RequestedOciRuntime { .. } => "install it, or change --oci-runtime",
            Self::OldKernel(_) => "upgrade the kernel, or use Docker",
            Self::Controllers { missing, .. } => {
                let parameters: Vec<_> = missing.iter().map(|name| format!("cgroup_enable={name}")).collect();
                let parameters = parameters.join(" ");
                return format!(
                    "add {parameters} to the kernel command line and reboot: on Raspberry Pi OS, append it to the \
                     one line in /boot/firmware/cmdline.txt; in a container, delegate the controllers"
                );
            }
            Self::Overlay { error, .. } if error.kind() == io::ErrorKind::PermissionDenied => "run it as root",
            Self::Overlay { .. } => "choose a --data-dir on ext4, XFS or Btrfs, and load the kernel module overlay",
            Self::SeLinux => "if you need labels, use Docker with \"selinux-enabled\": true",
            Self::Registries(_) => "install that package, or correct that file; see docs/reference/settings.md",
            Self::AppArmorParser => "install the package apparmor, then restart the daemon",
            Self::Handler { .. } => "install the program, or change --runtime-handler",
        };
        fix.to_owned()
    }
}

/// The result of checking one requirement.
#[derive(Debug)]
pub struct Check {
    /// The group of the requirement: `runtime`, `selinux` or `cgroups`.
    pub group: &'static str,
    /// What was found.
    pub outcome: Result<String, Unmet>,
}

/// Checks all requirements. The data directory need not exist.
#[must_use]
pub fn inspect(settings: &RuntimeSettings, data: &Path) -> Vec<Check> {
    let describe = |found: OciRuntimes| format!("native, with {} at {}", found.banner, found.default.display());
    let mut outcomes = vec![oci_runtime::select(settings).map(describe), kernel(), overlay(data)];
    let is_missing = |(_, program): &(&String, &PathBuf)| !program.is_file();
    let missing_handlers = settings.handlers.iter().filter(is_missing);
    let missing_handlers =
        missing_handlers.map(|(name, program)| Unmet::Handler { name: name.clone(), program: program.clone() });
    let registries = PullConfig::check_settings(&settings.registries);
    // These are worth a line only if they are unmet.
    let unmet = [apparmor().err(), registries.err().map(|error| Unmet::Registries(error.to_string()))];
    outcomes.extend(unmet.into_iter().flatten().chain(missing_handlers).map(Err));

    let mut checks: Vec<_> = outcomes.into_iter().map(|outcome| Check { group: "runtime", outcome }).collect();
    checks.extend(is_selinux_enforcing().then_some(Check { group: "selinux", outcome: Err(Unmet::SeLinux) }));
    checks.push(Check { group: "cgroups", outcome: machine_cgroups(&NATIVE_V1_CONTROLLERS) });
    checks
}

/// Probes the kernel for the optional pod features. It works in temporary directories, because a
/// daemon may be using the real ones.
///
/// # Errors
/// Fails if those cannot be created or removed.
pub fn optional_features(settings: &RuntimeSettings, data: &Path) -> io::Result<RuntimeFeatures> {
    let factory = RuntimeFactory::new(settings, data, Arc::new(SystemClock::start()), Arc::new(SystemRandom));
    let mut config = factory.offline_native_config().map_err(io::Error::other)?;
    let (data_dir, run_dir) = (temporary_directory(&config.data_dir)?, temporary_directory(&config.run_dir)?);
    config.data_dir = data_dir.path().to_owned();
    config.run_dir = run_dir.path().to_owned();
    let features = maintenance::optional_features(&config);
    data_dir.close().and(run_dir.close()).map(|()| features)
}

/// Creates a directory on the file system that holds or will hold the absolute `path`.
pub(super) fn temporary_directory(path: &Path) -> io::Result<tempfile::TempDir> {
    let existing = path.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("/"));
    tempfile::Builder::new().prefix(".quorate-check").tempdir_in(existing)
}

/// Checks what no container can start without, and returns the OCI runtimes.
pub(super) fn require(settings: &RuntimeSettings, data: &Path) -> Result<OciRuntimes, Unmet> {
    kernel()?;
    if is_selinux_enforcing() {
        tracing::warn!("{}", Unmet::SeLinux);
    }
    machine_cgroups(&NATIVE_V1_CONTROLLERS)?;
    let programs = oci_runtime::select(settings)?;
    match overlay(data) {
        // The runtime must open on a full disk, because it frees the space.
        Err(Unmet::Overlay { error, .. }) if quorate_raft::is_disk_full(&error) => Ok(programs),
        mounted => mounted.map(|_| programs),
    }
}

fn kernel() -> Result<String, Unmet> {
    // Without `/proc`, the check of the cgroups fails.
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned();
    if Version::parse(&release).is_some_and(|version| version < MIN_KERNEL) {
        return Err(Unmet::OldKernel(release));
    }
    Ok(format!("Linux {release} is recent enough"))
}

/// Returns whether SELinux enforces a policy. Only a policy can make its mode unreadable.
pub(super) fn is_selinux_enforcing() -> bool {
    match fs::read_to_string("/sys/fs/selinux/enforce") {
        Ok(mode) => mode.trim() == "1",
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    }
}

fn apparmor() -> Result<(), Unmet> {
    let is_enabled = fs::read_to_string("/sys/module/apparmor/parameters/enabled").is_ok_and(|it| it.trim() == "Y");
    if is_enabled && !Path::new("/sbin/apparmor_parser").exists() { Err(Unmet::AppArmorParser) } else { Ok(()) }
}

/// Checks the controllers that enforce limits on this machine, and `on_v1` too if it has cgroup v1.
///
/// # Errors
/// Fails if one is missing.
pub fn machine_cgroups(on_v1: &[&'static str]) -> Result<String, Unmet> {
    let unified = fs::read_to_string("/sys/fs/cgroup/cgroup.controllers").ok();
    cgroups(unified.as_deref(), &fs::read_to_string("/proc/cgroups").unwrap_or_default(), on_v1)
}

/// Like [`machine_cgroups`]. `unified` is the list of cgroup v2 controllers, and `legacy` is the table
/// in `/proc/cgroups`, which applies if there is no such list.
///
/// # Errors
/// Fails if a controller is missing.
pub fn cgroups(unified: Option<&str>, legacy: &str, on_v1: &[&'static str]) -> Result<String, Unmet> {
    let is_available = |name: &str| match unified {
        Some(controllers) => controllers.split_whitespace().any(|controller| controller == name),
        // The columns are the name, the hierarchy (0 if not mounted), a count, and 1 if enabled.
        None => legacy.lines().any(|line| {
            let columns: Vec<_> = line.split_whitespace().collect();
            matches!(columns[..], [controller, hierarchy, _, "1"] if controller == name && hierarchy != "0")
        }),
    };
    let (version, required) = match unified {
        Some(_) => ("cgroup v2", CONTROLLERS.to_vec()),
        None => ("cgroup v1", [&CONTROLLERS[..], on_v1].concat()),
    };
    let missing: Vec<_> = required.iter().copied().filter(|name| !is_available(name)).collect();
    if !missing.is_empty() {
        return Err(Unmet::Controllers { version, missing });
    }
    Ok(format!("{version} has the controllers {}", required.join(", ")))
}

fn overlay(data: &Path) -> Result<String, Unmet> {
    match mount_test_overlay(data) {
        Ok(()) => Ok(format!("{} supports overlayfs", data.display())),
        Err(error) => Err(Unmet::Overlay { data: data.to_owned(), error }),
    }
}

/// Mounts an overlay on the file system that holds or will hold the runtime's directory. The type of
/// that file system would not tell, because support depends on its version and its options.
fn mount_test_overlay(data: &Path) -> io::Result<()> {
    let native_dir = std::path::absolute(data_dir::native_dir(data))?;
    if native_dir.to_str().is_none_or(|path| path.contains(OVERLAY_SEPARATORS)) {
        return Err(io::Error::other("the path must be UTF-8 without a comma, a colon or a backslash"));
    }
    let directory = temporary_directory(&native_dir)?;
    let [lower, upper, work, root] = ["lower", "upper", "work", "root"].map(|name| directory.path().join(name));
    [&lower, &upper, &work, &root].into_iter().try_for_each(fs::create_dir)?;
    // Without `volatile`, unmounting would sync the whole disk.
    let options =
        format!("lowerdir={},upperdir={},workdir={},volatile", lower.display(), upper.display(), work.display());
    let options = options + maintenance::overlay_options();
    mount(Some("overlay"), &root, Some("overlay"), MsFlags::empty(), Some(options.as_str()))?;
    // The kernel falls back to a read-only mount if it cannot use the work directory.
    let written = fs::write(root.join("file"), "");
    umount2(&root, MntFlags::MNT_DETACH)?;
    written.and_then(|()| directory.close())
}

#[cfg(test)]
mod tests {
    use quorate_proto::{random::Random as _, testing::SeededRandom};

    use super::*;

    #[test]
    fn versions_are_compared_by_number() {
        for (text, is_supported) in [("5.9.16", false), ("5.10.0-28-amd64", true), ("6.1-rc1", true), ("4.19+", false)]
        {
            assert_eq!(Version::parse(text).unwrap() >= MIN_KERNEL, is_supported, "{text}");
        }
        assert_eq!(["", "5", "5.", "v5.10", "5.99999999999"].map(Version::parse), [None; 5]);
    }

    #[test]
    fn any_suffix_leaves_a_version_unchanged() {
        for seed in 0..300 {
            let mut bytes = [0; 10];
            SeededRandom::new(seed).fill(&mut bytes);
            let version = Version::new(bytes[0].into(), bytes[1].into());
            let text = format!("{version}-{}", String::from_utf8_lossy(&bytes[2..]));
            assert_eq!(Version::parse(&text), Some(version), "seed {seed}");
        }
    }

    #[test]
    fn freezer_is_required_only_on_cgroup_v1() {
        cgroups(Some("cpu memory pids"), "", &NATIVE_V1_CONTROLLERS).unwrap();
        let legacy = "cpu\t1\t1\t1\nmemory\t2\t1\t1\npids\t3\t1\t1\ndevices\t4\t1\t1\nfreezer\t0\t1\t1\n";
        let unmet = cgroups(None, legacy, &NATIVE_V1_CONTROLLERS).unwrap_err();
        assert!(unmet.fix().starts_with("add cgroup_enable=freezer to"), "{unmet}");
    }

    #[test]
    fn root_overlay_check_leaves_nothing_and_refuses_an_overlay() {
        let directory = tempfile::tempdir().unwrap();
        overlay(&directory.path().join("not/yet")).unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
        assert!(overlay(&directory.path().join("a,b")).unwrap_err().to_string().contains("comma"));

        // This is the root file system of a node in a container.
        let [lower, upper, work, root] = ["lower", "upper", "work", "root"].map(|name| directory.path().join(name));
        [&lower, &upper, &work, &root].into_iter().try_for_each(fs::create_dir).unwrap();
        let options = format!("lowerdir={},upperdir={},workdir={}", lower.display(), upper.display(), work.display());
        mount(Some("overlay"), &root, Some("overlay"), MsFlags::empty(), Some(options.as_str())).unwrap();
        let nested = overlay(&root);
        umount2(&root, MntFlags::MNT_DETACH).unwrap();
        assert!(nested.unwrap_err().fix().contains("--data-dir"));
    }
}
