//! The bundle of a container: its root, and the translation of its spec to `config.json`.

use std::{num::NonZeroU32, path::Path};

use nix::sys::signal::Signal;
use quorate_image::{config::ImageConfig, store::LowerDirectories};
use quorate_oci::{self as oci, Accounts, ConfigError, Conventions, Memberships, Namespace, UserError, UserRequest};
use quorate_runtime::{
    CPU_PERIOD, ContainerSpec, FailureCause, RuntimeError, SecurityProfile,
    host::{
        self, security_profile,
        volume::{fs_group::RemappedRoot, subpath},
    },
};

use super::{
    containers::{Containers, Entry},
    device,
    error::{Context as _, not_running},
    machine, mounts,
    record::{self, CONFIG_FILE, PodMonitor, Workload},
    root,
    seccomp_cache::FilterKey,
    staging::Staging,
};

/// The real-time signals, as the C library numbers them.
const SIGRTMIN: i32 = 34;
const SIGRTMAX: i32 = 64;

/// The layers of a container's images.
pub(super) struct Layers {
    pub(super) root: LowerDirectories,
    /// One for each image volume.
    pub(super) mounted: Vec<LowerDirectories>,
}

/// Parses a signal's name or number. An empty string means `SIGTERM`.
pub(super) fn parse_signal(text: &str) -> Result<i32, RuntimeError> {
    let uppercase = text.to_ascii_uppercase();
    let name = uppercase.strip_prefix("SIG").unwrap_or(&uppercase);
    let with_offset =
        |base: i32, offset: &str| base.checked_add(if offset.is_empty() { 0 } else { offset.parse().ok()? });
    let number = if text.is_empty() {
        Some(Signal::SIGTERM as i32)
    } else if let Some(offset) = name.strip_prefix("RTMIN") {
        with_offset(SIGRTMIN, offset)
    } else if let Some(offset) = name.strip_prefix("RTMAX") {
        with_offset(SIGRTMAX, offset)
    } else {
        name.parse().ok().or_else(|| Some(format!("SIG{name}").parse::<Signal>().ok()? as i32))
    };
    let invalid = || RuntimeError::Rejected(format!("invalid stop signal {text:?}: use a name such as SIGTERM"));
    number.filter(|number| (1..=SIGRTMAX).contains(number)).ok_or_else(invalid)
}

impl Containers {
    /// Mounts a container's root and writes its configuration.
    pub(super) fn write_bundle(
        &self,
        entry: &Entry,
        mut spec: ContainerSpec,
        image: &ImageConfig,
        layers: &Layers,
    ) -> Result<(), RuntimeError> {
        let (record, workload) = (&entry.record, entry.record.workload()?);
        let sandbox_entry = self.get(&spec.sandbox)?;
        let sandbox = sandbox_entry.record.sandbox()?;
        // If the sandbox has ended, the start fails.
        let monitor = sandbox_entry.state.lock().status.monitor.clone().ok_or_else(|| not_running(&spec.sandbox))?;
        let mut namespaces = monitor.namespaces(sandbox);
        namespaces.pid = self.pid_namespace(&spec, workload, &monitor)?;
        if spec.host_ipc {
            namespaces.ipc = Namespace::Host;
        }

        host::host_devices::check(&spec.host_devices)?;
        host::device::create_mount_sources(&spec.plugin_devices.mount_sources)?;
        subpath::mount(&self.config.dir, &mut spec, RemappedRoot::default())?;
        let bundle = self.config.bundle(&record.id);
        self.config.create_log_dir(&record.id).context("create the directory for the container's log")?;
        let staging = Staging::create(&self.config, &record.id, bundle.clone(), self.id_mapping(sandbox)?)?;
        let root = staging.mount_point(root::MOUNT_POINT).context("create the container's root")?;
        staging.with_layers(&layers.root, |lower| root::mount(&bundle, &root, lower, spec.keeps_files))?;
        let mut mounts = mounts::host_paths(&self.config, &spec, workload.has_message_file)?;
        let user = user(&spec, image, &root, &mounts)?;
        staging.idmap_volumes(&mut mounts)?;
        for (number, (mount, lower)) in spec.image_mounts.iter().zip(&layers.mounted).enumerate() {
            mounts.push(mounts::image_volume(&staging, number, mount, lower)?);
        }

        let rules = spec.options.device_cgroup_rules.iter().map(|rule| rule.parse());
        let mut container = oci::Container {
            root: root.display().to_string(),
            read_only_root: spec.read_only_root,
            process: process(&spec, image, &sandbox.hostname, user),
            privileged: spec.privileged,
            conventions: if spec.is_of_compose { Conventions::Docker } else { Conventions::Kubelet },
            no_new_privileges: spec.no_new_privileges,
            capabilities: oci::Capabilities {
                add: spec.add_capabilities.clone(),
                drop: spec.drop_capabilities.clone(),
            },
            seccomp: seccomp(&spec, &self.config.seccomp)?,
            apparmor: match spec.apparmor.clone() {
                None => oci::AppArmor::Unspecified,
                Some(SecurityProfile::RuntimeDefault) => oci::AppArmor::RuntimeDefault,
                Some(SecurityProfile::Unconfined) => oci::AppArmor::Unconfined,
                Some(SecurityProfile::Localhost(name)) => oci::AppArmor::Localhost(name),
            },
            unmasked_proc: spec.unmasked_proc,
            namespaces,
            hostname: None,
            // A sandbox has no process in the pod's namespaces, so each container sets them.
            sysctls: sandbox.sysctls.clone(),
            mounts,
            devices: device::requested(&spec)?,
            device_rules: rules.collect::<Result<_, _>>().map_err(|error| invalid(&error))?,
            cgroup_path: self.cgroups.path(&record.cgroup()),
            resources: resources(&spec),
            oom_score: i32::try_from(spec.limits.oom_score).unwrap_or(i32::MAX),
            hooks: Vec::new(),
            annotations: spec.plugin_devices.annotations.clone(),
        };
        // The OCI runtime would fail. The agent tries again after the start, and reports the missing limit.
        if !spec.huge_pages.is_empty() && !self.cgroups.has_controller("hugetlb") {
            container.resources.huge_pages.clear();
        }
        if let Some(directory) = &container.process.working_dir {
            root::create_link_targets(&root, directory)
                .context(format_args!("create the working directory {directory}"))?;
        }
        device::inject(&mut container, &spec, &self.config.devices)?;
        mounts::add_anonymous_volumes(&mut container.mounts, &staging, &root, &image.volumes)?;
        let mounts_own_cgroups = container.mounts.iter().any(|mount| Path::new(&mount.target).starts_with("/sys"));
        if !spec.privileged && !mounts_own_cgroups {
            container
                .mounts
                .extend(self.cgroups.mounts_of(&record.cgroup()).context("create the container's cgroups")?);
        }
        mounts::inherit_restrictions(&mut container.mounts)?;
        let uncompiled_filter = self.write_config(&bundle, &workload.runtime, &container)?;
        entry.state.lock().uncompiled_filter = uncompiled_filter;
        Ok(())
    }

