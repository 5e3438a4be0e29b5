//! Evaluation of the facts that `quorate doctor` gathers (pure).

use std::{io, net::SocketAddr, path::Path, time::Duration};

use ipnet::IpNet;
use quorate_client::local_node::Health;
use quorate_node::daemon::{
    maintenance::{EngineSettings, Interface, Requirement, Violation},
    runtime::requirements::{Check, Unmet},
    setup::StoredNode,
};
use quorate_proto::error::ApiError;

use super::{finding::Finding, native};
use crate::service::systemd::{JOURNAL_HINT, UnitState};

/// The oldest supported Docker Engine, as major and minor version.
const MIN_DOCKER_VERSION: (u32, u32) = (20, 10);

/// The smallest MTU that carries QUIC: 1,200 bytes of payload and the UDP and IPv4 headers.
const MIN_MTU: u32 = 1228;

/// The `fsync` latency above which a disk noticeably delays every write to the cluster.
const SLOW_FSYNC: Duration = Duration::from_millis(50);

/// Free space below which the store cannot reserve its emergency space, and below which images and
/// volumes soon fill the disk.
const MIN_FREE_BYTES: u64 = 128 << 20;
const LOW_FREE_BYTES: u64 = 2 << 30;

/// The number of files that one large image can have.
const LOW_FREE_INODES: u64 = 50_000;

/// Measurements of the data directory's file system.
#[derive(Debug)]
pub(super) struct DiskFacts {
    /// The duration of each synchronous write.
    pub(super) latencies: Vec<Duration>,
    pub(super) free_bytes: u64,
    pub(super) free_inodes: Option<u64>,
    pub(super) is_in_memory: bool,
}

/// The check fails if the node is stopped or degraded, has no quorum, or is not Ready. It warns if the node has left
/// its cluster.
/// Manual: problems/doctor; name: `node`
pub(super) fn node(stored: Option<&StoredNode>, health: Health) -> Finding {
    let message = health.to_string();
    match (stored, health) {
        (Some(node), _) if node.left => Finding::warning(
            "node",
            format!("node {} has left cluster {}", node.name, node.cluster),
            "run `quorate reset`, or rejoin with `quorate join --service --fresh TOKEN`",
        ),
        (None, Health::Unreachable(_)) => Finding::ok("node", "this machine is not a node yet"),
        (_, Health::Ready(_)) => Finding::ok("node", message),
        (_, Health::Degraded(error)) => Finding::error("node", error),
        (_, Health::Unreachable(_)) => {
            Finding::failure("node", message, format!("run `systemctl start quorate`; {JOURNAL_HINT}"))
        }
        (_, Health::NoQuorum(_)) => Finding::failure(
            "node",
            message,
            "start a majority of the voters that `quorate status` lists, and allow UDP between the nodes",
        ),
        (_, Health::NotReady { name, .. }) => {
            Finding::failure("node", message, format!("run `quorate explain why node/{name}`"))
        }
    }
}

/// Checks the service. `unit` is `None` on a machine without systemd.
///
/// The check warns if the machine does not run systemd, or the node does not start at boot.
/// Manual: problems/doctor; name: `service`
pub(super) fn service(unit: Option<&UnitState>, is_member: bool) -> Finding {
    match unit {
        None => Finding::warning(
            "service",
            "this machine does not run systemd, which `quorate init` and `quorate join --service` require",
            "run `quorate up` or `quorate join TOKEN` under this machine's service manager",
        ),
        Some(unit) if unit.runs_other_command => Finding::warning(
            "service",
            format!("{} does not run `quorate daemon`, so it ignores the config file", unit.path),
            "run `systemctl disable --now quorate`, delete the unit, and run `quorate init` with the unit's flags",
        ),
        Some(unit) if unit.is_enabled => Finding::ok("service", "quorate.service starts at boot"),
        Some(_) if is_member => Finding::warning(
            "service",
            "quorate.service is not enabled, so the node does not start at boot",
            "run `quorate init`, which keeps the existing node and enables the service",
        ),
        Some(_) => Finding::ok("service", "systemd is running"),
    }
}

