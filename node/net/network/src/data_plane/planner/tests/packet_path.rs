//! A model of the path of a packet through the hooks of one node. It interprets the part of the rule
//! language that the ruleset uses, and panics on anything else.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use super::{
    fixture::{BRIDGE, LOOPBACK, NODE, NODE_IPV6, interface_to, ip},
    nftables::{Nftables, Table},
};

/// A packet, with the state of its connection.
#[derive(Debug, Clone)]
pub(super) struct Packet {
    pub(super) protocol: &'static str,
    pub(super) source: IpAddr,
    pub(super) destination: SocketAddr,
    /// The conntrack state.
    pub(super) state: &'static str,
    /// The interface on which it arrives.
    pub(super) input: &'static str,
    /// The number that `numgen random` draws.
    pub(super) random: u32,
    /// Whether a process owns the socket, if the packet comes from this host.
    pub(super) has_owner: bool,
    /// The destination before any translation.
    original: IpAddr,
    mark: u32,
    is_translated: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Delivered { source: IpAddr, destination: SocketAddr },
    Dropped,
    Rejected,
}

enum Verdict {
    Accept,
    /// Accepted with a new source or destination.
    Translate,
    Discard(Outcome),
    Return,
    Jump(String),
    Goto(String),
}

impl Packet {
    /// Returns the first packet of a connection.
    pub(super) fn new(protocol: &'static str, source: IpAddr, destination: SocketAddr) -> Self {
        let input = interface_to(source);
        Self {
            protocol,
            source,
            destination,
            state: "new",
            input,
            random: 0,
            has_owner: true,
            original: destination.ip(),
            mark: 0,
            is_translated: false,
        }
    }

    pub(super) fn send(self, nftables: &mut Nftables) -> Outcome {
        let family = if self.destination.is_ipv4() { "ip" } else { "ip6" };
        let mut path = Path { table: nftables.0.get_mut(family).unwrap(), family, packet: self };
        match path.traverse() {
            Ok(()) => Outcome::Delivered { source: path.packet.source, destination: path.packet.destination },
            Err(discarded) => discarded,
        }
    }
}

struct Path<'a> {
    table: &'a mut Table,
    family: &'static str,
    packet: Packet,
}

