//! The kernel settings that the data plane changes. Every change is idempotent.

use std::{fs, io, path::Path};

const IPV6: &str = "/proc/sys/net/ipv6/conf";

/// Returns whether the kernel supports IPv6 and new interfaces get it.
pub(crate) fn has_ipv6() -> bool {
    fs::read_to_string(format!("{IPV6}/default/disable_ipv6")).is_ok_and(|value| value.trim() == "0")
}

/// Lets connections to a node port on `127.0.0.1` leave by an interface. The ruleset drops packets
/// that arrive there for a loopback address.
pub(crate) fn allow_loopback_sources(interface: &str) -> io::Result<()> {
    fs::write(format!("/proc/sys/net/ipv4/conf/{interface}/route_localnet"), "1")
}

/// Enables IPv6 on an interface. Docker disables it on the bridge of an IPv4 network.
pub(crate) fn enable_ipv6(interface: &str) -> io::Result<()> {
    replace(&Path::new(IPV6).join(interface).join("disable_ipv6"), "1", "0")
}

/// Enables IPv6 forwarding. The kernel would then ignore router advertisements and lose its default
/// route, so the `uplinks` that accept them are first set to keep doing so.
pub(crate) fn enable_ipv6_forwarding<'a>(uplinks: impl Iterator<Item = &'a str>) -> io::Result<()> {
    for uplink in uplinks {
        match replace(&Path::new(IPV6).join(uplink).join("accept_ra"), "1", "2") {
            // An address label such as `eth0:1`, or an interface without IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            replaced => replaced?,
        }
    }
    replace(&Path::new(IPV6).join("all/forwarding"), "0", "1")
}

fn replace(path: &Path, old: &str, new: &str) -> io::Result<()> {
    if fs::read_to_string(path)?.trim() == old { fs::write(path, new) } else { Ok(()) }
}
