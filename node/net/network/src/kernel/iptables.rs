//! iptables rules that let pod traffic pass the firewall, and that redirect connections to the proxy.
//! Like the Docker Engine, the node uses the `iptables` programs. Without them, it redirects with nftables.
//!
//! iptables normalises rules in its own way, so drift is detected by comparing the current listing
//! with the one taken after installation.
//!
//! Invariant: rules of other programs are never changed, and Quorate's rules are replaced in one
//! transaction, so they are never absent.

use std::{collections::BTreeMap, mem, net::SocketAddrV4};

use ipnet::{IpNet, Ipv4Net};
use quorate_objects::dual_stack::Family;

use super::{
    command::run,
    nft,
    nft_redirect::{self, API_TABLE, PODS_TABLE, Redirect},
};
use crate::{
    error::CommandError,
    pod_network::PodNetwork,
    ruleset::{REPLICATION_MARK, SERVICE_MARK, SERVICE_MARK_MASK},
};

/// The chain that holds the rules. The built-in chains jump to it.
const CHAIN: &str = "QUORATE-PODS";

/// The `nat` chain that redirects the address of the API server's Service.
const API_CHAIN: &str = "QUORATE-API";

/// The chain that accepts and masquerades connections from pods to the outside.
const EGRESS_CHAIN: &str = "QUORATE-EGRESS";

const NAT: Table = Table::new(Family::Ipv4, "nat");
const FILTER: Table = Table::new(Family::Ipv4, "filter");
const RAW: Table = Table::new(Family::Ipv4, "raw");
const IPV6_NAT: Table = Table::new(Family::Ipv6, "nat");
const IPV6_FILTER: Table = Table::new(Family::Ipv6, "filter");

/// A table, with the programs of its address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Table {
    name: &'static str,
    list: &'static str,
    restore: &'static str,
}

impl Table {
    const fn new(family: Family, name: &'static str) -> Self {
        match family {
            Family::Ipv4 => Self { name, list: "iptables", restore: "iptables-restore" },
            Family::Ipv6 => Self { name, list: "ip6tables", restore: "ip6tables-restore" },
        }
    }

    /// Applies a transaction. It waits for the xtables lock, which other programs may hold.
    async fn apply(self, transaction: &str) -> Result<(), CommandError> {
        run(self.restore, &["-w", "--noflush"], transaction).await.map(drop)
    }
}

/// The line that declares Docker's chain for the rules of other programs.
const DOCKER_USER: &str = "-N DOCKER-USER";

/// Installs Quorate's chains, and reinstalls those that another program has changed.
#[derive(Debug, Default)]
pub(crate) struct IptablesRules {
    /// The rules of each chain, as iptables listed them after installation.
    installed: BTreeMap<(Table, &'static str), Vec<String>>,
    has_written: bool,
    /// The redirection in nftables, on a machine without iptables.
    fallback: Option<Redirect>,
}

impl IptablesRules {
    /// Returns whether any rules were installed since the last call.
    pub(crate) fn take_has_written(&mut self) -> bool {
        mem::take(&mut self.has_written)
    }

    /// Syncs the rules that redirect connections for remote pods to the proxy.
    pub(crate) async fn sync_redirect(&mut self, network: &PodNetwork, to: SocketAddrV4) -> Result<(), CommandError> {
        let synced = self.sync_chain(NAT, CHAIN, |current| render_nat(current, network, to)).await;
        let local = format!("ip daddr {} ip daddr != {}", network.range, network.node_range);
        let arriving = format!("iifname {} {local}", network.bridge);
        self.fall_back(synced, Redirect { table: PODS_TABLE, arriving, local, to }).await
    }

    /// Installs a redirection with nftables if the attempt with iptables has not found the program.
    async fn fall_back(&mut self, attempt: Result<(), CommandError>, redirect: Redirect) -> Result<(), CommandError> {
        match attempt {
            Err(error) if error.is_program_missing() => redirect.sync(&mut self.fallback).await,
            Err(error) => Err(error),
            // A table from before iptables was installed may lead to a port that is closed by now.
            Ok(()) => nft::remove_inet_table(redirect.table).await,
        }
    }

    /// Syncs the rules that let the pods of a relaying node reach Services and the outside.
    pub(crate) async fn allow_relayed_traffic(&mut self, network: &PodNetwork) -> Result<(), CommandError> {
        self.sync_chain(FILTER, CHAIN, |current| render_filter(current, network)).await?;
        self.allow_egress(Family::Ipv4, network).await
    }

