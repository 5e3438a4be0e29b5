//! Facts about the machine and its OCI runtime. Everything here blocks.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use nix::{
    sched::{CpuSet, sched_getaffinity},
    unistd::Pid,
};
use parking_lot::Mutex;
use procfs::{Current as _, Meminfo, process::Process};
use quorate_fs::if_exists;
use quorate_oci::{Architecture, CapabilitySet, Host, KernelVersion};
use quorate_process::Program;

pub(super) use super::features::probe as features;
use quorate_runtime::{
    AvailableResources, RESERVED_CPU, RuntimeError, RuntimeFeatures, RuntimeInfo,
    host::{
        device::{Devices, discover_for_bundles},
        huge_pages, node_stats, oom_score, security_profile,
        volume::disk_usage,
    },
};

use super::{
    cgroup::Cgroups,
    command::{self, SHORT_TIMEOUT},
    config::Config,
    device,
    error::{Context as _, unsupported},
};

/// How long a failed probe counts. Its cause may pass, as a full disk does.
const PROBE_RETRY_INTERVAL: Duration = Duration::from_secs(600);
/// Compiling a profile is slow on a small machine.
const APPARMOR_TIMEOUT: Duration = Duration::from_secs(120);

/// The facts that are too expensive to find out for each health check.
#[derive(Default)]
pub(super) struct Machine {
    version: Mutex<Option<ProgramVersion>>,
    features: Mutex<Option<ProbedFeatures>>,
    devices: Mutex<Devices>,
    has_loaded_apparmor: AtomicBool,
}

/// The version of one file of the OCI runtime.
struct ProgramVersion {
    inode: u64,
    changed: i64,
    version: String,
}

#[derive(Clone, Copy)]
struct ProbedFeatures {
    features: RuntimeFeatures,
    at_nanos: u64,
}

/// Returns the architecture in Kubernetes notation.
pub(super) fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn kernel_release() -> Result<String, RuntimeError> {
    Ok(fs::read_to_string("/proc/sys/kernel/osrelease").context("read the kernel's release")?.trim().to_owned())
}

/// Counts the CPUs that the daemon may use, as Docker does.
fn count_cpus() -> Result<u32, RuntimeError> {
    let allowed = sched_getaffinity(Pid::this()).context("count the CPUs")?;
    let count = (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu) == Ok(true)).count();
    Ok(u32::try_from(count).unwrap_or(u32::MAX))
}

impl Machine {
    pub(super) fn info(&self, config: &Config, now_nanos: u64) -> Result<RuntimeInfo, RuntimeError> {
        let version = self.version(&config.oci_runtime).map_err(|error| RuntimeError::Unavailable {
            runtime: format!("the OCI runtime {}", config.oci_runtime.display()),
            because: error.to_string(),
            hint: "install crun (`apt-get install crun`) or runc".to_owned(),
        })?;
        let release = if_exists(fs::read_to_string("/etc/os-release")).context("read /etc/os-release")?;
        let release = release.unwrap_or_default();
        let os_image = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME=")).unwrap_or("Linux");
        let mut devices = self.devices.lock();
        devices.update(discover_for_bundles(&config.devices));
        Ok(RuntimeInfo {
            version: format!("native://{version}"),
            kernel: kernel_release()?,
            os_image: os_image.trim_matches('"').to_owned(),
            architecture: architecture().to_owned(),
            machine: quorate_runtime::MachineIds::read(),
            cpus: count_cpus()?,
            reserved_cpu: RESERVED_CPU,
            memory: Meminfo::current().context("read the size of the memory")?.mem_total,
            huge_pages: huge_pages::capacity(),
            storage: disk_usage::size(&config.dir),
            devices: devices.offered.keys().cloned().collect(),
            withheld: devices.withheld.clone(),
            features: self.features(config, now_nanos),
        })
    }

