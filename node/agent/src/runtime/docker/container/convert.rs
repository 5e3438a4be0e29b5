//! Between our words and the engine's: what a container is made from, and what inspection tells of it (pure).
//!
//! Invariant: everything needed to adopt a container is in its labels.

use std::{
    collections::{BTreeMap, HashMap},
    net::Ipv4Addr,
    time::Duration,
};

use bollard::{
    auth::DockerCredentials,
    models::{
        ContainerConfig, ContainerCreateBody, ContainerInspectResponse, ContainerState, ContainerStateStatusEnum,
        ContainerSummary, ContainerUpdateBody, EndpointIpamConfig, EndpointSettings, HealthConfig, HostConfig,
        HostConfigLogConfig, Mount, MountType, NetworkingConfig, RestartPolicy, RestartPolicyNameEnum, SystemInfo,
    },
};
use quorate_proto::clock::Timestamp;

use crate::{
    pod::cgroup_limits::{CPU_PERIOD, HOLDER_OOM_SCORE, Limits},
    runtime::{
        Container, ContainerSpec, Credentials, HolderSpec, Info, PodRef, Role, RuntimeError, State,
        docker::{
            Config,
            device::{Devices, nvidia},
            sandbox::setup,
            volume::recursive_read_only,
        },
    },
};

/// Labels that other tools know.
const POD_NAME: &str = "io.kubernetes.pod.name";
const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
pub(crate) const POD_UID: &str = "io.kubernetes.pod.uid";
const CONTAINER_NAME: &str = "io.kubernetes.container.name";
/// Labels of ours.
pub(crate) const CLUSTER: &str = "quorate.io/cluster";
pub(crate) const NODE: &str = "quorate.io/node";
const TYPE: &str = "quorate.io/type";
const ATTEMPT: &str = "quorate.io/attempt";
const GRACE: &str = "quorate.io/grace-seconds";
const HASH: &str = "quorate.io/hash";
/// It has a file for its last words; if that stays empty, its log may stand for it.
const MESSAGE: &str = "quorate.io/termination-message";
const MESSAGE_FILE: &str = "File";
const MESSAGE_LOG: &str = "FallbackToLogsOnError";
/// The type of what keeps the pods' network in use: no container of a pod.
const ANCHOR: &str = "anchor";
const HOLDER: &str = "quorate.io/holder";
/// The address in the pods' network. Holders of earlier versions have none: Docker chose theirs.
pub(crate) const ADDRESS: &str = "quorate.io/address";
/// The image as it is named in the pod: the container is made from its id.
const IMAGE: &str = "quorate.io/image";
/// CPU shares, CPU quota and memory as they were asked for; an engine drops what its kernel cannot limit.
const LIMITS: &str = "quorate.io/limits";
/// The devices that it was given, if any, with a space between them.
const DEVICES: &str = "quorate.io/devices";

/// How a holder names itself where a container's name is expected, as Kubernetes' tools know it.
const POD_CONTAINER: &str = "POD";
/// Seconds after which a holder that does not end is killed.
const HOLDER_STOP: i64 = 10;
/// The least CPU shares: a holder waits.
const HOLDER_SHARES: i64 = 2;
/// A container's log, at most: the engine keeps it without bound unless told otherwise.
const LOG: [(&str, &str); 2] = [("max-size", "10m"), ("max-file", "3")];

fn labels(config: &Config, pod: &PodRef, attempt: u32, grace: Duration) -> HashMap<String, String> {
    let labels = [
        (CLUSTER, config.cluster.to_string()),
        (NODE, config.node.clone()),
        (POD_NAME, pod.name.clone()),
        (POD_NAMESPACE, pod.namespace.clone()),
        (POD_UID, pod.uid.clone()),
        (ATTEMPT, attempt.to_string()),
        (GRACE, grace.as_secs().to_string()),
    ];
    labels.into_iter().map(|(label, value)| (label.to_owned(), value)).collect()
}