    fn pid_namespace(
        &self,
        spec: &ContainerSpec,
        workload: &Workload,
        monitor: &PodMonitor,
    ) -> Result<Namespace, RuntimeError> {
        let owner = if spec.host_pid {
            return Ok(Namespace::Host);
        } else if spec.share_processes {
            let missing = || RuntimeError::Rejected("the pod's sandbox has no PID namespace to share".to_owned());
            monitor.pause.ok_or_else(missing)?.pid.cast_signed()
        } else if let Some(target) = &workload.process_target {
            self.main_pid(&*self.get(target)?)?
        } else {
            return Ok(Namespace::New);
        };
        Ok(Namespace::Join(format!("/proc/{owner}/ns/pid")))
    }

    /// Writes a bundle's `config.json`. Returns its seccomp profile if the filter is worth learning.
    pub(super) fn write_config(
        &self,
        bundle: &Path,
        runtime: &Path,
        container: &oci::Container,
    ) -> Result<Option<FilterKey>, RuntimeError> {
        // In a user namespace, the host's devices would belong to nobody.
        let gets_host_devices = container.privileged && container.namespaces.user.is_none();
        let host = machine::host(&self.cgroups, gets_host_devices)?;
        let mut config = oci::Config::new(container, &host).map_err(|error| invalid(&error))?;
        let profile = config.seccomp_profile().filter(|_| container.seccomp == oci::Seccomp::RuntimeDefault);
        let mut uncompiled = profile.map(|profile| FilterKey { runtime: runtime.to_owned(), profile });
        if let Some(filter) = uncompiled.as_ref().and_then(|key| self.seccomp_cache.get(key)) {
            config.set_compiled_seccomp(filter);
            uncompiled = None;
        }
        record::write(&bundle.join(CONFIG_FILE), &config)?;
        Ok(uncompiled)
    }
}

fn invalid(error: &ConfigError) -> RuntimeError {
    let message = quorate_proto::error::chain(error);
    match error {
        ConfigError::NoCommand => RuntimeError::diagnosed(FailureCause::CommandNotFound, message),
        _ => RuntimeError::Rejected(message),
    }
}

