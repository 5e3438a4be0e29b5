//! The ports that belong to the machine's own programs, such as its web server.
//!
//! Each has an empty file in the proxy's directory, because the proxy may start first after a reboot.

use std::{collections::BTreeMap, fs, io, path::PathBuf};

use quorate_proto::clock::Instant;
use quorate_routing::port_hold::PortHold;

use crate::listener;

pub(super) struct HostPorts {
    directory: PathBuf,
    holds: BTreeMap<u16, PortHold>,
}

impl HostPorts {
    pub(super) const fn new(directory: PathBuf) -> Self {
        Self { directory, holds: BTreeMap::new() }
    }

    /// Fails while the proxy must not bind a port.
    pub(super) fn check(&mut self, port: u16, now: Instant) -> io::Result<()> {
        let marker = self.directory.join(format!("host-port-{port}"));
        let hold = self.holds.entry(port).or_insert_with(|| PortHold::new(marker.exists(), now));
        let was_hosts = hold.is_hosts();
        let checked = hold.check(listener::is_in_use(port), now);
        let recorded = match &checked {
            Ok(()) if was_hosts => fs::remove_file(&marker),
            Err(_) if hold.is_hosts() && !was_hosts => fs::write(&marker, ""),
            _ => Ok(()),
        };
        if let Err(error) = recorded {
            tracing::warn!(port, %error, "failed to record whether another program has an Ingress port");
        }
        if checked.is_ok() {
            self.holds.remove(&port);
        }
        checked
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use quorate_routing::port_hold::HOLD;

    use super::*;

    #[test]
    fn web_server_keeps_its_port_through_a_restart_and_a_reboot() {
        let directory = tempfile::tempdir().unwrap();
        let boot = || HostPorts::new(directory.path().to_owned());
        let at = |holds: u32| Instant(HOLD * holds);
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = server.local_addr().unwrap().port();
        let mut ports = boot();
        assert!(ports.check(port, at(0)).is_err() && ports.check(port, at(1)).is_err());
        drop(server);
        assert!(ports.check(port, at(1)).is_err());

        let mut ports = boot();
        assert!(ports.check(port, at(0)).is_err());
        assert!(ports.check(port, at(1)).is_ok());
        assert!(boot().check(port, at(0)).is_ok());
    }
}