fn host_config() -> HostConfig {
    let log = LOG.map(|(option, value)| (option.to_owned(), value.to_owned()));
    HostConfig {
        log_config: Some(HostConfigLogConfig { typ: Some("json-file".to_owned()), config: Some(log.into()) }),
        restart_policy: Some(RestartPolicy { name: Some(RestartPolicyNameEnum::NO), maximum_retry_count: None }),
        ..HostConfig::default()
    }
}

fn no_health_check() -> HealthConfig {
    HealthConfig { test: Some(vec!["NONE".to_owned()]), ..HealthConfig::default() }
}

/// A list, unless it is empty: the engine then takes its own default.
fn some<T>(list: Vec<T>) -> Option<Vec<T>> {
    Some(list).filter(|list| !list.is_empty())
}

/// What a holder's network is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Network {
    /// The node's.
    Host,
    /// One that the holder makes, with this address.
    Own(Ipv4Addr),
    /// One that the engine makes, with this address.
    Engine(Ipv4Addr),
}

/// Which of a holder's capabilities make its network; it gives them up when that is done.
const MAKES_NETWORK: [&str; 3] = ["SYS_ADMIN", "NET_ADMIN", "SETPCAP"];

pub(crate) fn holder(holder: &HolderSpec, network: Network, config: &Config, oom_floor: i64) -> ContainerCreateBody {
    let mut labels = labels(config, &holder.pod, holder.attempt, holder.grace);
    labels.insert(TYPE.to_owned(), "holder".to_owned());
    labels.insert(CONTAINER_NAME.to_owned(), POD_CONTAINER.to_owned());
    let mut dns = holder.dns.clone().unwrap_or_default();
    if holder.dns.is_some() && dns.searches.is_empty() {
        // The engine would take the node's. This stands for none.
        dns.searches.push(".".to_owned());
    }
    let mut sysctls = holder.sysctls.clone();
    let mut hosts: Vec<String> = holder.hosts.iter().map(|(name, address)| format!("{name}:{address}")).collect();
    let mut host = HostConfig {
        dns: some(dns.servers),
        dns_search: some(dns.searches),
        dns_options: some(dns.options),
        ipc_mode: Some("shareable".to_owned()),
        cpu_shares: Some(HOLDER_SHARES),
        oom_score_adj: Some(HOLDER_OOM_SCORE.max(oom_floor)),
        readonly_rootfs: Some(true),
        ..host_config()
    };
    let (mut arguments, mut endpoints) = (None, None);
    match network {
        Network::Host => host.network_mode = Some("host".to_owned()),
        Network::Engine(address) => {
            labels.insert(ADDRESS.to_owned(), address.to_string());
            host.network_mode = Some(config.network.clone());
            endpoints = Some(endpoint(config, address));
            // Docker writes a line with the short name, after this one.
            if holder.domain.is_some() {
                hosts.insert(0, own_names(holder, address));
            }
        }
        Network::Own(address) => {
            labels.insert(ADDRESS.to_owned(), address.to_string());
            host.network_mode = Some("host".to_owned());
            host.cap_drop = Some(vec!["ALL".to_owned()]);
            host.cap_add = Some(MAKES_NETWORK.map(str::to_owned).to_vec());
            // AppArmor's profile for containers lets none mount or change what is in `/proc/sys/net`. The holder filters its system calls itself.
            let options = ["no-new-privileges", "apparmor=unconfined", "seccomp=unconfined"];
            host.security_opt = Some(options.map(str::to_owned).to_vec());
            // Docker writes no line for a pod that it gave no address. Without any it would copy the node's file.
            hosts.insert(0, own_names(holder, address));
            // Docker would refuse settings of the network to a container in the node's.
            let (of_network, others) = sysctls.into_iter().partition(|(name, _)| name.starts_with("net."));
            sysctls = others;
            arguments = Some(network_arguments(config, address, &of_network));
        }
    }
    host.extra_hosts = some(hosts);
    host.sysctls = Some(sysctls.into_iter().collect()).filter(|sysctls: &HashMap<_, _>| !sysctls.is_empty());
    ContainerCreateBody {
        // In the node's network it is given none: the engine takes the node's, also for all that join it.
        hostname: Some(holder.hostname.clone()).filter(|_| network != Network::Host),
        entrypoint: Some(vec![setup::HOLDER_PATH.to_owned()]),
        cmd: arguments,
        healthcheck: Some(no_health_check()),
        labels: Some(labels),
        stop_timeout: Some(HOLDER_STOP),
        host_config: Some(host),
        networking_config: endpoints,
        ..ContainerCreateBody::default()
    }
}

