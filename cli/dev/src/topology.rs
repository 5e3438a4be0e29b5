//! The dev cluster's topology: host names, addresses and directories (pure).
//!
//! All names derive from the host number, so leftovers from a crash can be found by name.
//!
//! Invariant: link names fit the kernel's 15-byte limit and use a prefix reserved for the dev
//! cluster.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use ipnet::Ipv4Net;
use quorate_args::HostRuntime;
use quorate_proto::error::{ApiError, Reason};
use serde::{Deserialize, Serialize};

/// The bridge that connects the hosts.
pub(crate) const BRIDGE: &str = "qdev0";

/// The context name of the real cluster.
pub(crate) const CONTEXT: &str = "dev";

/// The context name of the simulated cluster.
pub(crate) const SIMULATED_CONTEXT: &str = "dev-simulated";

/// The cgroup mount point. It holds several hierarchies in cgroup v1 and one in v2.
pub(crate) const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// The parent cgroup of the hosts in each hierarchy.
pub(crate) const CONTROL_GROUP: &str = "quorate-dev";

/// The port on which every daemon listens.
const PORT: u16 = 7443;

/// Name prefix of the network namespaces.
pub(crate) const NAMESPACE_PREFIX: &str = "quorate-";

/// Name prefix of the bridge-side veth interfaces.
pub(crate) const LINK_PREFIX: &str = "qdev-";

/// Default number of hosts.
pub(crate) const DEFAULT_NODES: u8 = 3;

/// Default host network.
const DEFAULT_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 99, 0, 0), 24);

/// Networks to suggest after a route conflict, one from each private range (RFC 1918).
const ALTERNATIVE_RANGES: [Ipv4Net; 3] = [
    Ipv4Net::new_assert(Ipv4Addr::new(10, 98, 0, 0), 24),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 30, 99, 0), 24),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 199, 0), 24),
];

/// The network of simulated hosts. On Linux, all of it is loopback.
const LOOPBACK: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 99, 0), 24);

/// The size and network of a dev cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Topology {
    /// Number of hosts.
    pub(crate) nodes: u8,
    /// The host network.
    pub(crate) range: Ipv4Net,
    /// Whether pods are simulated and hosts are plain processes on loopback.
    pub(crate) simulated: bool,
    /// The `--pod-network` of the daemons.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pod_network: Option<String>,
    /// Whether hosts, pods and Services also have IPv6 addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) dual_stack: bool,
    /// The runtime of each host. The last also applies to further hosts. Empty if all use Docker.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    runtimes: Vec<HostRuntime>,
}

/// One host of the dev cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Host {
    /// The host and node name, such as `n1`.
    pub(crate) name: String,
    /// The network namespace, such as `quorate-n1`.
    pub(crate) namespace: String,
    /// The bridge-side veth interface, such as `qdev-n1`.
    pub(crate) link: String,
    /// The host's IP address.
    pub(crate) address: Ipv4Addr,
    /// The directory for all of the host's state.
    pub(crate) directory: PathBuf,
    /// The container runtime, unless the cluster is simulated.
    pub(crate) runtime: HostRuntime,
}

impl Topology {
    /// Combines the requested options with the `existing` topology.
    ///
    /// # Errors
    /// Fails if the range is not a /24, or if the existing cluster has more hosts or a different
    /// network.
    pub(crate) fn new(
        nodes: Option<u8>,
        range: Option<Ipv4Net>,
        simulated: bool,
        existing: Option<&Self>,
    ) -> Result<Self, ApiError> {
        let what = "failed to create the dev cluster";
        let range = if simulated { LOOPBACK } else { range.or_else(|| Some(existing?.range)).unwrap_or(DEFAULT_RANGE) };
        if range.prefix_len() != 24 || range.trunc() != range {
            return Err(ApiError::new(Reason::Invalid, what, format!("{range} is not a /24 network"))
                .hint("use a range such as 10.99.0.0/24"));
        }
        let Some(existing) = existing else {
            return Ok(Self {
                nodes: nodes.unwrap_or(DEFAULT_NODES),
                range,
                simulated,
                pod_network: None,
                dual_stack: false,
                runtimes: Vec::new(),
            });
        };
        if existing.range != range {
            return Err(ApiError::new(
                Reason::Conflict,
                what,
                format!("a cluster already exists in {}", existing.range),
            )
            .hint("run `quorate dev down` to remove it"));
        }
        let nodes = nodes.unwrap_or(existing.nodes);
        if nodes < existing.nodes {
            let because = format!("a cluster with {} hosts already exists and cannot be scaled down", existing.nodes);
            return Err(ApiError::new(Reason::Conflict, what, because)
                .hint("`quorate dev kill n3` powers a host off; `quorate dev down` removes the cluster"));
        }
        Ok(Self { nodes, simulated, ..existing.clone() })
    }

