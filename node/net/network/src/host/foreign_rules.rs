//! Finds the firewall that may drop some traffic, and the command that lets the traffic pass.
//!
//! The rules are not simulated. They only explain a test that has failed, or warn before there is a node to test.

use std::collections::BTreeMap;

use quorate_objects::ports::Protocol;

use crate::{
    error::CommandError,
    kernel::{command::run, firewalld},
    pod_network::PodNetwork,
};

/// The words that precede the name of another chain.
const JUMPS: [&str; 4] = ["-j", "-g", "jump", "goto"];

/// The rules of other programs on this machine.
#[derive(Debug, Default)]
pub struct ForeignRules {
    /// The output of `iptables -S`.
    pub iptables: String,
    /// The output of `nft list ruleset`.
    pub nftables: String,
}

/// Traffic that a firewall may drop.
#[derive(Debug, Clone, Copy)]
pub enum Traffic<'a> {
    /// From other machines to a TCP or UDP port of this one.
    Port(Protocol, u16),
    /// From pods to cluster DNS and the API server, which the node serves itself.
    Services(&'a PodNetwork),
    /// From and to pods.
    Forwarded(&'a PodNetwork),
}

/// A firewall that may drop the traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocker {
    /// The name by which its administrator knows it.
    pub firewall: &'static str,
    /// Whether it drops all that no rule accepts.
    pub drops_by_default: bool,
    /// The shell command that lets the traffic pass.
    pub command: String,
}

/// A chain of nftables or iptables.
struct Chain<'a> {
    /// The family and the name, such as `inet filter`.
    table: &'a str,
    name: &'a str,
    /// The line with its hook and policy, if it has one, and its rules.
    lines: Vec<&'a str>,
}

impl Blocker {
    /// The [`Self::firewall`] that trusts the pod range, so that a test from a pod says nothing about it.
    pub const FIREWALLD: &'static str = "firewalld";

    /// Returns firewalld as the blocker of some traffic.
    #[must_use]
    pub fn firewalld(traffic: Traffic<'_>) -> Self {
        let change = match traffic {
            Traffic::Port(protocol, port) => format!("--add-port={port}/{}", keyword(protocol)),
            Traffic::Services(network) | Traffic::Forwarded(network) => {
                ["--zone=trusted", &format!("--add-source={}", network.range)].join(" ")
            }
        };
        let command = ["firewall-cmd", "--permanent", &change, "&&", "firewall-cmd", "--reload"].join(" ");
        Self { firewall: Self::FIREWALLD, drops_by_default: true, command }
    }
}

impl ForeignRules {
    /// Lists the rules. A program that is not installed has none.
    ///
    /// # Errors
    /// Fails if a program fails.
    pub async fn read() -> Result<Self, CommandError> {
        let unless_missing = |listed: Result<String, CommandError>| match listed {
            Err(error) if error.is_program_missing() => Ok(String::new()),
            listed => listed,
        };
        Ok(Self {
            iptables: unless_missing(run("iptables", &["-w", "-S"], "").await)?,
            nftables: unless_missing(run("nft", &["--terse", "list", "ruleset"], "").await)?,
        })
    }

    /// Returns whether the rules may include firewalld's, without listing them.
    #[must_use]
    pub fn may_have_firewalld() -> bool {
        firewalld::has_started()
    }

    /// Returns the firewalls that may drop some traffic, the most likely first.
    #[must_use]
    pub fn blockers(&self, traffic: Traffic<'_>) -> Vec<Blocker> {
        let mut blockers = Vec::from_iter(self.iptables_blocker(traffic));
        for chain in nftables_chains(&self.nftables) {
            // iptables keeps its rules in such chains, and cannot list a table that `nft` has changed.
            let is_of_iptables = matches!(chain.name, "INPUT" | "FORWARD") && !chain.table.starts_with("inet ");
            if !is_of_iptables || self.iptables.is_empty() {
                blockers.extend(chain.blocker(traffic));
            }
        }
        blockers.dedup();
        blockers.sort_by_key(|blocker| !blocker.drops_by_default);
        blockers
    }

    /// Returns whether any rule for incoming packets accepts a port by its number, in a list or in a range.
    #[must_use]
    pub fn accepts_port(&self, protocol: Protocol, port: u16) -> bool {
        self.has_accepting_rule(protocol, port, |_| true)
    }

    /// Returns whether such a rule names the sources or the interface for which it accepts the port.
    #[must_use]
    pub fn restricts_port(&self, protocol: Protocol, port: u16) -> bool {
        let is_condition = |word: &str| matches!(word, "saddr" | "iif" | "iifname" | "-s" | "-i");
        self.has_accepting_rule(protocol, port, |rule| rule.split_whitespace().any(is_condition))
    }