/// The pod's own names in `/etc/hosts`. Who asks for the full one (`hostname -f`) gets the first.
fn own_names(holder: &HolderSpec, address: Ipv4Addr) -> String {
    let name = &holder.hostname;
    let full = holder.domain.as_ref().map_or_else(String::new, |domain| format!("{name}.{domain} "));
    format!("{full}{name}:{address}")
}

/// What the holder is told of the network that it makes; `node/agent/holder/network.rs` reads it.
fn network_arguments(config: &Config, address: Ipv4Addr, settings: &BTreeMap<String, String>) -> Vec<String> {
    let gateway = setup::gateway(config).map(|gateway| gateway.to_string()).unwrap_or_default();
    let address = format!("{address}/{}", config.pod_range.prefix_len());
    let settings = settings.iter().map(|(name, value)| format!("{name}={value}"));
    [config.bridge.clone(), address, gateway].into_iter().chain(settings).collect()
}

fn endpoint(config: &Config, address: Ipv4Addr) -> NetworkingConfig {
    let ipam = EndpointIpamConfig { ipv4_address: Some(address.to_string()), ..EndpointIpamConfig::default() };
    let settings = EndpointSettings { ipam_config: Some(ipam), ..EndpointSettings::default() };
    NetworkingConfig { endpoints_config: Some([(config.network.clone(), settings)].into()) }
}

/// A container that does nothing but use the pods' network, so that the engine does not take it for unused.
pub(crate) fn anchor(config: &Config, address: Ipv4Addr, oom_floor: i64) -> ContainerCreateBody {
    let labels = [(CLUSTER, config.cluster.to_string()), (NODE, config.node.clone()), (TYPE, ANCHOR.to_owned())];
    ContainerCreateBody {
        entrypoint: Some(vec![setup::HOLDER_PATH.to_owned()]),
        healthcheck: Some(no_health_check()),
        labels: Some(labels.into_iter().map(|(label, value)| (label.to_owned(), value)).collect()),
        host_config: Some(HostConfig {
            network_mode: Some(config.network.clone()),
            cap_drop: Some(vec!["ALL".to_owned()]),
            cpu_shares: Some(HOLDER_SHARES),
            oom_score_adj: Some(HOLDER_OOM_SCORE.max(oom_floor)),
            readonly_rootfs: Some(true),
            ..host_config()
        }),
        networking_config: Some(endpoint(config, address)),
        ..ContainerCreateBody::default()
    }
}

fn label<'c>(inspected: &'c ContainerInspectResponse, name: &str) -> Option<&'c String> {
    inspected.config.as_ref()?.labels.as_ref()?.get(name)
}

/// Whether it is an anchor, whichever cluster's.
pub(crate) fn is_anchor(inspected: &ContainerInspectResponse) -> bool {
    label(inspected, TYPE).is_some_and(|kind| kind == ANCHOR)
}

/// Whether it is a holder that makes its own network, and runs.
pub(crate) fn makes_network(inspected: &ContainerInspectResponse) -> bool {
    let mode = inspected.host_config.as_ref().and_then(|host| host.network_mode.as_deref());
    label(inspected, ADDRESS).is_some() && mode == Some("host") && matches!(state(inspected), State::Running { .. })
}

