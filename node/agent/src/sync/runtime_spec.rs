//! Conversion of a pod to runtime specs for its volumes, sandbox and containers (pure).
//!
//! Invariant: the specs are self-contained, so a runtime needs no cluster state. A missing object
//! produces an error that names it.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use quorate_objects::{
    dns_names::DNS_NETWORKS,
    image::Variants,
    k8s::api::core::{
        v1 as core,
        v1::{Capabilities, Container},
    },
    kinds::{CONFIGMAPS, NAMESPACES, RUNTIMECLASSES, SECRETS},
    pod::{apparmor, container_options::ContainerOptions, huge_pages, sysctl},
    snapshot::Snapshot,
};
use quorate_policy::pod_security::{PodSecurityDefaults, Violations};
use quorate_proto::rpc::image::ImageName;
use quorate_runtime::{
    ContainerSpec, DnsConfig, FsGroup, SandboxSpec, SeLinuxLabel, SecurityProfile, Volume, VolumeSource,
};

pub(crate) use self::images::{ContainerImages, ImageSource, PullPolicy, VolumeImage, container_images};
use self::{error::ContainerConfigError, mounts::PodVolumes};
use crate::{
    config::Config,
    pod::{
        BoundPod, cgroup_limits,
        env::{self, PodLocation},
        expansion::Allowance,
        run_as::{self, RunAs},
    },
    probe,
    volume::{
        csi, empty_dir,
        error::{MountError, VolumeError},
        persistent,
        projected::Projector,
        token,
    },
};

mod error;
mod images;
mod mounts;

/// Maximum hostname length in bytes (`HOST_NAME_MAX` minus the terminator).
const MAX_HOSTNAME: usize = 63;

/// Returns the spec of a pod's sandbox.
pub(crate) fn sandbox_spec(bound: &BoundPod, config: &Config, attempt: u32) -> SandboxSpec {
    let spec = &bound.spec;
    // No container joins the sandbox of a pod with invalid options.
    let options = bound.options.clone().unwrap_or_default();
    let mut hostname =
        options.hostname.or_else(|| spec.hostname.clone()).unwrap_or_else(|| bound.reference.name.clone());
    hostname.truncate(MAX_HOSTNAME);
    let hostname = hostname.trim_end_matches(['-', '.']).to_owned();
    let subdomain = spec.subdomain.as_ref().filter(|subdomain| !subdomain.is_empty());
    let cluster_domain =
        subdomain.map(|subdomain| format!("{subdomain}.{}.svc.{}", bound.reference.namespace, config.zone));
    let aliases = spec.host_aliases.iter().flatten();
    let sysctls = spec.security_context.iter().flat_map(|context| context.sysctls.iter().flatten());
    SandboxSpec {
        pod: bound.reference.clone(),
        attempt,
        grace: bound.grace(),
        host_network: bound.host_network(),
        published_addresses: [].into(),
        hostname,
        domain: options.domainname.or(cluster_domain),
        fqdn_as_hostname: spec.set_hostname_as_fqdn == Some(true),
        dns: dns(bound, config),
        cluster_dns: Some(config.dns),
        hosts: aliases
            .filter_map(|alias| {
                Some((alias.hostnames.as_ref().filter(|names| !names.is_empty())?.join(" "), alias.ip.clone()))
            })
            .collect(),
        sysctls: sysctls
            .map(|entry| (sysctl::with_dots(&entry.name), entry.value.clone()))
            .chain(options.sysctls)
            .collect(),
        share_processes: spec.share_process_namespace == Some(true),
        selinux: selinux_label(spec.security_context.as_ref().and_then(|context| context.se_linux_options.as_ref())),
        user_namespace: spec.host_users == Some(false),
        pod_limits: cgroup_limits::pod_limits(spec, &bound.requests, &bound.limits),
    }
}

fn selinux_label(options: Option<&core::SELinuxOptions>) -> SeLinuxLabel {
    let core::SELinuxOptions { user, role, type_, level } = options.cloned().unwrap_or_default();
    let [user, role, type_, level] = [user, role, type_, level].map(|part| part.filter(|part| !part.is_empty()));
    SeLinuxLabel { user, role, type_, level }
}