    /// Gives the hosts the `requested` runtimes. An empty request changes nothing.
    ///
    /// # Errors
    /// Fails if there are more runtimes than hosts, or if a host of the `existing` cluster has another one.
    pub(crate) fn set_runtimes(&mut self, requested: &[HostRuntime], existing: Option<&Self>) -> Result<(), ApiError> {
        let what = "failed to create the dev cluster";
        if requested.is_empty() {
            return Ok(());
        }
        if requested.len() > usize::from(self.nodes) {
            let because = format!("--runtime lists {} runtimes for {} hosts", requested.len(), self.nodes);
            return Err(ApiError::new(Reason::Invalid, what, because).hint("list fewer, or raise --nodes"));
        }
        self.runtimes = if requested.contains(&HostRuntime::Native) { requested.to_vec() } else { Vec::new() };
        let Some(existing) = existing else { return Ok(()) };
        let Some(number) = (1..=existing.nodes).find(|number| existing.runtime(*number) != self.runtime(*number))
        else {
            return Ok(());
        };
        let current: Vec<_> = (1..=existing.nodes).map(|number| existing.runtime(number).name()).collect();
        let because = format!("n{number} already uses the runtime {}", existing.runtime(number).name());
        Err(ApiError::new(Reason::Conflict, what, because)
            .hint(format!("begin the list with {}, or run `quorate dev down` first", current.join(","))))
    }

    fn runtime(&self, number: u8) -> HostRuntime {
        self.runtimes.iter().take(usize::from(number)).next_back().copied().unwrap_or_default()
    }

    /// Returns all hosts. The first one bootstraps the cluster.
    pub(crate) fn hosts(&self, base: &Path) -> Vec<Host> {
        (1..=self.nodes).map(|number| self.host(number, base)).collect()
    }

    fn host(&self, number: u8, base: &Path) -> Host {
        let name = format!("n{number}");
        Host {
            namespace: namespace(&name),
            link: link(&name),
            address: Ipv4Addr::from_bits(self.range.network().to_bits() + u32::from(number)),
            directory: base.join(&name),
            runtime: self.runtime(number),
            name,
        }
    }

    /// Returns the bridge's address, at which the hosts reach this machine.
    pub(crate) fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.range.network().to_bits() + 254)
    }

    /// Returns the IPv6 address, with its prefix length, that goes with an address of the host network.
    pub(crate) fn ipv6(&self, address: Ipv4Addr) -> Option<String> {
        self.dual_stack.then(|| format!("fd00:10:99::{}/64", address.octets()[3]))
    }

    /// Returns the further arguments of the daemon that founds the cluster.
    pub(crate) const fn bootstrap_args(&self) -> &'static [&'static str] {
        if self.dual_stack {
            &["--ipv6-service-range=fd00:10:213::/112", "--ipv6-pod-range=fd00:10:214::/112"]
        } else {
            &[]
        }
    }

    /// Returns the context name.
    pub(crate) const fn context(&self) -> &'static str {
        if self.simulated { SIMULATED_CONTEXT } else { CONTEXT }
    }

    /// Checks the output of `ip -4 route` for routes that overlap the host network.
    ///
    /// # Errors
    /// Fails if a route other than the dev bridge's overlaps it.
    pub(crate) fn check_routes(&self, routes: &str) -> Result<(), ApiError> {
        let Some(route) = overlapping_route(self.range, routes) else { return Ok(()) };
        let because = format!("the host network {} overlaps this machine's route `{}`", self.range, route.trim());
        let free = ALTERNATIVE_RANGES.iter().find(|other| overlapping_route(**other, routes).is_none());
        let example = free.map(|free| format!(", for example --range {free}")).unwrap_or_default();
        Err(ApiError::new(Reason::Conflict, "failed to create the dev cluster", because)
            .hint(format!("choose another /24 with --range{example}")))
    }
}