/// Whether it never ran: the engine could not start it, or nobody has tried.
pub(crate) fn never_ran(inspected: &ContainerInspectResponse) -> bool {
    inspected.state.as_ref().and_then(|state| state.status) == Some(ContainerStateStatusEnum::CREATED)
}

/// Where the last words of a container that ended are: in a file, or also at the end of its log; `None` for one made without.
pub(crate) fn message_from_log(inspected: &ContainerInspectResponse) -> Option<bool> {
    label(inspected, MESSAGE).map(|policy| policy == MESSAGE_LOG)
}

/// `message`: the file of the node that the container writes its last words to. `profiles`: by whose rules it is confined.
pub(crate) fn creation(
    container: &ContainerSpec,
    config: &Config,
    oom_floor: i64,
    message: Option<String>,
    profiles: Vec<String>,
) -> ContainerCreateBody {
    let mut labels = labels(config, &container.pod_ref(), container.attempt, container.grace);
    labels.insert(TYPE.to_owned(), "container".to_owned());
    labels.insert(CONTAINER_NAME.to_owned(), container.name.clone());
    labels.insert(HASH.to_owned(), container.hash.clone());
    labels.insert(HOLDER.to_owned(), container.holder.clone());
    labels.insert(IMAGE.to_owned(), container.image.clone());
    labels.insert(LIMITS.to_owned(), limits_label(&container.limits));
    if !container.devices.is_empty() {
        labels.insert(DEVICES.to_owned(), container.devices.join(" "));
    }
    if message.is_some() {
        let policy = if container.message_from_log { MESSAGE_LOG } else { MESSAGE_FILE };
        labels.insert(MESSAGE.to_owned(), policy.to_owned());
    }
    let joined = format!("container:{}", container.holder);
    let processes = match (container.host_processes, container.share_processes) {
        (true, _) => Some("host".to_owned()),
        (false, true) => Some(joined.clone()),
        (false, false) => None,
    };
    let message = message.map(|source| crate::runtime::Mount {
        source,
        target: container.message_path.clone(),
        ..crate::runtime::Mount::default()
    });
    let mounts = container.mounts.iter().chain(&message).map(|mount| Mount {
        typ: Some(MountType::BIND),
        source: Some(mount.source.clone()),
        target: Some(mount.target.clone()),
        read_only: Some(mount.read_only),
        bind_options: recursive_read_only::asked(mount),
        ..Mount::default()
    });
    let no_new_privileges = container.no_new_privileges.then(|| "no-new-privileges".to_owned());
    let limits = container.limits;
    let image = if container.image_id.is_empty() { &container.image } else { &container.image_id };
    ContainerCreateBody {
        user: container.user.clone(),
        tty: Some(container.tty),
        open_stdin: Some(container.stdin),
        stdin_once: Some(container.stdin_once),
        env: Some(container.env.iter().map(|(name, value)| format!("{name}={value}")).collect()),
        entrypoint: some(container.command.clone()),
        cmd: some(container.args.clone()),
        image: Some(image.clone()),
        working_dir: container.working_dir.clone(),
        healthcheck: Some(no_health_check()),
        labels: Some(labels),
        stop_signal: container.stop_signal.clone(),
        host_config: Some(HostConfig {
            network_mode: Some(joined.clone()),
            ipc_mode: Some(if container.host_memory { "host".to_owned() } else { joined }),
            pid_mode: processes,
            cpu_shares: Some(limits.cpu_shares),
            cpu_period: limits.cpu_quota.map(|_| CPU_PERIOD),
            cpu_quota: limits.cpu_quota,
            memory: limits.memory,
            memory_swap: limits.memory,
            oom_score_adj: Some(limits.oom_score.max(oom_floor)),
            mounts: some(mounts.collect()),
            group_add: some(container.groups.iter().map(ToString::to_string).collect()),
            privileged: Some(container.privileged),
            readonly_rootfs: Some(container.read_only_root),
            cap_add: some(container.add_capabilities.clone()),
            cap_drop: some(container.drop_capabilities.clone()),
            security_opt: some(no_new_privileges.into_iter().chain(profiles).collect()),
            ..host_config()
        }),
        ..ContainerCreateBody::default()
    }
}