/// Returns a pod's DNS configuration from `dnsPolicy` and `dnsConfig`.
fn dns(bound: &BoundPod, config: &Config) -> Option<DnsConfig> {
    let spec = &bound.spec;
    let namespace = &bound.reference.namespace;
    let zone = &config.zone;
    let lists_networks = bound.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(DNS_NETWORKS));
    let cluster = || DnsConfig {
        inherit_from_node: false,
        append_node_searches: true,
        docker_resolver: lists_networks.then_some(config.dns),
        servers: vec![config.dns.to_string()],
        searches: vec![format!("{namespace}.svc.{zone}"), format!("svc.{zone}"), zone.clone()],
        // `ndots:5` as in Kubernetes. musl skips the search list for names with `ndots` dots or
        // more, and `db-0.db.shop.svc` has three.
        options: ["ndots:5", "timeout:2", "attempts:2"].map(str::to_owned).to_vec(),
    };
    let base = match spec.dns_policy.as_deref().unwrap_or("ClusterFirst") {
        "ClusterFirst" if !bound.host_network() => Some(cluster()),
        "ClusterFirstWithHostNet" => Some(cluster()),
        "None" => Some(DnsConfig::default()),
        _ => None,
    };
    let Some(more) = &spec.dns_config else { return base };
    let mut dns = base.unwrap_or_else(|| DnsConfig { inherit_from_node: true, ..DnsConfig::default() });
    dns.servers.extend(more.nameservers.iter().flatten().cloned());
    dns.searches.extend(more.searches.iter().flatten().cloned());
    for option in more.options.iter().flatten() {
        let Some(name) = &option.name else { continue };
        dns.options.retain(|given| given.split(':').next() != Some(name));
        dns.options.push(option.value.as_ref().map_or_else(|| name.clone(), |value| format!("{name}:{value}")));
    }
    Some(dns)
}

/// The inputs of a container spec other than the pod.
#[derive(Debug, Clone)]
pub(crate) struct StartContext<'a> {
    pub(crate) sandbox: &'a str,
    pub(crate) attempt: u32,
    pub(crate) devices: Vec<String>,
    /// Host path of each of the pod's volumes.
    pub(crate) volumes: &'a BTreeMap<String, String>,
    pub(crate) location: PodLocation<'a>,
}

/// Returns the handler of a pod's RuntimeClass. A container never falls back to the default runtime,
/// which may isolate it less.
fn runtime_handler(bound: &BoundPod, snapshot: &Snapshot) -> Result<Option<String>, ContainerConfigError> {
    let Some(name) = bound.spec.runtime_class_name.as_deref().filter(|name| !name.is_empty()) else { return Ok(None) };
    let handler = snapshot.find(&RUNTIMECLASSES, None, name).and_then(|class| class.object.text(&["handler"]));
    handler
        .map(|handler| Some(handler.to_owned()))
        .ok_or_else(|| ContainerConfigError::RuntimeClassNotFound { name: name.to_owned() })
}

/// Returns the ID of the container whose processes an ephemeral container must see.
fn process_target(bound: &BoundPod, container: &str) -> Result<Option<String>, ContainerConfigError> {
    let Some(target) = bound.target_of(container) else { return Ok(None) };
    let id = crate::status::running_id(&bound.status, target);
    id.map(|id| Some(id.to_owned())).ok_or_else(|| ContainerConfigError::TargetNotRunning { target: target.to_owned() })
}

/// Returns the options of a container, if its namespace allows those of the pod.
///
/// Admission has normally judged them. Releases before 0.3 stored the annotation unchecked, so without
/// this check a pod from that time could gain a device.
fn container_options(
    bound: &BoundPod,
    container: &str,
    snapshot: &Snapshot,
) -> Result<ContainerOptions, ContainerConfigError> {
    let options = bound.options.as_ref().map_err(|error| ContainerConfigError::InvalidOptions(error.clone()))?;
    if let Some(namespace) = snapshot.find(&NAMESPACES, None, &bound.reference.namespace) {
        // Those releases knew only the namespace's label, and no cluster-wide default.
        let level = PodSecurityDefaults::default().levels(&namespace.object).enforce;
        if let Some(violations) = Violations::of_options(level, options) {
            return Err(ContainerConfigError::ForbiddenOptions(violations));
        }
    }
    Ok(options.containers.get(container).cloned().unwrap_or_default())
}