    fn has_accepting_rule(&self, protocol: Protocol, port: u16, matches: impl Fn(&str) -> bool) -> bool {
        let mut rules = input_rules(&iptables_chains(&self.iptables));
        rules.extend(input_rules(&nftables_chains(&self.nftables)));
        rules.into_iter().any(|rule| {
            let is_accept = rule.to_ascii_lowercase().contains("accept");
            is_accept && rule.contains(keyword(protocol)) && has_destination_port(rule, port) && matches(rule)
        })
    }

    fn iptables_blocker(&self, traffic: Traffic<'_>) -> Option<Blocker> {
        let drops = |rule: &str| rule.contains(" -j DROP") || rule.contains(" -j REJECT");
        let rules_of =
            |chain: &'static str| self.iptables.lines().filter(move |rule| rule.split(' ').take(2).eq(["-A", chain]));
        // The node's own exceptions override the policy, and all rules but those that were inserted later.
        let drops_first =
            |chain: &'static str| rules_of(chain).take_while(|rule| !rule.contains("QUORATE-")).any(drops);
        let iptables = |command: String| Blocker { firewall: "iptables", drops_by_default: false, command };
        match traffic {
            Traffic::Services(PodNetwork { bridge, services, .. }) => {
                drops_first("INPUT").then(|| iptables(format!("iptables -I INPUT -i {bridge} -d {services} -j ACCEPT")))
            }
            Traffic::Forwarded(PodNetwork { range, .. }) => {
                let chain = ["FORWARD", "DOCKER-USER"].into_iter().find(|chain| drops_first(chain))?;
                let commands = ["-s", "-d"].map(|side| format!("iptables -I {chain} {side} {range} -j ACCEPT"));
                Some(iptables(commands.join(" && ")))
            }
            Traffic::Port(protocol, port) => {
                let drops_all = |rule: &str| {
                    ["-P INPUT DROP", "-A INPUT -j DROP", "-A INPUT -j REJECT"].iter().any(|all| rule.starts_with(all))
                };
                let drops_by_default = self.iptables.lines().any(drops_all);
                let protocol = keyword(protocol);
                let has_ufw = self.iptables.contains("ufw-user-input");
                if has_ufw && (drops_by_default || rules_of("ufw-user-input").any(drops)) {
                    let command = format!("ufw allow {port}/{protocol}");
                    return Some(Blocker { firewall: "ufw", drops_by_default, command });
                }
                let command = ["iptables -I INPUT -p", protocol, "--dport", &port.to_string(), "-j ACCEPT"].join(" ");
                (drops_by_default || rules_of("INPUT").any(drops)).then_some(Blocker {
                    firewall: "iptables",
                    drops_by_default,
                    command,
                })
            }
        }
    }
}

impl Chain<'_> {
    fn blocker(&self, traffic: Traffic<'_>) -> Option<Blocker> {
        let hook = if matches!(traffic, Traffic::Forwarded(_)) { "filter hook forward" } else { "filter hook input" };
        let header = self.lines.iter().find(|line| line.starts_with("type ") && line.contains(hook))?;
        let ends_with_drop =
            self.lines.last().is_some_and(|rule| rule.starts_with("drop") || rule.starts_with("reject"));
        let drops_by_default = header.contains("policy drop") || ends_with_drop;
        let mut words = self.lines.iter().flat_map(|rule| rule.split([' ', ',']));
        if !drops_by_default && !words.any(|word| matches!(word, "drop" | "reject" | "jump" | "goto")) {
            return None;
        }
        if self.table == "inet firewalld" {
            return Some(Blocker::firewalld(traffic));
        }
        let conditions = match traffic {
            Traffic::Port(protocol, port) => vec![format!("{} dport {port}", keyword(protocol))],
            Traffic::Services(PodNetwork { bridge, services, .. }) => {
                vec![format!("iifname {bridge} ip daddr {services}")]
            }
            Traffic::Forwarded(PodNetwork { range, .. }) => {
                vec![format!("ip saddr {range}"), format!("ip daddr {range}")]
            }
        };
        let insert = |condition: &String| format!("nft insert rule {} {} {condition} accept", self.table, self.name);
        let commands: Vec<String> = conditions.iter().map(insert).collect();
        Some(Blocker { firewall: "nftables", drops_by_default, command: commands.join(" && ") })
    }
}

