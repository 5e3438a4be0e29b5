//! Finds the firewall that may drop some traffic, and the command that lets the traffic pass.
//!
//! The rules are not simulated. They only explain a test that has failed, or warn before there is a node to test.
//!
//! Invariant: a command changes only what a firewall does by default. Its rule follows those that someone wrote, and
//! there is no command for traffic about which someone has decided.

use std::collections::BTreeMap;

use quorate_objects::ports::Protocol;

use crate::{
    error::CommandError,
    kernel::{command::run, firewalld},
    pod_network::PodNetwork,
};

/// The words that precede the name of another chain.
const JUMPS: [&str; 4] = ["-j", "-g", "jump", "goto"];

/// The words that precede a destination port: that of the packet, or the one before its translation.
const PORT_KEYWORDS: [&str; 3] = ["dport", "ctorigdstport", "proto-dst"];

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
    /// From pods to other pods.
    BetweenPods(&'a PodNetwork),
    /// From pods to servers outside the cluster.
    Outbound(&'a PodNetwork),
    /// From other machines to a TCP port of this one that leads to pods.
    Published(&'a PodNetwork, u16),
    /// The same, if a pod is on another node. The firewall of that node may be meant to keep some clients out.
    PublishedElsewhere(&'a PodNetwork),
}

impl Traffic<'_> {
    /// Returns the hook of the chains that filter this traffic.
    const fn hook(self) -> &'static str {
        match self {
            Self::Port(..) | Self::Services(_) => "input",
            Self::BetweenPods(_) | Self::Outbound(_) | Self::Published(..) | Self::PublishedElsewhere(_) => "forward",
        }
    }
}

/// A firewall that may drop the traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocker {
    /// The name by which its administrator knows it.
    pub firewall: &'static str,
    /// Whether it drops all that no rule accepts.
    pub drops_by_default: bool,
    /// What its administrator can do.
    pub remedy: Remedy,
}