/// The default `terminationMessagePath`.
const MESSAGE_PATH: &str = "/dev/termination-log";

/// Returns the spec of one of a pod's containers.
///
/// # Errors
/// Fails if a reference is missing or the settings conflict.
pub(crate) fn container_spec(
    bound: &BoundPod,
    container: &Container,
    snapshot: &Snapshot,
    context: StartContext<'_>,
) -> Result<ContainerSpec, ContainerConfigError> {
    let too_large = |field| move |limit| ContainerConfigError::TooLarge { field, limit };
    let mut allowance = Allowance::among(bound.containers().count());
    let known = env::variables(bound, container, snapshot, context.location, &mut allowance)?;
    let command = allowance.expand_words(container.command.as_deref(), &known).map_err(too_large("`command`"))?;
    let args = allowance.expand_words(container.args.as_deref(), &known).map_err(too_large("`args`"))?;
    probe::charge_commands(container, &mut allowance).map_err(too_large("a probe's command"))?;
    let own = container.security_context.clone().unwrap_or_default();
    let pod = bound.spec.security_context.clone().unwrap_or_default();
    // Each container's spec repeats the pod's groups.
    let groups = pod.supplemental_groups.as_deref().unwrap_or_default();
    allowance.charge_memory(size_of_val(groups)).map_err(too_large("`supplementalGroups`"))?;
    let selinux = selinux_label(own.se_linux_options.as_ref().or(pod.se_linux_options.as_ref()));
    let has_level = selinux.level.is_some() || selinux_label(pod.se_linux_options.as_ref()).level.is_some();
    let pod_volumes = PodVolumes { bound, snapshot, paths: context.volumes };
    let mounts = pod_volumes.mounts(container, &known, &mut allowance, has_level)?;
    let image_mounts = pod_volumes.image_mounts(container, &known, &mut allowance)?;
    let options = container_options(bound, &container.name, snapshot)?;
    let RunAs { user, run_as_non_root } = run_as::resolve(&pod, &own, options.user.as_deref())?;
    let privileged = own.privileged == Some(true);
    let Capabilities { add, drop } = own.capabilities.unwrap_or_default();
    let seccomp = own.seccomp_profile.or(pod.seccomp_profile);
    let apparmor = apparmor_profile(bound, &container.name, own.app_armor_profile, pod.app_armor_profile);
    Ok(ContainerSpec {
        name: container.name.clone(),
        namespace: bound.reference.namespace.clone(),
        pod: bound.reference.name.clone(),
        uid: bound.reference.uid.clone(),
        attempt: context.attempt,
        hash: bound.hash(&container.name).to_owned(),
        grace: bound.grace(),
        sandbox: context.sandbox.to_owned(),
        image: container.image.clone().unwrap_or_default(),
        image_id: String::new(),
        command,
        args,
        env: known.into_iter().collect(),
        working_dir: container.working_dir.clone(),
        user,
        run_as_non_root,
        groups: pod.supplemental_groups.unwrap_or_default().into_iter().chain(pod.fs_group).collect(),
        strict_groups: pod.supplemental_groups_policy.as_deref() == Some("Strict"),
        mounts,
        image_mounts,
        plugin_devices: Default::default(),
        host_devices: pod_volumes.devices(container)?,
        limits: cgroup_limits::limits(&bound.spec, container, context.location.machine.memory),
        devices: context.devices,
        options,
        huge_pages: huge_pages::limits(container),
        runs_to_completion: bound.runs_to_completion(&container.name),
        keeps_files: bound.keeps_files(),
        is_of_compose: bound.is_of_compose(),
        unmasked_proc: own.proc_mount.as_deref() == Some("Unmasked"),
        read_only_root: own.read_only_root_filesystem == Some(true),
        runtime_handler: runtime_handler(bound, snapshot)?,
        privileged,
        no_new_privileges: own.allow_privilege_escalation == Some(false) && !privileged,
        add_capabilities: add.unwrap_or_default(),
        drop_capabilities: drop.unwrap_or_default(),
        seccomp: seccomp.map(|given| profile(&given.type_, given.localhost_profile)),
        apparmor,
        selinux,
        tty: container.tty == Some(true),
        stdin: container.stdin == Some(true),
        stdin_once: container.stdin_once == Some(true),
        stop_signal: container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.stop_signal.clone()),
        message_path: container.termination_message_path.clone().unwrap_or_else(|| MESSAGE_PATH.to_owned()),
        message_from_log: container.termination_message_policy.as_deref() == Some("FallbackToLogsOnError"),
        share_processes: bound.spec.share_process_namespace == Some(true),
        process_target: process_target(bound, &container.name)?,
        host_pid: bound.spec.host_pid == Some(true),
        host_ipc: bound.spec.host_ipc == Some(true),
    })
}