impl Path<'_> {
    fn traverse(&mut self) -> Result<(), Outcome> {
        let is_from_host = self.packet.input == LOOPBACK;
        self.run_hook(if is_from_host { "output" } else { "prerouting" })?;
        let is_for_host = interface_to(self.packet.destination.ip()) == LOOPBACK;
        let hooks: &[&str] = match (is_from_host, is_for_host) {
            (true, true) => &["postrouting", "input"],
            (true, false) => &["postrouting"],
            (false, true) => &["input"],
            (false, false) => &["forward", "postrouting"],
        };
        hooks.iter().try_for_each(|hook| self.run_hook(hook))
    }

    fn run_hook(&mut self, name: &str) -> Result<(), Outcome> {
        let base_chains =
            self.table.chains.iter().filter_map(|(name, chain)| Some((chain.hook.clone()?, name.clone())));
        let mut base_chains: Vec<_> = base_chains.filter(|(hook, _)| hook.name == name).collect();
        base_chains.sort_by_key(|(hook, _)| hook.priority);
        let mut may_translate = self.packet.state == "new";
        for (hook, chain) in base_chains {
            if hook.is_nat && !may_translate {
                continue;
            }
            match self.run_chain(&chain) {
                Verdict::Discard(outcome) => return Err(outcome),
                Verdict::Translate => may_translate = false,
                _ => {}
            }
        }
        Ok(())
    }

    fn run_chain(&mut self, name: &str) -> Verdict {
        for rule in self.table.chains[name].rules.clone() {
            match self.run_rule(&mut Words(&rule)) {
                None => {}
                Some(Verdict::Goto(chain)) => return self.run_chain(&chain),
                Some(Verdict::Jump(chain)) => match self.run_chain(&chain) {
                    Verdict::Return => {}
                    verdict => return verdict,
                },
                Some(verdict) => return verdict,
            }
        }
        Verdict::Return
    }

    /// Returns `None` if the rule does not match or has no verdict.
    fn run_rule(&mut self, rule: &mut Words<'_>) -> Option<Verdict> {
        let family = self.family;
        while !rule.0.is_empty() {
            if let Some(verdict) = parse_verdict(rule) {
                return Some(verdict);
            } else if rule.eat("masquerade") {
                self.packet.source = ip(if self.packet.source.is_ipv4() { NODE } else { NODE_IPV6 });
                return Some(Verdict::Translate);
            } else if rule.eat("snat to") {
                if !rule.eat(&format!("{family} saddr")) {
                    self.packet.source = ip(rule.word());
                }
                return Some(Verdict::Translate);
            } else if rule.eat("dnat to") {
                return Some(self.translate(rule.word().parse().unwrap()));
            } else if rule.eat(&format!("dnat {family} to")) {
                let key = self.concatenation(rule)?;
                assert!(rule.eat("map"));
                let target = self.look_up(rule, &key)?;
                let destination = match target.split_once(" . ") {
                    Some((address, port)) => SocketAddr::new(ip(address), port.parse().unwrap()),
                    None => SocketAddr::new(ip(&target), self.packet.destination.port()),
                };
                return Some(self.translate(destination));
            } else if rule.eat("ct mark set") {
                self.packet.mark =
                    if rule.0.starts_with("0x") { rule.number() } else { self.value(rule)?.parse().unwrap() };
            } else if rule.eat("meta skuid >= 0") {
                if !self.packet.has_owner {
                    return None;
                }
            } else if rule.eat("update") {
                let set = self.table.sets.get_mut(&rule.word()[1..]).unwrap();
                let timeout = rule.braces().strip_prefix(&format!("{family} saddr timeout ")).unwrap();
                set.dynamic.insert(self.packet.source.to_string(), timeout.to_owned());
            } else {
                let value = self.concatenation(rule)?;
                if rule.eat("vmap") {
                    return parse_verdict(&mut Words(&self.look_up(rule, &value)?));
                }
                let is_negated = rule.eat("!=");
                rule.eat("==");
                if self.matches(rule, &value) == is_negated {
                    return None;
                }
            }
        }
        None
    }

    fn translate(&mut self, destination: SocketAddr) -> Verdict {
        assert_eq!(destination.is_ipv4(), self.packet.destination.is_ipv4(), "{destination}");
        self.packet.destination = destination;
        self.packet.is_translated = true;
        Verdict::Translate
    }

    fn concatenation(&self, rule: &mut Words<'_>) -> Option<String> {
        let mut parts = vec![self.value(rule)?];
        while rule.eat(".") {
            parts.push(self.value(rule)?);
        }
        Some(parts.join(" . "))
    }

    /// Evaluates one expression. Returns `None` if the packet lacks its header.
    fn value(&self, rule: &mut Words<'_>) -> Option<String> {
        let Packet { protocol, source, destination, state, input, random, original, mark, is_translated, .. } =
            self.packet;
        let family = self.family;
        if rule.eat("ct mark &") {
            return Some(format!("{:#x}", mark & rule.number()));
        }
        if rule.eat("numgen random mod") {
            let index = random % rule.number();
            return Some((index + if rule.eat("offset") { rule.number() } else { 0 }).to_string());
        }
        if rule.eat(&format!("jhash {family} saddr mod")) {
            let index = source.to_string().bytes().map(u32::from).sum::<u32>() % rule.number();
            // Without a seed, each node's kernel would draw its own.
            assert!(rule.eat("seed") && rule.number() > 0);
            return Some(index.to_string());
        }
        let output = interface_to(destination.ip());
        let port_of = |wanted| (protocol == wanted).then(|| destination.port().to_string());
        let text = |text: &str| Some(text.to_owned());
        let fields = [
            (&*format!("{family} saddr"), text(&source.to_string())),
            (&*format!("{family} daddr"), text(&destination.ip().to_string())),
            (&*format!("ct original {family} daddr"), text(&original.to_string())),
            ("meta l4proto", text(protocol)),
            ("th dport", port_of(protocol)),
            ("tcp dport", port_of("tcp")),
            ("udp dport", port_of("udp")),
            ("sctp dport", port_of("sctp")),
            ("ct state", text(state)),
            ("ct status & dnat", text(if is_translated { "dnat" } else { "0" })),
            ("ct status", text(if is_translated { "dnat" } else { "0" })),
            ("ct mark", text(&format!("{mark:#x}"))),
            ("iif", text(input)),
            ("iifname", text(input)),
            ("oif", text(output)),
            ("oifname", text(output)),
            ("fib saddr type", text(if interface_to(source) == LOOPBACK { "local" } else { "unicast" })),
            ("fib saddr . iif oif", text(if interface_to(source) == input { BRIDGE } else { "missing" })),
            // The model has no source ports, socket marks, TCP options or neighbour discovery.
            ("meta mark", None),
            ("udp sport", None),
            ("tcp flags", None),
            ("icmpv6 type", None),
        ]
        .map(|(name, value)| (name.to_owned(), value));
        let field = fields.into_iter().find(|(name, _)| rule.eat(name));
        field.unwrap_or_else(|| panic!("unknown expression: {}", rule.0)).1
    }

    /// Looks a key up in a named or a literal map.
    fn look_up(&self, rule: &mut Words<'_>, key: &str) -> Option<String> {
        if rule.0.starts_with('@') {
            return self.table.sets[&rule.word()[1..]].elements.get(key).cloned();
        }
        let mut entries = rule.braces().split(", ").map(|entry| entry.split_once(" : ").unwrap());
        entries.find(|(other, _)| *other == key).map(|(_, value)| value.to_owned())
    }

    /// Compares a value with a named set, a literal set or a list.
    fn matches(&self, rule: &mut Words<'_>, value: &str) -> bool {
        if rule.0.starts_with('@') {
            let set = &self.table.sets[&rule.word()[1..]];
            return set.elements.keys().chain(set.dynamic.keys()).any(|element| contains(element, value));
        }
        let list = if rule.0.starts_with('{') { rule.braces() } else { rule.word() };
        list.split(',').any(|element| contains(element.trim(), value))
    }
}

