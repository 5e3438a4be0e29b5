//! Notifications of changes to the network stack, over netlink.
//!
//! A notification only says that something has to be checked. The kernel drops notifications when a
//! socket's buffer is full, so a loss counts as a change.

#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;

use std::{future::pending, io, time::Duration};

use nix::{
    libc::{NETLINK_NETFILTER, NETLINK_ROUTE},
    sys::socket::{setsockopt, sockopt::RcvBufForce},
};
use rtnetlink::sys::Socket;
use tokio::{
    io::{Interest, unix::AsyncFd},
    time::{sleep, timeout},
};

use crate::ruleset::{FORWARDING_TABLE, TABLE};

/// The rtnetlink groups of links, and of the addresses, routes, rules and netconf of both families.
const ROUTING_GROUPS: [u32; 9] = [1, 5, 9, 7, 11, 8, 19, 24, 25];
/// `NFNLGRP_NFTABLES`.
const NFTABLES_GROUP: u32 = 7;

/// The message that announces an address, or the renewal of its lifetime.
const RTM_NEWADDR: u16 = 20;
/// The message that ends the notifications of an nftables transaction.
const NFT_MSG_NEWGEN: u16 = 0x0a0f;

/// The tables of iptables and firewalld in which a node has exceptions.
const FIREWALL_TABLES: [&str; 4] = ["filter", "nat", "raw", "firewalld"];

/// The length of a netlink header, in bytes.
const HEADER: usize = 16;
/// The offset of the first attribute's value in an nftables message, after its netlink header.
const FIRST_VALUE: usize = 8;
/// The limit of a socket's buffer, and an upper bound for one datagram, in bytes.
const SOCKET_BUFFER: usize = 16 << 20;
const MAX_DATAGRAM: usize = 64 << 10;

/// Minimum time between two changes that [`NetworkChanges`] reports.
const CHANGE_INTERVAL: Duration = Duration::from_millis(500);

/// The changes since notifications were last read.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// Whether a link, an address, a route, a rule, or a setting or the table for forwarding has changed.
    pub(crate) routing: bool,
    /// Whether a table of iptables or firewalld has changed.
    pub(crate) firewall: bool,
    /// The number of transactions that have changed Quorate's tables.
    pub(crate) ruleset_transactions: u32,
    /// Whether notifications of nftables were lost.
    pub(crate) is_incomplete: bool,
    /// Whether the transaction whose notifications are being read has been counted.
    is_transaction_counted: bool,
}

impl Changes {
    fn record_nftables(&mut self, kind: u16, payload: &[u8]) {
        if kind == NFT_MSG_NEWGEN {
            self.is_transaction_counted = false;
            return;
        }
        // The first attribute of every object is the name of its table.
        let value = payload.get(FIRST_VALUE..).unwrap_or_default();
        let table = value.split(|byte| *byte == 0).next().unwrap_or_default();
        if table == TABLE.as_bytes() && !self.is_transaction_counted {
            self.is_transaction_counted = true;
            self.ruleset_transactions += 1;
        }
        self.routing |= table == FORWARDING_TABLE.as_bytes();
        self.firewall |= FIREWALL_TABLES.iter().any(|name| name.as_bytes() == table);
    }
}

/// A subscription to changes of the routing state and of nftables.
pub struct NetworkChanges {
    routing: Subscription,
    nftables: Subscription,
}

impl NetworkChanges {
    /// Subscribes. If the kernel refuses, nothing is ever reported, so callers must also poll.
    #[must_use]
    pub fn subscribe() -> Self {
        Self {
            routing: Subscription::open(NETLINK_ROUTE, &ROUTING_GROUPS),
            nftables: Subscription::open(NETLINK_NETFILTER, &[NFTABLES_GROUP]),
        }
    }

    /// Waits until the firewall or the routing state has changed, or for `poll_interval`. It always
    /// pauses first, so that a caller that repairs does not compete with another program at full speed.
    pub async fn wait(&self, poll_interval: Duration) {
        let change = async {
            sleep(CHANGE_INTERVAL).await;
            loop {
                let changes = self.read();
                if changes.routing || changes.firewall {
                    return;
                }
                self.readable().await;
            }
        };
        // The caller checks after a timeout too.
        _ = timeout(poll_interval, change).await;
    }