    /// Syncs the rules that let the kernel data plane forward between pods, Services and the outside.
    /// Docker sets the policy of `FORWARD` to `DROP`, and an accept in an nftables table does not
    /// override that.
    pub(crate) async fn allow_forwarded_traffic(&mut self, network: &PodNetwork) -> Result<(), CommandError> {
        for family in Family::ALL {
            let ranges = network.in_family(family, network.range).zip(network.in_family(family, network.services));
            let Some((pods, services)) = ranges else { continue };
            let render = |current: &[String]| render_forwarding(current, pods, services, &network.bridge);
            self.sync_chain(Table::new(family, "filter"), CHAIN, render).await?;
            self.allow_egress(family, network).await?;
        }
        match self.sync_chain(RAW, CHAIN, |current| render_raw(current, network)).await {
            // If the kernel lacks the table, Docker has no rules in it either.
            Err(error @ CommandError::Failed { .. }) => {
                tracing::debug!(%error, "failed to update the raw table");
                Ok(())
            }
            synced => synced,
        }
    }

    /// Syncs the rules that masquerade and accept connections to the outside. Docker has such rules
    /// only for IPv4, and does not restore them after a flush.
    async fn allow_egress(&mut self, family: Family, network: &PodNetwork) -> Result<(), CommandError> {
        let Some(own) = network.in_family(family, network.node_range) else { return Ok(()) };
        let (bridge, responses) = (&network.bridge, ["-m", "conntrack", "--ctstate", "ESTABLISHED,RELATED"].join(" "));
        let masquerade = vec![format!("-s {own} ! -o {bridge} -j MASQUERADE")];
        let accept = vec![format!("-i {bridge} -j ACCEPT"), format!("-o {bridge} {responses} -j ACCEPT")];
        for (table, hook, rules) in [("nat", "POSTROUTING", masquerade), ("filter", "FORWARD", accept)] {
            let render = |current: &[String]| render_egress(current, table, hook, &rules);
            self.sync_chain(Table::new(family, table), EGRESS_CHAIN, render).await?;
        }
        Ok(())
    }

