//! Detection of a host firewall that blocks the node's UDP port (pure).
//!
//! The rules are not simulated. A firewall counts as blocking if it drops input by default and no
//! rule accepts the port by number, so the result is only a warning.

use std::io;

use super::finding::Finding;

/// The state of the host firewall.
#[derive(Debug)]
pub(super) struct FirewallFacts {
    /// Whether firewalld allows the port, if firewalld is running.
    pub(super) firewalld_allows: Option<bool>,
    /// The output of `iptables -S`.
    pub(super) iptables: io::Result<String>,
    /// The output of `nft list ruleset`, or an empty string.
    pub(super) nftables: String,
}

pub(super) fn check(facts: &FirewallFacts, port: u16) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Err(error) = &facts.iptables {
        let message = format!("cannot run iptables, which pods need to reach pods on other nodes: {error}");
        findings.push(Finding::warning("firewall", message, "install iptables, and run the command as root"));
    }
    findings.push(match blocking_firewall(facts, port) {
        Some((firewall, command)) => Finding::warning(
            "firewall",
            format!("{firewall} drops input by default, and no rule allows UDP port {port}"),
            format!("run `{command}`; for kubectl, also allow TCP port {port}"),
        ),
        None => Finding::ok("firewall", format!("found no rule on this machine that blocks UDP port {port}")),
    });
    findings
}

/// Returns the name of the firewall that blocks the port, and the command that opens it.
fn blocking_firewall(facts: &FirewallFacts, port: u16) -> Option<(&'static str, String)> {
    if let Some(allows) = facts.firewalld_allows {
        let add = format!("--add-port={port}/udp");
        let command = ["firewall-cmd", "--permanent", &add, "&&", "firewall-cmd", "--reload"].join(" ");
        return (!allows).then_some(("firewalld", command));
    }
    let iptables = facts.iptables.as_deref().unwrap_or_default();
    let drops = |rule: &str| {
        ["-P INPUT DROP", "-A INPUT -j DROP", "-A INPUT -j REJECT"].iter().any(|all| rule.starts_with(all))
    };
    if iptables.lines().any(drops) && !accepts_port(iptables, port) {
        return Some(match iptables.contains("ufw-user-input") {
            true => ("ufw", format!("ufw allow {port}/udp")),
            false => ("iptables", ["iptables -I INPUT -p udp", "--dport", &port.to_string(), "-j ACCEPT"].join(" ")),
        });
    }
    let drops = |line: &str| line.contains("hook input") && line.contains("policy drop");
    (facts.nftables.lines().any(drops) && !accepts_port(&facts.nftables, port) && !accepts_port(iptables, port))
        .then(|| ("nftables", format!("nft insert rule inet filter input udp dport {port} accept")))
}

/// Returns whether an iptables or nftables rule accepts UDP to a port, a list or a range with it.
fn accepts_port(rules: &str, port: u16) -> bool {
    let covers = |word: &str| {
        let (first, last) = word.split_once([':', '-']).unwrap_or((word, word));
        matches!((first.parse::<u16>(), last.parse::<u16>()), (Ok(first), Ok(last)) if (first..=last).contains(&port))
    };
    rules.lines().any(|rule| {
        let ports = rule.split_once("dport").map_or("", |(_, ports)| ports);
        rule.contains("udp") && rule.to_ascii_lowercase().contains("accept") && ports.split([' ', ',']).any(covers)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocker(firewalld_allows: Option<bool>, iptables: &str, nftables: &str) -> Option<&'static str> {
        let facts =
            FirewallFacts { firewalld_allows, iptables: Ok(iptables.to_owned()), nftables: nftables.to_owned() };
        blocking_firewall(&facts, 7443).map(|(firewall, _)| firewall)
    }

    #[test]
    fn default_drop_blocks_unless_a_rule_accepts_the_port() {
        assert_eq!(blocker(None, "-P INPUT ACCEPT\n-P FORWARD DROP\n", ""), None);
        assert_eq!(blocker(None, "-A INPUT -j REJECT --reject-with icmp-host-prohibited\n", ""), Some("iptables"));
        assert_eq!([Some(true), Some(false)].map(|allows| blocker(allows, "", "")), [None, Some("firewalld")]);
        for (rule, expected) in [
            ("-p tcp -m tcp --dport 7443 -j ACCEPT", Some("ufw")),
            ("-p udp -m udp --dport 17443 -j ACCEPT", Some("ufw")),
            ("-p udp -m udp --dport 7443 -j DROP", Some("ufw")),
            ("-p udp -m udp --dport 7443 -j ACCEPT", None),
            ("-p udp -m multiport --dports 53,7000:8000 -j ACCEPT", None),
        ] {
            assert_eq!(blocker(None, &format!("-P INPUT DROP\n-A ufw-user-input {rule}\n"), ""), expected, "{rule}");
        }
        let chain = "type filter hook input priority filter; policy drop;\ntcp dport 22 accept\n";
        assert_eq!(blocker(None, "", chain), Some("nftables"));
        assert_eq!(blocker(None, "", &format!("{chain}udp dport {{ 53, 7400-7500 }} accept\n")), None);
    }

    #[test]
    fn findings_name_the_command_that_opens_the_port() {
        let iptables = Err(io::ErrorKind::NotFound.into());
        let findings = check(&FirewallFacts { firewalld_allows: Some(false), iptables, nftables: String::new() }, 7443);
        assert!(findings[0].message.starts_with("cannot run iptables"), "{findings:?}");
        assert!(findings[1].fix.as_ref().unwrap().contains("--add-port=7443/udp && firewall-cmd --reload"));
    }
}