/// Returns a container's AppArmor profile: its own, then that of its annotation, then the pod's.
fn apparmor_profile(
    bound: &BoundPod,
    container: &str,
    own: Option<core::AppArmorProfile>,
    of_pod: Option<core::AppArmorProfile>,
) -> Option<SecurityProfile> {
    let key = format!("{}{container}", apparmor::ANNOTATION_PREFIX);
    let annotation = bound.metadata.annotations.as_ref().and_then(|all| all.get(&key));
    let Some(annotation) = annotation.filter(|_| own.is_none()) else {
        return own.or(of_pod).map(|given| profile(&given.type_, given.localhost_profile));
    };
    match apparmor::Profile::parse(annotation) {
        Some(apparmor::Profile::Unconfined) => Some(SecurityProfile::Unconfined),
        Some(apparmor::Profile::Localhost(name)) => Some(SecurityProfile::Localhost(name.to_owned())),
        // Such pods have always run on nodes without AppArmor, which an explicit profile would prevent.
        Some(apparmor::Profile::RuntimeDefault) | None => None,
    }
}

/// Converts a pod's profile type. An unknown type maps to the runtime's default, never to
/// unconfined.
fn profile(kind: &str, name: Option<String>) -> SecurityProfile {
    match kind {
        "Unconfined" => SecurityProfile::Unconfined,
        "Localhost" => SecurityProfile::Localhost(name.unwrap_or_default()),
        _ => SecurityProfile::RuntimeDefault,
    }
}

/// Hashes the pod's containers and the objects that they reference. A change means that a failed
/// start should be retried.
pub(crate) fn inputs_fingerprint(bound: &BoundPod, snapshot: &Snapshot) -> u64 {
    let mut hasher = DefaultHasher::new();
    let namespace = Some(bound.reference.namespace.as_str());
    let version = |kind, name: &str| snapshot.find(kind, namespace, name).map(|stored| stored.modified);
    (volumes_version(bound, snapshot), bound.is_stopped(), bound.is_paused()).hash(&mut hasher);
    persistent::hash_csi_prerequisites(snapshot, bound, &mut hasher);
    for secret in bound.spec.image_pull_secrets.iter().flatten() {
        version(&SECRETS, &secret.name).hash(&mut hasher);
    }
    // A user may have loaded an image that could not be pulled.
    let of_containers = bound.containers().filter_map(|(container, _)| container.image.as_deref());
    let of_volumes = bound.used_volumes().filter_map(|volume| volume.image.as_ref()?.reference.as_deref());
    for name in of_containers.chain(of_volumes).filter_map(|image| image.parse::<ImageName>().ok()) {
        Variants::find(&name, &bound.reference.namespace, snapshot).map(|loaded| loaded.ids).hash(&mut hasher);
    }
    for (container, _) in bound.containers() {
        bound.hash(&container.name).hash(&mut hasher);
        let limits = cgroup_limits::limits(&bound.spec, container, 0);
        (limits.cpu_shares, limits.cpu_quota, limits.memory).hash(&mut hasher);
        for source in container.env_from.iter().flatten() {
            source.config_map_ref.as_ref().map(|map| version(&CONFIGMAPS, &map.name)).hash(&mut hasher);
            source.secret_ref.as_ref().map(|secret| version(&SECRETS, &secret.name)).hash(&mut hasher);
        }
        for source in container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref()) {
            source.config_map_key_ref.as_ref().map(|key| version(&CONFIGMAPS, &key.name)).hash(&mut hasher);
            source.secret_key_ref.as_ref().map(|key| version(&SECRETS, &key.name)).hash(&mut hasher);
        }
    }
    hasher.finish()
}

