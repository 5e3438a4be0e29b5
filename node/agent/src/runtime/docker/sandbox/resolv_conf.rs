//! What a pod takes over of how its node resolves names (resolv.conf(5)): with `dnsPolicy: Default`, what it says itself comes after that;
//! a pod that resolves the cluster's names searches the node's domains last. It is read when a pod starts, and a later change restarts none.
//!
//! Invariant: no pod with a network of its own is sent to a name server on the node's loopback: it would ask itself.

use std::net::IpAddr;

use crate::runtime::DnsConfig;

/// Where the node says it.
pub(crate) const FILE: &str = "/etc/resolv.conf";

/// Puts what the node says before what the pod says. Where both say something of an option, the pod's counts.
pub(crate) fn add_nodes(dns: &mut DnsConfig, node: &str, host_network: bool) {
    let (mut servers, mut options) = (Vec::new(), Vec::new());
    for line in node.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("nameserver") => servers.extend(words.next().filter(|server| host_network || !is_loopback(server))),
            Some("options") => options.extend(words),
            _ => {}
        }
    }
    options.retain(|option| !dns.options.iter().any(|own| name(own) == name(option)));
    // Without servers of its own, the pod is left to the engine, which reaches all of the node's.
    if !dns.servers.is_empty() {
        prepend(&mut dns.servers, &servers);
    }
    prepend(&mut dns.searches, &searches(node));
    prepend(&mut dns.options, &options);
}

/// Puts the domains that the node searches after the pod's: short names of the local network resolve in pods, too.
pub(crate) fn add_searches(dns: &mut DnsConfig, node: &str) {
    for domain in searches(node) {
        // The root alone stands for no domain (systemd-resolved).
        if domain != "." && !dns.searches.iter().any(|own| own == domain) {
            dns.searches.push(domain.to_owned());
        }
    }
}

/// The domains that the node searches: its last line about them counts.
fn searches(node: &str) -> Vec<&str> {
    let mut lines = node.lines().rev().map(str::split_whitespace);
    let last = lines.find_map(|mut words| matches!(words.next(), Some("search" | "domain")).then_some(words));
    last.into_iter().flatten().collect()
}

fn prepend(list: &mut Vec<String>, before: &[&str]) {
    list.splice(..0, before.iter().map(|word| (*word).to_owned()));
}

/// An option without its value: `ndots:5` sets `ndots`.
fn name(option: &str) -> &str {
    option.split(':').next().unwrap_or_default()
}

fn is_loopback(server: &str) -> bool {
    server.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: &str = "# by hand\nnameserver 127.0.0.53\nnameserver 192.0.2.1\n\
                        search old.example\nsearch lan example.com\noptions edns0 ndots:1\n";

    fn on(node: &str, servers: &[&str], host_network: bool) -> [String; 3] {
        let own = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let (searches, options) = (own(&["shop.example"]), own(&["ndots:5"]));
        let mut dns = DnsConfig { as_node: true, servers: own(servers), searches, options, ..DnsConfig::default() };
        add_nodes(&mut dns, node, host_network);
        [dns.servers, dns.searches, dns.options].map(|words| words.join(" "))
    }

    #[test]
    fn what_a_pod_says_comes_after_what_its_node_says() {
        assert_eq!(on(NODE, &[], false), ["", "lan example.com shop.example", "edns0 ndots:5"]);
        assert_eq!(on(NODE, &["192.0.2.9"], false)[0], "192.0.2.1 192.0.2.9");
        assert_eq!(on(NODE, &["192.0.2.9"], true)[0], "127.0.0.53 192.0.2.1 192.0.2.9");
        assert_eq!(on("", &[], false), ["", "shop.example", "ndots:5"]);
    }

    #[test]
    fn a_pod_searches_the_domains_of_its_node_last() {
        let searched = |node: &str| {
            let searches = ["svc.cluster.local", "example.com"].map(str::to_owned).to_vec();
            let mut dns = DnsConfig { searches, ..DnsConfig::default() };
            add_searches(&mut dns, node);
            dns.searches.join(" ")
        };
        assert_eq!(searched(NODE), "svc.cluster.local example.com lan");
        assert_eq!(searched("nameserver 127.0.0.53\nsearch .\n"), "svc.cluster.local example.com");
    }
}
