//! Local route for the service range: `ip route replace local <range> dev lo`, via netlink.
//!
//! With this route, any socket can listen on any address in the range, and containers on any bridge
//! can reach it. It needs no interface and no netfilter rules.
//!
//! The module also adds a fallback route to the pod CIDR for hosts that have none, not even a
//! default route. The kernel requires a route before it evaluates the redirect rules. Forwarded
//! traffic, such as that of pods, does not use the fallback route, because it would loop.
//!
//! A network that the host already reaches is never shadowed by surprise: any overlap can be
//! rejected before a node is created. An existing node depends on its range and may start
//! unattended, so the range then takes precedence over any other route, such as a VPN's.
//! The IPv6 service range is only checked here, because the kernel data plane adds its route.

use std::net::Ipv4Addr;

use futures_util::{TryStreamExt as _, future::BoxFuture};
use ipnet::{IpNet, Ipv4Net};
use rtnetlink::{
    Error, Handle, RouteMessageBuilder, RuleMessageBuilder,
    packet_route::{
        AddressFamily, IpProtocol,
        route::{RouteAttribute, RouteHeader, RouteMessage, RouteScope, RouteType},
        rule::{RuleAction, RuleMessage},
    },
};

use super::netlink::{LOCAL_TABLE, Netlink, parse_route};
pub use crate::error::RouteError;
use crate::topology::LOOPBACK;

/// Quorate's own routing table and its rule priority, which follows all standard rules (the last is
/// 32767).
const FALLBACK_TABLE: u32 = 20_306;
const FALLBACK_PRIORITY: u32 = 32_800;
/// `ESRCH`: the route to remove does not exist.
const NO_ROUTE: i32 = -3;
/// `ENOENT`: the rule to remove does not exist.
const NO_RULE: i32 = -2;
/// `EEXIST`: the route or rule to add already exists.
const EXISTS: i32 = -17;
/// `EOPNOTSUPP` and `EAFNOSUPPORT`: the kernel has no routing rules at all, or none for IPv4.
const NO_POLICY_ROUTING: [i32; 2] = [-95, -97];

/// Checks that the range can be made local without shadowing an existing route. Changes nothing.
///
/// # Errors
/// Fails if the range overlaps another route, or the routes cannot be listed.
pub fn check(range: IpNet) -> BoxFuture<'static, Result<(), RouteError>> {
    Box::pin(async move {
        let netlink = connect()?;
        check_conflicts(&netlink.handle, range).await
    })
}

/// Adds the local route for the range. Idempotent. The range takes precedence over all other routes,
/// because an existing node depends on it.
///
/// # Errors
/// Fails if the kernel rejects the request.
pub fn add(range: Ipv4Net) -> BoxFuture<'static, Result<(), RouteError>> {
    Box::pin(async move {
        let netlink = connect()?;
        let added = netlink.handle.route().replace(local_route(range)).execute().await;
        added.map_err(|source| RouteError::Kernel { what: "add", range: range.into(), source })
    })
}

/// Checks for routes that conflict with the range. A default route does not, and neither do the two halves
/// with which a VPN overrides it.
async fn check_conflicts(handle: &Handle, range: IpNet) -> Result<(), RouteError> {
    let family = if range.addr().is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let mut routes = handle.route().dump().match_family(family).execute();
    let failed = |source| RouteError::Kernel { what: "list", range, source };
    while let Some(route) = routes.try_next().await.map_err(failed)? {
        if let Some(existing) = conflicting_network(range, &route).filter(|existing| existing.prefix_len() > 1) {
            return Err(RouteError::Overlap { range, existing, how: describe_route(&route) });
        }
    }
    Ok(())
}

/// Removes the route that [`add`] created. Idempotent.
///
/// # Errors
/// Fails if the kernel rejects the request.
pub fn remove(range: Ipv4Net) -> BoxFuture<'static, Result<(), RouteError>> {
    Box::pin(async move {
        let netlink = connect()?;
        let removed = ignore_errno(NO_ROUTE, netlink.handle.route().del(local_route(range)).execute().await);
        removed.map_err(|source| RouteError::Kernel { what: "remove", range: range.into(), source })
    })
}

