//! Conversion between runtime types and Docker API types (pure).
//!
//! Invariant: a container's labels hold everything needed to adopt it.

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
use quorate_objects::pod::container_options::LogLimits;
use quorate_proto::clock::Timestamp;
use quorate_runtime::{
    CPU_PERIOD, Container, ContainerSpec, Credentials, Limits, PodRef, RESERVED_CPU, Role, RunState, RuntimeError,
    RuntimeInfo, SANDBOX_OOM_SCORE, SandboxSpec,
    host::{
        device::{Devices, nvidia},
        etc_hosts,
    },
};

use crate::docker::{Config, container::recursive_read_only, sandbox::setup};

/// Standard Kubernetes labels that other tools read.
const POD_NAME: &str = "io.kubernetes.pod.name";
const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
pub(crate) const POD_UID: &str = "io.kubernetes.pod.uid";
pub(crate) const CONTAINER_NAME: &str = "io.kubernetes.container.name";
/// Quorate's own labels.
pub(crate) const CLUSTER: &str = "quorate.io/cluster";
pub(crate) const NODE: &str = "quorate.io/node";
const TYPE: &str = "quorate.io/type";
const ATTEMPT: &str = "quorate.io/attempt";
const GRACE: &str = "quorate.io/grace-seconds";
const HASH: &str = "quorate.io/hash";
/// Present if the container has a termination message file. The value is its
/// `terminationMessagePolicy`.
const MESSAGE: &str = "quorate.io/termination-message";
const MESSAGE_FILE: &str = "File";
const MESSAGE_LOG: &str = "FallbackToLogsOnError";
/// The type of the anchor container, which keeps the pod network in use and belongs to no pod.
const ANCHOR: &str = "anchor";
const SANDBOX: &str = "quorate.io/holder";
/// The pod IP. Sandboxes created by earlier releases lack this label, because Docker chose their
/// address.
pub(crate) const ADDRESS: &str = "quorate.io/address";
/// The image as specified in the pod. The container itself is created from the image ID.
const IMAGE: &str = "quorate.io/image";
/// The requested CPU shares, CPU quota and memory. The engine drops limits that its kernel cannot
/// enforce.
const LIMITS: &str = "quorate.io/limits";
/// The allocated devices, if any, separated by spaces.
const DEVICES: &str = "quorate.io/devices";

/// The container name of a sandbox, by Kubernetes convention.
const POD_CONTAINER: &str = "POD";
/// Stop timeout of a sandbox in seconds.
const SANDBOX_STOP_TIMEOUT: i64 = 10;
/// The minimum CPU shares, since a sandbox is idle.
const SANDBOX_CPU_SHARES: i64 = 2;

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

fn host_config(logs: LogLimits) -> HostConfig {
    // By default, the engine does not limit the size of a log.
    let log = [("max-size", logs.max_size), ("max-file", logs.max_files.into())];
    let log = log.map(|(option, value)| (option.to_owned(), value.to_string()));
    HostConfig {
        log_config: Some(HostConfigLogConfig { typ: Some("json-file".to_owned()), config: Some(log.into()) }),
        restart_policy: Some(RestartPolicy { name: Some(RestartPolicyNameEnum::NO), maximum_retry_count: None }),
        ..HostConfig::default()
    }
}

fn no_health_check() -> HealthConfig {
    HealthConfig { test: Some(vec!["NONE".to_owned()]), ..HealthConfig::default() }
}

/// Returns `None` for an empty list, so that the engine uses its default.
fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    Some(list).filter(|list| !list.is_empty())
}

/// The network mode of a sandbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SandboxNetwork {
    /// The node's network.
    Host,
    /// A network that the sandbox sets up itself, with this address.
    Own(Ipv4Addr),
    /// A network that the engine sets up, with this address.
    Engine(Ipv4Addr),
}

/// Capabilities that a sandbox needs to set up its network. It drops them afterwards.
const NETWORK_SETUP_CAPABILITIES: [&str; 3] = ["SYS_ADMIN", "NET_ADMIN", "SETPCAP"];