fn parse_verdict(rule: &mut Words<'_>) -> Option<Verdict> {
    let mut rest = Words(rule.0);
    let verdict = match rest.word() {
        "accept" => Verdict::Accept,
        "return" => Verdict::Return,
        "drop" => Verdict::Discard(Outcome::Dropped),
        "reject" => Verdict::Discard(Outcome::Rejected),
        "jump" => Verdict::Jump(rest.word().to_owned()),
        "goto" => Verdict::Goto(rest.word().to_owned()),
        _ => return None,
    };
    Some(verdict)
}

/// Returns whether a value equals an element, or lies in it if it is a prefix or an interval.
fn contains(element: &str, value: &str) -> bool {
    if let Ok(prefix) = element.parse::<IpNet>() {
        return prefix.contains(&ip(value));
    }
    let Some((first, last)) = element.split_once('-') else { return element == value };
    match (first.parse::<u16>(), first.parse::<IpAddr>()) {
        (Ok(first), _) => (first..=last.parse().unwrap()).contains(&value.parse().unwrap()),
        (_, Ok(first)) => (first..=ip(last)).contains(&ip(value)),
        _ => element == value,
    }
}

/// The unread rest of a rule.
struct Words<'a>(&'a str);

impl<'a> Words<'a> {
    /// Consumes `words` if they come next.
    fn eat(&mut self, words: &str) -> bool {
        let rest = self.0.strip_prefix(words).filter(|rest| rest.is_empty() || rest.starts_with(' '));
        rest.inspect(|rest| self.0 = rest.trim_start()).is_some()
    }

    fn word(&mut self) -> &'a str {
        let (word, rest) = self.0.split_once(' ').unwrap_or((self.0, ""));
        self.0 = rest;
        word
    }

    fn number(&mut self) -> u32 {
        let word = self.word();
        word.strip_prefix("0x").map_or_else(|| word.parse(), |hex| u32::from_str_radix(hex, 16)).unwrap()
    }

    fn braces(&mut self) -> &'a str {
        let (inside, rest) = self.0.strip_prefix("{ ").unwrap().split_once(" }").unwrap();
        self.0 = rest.trim_start();
        inside
    }
}