/// What a running container may use from now on.
pub(crate) fn update(limits: Limits) -> ContainerUpdateBody {
    ContainerUpdateBody {
        cpu_shares: Some(limits.cpu_shares),
        cpu_period: limits.cpu_quota.map(|_| CPU_PERIOD),
        cpu_quota: limits.cpu_quota,
        memory: limits.memory,
        memory_swap: limits.memory,
        ..ContainerUpdateBody::default()
    }
}

fn limits_label(limits: &Limits) -> String {
    let Limits { cpu_shares, cpu_quota, memory, .. } = limits;
    format!("{cpu_shares} {} {}", cpu_quota.unwrap_or_default(), memory.unwrap_or_default())
}

/// What a container may use: what the engine says, and where it says nothing, what was asked for. There is nothing more to be had then.
fn limits(host: &HostConfig, asked: Option<&String>) -> Limits {
    let mut asked = asked.into_iter().flat_map(|asked| asked.split(' ')).map(|amount| amount.parse::<i64>().ok());
    let mut or_asked = |amount: Option<i64>| {
        let asked = asked.next().flatten();
        [amount, asked].into_iter().flatten().find(|amount| *amount > 0)
    };
    Limits {
        cpu_shares: or_asked(host.cpu_shares).unwrap_or_default(),
        cpu_quota: or_asked(host.cpu_quota),
        memory: or_asked(host.memory),
        oom_score: host.oom_score_adj.unwrap_or_default(),
    }
}

/// What running containers of pods wrote to their own file systems: id, name, bytes.
pub(crate) fn written(listed: &[ContainerSummary]) -> impl Iterator<Item = (&String, String, u64)> {
    listed.iter().filter_map(|summary| {
        let name = summary.labels.as_ref()?.get(CONTAINER_NAME).filter(|name| *name != POD_CONTAINER)?;
        let size = summary.size_rw.and_then(|bytes| u64::try_from(bytes).ok()).unwrap_or_default();
        Some((summary.id.as_ref()?, name.clone(), size))
    })
}

/// A container of ours that does not run yet, from what the list tells: it is as it was made.
pub(crate) fn made(summary: &ContainerSummary) -> Option<Container> {
    let made = labelled(summary.id.clone()?, summary.labels.as_ref()?)?;
    Some(Container { image_id: summary.image_id.clone().unwrap_or_default(), ..made })
}

/// What the list tells of a container, in the words of an inspection that did not tell more, and why not. Of when it ran, only when it was
/// made is known.
pub(crate) fn listed(summary: &ContainerSummary, why: &RuntimeError) -> ContainerInspectResponse {
    let made = summary.created.and_then(|made| Timestamp::from_second(made).ok()).map(|made| made.to_string());
    let code = || summary.status.as_ref()?.strip_prefix("Exited (")?.split(')').next()?.parse().ok();
    let state = ContainerState {
        status: summary.state.and_then(|state| state.to_string().parse().ok()),
        started_at: made.clone(),
        finished_at: made,
        exit_code: code(),
        error: Some(why.to_string()),
        ..ContainerState::default()
    };
    ContainerInspectResponse {
        id: summary.id.clone(),
        image: summary.image_id.clone(),
        config: Some(ContainerConfig { labels: summary.labels.clone(), ..ContainerConfig::default() }),
        host_config: Some(HostConfig {
            network_mode: summary.host_config.as_ref().and_then(|host| host.network_mode.clone()),
            ..HostConfig::default()
        }),
        state: Some(state),
        ..ContainerInspectResponse::default()
    }
}

