//! The grammar of lasting faults of a host or a container (pure). Many of them hurt no client.

use std::fmt;

use hickory_proto::op::ResponseCode;
use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};

const CHAINS: [&str; 5] = ["prerouting", "input", "forward", "output", "postrouting"];

/// The ports of the site's pods, those of its Ingress, the published one, and those of the machine.
const TCP_PORTS: [u16; 9] = [8080, 7000, 5432, 80, 443, 8090, 7443, 53, 22];
const UDP_PORTS: [u16; 3] = [53, 7443, 123];

/// The LAN, the bridge of the node's pods, and the tunnel to those of other nodes.
const INTERFACES: [&str; 3] = ["eth0", "quorate0", "quoratetun"];

#[derive(Debug, Clone)]
pub(super) enum Fault {
    /// One rule of nftables, in a table of its own.
    Firewall {
        chain: &'static str,
        rule: String,
    },
    FileSystem(Disk, DiskState),
    /// The first of the host's two name servers gives this answer, or both do.
    NameServers {
        answer: DnsAnswer,
        is_only_first: bool,
    },
    /// A fault in one container of the Compose project, on whichever host it runs.
    Container(Service, ContainerFault),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Service {
    Web,
    Database,
}

impl Service {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Web => "web",
            Self::Database => "db",
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum ContainerFault {
    /// The program accepts connections, and answers none.
    Hangs,
    /// The program answers only with errors.
    Fails,
    StopsListening,
    LosesRoutes,
    OpensPortBriefly,
    LeavesFiles,
}

impl ContainerFault {
    const ALL: [Self; 6] =
        [Self::Hangs, Self::Fails, Self::StopsListening, Self::LosesRoutes, Self::OpensPortBriefly, Self::LeavesFiles];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disk {
    /// That of the data directory.
    System,
    Volumes,
    HostPath,
    /// One that no pod uses.
    Unused,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DiskState {
    Full,
    ReadOnly,
    Hung,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DnsAnswer {
    Right,
    Slow,
    Silence,
    Garbage,
    /// It asks for TCP, on which it does not listen.
    Truncated,
    /// It has this code, and no records.
    Empty(ResponseCode),
}

impl Fault {
    pub(super) fn draw(random: &mut StdRng) -> Self {
        match random.random_range(0..7) {
            0 => {
                let disk = pick(&[Disk::System, Disk::Volumes, Disk::HostPath, Disk::Unused], random);
                Self::FileSystem(disk, pick(&[DiskState::Full, DiskState::ReadOnly, DiskState::Hung], random))
            }
            1 => Self::NameServers { answer: draw_answer(random), is_only_first: random.random_bool(0.3) },
            2 | 3 => {
                Self::Container(pick(&[Service::Web, Service::Database], random), pick(&ContainerFault::ALL, random))
            }
            _ => draw_firewall(random),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Firewall { chain, rule } => write!(formatter, "the chain {chain} has `{rule}`"),
            Self::Container(service, fault) => write!(formatter, "a container of {} {fault:?}", service.name()),
            Self::FileSystem(disk, state) => write!(formatter, "the disk {disk:?} is {state:?}"),
            Self::NameServers { answer, is_only_first: true } => write!(formatter, "one name server gives {answer:?}"),
            Self::NameServers { answer, is_only_first: false } => {
                write!(formatter, "both name servers give {answer:?}")
            }
        }
    }
}

fn draw_firewall(random: &mut StdRng) -> Fault {
    let chain = pick(&CHAINS, random);
    let directions: &[&str] = match chain {
        "prerouting" | "input" => &["iifname"],
        "forward" => &["iifname", "oifname"],
        _ => &["oifname"],
    };
    let direction = pick(directions, random);
    // No firewall filters the loopback interface.
    let interface = if random.random_bool(0.3) { "!= lo" } else { pick(&INTERFACES, random) };
    let protocol = match random.random_range(0..7) {
        0 => "meta nfproto ipv4".to_owned(),
        1 | 2 => format!("meta l4proto {}", pick(&["tcp", "udp", "icmp"], random)),
        3 => format!("udp dport {}", pick(&UDP_PORTS, random)),
        _ => format!("tcp dport {}", pick(&TCP_PORTS, random)),
    };
    let can_reject = matches!(chain, "input" | "forward" | "output");
    let verdict = if can_reject && random.random_bool(0.3) { "reject" } else { "drop" };
    Fault::Firewall { chain, rule: format!("{direction} {interface} {protocol} {verdict}") }
}

fn draw_answer(random: &mut StdRng) -> DnsAnswer {
    // These are the codes from NOERROR to REFUSED.
    let empty = DnsAnswer::Empty(ResponseCode::from_low(random.random_range(0..=5)));
    let other = pick(&[DnsAnswer::Slow, DnsAnswer::Silence, DnsAnswer::Garbage, DnsAnswer::Truncated], random);
    pick(&[empty, other], random)
}

fn pick<T: Copy>(options: &[T], random: &mut StdRng) -> T {
    *options.choose(random).unwrap()
}
