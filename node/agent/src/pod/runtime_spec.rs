//! What is to be made for a pod: its volumes, its holder, its containers, each complete (pure).
//!
//! Invariant: a runtime needs nothing but what is returned here; what is missing in the cluster is an error that names it.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use quorate_objects::{
    k8s::api::core::v1::{self as core, Capabilities, Container},
    kinds::{CONFIGMAPS, PERSISTENTVOLUMECLAIMS, PODS, SECRETS},
    meta::quantity::Quantity,
    pod::resources::limit,
    snapshot::Snapshot,
};
use quorate_proto::rpc::image::{ImageName, TemplateImage};

use crate::{
    config::Config,
    image::pull_secrets,
    pod::{
        BoundPod, cgroup_limits,
        env::{self, Place},
        run_as::{self, Named},
    },
    runtime::{
        ContainerSpec, DnsConfig, Group, HolderSpec, Mount, PodRef, Profile, Propagation, Recursive, Volume,
        VolumeSource,
    },
    status,
    volume::{persistent, projected},
};

/// The longest hostname, in bytes (`HOST_NAME_MAX` less its end).
const MAX_HOSTNAME: usize = 63;

/// The holder of a pod.
pub(crate) fn holder(bound: &BoundPod, config: &Config, attempt: u32) -> HolderSpec {
    let spec = &bound.spec;
    let mut hostname = spec.hostname.clone().unwrap_or_else(|| bound.reference.name.clone());
    hostname.truncate(MAX_HOSTNAME);
    let hostname = hostname.trim_end_matches(['-', '.']).to_owned();
    let subdomain = spec.subdomain.as_ref().filter(|subdomain| !subdomain.is_empty());
    let aliases = spec.host_aliases.iter().flatten();
    let sysctls = spec.security_context.iter().flat_map(|context| context.sysctls.iter().flatten());
    HolderSpec {
        pod: bound.reference.clone(),
        attempt,
        grace: bound.grace(),
        host_network: bound.host_network(),
        hostname,
        domain: subdomain.map(|subdomain| format!("{subdomain}.{}.svc.{}", bound.reference.namespace, config.zone)),
        dns: dns(bound, config),
        hosts: aliases
            .flat_map(|alias| alias.hostnames.iter().flatten().map(|name| (name.clone(), alias.ip.clone())))
            .collect(),
        sysctls: sysctls.map(|sysctl| (sysctl.name.clone(), sysctl.value.clone())).collect(),
        share_processes: spec.share_process_namespace == Some(true),
    }
}

/// How a pod resolves names: `dnsPolicy`, then what `dnsConfig` adds.
fn dns(bound: &BoundPod, config: &Config) -> Option<DnsConfig> {
    let spec = &bound.spec;
    let namespace = &bound.reference.namespace;
    let zone = &config.zone;
    let cluster = || DnsConfig {
        as_node: false,
        searches_of_node: true,
        servers: vec![config.dns.to_string()],
        searches: vec![format!("{namespace}.svc.{zone}"), format!("svc.{zone}"), zone.clone()],
        // As in Kubernetes: musl searches no domains for names with as many dots, and `db-0.db.shop.svc` has three.
        options: ["ndots:5", "timeout:2", "attempts:2"].map(str::to_owned).to_vec(),
    };
    let base = match spec.dns_policy.as_deref().unwrap_or("ClusterFirst") {
        "ClusterFirst" if !bound.host_network() => Some(cluster()),
        "ClusterFirstWithHostNet" => Some(cluster()),
        "None" => Some(DnsConfig::default()),
        _ => None,
    };
    let Some(more) = &spec.dns_config else { return base };
    let mut dns = base.unwrap_or_else(|| DnsConfig { as_node: true, ..DnsConfig::default() });
    dns.servers.extend(more.nameservers.iter().flatten().cloned());
    dns.searches.extend(more.searches.iter().flatten().cloned());
    for option in more.options.iter().flatten() {
        let Some(name) = &option.name else { continue };
        dns.options.retain(|given| given.split(':').next() != Some(name));
        dns.options.push(option.value.as_ref().map_or_else(|| name.clone(), |value| format!("{name}:{value}")));
    }
    Some(dns)
}