/// Returns the chains of other programs that see IPv4 packets.
fn nftables_chains(ruleset: &str) -> Vec<Chain<'_>> {
    // The names end up in a shell command.
    let is_plain = |name: &str| name.chars().all(|letter| letter.is_ascii_alphanumeric() || " _-./".contains(letter));
    let mut chains = Vec::new();
    let mut table = None;
    let mut lines = ruleset.lines().map(str::trim);
    while let Some(line) = lines.next() {
        let opened = |keyword: &str| Some(line.strip_prefix(keyword)?.split_once(" {")?.0);
        if let Some(name) = opened("table ") {
            let sees_ipv4 = name.starts_with("ip ") || name.starts_with("inet ");
            let is_own = name.to_ascii_lowercase().contains(" quorate");
            table = (sees_ipv4 && !is_own && is_plain(name)).then_some(name);
        } else if let Some((table, name)) = table.zip(opened("chain ").filter(|name| is_plain(name))) {
            chains.push(Chain { table, name, lines: lines.by_ref().take_while(|line| *line != "}").collect() });
        }
    }
    chains
}

fn iptables_chains(listing: &str) -> Vec<Chain<'_>> {
    let mut rules = BTreeMap::<&str, Vec<&str>>::new();
    for (name, rule) in listing.lines().filter_map(|line| line.strip_prefix("-A ")?.split_once(' ')) {
        rules.entry(name).or_default().push(rule);
    }
    rules.into_iter().map(|(name, lines)| Chain { table: "ip filter", name, lines }).collect()
}

/// Returns the rules that a packet for this machine can reach. Docker's, for one, are for forwarded packets.
fn input_rules<'a>(chains: &[Chain<'a>]) -> Vec<&'a str> {
    let is_input = |chain: &&Chain<'_>| {
        chain.name == "INPUT" || chain.lines.iter().any(|line| line.starts_with("type filter hook input"))
    };
    let (mut reached, mut others): (Vec<_>, Vec<_>) = chains.iter().partition(is_input);
    let mut rules = Vec::new();
    while let Some(chain) = reached.pop() {
        let words: Vec<&str> = chain.lines.iter().flat_map(|rule| rule.split([' ', ','])).collect();
        let leads_to = |name: &str| words.windows(2).any(|pair| JUMPS.contains(&pair[0]) && pair[1] == name);
        reached.extend(others.extract_if(.., |other| other.table == chain.table && leads_to(other.name)));
        rules.extend(&chain.lines);
    }
    rules
}

/// Returns whether the operand of a rule's `dport`, `--dport` or `--dports` includes a port.
fn has_destination_port(rule: &str, port: u16) -> bool {
    let Some((before, after)) = rule.split_once("dport") else { return false };
    let after = after.trim_start_matches('s').trim_start();
    let operand = match after.strip_prefix('{') {
        Some(set) => set.split('}').next(),
        None => after.split(' ').next(),
    };
    let covers = |word: &str| {
        let (first, last) = word.split_once([':', '-']).unwrap_or((word, word));
        matches!((first.parse::<u16>(), last.parse::<u16>()), (Ok(first), Ok(last)) if (first..=last).contains(&port))
    };
    let is_negated = before.ends_with("! --");
    !is_negated && operand.is_some_and(|operand| operand.split([' ', ',']).any(covers))
}

