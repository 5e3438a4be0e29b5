//! iptables rules that let pod traffic pass the firewall, and that redirect connections to the proxy.
//! Like the Docker Engine, the node uses the `iptables` programs.
//!
//! iptables normalises rules in its own way, so drift is detected by comparing the current listing
//! with the one taken after installation.
//!
//! Invariant: rules of other programs are never changed, and Quorate's rules are replaced in one
//! transaction, so they are never absent.

use std::net::SocketAddrV4;

use ipnet::{IpNet, Ipv4Net};
use quorate_objects::dual_stack::Family;

use crate::proxy::kernel::{
    SERVICE_MARK, SERVICE_MARK_MASK,
    command::run,
    redirect::{PodNetwork, RedirectError},
};

/// The chain that holds the rules. The built-in chains jump to it.
const CHAIN: &str = "QUORATE-PODS";

/// The `nat` chain that redirects the address of the API server's Service.
const API_CHAIN: &str = "QUORATE-API";

/// The chain that accepts and masquerades connections from pods to the outside.
const EGRESS_CHAIN: &str = "QUORATE-EGRESS";

/// The tables in use: `nat` redirects connections, and `filter` accepts them.
const NAT: Table = Table::ipv4("nat");
const FILTER: Table = Table::ipv4("filter");
const RAW: Table = Table::ipv4("raw");
const IPV6_FILTER: Table = Table { name: "filter", list: "ip6tables", restore: "ip6tables-restore" };

/// A table, with the programs of its address family.
#[derive(Clone, Copy)]
struct Table {
    name: &'static str,
    list: &'static str,
    restore: &'static str,
}

impl Table {
    const fn ipv4(name: &'static str) -> Self {
        Self { name, list: "iptables", restore: "iptables-restore" }
    }

    /// Applies a transaction. It waits for the xtables lock, which other programs may hold.
    async fn apply(self, transaction: &str) -> Result<(), RedirectError> {
        run((self.restore, &["-w", "--noflush"]), transaction).await.map(drop)
    }
}

/// The line that declares Docker's chain for the rules of other programs.
const DOCKER_USER: &str = "-N DOCKER-USER";

/// The rules as iptables listed them after installation.
#[derive(Debug, Default)]
pub(crate) struct IptablesRules {
    nat: Option<Vec<String>>,
    filter: Option<Vec<String>>,
    raw: Option<Vec<String>>,
    ipv6_filter: Option<Vec<String>>,
    egress_nat: Option<Vec<String>>,
    egress_filter: Option<Vec<String>>,
}

impl IptablesRules {
    /// Installs the redirect rules, or reinstalls them if they have changed.
    pub(crate) async fn sync_nat(&mut self, network: &PodNetwork, to: SocketAddrV4) -> Result<(), RedirectError> {
        sync_table(&mut self.nat, NAT, CHAIN, |current| render_nat(current, network, to)).await
    }

    /// Installs or reinstalls the rules that let pods reach services, regardless of the rest of the
    /// firewall.
    pub(crate) async fn sync_filter(&mut self, network: &PodNetwork) -> Result<(), RedirectError> {
        sync_table(&mut self.filter, FILTER, CHAIN, |current| render_filter(current, network)).await?;
        self.sync_egress(network).await
    }

    /// Installs or reinstalls a copy of Docker's rules for outbound IPv4 traffic, because Docker does
    /// not restore them after a flush. The copy is appended, so an administrator's rules come first.
    async fn sync_egress(&mut self, network: &PodNetwork) -> Result<(), RedirectError> {
        let PodNetwork { node_range, bridge, .. } = network;
        let masquerade = format!("-A {EGRESS_CHAIN} -s {node_range} ! -o {bridge} -j MASQUERADE\n");
        for (installed, table, hook, rules) in [
            (&mut self.egress_nat, NAT, "POSTROUTING", masquerade),
            (&mut self.egress_filter, FILTER, "FORWARD", render_outbound(EGRESS_CHAIN, bridge)),
        ] {
            let render = |current: &[String]| {
                let (name, jumps) = (table.name, render_jump_deletions(current));
                format!("*{name}\n:{EGRESS_CHAIN} - [0:0]\n{jumps}-A {hook} -j {EGRESS_CHAIN}\n{rules}COMMIT\n")
            };
            sync_table(installed, table, EGRESS_CHAIN, render).await?;
        }
        Ok(())
    }