/// A shell command about a firewall.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    /// It lets the traffic pass.
    Allow(String),
    /// It lists the rules, of which one may be meant to block the traffic.
    Review(String),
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
            Traffic::Services(network)
            | Traffic::BetweenPods(network)
            | Traffic::Outbound(network)
            | Traffic::PublishedElsewhere(network)
            | Traffic::Published(network, _) => {
                ["--zone=trusted", &format!("--add-source={}", network.range)].join(" ")
            }
        };
        let command = ["firewall-cmd", "--permanent", &change, "&&", "firewall-cmd", "--reload"].join(" ");
        Self { firewall: Self::FIREWALLD, drops_by_default: true, remedy: Remedy::Allow(command) }
    }

    /// Returns the remedy as a phrase.
    #[must_use]
    pub fn advice(&self) -> String {
        match &self.remedy {
            Remedy::Allow(command) if self.firewall.ends_with("tables") => {
                format!("run `{command}`, and add that to its configuration")
            }
            Remedy::Allow(command) => format!("run `{command}`"),
            Remedy::Review(command) => {
                format!("read its rules with `{command}`, and change one only if it is a mistake")
            }
        }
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
        let is_decided = self.has_decided(traffic) || matches!(traffic, Traffic::PublishedElsewhere(_));
        let mut blockers = Vec::from_iter(self.iptables_blocker(traffic, is_decided));
        for chain in nftables_chains(&self.nftables) {
            // iptables keeps its rules in such chains, and cannot list a table that `nft` has changed.
            let is_of_iptables = matches!(chain.name, "INPUT" | "FORWARD") && !chain.table.starts_with("inet ");
            if !is_of_iptables || self.iptables.is_empty() {
                blockers.extend(chain.blocker(traffic, is_decided));
            }
        }
        blockers.dedup();
        blockers.sort_by_key(|blocker| !blocker.drops_by_default);
        blockers
    }

    /// Returns whether any rule for incoming packets accepts a port by its number, in a list or in a range.
    #[must_use]
    pub fn accepts_port(&self, protocol: Protocol, port: u16) -> bool {
        let accepts =
            |rule: &str| is_accept(rule) && rule.contains(keyword(protocol)) && has_destination_port(rule, port);
        self.rules("input").into_iter().any(accepts)
    }

    /// Returns whether a rule opens a port to some sources or interfaces only.
    #[must_use]
    pub fn restricts_port(&self, protocol: Protocol, port: u16) -> bool {
        let restricts = |rule: &str| {
            let spares_some = ["! -s ", "saddr != "].iter().any(|negation| rule.contains(negation));
            let is_restriction = if is_accept(rule) { names_clients(rule) } else { spares_some };
            is_restriction && is_for_port(rule, protocol, port)
        };
        ["input", "forward"].into_iter().flat_map(|hook| self.rules(hook)).any(restricts)
    }

    /// Returns whether a rule may be meant for this traffic, or admits only chosen clients so that the default does.
    fn has_decided(&self, traffic: Traffic<'_>) -> bool {
        let decides = |rule: &str| {
            let admits_chosen = is_accept(rule) && names_clients(rule);
            match traffic {
                Traffic::Port(protocol, port) => {
                    is_for_port(rule, protocol, port) || (admits_chosen && !names_port(rule))
                }
                // Such a rule may name the pod's port instead of the published one.
                Traffic::Published(_, port) => has_destination_port(rule, port) || admits_chosen,
                Traffic::Outbound(_) => admits_chosen,
                // An outside client that enters at another node arrives from that node's address in the pod range.
                Traffic::BetweenPods(_) => names_clients(rule) || names_port(rule),
                Traffic::Services(_) | Traffic::PublishedElsewhere(_) => false,
            }
        };
        self.rules(traffic.hook()).into_iter().any(decides)
    }

    /// Returns the rules that a packet can reach from a hook.
    fn rules(&self, hook: &str) -> Vec<&str> {
        let mut rules = reachable_rules(&iptables_chains(&self.iptables), hook);
        rules.extend(reachable_rules(&nftables_chains(&self.nftables), hook));
        rules
    }

    fn iptables_blocker(&self, traffic: Traffic<'_>, is_decided: bool) -> Option<Blocker> {
        let drops = |rule: &str| rule.contains(" -j DROP") || rule.contains(" -j REJECT");
        let rules_of =
            |chain: &'static str| self.iptables.lines().filter(move |rule| rule.split(' ').take(2).eq(["-A", chain]));
        let review = |chain: &str| Remedy::Review(format!("iptables -S {chain}"));
        let Traffic::Port(protocol, port) = traffic else {
            // The node's own exceptions override the policy, and all rules but those that someone has put before them.
            let drops_first =
                |chain: &&'static str| rules_of(chain).take_while(|rule| !rule.contains("QUORATE-")).any(drops);
            let chains: &[&str] = if traffic.hook() == "input" { &["INPUT"] } else { &["FORWARD", "DOCKER-USER"] };
            let chain = chains.iter().copied().find(drops_first)?;
            return Some(Blocker { firewall: "iptables", drops_by_default: false, remedy: review(chain) });
        };
        let drops_all = |rule: &str| rule.starts_with("-A INPUT -j DROP") || rule.starts_with("-A INPUT -j REJECT");
        let last_resort = rules_of("INPUT").position(drops_all);
        let drops_by_default = last_resort.is_some() || self.iptables.lines().any(|line| line == "-P INPUT DROP");
        let may_allow = drops_by_default && !is_decided;
        let protocol = keyword(protocol);
        let has_ufw = self.iptables.contains("ufw-user-input");
        if has_ufw && (drops_by_default || rules_of("ufw-user-input").any(drops)) {
            let remedy = match may_allow {
                true => Remedy::Allow(format!("ufw allow {port}/{protocol}")),
                false => Remedy::Review("ufw status numbered".to_owned()),
            };
            return Some(Blocker { firewall: "ufw", drops_by_default, remedy });
        }
        let place = last_resort.map_or_else(|| "-A INPUT".to_owned(), |index| format!("-I INPUT {}", index + 1));
        let remedy = match may_allow {
            true => Remedy::Allow(format!("iptables {place} -p {protocol} --dport {port} -j ACCEPT")),
            false => review("INPUT"),
        };
        (drops_by_default || rules_of("INPUT").any(drops)).then_some(Blocker {
            firewall: "iptables",
            drops_by_default,
            remedy,
        })
    }
}