/// Finds a route that overlaps `range`, ignoring the dev bridge's own.
fn overlapping_route(range: Ipv4Net, routes: &str) -> Option<&str> {
    routes.lines().find(|line| {
        let words: Vec<_> = line.split_whitespace().collect();
        let network = words
            .first()
            .and_then(|word| word.parse::<Ipv4Net>().or_else(|_| word.parse::<Ipv4Addr>().map(Ipv4Net::from)).ok());
        let ours = words.windows(2).any(|pair| pair == ["dev", BRIDGE]);
        !ours && network.is_some_and(|network| network.contains(&range) || range.contains(&network))
    })
}

impl Host {
    /// Returns the daemon's address.
    pub(crate) fn endpoint(&self) -> SocketAddr {
        SocketAddr::from((self.address, PORT))
    }

    /// Returns the daemon's data directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Returns the path of the Docker Engine's socket.
    pub(crate) fn socket(&self) -> PathBuf {
        self.directory.join("docker.sock")
    }

    /// Returns the parent cgroup of the host's containers.
    pub(crate) fn cgroup_parent(&self) -> String {
        format!("/{CONTROL_GROUP}/{}", self.name)
    }

    /// Returns the log file of one of the host's processes.
    pub(crate) fn log(&self, process: &str) -> PathBuf {
        self.directory.join(format!("{process}.log"))
    }

    /// Returns the daemon's arguments that follow the subcommand.
    pub(crate) fn daemon_args(&self, topology: &Topology) -> Vec<String> {
        let mut arguments: Vec<_> = [
            ("--context", topology.context().to_owned()),
            ("--data-dir", self.data().display().to_string()),
            ("--name", self.name.clone()),
        ]
        .into_iter()
        .flat_map(|(flag, value)| [flag.to_owned(), value])
        .collect();
        // By default, a daemon listens on all addresses and discovers one of each family.
        if !topology.dual_stack {
            arguments.extend(
                ["--listen", "--advertise"].into_iter().flat_map(|flag| [flag.to_owned(), self.endpoint().to_string()]),
            );
        }
        arguments.extend(topology.pod_network.iter().flat_map(|mode| ["--pod-network".to_owned(), mode.clone()]));
        if topology.simulated {
            arguments.push("--simulated".to_owned());
        } else if self.runtime == HostRuntime::Native {
            // The host has its own `/run`, so the runtime's directory there needs no flag.
            arguments.extend(["--runtime", "native", "--cgroup-parent"].map(str::to_owned));
            arguments.push(self.cgroup_parent());
        } else {
            arguments.extend(["--docker".to_owned(), format!("unix://{}", self.socket().display())]);
        }
        arguments
    }
}

/// Returns the name of a host's network namespace.
pub(crate) fn namespace(host: &str) -> String {
    format!("{NAMESPACE_PREFIX}{host}")
}

/// Returns the name of a host's bridge-side veth interface.
pub(crate) fn link(host: &str) -> String {
    format!("{LINK_PREFIX}{host}")
}