/// Hashes the objects that a pod's volumes are built from. A change means that the volumes must be
/// updated.
pub(crate) fn volumes_version(bound: &BoundPod, snapshot: &Snapshot) -> u64 {
    let mut hasher = DefaultHasher::new();
    let version =
        |kind, name: &str| snapshot.find(kind, Some(&bound.reference.namespace), name).map(|stored| stored.modified);
    token::version(bound, snapshot).hash(&mut hasher);
    let mut uses_metadata = false;
    for volume in volumes_to_set_up(bound, snapshot) {
        // A new ephemeral container may use a volume that no container has used so far.
        volume.name.hash(&mut hasher);
        if let Some(map) = &volume.config_map {
            version(&CONFIGMAPS, &map.name).hash(&mut hasher);
        } else if let Some(name) = volume.secret.as_ref().and_then(|secret| secret.secret_name.as_deref()) {
            version(&SECRETS, name).hash(&mut hasher);
        } else if persistent::is_csi(snapshot, bound, volume) {
            // The source includes settings that can change, such as those of the CSIDriver.
            let node = bound.spec.node_name.as_deref().unwrap_or_default();
            external_source(bound, snapshot, node, volume).ok().hash(&mut hasher);
        } else if let Some(claim) = persistent::find_claim(snapshot, bound, volume) {
            // Only the bound volume name matters.
            claim.as_claim().volume_name().hash(&mut hasher);
        } else if volume.downward_api.is_some() {
            uses_metadata = true;
        }
        for source in volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten()) {
            source.config_map.as_ref().map(|map| version(&CONFIGMAPS, &map.name)).hash(&mut hasher);
            source.secret.as_ref().map(|secret| version(&SECRETS, &secret.name)).hash(&mut hasher);
            uses_metadata |= source.downward_api.is_some();
        }
    }
    uses_metadata.then_some((&bound.metadata.labels, &bound.metadata.annotations)).hash(&mut hasher);
    hasher.finish()
}

/// Returns the volumes that a container uses, and the unused claims whose directory this node provides.
///
/// A lost claim is bound again only on a node that has its directory. Compose relies on that for the
/// claim that keeps services on their node, which no container mounts.
fn volumes_to_set_up<'a>(bound: &'a BoundPod, snapshot: &Snapshot) -> Vec<&'a core::Volume> {
    let node = bound.spec.node_name.as_deref().unwrap_or_default();
    let is_local_claim = |volume: &core::Volume| {
        persistent::stands_for_host_paths(snapshot, bound, volume)
            || matches!(external_source(bound, snapshot, node, volume), Ok(VolumeSource::Persistent { .. }))
    };
    // The runtime mounts an image volume with each container.
    let declared = bound.spec.volumes.iter().flatten().filter(|volume| volume.image.is_none());
    declared.filter(|volume| bound.uses_volume(&volume.name) || is_local_claim(volume)).collect()
}

/// Returns the volumes to set up for a pod, with their contents.
///
/// # Errors
/// Fails for the first volume whose source is missing or invalid.
pub(crate) fn volumes(
    bound: &BoundPod,
    snapshot: &Snapshot,
    location: PodLocation<'_>,
) -> Result<Vec<Volume>, MountError> {
    let mut projector = Projector::new(bound, snapshot, location);
    volumes_to_set_up(bound, snapshot).into_iter().map(|volume| resolve_volume(&mut projector, volume)).collect()
}