    /// Installs or reinstalls the rules that let the kernel data plane forward. Docker sets the policy
    /// of `FORWARD` to `DROP`, and an accept in an nftables table does not override that.
    pub(crate) async fn sync_forwarding(&mut self, network: &PodNetwork) -> Result<(), RedirectError> {
        for (family, installed, table) in
            [(Family::Ipv4, &mut self.filter, FILTER), (Family::Ipv6, &mut self.ipv6_filter, IPV6_FILTER)]
        {
            let ranges = network.in_family(family, network.range).zip(network.in_family(family, network.services));
            if let Some((pods, services)) = ranges {
                sync_table(installed, table, CHAIN, |current| {
                    render_forwarding(current, pods, services, &network.bridge)
                })
                .await?;
            }
        }
        match sync_table(&mut self.raw, RAW, CHAIN, |current| render_raw(current, network)).await {
            // If the kernel lacks the table, Docker has no rules in it either.
            Err(error @ RedirectError::CommandFailed { .. }) => {
                tracing::debug!(%error, "failed to update the raw table");
            }
            synced => synced?,
        }
        self.sync_egress(network).await
    }
}

/// Redirects connections to the API server's Service to another local port. A listener on the
/// Service's own port, 443, would keep web servers on the node from binding `0.0.0.0:443`.
#[derive(Debug, Default)]
pub struct ApiRedirect {
    installed: Option<Vec<String>>,
}

impl ApiRedirect {
    /// Installs the rules, or reinstalls them if they have changed.
    ///
    /// # Errors
    /// Fails if `iptables` is missing or rejects the rules.
    pub async fn sync(&mut self, from: SocketAddrV4, to: SocketAddrV4) -> Result<(), RedirectError> {
        let port = ["--dport", &from.port().to_string()].join(" ");
        let captured = format!("-d {} -p tcp {port} -j {API_CHAIN}", from.ip());
        let render = |current: &[String]| {
            format!(
                "*nat\n\
                 :{API_CHAIN} - [0:0]\n\
                 {}\
                 -I PREROUTING {captured}\n\
                 -I OUTPUT {captured}\n\
                 -A {API_CHAIN} -p tcp -j DNAT --to-destination {to}\n\
                 COMMIT\n",
                render_jump_deletions(current)
            )
        };
        sync_table(&mut self.installed, NAT, API_CHAIN, render).await
    }
}

async fn sync_table(
    installed: &mut Option<Vec<String>>,
    table: Table,
    chain: &str,
    render: impl Fn(&[String]) -> String,
) -> Result<(), RedirectError> {
    let current = list_rules(table, chain).await?;
    if installed.as_ref() == Some(&current) {
        return Ok(());
    }
    if installed.is_some() {
        tracing::info!(
            table = table.name,
            chain,
            "iptables rules for pod traffic were modified or removed, reinstalling them"
        );
    }
    table.apply(&render(&current)).await?;
    *installed = Some(list_rules(table, chain).await?);
    Ok(())
}

/// Removes Quorate's rules, if present.
pub(crate) async fn remove() -> Result<(), RedirectError> {
    remove_chains(&[(NAT, CHAIN), (FILTER, CHAIN), (NAT, API_CHAIN), (NAT, EGRESS_CHAIN), (FILTER, EGRESS_CHAIN)])
        .await?;
    for table in [RAW, IPV6_FILTER] {
        if let Err(error) = remove_chains(&[(table, CHAIN)]).await {
            tracing::debug!(table = table.name, %error, "failed to clean up a table, which the kernel may lack");
        }
    }
    Ok(())
}

/// Removes the rules that redirect connections to the proxy, if present.
pub(crate) async fn remove_redirects() -> Result<(), RedirectError> {
    remove_chains(&[(NAT, CHAIN), (NAT, API_CHAIN)]).await
}

async fn remove_chains(chains: &[(Table, &str)]) -> Result<(), RedirectError> {
    for (table, chain) in chains {
        let current = list_rules(*table, chain).await?;
        if !current.is_empty() {
            table.apply(&render_removal(*table, chain, &current)).await?;
        }
    }
    Ok(())
}