/// Returns `name` if it is a valid host name, such as `n3`.
pub(crate) fn parse_host_name(name: &str) -> Option<&str> {
    name.strip_prefix('n').and_then(|number| number.parse::<u8>().ok()).map(|_| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topology_with(nodes: u8) -> Topology {
        Topology::new(Some(nodes), None, false, None).unwrap()
    }

    #[test]
    fn host_names_and_addresses_derive_from_number() {
        let hosts = topology_with(50).hosts(Path::new("/var/lib/quorate-dev"));
        let last = &hosts[49];
        assert_eq!(
            (last.name.as_str(), last.namespace.as_str(), last.link.as_str()),
            ("n50", "quorate-n50", "qdev-n50")
        );
        assert_eq!(last.endpoint().to_string(), "10.99.0.50:7443");
        assert!(hosts.iter().all(|host| host.link.len() <= 15 && host.address != topology_with(50).gateway()));
        // A Unix socket path is limited to 107 bytes.
        assert!(last.socket().as_os_str().len() <= 107);
        assert!(hosts.iter().all(|host| parse_host_name(&host.name) == Some(&host.name)));
        assert_eq!((parse_host_name("nx"), parse_host_name("other-n1"), parse_host_name("lock")), (None, None, None));
    }

    #[test]
    fn daemon_is_started_with_public_flags() {
        let words = |topology: &Topology, base| topology.hosts(Path::new(base))[0].daemon_args(topology).join(" ");
        let simulated = Topology::new(None, None, true, None).unwrap();
        insta::assert_snapshot!(
            [words(&topology_with(1), "/var/lib/quorate-dev"), words(&simulated, "/home/a/.local/state/quorate-dev")]
                .join("\n")
        );
    }

    #[test]
    fn repeated_up_can_only_add_hosts() {
        let existing = topology_with(3);
        assert_eq!(Topology::new(None, None, false, Some(&existing)), Ok(topology_with(3)));
        assert_eq!(Topology::new(Some(5), None, false, Some(&existing)), Ok(topology_with(5)));
        let other = Some("10.98.0.0/24".parse().unwrap());
        let elsewhere = Topology::new(Some(3), other, false, None).unwrap();
        assert_eq!(Topology::new(None, None, false, Some(&elsewhere)).as_ref(), Ok(&elsewhere));
        let rejected = [
            Topology::new(Some(2), None, false, Some(&existing)),
            Topology::new(Some(3), other, false, Some(&existing)),
            Topology::new(Some(3), Some("10.98.0.0/16".parse().unwrap()), false, None),
        ];
        insta::assert_snapshot!(rejected.map(|rejected| rejected.unwrap_err().to_string()).join("\n"));
    }

    #[test]
    fn last_runtime_applies_to_further_hosts_and_none_changes() {
        use HostRuntime::{Docker, Native};
        let runtimes = |topology: &Topology| -> Vec<HostRuntime> {
            topology.hosts(Path::new("/")).iter().map(|host| host.runtime).collect()
        };
        let mut mixed = topology_with(3);
        mixed.set_runtimes(&[Docker, Native], None).unwrap();
        let mut grown = Topology::new(Some(4), None, false, Some(&mixed)).unwrap();
        assert_eq!(runtimes(&grown), [Docker, Native, Native, Native]);
        grown.set_runtimes(&[Docker, Native, Native, Docker], Some(&mixed)).unwrap();
        assert_eq!(runtimes(&grown), [Docker, Native, Native, Docker]);
        let arguments = grown.hosts(Path::new("/"))[1].daemon_args(&grown).join(" ");
        assert!(arguments.ends_with("--runtime native --cgroup-parent /quorate-dev/n2"), "{arguments}");

        let changed = grown.set_runtimes(&[Native], Some(&mixed)).unwrap_err().to_string();
        assert!(changed.contains("n1 already uses the runtime docker"), "{changed}");
        assert!(changed.contains("begin the list with docker,native,native"), "{changed}");
        let too_many = topology_with(1).set_runtimes(&[Docker, Native], None).unwrap_err();
        assert_eq!(too_many.because, "--runtime lists 2 runtimes for 1 hosts");

        let mut docker = topology_with(3);
        docker.set_runtimes(&[Docker], None).unwrap();
        assert!(!toml::to_string(&docker).unwrap().contains("runtimes"));
    }

    #[test]
    fn network_that_overlaps_a_route_is_rejected() {
        let ours = "default via 192.0.2.1 dev eth0\n172.17.0.0/16 dev docker0 proto kernel scope link\n10.99.0.0/24 dev qdev0 proto kernel\n";
        assert_eq!(topology_with(3).check_routes(ours), Ok(()));
        for other in ["10.0.0.0/8 dev tun0", "10.99.0.7 dev eth1", "10.99.0.128/25 via 10.1.1.1 dev eth0"] {
            assert!(topology_with(3).check_routes(other).is_err(), "{other}");
        }
        insta::assert_snapshot!(topology_with(3).check_routes("10.0.0.0/8 dev tun0 scope link ").unwrap_err());
    }
}
