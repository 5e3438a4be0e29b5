//! The reports of the machines, and the check that they can be one cluster (pure).

use std::net::{Ipv4Addr, SocketAddr};

use quorate_args::ssh_host::SshHost;
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
};
use serde::{Deserialize, Serialize};

/// Seconds by which a machine's clock may differ from the user's. Certificates and tokens need similar clocks.
const MAX_CLOCK_SKEW: i64 = 60;

/// A machine, as it describes itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report {
    /// The name that its node has, or would have.
    pub name: String,
    /// Its clock, as a Unix timestamp.
    pub time: i64,
    /// The address at which its node listens.
    pub listen: SocketAddr,
    /// The addresses that its node advertises.
    pub addresses: Vec<SocketAddr>,
    /// Its node, if it has one.
    pub node: Option<NodeReport>,
    /// The failed checks of `quorate doctor`.
    pub failures: Vec<Finding>,
    /// Its warnings.
    pub warnings: Vec<Finding>,
}

/// The node of a machine.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeReport {
    /// The ID of its cluster.
    pub cluster: String,
    /// Whether the node has left its cluster.
    pub has_left: bool,
    /// Whether the node is a member, so that root on this machine administers the cluster.
    pub is_member: bool,
    /// Whether its daemon responds.
    pub is_running: bool,
}

/// A finding of `quorate doctor`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Finding {
    /// The description of the fault.
    pub message: String,
    /// Its remedy.
    pub fix: String,
}

impl Report {
    /// Returns the address at which the machine reaches its own node.
    pub(super) fn local_address(&self) -> SocketAddr {
        if self.listen.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, self.listen.port()).into() } else { self.listen }
    }
}

/// A machine with its report.
pub(super) struct Checked {
    pub(super) host: SshHost,
    pub(super) is_witness: bool,
    pub(super) report: Report,
    /// The user's clock before the report.
    pub(super) started: Timestamp,
    /// The user's clock after it.
    pub(super) ended: Timestamp,
}

/// Returns the reasons why the machines cannot be the cluster of the first.
pub(super) fn obstacles(machines: &[Checked]) -> Vec<ApiError> {
    let mut errors = Vec::new();
    for (position, machine @ Checked { host, report, .. }) in machines.iter().enumerate() {
        let mut findings = report.failures.clone();
        findings.extend(membership_obstacle(machine, &machines[0]));
        if report.name.is_empty() {
            findings.push(Finding {
                message: "its host name has no letter or digit for the name of a node".to_owned(),
                fix: "rename it with `hostnamectl set-hostname NAME`".to_owned(),
            });
        }
        if let Some(other) = machines[..position].iter().find(|other| other.report.name == report.name) {
            findings.push(Finding {
                message: format!("it has the same name as {}, `{}`", other.host, report.name),
                fix: "if they are two machines, rename one with `hostnamectl set-hostname NAME`".to_owned(),
            });
        }
        let skew = report.time
            - report.time.clamp(machine.started.as_second(), machine.ended.max(machine.started).as_second());
        if skew.abs() > MAX_CLOCK_SKEW {
            let direction = if skew > 0 { "ahead of" } else { "behind" };
            findings.push(Finding {
                message: format!(
                    "its clock is {} s {direction} this machine's, and the limit is {MAX_CLOCK_SKEW} s",
                    skew.abs()
                ),
                fix: "compare `date -u` on both, and run `timedatectl set-ntp true` on the wrong one".to_owned(),
            });
        }
        errors.extend(findings.into_iter().map(|finding| failure(host, finding)));
    }
    errors
}

fn membership_obstacle(machine: &Checked, first: &Checked) -> Option<Finding> {
    let NodeReport { cluster, has_left, is_member, .. } = machine.report.node.as_ref()?;
    let own_cluster = first.report.node.as_ref().map(|node| &node.cluster);
    let (message, fix) = if *has_left {
        (format!("its node has left cluster {cluster}"), "run `quorate reset` there")
    } else if own_cluster != Some(cluster) {
        let fix =
            "to extend that cluster, name one of its members first; to reuse the machine, run `quorate reset` there";
        (format!("it is a node of cluster {cluster}, and {} is not", first.host), fix)
    } else if machine.host == first.host && !is_member {
        ("it is a worker or a witness, which cannot admit others".to_owned(), "name a member first")
    } else {
        return None;
    };
    Some(Finding { message, fix: fix.to_owned() })
}

/// Returns the machines that `own` must be able to reach. Two machines that both have a node are not probed, because
/// the nodes of a cluster already reach each other.
pub(super) fn peers<'a>(own: &'a Checked, machines: &'a [Checked]) -> impl Iterator<Item = &'a Checked> {
    machines.iter().filter(|other| other.host != own.host && (own.report.node.is_none() || other.report.node.is_none()))
}