/// Removes the rules if a different node left them, because they would redirect connections to this
/// node's own pods.
pub(crate) async fn remove_stale(own: Ipv4Net) -> Result<(), RedirectError> {
    if are_stale(&list_rules(NAT, CHAIN).await?, own) {
        remove_chains(&[(NAT, CHAIN), (FILTER, CHAIN), (NAT, EGRESS_CHAIN), (FILTER, EGRESS_CHAIN)]).await
    } else {
        Ok(())
    }
}

/// Returns `true` if rules exist and none of them exempts this node's pod CIDR.
fn are_stale(current: &[String], own: Ipv4Net) -> bool {
    let exemption = format!("-A {CHAIN} -d {own} -j RETURN");
    !current.is_empty() && !current.contains(&exemption)
}

/// Renders the transaction that replaces the current `nat` rules.
fn render_nat(current: &[String], network: &PodNetwork, to: SocketAddrV4) -> String {
    let PodNetwork { range, node_range, bridge, .. } = network;
    let (jumps, captured) = (render_jump_deletions(current), format!("-d {range} -p tcp -j {CHAIN}"));
    // Declaring the chain creates or flushes it.
    format!(
        "*nat\n\
         :{CHAIN} - [0:0]\n\
         {jumps}\
         -I PREROUTING -i {bridge} {captured}\n\
         -I OUTPUT {captured}\n\
         -A {CHAIN} -d {node_range} -j RETURN\n\
         -A {CHAIN} -p tcp -j DNAT --to-destination {to}\n\
         COMMIT\n"
    )
}

/// Renders the transaction that replaces the current `filter` rules. They let pods reach services
/// and reject non-TCP traffic to remote pods, which would otherwise leave by the default route and
/// be lost.
fn render_filter(current: &[String], network: &PodNetwork) -> String {
    let PodNetwork { range, node_range, services, bridge, .. } = network;
    let jumps = render_jump_deletions(current);
    format!(
        "*filter\n\
         :{CHAIN} - [0:0]\n\
         {jumps}\
         -I INPUT -i {bridge} -j {CHAIN}\n\
         -I FORWARD -i {bridge} -j {CHAIN}\n\
         -A {CHAIN} -d {services} -j ACCEPT\n\
         -A {CHAIN} -d {node_range} -j RETURN\n\
         -A {CHAIN} -d {range} ! -p tcp -j REJECT\n\
         COMMIT\n"
    )
}

/// Renders the transaction that accepts traffic between pods, and to and from Services. Docker moves
/// its own rules to the top of `FORWARD` when it starts, so its chain for other programs gets a jump too.
fn render_forwarding(current: &[String], range: IpNet, services: IpNet, bridge: &str) -> String {
    // Docker has such rules for the bridge only in IPv4.
    let outbound = if range.addr().is_ipv6() { render_outbound(CHAIN, bridge) } else { String::new() };
    let jumps = render_jump_deletions(current);
    let docker = if current.iter().any(|line| line == DOCKER_USER) {
        format!("-I DOCKER-USER -j {CHAIN}\n")
    } else {
        String::new()
    };
    format!(
        "*filter\n\
         :{CHAIN} - [0:0]\n\
         {jumps}{docker}\
         -I INPUT -i {bridge} -d {services} -j {CHAIN}\n\
         -I FORWARD -j {CHAIN}\n\
         -A {CHAIN} -s {range} -d {range} -j ACCEPT\n\
         -A {CHAIN} -m connmark --mark {SERVICE_MARK:#x}/{SERVICE_MARK_MASK:#x} -j ACCEPT\n\
         -A {CHAIN} -d {services} -j ACCEPT\n\
         {outbound}\
         COMMIT\n"
    )
}

/// Renders the rules that accept connections from the bridge, and their responses.
fn render_outbound(chain: &str, bridge: &str) -> String {
    let responses = ["-m", "conntrack", "--ctstate", "ESTABLISHED,RELATED"].join(" ");
    format!("-A {chain} -i {bridge} -j ACCEPT\n-A {chain} -o {bridge} {responses} -j ACCEPT\n")
}

/// Renders the transaction that exempts pods from the rules with which Docker 28 and later drop
/// packets that are routed to a container from another interface.
fn render_raw(current: &[String], network: &PodNetwork) -> String {
    let PodNetwork { range, node_range, bridge, .. } = network;
    let jumps = render_jump_deletions(current);
    format!(
        "*raw\n\
         :{CHAIN} - [0:0]\n\
         {jumps}\
         -I PREROUTING ! -i {bridge} -d {node_range} -j {CHAIN}\n\
         -A {CHAIN} -s {range} -j ACCEPT\n\
         COMMIT\n"
    )
}

