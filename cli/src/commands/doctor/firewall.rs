//! Detection of a host firewall that blocks the node's UDP port (pure).
//!
//! The rules are not simulated. A firewall counts as blocking if it drops input by default and no
//! rule accepts the port by number, so the result is only a warning.

use std::io;

use quorate_node::daemon::maintenance::{Blocker, ForeignRules, Traffic};
use quorate_objects::ports::Protocol;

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

/// The check warns if a rule of ufw, firewalld, iptables or nftables appears to block the node's UDP port, or
/// `iptables` is installed but the command cannot run it.
/// Manual: problems/doctor; name: `firewall`
pub(super) fn check(facts: FirewallFacts, port: u16) -> Vec<Finding> {
    let mut findings = Vec::new();
    let iptables = facts.iptables.unwrap_or_else(|error| {
        // Without the program, the node uses nftables alone.
        if error.kind() != io::ErrorKind::NotFound {
            let message = format!("cannot run iptables, so its rules were not checked: {error}");
            findings.push(Finding::warning("firewall", message, "run the command as root"));
        }
        String::new()
    });
    let rules = ForeignRules { iptables, nftables: facts.nftables };
    let traffic = Traffic::Port(Protocol::Udp, port);
    let blocker = match facts.firewalld_allows {
        Some(true) => None,
        Some(false) => Some(Blocker::firewalld(traffic)),
        None if rules.accepts_port(Protocol::Udp, port) => None,
        None => rules.blockers(traffic).into_iter().find(|blocker| blocker.drops_by_default),
    };
    findings.push(match blocker {
        Some(blocker) => Finding::warning(
            "firewall",
            format!("{} drops input by default, and no rule allows UDP port {port}", blocker.firewall),
            format!("{}; for kubectl, also allow TCP port {port}", blocker.advice()),
        ),
        None => Finding::ok("firewall", format!("found no rule on this machine that blocks UDP port {port}")),
    });
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fix(firewalld_allows: Option<bool>, iptables: &str, nftables: &str) -> Option<String> {
        let facts =
            FirewallFacts { firewalld_allows, iptables: Ok(iptables.to_owned()), nftables: nftables.to_owned() };
        Some(check(facts, 7443).remove(0).fix?.split('`').nth(1)?.to_owned())
    }

    #[test]
    fn default_drop_blocks_unless_a_rule_accepts_the_port() {
        assert_eq!(fix(None, "-P INPUT ACCEPT\n-P FORWARD DROP\n-A INPUT -s 192.0.2.1 -j DROP\n", ""), None);
        assert!(
            fix(None, "-A INPUT -j REJECT --reject-with icmp-host-prohibited\n", "").unwrap().starts_with("iptables")
        );
        assert_eq!(fix(Some(true), "", ""), None);
        let ufw = |protocol| {
            format!(
                "-P INPUT DROP\n-A INPUT -j ufw-user-input\n-A ufw-user-input -p {protocol} --dport 7443 -j ACCEPT\n"
            )
        };
        assert_eq!(fix(None, &ufw("tcp"), "").unwrap(), "ufw allow 7443/udp");
        assert_eq!(fix(None, &ufw("udp"), ""), None);
        let chain = "table inet site {\nchain in {\ntype filter hook input priority filter; policy drop;\n";
        assert_eq!(fix(None, "", chain).unwrap(), "nft add rule inet site in udp dport 7443 accept");
        assert_eq!(fix(None, "", &format!("{chain}udp dport {{ 53, 7400-7500 }} accept\n")), None);
    }

    #[test]
    fn findings_name_the_command_that_opens_the_port() {
        let iptables = Err(io::ErrorKind::PermissionDenied.into());
        let findings = check(FirewallFacts { firewalld_allows: Some(false), iptables, nftables: String::new() }, 7443);
        assert!(findings[0].message.starts_with("cannot run iptables"), "{findings:?}");
        assert!(findings[1].fix.as_ref().unwrap().contains("--add-port=7443/udp && firewall-cmd --reload"));
    }
}