pub(crate) fn sandbox_body(
    sandbox: &SandboxSpec,
    network: SandboxNetwork,
    config: &Config,
    oom_floor: i64,
) -> ContainerCreateBody {
    let mut labels = labels(config, &sandbox.pod, sandbox.attempt, sandbox.grace);
    labels.insert(TYPE.to_owned(), "holder".to_owned());
    labels.insert(CONTAINER_NAME.to_owned(), POD_CONTAINER.to_owned());
    let mut dns = sandbox.dns.clone().unwrap_or_default();
    if sandbox.dns.is_some() && dns.searches.is_empty() {
        // `.` means no search domains. With an empty list, the engine would use the node's.
        dns.searches.push(".".to_owned());
    }
    let mut sysctls = sandbox.sysctls.clone();
    let mut hosts: Vec<String> = sandbox.hosts.iter().map(|(name, address)| format!("{name}:{address}")).collect();
    let mut host = HostConfig {
        dns: non_empty(dns.servers),
        dns_search: non_empty(dns.searches),
        dns_options: non_empty(dns.options),
        ipc_mode: Some("shareable".to_owned()),
        cpu_shares: Some(SANDBOX_CPU_SHARES),
        oom_score_adj: Some(SANDBOX_OOM_SCORE.max(oom_floor)),
        readonly_rootfs: Some(true),
        ..host_config(LogLimits::default())
    };
    let (mut arguments, mut endpoints) = (None, None);
    match network {
        SandboxNetwork::Host => host.network_mode = Some("host".to_owned()),
        SandboxNetwork::Engine(address) => {
            labels.insert(ADDRESS.to_owned(), address.to_string());
            host.network_mode = Some(config.network.clone());
            endpoints = Some(endpoint(config, address));
            // Docker appends a line with the short name after this one.
            if sandbox.domain.is_some() || config.dual_stack.is_enabled() {
                hosts.splice(..0, own_hosts_entries(sandbox, config, address));
            }
        }
        SandboxNetwork::Own(address) => {
            labels.insert(ADDRESS.to_owned(), address.to_string());
            host.network_mode = Some("host".to_owned());
            host.cap_drop = Some(vec!["ALL".to_owned()]);
            host.cap_add = Some(NETWORK_SETUP_CAPABILITIES.map(str::to_owned).to_vec());
            // The default AppArmor profile forbids mounting and writing to `/proc/sys/net`. The
            // sandbox installs its own seccomp filter.
            let options = ["no-new-privileges", "apparmor=unconfined", "seccomp=unconfined"];
            host.security_opt = Some(options.map(str::to_owned).to_vec());
            // Docker writes no entry for a pod whose address it did not assign, and copies the
            // node's file if there are no entries.
            hosts.splice(..0, own_hosts_entries(sandbox, config, address));
            // Docker rejects network sysctls for a container in the host network.
            let (network_sysctls, others) = sysctls.into_iter().partition(|(name, _)| name.starts_with("net."));
            sysctls = others;
            arguments = Some(network_arguments(config, address, &network_sysctls));
        }
    }
    host.extra_hosts = non_empty(hosts);
    host.sysctls = Some(sysctls.into_iter().collect()).filter(|sysctls: &HashMap<_, _>| !sysctls.is_empty());
    ContainerCreateBody {
        // With the host network, the engine uses the node's hostname for the sandbox and all
        // containers that join it.
        hostname: (network != SandboxNetwork::Host).then(|| sandbox.hostname.clone()),
        entrypoint: Some(vec![setup::SANDBOX_BINARY_PATH.to_owned()]),
        cmd: arguments,
        healthcheck: Some(no_health_check()),
        labels: Some(labels),
        stop_timeout: Some(SANDBOX_STOP_TIMEOUT),
        host_config: Some(host),
        networking_config: endpoints,
        ..ContainerCreateBody::default()
    }
}

/// Returns the pod's own `/etc/hosts` entries in the engine's notation.
fn own_hosts_entries(sandbox: &SandboxSpec, config: &Config, address: Ipv4Addr) -> Vec<String> {
    let entries = etc_hosts::own_entries(sandbox, &config.dual_stack, address);
    entries.iter().map(|(names, address)| format!("{names}:{address}")).collect()
}