    /// Applies the transaction from `render`, unless the chain is as it was installed.
    async fn sync_chain(
        &mut self,
        table: Table,
        chain: &'static str,
        render: impl Fn(&[String]) -> String,
    ) -> Result<(), CommandError> {
        let current = list_rules(table, chain).await?;
        match self.installed.get(&(table, chain)) {
            Some(installed) if *installed == current => return Ok(()),
            Some(_) => tracing::info!(
                table = table.name,
                chain,
                "iptables rules for pod traffic were modified or removed, reinstalling them"
            ),
            None => {}
        }
        let transaction = render(&current);
        table.apply(&transaction).await?;
        self.has_written = true;
        let listed = list_rules(table, chain).await?;
        // A firewall that is still reloading may have changed the rules again. That state must not become
        // the reference, or it would never be repaired.
        if is_result_of(&transaction, &current, &listed) {
            self.installed.insert((table, chain), listed);
        } else {
            self.installed.remove(&(table, chain));
        }
        Ok(())
    }
}

/// Returns whether the listing `after` a transaction has as many rules as that added, and whether Docker's
/// chain has neither come nor gone since the listing `before` it.
fn is_result_of(transaction: &str, before: &[String], after: &[String]) -> bool {
    let added = transaction.lines().filter(|line| line.starts_with("-A ") || line.starts_with("-I ")).count();
    let listed = after.iter().filter(|line| line.starts_with("-A ")).count();
    let has_docker = |lines: &[String]| lines.iter().any(|line| line == DOCKER_USER);
    added == listed && has_docker(before) == has_docker(after)
}

/// Redirects connections to the API server's Service to another local port. A listener on the
/// Service's own port, 443, would keep web servers on the node from binding `0.0.0.0:443`.
#[derive(Debug, Default)]
pub struct ApiRedirect {
    rules: IptablesRules,
}

impl ApiRedirect {
    /// Installs the rules, or reinstalls them if they have changed.
    ///
    /// # Errors
    /// Fails if both `iptables` and `nft` are missing, or the rules are rejected.
    pub async fn sync(&mut self, from: SocketAddrV4, to: SocketAddrV4) -> Result<(), CommandError> {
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
        let synced = self.rules.sync_chain(NAT, API_CHAIN, render).await;
        let local = format!("ip daddr {} tcp dport {}", from.ip(), from.port());
        self.rules.fall_back(synced, Redirect { table: API_TABLE, arriving: local.clone(), local, to }).await
    }
}

/// Treats a machine without iptables as one on which no such rule drops pod traffic. A partial installation, such
/// as one without `ip6tables`, stays an error.
pub(crate) fn if_installed(result: Result<(), CommandError>) -> Result<(), CommandError> {
    match result {
        Err(error @ CommandError::Run { program: "iptables", .. }) if error.is_program_missing() => Ok(()),
        result => result,
    }
}

/// Removes Quorate's rules, if present.
pub(crate) async fn remove() -> Result<(), CommandError> {
    nft_redirect::remove().await?;
    remove_chains(&[(NAT, CHAIN), (FILTER, CHAIN), (NAT, API_CHAIN), (NAT, EGRESS_CHAIN), (FILTER, EGRESS_CHAIN)])
        .await?;
    for (table, chain) in [(RAW, CHAIN), (IPV6_FILTER, CHAIN), (IPV6_FILTER, EGRESS_CHAIN), (IPV6_NAT, EGRESS_CHAIN)] {
        if let Err(error) = remove_chains(&[(table, chain)]).await {
            tracing::debug!(table = table.name, %error, "failed to clean up a table, which the kernel may lack");
        }
    }
    Ok(())
}

/// Removes the rules that redirect connections to the proxy, if present.
pub(crate) async fn remove_redirects() -> Result<(), CommandError> {
    nft_redirect::remove().await?;
    remove_chains(&[(NAT, CHAIN), (NAT, API_CHAIN)]).await
}

async fn remove_chains(chains: &[(Table, &str)]) -> Result<(), CommandError> {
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
pub(crate) async fn remove_stale(own: Ipv4Net) -> Result<(), CommandError> {
    nft::remove_inet_table(PODS_TABLE).await?;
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
         -I INPUT -m connmark --mark {REPLICATION_MARK:#x} -j {CHAIN}\n\
         -I FORWARD -j {CHAIN}\n\
         -A {CHAIN} -s {range} -d {range} -j ACCEPT\n\
         -A {CHAIN} -m connmark --mark {SERVICE_MARK:#x}/{SERVICE_MARK_MASK:#x} -j ACCEPT\n\
         -A {CHAIN} -d {services} -j ACCEPT\n\
         COMMIT\n"
    )
}

/// Renders the transaction that replaces the egress rules of a table. The jump is appended to `hook`,
/// so that an administrator's rules come first.
fn render_egress(current: &[String], table: &str, hook: &str, rules: &[String]) -> String {
    let jumps = render_jump_deletions(current);
    let rules: String = rules.iter().map(|rule| format!("-A {EGRESS_CHAIN} {rule}\n")).collect();
    format!("*{table}\n:{EGRESS_CHAIN} - [0:0]\n{jumps}-A {hook} -j {EGRESS_CHAIN}\n{rules}COMMIT\n")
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

async fn list_rules(table: Table, chain: &str) -> Result<Vec<String>, CommandError> {
    Ok(own_rules(&run(table.list, &["-w", "-t", table.name, "-S"], "").await?, chain))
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
    fn listing_after_a_concurrent_flush_is_not_the_reference() {
        let transaction = render_egress(&[], "filter", "FORWARD", &["-j ACCEPT".to_owned()]);
        let listed =
            ["-N QUORATE-EGRESS", "-A FORWARD -j QUORATE-EGRESS", "-A QUORATE-EGRESS -j ACCEPT"].map(String::from);
        assert!(is_result_of(&transaction, &[], &listed));
        assert!(!is_result_of(&transaction, &[], &listed[..1]));
    }

    #[test]
    fn rules_for_another_pod_cidr_are_stale() {
        let current = own_rules(LISTED, CHAIN);
        assert!(!are_stale(&current, "10.9.1.0/24".parse().unwrap()));
        assert!(are_stale(&current, "10.9.2.0/24".parse().unwrap()));
        assert!(!are_stale(&[], "10.9.2.0/24".parse().unwrap()), "there is nothing to remove");
    }
}