fn render_removal(Table { name: table, .. }: Table, chain: &str, current: &[String]) -> String {
    format!("*{table}\n:{chain} - [0:0]\n{}-X {chain}\nCOMMIT\n", render_jump_deletions(current))
}

/// Renders the commands that delete the jumps from built-in chains to Quorate's chain.
fn render_jump_deletions(current: &[String]) -> String {
    let jumps = current.iter().filter_map(|rule| rule.strip_prefix("-A "));
    let jumps = jumps.filter(|rule| !matches!(rule.split(' ').next(), Some(CHAIN | API_CHAIN | EGRESS_CHAIN)));
    jumps.map(|rule| format!("-D {rule}\n")).collect()
}

async fn list_rules(table: Table, chain: &str) -> Result<Vec<String>, RedirectError> {
    Ok(own_rules(&run((table.list, &["-w", "-t", table.name, "-S"]), "").await?, chain))
}

/// Selects the lines that declare a chain, belong to it or jump to it, and [`DOCKER_USER`].
fn own_rules(all: &str, chain: &str) -> Vec<String> {
    let is_ours = |rule: &&str| {
        let words: Vec<&str> = rule.split(' ').collect();
        *rule == DOCKER_USER || words.windows(2).any(|pair| matches!(pair[0], "-N" | "-A" | "-j") && pair[1] == chain)
    };
    all.lines().filter(is_ours).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTED: &str = "\
-P PREROUTING ACCEPT
-N DOCKER
-N QUORATE-PODS
-N QUORATE-PODS-OF-MINE
-A PREROUTING -d 10.9.0.0/16 -i quorate0 -p tcp -j QUORATE-PODS
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A OUTPUT -d 10.9.0.0/16 -p tcp -j QUORATE-PODS
-A QUORATE-PODS -d 10.9.1.0/24 -j RETURN
-A QUORATE-PODS -p tcp -j DNAT --to-destination 10.213.0.10:40000
-A QUORATE-PODS-OF-MINE -j RETURN
";

    #[test]
    fn transaction_replaces_only_own_rules() {
        let network = PodNetwork {
            range: "10.214.0.0/16".parse().unwrap(),
            node_range: "10.214.1.0/24".parse().unwrap(),
            services: "10.213.0.0/16".parse().unwrap(),
            bridge: "quorate0".to_owned(),
            dual_stack: quorate_objects::dual_stack::DualStack::default(),
            redirect_address: "10.213.0.10".parse().unwrap(),
        };
        let earlier = "\
*nat
:QUORATE-PODS - [0:0]
-D PREROUTING -d 10.9.0.0/16 -i quorate0 -p tcp -j QUORATE-PODS
-D OUTPUT -d 10.9.0.0/16 -p tcp -j QUORATE-PODS
";
        let new = "\
-I PREROUTING -i quorate0 -d 10.214.0.0/16 -p tcp -j QUORATE-PODS
-I OUTPUT -d 10.214.0.0/16 -p tcp -j QUORATE-PODS
-A QUORATE-PODS -d 10.214.1.0/24 -j RETURN
-A QUORATE-PODS -p tcp -j DNAT --to-destination 10.213.0.10:40001
COMMIT
";
        let current = own_rules(LISTED, CHAIN);
        assert_eq!(current.len(), 5, "{current:#?}");
        assert_eq!(render_nat(&current, &network, "10.213.0.10:40001".parse().unwrap()), [earlier, new].concat());
        assert_eq!(render_removal(NAT, CHAIN, &current), [earlier, "-X QUORATE-PODS\nCOMMIT\n"].concat());
    }

    #[test]
    fn rules_for_another_pod_cidr_are_stale() {
        let current = own_rules(LISTED, CHAIN);
        assert!(!are_stale(&current, "10.9.1.0/24".parse().unwrap()));
        assert!(are_stale(&current, "10.9.2.0/24".parse().unwrap()));
        assert!(!are_stale(&[], "10.9.2.0/24".parse().unwrap()), "there is nothing to remove");
    }
}