/// Returns the sandbox's network arguments, which `node/runtime/docker/pause/network.rs` parses.
fn network_arguments(config: &Config, address: Ipv4Addr, settings: &BTreeMap<String, String>) -> Vec<String> {
    let gateway = setup::gateway(config).map(|gateway| gateway.to_string()).unwrap_or_default();
    let address = format!("{address}/{}", config.pod_range.prefix_len());
    let settings = settings.iter().map(|(name, value)| format!("{name}={value}"));
    [config.bridge.clone(), config.mtu.to_string(), address, gateway].into_iter().chain(settings).collect()
}

fn endpoint(config: &Config, address: Ipv4Addr) -> NetworkingConfig {
    let ipam = EndpointIpamConfig { ipv4_address: Some(address.to_string()), ..EndpointIpamConfig::default() };
    let settings = EndpointSettings { ipam_config: Some(ipam), ..EndpointSettings::default() };
    NetworkingConfig { endpoints_config: Some([(config.network.clone(), settings)].into()) }
}

/// Returns the anchor: an idle container attached to the pod network, so that the engine considers
/// the network in use.
pub(crate) fn anchor_body(config: &Config, address: Ipv4Addr, oom_floor: i64) -> ContainerCreateBody {
    let labels = [(CLUSTER, config.cluster.to_string()), (NODE, config.node.clone()), (TYPE, ANCHOR.to_owned())];
    ContainerCreateBody {
        entrypoint: Some(vec![setup::SANDBOX_BINARY_PATH.to_owned()]),
        healthcheck: Some(no_health_check()),
        labels: Some(labels.into_iter().map(|(label, value)| (label.to_owned(), value)).collect()),
        host_config: Some(HostConfig {
            network_mode: Some(config.network.clone()),
            cap_drop: Some(vec!["ALL".to_owned()]),
            cpu_shares: Some(SANDBOX_CPU_SHARES),
            oom_score_adj: Some(SANDBOX_OOM_SCORE.max(oom_floor)),
            readonly_rootfs: Some(true),
            ..host_config(LogLimits::default())
        }),
        networking_config: Some(endpoint(config, address)),
        ..ContainerCreateBody::default()
    }
}

/// Builds the request that creates the sandbox probe, which is a sandbox that no listing shows.
pub(crate) fn probe_body(
    sandbox: &SandboxSpec,
    network: SandboxNetwork,
    config: &Config,
    oom_floor: i64,
) -> ContainerCreateBody {
    let mut body = sandbox_body(sandbox, network, config, oom_floor);
    body.labels.get_or_insert_default().insert(TYPE.to_owned(), "probe".to_owned());
    body
}

fn label<'c>(inspected: &'c ContainerInspectResponse, name: &str) -> Option<&'c String> {
    inspected.config.as_ref()?.labels.as_ref()?.get(name)
}

/// Returns whether the container is an anchor of any cluster.
pub(crate) fn is_anchor(inspected: &ContainerInspectResponse) -> bool {
    label(inspected, TYPE).is_some_and(|kind| kind == ANCHOR)
}

/// Returns whether the container is a running sandbox that sets up its own network.
pub(crate) fn sets_up_own_network(inspected: &ContainerInspectResponse) -> bool {
    let mode = inspected.host_config.as_ref().and_then(|host| host.network_mode.as_deref());
    label(inspected, ADDRESS).is_some() && mode == Some("host") && matches!(state(inspected), RunState::Running { .. })
}

/// Returns whether the container never ran, because its start failed or was not attempted.
pub(crate) fn never_ran(inspected: &ContainerInspectResponse) -> bool {
    inspected.state.as_ref().and_then(|state| state.status) == Some(ContainerStateStatusEnum::CREATED)
}

/// Returns whether the termination message falls back to the log, or `None` if the container has no
/// message file.
pub(crate) fn message_from_log(inspected: &ContainerInspectResponse) -> Option<bool> {
    label(inspected, MESSAGE).map(|policy| policy == MESSAGE_LOG)
}