/// Like [`volumes`], but leaves out those whose source is missing or invalid.
pub(crate) fn available_volumes(bound: &BoundPod, snapshot: &Snapshot, location: PodLocation<'_>) -> Vec<Volume> {
    let mut projector = Projector::new(bound, snapshot, location);
    let mut wanted = volumes_to_set_up(bound, snapshot);
    // Tokens must be renewed even if another volume has grown beyond the pod's limit.
    wanted.sort_by_key(|volume| !token::has_projection(volume));
    wanted.into_iter().filter_map(|volume| resolve_volume(&mut projector, volume).ok()).collect()
}

/// Returns one volume with its contents.
///
/// # Errors
/// Fails if its source is missing or invalid, or if the pod's files exceed their limit.
pub(crate) fn resolve_volume<'a>(
    projector: &mut Projector<'a>,
    volume: &'a core::Volume,
) -> Result<Volume, MountError> {
    let bound = projector.bound;
    let source = source(projector, volume).map_err(|source| MountError { volume: volume.name.clone(), source })?;
    // A driver that applies the group as a mount option needs it for a read-only volume too.
    let group = if matches!(source, VolumeSource::Csi(_)) { fs_group(bound) } else { group(bound, volume) };
    Ok(Volume { name: volume.name.clone(), source, group })
}

/// Returns a local volume's `fsGroup`. A read-only claim is skipped, so that its writers keep their
/// ownership.
fn group(bound: &BoundPod, volume: &core::Volume) -> Option<FsGroup> {
    fs_group(bound).filter(|_| !mounts::is_declared_read_only(volume))
}

fn fs_group(bound: &BoundPod) -> Option<FsGroup> {
    let security = bound.spec.security_context.as_ref()?;
    let always = security.fs_group_change_policy.as_deref() != Some("OnRootMismatch");
    Some(FsGroup { id: u32::try_from(security.fs_group?).ok()?, always })
}

fn source<'a>(projector: &mut Projector<'a>, volume: &'a core::Volume) -> Result<VolumeSource, VolumeError> {
    if let Some(files) = projector.volume(volume)? {
        return Ok(files);
    }
    let Projector { bound, snapshot, location, .. } = *projector;
    if let Some(empty) = &volume.empty_dir {
        return empty_dir::resolve(bound, &volume.name, empty);
    }
    if let Some(host) = &volume.host_path {
        return Ok(VolumeSource::Host { path: host.path.clone(), kind: host.type_.clone().unwrap_or_default() });
    }
    external_source(bound, snapshot, location.node, volume)
}

/// Returns the source of a claim, or of an inline CSI, `iscsi`, `fc`, `flexVolume` or `nfs` volume.
fn external_source(
    bound: &BoundPod,
    snapshot: &Snapshot,
    node: &str,
    volume: &core::Volume,
) -> Result<VolumeSource, VolumeError> {
    if let Some(claim) = persistent::claim_name(bound, volume) {
        return persistent::resolve_claim(snapshot, node, bound, volume, &claim);
    }
    if let Some(inline) = &volume.csi {
        let resolved = csi::resolve::inline(snapshot, node, bound, &volume.name, inline)?;
        return Ok(VolumeSource::Csi(Box::new(resolved)));
    }
    if let Some(disk) = csi::disk::resolve::inline(&bound.reference.namespace, volume) {
        return Ok(VolumeSource::Csi(Box::new(disk)));
    }
    if let Some(flex) = csi::flex::resolve::inline(&bound.reference, &bound.spec, volume) {
        return Ok(VolumeSource::Csi(Box::new(flex)));
    }
    if let Some(nfs) = &volume.nfs {
        let options = if nfs.read_only == Some(true) { vec!["ro".to_owned()] } else { Vec::new() };
        return Ok(VolumeSource::Nfs { volume: None, export: persistent::nfs_export(&nfs.server, &nfs.path), options });
    }
    Err(VolumeError::UnsupportedType)
}

#[cfg(test)]
mod tests;