/// What a container is joined to and made with, beyond the pod.
#[derive(Debug, Clone)]
pub(crate) struct Around<'a> {
    pub(crate) holder: &'a str,
    pub(crate) attempt: u32,
    pub(crate) devices: Vec<String>,
    /// Where each volume of the pod is on the node.
    pub(crate) volumes: &'a BTreeMap<String, String>,
    pub(crate) place: Place<'a>,
}

/// Where a container writes why it ended, unless it says otherwise.
const MESSAGE_PATH: &str = "/dev/termination-log";

/// A container of a pod.
///
/// # Errors
/// With what is missing, in the kubelet's words.
pub(crate) fn container(
    bound: &BoundPod,
    container: &Container,
    snapshot: &Snapshot,
    around: Around<'_>,
) -> Result<ContainerSpec, String> {
    let env = env::variables(bound, container, snapshot, around.place)?;
    let known: BTreeMap<String, String> = env.iter().cloned().collect();
    let expand = |list: &Option<Vec<String>>| -> Vec<String> {
        list.iter().flatten().map(|text| env::expand(text, &known)).collect()
    };
    let mut mounts = Vec::new();
    for mount in container.volume_mounts.iter().flatten() {
        let source = around
            .volumes
            .get(&mount.name)
            .ok_or_else(|| format!("volumeMounts names `{}`, which is no volume of the pod", mount.name))?;
        let files = is_files(bound, &mount.name);
        mounts.push(Mount {
            source: source.clone(),
            part: part(mount, &known)?,
            // What the cluster does not have cannot be made up.
            make: !files,
            target: mount.mount_path.clone(),
            read_only: files || mount.read_only == Some(true) || is_read_only(bound, &mount.name),
            recursive: match mount.recursive_read_only.as_deref() {
                Some("IfPossible") => Recursive::IfPossible,
                Some("Enabled") => Recursive::Enabled,
                _ => Recursive::Disabled,
            },
            propagation: match mount.mount_propagation.as_deref() {
                Some("HostToContainer") => Propagation::HostToContainer,
                Some("Bidirectional") => Propagation::Bidirectional,
                _ => Propagation::None,
            },
        });
    }
    let own = container.security_context.clone().unwrap_or_default();
    let pod = bound.spec.security_context.clone().unwrap_or_default();
    let Named { user, not_root } = run_as::named(&pod, &own)?;
    let privileged = own.privileged == Some(true);
    let Capabilities { add, drop } = own.capabilities.unwrap_or_default();
    let seccomp = own.seccomp_profile.or(pod.seccomp_profile);
    let apparmor = own.app_armor_profile.or(pod.app_armor_profile);
    Ok(ContainerSpec {
        name: container.name.clone(),
        namespace: bound.reference.namespace.clone(),
        pod: bound.reference.name.clone(),
        uid: bound.reference.uid.clone(),
        attempt: around.attempt,
        hash: bound.hash(&container.name).to_owned(),
        grace: bound.grace(),
        holder: around.holder.to_owned(),
        image: container.image.clone().unwrap_or_default(),
        image_id: String::new(),
        command: expand(&container.command),
        args: expand(&container.args),
        env,
        working_dir: container.working_dir.clone(),
        user,
        not_root,
        groups: pod.supplemental_groups.unwrap_or_default().into_iter().chain(pod.fs_group).collect(),
        mounts,
        limits: cgroup_limits::limits(&bound.spec, container, around.place.machine.memory),
        devices: around.devices,
        read_only_root: own.read_only_root_filesystem == Some(true),
        privileged,
        no_new_privileges: own.allow_privilege_escalation == Some(false) && !privileged,
        add_capabilities: add.unwrap_or_default(),
        drop_capabilities: drop.unwrap_or_default(),
        seccomp: seccomp.map(|given| profile(&given.type_, given.localhost_profile)),
        apparmor: apparmor.map(|given| profile(&given.type_, given.localhost_profile)),
        tty: container.tty == Some(true),
        stdin: container.stdin == Some(true),
        stdin_once: container.stdin_once == Some(true),
        stop_signal: container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.stop_signal.clone()),
        message_path: container.termination_message_path.clone().unwrap_or_else(|| MESSAGE_PATH.to_owned()),
        message_from_log: container.termination_message_policy.as_deref() == Some("FallbackToLogsOnError"),
        share_processes: bound.spec.share_process_namespace == Some(true),
        host_processes: bound.spec.host_pid == Some(true),
        host_memory: bound.spec.host_ipc == Some(true),
    })
}