/// Builds the request that creates a container. `message` is the host path of its termination
/// message file, and `profiles` are its seccomp and AppArmor options.
pub(crate) fn container_body(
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
    labels.insert(SANDBOX.to_owned(), container.sandbox.clone());
    labels.insert(IMAGE.to_owned(), container.image.clone());
    labels.insert(LIMITS.to_owned(), limits_label(&container.limits));
    if !container.devices.is_empty() {
        labels.insert(DEVICES.to_owned(), container.devices.join(" "));
    }
    if message.is_some() {
        let policy = if container.message_from_log { MESSAGE_LOG } else { MESSAGE_FILE };
        labels.insert(MESSAGE.to_owned(), policy.to_owned());
    }
    let joined = format!("container:{}", container.sandbox);
    let processes = match (container.host_pid, container.share_processes) {
        (true, _) => Some("host".to_owned()),
        (false, true) => Some(joined.clone()),
        (false, false) => None,
    };
    let message = message.map(|source| quorate_runtime::Mount {
        source,
        target: container.message_path.clone(),
        ..quorate_runtime::Mount::default()
    });
    let mounts = container.mounts.iter().chain(&message).map(|mount| Mount {
        typ: Some(MountType::BIND),
        source: Some(mount.source.clone()),
        target: Some(mount.target.clone()),
        read_only: Some(mount.read_only),
        bind_options: recursive_read_only::bind_options(mount),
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
        entrypoint: non_empty(container.command.clone()),
        cmd: non_empty(container.args.clone()),
        image: Some(image.clone()),
        working_dir: container.working_dir.clone(),
        healthcheck: Some(no_health_check()),
        labels: Some(labels),
        stop_signal: container.stop_signal.clone(),
        // The engine applies this when it shuts down itself. Its default is 10 s.
        stop_timeout: Some(i32::try_from(container.grace.as_secs()).unwrap_or(i32::MAX).into()),
        host_config: Some(HostConfig {
            network_mode: Some(joined.clone()),
            ipc_mode: Some(if container.host_ipc { "host".to_owned() } else { joined }),
            pid_mode: processes.or_else(|| container.process_target.as_ref().map(|id| format!("container:{id}"))),
            cpu_shares: Some(limits.cpu_shares),
            cpu_period: limits.cpu_quota.map(|_| CPU_PERIOD),
            cpu_quota: limits.cpu_quota,
            memory: limits.memory,
            memory_swap: limits.memory,
            oom_score_adj: Some(limits.oom_score.max(oom_floor)),
            mounts: non_empty(mounts.collect()),
            group_add: non_empty(container.groups.iter().map(ToString::to_string).collect()),
            privileged: Some(container.privileged),
            readonly_rootfs: Some(container.read_only_root),
            runtime: container.runtime_handler.clone(),
            cap_add: non_empty(container.add_capabilities.clone()),
            cap_drop: non_empty(container.drop_capabilities.clone()),
            security_opt: non_empty(no_new_privileges.into_iter().chain(profiles).collect()),
            ..host_config(container.options.logs.unwrap_or_default())
        }),
        ..ContainerCreateBody::default()
    }
}

/// Builds the request that updates a running container's limits.
pub(crate) fn update_body(limits: Limits) -> ContainerUpdateBody {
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

/// Returns a container's limits as reported by the engine. Limits that the engine dropped cannot be
/// enforced, so the requested values are used for them.
fn limits(host: &HostConfig, requested: Option<&String>) -> Limits {
    let mut requested =
        requested.into_iter().flat_map(|requested| requested.split(' ')).map(|amount| amount.parse::<i64>().ok());
    let mut or_requested = |amount: Option<i64>| {
        let requested = requested.next().flatten();
        [amount, requested].into_iter().flatten().find(|amount| *amount > 0)
    };
    Limits {
        cpu_shares: or_requested(host.cpu_shares).unwrap_or_default(),
        cpu_quota: or_requested(host.cpu_quota),
        memory: or_requested(host.memory),
        oom_score: host.oom_score_adj.unwrap_or_default(),
    }
}

/// Returns the ID, name and writable layer size in bytes of each running pod container.
pub(crate) fn writable_layer_sizes(listed: &[ContainerSummary]) -> impl Iterator<Item = (&String, String, u64)> {
    listed.iter().filter_map(|summary| {
        let name = summary.labels.as_ref()?.get(CONTAINER_NAME).filter(|name| *name != POD_CONTAINER)?;
        let size = summary.size_rw.and_then(|bytes| u64::try_from(bytes).ok()).unwrap_or_default();
        Some((summary.id.as_ref()?, name.clone(), size))
    })
}

/// Converts the list entry of a managed container that has not started yet. Its labels still
/// describe it fully.
pub(crate) fn from_created_summary(summary: &ContainerSummary) -> Option<Container> {
    let created = from_labels(summary.id.clone()?, summary.labels.as_ref()?)?;
    Some(Container { image_id: summary.image_id.clone().unwrap_or_default(), ..created })
}

/// Builds a substitute inspect response from a list entry after inspection failed with `why`. The
/// creation time stands in for the start and finish times.
pub(crate) fn inspect_fallback(summary: &ContainerSummary, why: &RuntimeError) -> ContainerInspectResponse {
    let created =
        summary.created.and_then(|created| Timestamp::from_second(created).ok()).map(|created| created.to_string());
    let code = || summary.status.as_ref()?.strip_prefix("Exited (")?.split(')').next()?.parse().ok();
    let state = ContainerState {
        status: summary.state.and_then(|state| state.to_string().parse().ok()),
        started_at: created.clone(),
        finished_at: created,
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

/// Parses a container from its labels. Returns `None` if they are not Quorate's.
fn from_labels(id: String, labels: &HashMap<String, String>) -> Option<Container> {
    let label = |name: &str| labels.get(name).cloned();
    let role = match label(TYPE)?.as_str() {
        "holder" => Role::Sandbox,
        "container" => Role::Container { name: label(CONTAINER_NAME)?, hash: label(HASH)?, sandbox: label(SANDBOX)? },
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
        state: RunState::Created,
    })
}

/// Converts an inspect response. Returns `None` if the labels are not Quorate's.
pub(crate) fn from_inspect(inspected: &ContainerInspectResponse, network: &str) -> Option<Container> {
    let config = inspected.config.as_ref()?;
    let labels = config.labels.as_ref()?;
    let created = from_labels(inspected.id.clone()?, labels)?;
    let networks = inspected.network_settings.as_ref().and_then(|settings| settings.networks.as_ref());
    let by_engine = || networks?.get(network)?.ip_address.clone();
    let address = labels.get(ADDRESS).cloned().or_else(by_engine).and_then(|address| address.parse().ok());
    let state = state(inspected);
    Some(Container {
        image: labels.get(IMAGE).or(config.image.as_ref()).cloned().unwrap_or_default(),
        image_id: inspected.image.clone().unwrap_or_default(),
        limits: inspected.host_config.as_ref().map(|host| limits(host, labels.get(LIMITS))).unwrap_or_default(),
        devices: devices(labels.get(DEVICES).cloned(), inspected.host_config.as_ref()),
        address: address.filter(|_| created.role == Role::Sandbox && matches!(state, RunState::Running { .. })),
        state,
        ..created
    })
}

/// Returns a container's devices from its label. Earlier releases allocated only GPUs and wrote no
/// label.
fn devices(label: Option<String>, host: Option<&HostConfig>) -> Vec<String> {
    if let Some(label) = label {
        return label.split(' ').map(str::to_owned).collect();
    }
    let requests = host.iter().flat_map(|host| host.device_requests.iter().flatten());
    let ids = requests.flat_map(|request| request.device_ids.iter().flatten());
    ids.map(|id| format!("{}={id}", nvidia::KIND)).collect()
}

fn state(inspected: &ContainerInspectResponse) -> RunState {
    let state = inspected.state.clone().unwrap_or_default();
    let time = |text: Option<&String>| text.and_then(|text| text.parse().ok()).unwrap_or(Timestamp::UNIX_EPOCH);
    let (created, started) = (time(inspected.created.as_ref()), time(state.started_at.as_ref()));
    match state.status {
        // A created container with an exit code failed to start, and counts as exited.
        Some(ContainerStateStatusEnum::CREATED) if state.exit_code.unwrap_or_default() == 0 => RunState::Created,
        Some(
            ContainerStateStatusEnum::CREATED
            | ContainerStateStatusEnum::EXITED
            | ContainerStateStatusEnum::DEAD
            | ContainerStateStatusEnum::REMOVING,
        ) => RunState::Exited {
            started: started.max(created),
            finished: time(state.finished_at.as_ref()).max(created),
            code: state.exit_code.and_then(|code| i32::try_from(code).ok()).unwrap_or(-1),
            out_of_memory: state.oom_killed == Some(true),
            message: state.error.unwrap_or_default(),
            termination_message: String::new(),
        },
        _ => RunState::Running { started },
    }
}

pub(crate) fn info(info: SystemInfo, storage: u64, huge_pages: BTreeMap<u64, u64>, devices: &Devices) -> RuntimeInfo {
    let architecture = match info.architecture.as_deref() {
        Some("x86_64") => "amd64",
        Some("aarch64") => "arm64",
        Some("armv6l" | "armv7l") => "arm",
        Some("i386" | "i686") => "386",
        other => other.unwrap_or_default(),
    };
    RuntimeInfo {
        architecture: architecture.to_owned(),
        version: format!("docker://{}", info.server_version.unwrap_or_default()),
        kernel: info.kernel_version.unwrap_or_default(),
        os_image: info.operating_system.unwrap_or_default(),
        machine: quorate_runtime::MachineIds::default(),
        cpus: info.ncpu.and_then(|count| u32::try_from(count).ok()).unwrap_or_default(),
        reserved_cpu: RESERVED_CPU,
        memory: info.mem_total.and_then(|bytes| u64::try_from(bytes).ok()).unwrap_or_default(),
        huge_pages,
        storage,
        devices: devices.offered.keys().cloned().collect(),
        withheld: devices.withheld.clone(),
        features: Default::default(),
    }
}

/// Adds `:latest` to an untagged reference. The engine would otherwise pull every tag.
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
    use quorate_runtime::DnsConfig;

    use super::*;

    #[test]
    fn untagged_reference_defaults_to_latest() {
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
            dual_stack: quorate_objects::dual_stack::DualStack::default(),
            mtu: 1410,
            pod_range: "10.214.1.0/24".parse().unwrap(),
            devices: vec![],
            seccomp: "/var/lib/quorate/seccomp".into(),
            logs: "/var/log".into(),
            copy_program: "/usr/bin/quorate".into(),
        }
    }

    #[test]
    fn network_settings_are_split_between_sandbox_and_engine() {
        let address = Ipv4Addr::new(10, 214, 1, 5);
        let sysctls = [("net.ipv4.tcp_syncookies", "0"), ("kernel.shm_rmid_forced", "1")];
        let spec = SandboxSpec {
            pod: PodRef { namespace: "shop".into(), name: "web".into(), uid: "1".into() },
            attempt: 0,
            grace: Duration::from_secs(7),
            host_network: false,
            published_addresses: [].into(),
            hostname: "web".into(),
            domain: None,
            fqdn_as_hostname: false,
            dns: None,
            hosts: vec![("db".into(), "10.0.0.9".into())],
            sysctls: sysctls.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            share_processes: false,
            selinux: quorate_runtime::SeLinuxLabel::default(),
            user_namespace: false,
            pod_limits: None,
            cluster_dns: None,
        };
        let created = |spec: &SandboxSpec, network| {
            let body = sandbox_body(spec, network, &config(), 0);
            let host = body.host_config.unwrap();
            let sysctls: BTreeMap<_, _> = host.sysctls.unwrap().into_iter().collect();
            (body.cmd, host.extra_hosts.unwrap(), sysctls.into_keys().collect::<Vec<_>>(), body.networking_config)
        };
        let (arguments, hosts, sysctls, endpoints) = created(&spec, SandboxNetwork::Own(address));
        assert_eq!(
            arguments.unwrap(),
            ["quorate0", "1410", "10.214.1.5/24", "10.214.1.1", "net.ipv4.tcp_syncookies=0"]
        );
        assert_eq!((hosts, endpoints), (vec!["web:10.214.1.5".to_owned(), "db:10.0.0.9".to_owned()], None));
        assert_eq!(sysctls, ["kernel.shm_rmid_forced"]);

        let (arguments, hosts, sysctls, endpoints) = created(&spec, SandboxNetwork::Engine(address));
        assert_eq!((arguments, hosts), (None, vec!["db:10.0.0.9".to_owned()]));
        assert_eq!(sysctls.len(), 2);
        let endpoint = endpoints.unwrap().endpoints_config.unwrap().remove("quorate").unwrap();
        assert_eq!(endpoint.ipam_config.unwrap().ipv4_address.unwrap(), "10.214.1.5");

        for (docker_resolver, expected) in [(None, "web.v2:10.214.1.5"), (Some(address), "web.v2 web:10.214.1.5")] {
            let dns = Some(quorate_runtime::DnsConfig { docker_resolver, ..Default::default() });
            let dotted = SandboxSpec { hostname: "web.v2".into(), dns, ..spec.clone() };
            assert_eq!(created(&dotted, SandboxNetwork::Own(address)).1[0], expected);
        }

        let named = SandboxSpec { domain: Some("db.shop.svc.cluster.local".into()), ..spec };
        for network in [SandboxNetwork::Own(address), SandboxNetwork::Engine(address)] {
            assert_eq!(created(&named, network).1[0], "web.db.shop.svc.cluster.local web:10.214.1.5");
        }
        let searches = |dns| {
            let spec = SandboxSpec { dns, ..named.clone() };
            sandbox_body(&spec, SandboxNetwork::Own(address), &config(), 0).host_config.unwrap().dns_search
        };
        assert_eq!((searches(None), searches(Some(DnsConfig::default()))), (None, Some(vec![".".to_owned()])));
        let hostname = |network| sandbox_body(&named, network, &config(), 0).hostname;
        assert_eq!(
            (hostname(SandboxNetwork::Own(address)), hostname(SandboxNetwork::Host)),
            (Some("web".to_owned()), None)
        );
    }

    #[test]
    fn sandbox_address_is_read_for_old_and_new_releases() {
        let address_of = |labels: &[(&str, &str)], engine_address: &str| {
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
            let endpoint =
                EndpointSettings { ip_address: Some(engine_address.to_owned()), ..EndpointSettings::default() };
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
            from_inspect(&inspected, "quorate").unwrap().address.map(|address| address.to_string())
        };
        assert_eq!(address_of(&[], "10.214.1.9").unwrap(), "10.214.1.9");
        assert_eq!(address_of(&[(ADDRESS, "10.214.1.5")], "").unwrap(), "10.214.1.5");
        assert_eq!(address_of(&[], ""), None, "a host network sandbox should have no address");
    }

    #[test]
    fn devices_are_read_for_old_and_new_releases() {
        let request =
            bollard::models::DeviceRequest { device_ids: Some(vec!["GPU-1".to_owned()]), ..Default::default() };
        let host = HostConfig { device_requests: Some(vec![request]), ..HostConfig::default() };
        assert_eq!(devices(None, Some(&host)), ["nvidia.com/gpu=GPU-1"]);
        assert_eq!(devices(Some("a.b/c=x a.b/c=y".to_owned()), Some(&host)), ["a.b/c=x", "a.b/c=y"]);
    }

    #[test]
    fn unsupported_limit_falls_back_to_requested_value() {
        let requested = Limits { cpu_shares: 512, cpu_quota: None, memory: Some(1 << 26), oom_score: 0 };
        let host = HostConfig { cpu_shares: Some(1024), cpu_quota: Some(0), memory: Some(0), ..HostConfig::default() };
        assert_eq!(limits(&host, Some(&limits_label(&requested))), Limits { cpu_shares: 1024, ..requested });
        assert_eq!(limits(&host, None), Limits { cpu_shares: 1024, ..Limits::default() });
    }
}