impl Chain<'_> {
    fn blocker(&self, traffic: Traffic<'_>, is_decided: bool) -> Option<Blocker> {
        let hook = format!("type filter hook {}", traffic.hook());
        let header = self.lines.iter().position(|line| line.starts_with(&hook))?;
        let rules = &self.lines[header + 1..];
        let drops_all = |rule: &&str| {
            let is_unconditional = ["drop", "reject", "counter", "log"].iter().any(|start| rule.starts_with(start));
            is_unconditional && rule.split(' ').any(|word| matches!(word, "drop" | "reject"))
        };
        let last_resort = rules.iter().position(drops_all);
        let drops_by_default = last_resort.is_some() || self.lines[header].contains("policy drop");
        let mut words = rules.iter().flat_map(|rule| rule.split([' ', ',']));
        if !drops_by_default && !words.any(|word| matches!(word, "drop" | "reject" | "jump" | "goto")) {
            return None;
        }
        let Self { table, name, .. } = self;
        if is_decided || !drops_by_default {
            let remedy = Remedy::Review(format!("nft list table {table}"));
            return Some(Blocker { firewall: "nftables", drops_by_default, remedy });
        }
        if *table == "inet firewalld" {
            return Some(Blocker::firewalld(traffic));
        }
        let conditions = match traffic {
            Traffic::Port(protocol, port) => vec![format!("{} dport {port}", keyword(protocol))],
            Traffic::Services(PodNetwork { bridge, services, .. }) => {
                vec![format!("iifname {bridge} ip daddr {services}")]
            }
            Traffic::BetweenPods(PodNetwork { range, .. }) => vec![format!("ip saddr {range} ip daddr {range}")],
            Traffic::Outbound(PodNetwork { range, .. }) => {
                vec![format!("ip saddr {range}"), format!("ip daddr {range} ct state established,related")]
            }
            // The rules of the other node are unknown, so it has got the review above.
            Traffic::PublishedElsewhere(_) => return None,
            Traffic::Published(_, port) => {
                vec![format!("meta l4proto tcp ct status dnat ct original proto-dst {port}")]
            }
        };
        let place = match last_resort {
            Some(index) => format!("insert rule {table} {name} index {index}"),
            None => format!("add rule {table} {name}"),
        };
        let commands: Vec<String> =
            conditions.iter().map(|condition| format!("nft {place} {condition} accept")).collect();
        Some(Blocker { firewall: "nftables", drops_by_default, remedy: Remedy::Allow(commands.join(" && ")) })
    }
}

fn is_accept(rule: &str) -> bool {
    !rule.starts_with("type ") && rule.to_ascii_lowercase().contains("accept")
}

fn names_port(rule: &str) -> bool {
    PORT_KEYWORDS.iter().any(|keyword| rule.contains(keyword))
}

/// Returns whether a rule applies only to some sources, or to an interface other than those of this machine's own clients.
fn names_clients(rule: &str) -> bool {
    let words: Vec<&str> = rule.split_whitespace().map(|word| word.trim_matches('"')).collect();
    let is_local =
        |operand: &str| operand == "lo" || ["127.", "quorate"].iter().any(|start| operand.starts_with(start));
    let is_between_pods = words.windows(5).any(|five| five[0] == "saddr" && five[3] == "daddr" && five[1] == five[4]);
    let is_condition =
        |pair: &[&str]| matches!(pair[0], "saddr" | "iif" | "iifname" | "-s" | "-i") && !is_local(pair[1]);
    !is_between_pods && words.windows(2).any(is_condition)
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

/// Returns the rules that a packet can reach from a hook, without those that this node or Docker has written.
fn reachable_rules<'a>(chains: &[Chain<'a>], hook: &str) -> Vec<&'a str> {
    let header = format!("type filter hook {hook}");
    let is_first = |chain: &&Chain<'_>| {
        chain.name == hook.to_ascii_uppercase() || chain.lines.iter().any(|line| line.starts_with(&header))
    };
    let is_generated =
        |name: &str| name.starts_with("QUORATE-") || (name.starts_with("DOCKER") && name != "DOCKER-USER");
    let written = chains.iter().filter(|chain| !is_generated(chain.name));
    let (mut reached, mut others): (Vec<_>, Vec<_>) = written.partition(is_first);
    let mut rules = Vec::new();
    while let Some(chain) = reached.pop() {
        let words: Vec<&str> = chain.lines.iter().flat_map(|rule| rule.split([' ', ','])).collect();
        let leads_to = |name: &str| words.windows(2).any(|pair| JUMPS.contains(&pair[0]) && pair[1] == name);
        reached.extend(others.extract_if(.., |other| other.table == chain.table && leads_to(other.name)));
        rules.extend(&chain.lines);
    }
    rules
}

/// Returns whether a rule names a port, and not only for the other protocol.
fn is_for_port(rule: &str, protocol: Protocol, port: u16) -> bool {
    let names_other_protocol = rule.contains(if protocol == Protocol::Tcp { "udp" } else { "tcp" });
    has_destination_port(rule, port) && (rule.contains(keyword(protocol)) || !names_other_protocol)
}