/// On a node with Docker, the check fails if the engine is unreachable, rootless or older than 20.10. It warns if the
/// engine's live restore is off.
/// Manual: problems/doctor; name: `docker`
pub(super) fn docker(settings: Result<EngineSettings, ApiError>) -> Vec<Finding> {
    let EngineSettings { version, live_restore } = match settings {
        Ok(settings) => settings,
        Err(error) => return vec![Finding::error("docker", error)],
    };
    let mut numbers = version.split('.').map(str::parse::<u32>);
    if let (Some(Ok(major)), Some(Ok(minor))) = (numbers.next(), numbers.next())
        && (major, minor) < MIN_DOCKER_VERSION
    {
        let (major, minor) = MIN_DOCKER_VERSION;
        let fix = format!("install Docker Engine {major}.{minor} or later");
        return vec![Finding::failure("docker", format!("Docker Engine {version} is too old"), fix)];
    }
    let restore = Finding::warning(
        "docker",
        "live restore is off, so a restart or upgrade of Docker stops all pods",
        "set \"live-restore\": true in /etc/docker/daemon.json, then run `systemctl reload docker`",
    );
    let responds = Finding::ok("docker", format!("Docker Engine {version} is running"));
    [responds].into_iter().chain((!live_restore).then_some(restore)).collect()
}

/// Reports the cgroup controllers of a Docker node.
///
/// The check fails if the controller `cpu`, `memory` or `pids` is missing. The native runtime on cgroup v1 also needs
/// `devices` and `freezer`.
/// Manual: problems/doctor; name: `cgroups`
pub(super) fn cgroups(outcome: Result<String, Unmet>) -> Finding {
    native::requirement(Check { group: "cgroups", outcome })
}

/// Checks an address range. `flag` is the name of the flag that selects it.
///
/// On a machine that has not joined yet, the check fails if an IPv4 or IPv6 route overlaps the service range or the pod
/// range. It warns if the machine has only IPv6 addresses, and pods would have only IPv4.
/// Manual: problems/doctor; name: `routes`
pub(super) fn range(flag: &str, range: IpNet, overlap: Result<Option<String>, ApiError>) -> Finding {
    match overlap {
        Ok(None) => Finding::ok("routes", format!("{range} overlaps no route")),
        Ok(Some(route)) => Finding::failure(
            "routes",
            format!("{range} overlaps the route to {route}"),
            format!(
                "remove the route, or create the cluster with another --{flag}; to check the range of an existing \
                 cluster, pass that flag to this command"
            ),
        ),
        Err(error) => Finding::error("routes", error),
    }
}

/// Reports the unmet host requirements. They are warnings, because the daemon is probably repairing them. If
/// it cannot, the node raises an alarm or is not Ready.
///
/// The check warns if a [host requirement](nodes.md#requirements) of the running node is unmet.
/// Manual: problems/doctor; name: `host`
pub(super) fn host(violations: Result<Vec<Violation>, ApiError>) -> Vec<Finding> {
    let describe = |violation: &Violation| {
        let message = format!("{}: {}", violation.requirement.name(), violation.message);
        Finding::warning("host", message, violation.requirement.fix())
    };
    match violations {
        Ok(violations) if violations.is_empty() => {
            vec![Finding::ok("host", "the settings, links and routes are as the node needs them")]
        }
        Ok(violations) => violations.iter().map(describe).collect(),
        Err(error) => vec![Finding::error("host", error)],
    }
}

/// Checks the addresses of a machine whose pods would have only IPv4.
pub(super) fn ipv4(addresses: &[SocketAddr]) -> Option<Finding> {
    let message = "this machine has only IPv6 addresses, so pods reach the outside only in a dual-stack cluster";
    addresses.iter().all(SocketAddr::is_ipv6).then(|| Finding::warning("routes", message, Requirement::Egress.fix()))
}

/// Checks the results of binding the listen address.
///
/// The check fails if another program uses the node's UDP port, or if a program listens on port 53 of all addresses,
/// and `nft` is missing. It warns if another program uses the node's TCP port.
/// Manual: problems/doctor; name: `ports`
pub(super) fn ports(listen: SocketAddr, udp: io::Result<()>, tcp: io::Result<()>) -> Finding {
    let port = listen.port();
    let fix = format!("stop the program that `ss -tulpn sport = :{port}` shows, or choose another --listen address");
    match (udp, tcp) {
        (Err(error), _) => Finding::failure("ports", format!("cannot bind UDP {listen}: {error}"), fix),
        (_, Err(error)) => Finding::warning("ports", format!("cannot bind TCP {listen} for kubectl: {error}"), fix),
        _ => Finding::ok("ports", format!("UDP and TCP {listen} are free")),
    }
}

/// Checks the kernel's socket tables for a wildcard DNS listener, which blocks the cluster DNS.
pub(super) fn dns_port(sockets: &str) -> Option<Finding> {
    sockets.lines().any(|line| line.split_whitespace().nth(1) == Some("00000000:0035")).then(|| {
        Finding::failure(
            "ports",
            "a program listens on port 53 of all addresses, so the cluster DNS server cannot start",
            "bind the program that `ss -tulpn sport = :53` shows to specific addresses; for dnsmasq, set bind-dynamic",
        )
    })
}