fn user(
    spec: &ContainerSpec,
    image: &ImageConfig,
    root: &Path,
    mounts: &[oci::Mount],
) -> Result<oci::User, RuntimeError> {
    let user = match spec.user.as_deref() {
        None | Some("") => image.user.clone(),
        Some(group) if group.starts_with(':') => format!("{}{group}", image.user.split(':').next().unwrap_or_default()),
        Some(user) => user.to_owned(),
    };
    let groups: Vec<_> = spec.groups.iter().map(i64::to_string).chain(spec.options.groups.iter().cloned()).collect();
    let has_run_as_group = !spec.is_of_compose && spec.user.as_ref().is_some_and(|user| user.contains(':'));
    let memberships = match (spec.strict_groups, has_run_as_group) {
        (true, _) => Memberships::Never,
        (false, true) => Memberships::Always,
        (false, false) => Memberships::UnlessGroupIsNamed,
    };
    let request = UserRequest { user: &user, groups: &groups, memberships };
    let locate = |file| mounts::locate_file(mounts, root, file).context(format_args!("find the container's {file}"));
    let user = Accounts::read_files(&locate("/etc/passwd")?, &locate("/etc/group")?)
        .and_then(|accounts| accounts.resolve(&request))
        .map_err(|error| {
            let message = quorate_proto::error::chain(&error);
            match error {
                UserError::UnknownUser(_) => RuntimeError::diagnosed(FailureCause::UnknownUser, message),
                UserError::UnknownGroup(_) => RuntimeError::diagnosed(FailureCause::UnknownGroup, message),
                _ => RuntimeError::Rejected(message),
            }
        })?;
    if spec.run_as_non_root && user.uid == 0 {
        return Err(RuntimeError::Rejected("the container has `runAsNonRoot`, but would run as root".to_owned()));
    }
    Ok(user)
}

fn process(spec: &ContainerSpec, image: &ImageConfig, hostname: &str, user: oci::User) -> oci::Process {
    let program = if spec.command.is_empty() { &image.entrypoint } else { &spec.command };
    let arguments = if spec.command.is_empty() && spec.args.is_empty() { &image.cmd } else { &spec.args };
    let mut env = vec![("HOSTNAME".to_owned(), hostname.to_owned())];
    let inherited = image.env.iter().filter_map(|variable| variable.split_once('='));
    env.extend(inherited.map(|(name, value)| (name.to_owned(), value.to_owned())));
    env.extend(spec.env.iter().cloned());
    let working_dir = spec.working_dir.iter().chain([&image.working_dir]).find(|path| !path.is_empty());
    // The only negative value is -1, which means unlimited.
    let amount = |value: i64| u64::try_from(value).unwrap_or(u64::MAX);
    let ulimits = spec.options.ulimits.iter();
    oci::Process {
        args: program.iter().chain(arguments).cloned().collect(),
        env,
        working_dir: working_dir.cloned(),
        user,
        terminal: spec.tty,
        ulimits: ulimits
            .map(|(name, limit)| (name.clone(), oci::Ulimit { soft: amount(limit.soft), hard: amount(limit.hard) }))
            .collect(),
    }
}

fn seccomp(spec: &ContainerSpec, profiles: &Path) -> Result<oci::Seccomp, RuntimeError> {
    match &spec.seccomp {
        _ if spec.privileged => Ok(oci::Seccomp::Unconfined),
        None | Some(SecurityProfile::RuntimeDefault) => Ok(oci::Seccomp::RuntimeDefault),
        Some(SecurityProfile::Unconfined) => Ok(oci::Seccomp::Unconfined),
        Some(SecurityProfile::Localhost(name)) => {
            let json = security_profile::read_seccomp(&profiles.join(name))?;
            oci::LocalhostProfile::parse(json.as_bytes()).map(oci::Seccomp::Localhost).map_err(|error| invalid(&error))
        }
    }
}

fn resources(spec: &ContainerSpec) -> oci::Resources {
    let period_micros = CPU_PERIOD.unsigned_abs();
    oci::Resources {
        cpu_shares: u64::try_from(spec.limits.cpu_shares).ok().filter(|shares| *shares > 0),
        cpu_quota: spec.limits.cpu_quota.map(|quota_micros| oci::CpuQuota { quota_micros, period_micros }),
        memory: spec.limits.memory,
        pids: spec.options.pids_limit.and_then(NonZeroU32::new),
        huge_pages: spec.huge_pages.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_signals_are_parsed_by_name_or_number() {
        for (text, number) in [("", 15), ("SIGQUIT", 3), ("int", 2), ("9", 9), ("SIGRTMIN+3", 37), ("RTMAX-1", 63)] {
            assert_eq!(parse_signal(text), Ok(number), "{text}");
        }
        for text in ["0", "65", "-9", "SIG", "SIGNONE", "RTMAX+1", "RTMIN+2147483647"] {
            assert!(parse_signal(text).is_err(), "{text}");
        }
    }
}