/// Returns the addresses that lead to a machine alone. Under VirtualBox, for example, all share their first one.
pub(super) fn own_addresses(own: &Checked, machines: &[Checked]) -> Vec<SocketAddr> {
    let is_shared = |address: &SocketAddr| {
        machines.iter().any(|other| other.host != own.host && other.report.addresses.contains(address))
    };
    own.report.addresses.iter().copied().filter(|address| !is_shared(address)).collect()
}

/// Returns the addresses for `--advertise`. Returns none if the default works, because the default follows a change of
/// the machine's addresses.
pub(super) fn addresses_to_advertise(own: &Checked, machines: &[Checked]) -> Vec<SocketAddr> {
    let addresses = own_addresses(own, machines);
    if own.report.node.is_some() || addresses == own.report.addresses { Vec::new() } else { addresses }
}

/// Returns an error for each machine that another cannot reach. For each machine, `answers` tells which of its
/// [`peers`] have answered.
pub(super) fn blocked_links(machines: &[Checked], answers: &[Vec<bool>]) -> Vec<ApiError> {
    let mut errors = Vec::new();
    for target in machines {
        let is_cut_off = |(sender, answers): &(&Checked, &Vec<bool>)| {
            peers(sender, machines).zip(*answers).any(|(peer, has_answered)| peer.host == target.host && !has_answered)
        };
        let senders: Vec<String> =
            machines.iter().zip(answers).filter(is_cut_off).map(|(sender, _)| sender.host.to_string()).collect();
        if senders.is_empty() {
            continue;
        }
        let addresses: Vec<String> = own_addresses(target, machines).iter().map(ToString::to_string).collect();
        let place = if addresses.is_empty() { "an address of its own".to_owned() } else { addresses.join(" or ") };
        let port = target.report.listen.port();
        let finding = Finding {
            message: format!("UDP from {} does not reach it at {place}", senders.join(" and ")),
            fix: format!(
                "open the port in its firewall and its provider's, as with `ufw allow {port}/udp` or \
                 `firewall-cmd --permanent --add-port={port}/udp` and `--reload`; a machine behind NAT joins with `quorate join`"
            ),
        };
        errors.push(failure(&target.host, finding));
    }
    errors
}

fn failure(host: &SshHost, Finding { message, fix }: Finding) -> ApiError {
    ApiError::new(Reason::Invalid, format!("{host} has failed its check"), message).hint(fix)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn machine(number: u8, cluster: Option<&str>) -> Checked {
        let node =
            cluster.map(|id| NodeReport { cluster: id.to_owned(), has_left: false, is_member: true, is_running: true });
        let report = Report {
            name: format!("n{number}"),
            time: NOW,
            listen: "[::]:7443".parse().unwrap(),
            addresses: vec![([192, 0, 2, number], 7443).into()],
            node,
            failures: Vec::new(),
            warnings: Vec::new(),
        };
        let time = Timestamp::from_second(NOW).unwrap();
        Checked { host: format!("h{number}").parse().unwrap(), is_witness: false, report, started: time, ended: time }
    }

    fn causes(errors: &[ApiError]) -> String {
        errors.iter().map(|error| format!("{:.2}: {}", error.what, error.because)).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn only_the_cluster_of_the_first_machine_is_extended() {
        let check =
            |clusters: [Option<&str>; 2]| causes(&obstacles(&[machine(1, clusters[0]), machine(2, clusters[1])]));
        for clusters in [[None, None], [Some("a"), None], [Some("a"), Some("a")]] {
            assert_eq!(check(clusters), "");
        }
        for first in [None, Some("a")] {
            assert_eq!(check([first, Some("b")]), "h2: it is a node of cluster b, and h1 is not");
        }
    }

    #[test]
    fn clocks_and_names_are_compared() {
        let mut machines = [machine(1, None), machine(2, None)];
        machines[0].report.time -= 61;
        machines[1].report.time += 60;
        machines[1].report.name = "n1".to_owned();
        let expected =
            "h1: its clock is 61 s behind this machine's, and the limit is 60 s\nh2: it has the same name as h1, `n1`";
        assert_eq!(causes(&obstacles(&machines)), expected);
    }

    #[test]
    fn shared_address_is_neither_probed_nor_advertised() {
        let mut machines = [machine(1, None), machine(2, None), machine(3, None)];
        for machine in &mut machines[..2] {
            machine.report.addresses.insert(0, "10.0.2.15:7443".parse().unwrap());
        }
        assert_eq!(addresses_to_advertise(&machines[1], &machines), ["192.0.2.2:7443".parse().unwrap()]);
        assert_eq!(addresses_to_advertise(&machines[2], &machines), []);
        let answers = [vec![false, true], vec![true, true], vec![true, false]];
        assert_eq!(
            causes(&blocked_links(&machines, &answers)),
            "h2: UDP from h1 and h3 does not reach it at 192.0.2.2:7443"
        );
    }
}