/// Checks the `NTPSynchronized` property of `timedatectl`, if it could be read.
///
/// The check warns if `timedatectl` does not report a synchronised clock.
/// Manual: problems/doctor; name: `clock`
pub(super) fn clock(synchronized: Option<&str>) -> Finding {
    let fix = "install chrony or systemd-timesyncd; certificates and tokens require similar clocks on all nodes";
    match synchronized.map(str::trim) {
        Some("yes") => Finding::ok("clock", "the clock is synchronized"),
        Some(_) => Finding::warning("clock", "the clock is not synchronized", fix),
        None => Finding::warning("clock", "timedatectl does not report whether the clock is synchronized", fix),
    }
}

/// Checks the interfaces' MTUs. `pod_mtu` is the one that the daemon gives to new pods.
///
/// The check fails if an interface's MTU is below {MIN_MTU}. It warns if the MTU of the default route is below the MTU
/// of the pods.
/// Manual: problems/doctor; name: `mtu`
pub(super) fn mtu(interfaces: io::Result<Vec<Interface>>, pod_mtu: u16) -> Vec<Finding> {
    let check = |Interface { name, mtu, is_default }: Interface| {
        if mtu < MIN_MTU {
            let message = format!("{name} has MTU {mtu}, but traffic between nodes needs {MIN_MTU}");
            Finding::failure("mtu", message, format!("run `ip link set {name} mtu 1280`, or use another interface"))
        } else if is_default && mtu < u32::from(pod_mtu) {
            let rule = ["iptables -t mangle -A FORWARD -p tcp", "--syn", "-j TCPMSS", "--clamp-mss-to-pmtu"].join(" ");
            let message = format!("{name} has MTU {mtu} and pods use {pod_mtu}, so their downloads may stall");
            Finding::warning("mtu", message, format!("if they do, clamp the TCP segment size: `{rule}`"))
        } else {
            Finding::ok("mtu", format!("{name} has MTU {mtu}"))
        }
    };
    match interfaces {
        Ok(interfaces) if interfaces.is_empty() => {
            vec![Finding::warning("mtu", "no interface has an IPv4 route", "connect the machine to a network")]
        }
        Ok(interfaces) => interfaces.into_iter().map(check).collect(),
        Err(error) => {
            vec![Finding::warning("mtu", format!("cannot list the interfaces: {error}"), "mount /proc and /sys")]
        }
    }
}

/// The check fails if the data directory is not writable, or its disk has less than {MIN_FREE_BYTES:bytes} free. It
/// warns if the disk has less than {LOW_FREE_BYTES:bytes} or {LOW_FREE_INODES} inodes free, the 99th percentile of its
/// `fsync` times exceeds {SLOW_FSYNC}, or the data directory is on tmpfs.
/// Manual: problems/doctor; name: `disk`
pub(super) fn disk(data: &Path, facts: io::Result<DiskFacts>) -> Vec<Finding> {
    let data = data.display();
    let DiskFacts { mut latencies, free_bytes, free_inodes, is_in_memory } = match facts {
        Ok(facts) => facts,
        Err(error) => {
            let fix = "run the command as root, or choose a writable --data-dir";
            return vec![Finding::failure("disk", format!("cannot write to {data}: {error}"), fix)];
        }
    };
    latencies.sort();
    let percentile = |percent: usize| {
        latencies.get((latencies.len() * percent).div_ceil(100).saturating_sub(1)).copied().unwrap_or_default()
    };
    let (median, p99) = (percentile(50), percentile(99));
    let latency = format!("fsync in {data} takes {median:.1?} (median), {p99:.1?} (p99)");
    let latency = if is_in_memory {
        let message = format!("{data} is on tmpfs, so a reboot erases the node");
        Finding::warning("disk", message, "choose a --data-dir on a disk")
    } else if p99 > SLOW_FSYNC {
        let fix = "choose a --data-dir on an SSD that no write-heavy program shares";
        Finding::warning("disk", format!("{latency}, which delays every write to the cluster"), fix)
    } else {
        Finding::ok("disk", latency)
    };
    let (space, fix) = (format!("{data} has {} MiB free", free_bytes >> 20), "free up space, or move --data-dir");
    let space = match free_bytes {
        ..MIN_FREE_BYTES => Finding::failure("disk", space, fix),
        MIN_FREE_BYTES..LOW_FREE_BYTES => Finding::warning("disk", space, fix),
        _ => Finding::ok("disk", space),
    };
    let inodes = free_inodes.filter(|free| *free < LOW_FREE_INODES).map(|free| {
        let fix = "delete files, or move --data-dir; `df -i` shows the usage";
        Finding::warning("disk", format!("{data} has room for only {free} more files"), fix)
    });
    [latency, space].into_iter().chain(inodes).collect()
}