/// By whose rules a container is confined, in the words of its pod. What is not understood is never taken for nobody's.
fn profile(kind: &str, name: Option<String>) -> Profile {
    match kind {
        "Unconfined" => Profile::Unconfined,
        "Localhost" => Profile::Local(name.unwrap_or_default()),
        _ => Profile::Runtime,
    }
}

/// What of its volume a container sees; empty: all.
fn part(mount: &core::VolumeMount, variables: &BTreeMap<String, String>) -> Result<String, String> {
    let (part, unknown) = match (&mount.sub_path, &mount.sub_path_expr) {
        (_, Some(expression)) => env::expand_known(expression, variables),
        (path, None) => (path.clone().unwrap_or_default(), None),
    };
    if let Some(name) = unknown {
        return Err(format!(
            "subPathExpr of {} names `{name}`, which is no variable of the container",
            mount.mount_path
        ));
    }
    // Variables may have brought what no manifest may say.
    if part.starts_with('/') || part.split('/').any(|name| name == "..") {
        return Err(format!("subPath `{part}` leads out of the volume `{}`", mount.name));
    }
    Ok(part)
}

/// Whether a volume holds files of the cluster's, which no container changes.
fn is_files(bound: &BoundPod, name: &str) -> bool {
    let volume = bound.spec.volumes.iter().flatten().find(|volume| volume.name == name);
    volume.is_some_and(|volume| {
        volume.config_map.is_some()
            || volume.secret.is_some()
            || volume.downward_api.is_some()
            || volume.projected.is_some()
    })
}

/// Whether a volume is a claim that the pod only reads.
fn is_read_only(bound: &BoundPod, name: &str) -> bool {
    let volume = bound.spec.volumes.iter().flatten().find(|volume| volume.name == name);
    let claim = volume.and_then(|volume| volume.persistent_volume_claim.as_ref());
    claim.is_some_and(|claim| claim.read_only == Some(true))
}

/// When an image is fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PullPolicy {
    Always,
    IfNotPresent,
    Never,
}

/// `imagePullPolicy`, or Kubernetes' default: `Always` for `latest` or no tag, else `IfNotPresent`.
pub(crate) fn pull_policy(container: &Container) -> PullPolicy {
    match container.image_pull_policy.as_deref() {
        Some("Always") => PullPolicy::Always,
        Some("Never") => PullPolicy::Never,
        Some(_) => PullPolicy::IfNotPresent,
        None => {
            let image = container.image.as_deref().unwrap_or_default();
            let name = image.rsplit('/').next().unwrap_or_default();
            let fixed = image.contains('@') || name.split_once(':').is_some_and(|(_, tag)| tag != "latest");
            if fixed { PullPolicy::IfNotPresent } else { PullPolicy::Always }
        }
    }
}

/// How a container gets its image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) policy: PullPolicy,
    /// For its registry.
    pub(crate) pull: pull_secrets::Found,
    /// What the cluster agreed that it is.
    pub(crate) agreed: Option<TemplateImage>,
    /// The pods of its template have not agreed on it yet.
    pub(crate) open: bool,
    /// The id of the one that the container was made from last: a pod never moves, so that was here.
    pub(crate) last: Option<String>,
}

