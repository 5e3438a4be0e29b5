//! Merging of the node's resolv.conf(5) into a pod's DNS configuration.
//!
//! With `dnsPolicy: Default`, the pod's settings follow the node's. A pod that uses cluster DNS
//! searches the node's domains last. The file is read when a pod starts, and later changes restart
//! no pod.
//!
//! Invariant: a pod with its own network never gets a nameserver on the node's loopback, which
//! would resolve to the pod itself.

use std::net::IpAddr;

use crate::runtime::DnsConfig;

/// Path of the node's resolver configuration.
pub(crate) const FILE: &str = "/etc/resolv.conf";

/// Prepends the node's settings to the pod's. If both set an option, the pod's value wins.
pub(crate) fn merge_node_config(dns: &mut DnsConfig, node: &str, host_network: bool) {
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
    // A pod without its own nameservers uses the engine's resolver, which can reach all of the
    // node's.
    if !dns.servers.is_empty() {
        prepend(&mut dns.servers, &servers);
    }
    prepend(&mut dns.searches, &searches(node));
    prepend(&mut dns.options, &options);
}

/// Appends the node's search domains, so that short LAN names also resolve in pods.
pub(crate) fn add_searches(dns: &mut DnsConfig, node: &str) {
    for domain in searches(node) {
        // `.` means no domain (systemd-resolved).
        if domain != "." && !dns.searches.iter().any(|own| own == domain) {
            dns.searches.push(domain.to_owned());
        }
    }
}

/// Returns the node's search domains. The last `search` or `domain` line wins.
fn searches(node: &str) -> Vec<&str> {
    let mut lines = node.lines().rev().map(str::split_whitespace);
    let last = lines.find_map(|mut words| matches!(words.next(), Some("search" | "domain")).then_some(words));
    last.into_iter().flatten().collect()
}

fn prepend(list: &mut Vec<String>, before: &[&str]) {
    list.splice(..0, before.iter().map(|word| (*word).to_owned()));
}

/// Returns an option's name, such as `ndots` for `ndots:5`.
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

    fn merged(node: &str, servers: &[&str], host_network: bool) -> [String; 3] {
        let own = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let (searches, options) = (own(&["shop.example"]), own(&["ndots:5"]));
        let mut dns =
            DnsConfig { inherit_from_node: true, servers: own(servers), searches, options, ..DnsConfig::default() };
        merge_node_config(&mut dns, node, host_network);
        [dns.servers, dns.searches, dns.options].map(|words| words.join(" "))
    }

    #[test]
    fn pod_settings_follow_node_settings() {
        assert_eq!(merged(NODE, &[], false), ["", "lan example.com shop.example", "edns0 ndots:5"]);
        assert_eq!(merged(NODE, &["192.0.2.9"], false)[0], "192.0.2.1 192.0.2.9");
        assert_eq!(merged(NODE, &["192.0.2.9"], true)[0], "127.0.0.53 192.0.2.1 192.0.2.9");
        assert_eq!(merged("", &[], false), ["", "shop.example", "ndots:5"]);
    }

    #[test]
    fn node_search_domains_come_last() {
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