const fn keyword(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::dual_stack::DualStack;

    use super::*;

    const HTTP: Traffic<'static> = Traffic::Port(Protocol::Tcp, 80);

    fn network() -> PodNetwork {
        PodNetwork {
            dual_stack: DualStack::default(),
            range: "10.214.0.0/16".parse().unwrap(),
            node_range: "10.214.1.0/24".parse().unwrap(),
            services: "10.213.0.0/16".parse().unwrap(),
            bridge: "quorate0".to_owned(),
            redirect_address: "10.213.0.10".parse().unwrap(),
        }
    }

    fn commands(iptables: &str, nftables: &str, traffic: Traffic<'_>) -> Vec<String> {
        let rules = ForeignRules { iptables: iptables.to_owned(), nftables: nftables.to_owned() };
        rules.blockers(traffic).into_iter().map(|blocker| blocker.command).collect()
    }

    fn table(name: &str, chain: &str, hook: &str, policy: &str, rules: &str) -> String {
        format!(
            "table {name} {{\n\tchain {chain} {{\n\t\ttype filter hook {hook} priority filter; policy {policy};\n{rules}\t}}\n}}\n"
        )
    }

    #[test]
    fn nftables_commands_name_the_chain_that_drops() {
        let network = network();
        let ruleset = [
            table("ip quorate", "filter_input", "input", "accept", "ip daddr 127.0.0.0/8 drop\n"),
            table("inet open", "input", "input", "accept", "counter\n"),
            table("ip6 other", "input", "input", "drop", ""),
            table("inet some", "in", "input", "accept", "tcp dport 80 drop\n"),
            table("inet site", "input", "input", "drop", ""),
            table("inet site", "routed", "forward", "accept", "reject\n"),
            table("inet a;reboot", "input", "input", "drop", ""),
        ]
        .concat();
        assert_eq!(
            commands("", &ruleset, HTTP),
            ["nft insert rule inet site input tcp dport 80 accept", "nft insert rule inet some in tcp dport 80 accept"]
        );
        assert_eq!(
            commands("", &ruleset, Traffic::Services(&network))[0],
            "nft insert rule inet site input iifname quorate0 ip daddr 10.213.0.0/16 accept"
        );
        assert_eq!(
            commands("", &ruleset, Traffic::Forwarded(&network)),
            ["nft insert rule inet site routed ip saddr 10.214.0.0/16 accept && \
              nft insert rule inet site routed ip daddr 10.214.0.0/16 accept"]
        );
    }

    #[test]
    fn front_ends_get_their_own_commands() {
        let ufw = "-P INPUT DROP\n-N ufw-user-input\n";
        let same_rules = table("ip filter", "INPUT", "input", "drop", "");
        assert_eq!(commands(ufw, &same_rules, HTTP), ["ufw allow 80/tcp"]);
        assert_eq!(commands("-P INPUT ACCEPT\n-N ufw-user-input\n", "", HTTP), [""; 0], "ufw is disabled");
        assert_eq!(commands("-A INPUT -j REJECT\n", "", HTTP), ["iptables -I INPUT -p tcp --dport 80 -j ACCEPT"]);
        let firewalld =
            table("inet firewalld", "filter_INPUT", "input", "accept", "reject with icmpx admin-prohibited\n");
        assert_eq!(
            commands("", &firewalld, HTTP),
            ["firewall-cmd --permanent --add-port=80/tcp && firewall-cmd --reload"]
        );
    }

    #[test]
    fn iptables_drops_pod_traffic_only_ahead_of_the_exceptions() {
        let network = network();
        let behind = "-P FORWARD DROP\n-A FORWARD -j QUORATE-PODS\n-A FORWARD -j DROP\n";
        assert_eq!(commands(behind, "", Traffic::Forwarded(&network)), [""; 0]);
        let ahead = format!("-A FORWARD -j REJECT\n{behind}");
        assert!(
            commands(&ahead, "", Traffic::Forwarded(&network))[0].starts_with("iptables -I FORWARD -s 10.214.0.0/16")
        );
    }

    #[test]
    fn port_is_accepted_by_number_list_or_range() {
        for (rule, expected) in [
            ("-A INPUT -p tcp -m tcp --dport 7443 -j ACCEPT", false),
            ("-A INPUT -p udp -m udp --dport 17443 -j ACCEPT", false),
            ("-A INPUT -p udp -m udp --dport 7443 -j DROP", false),
            ("-A INPUT -p udp -m udp --dport 7443 -j ACCEPT", true),
            ("-A INPUT -p udp -m multiport --dports 53,7000:8000 -j ACCEPT", true),
            ("-A INPUT -p udp -m udp ! --dport 7443 -j ACCEPT", false),
            ("-A FORWARD -j DOCKER\n-A DOCKER -p udp -m udp --dport 7443 -j ACCEPT", false),
            ("-A INPUT -j before\n-A before -j user\n-A user -p udp -m udp --dport 7443 -j ACCEPT", true),
        ] {
            let rules = ForeignRules { iptables: rule.to_owned(), ..ForeignRules::default() };
            assert_eq!(rules.accepts_port(Protocol::Udp, 7443), expected, "{rule}");
        }
        for (hook, rules, expected) in [
            ("input", "udp dport { 53, 7400-7500 } accept\n", true),
            ("output", "udp dport 7443 accept\n", false),
            ("input", "udp dport 53 counter packets 7443 bytes 9 accept\n", false),
            ("input", "iifname \"eth0\" goto lan\n}\nchain lan {\nudp dport 7443 accept\n", true),
            ("input", "}\nchain lan {\nudp dport 7443 accept\n", false),
        ] {
            let foreign =
                ForeignRules { nftables: table("inet site", "in", hook, "drop", rules), ..Default::default() };
            assert_eq!(foreign.accepts_port(Protocol::Udp, 7443), expected, "{hook}: {rules}");
        }
    }
}
