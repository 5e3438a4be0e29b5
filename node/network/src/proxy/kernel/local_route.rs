//! Makes service addresses local to this node: `ip route replace local <range> dev lo`, by netlink.
//!
//! With that route any socket can listen on any address of the range, and containers on any bridge reach it; no interface, no netfilter.
//!
//! It also lets processes of this machine begin connections to pods of other nodes where no route leads there, not even a default one: the kernel
//! asks for some route before it looks at the rules that capture them. What is only passed on, as from pods, does not go by that route: it would
//! turn in circles.
//!
//! Invariant: no network that a machine already reaches is taken away from it unasked. Before a node is made, any overlap can be refused. A node
//! that is there lives by its range, and nobody may be at hand: a route to more than the range, such as a tunnel's, then gives way to it.

use std::net::Ipv4Addr;

use futures_util::TryStreamExt as _;
use ipnet::Ipv4Net;
use quorate_proto::error::{Reason, Refusal};
use rtnetlink::{
    Error, Handle, RouteMessageBuilder, RuleAddRequest,
    packet_route::{
        AddressFamily, IpProtocol,
        route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteScope, RouteType},
        rule::{RuleAction, RuleAttribute},
    },
};
use thiserror::Error;

/// The index of `lo`, the same in every network namespace (Linux, include/net/net_namespace.h: `LOOPBACK_IFINDEX`).
const LOOPBACK: u32 = 1;
/// The routing table the kernel looks at first, for addresses of this machine (rt_tables: `local`).
const LOCAL_TABLE: u32 = 255;
/// A routing table of our own, and when the kernel looks at it: after all others, of which the last is at 32767.
const OWN_TABLE: u32 = 20_306;
const LAST: u32 = 32_800;
/// `ESRCH`: what the kernel says when the route to be removed is not there.
const NO_ROUTE: i32 = -3;
/// `ENOENT`: the same of a rule.
const NO_RULE: i32 = -2;
/// `EEXIST`: what it says when a route or a rule to be added is there.
const EXISTS: i32 = -17;