/// Returns whether the operand of a rule's destination port includes a port.
fn has_destination_port(rule: &str, port: u16) -> bool {
    let Some((before, after)) = PORT_KEYWORDS.iter().find_map(|keyword| rule.split_once(keyword)) else { return false };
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
        rules
            .blockers(traffic)
            .into_iter()
            .map(|Blocker { remedy: Remedy::Allow(command) | Remedy::Review(command), .. }| command)
            .collect()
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
            table("inet some", "in", "input", "accept", "ip saddr 192.0.2.7 drop\n"),
            table("inet site", "input", "input", "drop", ""),
            table("inet site", "routed", "forward", "accept", "ct state invalid drop\nreject\n"),
            table("inet a;reboot", "input", "input", "drop", ""),
        ]
        .concat();
        assert_eq!(
            commands("", &ruleset, HTTP),
            ["nft add rule inet site input tcp dport 80 accept", "nft list table inet some"]
        );
        assert_eq!(
            commands("", &ruleset, Traffic::Services(&network))[0],
            "nft add rule inet site input iifname quorate0 ip daddr 10.213.0.0/16 accept"
        );
        assert_eq!(
            commands("", &ruleset, Traffic::BetweenPods(&network)),
            ["nft insert rule inet site routed index 1 ip saddr 10.214.0.0/16 ip daddr 10.214.0.0/16 accept"]
        );
    }

    #[test]
    fn no_command_opens_what_someone_has_closed() {
        let network = network();
        let database = Traffic::Published(&network, 5432);
        let forward = |policy, rules| table("inet site", "routed", "forward", policy, rules);
        let input = |rules| table("inet site", "input", "input", "drop", rules);
        for (nftables, traffic) in [
            (forward("accept", "ct original proto-dst 5432 ip saddr != 192.0.2.7 drop\n"), database),
            (forward("drop", "ip saddr 192.0.2.7 tcp dport 8080 accept\n"), database),
            (forward("drop", "iifname \"lan0\" accept\n"), database),
            (forward("drop", "ip saddr 10.214.0.0/16 ip daddr 192.0.2.7 accept\n"), Traffic::Outbound(&network)),
            (forward("drop", "ip saddr 192.0.2.7 ct original proto-dst 5432 accept\n"), Traffic::BetweenPods(&network)),
            (forward("drop", "ip saddr 192.0.2.7 drop\n"), Traffic::BetweenPods(&network)),
            (forward("drop", ""), Traffic::PublishedElsewhere(&network)),
            (input("tcp dport 80 drop\n"), HTTP),
            (input("ip saddr 192.0.2.0/24 accept\n"), HTTP),
        ] {
            assert_eq!(commands("", &nftables, traffic), ["nft list table inet site"], "{nftables}");
        }
        let ufw = "-P INPUT DROP\n-A INPUT -j ufw-user-input\n-A ufw-user-input -p tcp -m tcp --dport 80 -j DROP\n";
        assert_eq!(commands(ufw, "", HTTP), ["ufw status numbered"]);

        let iptables = "-A FORWARD ! -s 192.0.2.7/32 -p tcp -m conntrack --ctorigdstport 5432 -j DROP\n".to_owned();
        assert_eq!(commands(&iptables, "", database), ["iptables -S FORWARD"]);
        assert!(ForeignRules { iptables, ..ForeignRules::default() }.restricts_port(Protocol::Tcp, 5432));
    }

    #[test]
    fn front_ends_get_their_own_commands() {
        let ufw = "-P INPUT DROP\n-N ufw-user-input\n";
        let same_rules = table("ip filter", "INPUT", "input", "drop", "");
        assert_eq!(commands(ufw, &same_rules, HTTP), ["ufw allow 80/tcp"]);
        assert_eq!(commands("-P INPUT ACCEPT\n-N ufw-user-input\n", "", HTTP), [""; 0], "ufw is disabled");
        assert_eq!(commands("-A INPUT -j REJECT\n", "", HTTP), ["iptables -I INPUT 1 -p tcp --dport 80 -j ACCEPT"]);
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
        assert_eq!(commands(behind, "", Traffic::BetweenPods(&network)), [""; 0]);
        let ahead = format!("-A FORWARD -j REJECT\n{behind}");
        assert_eq!(commands(&ahead, "", Traffic::BetweenPods(&network)), ["iptables -S FORWARD"]);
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