/// Adds the fallback route that lets host processes connect to the pod CIDR. Idempotent.
pub(crate) async fn add_pod_route(range: Ipv4Net) -> Result<(), RouteError> {
    let failed = move |source| RouteError::Kernel { what: "add", range: range.into(), source };
    let netlink = connect()?;
    let added = netlink.handle.rule().add(fallback_rule()).execute().await;
    if lacks_policy_routing(&added) {
        // The route would land in the table `main`. Only a machine without a default route needs it.
        return Ok(());
    }
    ignore_errno(EXISTS, added).map_err(failed)?;
    ignore_errno(EXISTS, netlink.handle.route().add(fallback_route(range)).execute().await).map_err(failed)
}

/// Removes the route and the rule that [`add_pod_route`] created. Idempotent.
pub(crate) async fn remove_pod_route(range: Ipv4Net) -> Result<(), RouteError> {
    let failed = move |source| RouteError::Kernel { what: "remove", range: range.into(), source };
    let netlink = connect()?;
    let removed = netlink.handle.rule().del(fallback_rule()).execute().await;
    if lacks_policy_routing(&removed) {
        return Ok(());
    }
    ignore_errno(NO_RULE, removed).map_err(failed)?;
    ignore_errno(NO_ROUTE, netlink.handle.route().del(fallback_route(range)).execute().await).map_err(failed)
}

fn lacks_policy_routing(result: &Result<(), Error>) -> bool {
    matches!(result, Err(Error::NetlinkError(message)) if NO_POLICY_ROUTING.contains(&message.code))
}

/// Treats the netlink error `code` as success, because it means that the desired state already
/// holds.
fn ignore_errno(code: i32, result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(Error::NetlinkError(message)) if message.code == code => Ok(()),
        result => result,
    }
}

fn connect() -> Result<Netlink, RouteError> {
    Netlink::connect().map_err(RouteError::Socket)
}

fn local_route(range: Ipv4Net) -> RouteMessage {
    RouteMessageBuilder::<Ipv4Addr>::new_static()
        .destination_prefix(range.network(), range.prefix_len())
        .output_interface(LOOPBACK)
        .table_id(LOCAL_TABLE)
        .scope(RouteScope::Host)
        .kind(RouteType::Local)
        .build()
}

/// Returns a placeholder route to the pod CIDR via `lo`. The iptables rules redirect each
/// connection before anything is sent.
fn fallback_route(pods: Ipv4Net) -> RouteMessage {
    RouteMessageBuilder::<Ipv4Addr>::new_static()
        .destination_prefix(pods.network(), pods.prefix_len())
        .output_interface(LOOPBACK)
        .table_id(FALLBACK_TABLE)
        .scope(RouteScope::Link)
        .build()
}

/// Returns the policy rule for the fallback route. It has the lowest priority and matches only
/// locally generated connections, which the kernel treats as arriving on `lo`.
fn fallback_rule() -> RuleMessage {
    let rule = RuleMessageBuilder::<Ipv4Addr>::new().input_interface("lo").ip_protocol(IpProtocol::Tcp);
    rule.table_id(FALLBACK_TABLE).priority(FALLBACK_PRIORITY).action(RuleAction::ToTable).build()
}

/// Returns the route's network if it overlaps the range. The range's own local route is not a
/// conflict.
fn conflicting_network(range: IpNet, route: &RouteMessage) -> Option<IpNet> {
    let is_relevant = match route.header.address_family {
        AddressFamily::Inet => true,
        // A DHCPv6 client adds such a route for a delegated prefix, whose parts are free to use.
        AddressFamily::Inet6 => {
            !matches!(route.header.kind, RouteType::Unreachable | RouteType::BlackHole | RouteType::Prohibit)
        }
        _ => false,
    };
    if !is_relevant {
        return None;
    }
    let existing = parse_route(route)?.network;
    let ours = existing == range.trunc() && route.header.kind == RouteType::Local && interface(route) == Some(LOOPBACK);
    (!ours && overlaps(existing, range)).then_some(existing)
}

/// Returns `true` if the networks share an address, in which case one contains the other.
fn overlaps(one: IpNet, other: IpNet) -> bool {
    one.contains(&other) || other.contains(&one)
}

fn interface(route: &RouteMessage) -> Option<u32> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    })
}

fn describe_route(route: &RouteMessage) -> String {
    let table = match route.header.table {
        RouteHeader::RT_TABLE_MAIN => "main".to_owned(),
        other => other.to_string(),
    };
    let interface = interface(route).map_or_else(String::new, |index| format!(", interface number {index}"));
    format!("routing table {table}{interface}")
}

#[cfg(test)]
mod tests;