/// Why the route was not made or removed.
#[derive(Debug, Error)]
pub enum RouteError {
    /// The range is in use.
    #[error("the service range {range} overlaps {existing}, which this node already reaches ({how})")]
    Overlap {
        /// The range that was to be made local.
        range: Ipv4Net,
        /// The network of the existing route.
        existing: Ipv4Net,
        /// Where that route is: its table and interface.
        how: String,
    },
    /// The kernel cannot be talked to about routes.
    #[error("routes cannot be asked for or changed by netlink")]
    Socket(#[source] std::io::Error),
    /// The kernel refused.
    #[error("the kernel did not {what} the route of {range}")]
    Kernel {
        /// `add`, `list` or `remove`.
        what: &'static str,
        /// The range.
        range: Ipv4Net,
        /// What it said.
        #[source]
        source: Error,
    },
}

impl RouteError {
    /// The same for a person, with what to do about it.
    #[must_use]
    pub fn refusal(&self) -> Refusal {
        let because = std::error::Error::source(self).map_or_else(|| self.to_string(), ToString::to_string);
        let refusal = Refusal::new(Reason::Invalid, "service addresses were not made local to this node", because);
        match self {
            Self::Overlap { .. } => refusal.hint("choose another service range for the cluster, or remove that route"),
            Self::Kernel { .. } | Self::Socket(_) => refusal.hint("this needs root, or CAP_NET_ADMIN"),
        }
    }
}

/// Asks whether the range can be made local without taking anything away from this machine. Changes nothing.
///
/// # Errors
/// If it overlaps a route of another kind, or the kernel cannot be asked.
pub async fn check(range: Ipv4Net) -> Result<(), RouteError> {
    with_kernel(|handle| async move { clear(&handle, range, 1).await }).await
}

/// Makes the range local. Making it local again changes nothing. A route to more than the range gives way, as the default route does.
///
/// # Errors
/// If it overlaps another route of another kind, or the kernel refuses.
pub async fn add(range: Ipv4Net) -> Result<(), RouteError> {
    with_kernel(|handle| async move {
        clear(&handle, range, range.prefix_len()).await?;
        let added = handle.route().add(local(range)).replace().execute().await;
        added.map_err(|source| RouteError::Kernel { what: "add", range, source })
    })
    .await
}

/// Looks for routes in the way of the range. Those with a shorter prefix than `shortest` are not.
async fn clear(handle: &Handle, range: Ipv4Net, shortest: u8) -> Result<(), RouteError> {
    let every = RouteMessageBuilder::<Ipv4Addr>::new().build();
    let mut routes = handle.route().get(every).execute();
    let failed = |source| RouteError::Kernel { what: "list", range, source };
    while let Some(route) = routes.try_next().await.map_err(failed)? {
        if let Some(existing) = in_the_way(range, &route).filter(|existing| existing.prefix_len() >= shortest) {
            return Err(RouteError::Overlap { range, existing, how: place(&route) });
        }
    }
    Ok(())
}

/// Removes what [`add`] made. Removing it again changes nothing.
///
/// # Errors
/// If the kernel refuses.
pub async fn remove(range: Ipv4Net) -> Result<(), RouteError> {
    with_kernel(|handle| async move {
        let removed = already(NO_ROUTE, handle.route().del(local(range)).execute().await);
        removed.map_err(|source| RouteError::Kernel { what: "remove", range, source })
    })
    .await
}

/// Lets processes of this machine begin connections to the range of all pods' addresses. Doing so again changes nothing.
pub(crate) async fn reach(range: Ipv4Net) -> Result<(), RouteError> {
    let failed = move |source| RouteError::Kernel { what: "add", range, source };
    with_kernel(|handle| async move {
        already(EXISTS, handle.route().add(onward(range)).execute().await).map_err(failed)?;
        already(EXISTS, last_resort(&handle).execute().await).map_err(failed)
    })
    .await
}

/// Removes what [`reach`] made. Removing it again changes nothing.
pub(crate) async fn forget(range: Ipv4Net) -> Result<(), RouteError> {
    let failed = move |source| RouteError::Kernel { what: "remove", range, source };
    with_kernel(|handle| async move {
        let rule = last_resort(&handle).message_mut().clone();
        already(NO_RULE, handle.rule().del(rule).execute().await).map_err(failed)?;
        already(NO_ROUTE, handle.route().del(onward(range)).execute().await).map_err(failed)
    })
    .await
}

/// What became of it, where this answer of the kernel says that it is so already.
fn already(code: i32, done: Result<(), Error>) -> Result<(), Error> {
    match done {
        Err(Error::NetlinkError(message)) if message.raw_code() == code => Ok(()),
        done => done,
    }
}

/// Talks to the kernel as long as `talk` takes.
async fn with_kernel<Talk>(talk: impl FnOnce(Handle) -> Talk) -> Result<(), RouteError>
where
    Talk: Future<Output = Result<(), RouteError>>,
{
    let (connection, handle, _) = rtnetlink::new_connection().map_err(RouteError::Socket)?;
    tokio::select! {
        said = talk(handle) => said,
        () = connection => Err(RouteError::Socket(std::io::ErrorKind::ConnectionAborted.into())),
    }
}

fn local(range: Ipv4Net) -> RouteMessage {
    RouteMessageBuilder::<Ipv4Addr>::new()
        .destination_prefix(range.network(), range.prefix_len())
        .output_interface(LOOPBACK)
        .table_id(LOCAL_TABLE)
        .scope(RouteScope::Host)
        .kind(RouteType::Local)
        .build()
}

/// A route to pods by `lo`, where there are none: before anything is sent, the rules lead it elsewhere.
fn onward(pods: Ipv4Net) -> RouteMessage {
    RouteMessageBuilder::<Ipv4Addr>::new()
        .destination_prefix(pods.network(), pods.prefix_len())
        .output_interface(LOOPBACK)
        .table_id(OWN_TABLE)
        .scope(RouteScope::Link)
        .build()
}

/// The rule by which that route is looked for: last, and only for connections of this machine itself. To the kernel, they come in by `lo`.
fn last_resort(handle: &Handle) -> RuleAddRequest<Ipv4Addr> {
    let rule = handle.rule().add().v4().input_interface("lo").table_id(OWN_TABLE);
    let mut rule = rule.priority(LAST).action(RuleAction::ToTable);
    rule.message_mut().attributes.push(RuleAttribute::IpProtocol(IpProtocol::Tcp));
    rule
}

/// The network of a route, if the range would take part of it away. Our own is ours.
fn in_the_way(range: Ipv4Net, route: &RouteMessage) -> Option<Ipv4Net> {
    if route.header.address_family != AddressFamily::Inet {
        return None;
    }
    let existing = Ipv4Net::new(destination(route)?, route.header.destination_prefix_length).ok()?;
    let ours = existing == range.trunc() && route.header.kind == RouteType::Local && interface(route) == Some(LOOPBACK);
    (!ours && overlaps(existing, range)).then_some(existing)
}

/// Whether any address is in both: then one contains the other.
fn overlaps(one: Ipv4Net, other: Ipv4Net) -> bool {
    one.contains(&other) || other.contains(&one)
}

fn destination(route: &RouteMessage) -> Option<Ipv4Addr> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(address)) => Some(*address),
        _ => None,
    })
}

fn interface(route: &RouteMessage) -> Option<u32> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    })
}

fn place(route: &RouteMessage) -> String {
    let table = match route.header.table {
        RouteHeader::RT_TABLE_MAIN => "main".to_owned(),
        other => other.to_string(),
    };
    let interface = interface(route).map_or_else(String::new, |index| format!(", interface number {index}"));
    format!("routing table {table}{interface}")
}

#[cfg(test)]
mod tests;