    /// Waits for a new notification. Call [`Self::read`] before each call. Cancel safe.
    pub(crate) async fn readable(&self) {
        tokio::select! {
            () = self.routing.readable() => {}
            () = self.nftables.readable() => {}
        }
    }

    /// Consumes all notifications that have arrived.
    pub(crate) fn read(&self) -> Changes {
        let mut changes = Changes::default();
        // Floating addresses are renewed several times a second. A new address also adds a route.
        let is_routing_complete = self.routing.drain(|kind, _| changes.routing |= kind != RTM_NEWADDR);
        changes.routing |= !is_routing_complete;
        let is_nftables_complete = self.nftables.drain(|kind, payload| changes.record_nftables(kind, payload));
        changes.is_incomplete = !is_nftables_complete;
        changes.firewall |= changes.is_incomplete;
        changes
    }
}

/// A netlink socket in multicast groups, if it could be opened.
struct Subscription(Option<AsyncFd<Socket>>);

impl Subscription {
    #[expect(deprecated, reason = "the replacement is unsafe, and the socket owns its descriptor")]
    fn open(protocol: i32, groups: &[u32]) -> Self {
        let open = || -> io::Result<AsyncFd<Socket>> {
            let socket = Socket::new(protocol)?;
            socket.bind_auto()?;
            socket.set_nonblocking(true)?;
            if let Err(error) = setsockopt(&socket, RcvBufForce, &SOCKET_BUFFER) {
                tracing::debug!(%error, "failed to enlarge a netlink buffer");
            }
            for group in groups {
                socket.add_membership(*group)?;
            }
            AsyncFd::with_interest(socket, Interest::READABLE)
        };
        let opened = open();
        if let Err(error) = &opened {
            tracing::warn!(%error, protocol, "failed to subscribe to netlink, so changes to the host are found later");
        }
        Self(opened.ok())
    }

    async fn readable(&self) {
        if let Some(socket) = &self.0
            && let Ok(mut guard) = socket.readable().await
        {
            // The caller drains the socket afterwards, so no notification is left behind.
            guard.clear_ready();
            return;
        }
        pending::<()>().await;
    }

    /// Passes the type and payload of each queued message to `on_message`. Returns `false` if some were lost.
    fn drain(&self, mut on_message: impl FnMut(u16, &[u8])) -> bool {
        let Some(socket) = &self.0 else { return true };
        let mut datagram = vec![0_u8; MAX_DATAGRAM];
        let mut is_complete = true;
        loop {
            match socket.get_ref().recv(&mut datagram, 0) {
                Ok(length) => for_each_message(&datagram[..length], &mut on_message),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return is_complete,
                Err(error) if error.raw_os_error() == Some(nix::libc::ENOBUFS) => is_complete = false,
                Err(error) => {
                    tracing::debug!(%error, "failed to read a netlink notification");
                    return is_complete;
                }
            }
        }
    }
}

fn for_each_message(mut datagram: &[u8], on_message: &mut impl FnMut(u16, &[u8])) {
    while let Some(header) = datagram.first_chunk::<HEADER>() {
        let length = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]) as usize;
        let Some(payload) = datagram.get(HEADER..length) else { return };
        on_message(u16::from_ne_bytes([header[4], header[5]]), payload);
        datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn transactions_are_counted_once_and_only_for_own_tables() {
        let mut changes = Changes::default();
        let mut commit = |tables: &[&str]| {
            for table in tables {
                let payload = [&[2_u8, 0, 0, 0, 12, 0, 1, 0][..], table.as_bytes(), &[0]].concat();
                changes.record_nftables(0x0a06, &payload);
            }
            changes.record_nftables(NFT_MSG_NEWGEN, &[]);
            (changes.ruleset_transactions, changes.firewall)
        };
        assert_eq!(commit(&["quorate2", "f2b-table"]), (0, false));
        assert_eq!(commit(&["quorate", "quorate"]), (1, false));
        assert_eq!(commit(&["nat", "quorate"]), (2, true));
    }

    proptest! {
        #[test]
        fn any_datagram_is_read_without_a_panic(length in 0_u32..80, rest in prop::collection::vec(any::<u8>(), 0..80)) {
            let datagram = [&length.to_ne_bytes()[..], &rest[..]].concat();
            fuzz::read_notifications(&datagram);
        }
    }
}