/// How a container gets its image: as the pods of the same template, else as a user loaded it, else as its registry has it.
pub(crate) fn image(bound: &BoundPod, container: &Container, snapshot: &Snapshot) -> Wanted {
    let PodRef { namespace, name, uid } = &bound.reference;
    let text = container.image.clone().unwrap_or_default();
    let policy = pull_policy(container);
    let pod = snapshot.find(&PODS, Some(namespace), name).filter(|pod| pod.object.uid() == uid);
    let template = pod.and_then(|pod| quorate_objects::image::template(&pod.object, snapshot));
    let image = template.and_then(|template| quorate_objects::image::pinned(&template.object, &container.name, &text));
    // A pod whose image was changed by hand speaks for itself only.
    let odd =
        template.is_some_and(|template| quorate_objects::image::was_changed(&template.object, &container.name, &text));
    // Whoever never pulls wants what is on the node, whatever that is on others.
    let open = image.is_none() && template.is_some() && !odd && policy != PullPolicy::Never;
    let parsed = text.parse::<ImageName>().ok();
    let loaded = parsed.as_ref().and_then(|name| quorate_objects::image::loaded(name, snapshot)).map(str::to_owned);
    Wanted {
        policy,
        last: status::last_image(&bound.status, &container.name, &text).map(str::to_owned),
        pull: parsed.map_or_else(Default::default, |name| pull_secrets::find(bound, snapshot, &name)),
        agreed: image.or_else(|| loaded.map(|id| TemplateImage { name: text, id, source: None })),
        open,
    }
}

/// Tells whether a start that failed is worth another try: changes when a container of the pod, or an object that the pod names does.
pub(crate) fn sources(bound: &BoundPod, snapshot: &Snapshot) -> u64 {
    let mut hasher = DefaultHasher::new();
    let namespace = Some(bound.reference.namespace.as_str());
    let version = |kind, name: &str| snapshot.find(kind, namespace, name).map(|stored| stored.modified);
    volumes_version(bound, snapshot).hash(&mut hasher);
    for secret in bound.spec.image_pull_secrets.iter().flatten() {
        version(&SECRETS, &secret.name).hash(&mut hasher);
    }
    for (container, _) in bound.containers() {
        bound.hash(&container.name).hash(&mut hasher);
        let limits = cgroup_limits::limits(&bound.spec, container, 0);
        (limits.cpu_shares, limits.cpu_quota, limits.memory).hash(&mut hasher);
        // A user may have loaded what could not be pulled.
        let name = container.image.as_deref().and_then(|image| image.parse::<ImageName>().ok());
        name.and_then(|name| quorate_objects::image::loaded(&name, snapshot)).hash(&mut hasher);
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

/// Tells whether a pod's volumes are to be brought up to date: changes when an object they are made from does.
pub(crate) fn volumes_version(bound: &BoundPod, snapshot: &Snapshot) -> u64 {
    let mut hasher = DefaultHasher::new();
    let version =
        |kind, name: &str| snapshot.find(kind, Some(&bound.reference.namespace), name).map(|stored| stored.modified);
    let fields = (&bound.pod.metadata.labels, &bound.pod.metadata.annotations);
    for volume in bound.spec.volumes.iter().flatten() {
        if let Some(map) = &volume.config_map {
            version(&CONFIGMAPS, &map.name).hash(&mut hasher);
        } else if let Some(name) = volume.secret.as_ref().and_then(|secret| secret.secret_name.as_deref()) {
            version(&SECRETS, name).hash(&mut hasher);
        } else if let Some(claim) = &volume.persistent_volume_claim {
            // Whether it holds a volume; how it is otherwise changes nothing.
            let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(&bound.reference.namespace), &claim.claim_name);
            claim.and_then(|claim| claim.object.text(&["spec", "volumeName"])).hash(&mut hasher);
        } else if volume.downward_api.is_some() {
            fields.hash(&mut hasher);
        }
        for source in volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten()) {
            source.config_map.as_ref().map(|map| version(&CONFIGMAPS, &map.name)).hash(&mut hasher);
            source.secret.as_ref().map(|secret| version(&SECRETS, &secret.name)).hash(&mut hasher);
            source.downward_api.as_ref().map(|_| fields).hash(&mut hasher);
        }
    }
    hasher.finish()
}