/// What a container's labels tell of it; `None` if they are not those we give.
fn labelled(id: String, labels: &HashMap<String, String>) -> Option<Container> {
    let label = |name: &str| labels.get(name).cloned();
    let role = match label(TYPE)?.as_str() {
        "holder" => Role::Holder,
        "container" => Role::Container { name: label(CONTAINER_NAME)?, hash: label(HASH)?, holder: label(HOLDER)? },
        _ => return None,
    };
    Some(Container {
        id,
        node: label(NODE)?,
        pod: PodRef { namespace: label(POD_NAMESPACE)?, name: label(POD_NAME)?, uid: label(POD_UID)? },
        role,
        attempt: label(ATTEMPT)?.parse().ok()?,
        grace: Duration::from_secs(label(GRACE)?.parse().ok()?),
        image: label(IMAGE).unwrap_or_default(),
        image_id: String::new(),
        limits: limits(&HostConfig::default(), labels.get(LIMITS)),
        devices: devices(label(DEVICES), None),
        address: None,
        state: State::Created,
    })
}

/// A container of ours, from what inspection tells; `None` if its labels are not those we give.
pub(crate) fn container(inspected: &ContainerInspectResponse, network: &str) -> Option<Container> {
    let config = inspected.config.as_ref()?;
    let labels = config.labels.as_ref()?;
    let made = labelled(inspected.id.clone()?, labels)?;
    let networks = inspected.network_settings.as_ref().and_then(|settings| settings.networks.as_ref());
    let by_engine = || networks?.get(network)?.ip_address.clone();
    let address = labels.get(ADDRESS).cloned().or_else(by_engine).and_then(|address| address.parse().ok());
    let state = state(inspected);
    Some(Container {
        image: labels.get(IMAGE).or(config.image.as_ref()).cloned().unwrap_or_default(),
        image_id: inspected.image.clone().unwrap_or_default(),
        limits: inspected.host_config.as_ref().map(|host| limits(host, labels.get(LIMITS))).unwrap_or_default(),
        devices: devices(labels.get(DEVICES).cloned(), inspected.host_config.as_ref()),
        address: address.filter(|_| made.role == Role::Holder && matches!(state, State::Running { .. })),
        state,
        ..made
    })
}

/// The devices of a container, from its label. Earlier versions gave GPUs only, and had none.
fn devices(label: Option<String>, host: Option<&HostConfig>) -> Vec<String> {
    if let Some(label) = label {
        return label.split(' ').map(str::to_owned).collect();
    }
    let requests = host.iter().flat_map(|host| host.device_requests.iter().flatten());
    let ids = requests.flat_map(|request| request.device_ids.iter().flatten());
    ids.map(|id| format!("{}={id}", nvidia::KIND)).collect()
}

fn state(inspected: &ContainerInspectResponse) -> State {
    let state = inspected.state.clone().unwrap_or_default();
    let time = |text: Option<&String>| text.and_then(|text| text.parse().ok()).unwrap_or(Timestamp::UNIX_EPOCH);
    let (made, started) = (time(inspected.created.as_ref()), time(state.started_at.as_ref()));
    match state.status {
        // With a code, it is one that the engine could not start: it never ran, and ended all the same.
        Some(ContainerStateStatusEnum::CREATED) if state.exit_code.unwrap_or_default() == 0 => State::Created,
        Some(
            ContainerStateStatusEnum::CREATED
            | ContainerStateStatusEnum::EXITED
            | ContainerStateStatusEnum::DEAD
            | ContainerStateStatusEnum::REMOVING,
        ) => State::Exited {
            started: started.max(made),
            finished: time(state.finished_at.as_ref()).max(made),
            code: state.exit_code.and_then(|code| i32::try_from(code).ok()).unwrap_or(-1),
            out_of_memory: state.oom_killed == Some(true),
            message: state.error.unwrap_or_default(),
            words: String::new(),
        },
        _ => State::Running { started },
    }
}

