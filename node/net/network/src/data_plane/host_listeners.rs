//! Detects host processes that listen on the ports that Services claim on the node's addresses.
//!
//! The kernel would translate their connections too, so a `LoadBalancer` Service on port 22 would
//! lock the operator out. Such a port stays with the process.

use std::{
    collections::BTreeMap,
    fs, io, mem,
    net::{IpAddr, SocketAddr},
};

use quorate_objects::ports::Protocol;
use socket2::{Domain, Socket, Type};

use crate::service_table::ListenAddr;

/// The kernel's table of SCTP sockets. It exists only while the module `sctp` is loaded.
const SCTP_ENDPOINTS: &str = "/proc/net/sctp/eps";

/// Whether a host process had each port when it was last probed.
#[derive(Default)]
pub(super) struct HostListeners(BTreeMap<ListenAddr, bool>);

impl HostListeners {
    /// Returns the ports among `claimed` that a host process has. New ports are probed, unless
    /// `is_proxied` shows that the listener would be this daemon's.
    pub(super) fn taken(
        &mut self,
        claimed: Vec<ListenAddr>,
        is_proxied: impl Fn(&ListenAddr) -> bool,
    ) -> Vec<ListenAddr> {
        let known = mem::take(&mut self.0);
        for port in claimed {
            let is_taken = known.get(&port).copied().unwrap_or_else(|| !is_proxied(&port) && probe(port, false));
            self.0.insert(port, is_taken);
        }
        self.last_taken()
    }

    /// Returns the ports that a host process had when they were last probed.
    pub(super) fn last_taken(&self) -> Vec<ListenAddr> {
        self.0.iter().filter(|(_, is_taken)| **is_taken).map(|(port, _)| *port).collect()
    }

    /// Probes all ports again, and returns whether any has changed.
    pub(super) fn refresh(&mut self) -> bool {
        let mut has_changed = false;
        for (port, is_taken) in &mut self.0 {
            let was_taken = mem::replace(is_taken, probe(*port, *is_taken));
            has_changed |= was_taken != *is_taken;
        }
        has_changed
    }
}

/// Returns whether a host process has the port.
fn probe(port: ListenAddr, was_taken: bool) -> bool {
    let is_taken = match port.protocol {
        Protocol::Tcp => is_bound(port.address, Type::STREAM),
        Protocol::Udp => is_bound(port.address, Type::DGRAM),
        // Opening a socket would load the kernel's SCTP module, which breaks SCTP stacks in userspace.
        Protocol::Sctp => fs::read_to_string(SCTP_ENDPOINTS).is_ok_and(|table| has_sctp_listener(&table, port.address)),
    };
    if is_taken && !was_taken {
        tracing::warn!(%port, "a host process listens on a service port, so the service receives no traffic on it");
    }
    is_taken
}

/// Returns whether an address cannot be bound. The socket never listens, so it does not keep a TCP
/// server from binding at the same time.
fn is_bound(address: SocketAddr, kind: Type) -> bool {
    let bound = Socket::new(Domain::for_address(address), kind, None).and_then(|socket| {
        socket.set_reuse_address(kind == Type::STREAM)?;
        socket.bind(&address.into())
    });
    bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// Returns whether the text of [`SCTP_ENDPOINTS`] has a socket that covers an address.
fn has_sctp_listener(table: &str, address: SocketAddr) -> bool {
    // An IPv6 socket on all addresses also receives IPv4.
    let covers = |own: IpAddr| own == address.ip() || (own.is_unspecified() && (own.is_ipv6() || address.is_ipv4()));
    table.lines().any(|line| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [_, _, _, _, _, port, _, _, addresses @ ..] = columns.as_slice() else { return false };
        port.parse::<u16>() == Ok(address.port()) && addresses.iter().filter_map(|text| text.parse().ok()).any(covers)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sctp_listener_is_found_by_port_and_address() {
        let table = " ENDPT     SOCK   STY SST HBKT LPORT   UID INODE LADDRS\n\
            0 0 2   10  29   3868      0 51234 192.0.2.1 192.0.2.2 \n\
            0 0 2   10  30   2905      0 51235 0.0.0.0 \n";
        for (address, expected) in [
            ("192.0.2.2:3868", true),
            ("192.0.2.3:3868", false),
            ("192.0.2.3:2905", true),
            ("[2001:db8::1]:2905", false),
            ("192.0.2.1:29", false),
        ] {
            assert_eq!(has_sctp_listener(table, address.parse().unwrap()), expected, "{address}");
        }
    }
}