    /// Runs the program only if its file has changed since the last call.
    fn version(&self, program: &Path) -> io::Result<String> {
        let file = fs::metadata(program)?;
        let mut known = self.version.lock();
        if let Some(known) = known.as_ref().filter(|known| (known.inode, known.changed) == (file.ino(), file.ctime())) {
            return Ok(known.version.clone());
        }
        let output = command::run(Program::new(program).arg("--version"), SHORT_TIMEOUT)?;
        // The line is like `crun version 1.8.1`, and a warning may precede it.
        let line = output.lines().find(|line| line.contains(" version ")).or_else(|| output.lines().next());
        let version = line.unwrap_or_default().replace(" version ", "-");
        *known = Some(ProgramVersion { inode: file.ino(), changed: file.ctime(), version: version.clone() });
        Ok(version)
    }

    pub(super) fn features(&self, config: &Config, now_nanos: u64) -> RuntimeFeatures {
        let mut known = self.features.lock();
        let is_current = |probed: &ProbedFeatures| {
            let age = Duration::from_nanos(now_nanos.abs_diff(probed.at_nanos));
            probed.features == RuntimeFeatures::ALL || age < PROBE_RETRY_INTERVAL
        };
        let probed = known.filter(is_current);
        let probed = probed.unwrap_or_else(|| ProbedFeatures { features: features(config), at_nanos: now_nanos });
        known.insert(probed).features
    }

    /// Loads the default profile, if the machine has AppArmor. The first call replaces that of an
    /// earlier release, and later ones restore it if it was unloaded.
    pub(super) fn load_apparmor_profile(&self, config: &Config) -> Result<(), RuntimeError> {
        let Some(loaded) = apparmor_profiles()? else { return Ok(()) };
        if loaded.contains(quorate_oci::APPARMOR_PROFILE_NAME) && self.has_loaded_apparmor.load(Ordering::Relaxed) {
            return Ok(());
        }
        let file = tempfile::NamedTempFile::new_in(&config.run_dir).context("write the default AppArmor profile")?;
        fs::write(&file, quorate_oci::apparmor_profile()).context("write the default AppArmor profile")?;
        let parser = Program::new(security_profile::PARSER).args(["--replace", "--skip-cache"]).arg(file.path());
        command::run(parser, APPARMOR_TIMEOUT).context("load the default AppArmor profile")?;
        self.has_loaded_apparmor.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Returns the names of the loaded profiles, or `None` without AppArmor.
fn apparmor_profiles() -> Result<Option<BTreeSet<String>>, RuntimeError> {
    // Each line is like `name (enforce)`.
    let names = |list: String| list.lines().filter_map(|line| Some(line.rsplit_once(" (")?.0.to_owned())).collect();
    Ok(security_profile::loaded_apparmor()?.map(names))
}

pub(super) fn available_resources(config: &Config) -> Result<AvailableResources, RuntimeError> {
    node_stats::measure(&config.dir, &BTreeSet::from([config.data_dir.clone()]), &config.images_dir())
        .ok_or_else(|| RuntimeError::NotFound(format!("failed to measure the disk of {}", config.data_dir.display())))
}

/// Returns what the machine can enforce. Its devices are listed only on request.
pub(super) fn host(cgroups: &Cgroups, with_devices: bool) -> Result<Host, RuntimeError> {
    let architecture = match architecture() {
        "amd64" => Architecture::Amd64,
        "arm64" => Architecture::Arm64,
        other => return Err(unsupported(&format!("the architecture {other}"))),
    };
    let release = kernel_release()?;
    let status = Process::myself().and_then(|process| process.status()).context("read the daemon's capabilities")?;
    Ok(Host {
        architecture,
        kernel: KernelVersion::parse(&release).ok_or_else(|| unsupported(&format!("the kernel {release}")))?,
        capabilities: CapabilitySet::from_mask(status.capbnd.unwrap_or(status.capprm)),
        cgroup_version: cgroups.version,
        has_swap_accounting: cgroups.has_swap_accounting(),
        min_oom_score: i32::try_from(oom_score::floor()).unwrap_or_default(),
        apparmor_profiles: apparmor_profiles()?,
        devices: if with_devices { device::all()? } else { Vec::new() },
    })
}