pub(crate) fn info(info: SystemInfo, storage: u64, devices: &Devices) -> Info {
    let architecture = match info.architecture.as_deref() {
        Some("x86_64") => "amd64",
        Some("aarch64") => "arm64",
        Some("armv6l" | "armv7l") => "arm",
        Some("i386" | "i686") => "386",
        other => other.unwrap_or_default(),
    };
    Info {
        architecture: architecture.to_owned(),
        version: format!("docker://{}", info.server_version.unwrap_or_default()),
        kernel: info.kernel_version.unwrap_or_default(),
        os_image: info.operating_system.unwrap_or_default(),
        cpus: info.ncpu.and_then(|count| u32::try_from(count).ok()).unwrap_or_default(),
        memory: info.mem_total.and_then(|bytes| u64::try_from(bytes).ok()).unwrap_or_default(),
        storage,
        devices: devices.offered.keys().cloned().collect(),
        withheld: devices.withheld.clone(),
    }
}

/// The reference with a tag: the engine would fetch every tag there is of a reference without one.
pub(crate) fn tagged(reference: &str) -> String {
    let name = reference.rsplit('/').next().unwrap_or_default();
    if reference.contains('@') || name.contains(':') { reference.to_owned() } else { format!("{reference}:latest") }
}

pub(crate) fn login(credentials: &Credentials) -> DockerCredentials {
    DockerCredentials {
        username: Some(credentials.username.clone()),
        password: Some(credentials.password.clone()),
        serveraddress: Some(credentials.registry.clone()),
        ..DockerCredentials::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::DnsConfig;

    #[test]
    fn a_reference_without_a_tag_means_latest_and_one_with_a_port_has_none() {
        let tags = ["web", "web:1", "r.example:5000/web", "r.example/web@sha256:00"].map(tagged);
        assert_eq!(tags, ["web:latest", "web:1", "r.example:5000/web:latest", "r.example/web@sha256:00"]);
    }

    fn config() -> Config {
        Config {
            socket: "/var/run/docker.sock".into(),
            cluster: quorate_proto::ids::ClusterId(1),
            node: "n1".into(),
            dir: "/var/lib/quorate".into(),
            network: "quorate".into(),
            bridge: "quorate0".into(),
            pod_range: "10.214.1.0/24".parse().unwrap(),
            devices: vec![],
            seccomp: "/var/lib/quorate/seccomp".into(),
        }
    }

    #[test]
    fn a_holder_is_told_all_of_its_network_and_the_engine_only_the_rest() {
        let address = Ipv4Addr::new(10, 214, 1, 5);
        let sysctls = [("net.ipv4.tcp_syncookies", "0"), ("kernel.shm_rmid_forced", "1")];
        let spec = HolderSpec {
            pod: PodRef { namespace: "shop".into(), name: "web".into(), uid: "1".into() },
            attempt: 0,
            grace: Duration::from_secs(7),
            host_network: false,
            hostname: "web".into(),
            domain: None,
            dns: None,
            hosts: vec![("db".into(), "10.0.0.9".into())],
            sysctls: sysctls.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            share_processes: false,
        };
        let made = |spec: &HolderSpec, network| {
            let body = holder(spec, network, &config(), 0);
            let host = body.host_config.unwrap();
            let sysctls: BTreeMap<_, _> = host.sysctls.unwrap().into_iter().collect();
            (body.cmd, host.extra_hosts.unwrap(), sysctls.into_keys().collect::<Vec<_>>(), body.networking_config)
        };
        let (told, hosts, sysctls, endpoints) = made(&spec, Network::Own(address));
        assert_eq!(told.unwrap(), ["quorate0", "10.214.1.5/24", "10.214.1.1", "net.ipv4.tcp_syncookies=0"]);
        assert_eq!((hosts, endpoints), (vec!["web:10.214.1.5".to_owned(), "db:10.0.0.9".to_owned()], None));
        assert_eq!(sysctls, ["kernel.shm_rmid_forced"]);

        let (told, hosts, sysctls, endpoints) = made(&spec, Network::Engine(address));
        assert_eq!((told, hosts), (None, vec!["db:10.0.0.9".to_owned()]));
        assert_eq!(sysctls.len(), 2);
        let endpoint = endpoints.unwrap().endpoints_config.unwrap().remove("quorate").unwrap();
        assert_eq!(endpoint.ipam_config.unwrap().ipv4_address.unwrap(), "10.214.1.5");

        let named = HolderSpec { domain: Some("db.shop.svc.cluster.local".into()), ..spec };
        for network in [Network::Own(address), Network::Engine(address)] {
            assert_eq!(made(&named, network).1[0], "web.db.shop.svc.cluster.local web:10.214.1.5");
        }
        let searches = |dns| {
            let spec = HolderSpec { dns, ..named.clone() };
            holder(&spec, Network::Own(address), &config(), 0).host_config.unwrap().dns_search
        };
        assert_eq!((searches(None), searches(Some(DnsConfig::default()))), (None, Some(vec![".".to_owned()])));
        let hostname = |network| holder(&named, network, &config(), 0).hostname;
        assert_eq!((hostname(Network::Own(address)), hostname(Network::Host)), (Some("web".to_owned()), None));
    }

    #[test]
    fn the_address_of_a_holder_is_known_whichever_version_made_it() {
        let shown = |labels: &[(&str, &str)], given: &str| {
            let labels = labels.iter().map(|(label, value)| ((*label).to_owned(), (*value).to_owned()));
            let all = [
                (TYPE, "holder"),
                (NODE, "n1"),
                (POD_NAMESPACE, "shop"),
                (POD_NAME, "web"),
                (POD_UID, "1"),
                (ATTEMPT, "0"),
                (GRACE, "7"),
            ];
            let all = all.map(|(label, value)| (label.to_owned(), value.to_owned()));
            let endpoint = EndpointSettings { ip_address: Some(given.to_owned()), ..EndpointSettings::default() };
            let inspected = ContainerInspectResponse {
                id: Some("1".to_owned()),
                config: Some(bollard::models::ContainerConfig {
                    labels: Some(labels.chain(all).collect()),
                    ..Default::default()
                }),
                state: Some(bollard::models::ContainerState {
                    status: Some(ContainerStateStatusEnum::RUNNING),
                    ..Default::default()
                }),
                network_settings: Some(bollard::models::NetworkSettings {
                    networks: Some([("quorate".to_owned(), endpoint)].into()),
                    ..Default::default()
                }),
                ..ContainerInspectResponse::default()
            };
            container(&inspected, "quorate").unwrap().address.map(|address| address.to_string())
        };
        assert_eq!(shown(&[], "10.214.1.9").unwrap(), "10.214.1.9");
        assert_eq!(shown(&[(ADDRESS, "10.214.1.5")], "").unwrap(), "10.214.1.5");
        assert_eq!(shown(&[], ""), None, "it is in the node's network");
    }

    #[test]
    fn the_devices_of_a_container_are_known_whichever_version_made_it() {
        let request =
            bollard::models::DeviceRequest { device_ids: Some(vec!["GPU-1".to_owned()]), ..Default::default() };
        let host = HostConfig { device_requests: Some(vec![request]), ..HostConfig::default() };
        assert_eq!(devices(None, Some(&host)), ["nvidia.com/gpu=GPU-1"]);
        assert_eq!(devices(Some("a.b/c=x a.b/c=y".to_owned()), Some(&host)), ["a.b/c=x", "a.b/c=y"]);
    }

    #[test]
    fn a_limit_that_the_kernel_does_not_know_is_taken_for_what_was_asked_for() {
        let asked = Limits { cpu_shares: 512, cpu_quota: None, memory: Some(1 << 26), oom_score: 0 };
        let host = HostConfig { cpu_shares: Some(1024), cpu_quota: Some(0), memory: Some(0), ..HostConfig::default() };
        assert_eq!(limits(&host, Some(&limits_label(&asked))), Limits { cpu_shares: 1024, ..asked });
        assert_eq!(limits(&host, None), Limits { cpu_shares: 1024, ..Limits::default() });
    }
}