/// The volumes of a pod, with what is in them.
///
/// # Errors
/// With the volume and what it lacks.
pub(crate) fn volumes(bound: &BoundPod, snapshot: &Snapshot, place: Place<'_>) -> Result<Vec<Volume>, String> {
    let volumes = bound.spec.volumes.iter().flatten();
    volumes
        .map(|volume| {
            let source = source(bound, snapshot, place, volume)
                .map_err(|why| format!("MountVolume.SetUp failed for volume {:?} : {why}", volume.name))?;
            Ok(Volume { name: volume.name.clone(), source, group: group(bound, &volume.name) })
        })
        .collect()
}

/// The group that a volume is given to. One that the pod only reads stays as those need it who write to it.
fn group(bound: &BoundPod, volume: &str) -> Option<Group> {
    let security = bound.spec.security_context.as_ref().filter(|_| !is_read_only(bound, volume))?;
    let always = security.fs_group_change_policy.as_deref() != Some("OnRootMismatch");
    Some(Group { id: u32::try_from(security.fs_group?).ok()?, always })
}

fn source(
    bound: &BoundPod,
    snapshot: &Snapshot,
    place: Place<'_>,
    volume: &core::Volume,
) -> Result<VolumeSource, String> {
    let namespace = &bound.reference.namespace;
    if let Some(map) = &volume.config_map {
        let entries = env::config_map(snapshot, namespace, &map.name, map.optional)?.unwrap_or_default();
        let files =
            projected::of_entries(entries, map.items.as_deref(), projected::mode(map.default_mode), map.optional)?;
        return Ok(VolumeSource::Files { files, secret: false });
    }
    if let Some(secret) = &volume.secret {
        let name = secret.secret_name.as_deref().unwrap_or_default();
        let entries = env::secret(snapshot, namespace, name, secret.optional)?.unwrap_or_default();
        let files = projected::of_entries(
            entries,
            secret.items.as_deref(),
            projected::mode(secret.default_mode),
            secret.optional,
        )?;
        return Ok(VolumeSource::Files { files, secret: true });
    }
    if let Some(fields) = &volume.downward_api {
        let files = projected::of_pod(bound, place, fields.items.as_deref(), projected::mode(fields.default_mode))?;
        return Ok(VolumeSource::Files { files, secret: false });
    }
    if let Some(projected) = &volume.projected {
        let secret = projected.sources.iter().flatten().any(|source| source.secret.is_some());
        return Ok(VolumeSource::Files { files: projected::projected(bound, snapshot, place, projected)?, secret });
    }
    if let Some(empty) = &volume.empty_dir {
        let memory = empty.medium.as_deref() == Some("Memory");
        let size = empty.size_limit.as_ref().and_then(|size| size.0.parse::<Quantity>().ok());
        let size = size.and_then(|size| u64::try_from(size.units()).ok()).filter(|size| *size > 0);
        // The kernel would let it have half of the machine's memory.
        let most = most_memory(bound).filter(|_| memory);
        return Ok(VolumeSource::Empty { memory, size: [size, most].into_iter().flatten().min() });
    }
    if let Some(claim) = &volume.persistent_volume_claim {
        let volume = persistent::of_claim(snapshot, place.node, namespace, &claim.claim_name)?;
        return Ok(VolumeSource::Persistent { volume });
    }
    if let Some(host) = &volume.host_path {
        return Ok(VolumeSource::Host { path: host.path.clone(), kind: host.type_.clone().unwrap_or_default() });
    }
    Err("this kind of volume is not supported".to_owned())
}

/// The most memory that a pod can take, in bytes; `None` if one of its containers has no limit.
fn most_memory(bound: &BoundPod) -> Option<u64> {
    let is_limited = |container: &Container| limit(container, "memory").is_some_and(|limit| limit > Quantity::ZERO);
    let most = bound.limits.get("memory").and_then(|most| u64::try_from(most).ok());
    most.filter(|_| bound.containers().all(|(container, _)| is_limited(container)))
}

#[cfg(test)]
mod tests;