#[cfg(test)]
mod tests {
    use quorate_node::daemon::runtime::requirements;
    use quorate_proto::{error::Reason, ids::ClusterId};

    use super::*;
    use crate::commands::doctor::finding::print;

    #[test]
    fn findings_name_the_problem_and_its_fix() {
        let listen = "0.0.0.0:7443".parse().unwrap();
        let network: ipnet::Ipv4Net = "10.213.0.0/16".parse().unwrap();
        let stored = StoredNode {
            name: "n1".to_owned(),
            cluster: ClusterId(1),
            left: false,
            role: quorate_proto::rpc::cluster::NodeRole::Member,
            members: 3,
            service_range: network,
            pod_range: network,
            ipv6: None,
        };
        let refused = || ApiError::new(Reason::Unavailable, "failed", "connection refused").hint("start it");
        let in_use = || Err(io::ErrorKind::AddrInUse.into());
        let engine = |version: &str, live_restore| Ok(EngineSettings { version: version.to_owned(), live_restore });
        let interface = |mtu, is_default| Interface { name: "eth0".to_owned(), mtu, is_default };
        let measured = |millis, free_bytes, is_in_memory| {
            let latencies = vec![Duration::from_millis(millis), Duration::from_millis(1)];
            disk(Path::new("/data"), Ok(DiskFacts { latencies, free_bytes, free_inodes: None, is_in_memory }))
        };
        let cgroups = |unified, legacy| cgroups(requirements::cgroups(unified, legacy, &[]));
        let old_unit = UnitState { runs_other_command: true, path: "/etc/old".to_owned(), ..UnitState::default() };
        let findings = [
            vec![
                node(None, Health::Unreachable(refused())),
                node(Some(&stored), Health::Ready("n1".to_owned())),
                node(Some(&stored), Health::Unreachable(refused())),
                node(Some(&stored), Health::NoQuorum("n1".to_owned())),
                node(Some(&stored), Health::NotReady { name: "n1".to_owned(), because: "no engine".to_owned() }),
                node(Some(&StoredNode { left: true, ..stored.clone() }), Health::Unreachable(refused())),
                service(None, false),
                service(Some(&old_unit), true),
                service(Some(&UnitState::default()), true),
                service(Some(&UnitState::default()), false),
                cgroups(Some("cpuset cpu io memory pids\n"), ""),
                cgroups(Some("cpuset cpu io pids\n"), ""),
                cgroups(None, "cpu\t1\t9\t1\nmemory\t0\t1\t0\npids\t2\t9\t1\n"),
                range("pod-range", network.into(), Ok(Some("10.0.0.0/8 (tun0)".to_owned()))),
                ports(listen, Ok(()), Ok(())),
                ports(listen, in_use(), Ok(())),
                ports(listen, Ok(()), in_use()),
                dns_port("  12: 00000000:0035 00000000:0000 07\n").unwrap(),
                clock(Some("yes\n")),
                clock(Some("no\n")),
                clock(None),
            ],
            docker(Err(refused())),
            docker(engine("19.03.15", true)),
            docker(engine("20.10.24+dfsg1", false)),
            mtu(Ok(vec![interface(1227, false), interface(1420, true), interface(1420, false)]), 1500),
            measured(2, 8 << 30, false),
            measured(80, 1 << 30, false),
            measured(1, 1 << 20, true),
        ];
        let mut out = Vec::new();
        print(&findings.concat(), &mut out).unwrap();
        insta::assert_snapshot!(String::from_utf8(out).unwrap());
    }

    #[test]
    fn narrow_uplink_is_no_warning_if_pods_fit_through_it() {
        let uplink = Interface { name: "eth0".to_owned(), mtu: 1400, is_default: true };
        assert_eq!(mtu(Ok(vec![uplink]), 1300), [Finding::ok("mtu", "eth0 has MTU 1400")]);
    }

    #[test]
    fn dns_listener_on_one_address_is_no_conflict() {
        assert_eq!(dns_port("  12: 3500007F:0035 00000000:0000 07\n"), None);
    }
}
